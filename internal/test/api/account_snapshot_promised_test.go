package api

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/core/snapshot"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestPromisedCommitOpensLargeTags checks the way back from a future version
// whose sections have tags above 127. The code of the promised commit must find
// the whole account and its host.
func TestPromisedCommitOpensLargeTags(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	stored, err := os.ReadFile("testdata/accounts-24823268/juliet.bin")
	require.NoError(t, err)

	const headerSize = 5
	future := snapshot.NewWriter(nil)
	codeText := func(c *snapshot.Codec, text string) { c.String(&text) }
	snapshot.Sections[string]{129: codeText, 257: codeText}.Code(future, "a new fact")
	extended := slices.Concat(stored, future.Bytes()[headerSize:])

	got := reopenWithPromisedCommit(t, snapshot.AppendHost(extended, "example.com"))
	require.Equal(t, snapshot.AppendHost(stored, "example.com"), got)
}

// reopenWithPromisedCommit passes a snapshot through testdata/reopen. An
// overlay puts that program into the old module, whose internal packages it
// needs.
func reopenWithPromisedCommit(t *testing.T, data []byte) []byte {
	source, err := filepath.EvalSymlinks(testenv.Source(t, testenv.Promised(t)))
	require.NoError(t, err)
	program, err := filepath.Abs("testdata/reopen/main.go")
	require.NoError(t, err)
	overlay, err := json.Marshal(map[string]map[string]string{
		"Replace": {filepath.Join(source, "reopen", "main.go"): program},
	})
	require.NoError(t, err)
	overlayFile := filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(overlayFile, overlay, 0o600))

	var stderr strings.Builder
	cmd := exec.Command("go", "run", "-overlay", overlayFile, "./reopen")
	cmd.Dir = source
	cmd.Stdin = bytes.NewReader(data)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	return out
}
