package jetstream

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file sends and receives the messages of an account's owner. They go to
// nodes that wait for Decisions, and to nodes with sessions of the account.

// A ruling is a message with a Decision, for the node that waits for it. The
// other fields identify the event.
type ruling struct {
	Partition int
	Origin    partition.Origin
	Batch     uint64
	Index     int
	Decision  push.Decision

	replayed bool // the event is from before this owner's takeover; not sent
}

func (n *Node) receiveRuling(m *nats.Msg) {
	var a ruling
	if err := partition.Decode(m.Data, &a); err == nil {
		n.deliverRuling(&a)
	}
}

// deliverRuling passes a Decision to the call on this node that waits for it.
// It returns false if there is no such call.
func (n *Node) deliverRuling(a *ruling) bool {
	if a.Partition < 0 || a.Partition >= len(n.partitions) {
		return false
	}
	return n.partitions[a.Partition].queue.deliver(eventID{a.Origin, a.Batch, a.Index}, a.Decision)
}

// sendRuling sends a Decision to the node that waits for it.
func (n *Node) sendRuling(a ruling) {
	if a.Origin.Node == n.cfg.Node && n.deliverRuling(&a) {
		return
	}
	// If no call waits on this node, another node may have the same name.
	_ = n.conn.Publish(n.names.node(a.Origin.Node, "answer"), n.format.encode(a))
}

// advise sends an Advice to the node that has the session, after the
// partition's earlier advice to that node. It gives up if the node dies, or
// after a minute.
func (l *localPartition) advise(a partition.Advice) {
	n := l.node
	n.counts.advice.Add(1)
	deadline := time.Now().Add(time.Minute)
	if l.advising.Add(1) == 1 {
		clear(l.advisers) // all are idle
	}
	if l.advisers[a.Node] == nil {
		l.advisers[a.Node] = new(taskQueue)
	}
	l.advisers[a.Node].enqueue(&n.work, func() {
		defer l.advising.Add(-1)
		if a.Node == n.cfg.Node {
			n.deliverAdvice(a.Advice)
		} else {
			n.sendTo(a.Node, "advice", n.format.encode(a.Advice), deadline)
		}
	})
}

// sendTo repeats a message until a node has confirmed it, or no longer needs
// it, or until the deadline.
func (n *Node) sendTo(node, kind string, data []byte, deadline time.Time) {
	ctx, cancel := context.WithDeadline(n.ctx, deadline)
	defer cancel()
	for wait := timing.ConfirmTry; ; wait = min(2*wait, timing.ResponseLongest) {
		try, stop := context.WithTimeout(ctx, wait)
		_, err := n.conn.RequestWithContext(try, n.names.node(node, kind), data)
		stop()
		if err == nil || !slices.Contains(n.members.Receivers(time.Now()), node) {
			return
		}
		if !sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}

func (n *Node) receiveAdvice(m *nats.Msg) {
	var a push.Advice
	if err := partition.Decode(m.Data, &a); err != nil {
		return
	}
	_ = m.Respond(nil)
	n.deliverAdvice(a)
}

// deliverAdvice passes an Advice to the host.
func (n *Node) deliverAdvice(a push.Advice) {
	n.queueOf(a.Session.Account).advised(a)
	n.dispatcher.Advise(a)
}

// sendMoved notifies a node that one of its sessions has moved to another node.
func (n *Node) sendMoved(m partition.Moved) {
	_ = n.conn.Publish(n.names.node(m.Node, "moved"), n.format.encode(m))
}

// receiveMoved forgets a session that has moved, and confirms that in the log.
func (n *Node) receiveMoved(m *nats.Msg) {
	var moved partition.Moved
	if err := partition.Decode(m.Data, &moved); err == nil {
		n.queueOf(moved.Session.Account).moved(moved.Session)
	}
}
