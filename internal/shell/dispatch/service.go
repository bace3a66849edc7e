package dispatch

import (
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/sendqueue"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// A service contains everything that waits for one push service, and the
// attempts that have started. Scheduler.mu guards it.
type service struct {
	name     string
	queue    *sendqueue.Queue
	attempts map[sendqueue.Device]*Attempt
	hanging  int         // the attempts that hang
	timer    *time.Timer // calls startAttempts
	timerAt  time.Time   // when timer fires, or zero

	// accepted is the latest Attempt.takenAt of a successful attempt, or zero.
	accepted unixtime.Instant
	// fullAt is when an attempt last ended while others waited for a slot.
	fullAt unixtime.Instant
	// brokenAt is when an attempt last ended while the service was broken.
	brokenAt unixtime.Instant
	// expectsPingsUntil is in the future if the service has answered a ping.
	expectsPingsUntil unixtime.Instant
	// keepUntil is the earliest time at which sweep can remove the service.
	keepUntil unixtime.Instant
	// failedDomains contains the accounts' domains whose latest publish has got
	// no reply.
	failedDomains map[string]bool
	// outage decides when the Source warns of failures.
	outage outageWarning
}

// forgetAfter is how long an unused service is usually kept.
const forgetAfter = 10 * time.Minute

// ensureService returns the service with the given name, and creates it if
// necessary. s.mu must be held.
func (s *Scheduler) ensureService(name string) *service {
	if v := s.services.Get(name); v != nil {
		return v
	}
	v := &service{
		name:          name,
		queue:         sendqueue.NewQueue(s.limits),
		attempts:      make(map[sendqueue.Device]*Attempt),
		failedDomains: make(map[string]bool),
	}
	v.queue.SetShare(s.share)
	s.services.Set(name, v)
	if s.services.Len() == 1 && s.ctx.Err() == nil {
		deadline.SetTimer(&s.sweeper, forgetAfter, s.sweep)
	}
	return v
}

// sweep removes the services that are no longer used. If there are any others,
// it schedules its next call.
func (s *Scheduler) sweep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := unixtime.ToInstant(s.source.Now())
	for name, v := range s.services.All() {
		if v.queue.Waiting() == 0 && len(v.attempts) == 0 && now > v.keepUntil {
			s.services.Delete(name)
		}
	}
	if s.services.Len() > 0 && s.ctx.Err() == nil {
		s.sweeper.Reset(forgetAfter)
	}
}

// skipsPause reports whether a notification is sent like a new call, although
// its service is broken. Half of the calls' slots are left to new calls. s.mu
// must be held.
//
// The service's pause can outlast a phone call, so a repeated call skips it. So
// does an account whose domain has not failed, because perhaps only the other
// domains cannot connect to the service.
func (s *Scheduler) skipsPause(v *service, r *Request) bool {
	if !v.queue.Broken() || len(v.attempts) >= s.limits.Slots {
		return false
	}
	return r.IsUrgent || !v.failedDomains[addr.Domain(r.Device.Account)]
}

// freeSlot frees the slot of an attempt, if it has one, and records what the
// attempt has shown about the service.
func (v *service) freeSlot(a *Attempt, e Ending, now time.Time) {
	if v.queue.Broken() {
		v.brokenAt = unixtime.ToInstant(now)
	} else if v.queue.Waiting() > 0 {
		v.fullAt = unixtime.ToInstant(now)
	}
	v.queue.End(a.publish, e.Result, now)
	domain := addr.Domain(a.publish.Account)
	if e.Result == sendqueue.Missing {
		v.failedDomains[domain] = true
	} else if e.Result.WasSent() {
		delete(v.failedDomains, domain)
	}
	keep := forgetAfter
	switch {
	case e.Result == sendqueue.Accepted:
		v.accepted = max(v.accepted, a.takenAt)
	case e.KeepFor != 0:
		keep = e.KeepFor
	case e.Result.WasSent() && e.MayBeOutage:
		keep = warnEvery // v.outage must last until the next failure
	}
	v.keepUntil = max(v.keepUntil, unixtime.ToInstant(now.Add(keep)))
}

// sending returns the number of running calls of the Publisher.
func (v *service) sending() (n int) {
	for _, a := range v.attempts {
		if a.sending {
			n++
		}
	}
	return n
}
