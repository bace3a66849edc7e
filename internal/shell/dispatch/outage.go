package dispatch

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/sendqueue"
)

// This file decides when the Source warns that a push service fails for
// everybody, for example because a key has expired. Single failures cause no
// warning.

const (
	// warnAfter is how long a service must fail before the first warning.
	warnAfter = 5 * time.Minute
	// warnEvery is the minimum time between two warnings.
	warnEvery = time.Hour
)

// An outageWarning counts the failures of a push service since its last
// success. Unlike the queue's gate, it also counts error replies.
type outageWarning struct {
	// accounts contains the accounts whose first tries have failed, but at most
	// Limits.BreakAfter.
	accounts []string
	// warnAt is the earliest time for the next warning.
	warnAt unixtime.Instant
}

// note records the end of an attempt, and reports whether to warn.
func (o *outageWarning) note(a *Attempt, e Ending, now unixtime.Instant) bool {
	if e.Result == sendqueue.Accepted || e.IsPartial {
		o.accounts = nil
		return false
	}
	if !e.MayBeOutage {
		return false
	}
	enough := a.s.limits.BreakAfter
	if len(o.accounts) < enough { // one bad device must not start the time
		o.warnAt = max(o.warnAt, now+unixtime.Instant(warnAfter))
	}
	// In a quiet hour, a working service may get only retries for bad devices.
	isNew := a.isFirstTry && !slices.Contains(o.accounts, a.publish.Account)
	if isNew && len(o.accounts) < enough {
		o.accounts = append(o.accounts, a.publish.Account)
	}
	if len(o.accounts) < enough || now < o.warnAt {
		return false
	}
	o.warnAt = now + unixtime.Instant(warnEvery)
	return true
}
