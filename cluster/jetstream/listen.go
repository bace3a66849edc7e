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
	sub := func(subject string, f func(m *nats.Msg)) error {
		s, err := n.cfg.Conn.Subscribe(subject, f)
		if err != nil {
			return fmt.Errorf("jetstream: %w", err)
		}
		n.subs = append(n.subs, s)
		return nil
	}
	me := n.cfg.Node
	// Check whether another node has the same name. If no such node is running,
	// NATS replies at once that nobody is listening. If such a node is
	// suspended, it notices the conflict when it continues.
	if m, err := n.cfg.Conn.Request(n.names.node(me, "here"), nil, 2*timing.Answer); err == nil {
		return fmt.Errorf("%w: %q has been running since %s", ErrName, me, m.Data)
	}
	for subject, f := range map[string]func(m *nats.Msg){
		n.names.heartbeats(): n.receiveHeartbeat,
		n.names.node(me, "here"): func(m *nats.Msg) {
			_ = m.Respond([]byte(n.queues.started.UTC().Format(time.RFC3339)))
		},
		n.names.node(me, "answer"):   n.receiveAnswer,
		n.names.node(me, "register"): n.receiveAnnouncement,
		n.names.node(me, "advice"):   n.receiveAdvice,
		n.names.node(me, "moved"): func(m *nats.Msg) {
			var mv partition.Moved
			if partition.Decode(m.Data, &mv) == nil {
				l := n.partitionOf(mv.Session.Account)
				l.mu.Lock()
				if ev := l.local.Moved(mv.Session); ev != nil {
					l.queue.Add(ev, false, (*call)(nil))
					l.queueBatch()
				}
				l.mu.Unlock()
			}
		},
	} {
		if err := sub(subject, f); err != nil {
			return err
		}
	}
	if err := n.cfg.Conn.FlushTimeout(timing.AnswerLongest); err != nil {
		return fmt.Errorf("jetstream: %w", err)
	}
	if err := n.permissionError(); err != nil {
		return err
	}
	n.joined.Store(true)
	n.sendHeartbeat()
	n.every(timing.Heartbeat(n.cfg.Lease), n.sendHeartbeat)
	n.every(timing.Heartbeat(n.cfg.Lease), n.pingSilent)
	n.every(timing.Silence(n.cfg.Lease), func() { n.updateIncarnation(n.ctx) })
	// From now on, owners announce changes of registrations to this node and
	// wait for its confirmation. catchUp reads the earlier changes. This first
	// call can take long, so it uses ctx and not the shorter timeout of an
	// attempt.
	if err := n.retry(ctx, "the bucket "+n.names.regs+" to be read", func(context.Context) error {
		return n.catchUp(ctx)
	}); err != nil {
		return err
	}
	n.every(timing.Heartbeat(n.cfg.Lease), func() {
		ctx, cancel := context.WithTimeout(n.ctx, time.Minute)
		defer cancel()
		if err := n.catchUp(ctx); err != nil && n.ctx.Err() == nil {
			n.warn("registrations were not read", -1, err)
		}
	})
	n.every(timing.Choose(n.cfg.Lease), n.choosePartitions)
	if n.alone != nil {
		n.every(timing.Choose(n.cfg.Lease), n.alone.reportPending)
	}
	return nil
}

// every calls f at intervals of d until the Node is closed.
func (n *Node) every(d time.Duration, f func()) {
	n.work.Go(func() {
		for sleep(n.ctx, d) {
			f()
		}
	})
}

// partitionOf returns the partition of an account.
func (n *Node) partitionOf(account string) *localPartition {
	return n.partitions[partition.Of(account, len(n.partitions))]
}
