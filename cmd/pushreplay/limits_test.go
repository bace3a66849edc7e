package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// heapAt is an empty reader that measures the heap when it is reached.
type heapAt struct{ heap *int }

func (h heapAt) Read([]byte) (int, error) {
	*h.heap = testenv.Heap()
	return 0, io.EOF
}

// The first setting changes no verdict, and the second changes all.
func TestPolicyKeepsNoVerdicts(t *testing.T) {
	testenv.Slow(t)
	const events = 20_000
	var b strings.Builder
	b.WriteString(`{"at":0,"type":"push-enable","user":"juliet@example.com",` +
		`"service":"push.example.net","node":"n"}` + "\n")
	for i := range events {
		fmt.Fprintf(&b, `{"at":%d,"type":"ping","user":"juliet@example.com"}`+"\n", i*60_000)
	}
	for _, setting := range []string{"MaxErrors=7", "AllowedServices=other.example"} {
		var before, after int
		in := io.MultiReader(
			heapAt{heap: &before}, strings.NewReader(b.String()), heapAt{heap: &after})
		require.Zero(t, run([]string{"-policy", setting}, in, io.Discard, io.Discard))
		assert.Less(t, (after-before)/events, 50, "bytes for each event with %s", setting)
	}
}

// TestChatIsPrintable has a nickname that reverses the rest of its line.
func TestChatIsPrintable(t *testing.T) {
	_, out, _ := command(t, `{"at":0,"type":"displayed","user":"juliet@example.com",`+
		`"chat":"room@example.net/a\u202eb","up_to":"m1"}`+"\n")
	assert.Contains(t, out, "room@example.net/a")
	assert.NotContains(t, out, "\u202e")
}
