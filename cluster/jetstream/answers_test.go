package jetstream

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestDecisionTimeout checks that nobody waits forever for a Decision whose
// answer is lost, because a connection to NATS ended. An import uses another
// kind of answer.
func TestDecisionTimeout(t *testing.T) {
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	n.decisionTimeout = 100 * time.Millisecond
	l := n.partitions[0]
	// lose calls do while the answers are lost.
	lose := func(do func() error) {
		t.Helper()
		holds := make(chan struct{})
		l.enqueue(func() { <-holds })
		done := make(chan error, 1)
		go func() { done <- do() }()
		waits := func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			return len(l.waiting) > 0 && l.queue.Idle()
		}
		// On a busy machine, the call can give up before the test has seen it.
		assert.Eventually(t, func() bool { return waits() || len(done) > 0 },
			time.Minute, time.Millisecond)
		l.mu.Lock()
		clear(l.waiting)
		l.mu.Unlock()
		close(holds)
		select {
		case err := <-done:
			require.NoError(t, err)
		case <-time.After(time.Minute):
			require.FailNow(t, "the call does not return after its reply was lost")
		}
		assert.Eventually(t, func() bool {
			return !waits()
		}, time.Minute, time.Millisecond, "l.waiting is not empty after the call returned")
	}
	key := push.Key{Service: "push.example.net", Node: "n1"}
	lose(func() error {
		_, err := n.Handle(context.Background(),
			push.PushEnable{Session: push.SessionID{Account: "juliet@example.com"}, Key: key})
		return err
	})
	lose(func() error {
		store := push.NewMemoryStore()
		r := push.Registration{Account: "romeo@example.com", Key: key, Enabled: time.Now()}
		if _, err := store.Enable(context.Background(), r, 0); err != nil {
			return err
		}
		sum, err := n.Import(context.Background(), store,
			iter.Seq2[push.Registration, error](func(yield func(push.Registration, error) bool) {
				yield(r, nil)
			}))
		assert.Equal(t, 1, sum)
		return err
	})
	require.Eventually(t, func() bool {
		return n.registered("juliet@example.com") && n.registered("romeo@example.com")
	}, time.Minute, time.Millisecond)
}
