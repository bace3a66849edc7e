package dispatch

import (
	"context"
	"errors"
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/sendqueue"
	"github.com/xmpp-push/push/internal/core/waitfor"
	"github.com/xmpp-push/push/internal/shell/dispatch/feedback"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/shell/line"
)

const (
	// lendAfter is how long an attempt keeps its slot before it is ready.
	lendAfter = 20 * time.Millisecond
	// freshFor is how long the answers of the hooks can wait for a slot.
	freshFor = 2 * time.Second
	// maxHanging is the value of service.hanging at which nothing more is sent
	// to the push service.
	maxHanging = 64
	// maxHangingPerAccount is the part of maxHanging that one account can use.
	// The Source cannot ensure that, because it no longer knows of an abandoned
	// attempt.
	maxHangingPerAccount = maxHanging / 4
)

// An Attempt is one try to send a notification. Only Job.Run calls its methods:
// Take, AwaitSlot and Send in this order for as long as the notification is
// wanted, and End in any case.
type Attempt struct {
	job     Job
	s       *Scheduler
	service *service
	publish *sendqueue.Publish
	work    line.Work     // lets the hooks for a phone call go first
	call    hostcall.Call // of the Publisher
	// callCtx is the parent of that call's context.
	callCtx feedback.Context
	// overtaken is set when a more urgent notification waits for the attempt.
	overtaken line.Signal
	// expires is when the notification expires. Send sets it.
	expires time.Time
	// wasCutShort is set if the attempt had been canceled by the time that the
	// Publisher returned.
	wasCutShort bool

	// Scheduler.mu guards the fields below.

	takenAt    unixtime.Instant // the argument now of Take, or zero
	isFirstTry bool
	// again is set if the device must be queued with nextTicket afterwards.
	again      bool
	nextTicket sendqueue.Ticket
	// lender lends the slot. It is nil once the attempt is ready.
	lender *time.Timer
	// gotSlot is closed when the attempt gets a slot for the one it has lent.
	gotSlot chan struct{}
	sending bool // the Publisher has been called
	hangs   bool
	// hasArrived is set if the ping after the publish was answered.
	hasArrived bool
	// reported is set when the Job has got its Report.
	reported bool
	// expiry calls abandon. It is nil unless the attempt hangs.
	expiry *time.Timer
}

func (a *Attempt) attempt() *Attempt { return a }

// run is the goroutine of an attempt.
func (a *Attempt) run() {
	hostcall.GrowStack()
	defer a.s.ops.Add(-1)
	ctx := a.s.sendCtx
	if a.s.limits.MaxLent > 0 {
		ctx = line.WithWork(ctx, &a.work)
	}
	a.job.Run(ctx, a.service.name, a.publish.Device)
}

// IsCanceled reports whether the attempt is overtaken, or sending has stopped.
func (a *Attempt) IsCanceled() bool { return a.overtaken.IsSet() || a.s.HasStoppedSending() }

// Take records that the Job has taken a notification, which includes all
// Requests so far. The first try has the number 1. The times due and now can be
// those of another clock than the Source's.
//
// If the push service was broken or busy in the second half of the wait, Take
// returns that as a cause.
func (a *Attempt) Take(try int, due, now time.Time) waitfor.Cause {
	s, v := a.s, a.service
	halfway := unixtime.ToInstant(s.source.Now().Add(due.Sub(now) / 2))
	s.mu.Lock()
	defer s.mu.Unlock()
	a.takenAt = unixtime.ToInstant(now)
	a.isFirstTry = try == 1
	a.again = false
	switch {
	case v.queue.Broken(), v.brokenAt > halfway:
		return waitfor.Outage
	case v.fullAt > halfway:
		return waitfor.Turn
	}
	return 0
}

// lend lends the slot of an attempt, unless the attempt is ready by now.
func (a *Attempt) lend() {
	a.s.mu.Lock()
	defer a.s.mu.Unlock()
	if a.lender != nil {
		a.service.queue.Lend(a.publish)
		a.s.startAttempts(a.service)
	}
}

// stopLender is called when an attempt is ready or has ended. Scheduler.mu must
// be held.
func (a *Attempt) stopLender() {
	deadline.StopTimer(a.lender)
	a.lender = nil
}

// AwaitSlot is called when the notification is ready to be sent. It reports
// whether the attempt has a slot, and if not, whether the service is broken.
//
// If the attempt has lent its slot, AwaitSlot waits for another one. It gives
// up when the attempt is canceled, or after two seconds. The Job can then renew
// the notification, and call AwaitSlot again.
func (a *Attempt) AwaitSlot() (hasSlot, isBroken bool) {
	s, q := a.s, a.service.queue
	s.mu.Lock()
	defer s.mu.Unlock()
	a.stopLender()
	if q.SetReady(a.publish, true) {
		return true, false
	}
	a.gotSlot = make(chan struct{})
	s.startAttempts(a.service)
	s.mu.Unlock()
	select {
	case <-a.gotSlot:
	case <-a.overtaken.C():
	case <-s.sendCtx.Done():
	case <-time.After(freshFor):
	}
	s.mu.Lock()
	return q.SetReady(a.publish, false), q.Broken()
}

// ErrTooManyHanging is returned by Send if it has not called the Publisher.
var ErrTooManyHanging = errors.New(
	"too many calls of the Publisher for this account have not returned")

// Send calls publish through f, and returns the error of f.Run or
// ErrTooManyHanging. The context of publish has a [feedback.Listener]. It ends
// after the time limit, or when the attempt is overtaken or its publish is
// canceled.
//
// If publish has not returned soon after the limit, the attempt hangs, and
// loses its slot. If it still hangs when the notification expires, Job.Abandon
// is called.
func (a *Attempt) Send(f *hostcall.Func, limit time.Duration, expires time.Time,
	publish func(ctx context.Context) error) error {
	if !a.markSending() {
		return ErrTooManyHanging
	}
	a.expires = expires
	a.callCtx = feedback.Context{Context: a.s.replyCtx, Listener: listener{a}}
	err := f.Run(&a.callCtx, &a.call, a.publish.Account, limit, publish, watcher{a})
	a.wasCutShort = a.IsCanceled()
	return err
}

// markSending records that the Publisher is called. It returns false instead if
// the account has reached maxHangingPerAccount.
func (a *Attempt) markSending() bool {
	a.s.mu.Lock()
	defer a.s.mu.Unlock()
	hanging := 0
	if a.service.hanging >= maxHangingPerAccount {
		for device, other := range a.service.attempts {
			if other.hangs && device.Account == a.publish.Account {
				hanging++
			}
		}
	}
	a.sending = hanging < maxHangingPerAccount
	return a.sending
}

// A watcher is the line.Watcher for an attempt's call of the Publisher.
type watcher struct{ *Attempt }

// Overrun lets the attempt hang, because the Publisher has not returned in
// time.
func (w watcher) Overrun() {
	s, v := w.s, w.service
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.source.Now()
	w.hangs = true
	v.hanging++
	v.freeSlot(w.Attempt, hung, now)
	if s.ctx.Err() == nil {
		deadline.SetTimer(&w.expiry, w.expires.Sub(now), w.abandon)
	}
	s.startAttempts(v)
	s.ops.Add(-1) // nobody waits for a Publisher that hangs
}

// abandon gives the Job its Report without waiting for the Publisher.
func (a *Attempt) abandon() {
	s := a.s
	s.ops.Add(1)
	defer s.ops.Add(-1)
	s.mu.Lock()
	r, ok := a.report(hung, s.source.Now())
	s.mu.Unlock()
	if ok {
		a.job.Abandon(r)
	}
}

// An Ending describes the reply to an attempt.
type Ending struct {
	Result sendqueue.Result
	// NoReply is set if neither the service nor a server on the way has replied
	// to a publish. The Result can be Missing although such a server has.
	NoReply bool
	// IsPartial is set if a notification was sent in several parts, and the
	// service has accepted only some of them.
	IsPartial bool
	// MayBeOutage is set unless a failure is evidently due to the device, the
	// notification or this server.
	MayBeOutage bool
	// KeepFor is how long the Scheduler remembers the service after this
	// failure, so that later Reports still have their field Accepted. If zero,
	// the Scheduler chooses the time.
	KeepFor time.Duration
}

// hung is the Ending of an attempt that hangs.
var hung = Ending{Result: sendqueue.Missing, NoReply: true, MayBeOutage: true}

// A Report contains what the Job needs to record the reply.
type Report struct {
	// Accepted is the time of Take for the latest notification that the service
	// has accepted, or zero.
	Accepted unixtime.Instant
	// Warns is set if it is time to warn that the service fails for everybody.
	Warns bool
}

// End frees the slot, and lets further attempts begin. It reports whether the
// Job must record the reply. That is not so if the Job has taken no
// notification, or has been abandoned.
//
// A publish that was not sent says nothing about the service, whatever
// e.Result is. Neither does one that was canceled before its reply.
func (a *Attempt) End(e Ending) (_ Report, ok bool) {
	s, v := a.s, a.service
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.source.Now()
	if !a.sending || a.wasCutShort && e.NoReply && e.Result == sendqueue.Missing {
		e.Result = sendqueue.Unsent
	}
	a.stopLender()
	if a.hangs {
		s.ops.Add(1) // see Overrun
		v.hanging--
		deadline.StopTimer(a.expiry)
	}
	if a.sending && e.NoReply && s.replyCtx.Err() != nil {
		s.canceled++
	}
	v.notePing(a, e.Result, now)
	v.freeSlot(a, e, now)
	delete(v.attempts, a.publish.Device)
	if a.again {
		v.queue.Add(a.publish.Device, a.nextTicket, false)
	}
	s.startAttempts(v)
	return a.report(e, now)
}

// report returns the Report for the Job, unless the Job needs none.
// Scheduler.mu must be held.
func (a *Attempt) report(e Ending, now time.Time) (_ Report, ok bool) {
	if a.takenAt == 0 || a.reported {
		return Report{}, false
	}
	a.reported = true
	v := a.service
	r := Report{Accepted: v.accepted}
	if a.sending && !a.IsCanceled() {
		r.Warns = v.outage.note(a, e, unixtime.ToInstant(now))
	}
	return r, true
}
