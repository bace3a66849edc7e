package jetstream

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// Status is a Node's view of itself and of the cluster.
type Status = cluster.Status

// counts contains the counters for Status. Most fields have the name of a field
// of Status, which describes them.
type counts struct {
	kept, accepted, refused, alone, reported, decided atomic.Int64
	appends, bytes, retried, snapshots, snapshotBytes atomic.Int64
	resent, advice, lives                             atomic.Int64

	read atomic.Int64 // messages read from the log
	// refusingAt is the time of the first event that this node has refused
	// since the last successful append, in Unix nanoseconds.
	refusingAt atomic.Int64
	// appendsBefore is the value that the field appends had at the time
	// refusingAt.
	appendsBefore atomic.Int64
}

// refuse records that an event was refused.
func (c *counts) refuse() {
	c.refused.Add(1)
	if taken := c.appends.Load(); c.refusingAt.Load() == 0 || c.appendsBefore.Load() != taken {
		c.appendsBefore.Store(taken)
		c.refusingAt.Store(time.Now().UnixNano())
	}
}

// refusingSince returns the time since which this node refuses events. It
// returns zero if an append has succeeded in the meantime.
func (c *counts) refusingSince() time.Time {
	if at := c.refusingAt.Load(); at != 0 && c.appendsBefore.Load() == c.appends.Load() {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// Status returns the state of this node and of the cluster, as this node sees
// it.
func (n *Node) Status() Status {
	if n.notJoined() {
		return Status{}
	}
	now := time.Now()
	n.mu.Lock()
	live, missing := n.members.Live(now), n.members.Missing(now)
	n.mu.Unlock()
	c := &n.counts
	st := Status{
		Node: n.cfg.Node, Nodes: live, Missing: missing,
		Kept: c.kept.Load(), Accepted: c.accepted.Load(), Refused: c.refused.Load(),
		Alone: c.alone.Load(), Decided: c.decided.Load(),
		Appends: c.appends.Load(), Bytes: c.bytes.Load(), Retried: c.retried.Load(),
		Snapshots: c.snapshots.Load(), SnapshotBytes: c.snapshotBytes.Load(),
		Resent: c.resent.Load(), Advice: c.advice.Load(), Lives: c.lives.Load(),
		Reported: c.reported.Load(),
		Version:  n.version(), Outdated: n.outdated.Load(), Behind: n.isBehind(),
		Refusing: c.refusingSince(),
	}
	if c := n.copyStatus.Load(); c != nil {
		st.Copies, st.LateCopies = c.all, slices.Clone(c.outdated)
	}
	if e := n.settingFaults.Load(); e != nil {
		st.Edited = slices.Clone(e.faults)
	}
	if n.alone != nil {
		st.Unreported = int64(n.alone.unreported())
	}
	for p, l := range n.partitions {
		ps := cluster.Partition{Partition: p, Phase: cluster.PhaseIdle}
		if s := l.status.Load(); s != nil {
			ps = *s
		}
		ps.Owner = partition.Chosen(live, p)
		if ps.Owned {
			ps.Lag = l.unread.Load() + l.unprocessed.Load()
		}
		l.mu.Lock()
		st.Accounts += l.local.Len()
		st.Sessions += l.local.Sessions()
		l.mu.Unlock()
		st.Partitions = append(st.Partitions, ps)
	}
	return st
}

// Owner returns the name of the node that should own an account, as far as this
// node knows. During a takeover, that node may not decide for the account yet.
// Owner sends no request.
func (n *Node) Owner(account string) string {
	if n.notJoined() {
		return ""
	}
	n.mu.Lock()
	live := n.members.Live(time.Now())
	n.mu.Unlock()
	return partition.Chosen(live, partition.Of(account, len(n.partitions)))
}

// Hooks returns the failures of the host's functions. It omits functions that
// have not failed.
func (n *Node) Hooks() []push.HookStatus {
	if n.notJoined() {
		return nil
	}
	return n.hooks.status()
}
