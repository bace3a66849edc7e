package push

import (
	"math"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/enable"
	"github.com/xmpp-push/push/internal/waitfor"
)

// This file contains the waits that the user or the host wants.

// A quietTime keeps the waiting notification from alerting a user who does not
// need it now. There are five reasons for that:
//
//   - The host has delayed the notification (Notification.NotBefore).
//   - The Engine has restarted, and the user's clients may connect again.
//   - The device has connected, and is fetching the stanzas by itself.
//   - The user was recently active on another device (Policy.Grace).
//   - The user does not want to be disturbed.
//
// The last two depend on her sessions, so accountState.quietWait computes the
// end.
type quietTime struct {
	notBefore  instant       // the end of a delay by the host or a restart, or zero
	grace      time.Duration // the shortest grace period of the waiting stanzas
	fetchUntil unixSeconds   // when the device counts as having the stanzas, or zero
	restarted  bool          // a restart has caused notBefore; it is not in snapshots
	waived     bool          // none of the reasons applies to this notification

	// waited becomes Notification.waited. It is not in snapshots. As a field of
	// the pacer, it would make each registration larger.
	waited waitfor.Cause
}

// never is later than any other instant.
const never = instant(math.MaxInt64)

// quietWait returns the quiet time of r's device, even if a call is waiting,
// which would skip it. It checks the reasons each time, so the quiet time
// ends when they no longer apply.
func (a *accountState) quietWait(r *registration) (w wait) {
	q := &r.pace.quiet
	if q.waived {
		return wait{}
	}
	if a.mustNotDisturb(r) {
		return wait{until: never, cause: waitfor.DoNotDisturb}
	}
	w.extend(q.delayCause(), q.notBefore)
	w.extend(waitfor.Fetch, q.fetchEnd())
	w.extend(waitfor.Grace, a.graceEnd(r))
	return w
}

// mustNotDisturb reports whether a presence dnd delays the notifications of r.
// It does not if the client has asked for notifications while the user is away.
// Siskin's switch for that option reads "When in Away/XA/DND state" (siskin-im
// issue 11).
func (a *accountState) mustNotDisturb(r *registration) bool {
	if a.policy.IgnoreDoNotDisturb || wantsAway(r.Wishes) {
		return false
	}
	heedsOwn := !enable.IgnoresDND(r.Service)
	return slices.ContainsFunc(a.sessions, func(s *session) bool {
		speaksForDevice := heedsOwn && s.bound == r
		isOtherClient := !s.hibernated() && !s.claims(r.Key)
		speaksForAll := a.policy.DoNotDisturbAllDevices && isOtherClient
		return s.dnd && (speaksForDevice || speaksForAll)
	})
}

// graceEnd returns when the user will have been inactive on her other devices
// for the grace period, or zero.
func (a *accountState) graceEnd(r *registration) (end instant) {
	grace := a.currentGrace(r)
	if grace == 0 {
		return 0
	}
	for _, s := range a.sessions {
		// An older session of the device claims r, but is not bound to it.
		isSameDevice := s.bound == r || s.claims(r.Key)
		if !isSameDevice && !s.hibernated() && s.lastActive != 0 {
			end = max(end, toInstant(s.lastActive.Time().Add(grace)))
		}
	}
	return end
}

// currentGrace returns the grace period of the waiting notification for r, as
// far as the policy or the client still asks for it. The operator may have
// shortened Policy.Grace since the stanzas arrived, with or without a restart.
// Each activity of the user would otherwise renew the old period.
func (a *accountState) currentGrace(r *registration) time.Duration {
	original := r.pace.quiet.grace
	if r.pace.keyOnly && r.IsPush2() { // the client's periods have not been read yet
		return original
	}
	grace := min(original, a.policy.Grace)
	if grace == original || !usesPush2(r.Wishes) {
		return grace
	}
	shortest := original // the client may have lengthened all its periods
	for _, m := range r.Wishes.Push2.Matches {
		shortest = min(shortest, m.Grace)
		if m.Grace <= original { // a longer one was not for these stanzas
			grace = max(grace, m.Grace)
		}
	}
	return max(grace, shortest)
}

// addStanzas records new stanzas with the given grace period. The argument
// areFirst is set if no others wait.
func (q *quietTime) addStanzas(grace time.Duration, areFirst bool) {
	q.endFetch() // the device does not fetch the new stanzas
	if areFirst || grace < q.grace {
		q.grace = grace
	}
}

// delay keeps the device quiet until w ends. The zero wait ends the delay.
func (q *quietTime) delay(w wait) {
	q.notBefore = w.until
	q.restarted = w.cause == waitfor.Reconnect
}

// delayCause returns the cause of the wait that ends at q.notBefore.
func (q *quietTime) delayCause() waitfor.Cause {
	if q.restarted {
		return waitfor.Reconnect
	}
	return waitfor.Host
}

// waive lets the waiting notification alert, whatever the user is doing.
func (q *quietTime) waive() { q.waived = true }

// endWaiver undoes waive, so that the next notification can wait again.
func (q *quietTime) endWaiver() { q.waived = false }

// reset is called when no notification waits any more.
func (q *quietTime) reset() { *q = quietTime{grace: q.grace, waited: q.waited} }

// fetchTime is the time that a connected device gets to fetch its messages. It
// is well below the half minute for which iOS lets a woken app run.
const fetchTime = 10 * time.Second

// beginFetch gives the device fetchTime to fetch the stanzas.
func (q *quietTime) beginFetch(now time.Time) { q.fetchUntil = toSeconds(now.Add(fetchTime)) }

// endFetch stops waiting for the device to fetch the stanzas.
func (q *quietTime) endFetch() { q.fetchUntil = 0 }

// isFetchOver reports whether the device has had its time to fetch the stanzas.
func (q *quietTime) isFetchOver(now time.Time) bool {
	return q.fetchUntil != 0 && toSeconds(now) >= q.fetchUntil
}

// fetchEnd returns q.fetchUntil as an instant.
func (q *quietTime) fetchEnd() instant {
	if q.fetchUntil == 0 {
		return 0
	}
	return toInstant(q.fetchUntil.Time())
}
