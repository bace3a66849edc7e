package push

import (
	"slices"
	"time"
)

// This file contains the pacer of a registration, and its states.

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
	// and has no reply yet. It is empty if no publish is in flight.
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
	// wantedUntil is the end of the latest delay that the user, the host or the
	// policy asked for. It is only for operators, and is not in snapshots.
	wantedUntil instant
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
	// state says how far a publish has progressed.
	state paceState
	// priority says whether calls in the waiting notification have to wait.
	priority priority
	// ring says whether the pending call has probably rung already.
	ring ringEvidence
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
	// keyOnly is set if the registration comes from a snapshot, which contains
	// only its key. Its notifications wait until the registration has been read
	// from the Store.
	keyOnly bool
}

// paceState is the state of a pacer. In each state, a notification can be
// waiting too.
//
//	queue:    paceIdle     -> paceQueued
//	begin:    paceQueued   -> paceInFlight
//	overtake: paceInFlight -> paceOvertaken
//
// The methods finish, retry and postpone lead from the last two states back to
// paceIdle. The method dequeue does so from paceQueued.
type paceState uint8

const (
	// paceIdle means that no publish has been requested.
	paceIdle paceState = iota
	// paceQueued means that Account.Due has returned the registration, and that
	// Account.Begin has not been called for it yet.
	paceQueued
	// paceInFlight means that a publish was sent and has no reply yet.
	paceInFlight
	// paceOvertaken means the same as paceInFlight. In addition, Account.Due
	// has asked the caller to stop waiting for the reply, because a more urgent
	// notification is waiting.
	paceOvertaken
)

// priority says whether the calls in a waiting notification have to wait.
type priority uint8

const (
	// priorityNormal means that a call or the end of a call, if there is one,
	// is sent even in the quiet time of the device (see Account.quietUntil).
	priorityNormal priority = iota
	// priorityPressing means that the notification announces a call, or the end
	// of a call, that has not been tried yet. It overtakes a publish in flight.
	priorityPressing
	// priorityDelayed means that the host has delayed the notification
	// (Notification.NotBefore). Even calls then wait until pacer.notBefore.
	priorityDelayed
)

// inFlight reports whether a publish was sent and has no reply yet.
func (p *pacer) inFlight() bool { return p.state == paceInFlight || p.state == paceOvertaken }

// pending reports whether a notification is waiting or in flight.
func (p *pacer) pending() bool { return len(p.waiting) > 0 || p.inFlight() }

// pressing reports whether the waiting notification has priorityPressing.
func (p *pacer) pressing() bool { return p.priority == priorityPressing }

// canQueue reports whether a notification waits only for its time.
func (p *pacer) canQueue() bool { return p.state == paceIdle && len(p.waiting) > 0 && !p.keyOnly }

// queue is called when Account.Due returns the registration for a new publish.
func (p *pacer) queue() { p.state = paceQueued }

// dequeue lets Account.Due return the registration again.
func (p *pacer) dequeue() {
	if p.state == paceQueued {
		p.state = paceIdle
	}
}

// begin is called when the waiting notification is sent. It moves the stanzas
// to p.flight. The memory of the previous notification is used for the next
// one.
func (p *pacer) begin(now time.Time, interval time.Duration) {
	p.flight, p.waiting = p.waiting, p.flight[:0]
	p.state = paceInFlight
	p.priority = priorityNormal
	p.ignoreQuiet = false
	p.lastClass = highestClass(p.flight)
	p.lastPublish = toInstant(now)
	p.tries++
	p.retryAt = 0
	if interval > 0 {
		p.pausedUntil = toInstant(now.Add(interval))
	}
}

// overtake is called when Account.Due asks the caller to stop waiting for the
// reply.
func (p *pacer) overtake() { p.state = paceOvertaken }

// awaitEarlier is called for a new registration if a removed one with the same
// key still has a publish in flight. Until endEarlier is called, only a call
// can overtake that publish.
func (p *pacer) awaitEarlier() {
	p.state = paceInFlight
	p.lastClass = ClassUrgent
}

// endEarlier is called when the publish of the removed registration has ended.
func (p *pacer) endEarlier() {
	if p.inFlight() {
		p.state = paceIdle
	}
}

// finish is called when a publish has ended and is not repeated. If no other
// notification is waiting, finish frees the memory, because most registrations
// are seldom notified.
func (p *pacer) finish() {
	if len(p.waiting) == 0 {
		p.waiting = nil
		p.flight = nil
	}
	for i := range p.flight {
		p.flight[i] = batch{stanzas: p.flight[i].stanzas} // batchFrom reuses the list
	}
	p.flight = p.flight[:0]
	p.state = paceIdle
	p.retryAt = 0
	p.forgetTries()
}

// retry is called when a publish has failed. It moves the stanzas in flight
// back to the waiting notification, which is sent after the given delay. The
// argument refused is set if the push service has refused the notification (see
// pause). The argument quietUntil is the result of Account.quietUntil.
func (p *pacer) retry(now time.Time, delay time.Duration, refused bool, quietUntil instant,
	policy *Policy) {
	// In a quiet time, the end of a call is tried again without the messages
	// that wait. If they ended the backoff, it would be tried without a pause.
	leftBehind := hasCallEnd(p.flight) && toInstant(now) < quietUntil
	moreUrgent := p.pressing() || p.waitingClass() > p.lastClass && !leftBehind
	p.waiting = mergeBatches(p.flight, p.waiting, policy)
	p.flight = nil
	p.state = paceIdle
	if p.hasCall() { // a call does not wait for ServiceTraits.Interval
		p.pausedUntil = 0
	}
	at := toInstant(now.Add(delay))
	switch {
	case moreUrgent: // the more urgent stanzas have not been tried yet
		p.endBackoff()
	case refused:
		p.sendAt = toInstant(now)
		p.pause(at)
	default:
		p.sendAt = toInstant(now)
		p.retryAt = at
	}
	p.resetIfIdle()
}

// mergeBatches adds the stanzas of the batches later to the batches of the same
// sessions in earlier, and returns the result.
func mergeBatches(earlier, later []batch, policy *Policy) []batch {
	for i := range later {
		l := &later[i]
		j := slices.IndexFunc(earlier, func(b batch) bool { return b.session == l.session })
		if j < 0 {
			earlier = append(earlier, *l)
			continue
		}
		earlier[j].merge(l, policy)
	}
	return earlier
}

// postpone is called if the host has delayed the notification in flight, so
// that it was not sent. It moves the stanzas back to the waiting notification.
func (p *pacer) postpone(now time.Time, until instant, policy *Policy) {
	p.tries--
	p.retry(now, 0, false, 0, policy)
	p.pausedUntil = 0 // the device was not notified
	p.notBefore = max(until, toInstant(now.Add(time.Second)))
	if !p.pressing() {
		p.priority = priorityDelayed
	}
	p.resetIfIdle() // the user may have read the stanzas in the meantime
}

// endHostDelay ends the delay that postpone has begun.
func (p *pacer) endHostDelay() {
	p.notBefore = 0
	p.resetPriority(priorityDelayed)
}

// resetPriority changes the priority to priorityNormal if it is from.
func (p *pacer) resetPriority(from priority) {
	if p.priority == from {
		p.priority = priorityNormal
	}
}

// hurry is called when stanzas of class c were added to the waiting
// notification. If they are more urgent than the last publish, the notification
// no longer waits because of that publish. If the stanzas announce a call or
// the end of a call, pressing is set. Then the notification also ignores a
// delay by the host.
func (p *pacer) hurry(c Class, pressing bool) {
	if pressing {
		p.priority = priorityPressing
		p.tries = min(p.tries, 1) // if this try fails, the next one follows soon
		p.ring = ringEvidence{}
		p.dequeue()
	}
	if pressing || c > p.lastClass {
		p.endBackoff()
	}
}

// pause is called when the push service has refused a notification. The device
// is then not notified until the given time, unless a more urgent notification
// is waiting.
func (p *pacer) pause(until instant) {
	p.pausedUntil = max(p.pausedUntil, until)
	p.retryAt = until
}

// wasRefused reports whether notifications wait because the push service has
// refused one.
func (p *pacer) wasRefused() bool { return p.retryAt != 0 && p.pausedUntil >= p.retryAt }

// endBackoff ends the waits that are due to the last publish.
func (p *pacer) endBackoff() {
	p.pausedUntil = 0
	p.retryAt = 0
}

// forgetTries makes the next publish the first try of a notification.
func (p *pacer) forgetTries() {
	p.tries = 0
	p.withoutText = false
	p.ring = ringEvidence{}
}

// resetIfIdle is called when stanzas may have left the waiting notification. If
// no call or end of a call is left, the notification is no longer pressing. If
// nothing is left, the delays end. If nothing is in flight either, resetIfIdle
// also resets what is remembered about earlier tries.
func (p *pacer) resetIfIdle() {
	if !p.hasCall() {
		p.resetPriority(priorityPressing)
	}
	if len(p.waiting) > 0 {
		return
	}
	p.notBefore = 0
	p.priority = priorityNormal
	p.ignoreQuiet = false
	if p.inFlight() {
		return
	}
	p.forgetTries()
	if !p.wasRefused() {
		p.retryAt = 0
	}
	if p.lastError == 0 { // after an error reply, the waits between tries stay long
		p.failingSince = 0
	}
}

// restart is called when another process has taken the pacer over. A retry is
// then due at once. Times that are too far in the future, because the clock was
// set back, are replaced by the latest possible ones.
func (p *pacer) restart(now time.Time, interval time.Duration) {
	t := toInstant(now)
	for i := range p.waiting {
		b := &p.waiting[i]
		for c, at := range b.latest {
			if at > t {
				b.latest[c] = t
				p.sendAt = min(p.sendAt, t)
			}
		}
		if b.text != nil {
			b.text.at = min(b.text.at, t)
		}
	}
	p.lastWake = min(p.lastWake, uint32(max(now.Unix(), 0)))
	p.pausedUntil = min(p.pausedUntil, toInstant(now.Add(interval)))
	p.retryAt = 0
	p.failingSince = 0
	p.tries = min(p.tries, 1)
}
