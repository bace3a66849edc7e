package metrics

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEventsAreComplete(t *testing.T) {
	files, err := filepath.Glob("../../../*.go")
	require.NoError(t, err)
	var source []byte
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		source = append(source, text...)
	}
	var names []string
	for _, m := range regexp.MustCompile(
		`Name\(\) string +\{ return "([a-z-]+)" \}`).FindAllStringSubmatch(string(source), -1) {
		names = append(names, m[1])
	}
	require.Greater(t, len(names), 15)
	assert.ElementsMatch(t, names, Events, "list each event in internal/operator/metrics/metrics.go")
	assert.Greater(t, len(Reasons()), 40)
	assert.True(t, slices.IsSorted(Reasons()))
}
