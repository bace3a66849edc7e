package push

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/deadline"
	"github.com/xmpp-push/push/internal/waitfor"
)

// The rules decide whether a stanza notifies a device. The files pending*.go
// keep that notification until the device's push service has accepted it. This
// file has the four methods that schedule, begin and end a publish. They read
// no clock and send nothing, so their caller, such as the Engine, does in
// effect this:
//
//	sleep until a.Next()
//	for _, key := range a.Due(now) {
//		n := a.Begin(key)
//		reply := publish(n)
//		a.End(key, reply)
//	}
//
// For example, Romeo writes three times, and the first publish fails:
//
//	                              waiting  in flight
//	Message 1 arrives.            1
//	Due, Begin                             1
//	Messages 2 and 3 arrive.      2 3      1
//	Juliet reads 1 on a laptop.   2 3      1 (cancelled)
//	End, without a reply          2 3
//	Due, Begin after some seconds          2 3
//	End, accepted
//
// The highest class of its stanzas says what a notification does. Stanzas that
// cannot be sent expire, and an expired call becomes a missed call:
//
//	class           the device gets    expires after
//	ClassPlain      a silent wake-up   Policy.Expire
//	ClassImportant  an alert           Policy.ExpireImportant
//	ClassUrgent     a call             Policy.ExpireUrgent
//
// Each of the other files answers one question:
//
//	pending_pacer.go     What waits for a device, and what is in flight?
//	pending_waits.go     When may it be sent?
//	pending_throttle.go  How long does the last publish hold it back?
//	pending_quiet.go     How long do the user and the host hold it back?
//	pending_publish.go   What follows from the reply?
//	pending_cancel.go    What if the user has seen the message meanwhile?
//	pending_batch.go     How are its stanzas stored and counted?
//	pending_carried.go   Which of their texts does it include?
//	pending_limits.go    How do all devices share a push service?
//
// "The host" is the server that embeds this package. A comment that begins with
// "Limit" names a case in which the result is known to be imperfect.

// Next returns when to call Due. Zero means never. The result can change with
// every call of Handle, Due, Begin and End.
func (a *accountState) Next() time.Time {
	var next time.Time
	var share shareCounter
	for i, r := range a.regs {
		p := &r.pace
		if len(p.waiting) == 0 {
			continue
		}
		next = deadline.Earlier(next, p.waiting.firstExpiry(a.policy))
		next = deadline.Earlier(next, p.waiting.firstContentExpiry(a.policy))
		next = deadline.Earlier(next, p.quiet.fetchEnd().Time())
		switch {
		case p.canOvertake():
			next = deadline.Earlier(next, a.waitOf(r, overtakeCauses).until.Time())
		case p.canQueue() && share.admits(a, i):
			next = deadline.Earlier(next, a.waitOf(r, sendCauses).until.Time())
		}
	}
	for _, s := range a.sessions {
		next = deadline.Earlier(next, s.nextWakeUp().Time())
	}
	return next
}

// Due drops notifications that are too old, and appends to keys the
// registrations to notify. The caller calls Begin for each of them as soon as
// [Service.Admit] allows it. Until then, Due does not return the registration
// again, unless a phone call or a stanza of another sender has arrived, with
// which it may go earlier.
//
// An account may use only a part of a push service's slots (see
// Policy.ServiceInFlight). Due returns further registrations of that service
// after End.
//
// Due also returns a registration with a publish in flight if a more urgent
// notification waits, such as a call. The caller should then stop waiting for
// the reply and call End with Reply{Missing: true}. Or the caller may continue
// to wait. After End, Due returns the registration again. The next notification
// then includes the stanzas of the unanswered one too.
func (a *accountState) Due(now time.Time, keys []Key, e *Effects) []Key {
	e = e.orNew()
	for _, s := range a.sessions {
		if at := s.nextWakeUp(); at != 0 && toInstant(now) >= at {
			a.wakeBeforeExpiry(s, now, e)
		}
	}
	var share shareCounter
	for i, r := range a.regs {
		p := &r.pace
		if len(p.waiting) == 0 {
			continue
		}
		a.dropExpired(r, now, e)
		if p.quiet.isFetchOver(now) {
			r.drop(p.takeFetched(a.isConnected(r)), ReasonLive, e)
		}
		p.recordWaits(a.waitOf(r, waitfor.Wanted), a.waitOf(r, waitfor.Retry), now)
		switch {
		case p.canOvertake() && a.waitOf(r, overtakeCauses).isOver(now):
			p.overtake()
			keys = append(keys, r.Key)
		case p.canQueue() && a.waitOf(r, sendCauses).isOver(now) && share.admits(a, i):
			p.enqueue()
			share.used++
			keys = append(keys, r.Key)
		}
	}
	return keys
}

// Begin returns the notification to send for k. It returns false if there is
// nothing to send, because the notification was dropped, or because the
// registration was removed or disabled (rule R12). Begin adds dropped
// notifications to e.
func (a *accountState) Begin(k Key, now time.Time, e *Effects) (Notification, bool) {
	e = e.orNew()
	r := a.find(k)
	if r == nil || !a.prepareWaiting(r, now, e) {
		return Notification{}, false
	}
	p := &r.pace
	keepAlerts := !a.quietWait(r).isOver(now) || r.alertHidesEnd()
	p.beginPublish(now, a.policy.traits(r).Interval, keepAlerts)
	r.stale = false // the woken app updates the alerts that it shows
	if p.flightAlerts() {
		r.alerts().MarkSent(now) // begins Policy.ChatInterval
	}
	var n Notification
	a.describeFlight(r, &n)
	n.waited = p.quiet.waited
	p.quiet.forgetCauses(waitfor.Retry) // a wanted cause stays with p.wantedUntil
	return n, true
}

// End records the reply to the notification that Begin returned for k. It adds
// the consequences to e: a registration that was disabled or enabled again,
// notifications that were dropped, and how long the host should keep sessions.
func (a *accountState) End(k Key, reply Reply, now time.Time, e *Effects) Result {
	e = e.orNew()
	if a.isRemovedInFlight(k) {
		return a.endRemoved(k, reply, now, e)
	}
	r := a.find(k)
	if r == nil || !r.pace.inFlight() {
		return Result{Outcome: reply.Classify()}
	}
	p := &r.pace
	if reply.isPartial() {
		p.acceptParts(reply.Accepted)
	}
	j := a.judgeReply(r, reply, now)
	if j.failed {
		p.recordFailure(reply, now)
	}
	res := Result{Outcome: j.outcome, Overtaken: p.state == paceOvertaken && reply.Missing}
	p.recordCallReply(reply)
	r.dropRungCalls(e)
	if j.outcome == OutcomeAccepted || reply.Failure == ErrNoWayBack {
		r.series().markSent() // the next login may be due to this push; see echoReason
	}
	switch j.outcome {
	case OutcomeAccepted:
		a.endAccepted(r, now, &res, e)
	case OutcomeTransient:
		a.endTransient(r, reply, j.plan, now, &res, e)
	case OutcomeTooBig:
		p.omitText()
		res.RetryAt = a.retry(r, retryPlan{}, now, e)
	case OutcomePostponed:
		r.dropCancelled(e)
		p.postponePublish(now, toInstant(reply.NotBefore), a.policy)
		res.RetryAt = p.quiet.notBefore.Time()
	case OutcomeDropped:
		r.alerts().ForgetAll() // nothing has alerted, so Policy.ChatInterval ends
		r.giveUp(ReasonVeto, reply.Vetoed, e)
	default:
		a.endError(r, reply, j.plan, now, &res, e)
	}
	return res
}

// Interrupted records that no reply will arrive for publishes in flight,
// because the process that sent them has ended. Interrupted lets these
// notifications be sent again at once. A notification that the push service had
// already accepted is published twice. Without Interrupted, a notification that
// the push service had not accepted would be lost. Pending retries are sent at
// once too.
func (a *accountState) Interrupted(now time.Time, e *Effects) {
	e = e.orNew()
	for _, f := range slices.Clone(a.rareFields().replaced) {
		a.End(f.key, Reply{Missing: true}, now, e)
	}
	a.reportRemovedInFlight(e)
	a.lastRemembered = min(a.lastRemembered, toInstant(now))
	a.lastSessionEnd = min(a.lastSessionEnd, toInstant(now))
	for _, r := range a.regs {
		if r.pace.inFlight() {
			a.retry(r, retryPlan{}, now, e)
		}
		r.pace.restart(now, a.policy.traits(r).Interval)
	}
}

// wakeBeforeExpiry schedules a silent wake-up, so that the client resumes the
// session s before it expires (Policy.WakeBefore).
func (a *accountState) wakeBeforeExpiry(s *session, now time.Time, e *Effects) {
	late := now.Sub(s.wakeAt.Time()).Truncate(time.Minute) // as after a restart
	s.wakeAt = 0
	if a.policy.traits(s.bound).Loud || !s.needsWakeUp(a.policy) {
		return
	}
	p := &s.bound.pace
	p.add(arrival{kind: arrivalWakeUp, session: s, at: toInstant(now)}, a.policy)
	p.schedule(timing{sendAt: toInstant(now)})
	// The advice prolongs a session that was restored without the field Since.
	// The default must not do that, because the phone may be lost.
	if left := a.policy.WakeBefore - late; left > 0 && !a.policy.wakesByDefault() {
		e.addAdvice(a.name, s, left, ReasonWake)
	}
}

// dropExpired drops waiting stanzas that are too old. If a call can no
// longer ring, the device is notified of a missed call instead.
func (a *accountState) dropExpired(r *registration, now time.Time, e *Effects) {
	p := &r.pace
	for i := range p.waiting {
		p.waiting[i].deleteExpiredContent(toInstant(now), a.policy)
	}
	if now.Before(p.waiting.firstExpiry(a.policy)) {
		return
	}
	r.dropKnownCalls(now, a.policy, e)
	if p.missExpiredCalls(now, a.policy) {
		for i := range p.waiting {
			for _, ps := range p.waiting[i].stanzas {
				a.noteMissedCall(r, ps.idHash(), now)
			}
		}
	}
	r.drop(p.takeExpired(now, a.policy), ReasonTooOld, e)
}

// prepareWaiting drops the waiting stanzas of r that must not be sent. It
// reports whether any are left that can be sent now.
func (a *accountState) prepareWaiting(r *registration, now time.Time, e *Effects) bool {
	p := &r.pace
	if !p.leaveQueue(a.isDelayed(r, now)) {
		return false
	}
	if reason := cmp.Or(a.barredReason(r.Service), r.barred); reason != ReasonNone { // R12
		r.drop(p.takeAll(), reason, e)
		return false
	}
	// A disabled registration is tried again from time to time. This is only
	// checked before the first try of a notification, or if such tries have
	// ended since then.
	triesDisabled := r.isDisabled() && p.throttle.tries == 0
	if (triesDisabled || !a.isRetried(r, now)) && !a.mayRetry(r, now) {
		r.drop(p.takeAll(), ReasonDisabled, e)
		return false
	}
	a.dropExpired(r, now, e)
	// A call that has just expired is a missed call, and waits like a message.
	if len(p.waiting) == 0 || a.isDelayed(r, now) {
		return false
	}
	if triesDisabled {
		r.retriedAt = toSeconds(now)
	}
	return true
}

// describeFlight sets n to the notification that r has in flight.
func (a *accountState) describeFlight(r *registration, n *Notification) {
	p := &r.pace
	*n = Notification{
		Account:  a.name,
		Key:      r.Key,
		Class:    p.throttle.lastClass,
		CallEnd:  p.flight.hasCallEnd(),
		Unread:   int(r.unread),
		TellZero: p.hasBadge,
		Options:  r.Options,
		Wishes:   r.Wishes,
		Enabled:  r.enabled.Time(),
		Contact:  a.policy.Contact,
		Since:    p.flight.firstArrival().Time(),
		Due:      p.flightDue().Time(),
		Try:      int(p.throttle.tries),
		standIn:  a.policy.StandIn,
	}
	for i := range p.flight {
		b := &p.flight[i]
		a.prepareList(r, b)
		n.Count += b.total()
		n.TellZero = n.TellZero || b.updatesCount
		n.Events = b.appendEvents(n.Events)
	}
	n.mayCountTooFew = !a.remembersLong(n.Since)
	if !slices.IsSorted(n.Events) {
		sortUnique(&n.Events)
	}
	n.Events = newest(n.Events, a.policy.Causes)
	if !p.withoutText || a.policy.listsStanzas(r) {
		n.Carried = p.numberParts()
	}
	if !p.withoutText {
		a.describeContent(r, n)
	}
}

// wantedFor returns how long the notification in flight for k remains worth
// sending. It returns zero if the notification must not be sent any more. The
// argument began is the time of Begin. Since then, the registration may have
// been removed or disabled (rule R12), and a stanza may have expired.
func (a *accountState) wantedFor(k Key, began, now time.Time) time.Duration {
	r := a.find(k)
	if r == nil || a.isRemovedInFlight(k) {
		return 0
	}
	if !now.Before(r.pace.flight.firstExpiry(a.policy)) {
		return 0
	}
	// If the registration was already disabled at the time of Begin, the
	// publish is a retry.
	isRetry := a.isRetried(r, now) && r.health().Disabled.Before(began)
	if r.isOff() && !isRetry {
		return 0
	}
	return r.pace.flight.lastExpiry(a.policy).Sub(now)
}
