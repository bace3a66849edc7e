package trace_test

import (
	"bytes"
	"compress/gzip"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// endless is a reader that repeats a line forever.
type endless string

func (e endless) Read(p []byte) (n int, err error) {
	for n+len(e) <= len(p) {
		n += copy(p[n:], e)
	}
	return n, nil
}

// TestReaderLimitsIgnoredLines reads data that is small when it is compressed,
// and would keep a Reader busy for minutes.
func TestReaderLimitsIgnoredLines(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("reads a million lines")
	}
	for _, line := range []string{"\n", "  \r\n", "# a comment\n"} {
		_, err := trace.NewReader(endless(line)).Next()
		assert.ErrorContains(t, err, "lines in a row that are empty or not of a trace", "%q", line)
	}
	var file bytes.Buffer
	z := gzip.NewWriter(&file)
	_, err := io.CopyN(z, endless("\n"), 32<<20)
	require.NoError(t, err)
	require.NoError(t, z.Close())
	assert.Less(t, file.Len(), 100<<10)
	_, err = trace.NewReader(&file).Next()
	assert.ErrorContains(t, err, "more than 1048576 lines in a row")

	_, err = trace.NewReader(strings.NewReader(strings.Repeat("\n", 100_000) +
		`{"type":"ping","at":1,"user":"juliet@example.com"}` + "\n")).Next()
	assert.NoError(t, err)
}
