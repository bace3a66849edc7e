package trace_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// While another Observer hangs, the Engine omits the Recorder's calls too.
func TestRecorderCountsOmittedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var files tape
		rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create})
		require.NoError(t, err)
		release := make(chan struct{})
		hang := func(uint64, time.Time, push.Event, *push.Decision, time.Duration) { <-release }
		accept := func(context.Context, *push.Notification) error { return nil }
		e, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(), Publisher: push.PublisherFunc(accept),
			Observer: push.Observers(rec.Observer(), &push.Observer{Decided: hang}),
		})
		require.NoError(t, err)
		handle := handleAndWait(t, e, time.Minute)
		const events = 5
		for i := range events {
			handle(push.SessionOpen{Session: push.SessionID{Account: "juliet@example.com", ID: fmt.Sprint(i)}})
		}
		close(release)
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())

		data, err := io.ReadAll(files.joined())
		require.NoError(t, err)
		require.Equal(t, 1, strings.Count(string(data), `"session-open"`))
		assert.Equal(t, uint64(events-1), rec.Stats().Dropped)
		assert.Equal(t, events-1, missingIn(t, files.joined()))
	})
}

// missingIn returns the number of lines that a recording lacks.
func missingIn(t *testing.T, recording io.Reader) int {
	r := trace.NewReader(recording)
	for {
		if _, err := r.Next(); err != nil {
			require.ErrorIs(t, err, io.EOF)
			middle, end := r.Missing()
			return middle + end
		}
	}
}
