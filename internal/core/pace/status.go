package pace

import (
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/core/waitfor"
)

// This file tells operators since when a notification is late, and why. No
// decision depends on it.

// A Status describes the pending notifications. Its times can be zero.
type Status struct {
	Since    time.Time // when the oldest pending stanza arrived
	Due      time.Time // the end of the last wanted delay, or else Since
	Sent     time.Time // when the publish in flight began
	NextTry  time.Time // when the waiting stanzas may be sent, or else expire
	Expiring bool      // they expire before any try
	Failures int       // the failed publishes of the pending notification
	Batches  int       // a measure of the memory in use
}

// Status describes the pending notifications.
func (p *Pacer[S, C]) Status(u User, cfg *Settings) Status {
	st := Status{Failures: int(p.throttle.tries), Batches: len(p.waiting) + len(p.flight)}
	st.Since = p.PendingSince()
	if len(p.waiting) > 0 {
		expiry := p.waiting.lastExpiry(cfg)
		st.NextTry = p.waitOf(u, sendCauses).until.Time()
		// A call outlasts its expiry, as a missed call.
		if p.waiting.class() != Urgent {
			st.NextTry = deadline.Earlier(st.NextTry, expiry)
			st.Expiring = st.NextTry.Equal(expiry)
		}
		st.Due = deadline.Earlier(p.waitingDue().Time(), expiry)
	}
	if len(p.flight) > 0 {
		st.Due = p.flightDue().Time()
	}
	if p.inFlight() {
		st.Sent = p.throttle.lastPublish.Time()
		st.Failures = max(st.Failures-1, 0)
	}
	return st
}

// recordWaits records the current waits for waitfor.Wanted and waitfor.Retry.
func (p *Pacer[S, C]) recordWaits(u User, now time.Time) {
	if p.inFlight() {
		return
	}
	wanted := p.waitOf(u, waitfor.Wanted)
	p.quiet.recordCauses(wanted, p.waitOf(u, waitfor.Retry), now)
	if wanted.isOver(now) {
		wanted.until = min(p.wantedUntil, toInstant(now)) // a delay can end early
	}
	p.wantedUntil = wanted.until
}

// recordCauses updates q.waited with the waits that are not over.
//
// Limit: The last of several wanted delays is blamed for all of them.
func (q *quietTime) recordCauses(wanted, retry wait, now time.Time) {
	// A short wait at the end of a delay must not hide the cause of that delay.
	isShort := wanted.cause == waitfor.Fetch || wanted.isOver(now.Add(time.Second))
	keepsCause := isShort && q.waited&waitfor.Wanted != 0
	if !wanted.isOver(now) && !keepsCause {
		q.waited = q.waited&^waitfor.Wanted | wanted.cause
	}
	if !retry.isOver(now) {
		q.waited |= waitfor.Retry
	}
}

// forgetCauses removes the given causes from q.waited.
func (q *quietTime) forgetCauses(causes waitfor.Cause) { q.waited &^= causes }

// waitingDue returns when the waiting notification should be sent, or should
// have been.
func (p *Pacer[S, C]) waitingDue() instant { return max(p.waiting.firstArrival(), p.wantedUntil) }

// flightDue returns when the notification in flight should have been sent.
func (p *Pacer[S, C]) flightDue() instant {
	return min(max(p.flight.firstArrival(), p.wantedUntil), p.throttle.lastPublish)
}
