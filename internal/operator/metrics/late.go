package metrics

import (
	"time"

	"github.com/xmpp-push/push"
)

// This file decides which pending notifications count as waiting. The metrics,
// their alerts and the inspector use it, so that they agree.

// LateAfter is how long a notification may be due before it counts as waiting.
// Most notifications are accepted much sooner.
const LateAfter = 10 * time.Second

// IsLate reports whether the pending notification of a registration counts as
// waiting: it has failed once, or it has been due for the time LateAfter. A
// notification that is delayed on purpose does not count.
func IsLate(r *push.RegistrationStatus, now time.Time) bool {
	if r.Due.IsZero() || r.Due.After(now) {
		return false
	}
	return r.Tries > 0 || now.Sub(r.Due) >= LateAfter
}
