package pushlink

import (
	"context"
	"fmt"
	"time"
)

// This file runs a stream that the Link has opened.

const (
	// batchSize is the size of a TLS record. The Link collects stanzas up to
	// about this size for one write.
	batchSize = 16 << 10

	// Replies come over another connection, so they can arrive after the stream
	// has ended. lateReply is how long calls then wait. slowReply replaces it
	// if the Link has ended the stream because the service is slow.
	lateReply = 2 * time.Second
	slowReply = time.Minute
)

// An outgoing is an attempt to open a stream, and then that stream.
type outgoing struct {
	peer  *peer
	ready chan struct{} // closed when stream or err is set
	wake  chan struct{} // tells the method write that queue has changed

	// ctx is done when no more replies to the stream's stanzas are expected.
	ctx   context.Context
	abort context.CancelCauseFunc

	// Link.mu guards the fields below. stream and err do not change once ready
	// is closed.

	stream *stream
	err    error
	queue  queue

	// replies counts the peer's replies since the attempt began.
	replies int
	// isQuiet is set if a stanza has been written since the latest reply.
	isQuiet bool
	// probeTimer fires when isQuiet has been set for probeAfter.
	probeTimer *time.Timer
}

func newOutgoing(p *peer) *outgoing {
	o := &outgoing{
		peer:       p,
		ready:      make(chan struct{}),
		wake:       make(chan struct{}, 1),
		probeTimer: time.NewTimer(probeAfter),
	}
	o.probeTimer.Stop()
	o.ctx, o.abort = context.WithCancelCause(p.ctx)
	return o
}

// run opens the stream of o, and serves it until it ends.
func (l *Link) run(o *outgoing) {
	p := o.peer
	s, err := l.open(p)
	l.mu.Lock()
	o.stream = s
	o.err = err
	p.recordAttempt(err)
	l.mu.Unlock()
	close(o.ready)
	if err != nil {
		o.abort(err)
		return
	}

	l.running.Go(func() { l.write(o) })
	l.running.Go(func() { l.watch(o) })
	s.close(l.readErrors(o))
	cause := context.Cause(s.ctx)
	l.log.Debug("pushlink: an outgoing stream has ended", "domain", p.domain, "cause", cause)

	wait := lateReply
	if cause == errSilent && !l.isWayBackClosed(p) {
		wait = slowReply
	}
	sleep(p.ctx, wait)
	o.abort(fmt.Errorf("the stream ended before the reply: %w", cause))
}

// readErrors reads the stream until it ends, and returns the cause.
//
// Stanzas should flow only towards the other server (RFC 6120 §4.5). But if
// ejabberd cannot parse a stanza, it writes the error to the stream on which
// the stanza came. Such an error does not show that the way back works.
func (l *Link) readErrors(o *outgoing) error {
	for {
		e, err := o.stream.read()
		if err != nil {
			return err
		}
		if e.typ == "error" {
			l.deliverError(o.peer, e.data)
		}
		o.stream.charge(0)
	}
}

// enqueue adds a stanza of an account to the queue. It returns nil if too many
// of the account's stanzas are waiting. Link.mu must be held.
func (o *outgoing) enqueue(account string, stanza []byte) *parcel {
	defer o.wakeWriter()
	return o.queue.add(account, stanza)
}

func (o *outgoing) wakeWriter() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// write writes the queued stanzas until the stream ends.
func (l *Link) write(o *outgoing) {
	var batch []byte
	for o.stream.ctx.Err() == nil {
		l.mu.Lock()
		batch = o.queue.takeInto(batch[:0], batchSize, time.Now())
		if len(batch) > 0 {
			o.expectReply()
		}
		retryAt, isWaiting := o.queue.nextChance()
		l.mu.Unlock()

		if len(batch) > 0 {
			_, _ = o.stream.Write(batch) // an error ends the stream
			continue
		}
		var retry <-chan time.Time
		if isWaiting {
			retry = time.After(time.Until(retryAt))
		}
		select {
		case <-o.wake:
		case <-retry:
		case <-o.stream.ctx.Done():
		}
	}
}

// expectReply records that a stanza is being written. Link.mu must be held.
func (o *outgoing) expectReply() {
	if !o.isQuiet {
		o.isQuiet = true
		o.probeTimer.Reset(probeAfter)
	}
}

// recordReply records that the peer has replied. Link.mu must be held.
func (o *outgoing) recordReply() {
	o.replies++
	o.isQuiet = false
	o.probeTimer.Stop()
}
