package docs

import (
	"bytes"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Git for Windows sets core.autocrlf by default.
func TestCheckoutKeepsLineEnds(t *testing.T) {
	const file = "HEAD:rules.go"
	if err := exec.Command("git", "cat-file", "-e", file).Run(); err != nil {
		t.Skip("this is not a clone:", err)
	}
	for _, path := range []string{"README.md", ".ci/run", "trace/testdata/a/b.jsonl"} {
		checkout := exec.Command("git", "-C", "..", "-c", "core.autocrlf=true",
			"cat-file", "--filters", "--path="+path, file)
		text, err := checkout.Output()
		require.NoError(t, err)
		assert.False(t, bytes.ContainsRune(text, '\r'), "%s would get CRLF", path)
	}
}
