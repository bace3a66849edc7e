package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file ends a Node. It hands over the partitions, and ends the goroutines.

// lifecycle is the state of a Node between Join and the end of Close. A Node
// first leaves the cluster, and is then closed.
type lifecycle struct {
	// ctx ends when the Node is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// stopped is closed when Close has ended all tasks of the partitions.
	stopped chan struct{}

	subs    []*nats.Subscription
	work    sync.WaitGroup // goroutines for which Close waits
	joined  atomic.Bool    // this node sends heartbeats
	leaving atomic.Bool    // this node has begun to leave the cluster
	closed  atomic.Bool    // Close was called
	// leaveReason is set when this node leaves the cluster although Close was
	// not called.
	leaveReason atomic.Pointer[error]
}

func (l *lifecycle) init() {
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.stopped = make(chan struct{})
}

// whyLeft returns why this node has had to leave the cluster, or nil.
func (l *lifecycle) whyLeft() error {
	if err := l.leaveReason.Load(); err != nil {
		return *err
	}
	return nil
}

// whyStopped returns why this node accepts no more events, or nil.
func (l *lifecycle) whyStopped() error {
	if l.closed.Load() {
		return push.ErrClosed
	}
	return l.whyLeft()
}

// every calls f at intervals of d until the Node is closed.
func (l *lifecycle) every(d time.Duration, f func()) {
	l.work.Go(func() {
		for sleep(l.ctx, d) {
			f()
		}
	})
}

// await waits until done is closed, or until no task can run any more.
func (l *lifecycle) await(done <-chan struct{}) {
	select {
	case <-done:
	case <-l.stopped:
	}
}

// leave makes this node leave the cluster although Close was not called. From
// then on, Handle returns err.
func (n *Node) leave(err error) {
	if !n.leaveReason.CompareAndSwap(nil, &err) {
		return
	}
	n.log.say(slog.LevelError, "this node has left the cluster", "error", err)
	n.work.Go(func() {
		n.startHandOver(n.ctx)
		until := time.Now().Add(10 * n.cfg.Lease)
		for !n.all((*localPartition).idle) && time.Now().Before(until) {
			if !sleep(n.ctx, 10*time.Millisecond) {
				return
			}
		}
		n.members.handedOver.Store(true)
		n.sendHeartbeat()
	})
}

// startHandOver begins to transfer this node's partitions to other nodes. Slow
// push services get half of the time that ctx leaves.
func (n *Node) startHandOver(ctx context.Context) {
	var until time.Time
	if end, ok := ctx.Deadline(); ok {
		until = end.Add(-time.Until(end) / 2)
	}
	n.leaving.Store(true)
	n.sendHeartbeat()
	for _, l := range n.partitions {
		l.enqueue(func() { l.owner.Leave(time.Now(), until) })
	}
}

// drainTimeout returns how long a handover waits for publishes in flight. Only
// a Publisher that hangs takes longer.
func (n *Node) drainTimeout() time.Duration { return n.dispatcher.Policy().ReplyTimeout }

var errNoResponse = errors.New("the log does not answer")

// handOver waits until this node owns no partitions, and gives up if the log
// does not answer. That is normal if the NATS servers run inside the nodes
// (package embedded) and all nodes are stopped: the log then loses its
// majority.
func (n *Node) handOver(ctx context.Context) error {
	// If a node has begun to take over a partition, it must read the
	// partition's log before it can release the partition. So each message that
	// it reads counts as an answer of the log.
	answers := func() int64 { return n.counts.appends.Load() + n.counts.read.Load() }
	const failed = "jetstream: closed without transferring all partitions: %w"
	began := time.Now()
	progress := began
	answered := answers()
	for !n.all((*localPartition).idle) {
		if !sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf(failed, context.Cause(ctx))
		}
		draining := n.counts.publishing.Load() > 0 && time.Since(began) < n.drainTimeout()
		if count := answers(); count != answered || draining {
			progress = time.Now()
			answered = count
		}
		isLastNode := len(n.members.Live(time.Now())) == 1
		switch waited := time.Since(progress); {
		case isLastNode && waited > timing.Leave && n.all((*localPartition).flushed):
			// This node could not release its partitions. The next start
			// detects that this incarnation has ended.
			return nil
		case waited > timing.Election, isLastNode && waited > timing.Leave:
			return fmt.Errorf(failed, errNoResponse)
		}
	}
	return nil
}

// all reports whether f returns true for each partition.
func (n *Node) all(f func(*localPartition) bool) bool {
	for _, l := range n.partitions {
		if !f(l) {
			return false
		}
	}
	return true
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}
