package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/seen"
	"github.com/xmpp-push/push/internal/words"
)

// This file begins and ends a publish for an Account, and counts errors.

// Begin returns the notification to send for k. It returns false if there is
// nothing to send, because the notification was dropped, or because the
// registration was removed or disabled (rule R12). Begin adds dropped
// notifications to e.
func (a *Account) Begin(k Key, now time.Time, e *Effects) (Notification, bool) {
	e = e.orNew()
	r := a.find(k)
	if r == nil {
		return Notification{}, false
	}
	p := &r.pace
	p.queued = false
	// The notification may have been delayed since Due returned k.
	if p.inFlight || len(p.waiting) == 0 || toInstant(now) < a.delayedUntil(r) {
		return Notification{}, false
	}
	p.delayedByHost = false
	if reason := a.barredReason(r.Service); reason != ReasonNone { // R12
		r.drop(p.takeAll(), reason, "", e)
		return Notification{}, false
	}
	// A disabled registration is tried again from time to time. This is only
	// checked before the first try of a notification.
	if !r.Health.Disabled.IsZero() && p.tries == 0 {
		if !a.mayRetry(r, now) {
			r.drop(p.takeAll(), ReasonDisabled, "", e)
			return Notification{}, false
		}
		r.retriedAt = uint32(max(now.Unix(), 1))
	}
	if a.dropExpired(r, now, e); len(p.waiting) == 0 {
		return Notification{}, false
	}
	var kept []batch
	if p.cannotWait() && toInstant(now) < a.quietUntil(r) {
		kept = p.takeImportant()
	}
	p.begin(now, a.policy.traits(r).Interval)
	p.waiting = append(p.waiting, kept...)
	r.stale = false
	if p.flightAlerts() {
		r.markAlertsSent(now)
	}
	n := Notification{Account: a.name, Key: r.Key, Class: p.lastClass, Options: r.Options, Wishes: r.Wishes,
		Contact: a.policy.Contact, Unread: int(r.unread), Try: int(p.tries), standIn: a.policy.StandIn}
	if !p.withoutText {
		n.Carried = p.flightContent()
	}
	var shown *batch
	for i := range p.flight {
		f := &p.flight[i]
		n.Count += f.total()
		if at := f.firstArrival().time(); n.Since.IsZero() || at.Before(n.Since) {
			n.Since = at
		}
		n.TellZero = n.TellZero || f.updatesCount
		n.CallEnd = n.CallEnd || f.callEnded
		n.Events = f.appendEvents(n.Events)
		if f.hasBetterText(shown) {
			shown = f
		}
	}
	if shown != nil {
		n.Sender, n.Body = shown.text.sender, shown.text.body
	}
	if n.Class == ClassPlain {
		p.lastWake = uint32(max(now.Unix(), 1))
	}
	n.TellZero = n.TellZero || p.hasBadge
	if !slices.IsSorted(n.Events) {
		sortUnique(&n.Events)
	}
	n.Events = newest(n.Events, a.policy.Causes)
	if !a.policy.IncludeSender || p.withoutText {
		n.Sender = ""
	}
	if !a.policy.IncludeBody || p.withoutText {
		n.Body = ""
	}
	if n.Body == "" && n.Class >= ClassImportant && !p.withoutText {
		n.Body = a.policy.StandIn
	}
	return n, true
}

// markAlertsSent is called when a notification that alerts the user is sent. It
// sets the time of the pending alerts in r.alerts.
func (r *registration) markAlertsSent(now time.Time) {
	for i := range r.alerts {
		if r.alerts[i].at == 0 {
			r.alerts[i].at = uint32(max(now.Unix(), 1))
		}
	}
}

// dropExpired drops waiting stanzas that are too old. If a call can no
// longer ring, the device is notified of a missed call instead.
func (a *Account) dropExpired(r *registration, now time.Time, e *Effects) {
	p := &r.pace
	if now.Before(firstExpiry(p.waiting, a.policy)) {
		return
	}
	if p.markMissed(now, a.policy, nil) {
		for i := range p.waiting {
			for _, n := range p.waiting[i].stanzas {
				a.noteMissedCall(r, n.hash&^seen.Flags, now)
			}
		}
	}
	r.drop(p.takeExpired(now, a.policy), ReasonTooOld, "", e)
}

// appendEvents appends the numbers of the events that contained the stanzas of
// b.
func (b *batch) appendEvents(events []uint64) []uint64 {
	if events == nil {
		events = make([]uint64, 0, min(len(b.stanzas), 8))
	}
	for _, n := range b.stanzas {
		if len(events) == 0 || events[len(events)-1] != n.event {
			events = append(events, n.event)
		}
	}
	return events
}

// countEvery is the minimum time between two errors that count towards
// disabling a registration. Errors in between are ignored. So a registration is
// only disabled if the errors continue for a long time, no matter how often it
// was tried.
var countEvery = time.Hour

// succeededEvery is the minimum time between two updates of Health.Succeeded.
const succeededEvery = 24 * time.Hour

// End records the reply to the notification that Begin returned for k. It adds
// the consequences to e: a registration that was disabled or enabled again,
// notifications that were dropped, and how long the host should keep sessions.
func (a *Account) End(k Key, reply Reply, now time.Time, e *Effects) Result {
	e = e.orNew()
	res := Result{Outcome: reply.Classify()}
	r := a.find(k)
	if a.isRemovedInFlight(k) { // the registration was removed; r is a new one with the same key, or nil
		d := a.takeRemovedInFlight(k)
		if r != nil {
			r.pace.inFlight = false
		}
		if res.Outcome == OutcomeDropped {
			d.Reason, d.Detail = ReasonVeto, reply.Vetoed
		}
		if res.Outcome != OutcomeAccepted {
			e.addDrop(d)
		}
		return res
	}
	if r == nil || !r.pace.inFlight {
		return res
	}
	p := &r.pace
	res.Overtaken = p.overtaken && reply.Missing
	var wait time.Duration
	res.Outcome, wait = a.outcomeOf(r, reply, now)
	h := &r.Health
	switch res.Outcome {
	case OutcomePostponed:
		for _, removed := range p.takeCancelled() {
			r.drop([]batch{removed}, removed.noRetryReason, "", e)
		}
		p.postpone(now, toInstant(reply.NotBefore), a.policy)
		if len(p.waiting) > 0 {
			res.RetryAt = p.notBefore.time()
		}
	case OutcomeAccepted:
		disabled := !h.Disabled.IsZero()
		if h.Errors > 0 || h.Refusals > 0 || disabled || !h.Failing.IsZero() ||
			now.Sub(h.Succeeded) >= succeededEvery {
			res.Store, res.Update = true, Update{Succeeded: now}
			*h = res.Update.Apply(*h)
		}
		if disabled {
			e.addChange(k, ChangeEnabled, ReasonRecovered, "")
		}
		if p.flightAlerts() {
			a.withdrawExtension(r, ReasonWoken, e)
		}
		p.lastError, p.failingSince = 0, 0
		p.finish()
	case OutcomeTransient:
		if r.silentOnSuccess() && !reply.Missing && h.Failing.IsZero() {
			res.Store, res.Update = true, Update{Failing: now}
			*h = res.Update.Apply(*h)
		}
		res.RetryAt = a.retry(r, wait, false, now, e)
	case OutcomeTooBig:
		p.pausedUntil = 0 // the device was not notified
		p.withoutText = true
		res.RetryAt = a.retry(r, 0, false, now, e)
	case OutcomeDropped:
		e.Drops = append(e.Drops, r.flightDrop(ReasonVeto, reply.Vetoed))
		r.alerts = nil
		p.finish()
	default:
		if res.Update, res.Store = a.countError(r, res.Outcome, reply, now); res.Store {
			*h = res.Update.Apply(*h)
		}
		if h.Disabled.IsZero() && reply.worthTrying() && !r.silentOnSuccess() {
			res.RetryAt = a.retry(r, wait, true, now, e)
			break
		}
		e.Drops = append(e.Drops, r.flightDrop(ReasonRejected, reply.Condition))
		p.finish()
		if res.Update.Disabled.IsZero() {
			p.pause(toInstant(now.Add(wait)))
		} else {
			p.failingSince = 0
			e.addChange(k, ChangeDisabled, ReasonErrors, h.Cause)
			a.unbind(r, ReasonErrors, e)
			r.drop(p.takeAll(), ReasonDisabled, h.Cause, e)
		}
	}
	return res
}

// retry prepares another try of the notification in flight, after the given
// delay. It drops the stanzas that must not be sent again. The argument refused
// is set if the push service has refused the notification (see pacer.pause).
//
// retry returns the time of the next try. It returns zero if no stanza is left,
// or if all stanzas will have expired by then.
func (a *Account) retry(r *registration, delay time.Duration, refused bool, now time.Time,
	e *Effects) time.Time {
	p := &r.pace
	for _, removed := range p.takeCancelled() {
		r.drop([]batch{removed}, removed.noRetryReason, "", e)
	}
	for i := range r.alerts { // the device has not alerted the user yet
		if int64(r.alerts[i].at) >= p.lastPublish.time().Unix() {
			r.alerts[i].at = 0
		}
	}
	p.retry(now, delay, refused, a.policy)
	if at := p.readyAt(0); at.Before(lastExpiry(p.waiting, a.policy)) {
		return at
	}
	return time.Time{}
}

// Interrupted records that no reply will arrive for publishes in flight,
// because the process that sent them has ended. Interrupted lets these
// notifications be sent again at once. A notification that the push service had
// already accepted is published twice. Without Interrupted, a notification that
// the push service had not accepted would be lost. Pending retries are sent at
// once too.
func (a *Account) Interrupted(now time.Time, e *Effects) {
	e = e.orNew()
	a.reportRemovedInFlight(e)
	a.lastRemembered, a.lastSessionEnd = min(a.lastRemembered, toInstant(now)), min(a.lastSessionEnd, toInstant(now))
	for _, r := range a.regs {
		if r.pace.inFlight {
			a.retry(r, 0, false, now, e)
		}
		r.pace.clampTimes(now, a.policy.traits(r).Interval, a.policy)
		r.pace.retryAt, r.pace.failingSince, r.pace.tries = 0, 0, min(r.pace.tries, 1)
	}
}

// flightAlerts reports whether the notification in flight alerts the user.
// Stanzas that must not be sent again do not count.
func (p *pacer) flightAlerts() bool {
	return slices.ContainsFunc(p.flight, func(f batch) bool {
		return p.inFlight && !f.noRetry && (f.latest[ClassImportant] != 0 || f.latest[ClassUrgent] != 0)
	})
}

// blockWindow is the time after an error reply in which the error
// policy-violation counts as a temporary block. At other times, this error
// disables the registration.
//
// The push service fpush blocks a device for ten minutes if the service of the
// phone's vendor has returned an unknown error. If the device is notified again
// in the second half of that time, fpush blocks it for twenty minutes
// (fpush-tokenblocker, src/lib.rs).
const blockWindow = time.Hour

// outcomeOf returns the outcome of a reply for r, and how long to wait before
// the next publish for r. Both also depend on earlier replies. The wait is zero
// if the notification was accepted, or vetoed or delayed by the host. It is
// also zero if a more urgent notification is waiting for the end of this
// publish.
func (a *Account) outcomeOf(r *registration, reply Reply, now time.Time) (Outcome, time.Duration) {
	p, o := &r.pace, reply.Classify()
	if r.silentOnSuccess() {
		o = a.classifyPush2(r, reply, now)
	}
	class := highestClass(p.flight)
	private := !p.withoutText && (a.policy.IncludeSender ||
		a.policy.IncludeBody && class >= ClassImportant || p.flightContent() != nil)
	standIn := !p.withoutText && a.policy.StandIn != "" && class >= ClassImportant
	since := now.Sub(time.Unix(int64(p.lastError), 0))
	switch {
	case o == OutcomeFatal && reply.Condition == "not-acceptable" && private:
		o = OutcomeTooBig // the push service may have refused the sender or the body
	case o == OutcomeTooBig && !private && !standIn:
		o = OutcomeFailed
	case o == OutcomeFatal && reply.Condition == "policy-violation" && since < blockWindow:
		block := 10 * time.Minute
		if since >= block/2 {
			block *= 2
		}
		return OutcomeTransient, block + jitter(block/2, a.jid(), r.Key, int(p.tries))
	}
	if o == OutcomePostponed {
		return o, 0
	}
	if o != OutcomeAccepted && o != OutcomeDropped && reply.Answered() {
		p.lastError = uint32(max(now.Unix(), 1))
	}
	if o == OutcomeAccepted || o == OutcomeDropped || p.overtaken {
		return o, 0
	}
	wait := a.policy.backoff(a.jid(), r.Key, int(p.tries))
	// Two tries of a notification are at most an hour apart (see
	// Policy.minRetryWait). If the last error is older, it belongs to an
	// earlier notification.
	if p.failingSince == 0 || p.tries == 1 && since > time.Hour {
		p.failingSince = toInstant(now)
	}
	if class < ClassUrgent || o != OutcomeTransient { // an audio or video call cannot wait longer
		wait = max(wait, jitter(a.policy.minRetryWait(now.Sub(p.failingSince.time())), a.jid(), r.Key, int(p.tries)))
	}
	return o, wait
}

// countError returns the change to the Health of r after an error. If there
// were enough errors, the change disables the registration. If the error comes
// too soon after the previous one, it does not count, and the second result is
// false.
func (a *Account) countError(r *registration, o Outcome, reply Reply, now time.Time) (u Update, counts bool) {
	h := &r.Health
	// If a disabled registration was tried again, any error disables it again.
	disable := o == OutcomeFatal || !h.Disabled.IsZero()
	if !disable {
		at, countsFrom := toInstant(now), toInstant(now)
		counted := time.Duration(h.Errors+h.Refusals) * countEvery
		if r.silentOnSuccess() {
			counted = 0
		}
		if h.Failing.IsZero() {
			u.Failing = now.Add(-counted)
		} else if counted > 0 {
			countsFrom = max(toInstant(h.Failing.Add(counted)), r.pace.countFrom)
		}
		if at < countsFrom {
			return u, false
		}
		if at-countsFrom > instant(countEvery) {
			countsFrom = at // the device was not tried for a while; do not make up for that time
		}
		r.pace.countFrom = countsFrom + instant(countEvery)
	}
	switch {
	case r.silentOnSuccess():
		u.Errors = 1
		disable = disable || a.failedForLong(r, now)
	case o == OutcomeRefused:
		u.Refusals = 1
		disable = disable || h.Refusals+1 >= a.policy.MaxRefusals
	case o == OutcomeFailed:
		u.Errors = 1
		limit := a.policy.MaxErrors
		if h.Succeeded.IsZero() {
			limit = a.policy.MaxErrorsUnproven
		}
		disable = disable || h.Errors+1 >= limit
	}
	if disable {
		u.Disabled, u.Cause = now, words.Cut(reply.Condition, 64)
	}
	return u, true
}

// flightDrop returns a Drop for the notification in flight. It does not remove
// the stanzas from r.notified, because they were sent.
func (r *registration) flightDrop(reason Reason, detail string) Drop {
	d := Drop{Key: r.Key, Class: highestClass(r.pace.flight), Reason: reason, Detail: detail}
	for i := range r.pace.flight {
		d.Count += r.pace.flight[i].total()
		d.Events = r.pace.flight[i].appendEvents(d.Events)
	}
	sortUnique(&d.Events)
	return d
}

// classifyPush2 returns the outcome of a reply for a registration of Push 2.0.
// According to the draft, only the type of an error matters. The publish is
// tried again if the type is wait, or if the publish could not be sent. After
// any other error, it is not tried again. If such errors continue for long,
// they disable the registration.
func (a *Account) classifyPush2(r *registration, reply Reply, now time.Time) Outcome {
	switch {
	case !reply.NotBefore.IsZero():
		return OutcomePostponed
	case reply.Vetoed != "":
		return OutcomeDropped
	case reply.OK():
		return OutcomeAccepted
	case reply.Missing, reply.Type == "wait" && !a.failedForLong(r, now):
		return OutcomeTransient
	}
	return OutcomeFailed
}

// failedForLong reports whether a registration of Push 2.0 has had errors for
// so long that the next one disables it.
func (a *Account) failedForLong(r *registration, now time.Time) bool {
	return !r.Health.Failing.IsZero() && now.Sub(r.Health.Failing) >= a.policy.DisableAfter
}
