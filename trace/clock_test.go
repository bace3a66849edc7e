package trace_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestRecorderAfterClockWasSetBack records into a directory whose files have
// names from the future. The Recorder must remove these, and not the file that
// it is writing.
func TestRecorderAfterClockWasSetBack(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "push[1]") // the name must not be taken for a pattern
	record := func(at time.Time) {
		rec, err := trace.NewRecorder(trace.RecorderConfig{Dir: dir, MaxFiles: 2})
		require.NoError(t, err)
		o := rec.Observer()
		o.Started(at, "example.com", push.Policy{})
		o.Decided(1, at, push.Ping{Account: "juliet@example.com"},
			&push.Decision{Account: "juliet@example.com"}, 0)
		require.NoError(t, rec.Close())
	}
	now := time.Date(2026, 12, 23, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		at   time.Time
		want []string
	}{
		{now.AddDate(10, 0, 0), []string{"push-20361223T000000.000-0001.jsonl"}},
		{now.AddDate(10, 0, 1), []string{"push-20361223T000000.000-0001.jsonl", "push-20361224T000000.000-0001.jsonl"}},
		{now, []string{"push-20261223T000000.000-0001.jsonl", "push-20361224T000000.000-0001.jsonl"}},
		{now.AddDate(0, 0, 1), []string{"push-20261223T000000.000-0001.jsonl", "push-20261224T000000.000-0001.jsonl"}},
		{now.AddDate(0, 0, 2), []string{"push-20261224T000000.000-0001.jsonl", "push-20261225T000000.000-0001.jsonl"}},
	} {
		record(c.at)
		files, err := os.ReadDir(dir)
		require.NoError(t, err)
		var names []string
		for _, f := range files {
			names = append(names, f.Name())
		}
		assert.Equal(t, c.want, names)
	}
}
