package jetstream

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// Close transfers this node's partitions to other nodes and leaves the cluster.
// The sessions of this node then count as closed. The other nodes send the
// pending notifications. If no other node is running, they are sent after the
// next start.
//
// Close returns an error if ctx is done first, or if the log has not answered
// for some seconds. The other nodes then notice by themselves that this node is
// gone. It is not an error if this is the last node of a cluster and the NATS
// servers have already stopped. Further calls do nothing.
func (n *Node) Close(ctx context.Context) error {
	if n.notJoined() || n.closed.Swap(true) {
		return nil
	}
	ctx = contextOrBackground(ctx)
	if n.alone != nil {
		defer context.AfterFunc(ctx, n.alone.cancel)()
	}
	n.startHandOver()
	err := n.handOver(ctx)
	n.mu.Lock()
	n.handedOver = err == nil
	n.mu.Unlock()
	n.sendHeartbeat()
	_ = n.cfg.Conn.FlushTimeout(time.Second)
	n.cancel()
	for _, s := range n.subs {
		_ = s.Unsubscribe()
	}
	n.queues.stop()
	for _, l := range n.partitions {
		l.stop()
	}
	n.work.Wait()
	for _, l := range n.partitions {
		if l.timer != nil { // a running timer keeps the node in memory
			l.timer.Stop()
		}
	}
	n.js.CleanupPublisher()
	if err == nil {
		n.updateIncarnation(ctx) // records that this node ran until now
	}
	if n.alone != nil {
		n.alone.closeEngine()
	}
	return err
}

// startHandOver begins to transfer this node's partitions to other nodes.
func (n *Node) startHandOver() {
	n.startLeaving()
	n.sendHeartbeat()
	for _, l := range n.partitions {
		l.enqueue(func() { l.owner.Want(time.Now(), false) })
	}
}

var errNoAnswer = errors.New("the log does not answer")

// handOver waits until this node owns no partitions, and gives up if the log
// does not answer. That is normal if the NATS servers run inside the nodes
// (package embedded) and all nodes are stopped: the log then loses its
// majority.
func (n *Node) handOver(ctx context.Context) error {
	// If a node has begun to take over a partition, it must read the
	// partition's log before it can release the partition. So the messages that
	// it reads count as answers too.
	answers := func() int64 { return n.counts.appends.Load() + n.counts.read.Load() }
	progress, answered := time.Now(), answers()
	for !n.idle() {
		if !sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("jetstream: closed without transferring all partitions: %w", context.Cause(ctx))
		}
		if now := answers(); now != answered || n.publishing.Load() > 0 {
			progress, answered = time.Now(), now
		}
		n.mu.Lock()
		last := len(n.members.Live(time.Now())) == 1
		n.mu.Unlock()
		switch waited := time.Since(progress); {
		case last && waited > timing.Leave && n.flushed():
			// This node could not release its partitions. The next start
			// detects that this incarnation has ended.
			return nil
		case waited > timing.Election, last && waited > timing.Leave:
			return fmt.Errorf("jetstream: closed without transferring all partitions: %w", errNoAnswer)
		}
	}
	return nil
}

// flushed reports whether no event of this node is queued or in flight.
func (n *Node) flushed() bool {
	for _, l := range n.partitions {
		if !l.flushed() {
			return false
		}
	}
	return true
}

// idle reports whether this node owns no partitions, and has nothing to append
// or to announce.
func (n *Node) idle() bool {
	for _, l := range n.partitions {
		if !l.idle() {
			return false
		}
	}
	return true
}
