package jetstream

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// TestHandOverWhilePublisherHangs closes the owner of an account whose publish
// never ends. The other node must take over, and publish again.
func TestHandOverWhilePublisherHangs(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	svc := newService()
	hang := push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
		_ = svc.Publish(ctx, n)
		<-t.Context().Done()
		return nil
	})
	quick := func(c *Config) { c.Push.Policy.ReplyTimeout = 200 * time.Millisecond }
	a := join(t, srv, "a", hang, quick)
	handle(t, a, push.PushEnable{Session: session(""), Key: phone})
	handle(t, a, message("m1"))
	svc.next(t, time.Minute)
	join(t, srv, "b", svc, quick)
	require.NoError(t, closeWithin(t, a, time.Minute))
	svc.next(t, time.Minute)
}

// TestCloseDuringHook closes a node while an Observer hangs. Close must return
// soon after its context has ended, whatever HookTimeout is.
func TestCloseDuringHook(t *testing.T) {
	skipShort(t)
	t.Parallel()
	end, called := make(chan struct{}), make(chan struct{}, 1)
	n := join(t, start(t, embedded.Config{}), "a", newService(), func(c *Config) {
		c.Push.HookTimeout = 50 * time.Second
		c.Push.Observer = &push.Observer{Decided: func(uint64, time.Time, push.Event,
			*push.Decision, time.Duration) {
			called <- struct{}{}
			<-end
		}}
	})
	t.Cleanup(func() { close(end) })
	_, err := n.Handle(t.Context(), message("m1"))
	require.NoError(t, err)
	<-called
	// A later deadline would race with timing.Leave, after which the last node
	// closes without an error.
	require.ErrorIs(t, closeWithin(t, n, 0), context.DeadlineExceeded)
}

// closeWithin closes a node and returns the error. It fails the test if Close
// does not return soon after the end of its context.
func closeWithin(t *testing.T, n *Node, within time.Duration) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	closed := make(chan error, 1)
	go func() { closed <- n.Close(ctx) }()
	select {
	case err := <-closed:
		return err
	case <-time.After(within + 30*time.Second):
		require.FailNow(t, "Close does not return")
		return nil
	}
}
