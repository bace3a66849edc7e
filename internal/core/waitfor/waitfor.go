// Package waitfor names what a notification can wait for. The code that delays
// a notification records the cause, and the inspector puts it into words.
package waitfor

// A Cause is a reason to wait, or a set of such reasons. It is never stored.
type Cause uint16

const (
	Stanzas      Cause = 1 << iota // further stanzas may follow
	Reply                          // the publish in flight may still get its reply
	Pause                          // the device has just been notified
	Outage                         // the push service answers nobody
	Retry                          // a publish has failed
	Turn                           // the push service has no free slot
	Host                           // the host has set Notification.NotBefore
	Reconnect                      // the user's clients may connect after a restart
	Fetch                          // the device is fetching the stanzas by itself
	Grace                          // the user was recently active on another device
	DoNotDisturb                   // the user does not want to be disturbed
	Repair                         // a fault of the push service has disabled the device
	Takeover                       // another process may have alerted the user
)

const (
	// Quiet causes keep an alert from a user who does not need it now, or
	// cannot get it.
	Quiet = Host | Reconnect | Fetch | Grace | DoNotDisturb | Repair | Takeover
	// Wanted causes are intended, so they do not make a notification late.
	Wanted = Stanzas | Pause | Quiet
)

// First returns the cause in c that is declared first, or zero if c is empty.
func (c Cause) First() Cause { return c & -c }
