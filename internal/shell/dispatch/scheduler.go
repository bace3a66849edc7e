package dispatch

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/core/sendqueue"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/shell/namemap"
)

// A Source has the notifications. A Scheduler can hold its lock while it calls
// the methods, so they must not block or call the Scheduler.
type Source interface {
	// Now returns the time.
	Now() time.Time
	// NewJob returns a Job whose Attempt is zero.
	NewJob() Job
}

// A Job is the Source's part of an attempt. It embeds its [Attempt], so that
// both need only one allocation. Its methods may block.
type Job interface {
	// Run makes the attempt for a device in a goroutine of its own, and must
	// call Attempt.End. The context is for the steps before Attempt.Send, and
	// ends when no more publishes may begin.
	Run(ctx context.Context, service string, d sendqueue.Device)
	// Abandon is called if the Publisher still hangs when the notification
	// expires. The Job then records that there was no reply.
	Abandon(Report)

	attempt() *Attempt
}

// A Scheduler has a queue for each push service. It is safe for simultaneous
// use. Its methods do not block, and can be called with other locks held.
type Scheduler struct {
	source Source
	limits sendqueue.Limits
	ops    *hostcall.Operations

	// ctx is the parent of replyCtx. No timer is set after its end.
	ctx context.Context
	// replyCtx is the context for calls of the Publisher, and the parent of
	// sendCtx. It ends when nobody waits for replies any more.
	replyCtx        context.Context
	cancelPublishes context.CancelFunc
	// sendCtx ends when no more publishes may begin.
	sendCtx     context.Context
	stopSending context.CancelFunc

	// mu guards the fields below and the services.
	mu       sync.Mutex
	services namemap.Map[*service] // by name
	sweeper  *time.Timer           // calls sweep
	share    float64               // the argument of SetShare
	// canceled counts the publishes that have returned without a reply since
	// the end of replyCtx.
	canceled int
}

// New returns a Scheduler whose queues have the given limits. MaxLent must be
// zero if no step before Attempt.Send can be slow. The Scheduler counts in ops
// each Job that runs and does not hang. After the end of ctx, the Source must
// call StopTimers.
func New(
	ctx context.Context, source Source, l sendqueue.Limits, ops *hostcall.Operations,
) *Scheduler {
	s := &Scheduler{source: source, limits: l, ops: ops, ctx: ctx, share: 1}
	s.replyCtx, s.cancelPublishes = context.WithCancel(ctx)
	s.sendCtx, s.stopSending = context.WithCancel(s.replyCtx)
	return s
}

// A Request says that the notification of a device is due.
type Request struct {
	Service string
	Device  sendqueue.Device
	Ticket  sendqueue.Ticket
	// IsUrgent is set for a phone call, even if it has been tried before.
	IsUrgent bool
	// HadTurn is set if the notification has already waited in the queue. It
	// then goes to the front.
	HadTurn bool
	// Overtakes is set if the notification must not wait for the reply to the
	// device's previous one. Such a Request only cancels that attempt, and must
	// be repeated after its end.
	Overtakes bool
}

// Add lets an attempt for a device begin when it is its turn. A device has only
// one attempt at a time.
func (s *Scheduler) Add(r Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.ensureService(r.Service)
	if s.skipsPause(v, &r) {
		r.Ticket.Lane = sendqueue.Call
	}
	current := v.attempts[r.Device]
	if current != nil && r.Ticket.Lane == sendqueue.Call {
		current.work.CallWaits().Set(true)
	}
	switch {
	case r.Overtakes:
		if current != nil {
			current.overtaken.Set(true)
			current.call.Cancel()
		}
	case current != nil:
		current.again = true
		current.nextTicket = r.Ticket
	default:
		v.queue.Add(r.Device, r.Ticket, r.HadTurn)
		s.startAttempts(v)
	}
}

// Remove takes back the Request for a device, unless its attempt has begun.
func (s *Scheduler) Remove(service string, d sendqueue.Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.services.Get(service)
	if v == nil {
		return
	}
	v.queue.Remove(d)
	if current := v.attempts[d]; current != nil {
		current.again = false
	}
}

// SetShare says which part of each push service's publishes go through s, from
// 0 to 1. A node of a cluster calls it when that part changes.
func (s *Scheduler) SetShare(share float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.share = share
	for _, v := range s.services.All() {
		v.queue.SetShare(share)
	}
}

// startAttempts starts an attempt for each notification that gets a slot now.
// s.mu must be held.
func (s *Scheduler) startAttempts(v *service) {
	for v.hanging < maxHanging && !s.HasStoppedSending() {
		now := s.source.Now()
		p, retryAt := v.queue.Next(now)
		if p == nil {
			s.startAttemptsAt(v, retryAt, now)
			return
		}
		if a := v.attempts[p.Device]; a != nil {
			close(a.gotSlot)
			continue
		}
		s.startAttempt(v, p)
	}
}

// startAttempt starts the attempt for a publish that has got a slot. s.mu must
// be held.
func (s *Scheduler) startAttempt(v *service, p *sendqueue.Publish) {
	job := s.source.NewJob()
	a := job.attempt()
	*a = Attempt{job: job, s: s, service: v, publish: p}
	a.work.CallWaits().Set(p.Lane == sendqueue.Call)
	v.attempts[p.Device] = a
	if s.limits.MaxLent > 0 {
		a.lender = time.AfterFunc(lendAfter, a.lend)
	}
	s.ops.Add(1)
	go a.run()
}

// startAttemptsAt calls startAttempts at the given time or earlier, unless the
// time is zero. s.mu must be held.
func (s *Scheduler) startAttemptsAt(v *service, at, now time.Time) {
	if deadline.Earlier(v.timerAt, at).Equal(v.timerAt) {
		return
	}
	v.timerAt = at
	deadline.SetTimer(&v.timer, at.Sub(now), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		v.timerAt = time.Time{}
		s.startAttempts(v)
	})
}

// A Status describes the queue of a push service.
type Status struct {
	Service  string
	InFlight int  // the calls of the Publisher that do not hang
	Waiting  int  // the devices for which the Publisher has not been called yet
	Broken   bool // the service has stopped replying
	Hanging  int  // the calls of the Publisher that have not returned in time
}

// Services returns the status of the push services that were used lately,
// ordered by name.
func (s *Scheduler) Services() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Status
	for _, v := range s.services.All() {
		sending := v.sending()
		list = append(list, Status{
			Service:  v.name,
			InFlight: sending - v.hanging,
			Waiting:  v.queue.Waiting() + len(v.attempts) - sending,
			Broken:   v.queue.Broken(),
			Hanging:  v.hanging,
		})
	}
	slices.SortFunc(list, func(a, b Status) int { return strings.Compare(a.Service, b.Service) })
	return list
}

// This part stops the work. Its methods stand in the order of a gentle stop, in
// which the Source waits between them. A quick stop needs only CancelPublishes
// and StopTimers.

// EndPauses tries each broken service now, without waiting for the end of its
// pause.
func (s *Scheduler) EndPauses() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.services.All() {
		v.queue.EndPause()
		s.startAttempts(v)
	}
}

// StopSending lets no more publishes begin. Those in flight go on.
func (s *Scheduler) StopSending() { s.stopSending() }

// HasStoppedSending reports whether no more publishes may begin.
func (s *Scheduler) HasStoppedSending() bool { return s.sendCtx.Err() != nil }

// CancelPublishes is like StopSending, but also cancels the publishes in
// flight.
func (s *Scheduler) CancelPublishes() { s.cancelPublishes() }

// StopTimers stops the timers that could outlast the running Jobs, or abandon
// one that hangs. The context of New must have ended.
func (s *Scheduler) StopTimers() {
	s.mu.Lock()
	defer s.mu.Unlock()
	deadline.StopTimer(s.sweeper)
	for _, v := range s.services.All() {
		deadline.StopTimer(v.timer)
		for _, a := range v.attempts {
			deadline.StopTimer(a.expiry)
		}
	}
}

// Unanswered returns the number of publishes that were canceled by the stop, or
// still run. Their push services may have accepted them.
func (s *Scheduler) Unanswered() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.canceled
	for _, v := range s.services.All() {
		n += v.sending()
	}
	return n
}
