package main

import (
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/operator/progress"
)

// A slowEnd is an empty reader that takes a second and a half.
type slowEnd struct{}

func (slowEnd) Read([]byte) (int, error) {
	time.Sleep(1500 * time.Millisecond)
	return 0, io.EOF
}

// TestProgress checks that the line is erased before the usual output.
func TestProgress(t *testing.T) {
	text := story + strings.Repeat("\n", 5000) // enough to detect the format
	for _, arg := range []string{"-summary", "-trouble", "-why=m1", "-policy=Grace=1m"} {
		synctest.Test(t, func(t *testing.T) {
			var terminal strings.Builder
			o := options{progress: progress.New(&terminal, "event")}
			require.NoError(t, o.flags(io.Discard).Parse([]string{arg}))
			require.NoError(t, o.prepare())
			stdin := io.MultiReader(strings.NewReader(text), slowEnd{})
			require.Zero(t, runFiles(nil, o, stdin, &terminal, &terminal))

			_, usual, _ := command(t, text, arg)
			line, found := strings.CutSuffix(terminal.String(), usual)
			assert.True(t, found, arg)
			assert.Regexp(t, "^\rreplaying: 4 events read, 1s\r +\r$", line, arg)
		})
	}
}

func TestProgressOfFileHasPercentage(t *testing.T) {
	f, err := os.Open(recording)
	require.NoError(t, err)
	defer f.Close()
	synctest.Test(t, func(t *testing.T) {
		var terminal strings.Builder
		line := progress.New(&terminal, "event")
		line.BeginFiles("replaying")
		_, err := io.CopyN(io.Discard, counted(f, line), 1)
		require.NoError(t, err)
		time.Sleep(1500 * time.Millisecond)
		line.End()
		assert.Contains(t, terminal.String(), "0%")
	})
}
