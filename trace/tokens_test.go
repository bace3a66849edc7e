package trace_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/token"
	"github.com/xmpp-push/push/trace"
)

// recordRetries returns a recording in which each second publish fails. The
// Observer is called too.
func recordRetries(t *testing.T, o *push.Observer, tokens []string) string {
	var files tape
	synctest.Test(t, func(t *testing.T) {
		var tries atomic.Int64
		publish := func(context.Context, *push.Notification) error {
			time.Sleep(100 * time.Millisecond)
			if tries.Add(1)%2 == 1 {
				return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
			}
			return nil
		}
		rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create})
		require.NoError(t, err)
		e, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(),
			Publisher: push.PublisherFunc(publish), Observer: push.Observers(rec.Observer(), o),
		})
		require.NoError(t, err)
		handle := handleAndWait(t, e, 10*time.Minute)
		for i, node := range tokens {
			visit(handle, fmt.Sprint("c", i), push.Key{Service: "push.example.net", Node: node})
		}
		for i := range 3 {
			handle(archived(fmt.Sprint("m", i)))
		}
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
	})
	data, err := io.ReadAll(files.joined())
	require.NoError(t, err)
	return string(data)
}

// retryTimes returns an Observer that adds the planned retries to list.
func retryTimes(list *[]string) *push.Observer {
	replied := func(_ time.Time, n *push.Notification, _ push.Reply, r push.Result, _ time.Duration) {
		if !r.RetryAt.IsZero() {
			*list = append(*list, fmt.Sprint(token.Masked(n.Node), " ", r.RetryAt.UnixMilli()))
		}
	}
	return &push.Observer{Replied: replied}
}

// The order of an account's devices depends on their tokens, and so does the
// wait before a retry.
func TestReplayWithoutWholeTokens(t *testing.T) {
	const long = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"
	for name, tokens := range map[string][]string{
		"different":   {long, "1" + long},
		"same start":  {"cQ3xYzAbCdE:APA91bA" + long, "cQ3xYzAbCdE:APA91bB" + long + "x"},
		"same ends":   {"juliet-1-of-her-phones", "juliet-2-of-her-phones", "juliet-3-of-her-phones"},
		"short, long": {"juliet-1", "juliet-0-of-her-phones"},
	} {
		t.Run(name, func(t *testing.T) {
			var planned, replayed []string
			recording := recordRetries(t, retryTimes(&planned), tokens)
			assert.NotContains(t, recording, tokens[1])
			requireNoDifference(t, strings.NewReader(recording))

			replay := trace.NewReplay(func(*trace.Line) {})
			replay.Observe(retryTimes(&replayed))
			require.ErrorIs(t, replay.Run(trace.NewReader(strings.NewReader(recording))), io.EOF)
			require.NotEmpty(t, planned)
			assert.ElementsMatch(t, planned, replayed)
		})
	}
}
