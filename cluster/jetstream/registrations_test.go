package jetstream

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/regtest"
)

// TestAnnounceRegistrationsTogether lets many phones enable push at once, while
// another node has little time. The owner must announce many registrations
// together, so that clients do not wait for one announcement after another.
func TestAnnounceRegistrationsTogether(t *testing.T) {
	skipShort(t)
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: 10 * time.Second})
	var told atomic.Int64
	allDecided := make(chan struct{})
	_, err := n.cfg.Conn.Subscribe(n.names.node("b", "register"), func(m *nats.Msg) {
		told.Add(1)
		<-allDecided
		_ = m.Respond(nil)
	})
	require.NoError(t, err)
	require.NoError(t,
		n.cfg.Conn.Publish(n.names.heartbeats(),
			partition.Encode(partition.First, partition.Heartbeat{
				Origin: partition.Origin{Node: "b", Incarnation: 1}, Version: 1, Joining: true,
			})))
	require.Eventually(t, func() bool {
		return len(n.members.receivers()) == 1
	}, time.Minute, time.Millisecond)
	var wg sync.WaitGroup
	for i := range 100 {
		wg.Go(func() {
			d, err := n.Handle(t.Context(), push.PushEnable{
				Session: push.SessionID{Account: fmt.Sprint("user", i, "@example.com")},
				Key:     push.Key{Service: "push.example.net"},
			})
			assert.NoError(t, err)
			assert.NotEmpty(t, d.Changes)
		})
		// Each request is decided separately.
		decided := func() bool { return n.counts.decided.Load() > int64(i) }
		assert.Eventually(t, decided, time.Minute, time.Millisecond)
	}
	close(allDecided)
	wg.Wait()
	assert.Less(t, told.Load(), int64(50))
}

// TestBucketKeepsWholeRegistration checks that an entry of the bucket contains
// every field of a Registration, including fields that are added later.
func TestBucketKeepsWholeRegistration(t *testing.T) {
	want := regtest.Filled("juliet@example.com")
	entry := bucketEntry{Account: want.Account, Registrations: []push.Registration{want}}
	var got bucketEntry
	require.NoError(t, partition.Decode(entry.encode(partition.First), &got))
	require.Len(t, got.Registrations, 1)
	assert.True(t, regtest.Same(want, got.Registrations[0]), "want %+v\ngot  %+v", want,
		got.Registrations[0])
}
