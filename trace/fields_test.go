package trace_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/configtest"
	"github.com/xmpp-push/push/trace"
)

// TestRecorderConfig records an event with each value of each field, and reads
// the recording.
func TestRecorderConfig(t *testing.T) {
	dir := t.TempDir()
	tries := 0
	valid := trace.RecorderConfig{Dir: dir}
	configtest.Run(t, valid, func(t *testing.T, c trace.RecorderConfig) error {
		if tries++; c.Dir == dir {
			c.Dir = filepath.Join(dir, fmt.Sprint(tries))
		}
		rec, err := trace.NewRecorder(c)
		if err != nil {
			return err
		}
		e, err := push.New(push.Config{
			Host: "example.com", Observer: rec.Observer(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			}),
		})
		require.NoError(t, err)
		for i := range 10 {
			_, err = e.Handle(t.Context(), push.Ping{Account: fmt.Sprintf("user%d@example.com", i)})
			require.NoError(t, err)
		}
		require.NoError(t, e.Close(t.Context()))
		if err := rec.Close(); err != nil {
			return err
		}
		if st := rec.Stats(); st.Lines == 0 ||
			st.Dropped > 0 && c.QueueLines != 1 && c.QueueBytes != 1 {
			return fmt.Errorf("%+v", st)
		}
		if files, _ := filepath.Glob(filepath.Join(c.Dir, "*")); c.Create == nil &&
			len(files) == 0 {
			return errors.New("the recording has no files")
		}
		return nil
	}, map[string]configtest.Values{
		"Dir": {Works: []any{dir + "/new"}, Refused: []any{"", "/dev/null/x"}},
		"Create": {Works: []any{nil, func(string) (io.WriteCloser, error) {
			return new(discard), nil
		}}},
		"MaxBytes":   {},
		"MaxFiles":   {},
		"QueueLines": {},
		"QueueBytes": {},
		"Compress":   {Works: []any{true}},
		"Sync":       {},
		"Bodies":     {Works: []any{true}},
		"Options":    {Works: []any{true}},
		"Logger":     {Works: []any{nil, slog.New(slog.DiscardHandler)}},
		"Host":       {Works: []any{"", "ignored"}},
		"Policy":     {Works: []any{push.Policy{Expire: -1}}}, // ignored
	})
}

type discard struct{ strings.Builder }

func (*discard) Close() error { return nil }
