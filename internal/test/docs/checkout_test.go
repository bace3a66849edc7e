package docs

import (
	"bytes"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// Git for Windows sets core.autocrlf by default.
func TestCheckoutKeepsLineEnds(t *testing.T) {
	const file = "HEAD:rules.go"
	if err := exec.Command("git", "cat-file", "-e", file).Run(); err != nil {
		testenv.Missing(t, "needs git and a clone: %v", err)
	}
	for _, path := range []string{"README.md", ".ci/run", "trace/testdata/a/b.jsonl"} {
		checkout := exec.Command("git", "-C", "..", "-c", "core.autocrlf=true",
			"cat-file", "--filters", "--path="+path, file)
		text, err := checkout.Output()
		require.NoError(t, err)
		assert.False(t, bytes.ContainsRune(text, '\r'), "%s would get CRLF", path)
	}
}
