package jetstream

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// TestServicesThatNeverReply publishes to many push services that never reply,
// each only for a while. Their queues must not accumulate.
func TestServicesThatNeverReply(t *testing.T) {
	SkipShort(t)
	t.Parallel()
	n := only(t, Config{
		Partitions: 1, Lease: time.Second, Push: push.Config{Policy: push.Policy{BreakAfter: 1}},
	})
	for i := range 1000 {
		ref := partition.Ref{
			Account: "juliet@example.com",
			Key:     push.Key{Service: fmt.Sprint("push", i, ".example.net")},
		}
		n.queues.enqueue(n.partitions[0], ref)
		n.queues.done(n.queues.sent(n.partitions[0], ref), ref.Account, push.Reply{Missing: true})
	}
	assert.Less(t, len(n.Services()), 300)
}

// TestQueueOfDeadService enables push with ever new nodes and disables it
// again, at a service that does not reply. The queue must not keep
// registrations that no longer exist.
func TestQueueOfDeadService(t *testing.T) {
	SkipShort(t)
	t.Parallel()
	n := only(t, Config{
		Partitions: 1, Lease: time.Second,
		Push: push.Config{Policy: push.Policy{BreakAfter: 1, ProbeEvery: time.Hour}},
	})
	ref := partition.Ref{Account: "juliet@example.com", Key: push.Key{Service: "push.example.net"}}
	n.queues.enqueue(n.partitions[0], ref)
	n.queues.done(n.queues.sent(n.partitions[0], ref), ref.Account, push.Reply{Missing: true})
	for i := range longQueue + 1 {
		ref.Key.Node = fmt.Sprint("n", i)
		n.queues.enqueue(n.partitions[0], ref)
	}
	assert.Eventually(t, func() bool {
		return n.Services()[0].Waiting < 10
	}, time.Minute, time.Millisecond)
}
