package jetstream

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// TestCloseWhileReading closes a node during a takeover. The node first reads
// the log, so that it can release the partition. That can take long, and must
// not count as a log that does not answer.
func TestCloseWhileReading(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := fakeNode(t.Context(), nil)
		n.members.init(partition.Origin{Node: "a"}, &Config{Lease: time.Second}, nil)
		l := newLocalPartition(n, 0, partition.Origin{Node: "a"}, &partition.Config{})
		n.partitions = []*localPartition{l}
		l.phase.Store(int32(partition.PhaseReading))
		go func() {
			for range 60 {
				time.Sleep(timing.Leave / 2)
				n.counts.read.Add(1)
			}
			l.phase.Store(int32(partition.PhaseIdle))
		}()
		require.NoError(t, n.handOver(t.Context()))
		assert.True(t, l.idle())
		l.phase.Store(int32(partition.PhaseReading))
		require.NoError(t, n.handOver(t.Context()), "the last node has nobody to hand over to")
		assert.False(t, l.idle())
	})
}

// TestHandleWhileClosing passes an event to a node that is closed at the same
// moment. Handle has not noticed that yet, and must not wait for ever.
func TestHandleWhileClosing(t *testing.T) {
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	require.NoError(t, n.Close(t.Context()))
	n.closed.Store(false)
	defer n.closed.Store(true)
	n.storage.full.Store(new(storageUsage)) // events wait
	got := make(chan error, 1)
	go func() {
		// Other events of an account without registrations may skip the log.
		_, err := n.Handle(context.Background(), push.PushEnable{
			Session: push.SessionID{Account: "juliet@example.com"},
			Key:     push.Key{Service: "push.example.net"},
		})
		got <- err
	}()
	select {
	case err := <-got:
		require.Error(t, err)
	case <-time.After(time.Minute):
		require.FailNow(t, "Handle does not return")
	}
}
