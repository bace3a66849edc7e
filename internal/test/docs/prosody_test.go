package docs

import (
	"maps"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// findAll returns the matches of a pattern in a file. It fails if there is
// none.
func findAll(t *testing.T, file, pattern string) [][]string {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
	require.NotEmpty(t, matches, "%s has no match for %s", file, pattern)
	return matches
}

func TestProsodySettings(t *testing.T) {
	defaults := maps.Collect(push.Policy{}.Settings())
	var policy push.Policy
	rows := findAll(t, "prosody.md", "`(push_\\w+)` \\| `(\\w+)=(.*)`")
	for _, row := range rows {
		assert.ErrorContains(t, policy.Set(row[1]+"=1"), "use "+row[2])
		assert.Equal(t, defaults[row[2]], row[3], "the default of %s", row[2])
	}
	assert.ErrorContains(t, policy.Set("smacks_max_ack_delay=60"), "Host.AckTimeout")
	assert.ErrorContains(t, policy.SetEnv("PUSH_", []string{"PUSH_MAX_DEVICES=3"}),
		"use MaxRegistrations")
	assert.NoError(t, policy.SetEnv("PUSH_", []string{"PUSH_MAX_ERRORS=3"}), "our own name")

	for _, m := range findAll(t, "prosody.md", "`([A-Za-z]+)=(.*?)`") {
		require.NoError(t, policy.Set(m[1]+"="+m[2]))
		assert.Equal(t, m[2], maps.Collect(policy.Settings())[m[1]], m[1])
	}
	assert.NoError(t, policy.Validate())
}
