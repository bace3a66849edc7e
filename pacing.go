package push

import (
	"hash/fnv"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/seen"
)

// This file determines when a notification is sent.

// pacer decides when the notifications of one registration are sent. At most
// one notification is in flight, and at most one is waiting. New stanzas are
// added to the waiting notification. So even if a push service is down for a
// long time, there are at most two notifications for each registration in
// memory.
type pacer struct {
	// waiting contains the stanzas of the notification that is sent next. There
	// is one batch for each session from which the stanzas came, and one for
	// stanzas that belong to no session.
	waiting []batch
	// flight contains the stanzas of the notification in flight, which was sent
	// and has no reply yet.
	flight []batch
	// sendAt is the earliest time for sending the waiting notification.
	sendAt instant
	// pausedUntil is the end of the minimum interval after the last publish
	// (ServiceTraits.Interval). If the push service has refused a notification,
	// it is the time until which the device is not notified (see pause).
	pausedUntil instant
	// retryAt is the time of the next try after a failed publish, or zero.
	retryAt instant
	// lastPublish is the time of the last publish.
	lastPublish instant
	// failingSince is the time of the first of several consecutive failures, or
	// zero. The longer publishes have failed, the longer the waits between two
	// tries (see Policy.minRetryWait).
	failingSince instant
	// countFrom is the time from which countError counts another error.
	countFrom instant
	// notBefore is the time until which the host has delayed the notification
	// (Notification.NotBefore), or zero.
	notBefore instant
	// grace is how long the user must have been inactive on other devices
	// before the notification is sent (Policy.Grace). If the waiting stanzas
	// have different grace periods, the shortest one applies.
	grace time.Duration
	// lastError is the time of the last error reply, in seconds since 1970. It
	// is zero after a successful publish.
	lastError uint32
	// lastWake is the time of the last silent wake-up, in seconds since 1970.
	lastWake uint32
	// tries counts how often the pending notification was sent, including the
	// publish in flight.
	tries int32
	// lastClass is the class of the last notification that was sent. If new
	// stanzas have a higher class, they do not wait for pausedUntil and
	// retryAt.
	lastClass Class
	// inFlight is set while a publish is in flight.
	inFlight bool
	// overtaken is set when Account.Due has asked the caller to stop waiting
	// for the reply to the publish in flight, because a more urgent
	// notification is waiting.
	overtaken bool
	// pressing is set if the waiting notification announces a new call or the
	// end of a call.
	pressing bool
	// queued is set when Account.Due returns the registration, and cleared when
	// Account.Begin is called for it.
	queued bool
	// hasBadge is set if the device may show a badge with the number of unread
	// messages. Notifications then include this number even if it is zero, so
	// that the device removes the badge.
	hasBadge bool
	// withoutText is set after the push service has refused the notification
	// because of its size or its text. The notification is then sent again
	// without sender, body and encrypted content.
	withoutText bool
	// ignoreQuiet is set by Account.Flush, and if the device must confirm a
	// login (XEP-0070). The waiting notification is then sent even if the user
	// is active on another device or does not want to be disturbed.
	ignoreQuiet bool
	// delayedByHost is set if the host has delayed the notification
	// (Notification.NotBefore). Even calls then wait until notBefore. A new
	// call clears delayedByHost.
	delayedByHost bool
	// keyOnly is set if the registration comes from a snapshot, which contains
	// only its key. Its notifications wait until the registration has been read
	// from the Store.
	keyOnly bool
}

// batchFrom returns the batch of the waiting notification for stanzas of the
// session s, or for stanzas that belong to no session if s is nil. If there
// is no such batch, batchFrom adds an empty one. The caller must add
// something to it and then call schedule.
func (p *pacer) batchFrom(s *session) *batch {
	if len(p.waiting) == 0 {
		p.sendAt = 0
	}
	for i := range p.waiting {
		if p.waiting[i].session == s {
			return &p.waiting[i]
		}
	}
	if n := len(p.waiting); n < cap(p.waiting) { // reuse the memory of a removed batch
		p.waiting = p.waiting[:n+1]
		b := &p.waiting[n]
		*b = batch{session: s, stanzas: b.stanzas[:0]}
		return b
	}
	p.waiting = append(p.waiting, batch{session: s})
	return &p.waiting[len(p.waiting)-1]
}

// schedule allows the waiting notification to be sent at the time sendAt, or
// earlier if an earlier call of schedule allowed that. If the user is active on
// another device, the notification waits until the user has been inactive for
// the duration grace.
func (p *pacer) schedule(sendAt instant, grace time.Duration) {
	if p.sendAt == 0 {
		p.grace = grace
	}
	p.grace = min(p.grace, grace)
	if p.sendAt == 0 || sendAt < p.sendAt {
		p.sendAt = sendAt
	}
	for i := range p.waiting {
		if b := &p.waiting[i]; b.since == 0 {
			b.since = b.earliest()
		}
	}
}

// wakeEvery is the minimum time between two silent wake-ups of a device. If
// wake-ups used up the limit of a push service such as fpush, they would delay
// messages and calls.
const wakeEvery = fpushInterval

// wakeAt returns the earliest time at which a silent wake-up can be sent. The
// result is not before sendAt.
func (p *pacer) wakeAt(sendAt instant) instant {
	return max(sendAt, toInstant(time.Unix(int64(p.lastWake), 0).Add(wakeEvery)))
}

// nextTime returns the time at which the waiting notification can be sent, or
// the time at which its first stanzas expire if that is earlier. It returns
// zero if no notification is waiting. The argument delayedUntil is the result
// of Account.delayedUntil.
func (p *pacer) nextTime(policy *Policy, delayedUntil instant) time.Time {
	if len(p.waiting) == 0 {
		return time.Time{}
	}
	end := firstExpiry(p.waiting, policy)
	ready := p.readyAt(delayedUntil)
	switch {
	case p.overtakes():
		ready = p.overtakesAt(delayedUntil).time()
	case p.inFlight || p.queued || p.keyOnly:
		return end
	}
	if end.Before(ready) {
		return end
	}
	return ready
}

// readyAt returns the earliest time at which the waiting notification may be
// sent, provided that no other one is in flight. The argument delayedUntil is
// the result of Account.delayedUntil.
func (p *pacer) readyAt(delayedUntil instant) time.Time {
	return max(p.sendAt, p.pausedUntil, p.retryAt, delayedUntil).time()
}

// never is later than any other instant.
const never = instant(math.MaxInt64)

// delayedUntil returns the time until which the waiting notification for r is
// delayed, or zero if there is no delay. Notifications are delayed during the
// quiet time of the device (see quietUntil), except for calls. Only the host
// can delay a call.
func (a *Account) delayedUntil(r *registration) instant {
	switch p := &r.pace; {
	case p.cannotWait():
		return 0
	case p.hasCall():
		return p.notBefore
	}
	return a.quietUntil(r)
}

// quietUntil returns the time until which the device of r should not alert the
// user. There are three reasons for such a quiet time: the host has delayed the
// notification, the user does not want to be disturbed, or the user is active
// on another device. Because quietUntil checks the reasons again at each call,
// the quiet time ends as soon as they no longer apply.
func (a *Account) quietUntil(r *registration) instant {
	if r.pace.ignoreQuiet {
		return 0
	}
	until := r.pace.notBefore
	for _, s := range a.sessions {
		if s.dnd && (s.bound == r || !s.hibernated) {
			return never
		}
		// A session that claims r, but is not bound to it, is an older session
		// of the same device.
		if s.hibernated || s.lastActive == 0 || r.pace.grace == 0 || s.bound == r ||
			s.claim != nil && *s.claim == r.Key {
			continue
		}
		until = max(until, toInstant(time.Unix(int64(s.lastActive), 0).Add(r.pace.grace)))
	}
	return until
}

// cannotWait reports whether the waiting notification announces a call or the
// end of a call, and the host has not delayed it. Such a notification is sent
// even in the quiet time of the device (see quietUntil).
func (p *pacer) cannotWait() bool {
	return p.pressing || !p.delayedByHost && p.hasCall()
}

// hasCall reports whether the waiting notification announces a call or the end
// of a call.
func (p *pacer) hasCall() bool {
	return p.waitingClass() == ClassUrgent || hasCallEnd(p.waiting)
}

// takeImportant removes the important stanzas from the waiting notification and
// returns them. It is used if a call is sent in the quiet time of the device.
// The important stanzas then continue to wait.
func (p *pacer) takeImportant() (kept []batch) {
	for i := 0; i < len(p.waiting); {
		b := &p.waiting[i]
		if b.latest[ClassImportant] == 0 {
			i++
			continue
		}
		if b.latest[ClassPlain] == 0 && b.latest[ClassUrgent] == 0 {
			kept = append(kept, *b)
			p.waiting = slices.Delete(p.waiting, i, i+1)
			continue
		}
		kept = append(kept, b.takeImportant())
		i++
	}
	return kept
}

// overtakes reports whether the waiting notification can be sent although the
// publish in flight has no reply yet. A call, or the end of a call, overtakes
// any notification. An important stanza, such as a message, overtakes a silent
// wake-up.
func (p *pacer) overtakes() bool {
	return p.inFlight && !p.overtaken && !p.keyOnly && len(p.waiting) > 0 &&
		(p.pressing || p.lastClass == ClassPlain && p.waitingClass() >= ClassImportant)
}

// overtakeAfter is how long a notification waits for the reply to the publish
// in flight before it overtakes that publish. Most push services reply within
// this time. Without a reply, the stanzas in flight are sent a second time,
// together with the more urgent ones.
const overtakeAfter = time.Second

// overtakesAt returns the time at which the waiting notification overtakes the
// publish in flight. The argument delayedUntil is the result of
// Account.delayedUntil.
func (p *pacer) overtakesAt(delayedUntil instant) instant {
	return max(p.sendAt, p.lastPublish+instant(overtakeAfter), delayedUntil)
}

// hurry is called when stanzas of class c were added to the waiting
// notification. If they are more urgent than the last publish, the notification
// no longer waits because of that publish. If the stanzas announce a call or
// the end of a call, pressing is set. Then the notification also ignores a
// delay by the host.
func (p *pacer) hurry(c Class, pressing bool) {
	if pressing {
		p.pressing, p.delayedByHost = true, false
		p.tries = min(p.tries, 1) // if this try fails, the next one follows soon
		p.queued = false          // Due must return the registration again
	}
	if pressing || c > p.lastClass {
		p.pausedUntil, p.retryAt = 0, 0
	}
}

// pause is called when the push service has refused a notification. The device
// is then not notified until the given time, unless a more urgent notification
// is waiting.
func (p *pacer) pause(until instant) { p.pausedUntil, p.retryAt = max(p.pausedUntil, until), until }

// wasRefused reports whether notifications wait because the push service has
// refused one.
func (p *pacer) wasRefused() bool { return p.retryAt != 0 && p.pausedUntil >= p.retryAt }

// backsOff reports whether the next try waits because of an error reply.
func (p *pacer) backsOff(now time.Time) bool {
	return p.tries > 0 && p.lastError != 0 && p.retryAt > toInstant(now)
}

// firstExpiry returns the time at which the first of the stanzas expire. All
// stanzas of the same class in a batch expire together.
func firstExpiry(batches []batch, policy *Policy) time.Time {
	var first instant
	for i := range batches {
		for c, at := range batches[i].latest {
			if at != 0 {
				if t := at + instant(policy.expire(Class(c))); first == 0 || t < first {
					first = t
				}
			}
		}
	}
	return first.time()
}

// lastExpiry returns the time at which the last of the stanzas expire.
func lastExpiry(batches []batch, policy *Policy) time.Time {
	var last instant
	for i := range batches {
		for c, at := range batches[i].latest {
			if at != 0 {
				last = max(last, at+instant(policy.expire(Class(c))))
			}
		}
	}
	return last.time()
}

// markMissed turns calls that can no longer ring into missed calls, which are
// important but not urgent. It reports whether a call in the waiting
// notification was changed.
//
// If match is nil, markMissed changes the waiting calls that have expired.
// Otherwise it changes the calls for which match returns true. This includes
// calls in flight, because their publish may fail and they are then sent again.
func (p *pacer) markMissed(now time.Time, policy *Policy, match func(pendingStanza) bool) (some bool) {
	for i := range p.waiting {
		b := &p.waiting[i]
		if at := b.latest[ClassUrgent]; match != nil || at != 0 &&
			toInstant(now) >= at+instant(policy.ExpireUrgent) {
			some = b.markMissed(match) || some
		}
	}
	for i := range p.flight {
		if match != nil && p.inFlight {
			p.flight[i].markMissed(match)
		}
	}
	if some && p.waitingClass() < ClassUrgent {
		p.pressing = false
	}
	return some
}

// takeExpired removes expired stanzas from the waiting notification and returns
// them.
func (p *pacer) takeExpired(now time.Time, policy *Policy) []batch {
	t := toInstant(now)
	return p.takeStanzas(func(b *batch) (whole classSet) {
		for c, at := range b.latest {
			whole[c] = at != 0 && t >= at+instant(policy.expire(Class(c)))
		}
		return whole
	}, func(pendingStanza) bool { return false })
}

// takeStanzas removes stanzas from the waiting notification and returns them.
// For each batch, it removes the stanzas for which match returns true, and all
// stanzas of the classes that classesOf returns for the batch.
func (p *pacer) takeStanzas(classesOf func(*batch) classSet,
	match func(pendingStanza) bool) (removed []batch) {
	for i := 0; i < len(p.waiting); {
		b := &p.waiting[i]
		g := b.removeStanzas(classesOf(b), match)
		if _, some := g.class(); some {
			removed = append(removed, g)
		}
		if _, left := b.class(); !left {
			p.waiting = slices.Delete(p.waiting, i, i+1)
			continue
		}
		i++
	}
	p.resetIfIdle()
	return removed
}

// withdraw removes the stanzas for which match returns true from the waiting
// notification, and returns them. It also ensures that such stanzas in flight
// are not sent again if the publish fails. They are then dropped with the given
// reason. withdraw ignores batches for which include returns false.
func (p *pacer) withdraw(include func(*batch) bool, match func(pendingStanza) bool,
	reason Reason) []batch {
	for i := range p.flight {
		f := &p.flight[i]
		if !p.inFlight || !include(f) {
			continue
		}
		for j, n := range f.stanzas {
			if n.hasID() && match(n) {
				f.stanzas[j].hash |= noRetryFlag
				if !f.noRetry {
					f.noRetryReason = reason
				}
			}
		}
	}
	var none classSet
	mine := false
	return p.takeStanzas(func(b *batch) classSet {
		mine = include(b)
		return none
	}, func(n pendingStanza) bool { return mine && n.hasID() && match(n) })
}

// isWaiting reports whether the waiting notification includes the stanza whose
// ID has this hash.
func (p *pacer) isWaiting(hash uint64) bool {
	return slices.ContainsFunc(p.waiting, func(b batch) bool {
		return slices.ContainsFunc(b.stanzas, func(n pendingStanza) bool {
			return n.hash&^seen.Flags == hash
		})
	})
}

// cancelRetry is called for a stanza that was added to the waiting
// notification. If the same stanza is also in flight and the publish fails, the
// stanza in flight is not sent again.
func (p *pacer) cancelRetry(hash uint64) {
	for i := range p.flight {
		f := &p.flight[i]
		for j, n := range f.stanzas {
			if p.inFlight && n.hash&^seen.Flags == hash {
				f.stanzas[j].hash = n.hash&classBits | noRetryFlag
				if !f.noRetry {
					f.noRetryReason = ReasonToldAgain
				}
			}
		}
	}
}

// takeSession removes the stanzas of a session from the waiting notification
// and returns them. If stanzas of the session are in flight and the publish
// fails, they are dropped with the given reason and not sent again.
func (p *pacer) takeSession(s *session, reason Reason) []batch {
	ofSession := func(b batch) bool { return b.session == s }
	if i := slices.IndexFunc(p.flight, ofSession); i >= 0 && p.inFlight {
		p.flight[i].noRetry, p.flight[i].noRetryReason = true, reason
	}
	removed := takeBatches(&p.waiting, ofSession)
	p.resetIfIdle()
	return removed
}

// takeCancelled is called when a notification was not accepted, before its
// stanzas are sent again. It removes the stanzas that must not be sent again,
// and returns them.
func (p *pacer) takeCancelled() []batch {
	removed := takeBatches(&p.flight, func(b batch) bool { return b.noRetry })
	for i := 0; i < len(p.flight); {
		f := &p.flight[i]
		g := f.removeStanzas(classSet{}, func(n pendingStanza) bool {
			return n.hash&noRetryFlag != 0
		})
		if _, some := g.class(); some {
			g.noRetryReason = f.noRetryReason
			removed = append(removed, g)
		}
		if _, left := f.class(); !left {
			p.flight = slices.Delete(p.flight, i, i+1)
			continue
		}
		i++
	}
	return removed
}

// takeBatches removes the batches for which match returns true from a list, and
// returns them.
func takeBatches(batches *[]batch, match func(batch) bool) (removed []batch) {
	*batches = slices.DeleteFunc(*batches, func(b batch) bool {
		if match(b) {
			removed = append(removed, b)
			return true
		}
		return false
	})
	return removed
}

// takeWaiting removes all stanzas from the waiting notification and returns
// them. If the publish in flight fails, its stanzas are dropped with the given
// reason and not sent again.
func (p *pacer) takeWaiting(reason Reason) []batch {
	removed := p.waiting
	p.waiting = nil
	p.cancelRetries(reason)
	p.resetIfIdle()
	return removed
}

// cancelRetries ensures that the stanzas in flight are not sent again if the
// publish fails. They are then dropped with the given reason.
func (p *pacer) cancelRetries(reason Reason) {
	for i := range p.flight {
		if f := &p.flight[i]; p.inFlight && !f.noRetry {
			f.noRetry, f.noRetryReason = true, reason
		}
	}
}

// takeAll removes all stanzas that are waiting or in flight, and returns them.
func (p *pacer) takeAll() []batch {
	removed := p.waiting
	if p.inFlight {
		removed = append(removed, p.flight...)
	}
	p.waiting, p.flight = nil, nil
	p.resetIfIdle()
	return removed
}

// completedEvents returns the events that no longer have a pending stanza. The
// argument events contains the numbers of the events to check, in ascending
// order. completedEvents modifies this list.
func (p *pacer) completedEvents(events []uint64) []uint64 {
	for _, batches := range [...][]batch{p.waiting, p.flight} {
		for i := range batches {
			for _, n := range batches[i].stanzas {
				if j, found := slices.BinarySearch(events, n.event); found {
					events = slices.Delete(events, j, j+1)
				}
			}
		}
	}
	return events
}

// resetIfIdle resets the delays if no notification is waiting. If none is in
// flight either, it also resets what is remembered about earlier tries.
func (p *pacer) resetIfIdle() {
	if len(p.waiting) > 0 {
		return
	}
	p.notBefore, p.delayedByHost, p.ignoreQuiet = 0, false, false
	if p.pressing = false; !p.inFlight {
		if p.tries, p.withoutText = 0, false; !p.wasRefused() {
			p.retryAt = 0
		}
		if p.lastError == 0 { // after an error reply, the waits between tries stay long
			p.failingSince = 0
		}
	}
}

// waitingClass returns the highest class of the waiting stanzas. If no stanza
// is waiting, it returns ClassPlain.
func (p *pacer) waitingClass() Class { return highestClass(p.waiting) }

// highestClass returns the highest class of the stanzas, or ClassPlain.
func highestClass(batches []batch) (class Class) {
	for i := range batches {
		c, _ := batches[i].class()
		class = max(class, c)
	}
	return class
}

// detachSession is called when a session has ended. It moves the session's
// stanzas to the batch for stanzas that belong to no session.
func (p *pacer) detachSession(s *session, policy *Policy) {
	p.waiting, p.flight = detach(p.waiting, s, policy), detach(p.flight, s, policy)
}

// detach implements detachSession for the batches of one notification.
func detach(batches []batch, s *session, policy *Policy) []batch {
	i := slices.IndexFunc(batches, func(b batch) bool { return b.session == s && !b.noRetry })
	if i < 0 {
		return batches
	}
	if j := slices.IndexFunc(batches, func(b batch) bool { return b.session == nil && !b.noRetry }); j >= 0 {
		batches[j].merge(&batches[i], policy)
		return slices.Delete(batches, i, i+1)
	}
	batches[i].session = nil
	return batches
}

// postpone is called if the host has delayed the notification in flight, so
// that it was not sent. It moves the stanzas back to the waiting notification.
func (p *pacer) postpone(now time.Time, until instant, policy *Policy) {
	p.tries--
	p.retry(now, 0, false, policy)
	p.pausedUntil = 0 // the device was not notified
	p.notBefore = max(until, toInstant(now.Add(time.Second)))
	p.delayedByHost = !p.pressing
}

// begin is called when the waiting notification is sent. It moves the stanzas
// to p.flight. The memory of the previous notification is used for the next
// one.
func (p *pacer) begin(now time.Time, interval time.Duration) {
	p.flight, p.waiting = p.waiting, p.flight[:0]
	p.inFlight, p.overtaken, p.queued, p.pressing, p.ignoreQuiet = true, false, false, false, false
	p.lastClass, p.lastPublish = highestClass(p.flight), toInstant(now)
	p.tries++
	p.retryAt = 0
	if interval > 0 {
		p.pausedUntil = toInstant(now.Add(interval))
	}
}

// finish is called when a publish has ended and is not repeated. If no other
// notification is waiting, finish frees the memory, because most registrations
// are seldom notified.
func (p *pacer) finish() {
	if len(p.waiting) == 0 {
		p.flight, p.waiting = nil, nil
	}
	for i := range p.flight {
		p.flight[i].session, p.flight[i].text, p.flight[i].carried = nil, nil, nil
	}
	p.flight, p.inFlight = p.flight[:0], false
	p.tries, p.withoutText, p.retryAt = 0, false, 0
}

// retry is called when a publish has failed. It moves the stanzas in flight
// back to the waiting notification, which is sent after the given delay. The
// argument refused is set if the push service has refused the notification (see
// pause).
func (p *pacer) retry(now time.Time, delay time.Duration, refused bool, policy *Policy) {
	later, moreUrgent := p.waiting, p.pressing || p.waitingClass() > p.lastClass
	p.waiting, p.flight, p.inFlight = p.flight, nil, false
	for i := range later {
		l := &later[i]
		if j := slices.IndexFunc(p.waiting, func(b batch) bool { return b.session == l.session }); j >= 0 {
			p.waiting[j].merge(l, policy)
		} else {
			p.waiting = append(p.waiting, *l)
		}
	}
	if p.hasCall() { // a call does not wait for ServiceTraits.Interval
		p.pausedUntil = 0
	}
	switch at := toInstant(now.Add(delay)); {
	case moreUrgent: // the more urgent stanzas have not been tried yet
		p.pausedUntil, p.retryAt = 0, 0
	case refused:
		p.pause(at)
	default:
		p.retryAt = at
	}
	if !moreUrgent {
		p.sendAt = toInstant(now)
	}
	p.resetIfIdle()
}

// clampTimes replaces times that are too far in the future by the latest
// possible ones. Such times occur if the clock was set back.
func (p *pacer) clampTimes(now time.Time, interval time.Duration, policy *Policy) {
	t := toInstant(now)
	for i := range p.waiting {
		b := &p.waiting[i]
		for c, at := range b.latest {
			if at > t {
				b.latest[c], p.sendAt, p.retryAt = t, min(p.sendAt, t), min(p.retryAt, t)
			}
		}
		if b.text != nil {
			b.text.at = min(b.text.at, t)
		}
	}
	p.lastWake = min(p.lastWake, uint32(max(now.Unix(), 0)))
	p.pausedUntil, p.retryAt = min(p.pausedUntil, toInstant(now.Add(interval))),
		min(p.retryAt, toInstant(now.Add(policy.RetryMax)))
}

// findBatch returns the batch for stanzas of the session s, or for stanzas that
// belong to no session if s is nil. It ignores batches that must not be sent
// again. If there is no such batch, findBatch returns nil.
func findBatch(batches []batch, s *session) *batch {
	for i := range batches {
		if b := &batches[i]; b.session == s && !b.noRetry {
			return b
		}
	}
	return nil
}

// countUpdate returns the batch that must update the unread count on the
// device, or nil.
func countUpdate(batches []batch) *batch {
	if b := findBatch(batches, nil); b != nil && b.updatesCount {
		return b
	}
	return nil
}

// backoff returns how long to wait after try number n of a notification,
// counted from 1. The wait doubles with each try, up to RetryMax. It is then
// shortened by the function jitter.
func (p *Policy) backoff(account string, k Key, n int) time.Duration {
	wait := p.RetryMax
	if n = max(n, 1); n-1 < bits.LeadingZeros64(uint64(p.RetryMin)) {
		wait = min(wait, p.RetryMin<<(n-1))
	}
	return jitter(wait, account, k, n)
}

// minRetryWait returns the minimum wait before the next try if publishes have
// failed for the given time. The minimum is a quarter of that time, but at most
// one hour. It is only needed if it exceeds RetryMax. Otherwise, or if the host
// has set RetryMax, minRetryWait returns 0.
func (p *Policy) minRetryWait(failing time.Duration) time.Duration {
	if wait := min(failing/4, time.Hour); p.defaults.retryMax != 0 && wait > p.RetryMax {
		return wait
	}
	return 0
}

// jitter returns a duration between 50 and 100 percent of delay. The percentage
// differs between registrations, so that registrations that failed at the same
// time are not all tried again at the same time. The argument n is the number
// of the try. For the same arguments, the result is always the same, so that a
// replay has the same results.
//
// The duration is in whole milliseconds, like the times in recordings.
// Otherwise a retry and a reply could change their order in a replay.
func jitter(delay time.Duration, account string, k Key, n int) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(account))
	h.Write([]byte{0})
	h.Write([]byte(k.Service))
	h.Write([]byte{0})
	h.Write([]byte(k.Node))
	h.Write([]byte{byte(n), byte(n >> 8)})
	half := uint64(delay / 2)
	if half == 0 {
		return delay
	}
	delay = time.Duration(half + h.Sum64()%half)
	if delay < time.Millisecond {
		return delay
	}
	return delay.Truncate(time.Millisecond)
}

// earlier returns the earlier of two times. A zero time means never.
func earlier(t, u time.Time) time.Time {
	if t.IsZero() || !u.IsZero() && u.Before(t) {
		return u
	}
	return t
}
