package jetstream

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// Nodes also send messages to each other without JetStream: heartbeats,
// Decisions for waiting callers, advice for sessions (push.Advice), and changes
// of registrations. No Decision depends on these messages. If a message is
// lost, it is sent again, or the receiver notices the loss.

// listen makes this node a member of the cluster. When listen returns, this
// node knows which accounts have registrations, and the other nodes know this
// node.
func (n *Node) listen(ctx context.Context) error {
	// Check whether another node has the same name. If no such node is running,
	// NATS replies at once that nobody is listening. If such a node is
	// suspended, it notices the conflict when it continues.
	me := n.cfg.Node
	if m, err := n.conn.Request(n.names.node(me, "here"), nil, 2*timing.Answer); err == nil {
		return fmt.Errorf("%w: %q has been running since %s", ErrName, me, m.Data)
	}
	if err := n.subscribe(); err != nil {
		return fmt.Errorf("jetstream: %w", err)
	}
	if err := n.permissionError(); err != nil {
		return err
	}
	lease := n.cfg.Lease
	n.joined.Store(true)
	n.sendHeartbeat()
	n.every(timing.Heartbeat(lease), n.sendHeartbeat)
	n.every(timing.Heartbeat(lease), n.pingSilent)
	n.every(timing.Silence(lease), func() { n.updateIncarnation(n.ctx) })
	// From now on, owners announce changes of registrations to this node and
	// wait for its confirmation. catchUp reads the earlier changes. This first
	// call can take long, so it uses ctx and not the shorter timeout of an
	// attempt.
	readAll := func(context.Context) error { return n.registrations.catchUp(ctx) }
	if err := n.retry(ctx, "the bucket "+n.names.regs+" to be read", readAll); err != nil {
		return err
	}
	n.every(timing.Heartbeat(lease), func() {
		ctx, cancel := context.WithTimeout(n.ctx, time.Minute)
		defer cancel()
		if err := n.registrations.catchUp(ctx); err != nil && n.ctx.Err() == nil {
			n.log.warn("registrations were not read", noPartition, err)
		}
	})
	n.every(timing.Choose(lease), n.choosePartitions)
	if n.alone != nil {
		n.every(timing.Choose(lease), n.alone.reportPending)
	}
	return nil
}

// subscribe subscribes to the messages of the other nodes, and waits until NATS
// has confirmed that.
func (n *Node) subscribe() error {
	me := n.cfg.Node
	for subject, receive := range map[string]nats.MsgHandler{
		n.names.heartbeats():         n.receiveHeartbeat,
		n.names.node(me, "here"):     n.receivePing,
		n.names.node(me, "answer"):   n.receiveAnswer,
		n.names.node(me, "register"): n.receiveAnnouncement,
		n.names.node(me, "advice"):   n.receiveAdvice,
		n.names.node(me, "moved"):    n.receiveMoved,
	} {
		sub, err := n.conn.Subscribe(subject, receive)
		if err != nil {
			return err
		}
		n.subs = append(n.subs, sub)
	}
	return n.conn.FlushTimeout(timing.AnswerLongest)
}

// receivePing tells another node since when this node has been running.
func (n *Node) receivePing(m *nats.Msg) {
	_ = m.Respond([]byte(n.started.UTC().Format(time.RFC3339)))
}

// partitionOf returns the partition of an account.
func (n *Node) partitionOf(account string) *localPartition {
	return n.partitions[partition.Of(account, len(n.partitions))]
}
