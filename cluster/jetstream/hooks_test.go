package jetstream_test

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

type badVeto struct {
	hang  chan struct{}
	hangs *atomic.Uint64 // the number of calls that have waited for hang
}

func (v badVeto) VetoStanza(_ *push.Registration, st push.Stanza) string {
	switch st.ID {
	case "panics":
		panic("the host's mistake")
	case "muted":
		return "muted"
	case "hangs":
		v.hangs.Add(1)
		<-v.hang
	}
	return ""
}

func (badVeto) VetoPublish(context.Context, *push.Notification) string { panic("another one") }

// TestBadHooks checks that a hook that panics or hangs does not block its
// partition, and that phones are notified.
func TestBadHooks(t *testing.T) {
	jetstream.SkipShort(t)
	t.Parallel()
	for timeout := 200 * time.Millisecond; !tryBadHooks(t, timeout); timeout *= 5 {
		require.Less(t, timeout, 20*time.Second, "hooks that do not hang exceed HookTimeout")
	}
}

// tryBadHooks returns false if the machine is so busy that a hook exceeds the
// timeout although it does not hang.
func tryBadHooks(t *testing.T, timeout time.Duration) bool {
	svc := newService()
	veto := badVeto{hang: make(chan struct{}), hangs: new(atomic.Uint64)}
	release := sync.OnceFunc(func() { close(veto.hang) })
	defer release()
	n := join(t, start(t, embedded.Config{}), "a", svc, func(c *jetstream.Config) {
		c.Lease, c.Wait = 4*time.Second, true
		c.Push.Policy.MinInterval = -1
		c.Push.HookTimeout = timeout
		c.Push.Veto = veto
		c.Push.Observer = &push.Observer{
			Decided: func(uint64, time.Time, push.Event, *push.Decision, time.Duration) {
				panic("and one more")
			},
		}
	})
	handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
	for _, id := range []string{"panics", "hangs", "m3"} {
		handle(t, n, message(id))
		assert.Equal(t, 1, svc.next(t, time.Minute).Count, id)
	}
	of := func(name string) push.HookStatus {
		for _, h := range n.Hooks() {
			if h.Hook == name {
				return h
			}
		}
		return push.HookStatus{}
	}
	tooBusy := func() bool {
		var overruns uint64
		for _, h := range n.Hooks() {
			overruns += h.Overruns
		}
		return overruns > veto.hangs.Load()
	}
	if tooBusy() {
		return false
	}
	assert.Equal(t, push.HookStatus{
		Hook: "Vetoer.VetoStanza", Panics: 1, Overruns: 1, Skipped: 1, Hanging: 1,
	}, of("Vetoer.VetoStanza"))
	assert.EqualValues(t, 3, of("Vetoer.VetoPublish").Panics)
	assert.GreaterOrEqual(t, of("Observer").Panics, uint64(3))
	// Meanwhile, the Vetoer is called for another account, and its answer
	// counts.
	handle(t, n, push.PushEnable{Session: push.SessionID{Account: "romeo@example.com"}, Key: phone})
	d := handle(t, n, push.ArchiveAdded{
		Account: "romeo@example.com",
		Stanza:  push.Stanza{ID: "muted", To: "romeo@example.com", Class: push.ClassImportant},
	})
	if tooBusy() {
		return false
	}
	require.Len(t, d.Verdicts, 1)
	assert.Equal(t, push.ReasonVeto, d.Verdicts[0].Reason)
	assert.EqualValues(t, 1, of("Vetoer.VetoStanza").Skipped)
	release()
	require.Eventually(t, func() bool {
		return of("Vetoer.VetoStanza").Hanging == 0
	}, time.Minute, 10*time.Millisecond)
	handle(t, n, message("m4"))
	svc.next(t, time.Minute)
	assert.EqualValues(t, 1, of("Vetoer.VetoStanza").Skipped,
		"the Vetoer was not called again after it had returned")
	return true
}

// TestBadPublisher uses a Publisher that does not return for one account, and
// ends its goroutine for another. All others must be notified, and the node
// must close without an error, so that another node can take over.
func TestBadPublisher(t *testing.T) {
	jetstream.SkipShort(t)
	t.Parallel()
	svc, end, failed := newService(), make(chan struct{}), make(chan struct{}, 100)
	n := join(t, start(t, embedded.Config{}), "a", push.PublisherFunc(func(ctx context.Context,
		n *push.Notification) error {
		switch n.Account {
		case userAccount(0):
			failed <- struct{}{}
			<-end
		case userAccount(1):
			failed <- struct{}{}
			runtime.Goexit()
		}
		return svc.Publish(ctx, n)
	}), func(c *jetstream.Config) {
		c.Push.Policy = push.Policy{ReplyTimeout: 200 * time.Millisecond, ServiceInFlight: 2}
	})
	t.Cleanup(func() { close(end) })
	for i := range 3 {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
		handle(t, n, push.ArchiveAdded{
			Account: userAccount(i),
			Stanza:  push.Stanza{ID: "m1", To: userAccount(i), Class: push.ClassImportant},
		})
		if i < 2 {
			<-failed
		}
	}
	assert.Equal(t, userAccount(2), svc.next(t, time.Minute).Account)
	require.NoError(t, closeWithin(t, n, time.Minute))
}

// TestCloseDuringHook closes a node while an Observer hangs. Close must return
// soon after its context has ended, whatever HookTimeout is.
func TestCloseDuringHook(t *testing.T) {
	jetstream.SkipShort(t)
	t.Parallel()
	end, called := make(chan struct{}), make(chan struct{}, 1)
	n := join(t, start(t, embedded.Config{}), "a", newService(), func(c *jetstream.Config) {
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
func closeWithin(t *testing.T, n *jetstream.Node, within time.Duration) error {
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
