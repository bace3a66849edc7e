package push

import (
	"time"

	"github.com/xmpp-push/push/internal/base/detail"
)

// This file says what a registration still gets after errors have disabled it
// (rule R12, XEP-0357 §7.1). The method planOf gives its state and its next
// try, and kindOfTry applies them to a publish.

// A tryState follows from a registration's Health, the Policy and the time. It
// is never stored.
//
//	            a fault of the service                       a login
//	stateEnabled -+-----------------> stateAwaitsRepair -+-> stateDeviceBack
//	              |                      | after 30 days |
//	              | other errors         v               |
//	              +-----------------> stateGivenUp ------+
//	              | any, with RetryDisabled              |
//	              +-----------------> stateResting ------+
//
// A success, a request to enable push, or a revival leads back to stateEnabled.
// A try that gets an error leads to the middle column again, and a dead token
// ends the wait for a repair; see countError.
//
//	state              an alert          a call or its end  a repeat
//	stateEnabled       is sent           is sent            is sent
//	stateAwaitsRepair  waits for a try   is sent            is sent within a try
//	stateGivenUp       is dropped        is dropped         is dropped
//	stateResting       needs a due try   needs a due try    is sent
//	stateDeviceBack    is the one try    is the one try     is sent
//
// A repeat follows a failed publish, and uses up no further try.
type tryState uint8

const (
	stateEnabled tryState = iota
	// stateAwaitsRepair means that the device probably still exists, and that
	// nothing else would wake it after the repair of its push service.
	stateAwaitsRepair
	stateGivenUp
	stateResting
	stateDeviceBack
)

// maxRepairTime is how long a disabled registration can await a repair.
const maxRepairTime = 30 * 24 * time.Hour

// A tryPlan says when a registration is tried.
type tryPlan struct {
	state    tryState
	nextTry  time.Time // zero if it is enabled, or if no try is planned
	isPaused bool      // it is disabled, and no try is due
}

// planOf returns the state of r at the time now, and its next try.
func (a *accountState) planOf(r *registration, now time.Time) tryPlan {
	if !r.isDisabled() {
		return tryPlan{state: stateEnabled}
	}
	h := r.health()
	last := laterOf(h.Disabled, r.retriedAt.Time())
	switch {
	case !r.isOff():
		return tryPlan{state: stateDeviceBack, nextTry: h.Disabled}
	case a.policy.RetryDisabled > 0:
		next := last.Add(a.policy.RetryDisabled)
		return tryPlan{state: stateResting, nextTry: next, isPaused: now.Before(next)}
	case !isServiceFault(h.Cause), now.Sub(h.Disabled) >= maxRepairTime:
		return tryPlan{state: stateGivenUp, isPaused: true}
	}
	next := laterOf(last.Add(countEvery), a.nextRepairTry(h))
	if next.Sub(h.Disabled) >= maxRepairTime { // only calls are still tried
		return tryPlan{state: stateAwaitsRepair, isPaused: true}
	}
	return tryPlan{state: stateAwaitsRepair, nextTry: next, isPaused: now.Before(next)}
}

// laterOf returns the later of two times.
func laterOf(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// nextRepairTry returns the earliest time for the next try of a registration
// that awaits a repair. Each counted error uses up countEvery, and those after
// the disabling use up ten minutes more than the one before. So a dead token
// costs about 90 tries, apart from calls. The result depends only on what the
// Store has, because the account can leave memory between two tries.
func (a *accountState) nextRepairTry(h Health) time.Time {
	const maxCount = 10_000 // far beyond maxRepairTime, and no overflow
	counted := min(h.Errors, maxCount)
	tries := max(counted-a.maxErrors(h), 0)
	growth := time.Duration(tries*tries) * 5 * time.Minute
	return h.Failing.Add(time.Duration(counted)*countEvery + growth)
}

// nextRepair returns the time for which the alerts of r wait, or zero if r does
// not await a repair. That time precedes stateGivenUp, so it needs no clock.
func (a *accountState) nextRepair(r *registration) time.Time {
	if plan := a.planOf(r, r.health().Disabled); plan.state == stateAwaitsRepair {
		return plan.nextTry
	}
	return time.Time{}
}

// A tryKind says what a publish means for the tries of its registration.
type tryKind uint8

const (
	tryUsual     tryKind = iota // the registration is enabled, or a try is repeated
	tryNew                      // the publish uses up a try
	tryInPause                  // it lies between two tries, and puts off no waiting alert
	tryForbidden                // nothing must be sent
)

// kindOfTry returns the kind of the next publish of r, by the table above.
func (a *accountState) kindOfTry(r *registration, now time.Time) tryKind {
	switch plan := a.planOf(r, now); {
	case plan.state == stateGivenUp:
		return tryForbidden
	case plan.state == stateEnabled, r.pace.HasTried():
		return tryUsual
	case plan.state == stateDeviceBack && r.pace.Publish(now).Try > 0:
		return tryUsual
	case plan.state == stateResting && r.pace.Publish(now).Try > 0:
		return tryInPause // as before the operator has set RetryDisabled
	case !plan.isPaused:
		return tryNew
	case plan.state == stateAwaitsRepair && r.pace.Waiting().HasCall():
		return tryInPause
	}
	return tryForbidden
}

// isDisabled reports whether errors have disabled the registration. That is so
// in all states but stateEnabled.
func (r *registration) isDisabled() bool {
	return r.rare != nil && !r.rare.health.Disabled.IsZero()
}

// isOff reports whether the registration is in the diagram's middle column: it
// is disabled, and its device has not logged in since then.
func (r *registration) isOff() bool {
	return r.isDisabled() && !detail.IsDeviceBack(r.rare.health.Cause)
}

// disabledBy returns the condition of the error that has disabled r, or "".
func (r *registration) disabledBy() string {
	if !r.isDisabled() {
		return ""
	}
	return detail.Condition(r.health().Cause)
}

// allowTryAtLogin is called when the client of s has logged in or resumed. If
// the latest registration of the device is disabled, allowTryAtLogin allows it
// one more try (rule R12) and returns it. The login shows that the app is still
// there, and Siskin and Snikket do not enable push again
// (PushEventHandler.swift).
//
// An imported registration may not name its device. Any client without a
// registration can be that device, so its login allows a try too. Such a
// registration is not returned, because s must not be bound to it on a guess.
func (a *accountState) allowTryAtLogin(s *session, now time.Time, e *Effects) *registration {
	r := a.latestRegistration(s, true)
	if r == nil && s.claim == nil {
		for _, o := range a.regs {
			if o.Client == "" && o.isOff() {
				o.allowOneTry(e)
			}
		}
	}
	if r == nil || !r.isOff() {
		return nil
	}
	r.pace.BeginFetch(now, a.userOf(r)) // an alert may wait for the next try
	r.allowOneTry(e)
	return r
}

// allowOneTry lets the next notification of a disabled registration be sent.
func (r *registration) allowOneTry(e *Effects) {
	e.addChange(r.Key, ChangeUpdated, ReasonDeviceBack, r.health().Cause)
	r.rare.health.Cause += detail.DeviceBack
}
