package jetstream

import (
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/relay"
)

// This file carries the reply of a push service from the node on which it has
// arrived to the node that waits for it. Package relay chooses that node.

// replyCarrier implements relay.Carrier. It does not refer to the Node, because
// a server that has left the cluster can still receive replies for the others.
type replyCarrier struct {
	conn  *nats.Conn
	names names
}

// outbox contains the replies that wait for their connection. Its Publish
// blocks while nats.go dials (nats.Conn.doReconnect holds the lock), and the
// reader of a server's stream must not wait for that. Like relay.Process, the
// outbox belongs to the process.
var outbox struct {
	tasks taskQueue
	work  sync.WaitGroup // nobody waits for it
	bytes atomic.Int64
}

// maxOutbox limits outbox.bytes.
const maxOutbox = 8 << 20

// Carry sends a reply. If it is lost, its publish is repeated.
func (c replyCarrier) Carry(tag string, r relay.Reply) {
	data := partition.Encode(partition.First, r)
	if outbox.bytes.Load() >= maxOutbox {
		return
	}
	outbox.bytes.Add(int64(len(data)))
	outbox.tasks.enqueue(&outbox.work, func() {
		_ = c.conn.Publish(c.names.replies(tag), data)
		outbox.bytes.Add(-int64(len(data)))
	})
}

func (c replyCarrier) IsClosed() bool { return c.conn.IsClosed() }

// receiveReply accepts a reply that has arrived on another node.
func receiveReply(m *nats.Msg) {
	var r relay.Reply
	if partition.Decode(m.Data, &r) == nil {
		relay.Process.Receive(r)
	}
}
