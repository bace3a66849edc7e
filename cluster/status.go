// Package cluster defines the status of a node in a cluster. Package pushhttp
// and exporters of metrics use it, so that they do not depend on the
// implementation of the cluster. Module cluster/jetstream is such an
// implementation.
package cluster

import (
	"time"
)

// Status is a node's view of itself and of the cluster at one time. Nodes can
// have different views.
type Status struct {
	// Node is the name of this node. Nodes are the names of all live nodes,
	// including this one, in order. Missing are the nodes that were alive in
	// the last day, are not alive now, and did not leave.
	Node           string
	Nodes, Missing []string
	// Losses are the latest times that other nodes were lost, oldest first. They
	// go back to the start of this node at most.
	Losses []Loss
	// Version is the format version that this node writes: the latest one that
	// all nodes can read. Outdated is set if the cluster uses a version that
	// this program cannot read. The node has then left the cluster.
	Version  int
	Outdated bool
	// If the log does not accept messages from this node, the node refuses
	// events. Refusing is the time at which this began. It is zero if the log
	// accepted the last message.
	Refusing time.Time
	// Behind is set while the node possibly lacks some registrations, such as
	// after its start. Meanwhile it adds the messages of all accounts to the
	// log.
	Behind bool
	// Copies is the number of servers that should store the log. LateCopies are
	// the servers that may lack a part of the log, the snapshots or the
	// registrations, for example because they are not running or their disk is
	// full. If another server stops, the cluster can stop too. A node that has
	// just started lists a server until it knows that its copies are complete.
	// If a server was removed and not replaced, LateCopies has an entry such as
	// "(no server for copy 3)".
	Copies     int
	LateCopies []string
	// Edited describes faults of the streams in NATS, for example after
	// somebody has deleted a stream or changed its retention. The node accepts
	// no events if they could be lost.
	Edited []string
	// Partitions contains all partitions in order. Some fields are only set for
	// partitions that this node owns.
	Partitions []Partition
	// Accounts is the number of accounts in the cluster that have
	// registrations. Sessions is the number of sessions on this node.
	Accounts, Sessions int

	// The following fields count events. Kept counts the events that did not
	// leave this node, because their account has no registration. Accepted
	// counts the events that this node has added to the log. Refused counts the
	// events that the log did not accept in time.
	//
	// Alone counts the refused events that this node decided alone. Reported
	// counts those of them that were later added to the log. Unreported counts
	// those that are still to be added. Decided counts the events that this
	// node decided as an owner.
	Kept, Accepted, Refused, Alone, Reported, Unreported, Decided int64
	// Appends and Bytes count what this node appended to the log. Retried
	// counts the messages that it had to append again. Snapshots and
	// SnapshotBytes count the snapshots that it wrote.
	Appends, Bytes, Retried, Snapshots, SnapshotBytes int64
	// Resent counts publishes that were sent again because an earlier owner had
	// failed before it recorded the reply. A device may receive such a
	// notification twice.
	Resent int64
	// Advice counts the changes of resumption timeouts that this node
	// requested. Lives counts how often this node announced its sessions again
	// because other nodes considered it dead.
	Advice, Lives int64
}

// A Loss is a time in which a node gave no sign of life, although it had not
// left. It may have crashed, or have been cut off from the node that reports it.
type Loss struct {
	Node string
	// At is the time of the node's last sign of life before the loss. Back is
	// that of the first one after it, or zero if there has been none.
	At, Back time.Time
}

// Partition is a node's view of one partition.
type Partition struct {
	Partition int
	// Owned is set if this node decides for the partition's accounts.
	Owned bool
	// Owner is the node that should own the partition, as far as this node
	// knows.
	Owner string
	// Phase is the state of the partition on this node: [PhaseIdle],
	// [PhaseOwning], [PhaseStuck], or a step between them.
	Phase string
	// Lag is the number of messages in the log that the owner has not read yet.
	Lag int64
	// Accounts is the number of accounts with registrations. Active is the
	// number of those with a session, or with recent or pending notifications.
	Accounts, Active int
	// InFlight is the number of publishes waiting for a reply. Published is the
	// number of publishes that this node has sent.
	InFlight, Published int
	// Takeovers counts how often this node took over the partition. TakenIn is
	// the duration of the last takeover. Resent is the number of publishes that
	// were sent again because of takeovers.
	Takeovers int
	TakenIn   time.Duration
	Resent    int
	// Err is the last error, if the operation has not succeeded since.
	Err string
}

// Phases that have a meaning outside the node.
const (
	PhaseIdle   = "idle"
	PhaseOwning = "owning"
	// PhaseStuck means that the log or a snapshot contains data that this node
	// cannot read and must not skip.
	PhaseStuck = "stuck"
)

// Sums adds up the partitions of a Status.
type Sums struct {
	// Owned is the number of partitions that the node owns, Stuck the number
	// that it cannot take over, and Taking the number that it is taking over.
	Owned, Stuck, Taking int
	// Lag is the largest Lag of the owned partitions.
	Lag                         int64
	InFlight, Active, Takeovers int
	Published                   int64
	// Slowest is the longest TakenIn.
	Slowest time.Duration
}

// Sum adds up the partitions.
func (s *Status) Sum() (n Sums) {
	for i := range s.Partitions {
		p := &s.Partitions[i]
		switch {
		case p.Owned:
			n.Owned++
			n.Lag = max(n.Lag, p.Lag)
		case p.Phase == PhaseStuck:
			n.Stuck++
		case p.Owner == s.Node && p.Phase != PhaseIdle:
			n.Taking++
		}
		n.InFlight += p.InFlight
		n.Active += p.Active
		n.Takeovers += p.Takeovers
		n.Published += int64(p.Published)
		n.Slowest = max(n.Slowest, p.TakenIn)
	}
	return n
}

// Share returns the number of partitions that a node should own.
func (s *Status) Share(node string) (n int) {
	for i := range s.Partitions {
		if s.Partitions[i].Owner == node {
			n++
		}
	}
	return n
}
