package jetstream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// This file appends messages to the log.

// An appender appends messages to the log in groups. NATS replicates a group as
// a whole, so ten appends in a group cost little more than one append.
type appender struct {
	n        *Node
	interval time.Duration // groupEvery, or 0 if the log has a single copy

	mu sync.Mutex
	// queue contains a function for each queued append. It returns the message,
	// or nil if there is nothing to append any more.
	queue    []func() *appendRequest
	timer    *time.Timer // fires when the next group is due
	last     time.Time   // when the last group was sent
	groups   int         // number of groups sent
	inFlight int         // number of appends without a reply

	// held is set while new batches must wait, because this node is about to
	// begin another incarnation.
	held atomic.Bool
}

// appendRequest describes a message to append to the log.
type appendRequest struct {
	subject string
	data    []byte
	// prev is the expected sequence number of the newest message under the
	// subject. If negative, any sequence number is accepted.
	prev    int64
	timeout time.Duration
	// done is called with the result of the append.
	done func(seq uint64, err error)
}

const (
	// groupEvery is the minimum time between two groups. Messages that arrive
	// in this time join the next group. If the log has a single copy, there is
	// nothing to replicate, and no need to wait.
	groupEvery = 600 * time.Microsecond
	// maxGroupDelay is the time after which the next group is sent even if the
	// previous group has not been answered.
	maxGroupDelay = 50 * time.Millisecond
	// maxInFlight limits the appends in flight. At the limit, further events
	// wait and share the next append of their partition. A group waits for
	// the same syncs of the disks whatever its size, so the limit lets one group
	// serve all partitions. With a higher limit, appends would time out on a
	// busy machine and have to be repeated.
	maxInFlight = 64
	// maxInFlightToOneCopy replaces maxInFlight if the log has a single copy.
	// NATS then syncs each append by itself, so few large appends are faster.
	maxInFlightToOneCopy = 12
)

func (d *appender) init(n *Node) {
	d.n = n
	d.timer = time.AfterFunc(time.Hour, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.sendDue()
	})
	d.timer.Stop() // a running timer keeps the node in memory
}

// add queues an append. The appender calls f to get the message just before it
// sends the next group. If there is nothing to append any more, f returns nil.
func (d *appender) add(f func() *appendRequest) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.queue = append(d.queue, f)
	d.sendDue()
}

// sendDue sends the next group if it is due. d.mu must be held.
func (d *appender) sendDue() {
	limit := maxInFlight
	if d.n.replicas == 1 {
		limit = maxInFlightToOneCopy
	}
	n := min(len(d.queue), limit-d.inFlight)
	if n <= 0 {
		return
	}
	now := time.Now()
	wait := d.interval
	if d.inFlight > 0 {
		wait = maxGroupDelay
	}
	wait -= now.Sub(d.last)
	if wait > 0 {
		d.timer.Reset(wait)
		return
	}
	group := d.queue[:n:n]
	d.queue = slices.Clone(d.queue[n:])
	d.last = now
	d.inFlight += n
	d.groups++
	go d.sendGroup(group)
}

// ended records that an append in flight has ended.
func (d *appender) ended() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inFlight--
	d.sendDue()
}

// sendGroup sends the messages of a group, without waiting for the replies.
func (d *appender) sendGroup(group []func() *appendRequest) {
	list := make([]*appendRequest, 0, len(group))
	for _, f := range group {
		if a := f(); a != nil {
			list = append(list, a)
		} else {
			d.ended()
		}
	}
	for _, a := range list {
		var answer jetstream.PubAckFuture
		// After the node was closed, nothing may be added to the log, because
		// Handle has returned ErrClosed for the waiting events.
		err := d.n.ctx.Err()
		if err == nil {
			answer, err = d.n.js.PublishMsgAsync(&nats.Msg{Subject: a.subject, Data: a.data},
				d.n.appendOptions(a.prev)...)
		}
		go func() {
			var seq uint64
			if err == nil {
				seq, err = d.awaitReply(answer, a.timeout)
			}
			d.ended()
			a.done(seq, d.n.appendResult(len(a.data), err))
		}()
	}
}

// awaitReply waits for the reply to an append and returns the message's
// sequence number.
func (d *appender) awaitReply(answer jetstream.PubAckFuture, within time.Duration) (uint64, error) {
	timer := time.NewTimer(within)
	defer timer.Stop()
	select {
	case ack := <-answer.Ok():
		return ack.Sequence, nil
	case err := <-answer.Err():
		return 0, err
	case <-timer.C:
		return 0, nats.ErrTimeout
	case <-d.n.ctx.Done():
		return 0, d.n.ctx.Err()
	}
}

// append appends a message to the log at once, without the appender.
func (n *Node) append(subject string, data []byte, within time.Duration) error {
	ctx, cancel := context.WithTimeout(n.ctx, within)
	defer cancel()
	_, err := n.js.PublishMsg(ctx, &nats.Msg{Subject: subject, Data: data}, n.appendOptions(-1)...)
	return n.appendResult(len(data), err)
}

// appendOptions returns the options for an append. For prev, see appendRequest.
func (n *Node) appendOptions(prev int64) []jetstream.PublishOpt {
	opts := []jetstream.PublishOpt{
		jetstream.WithExpectStream(n.names.stream),
		jetstream.WithRetryAttempts(0),
	}
	if prev >= 0 {
		opts = append(opts, jetstream.WithExpectLastSequencePerSubject(uint64(prev)))
	}
	return opts
}

// appendResult counts a successful append, or converts an error for
// partition.Owner. The error wraps partition.ErrFenced if the newest message
// under the subject is not the expected one. Other errors wrap
// partition.ErrDoubt, because the message may be in the log.
func (n *Node) appendResult(bytes int, err error) error {
	switch {
	case err == nil:
		n.counts.appends.Add(1)
		n.counts.bytes.Add(int64(bytes))
		n.storage.spend(bytes)
		return nil
	case wrongRevision(err) && apiError(err) != inProcess:
		return fmt.Errorf("%w: %w", partition.ErrFenced, err)
	case errors.Is(err, jetstream.ErrAsyncPublishTimeout):
		err = nats.ErrTimeout
	}
	if isTimeout(err) {
		n.storage.spend(bytes) // a busy server stores the message and answers late
	}
	return fmt.Errorf("%w: %w", partition.ErrDoubt, err)
}
