package pace

import (
	"math"
	"time"

	"github.com/xmpp-push/push/internal/core/waitfor"
)

// This file contains the waits that the user or the host wants.

// A quietTime keeps the waiting notification from alerting a user who does not
// need it now. There are six reasons for that:
//
//   - The host has delayed the notification.
//   - The server has restarted, and the user's clients may connect again.
//   - The device has connected, and is fetching the stanzas by itself.
//   - The user was recently active on another device.
//   - The user does not want to be disturbed.
//   - The device is disabled, and is only tried from time to time.
//
// Only the owner knows the last three, so the method wait needs a User.
type quietTime struct {
	notBefore  instant       // the end of a delay by the host or a restart, or zero
	grace      time.Duration // the shortest grace period of the waiting stanzas
	fetchUntil unixSeconds   // when the device counts as having the stanzas, or zero
	restarted  bool          // a restart has caused notBefore; it is not in snapshots
	waived     bool          // none of the reasons applies to this notification

	// waited is what the notification has waited for; Begin returns it. It is
	// not in snapshots. It fills the padding of this struct, whereas a field of
	// its own would make each Pacer larger.
	waited waitfor.Cause
}

// never is later than any other instant.
const never = instant(math.MaxInt64)

// isDelayed reports whether the user or the host wants the waiting notification
// to wait now.
func (p *Pacer[S, C]) isDelayed(now time.Time, u User) bool {
	return !p.waitOf(u, waitfor.Quiet).isOver(now)
}

// AwaitReconnect delays the waiting notification after a restart, so that the
// user's clients can connect again until the given time.
func (p *Pacer[S, C]) AwaitReconnect(until time.Time) {
	p.quiet.delay(wait{toInstant(until), waitfor.Reconnect})
}

// EndHostDelay ends the delay that the outcome Postponed has begun, or is about
// to begin for the publish in flight.
func (p *Pacer[S, C]) EndHostDelay() {
	p.quiet.delay(wait{})
	p.resetPriority(priorityDelayed)
	p.delayEnded = true
}

// BeginFetch lets a device that has connected in its quiet time fetch the
// waiting stanzas. If it stays connected for fetchTime, Poll removes them, so
// that they never alert.
func (p *Pacer[S, C]) BeginFetch(now time.Time, u User) {
	if len(p.waiting) > 0 && !p.skipsQuietTime() && !p.quiet.wait(u).isOver(now) {
		p.quiet.beginFetch(now)
	}
}

// EndFetch takes BeginFetch back, because the device has lost its connection.
func (p *Pacer[S, C]) EndFetch() { p.quiet.endFetch() }

// takeFetched ends the wait of BeginFetch. It removes and returns the waiting
// stanzas if the device has stayed connected.
func (p *Pacer[S, C]) takeFetched(u User) Bundle[S, C] {
	p.quiet.endFetch()
	if !u.IsConnected {
		return Bundle[S, C]{}
	}
	return p.remove((*batch[S, C]).takeAll)
}

// wait returns the quiet time, even if a call is waiting, which would skip it.
// It checks the reasons each time, so the quiet time ends when they no longer
// apply.
func (q *quietTime) wait(u User) (w wait) {
	if q.waived {
		return wait{}
	}
	if u.DoNotDisturb {
		return wait{until: never, cause: waitfor.DoNotDisturb}
	}
	w.extend(q.delayCause(), q.notBefore)
	w.extend(waitfor.Fetch, q.fetchEnd())
	w.extend(waitfor.Repair, u.NextRepair)
	if u.LastActive == 0 {
		return w
	}
	if grace := q.currentGrace(u); grace != 0 {
		w.extend(waitfor.Grace, toInstant(u.LastActive.Time().Add(grace)))
	}
	return w
}

// currentGrace returns q.grace, as far as the operator or the client still asks
// for it. They may have shortened the period since the stanzas arrived, with or
// without a restart. Each activity of the user would otherwise renew the old
// period.
func (q *quietTime) currentGrace(u User) time.Duration {
	grace := min(q.grace, u.MaxGrace)
	if grace == q.grace || u.Push2 == nil {
		return grace
	}
	shortest := q.grace // the client may have lengthened all its periods
	for _, m := range u.Push2.Matches {
		shortest = min(shortest, m.Grace)
		if m.Grace <= q.grace { // a longer one was not for these stanzas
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
