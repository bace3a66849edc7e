package jetstream

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestEnableWithoutOwner checks that a client is told that push is enabled only
// after the owner of its account has confirmed it. Before that, other nodes may
// not know the registration, and would ignore messages for the client.
func TestEnableWithoutOwner(t *testing.T) {
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	l := n.partitions[0]
	owner := make(chan struct{})
	release := sync.OnceFunc(func() { close(owner) })
	defer release()
	l.enqueue(func() { <-owner })
	// handle passes an event to the node. Its time is up when the log has it.
	handle := func(ev push.Event) error {
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		before := n.Status().Accepted
		result := make(chan error, 1)
		go func() {
			_, err := n.Handle(ctx, ev)
			result <- err
		}()
		accepted := func() bool { return n.Status().Accepted > before }
		require.Eventually(t, accepted, time.Minute, time.Millisecond)
		cancel(context.DeadlineExceeded)
		return <-result
	}
	ev := push.PushEnable{
		Session: push.SessionID{Account: "juliet@example.com"},
		Key:     push.Key{Service: "push.example.net", Node: "n1"},
	}
	err := handle(ev)
	require.ErrorIs(t, err, ErrUndecided)
	require.ErrorIs(t, err, ErrUnreachable,
		"ErrUndecided must wrap ErrUnreachable, so that hosts try again")
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.NotContains(t, err.Error(), "log of the cluster does not answer", "the log has answered")

	// Other events are accepted as soon as they are in the log, because they
	// will be decided.
	err = handle(push.PushDisable{Session: ev.Session, Key: push.Key{Service: "push.example.org"}})
	require.NoError(t, err)

	release()
	d, err := n.Handle(t.Context(), ev)
	require.NoError(t, err)
	assert.NotEmpty(t, d.Changes)

	// The client is not told so either if its node is closed in the meantime.
	l.enqueue(func() { <-n.ctx.Done() })
	told := make(chan error, 1)
	go func() {
		_, err := n.Handle(context.Background(), ev)
		told <- err
	}()
	require.Eventually(t, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.waiting) > 0 && l.queue.Idle()
	}, time.Minute, time.Millisecond)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_ = n.Close(ctx)
	require.ErrorIs(t, <-told, push.ErrClosed)
}
