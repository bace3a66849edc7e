package jetstream

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// Each node sends heartbeats to all others, to show that it is alive. This file
// also chooses the partitions that this node should own.

// sendHeartbeat sends a heartbeat to all nodes.
func (n *Node) sendHeartbeat() {
	// If this node fails to join, it must not send heartbeats. A running node
	// with the same name would receive them and leave the cluster.
	if !n.joined.Load() {
		return
	}
	n.mu.Lock()
	b := n.members.Heartbeat(time.Now(), n.leavingCtx.Err() != nil)
	b.Joining, b.Gone, b.Writes, b.Settings = !n.takesPartitions, n.handedOver, n.version(), n.settingsHash
	n.mu.Unlock()
	if err := n.cfg.Conn.Publish(n.names.heartbeats(),
		partition.Encode(partition.First, *b)); err != nil && n.ctx.Err() == nil {
		n.warn("heartbeat not sent", -1, err)
	}
}

// pingSilent sends a request to each node whose heartbeats have stopped. If the
// node has ended or is cut off, NATS replies that nobody is listening.
func (n *Node) pingSilent() {
	n.mu.Lock()
	names := n.members.SilentNodes(time.Now())
	n.mu.Unlock()
	var wg sync.WaitGroup
	for _, name := range names {
		wg.Go(func() {
			at := time.Now()
			_, err := n.cfg.Conn.Request(n.names.node(name, "here"), nil, timing.Heartbeat(n.cfg.Lease))
			if err == nil || errors.Is(err, nats.ErrNoResponders) {
				n.mu.Lock()
				defer n.mu.Unlock()
				n.members.Pinged(at, time.Now(), name, err == nil)
			}
		})
	}
	wg.Wait()
}

// receiveHeartbeat processes a heartbeat. It logs a warning if the settings of
// that node are different.
func (n *Node) receiveHeartbeat(m *nats.Msg) {
	var b partition.Heartbeat
	if err := partition.Decode(m.Data, &b); err != nil {
		return
	}
	n.mu.Lock()
	again := b.Node == n.cfg.Node && b.Incarnation > n.members.Me().Incarnation
	if n.members.ReceiveHeartbeat(time.Now(), &b) {
		n.stale = true
	}
	n.cutOffAt.Store(int64(n.members.CutOffAt(time.Now()).Sub(n.queues.started)))
	first := b.Node != n.cfg.Node && n.compared[b.Node] != b.Origin
	if first {
		n.compared[b.Node] = b.Origin
	}
	n.mu.Unlock() // do not call the host's Logger with n.mu held
	if again {
		n.leave(fmt.Errorf("%w: %q has started after this node; give each node its own name",
			ErrName, b.Node))
	}
	if first {
		if b.Lease != 0 && b.Lease != n.cfg.Lease {
			n.log.LogAttrs(n.ctx, slog.LevelWarn,
				"push cluster: nodes have different leases; the longest is used",
				slog.String("node", n.cfg.Node), slog.Duration("lease", n.cfg.Lease),
				slog.String("other", b.Node), slog.Duration("its_lease", b.Lease))
		}
		if b.Settings != 0 && b.Settings != n.settingsHash {
			n.log.LogAttrs(n.ctx, slog.LevelWarn,
				"push cluster: another node has a different Policy or Host; decisions depend on which node owns the account",
				slog.String("node", n.cfg.Node), slog.String("other", b.Node))
		}
	}
}

// hashSettings returns a hash of Policy and Host, which must be the same on
// every node. The hash omits zero fields, so new fields in a later version do
// not change it.
func hashSettings(cfg *push.Config) uint64 {
	policy, services := cfg.Policy, ""
	if policy.Services != nil {
		services = fmt.Sprint(*policy.Services) // ordered by name
		policy.Services = nil
	}
	return max(partition.Hash(string(partition.Encode(partition.First, policy))+cfg.Host+services), 1)
}

// markStale records that the log may lack events of this node's sessions. The
// next call of choosePartitions then begins another incarnation.
func (n *Node) markStale() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stale = true
}

// choosePartitions decides which partitions this node should own. It also
// begins another incarnation of the node if the log may not match the sessions
// of this node.
func (n *Node) choosePartitions() {
	now := time.Now()
	n.mu.Lock()
	live := n.members.Live(now)
	stale, mustNotTakeOver := n.stale, n.members.MustNotTakeOver(now)
	n.mu.Unlock()
	leaving := n.leavingCtx.Err() != nil
	n.compareVersions(now)
	safe := n.unsafe() == nil
	if n.ready(now) && n.takePartitions() {
		n.sendHeartbeat()
		// Other nodes may be joining too. So take no partitions before the next
		// call.
		return
	}
	if n.ready(now) && !mustNotTakeOver {
		for p, l := range n.partitions {
			want := !leaving && safe && partition.Chosen(live, p) == n.cfg.Node
			l.enqueue(func() { l.owner.Want(time.Now(), want) })
		}
	}
	if stale && !leaving {
		n.beginAgain()
	}
}

// ready reports whether this node has listened long enough to know the other
// nodes. Before that, it takes no partitions.
func (n *Node) ready(now time.Time) bool {
	return now.Sub(n.queues.started) > timing.Silence(n.cfg.Lease)
}

// takePartitions makes this node ask for its share of the partitions. The next
// heartbeat contains the request. takePartitions returns false if it was called
// before.
func (n *Node) takePartitions() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	was := n.takesPartitions
	n.takesPartitions = true
	return !was
}

// beginAgain begins another incarnation of this node, and writes the state of
// its sessions to the log. This is necessary if the other nodes thought that
// this node was dead, or if the log lacks events of its sessions.
//
// Batches in flight belong to the current incarnation. So beginAgain holds back
// new batches until the log has accepted those in flight. If that takes too
// long, beginAgain returns without an effect, and the next call of
// choosePartitions tries again.
func (n *Node) beginAgain() {
	n.holdBatches.Store(true)
	defer func() {
		n.holdBatches.Store(false)
		for _, l := range n.partitions {
			l.mu.Lock()
			l.queueBatch()
			l.mu.Unlock()
		}
	}()
	until := time.Now().Add(timing.Hold)
	for slices.ContainsFunc(n.partitions, (*localPartition).inFlight) {
		if time.Now().After(until) || !sleep(n.ctx, time.Millisecond) {
			return
		}
	}
	n.mu.Lock()
	n.stale = false
	n.members.BeginIncarnation()
	me := n.members.Me()
	n.mu.Unlock()
	n.counts.lives.Add(1)
	n.log.LogAttrs(n.ctx, slog.LevelWarn, "push cluster: this node was cut off; it writes the state of its sessions to the log again", slog.String("node", n.cfg.Node))
	for _, l := range n.partitions {
		l.announceSessions(me)
	}
	n.sendHeartbeat()
}

// recovering reports whether this node is cut off or was cut off until
// recently. See Members.Recovering.
func (n *Node) recovering() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members.Recovering(time.Now())
}

// receivers returns the names of the nodes to which this node must announce
// changes of registrations.
func (n *Node) receivers() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.members.Receivers(time.Now())
}
