package jetstream

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file tells an operator whether another node may stop.

// Ready returns nil if this node does its whole part of the cluster's work, and
// NATS has complete copies of the cluster's data. Otherwise the error says what
// is missing. In an upgrade, stop the next node only when Ready returns nil on
// the node that you have just started.
//
// Before it returns nil, Ready waits for a sign of life from each copy. That
// usually takes a second or two, and Ready gives up after about ten. Calls can
// overlap, and Close does not wait for them.
//
// Do not let Ready decide whether a node gets clients, because it also fails
// while another node's NATS server is down.
func (n *Node) Ready() error {
	if n.notJoined() {
		return errNotJoined
	}
	if err := n.whyStopped(); err != nil {
		return err
	}
	st := n.Status()
	owned := st.Sum().Owned
	share := st.Share(st.Node)
	switch {
	case n.uptime() <= timing.Silence(n.cfg.Lease):
		return errors.New("jetstream: the node does not know all other nodes yet")
	case len(st.Edited) > 0:
		return fmt.Errorf("jetstream: the streams have faults: %s", strings.Join(st.Edited, "; "))
	case owned != share:
		return fmt.Errorf("jetstream: the node owns %d partitions instead of %d", owned, share)
	}
	return n.awaitCopies()
}

// awaitCopies waits until each copy has answered its leader since the call and
// is complete, and until Node.Status lists no late copy.
//
// An earlier answer proves nothing. The leader keeps a replaced machine's
// progress until the new one answers (catchupFollower in server/raft.go), and
// calls its copy current for ten seconds (clusterInfo in
// server/jetstream_cluster.go).
//
// Under load, a healthy copy is often an entry behind (raft.Peers in
// server/raft.go). So each copy need only be complete once, and has as much
// time for that as in Node.Status.
//
// Limit: A new copy that begins with a snapshot counts as current until it asks
// for the messages, and again when the leader has sent the last one
// (stream.runCatchup in server/jetstream_cluster.go).
func (n *Node) awaitCopies() error {
	wasLate := n.copies.lateError()
	fresh := copyMonitor{started: time.Now()}
	for {
		err := n.askForCopies(&fresh)
		if stopped := n.whyStopped(); stopped != nil {
			return stopped
		}
		if err == nil || time.Since(fresh.started) >= timing.CopyLate {
			return err
		}
		if wasLate != nil && len(fresh.lost) > 0 { // a server is still down
			return wasLate
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// askForCopies passes a new description of each stream to m. It returns nil if
// both m and the node's own monitor then trust all copies.
func (n *Node) askForCopies(m *copyMonitor) error {
	for _, stream := range n.names.allStreams() {
		asked := time.Now()
		info, err := n.info(n.ctx, timing.Response, stream)
		if err != nil {
			return fmt.Errorf("jetstream: NATS does not describe the stream %s: %w", stream, err)
		}
		m.check(info, asked, &n.log)
	}
	if err := m.lateError(); err != nil {
		return err
	}
	return n.copies.lateError()
}

// lateError returns an error that names the servers whose copies m does not
// trust, or nil if there are none.
func (m *copyMonitor) lateError() error {
	status := m.status.Load()
	if status == nil || len(status.outdated) == 0 {
		return nil
	}
	late := strings.Join(status.outdated, ", ")
	return fmt.Errorf("jetstream: these NATS servers may lack data: %s", late)
}
