package progress

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// after returns the output of l since the last call, once d has passed.
func after(d time.Duration, l *Line) string {
	synctest.Sleep(d)
	l.mu.Lock()
	defer l.mu.Unlock()
	terminal := l.terminal.(*strings.Builder)
	defer terminal.Reset()
	return terminal.String()
}

func TestSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(new(strings.Builder), "row")
		l.Begin("quick")
		assert.Empty(t, after(time.Second/2, l))
		l.End()
		assert.Empty(t, after(time.Hour, l))

		l.Begin("slow")
		l.Add(2)
		assert.Equal(t, "\rslow: 2 rows read, 1s", after(time.Second, l))
		l.Expect(8)
		assert.Equal(t, "\rslow: 25%, 2 rows read, 2s", after(time.Second, l))
		l.Add(7)
		assert.Equal(t, "\rslow: 9 rows read, 3s     ", after(time.Second, l))

		fmt.Fprintln(l, "warning")
		assert.Regexp(t, "^\r {28}\rwarning\n\rslow: 9 rows read, 4s$", after(time.Second, l))
		l.Begin("next")
		assert.Regexp(t, "^\rnext: 1s +$", after(time.Second, l))
		l.End()
		assert.Regexp(t, "^\r +\r$", after(time.Hour, l))
	})
}

func TestFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(new(strings.Builder), "row")
		defer l.End()
		l.BeginFiles("file")
		l.Expect(4 << 20)
		assert.Empty(t, after(time.Second, l), "a prompt for a password must stay")

		_, err := io.Copy(io.Discard, l.Reader(bytes.NewReader(make([]byte, 1<<20))))
		require.NoError(t, err)
		assert.Equal(t, "\rfile: 25%, 1 MB read, 2s", after(time.Second, l))
		l.Add(3)
		assert.Equal(t, "\rfile: 25%, 3 rows read, 3s", after(time.Second, l))
	})
}
