package jetstream

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// TestWaitingAfterTakeover checks that only the account's current owner lists
// its waiting notifications, with the time since when they have been waiting.
func TestWaitingAfterTakeover(t *testing.T) {
	skipShort(t)
	t.Parallel()
	accepting := newService()
	var works atomic.Bool
	svc := push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
		if !works.Load() {
			return errors.New("no answer")
		}
		return accepting.Publish(ctx, n)
	})
	srv := start(t, embedded.Config{})
	quick := func(c *Config) {
		c.Push.Policy = push.Policy{
			MinInterval: -1, RetryMin: 50 * time.Millisecond, RetryMax: 200 * time.Millisecond,
			ProbeEvery: 20 * time.Millisecond,
		}
	}
	a := join(t, srv, "a", svc, quick)
	handle(t, a, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
	begun := time.Now()
	handle(t, a, message("m1"))
	var since time.Time
	waits := func(n *Node) bool {
		all := n.Waiting()
		if len(all) != 1 || all[0].Account != juliet {
			return false
		}
		since = all[0].Registrations[0].Since
		return all[0].Registrations[0].Tries > 0
	}
	require.Eventually(t, func() bool { return waits(a) }, time.Minute, time.Millisecond)
	tried := time.Now()
	b := join(t, srv, "b", svc, quick)

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_ = a.Close(ctx)
	require.Eventually(t, func() bool { return waits(b) }, time.Minute, time.Millisecond)
	assert.Empty(t, a.Waiting())
	assert.WithinRange(t, since, begun.Add(-time.Second), tried)
	st, err := b.Inspect(t.Context(), juliet)
	require.NoError(t, err)
	assert.Equal(t, since.Unix(), st.Registrations[0].Since.Unix())

	works.Store(true)
	accepting.next(t, time.Minute)
	require.Eventually(t, func() bool {
		return len(b.Waiting()) == 0
	}, time.Minute, time.Millisecond)
}

// refusing is a push service that answers that each device has left it.
type refusing struct{}

func (refusing) Publish(context.Context, *push.Notification) error {
	return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
}

// TestNodeDisabled checks that a node lists the disabled registrations in its
// partitions, even of idle accounts.
func TestNodeDisabled(t *testing.T) {
	skipShort(t)
	t.Parallel()
	n := join(t, start(t, embedded.Config{}), "a", refusing{})
	for i := range 5 {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
		if i < 3 {
			handle(t, n, push.ArchiveAdded{
				Account: userAccount(i),
				Stanza:  push.Stanza{ID: "m", To: userAccount(i), Class: push.ClassImportant},
			})
		}
	}
	require.Eventually(t, func() bool {
		rs, err := n.Disabled(t.Context(), 10)
		return err == nil && len(rs) == 3
	}, time.Minute, time.Millisecond)
	rs, err := n.Disabled(t.Context(), 2)
	require.NoError(t, err)
	require.Len(t, rs, 2)
	assert.Equal(t, "item-not-found", rs[0].Health.Cause)
	rs, err = n.Disabled(t.Context(), -1)
	require.NoError(t, err)
	assert.Empty(t, rs)
	c, err := n.Count(t.Context())
	require.NoError(t, err)
	assert.Equal(t, push.RegistrationCounts{Untried: 2, Disabled: 3}, c)
}

// TestEndedContext passes events with the context of a connection that has just
// ended, as hosts do. The log answers, so it must get them, and the node must
// not announce all its sessions again.
func TestEndedContext(t *testing.T) {
	skipShort(t)
	t.Parallel()
	svc := newService()
	n := join(t, start(t, embedded.Config{}), "a", svc)
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, ev := range []push.Event{push.SessionClose{Session: session("s1")}, message("m1")} {
		if _, err := n.Handle(ended, ev); err != nil {
			require.ErrorIs(t, err, ErrUnreachable)
		}
	}
	svc.next(t, time.Minute)
	time.Sleep(time.Second)
	assert.Zero(t, n.Status().Lives)
}

// TestStatusRefusing checks that a node reports since when it refuses events,
// while the log accepts none.
func TestStatusRefusing(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	n := join(t, srv, "a", newService())
	handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
	require.Zero(t, n.Status().Refusing)
	srv.Close()
	begun := time.Now()
	refuse := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := n.Handle(ctx, message("m1"))
		require.ErrorIs(t, err, ErrUnreachable)
	}
	refuse()
	first := time.Now()
	refuse()
	assert.WithinRange(t, n.Status().Refusing, begun, first)
}
