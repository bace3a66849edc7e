package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/enum"
	"github.com/xmpp-push/push/internal/seen"
	"github.com/xmpp-push/push/internal/words"
)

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
	if isUserOfDomain(r.Service, a.name) { // R12
		r.drop(p.takeAll(), ReasonServiceIsUser, "", e)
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
	p.begin(now, a.policy.traits(r.Service).Interval)
	p.waiting = append(p.waiting, kept...)
	r.stale = false
	if p.flightAlerts() {
		r.markAlertsSent(now)
	}
	n := Notification{Account: a.name, Key: r.Key, Options: r.Options, Wishes: r.Wishes,
		Contact: a.policy.Contact, Unread: int(r.unread), Try: int(p.tries), standIn: a.policy.StandIn}
	if !p.withoutText {
		n.Carried = p.flightContent()
	}
	var shown *batch
	for i := range p.flight {
		f := &p.flight[i]
		if c, ok := f.class(); ok {
			n.Class = max(n.Class, c)
		}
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
		r.pace.clampTimes(now, a.policy.traits(r.Service).Interval, a.policy)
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

// flightClass returns the highest class of the stanzas in flight.
func flightClass(p *pacer) (class Class) {
	for i := range p.flight {
		if c, ok := p.flight[i].class(); ok {
			class = max(class, c)
		}
	}
	return class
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
	class := flightClass(p)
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
	d := Drop{Key: r.Key, Class: flightClass(&r.pace), Reason: reason, Detail: detail}
	for i := range r.pace.flight {
		d.Count += r.pace.flight[i].total()
		d.Events = r.pace.flight[i].appendEvents(d.Events)
	}
	sortUnique(&d.Events)
	return d
}

// Reply is the result of a publish. The zero Reply is success.
type Reply struct {
	// Missing is set if there was no reply in time, or if the publish could not
	// be sent.
	Missing bool
	// Condition and Type are the condition and type of an error reply (RFC 6120
	// §8.3), such as "item-not-found" and "cancel". If either is set, the Reply
	// is an error.
	Condition, Type string
	// Vetoed is the reason if the host vetoed the notification.
	Vetoed string
	// NotBefore is set if the host delayed the notification
	// (Notification.NotBefore). The notification was not sent.
	NotBefore time.Time
	// Detail is the text of the Publisher's error if there was no reply. It is
	// for logs and Observers only.
	Detail string
}

// OK reports whether the publish was accepted.
func (r Reply) OK() bool { return r == Reply{} }

// Outcome is the meaning of a reply.
type Outcome uint8

const (
	// OutcomeAccepted means that the push service accepted the notification.
	// The error counters are reset.
	OutcomeAccepted Outcome = iota
	// OutcomeTransient means that the publish is repeated. It does not count
	// against the registration.
	OutcomeTransient
	// OutcomeFatal disables the registration at once.
	OutcomeFatal
	// OutcomeRefused means that the publish is repeated. At most one such error
	// an hour is counted. After Policy.MaxRefusals counted errors, the
	// registration is disabled.
	OutcomeRefused
	// OutcomeFailed means that the publish is repeated if the error can be
	// temporary. At most one such error an hour is counted. After
	// Policy.MaxErrors counted errors, the registration is disabled.
	//
	// With Push 2.0 the publish is not repeated, and the registration is
	// disabled after Policy.DisableAfter.
	OutcomeFailed
	// OutcomeTooBig means that the notification is sent once more without
	// sender and body.
	OutcomeTooBig
	// OutcomeDropped means that the host vetoed the notification.
	OutcomeDropped
	// OutcomePostponed means that the host delayed the notification
	// (Notification.NotBefore). The host's hooks are called again before it is
	// sent.
	OutcomePostponed
)

var outcomes = []string{"accepted", "transient", "fatal", "refused", "failed", "too-big", "dropped",
	"postponed"}

// String returns the outcome's token.
func (o Outcome) String() string { return enum.Token("outcome", outcomes, o) }

// MarshalText returns the same token as String.
func (o Outcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (o *Outcome) UnmarshalText(text []byte) error { return enum.Read("outcome", outcomes, o, text) }

// Classify returns the outcome of a single reply. An Account also considers
// earlier replies, so its outcome can differ; see [Result]. Classify needs both
// the condition and the type of an error, because push services use conditions
// in different ways. For example, fpush replies with bad-request if the fault
// is its own.
func (r Reply) Classify() Outcome {
	switch {
	case !r.NotBefore.IsZero():
		return OutcomePostponed
	case r.Vetoed != "":
		return OutcomeDropped
	case r.Missing, r.Type == "wait":
		return OutcomeTransient
	case r.OK():
		return OutcomeAccepted
	}
	switch r.Condition {
	case "remote-server-timeout", "remote-server-not-found", "recipient-unavailable":
		return OutcomeTransient
	case "item-not-found", "gone", "policy-violation":
		return OutcomeFatal
	case "forbidden", "not-authorized", "not-allowed":
		return OutcomeRefused
	case "not-acceptable":
		if r.Type == "cancel" {
			// MongooseIM sends this if the vendor no longer knows the device
			// (node_push.erl).
			return OutcomeFatal
		}
		return OutcomeTooBig
	case "payload-too-big":
		return OutcomeTooBig
	}
	return OutcomeFailed
}

// worthTrying reports whether another try may succeed after this error. That is
// possible if the push service has a temporary problem, or if it does not know
// this server yet, for example while it is starting. The condition bad-request
// can also mean a temporary problem. The push service fpush replies with it if
// the service of the phone's vendor fails, and the push service p2 after any
// unexpected error. After other errors, such as feature-not-implemented or
// conflict, another try would have the same result.
func (r Reply) worthTrying() bool {
	switch r.Condition {
	case "internal-server-error", "service-unavailable", "bad-request", "resource-constraint",
		"undefined-condition", "", "forbidden", "not-authorized", "not-allowed":
		return true
	}
	return false
}

// Answered reports whether the push service replied. [Service.Done] needs this
// value.
func (r Reply) Answered() bool {
	return !r.Missing && r.Condition != "remote-server-timeout" && r.Condition != "remote-server-not-found"
}

// Result describes the effect of a reply. [Account.End] returns it.
type Result struct {
	Outcome Outcome
	// Store reports whether the Store must be updated.
	Store bool
	// Update is the change for the Store, if Store is set.
	Update Update
	// RetryAt is the time of the next try, or zero.
	RetryAt time.Time
	// Overtaken is set if the caller stopped waiting for the reply because
	// something more urgent is sent together with this notification. It is not
	// an error of the push service.
	Overtaken bool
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

// Service limits how many publishes to one push service are in flight. If the
// push service stops replying, Service admits only one publish at a time. When
// the push service replies again, the limit starts at one and doubles, so that
// pending publishes are not all sent at once. The zero Service has the default
// policy. A Service is not safe for simultaneous use.
type Service struct {
	policy *Policy
	// inFlight is the number of publishes in flight.
	inFlight int
	// window is the current limit for inFlight while the service works.
	window int
	// failures is the number of consecutive publishes that got no reply.
	failures int
	// probes is the number of tries since the service broke. A broken service
	// is tried with one publish at a time, at longer and longer intervals.
	probes int
	// probeAt is the time of the next try of a broken service.
	probeAt time.Time
}

// NewService returns a Service for a push service that is assumed to work.
func NewService(p *Policy) *Service {
	p = p.resolve()
	return &Service{policy: p, window: p.ServiceInFlight}
}

// ready initialises the zero Service.
func (s *Service) ready() {
	if s.policy == nil {
		*s = *NewService(nil)
	}
}

// Broken reports whether the service has stopped replying.
func (s *Service) Broken() bool {
	s.ready()
	return s.failures >= s.policy.BreakAfter
}

// InFlight returns the number of publishes that were admitted and have not
// ended.
func (s *Service) InFlight() int { return s.inFlight }

// Admit reports whether a publish may be sent now. If ok is true, the publish
// counts as in flight. If ok is false, call Admit again at the time retryAt. If
// retryAt is zero, call it again when a publish has ended.
func (s *Service) Admit(now time.Time) (ok bool, retryAt time.Time) {
	if s.Broken() {
		switch {
		case s.inFlight > 0:
			return false, time.Time{}
		case now.Before(s.probeAt):
			return false, s.probeAt
		}
	} else if s.inFlight >= s.window {
		return false, time.Time{}
	}
	s.inFlight++
	return true, time.Time{}
}

// AdmitCall reports whether a publish that announces a call
// ([Account.Pressing]) may be sent now. Calls have a separate limit of the same
// size. They are also sent to a broken service, because it may work again.
func (s *Service) AdmitCall() bool {
	s.ready()
	if s.inFlight >= 2*s.policy.ServiceInFlight {
		return false
	}
	s.inFlight++
	return true
}

// limit returns how many publishes may be in flight now.
func (s *Service) limit() int {
	if s.Broken() {
		return 1
	}
	return s.window
}

// Cancel takes back an admission for a publish that was not sent.
func (s *Service) Cancel() { s.inFlight-- }

// Done records the end of a publish. answered reports whether the service
// replied, even with an error.
func (s *Service) Done(now time.Time, answered bool) {
	s.ready()
	s.inFlight--
	if answered {
		if s.Broken() {
			s.window = 1
		}
		s.failures, s.probes = 0, 0
		if s.window < s.policy.ServiceInFlight {
			s.window++ // one more for each reply, so the window doubles with each round trip
		}
		return
	}
	s.failures++
	if s.Broken() && s.inFlight == 0 {
		// All publishes that were in flight when the service broke have ended.
		s.probeAt = now.Add(s.policy.ProbeEvery * time.Duration(min(1<<min(s.probes, 4), 10)))
		s.probes++
	}
}
