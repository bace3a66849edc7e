package push

import (
	"slices"
	"time"
)

// This file decides when the log warns that a push service fails for everybody,
// for example because a key has expired. Single failures are no warnings.

const (
	// warnAfter is how long a service must fail before the first warning.
	warnAfter = 5 * time.Minute
	// warnEvery is the minimum time between two warnings.
	warnEvery = time.Hour
)

// An outageWarning counts the failures of a push service since its last
// success. Unlike Service, it also counts error replies.
type outageWarning struct {
	// accounts contains the accounts whose first tries have failed, but at most
	// Policy.BreakAfter.
	accounts []string
	// warnAt is the earliest time for the next warning.
	warnAt instant
}

// note records the reply to n, and reports whether to warn.
func (o *outageWarning) note(n *Notification, reply Reply, now instant, policy *Policy) bool {
	if reply.OK() || reply.isPartial() {
		o.accounts = nil
		return false
	}
	if !reply.mayBeOutage() {
		return false
	}
	if len(o.accounts) < policy.BreakAfter { // one bad device must not start the time
		o.warnAt = max(o.warnAt, now+instant(warnAfter))
	}
	// In a quiet hour, a working service may get only retries for bad devices.
	isNew := n.Try == 1 && !slices.Contains(o.accounts, n.Account)
	if isNew && len(o.accounts) < policy.BreakAfter {
		o.accounts = append(o.accounts, n.Account)
	}
	if len(o.accounts) < policy.BreakAfter || now < o.warnAt {
		return false
	}
	o.warnAt = now + instant(warnEvery)
	return true
}

// mayBeOutage reports whether a failure can be a sign of an outage.
func (r Reply) mayBeOutage() bool {
	if r.Failure == ErrUnsendable || r.Failure == ErrNoWayBack { // the cause is on this server
		return false
	}
	outcome := r.Classify()
	return outcome != OutcomeFatal && outcome != OutcomeTooBig
}
