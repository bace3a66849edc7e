package pace

import (
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/wishes"
)

// This file contains what the caller tells a Pacer about the world.

// A Class says what a stanza does on the device. A notification has the highest
// class of its stanzas.
type Class uint8

// These are the classes.
const (
	Plain     Class = iota // a silent wake-up
	Important              // an alert
	Urgent                 // a call; when it expires, it becomes an alert
)

// A Reason is the caller's code for why a stanza is not sent. A Pacer only keeps
// it until the stanza leaves. Zero is no reason.
type Reason uint8

// Settings are the operator's choices. They are the same for all devices.
type Settings struct {
	// Expire is the age at which the stanzas of each class are dropped.
	Expire [Urgent + 1]time.Duration
	// Delay is the longest time for which a retry waits for further stanzas.
	Delay time.Duration
	// The wait after a failure doubles from RetryMin to RetryMax. If SlowsDown
	// is set, a long outage lengthens it further.
	RetryMin, RetryMax time.Duration
	SlowsDown          bool
	// These say whether a notification may show a sender, a body, and a fixed
	// text in place of the body.
	ShowsSender, ShowsBody, ShowsStandIn bool
	// MaxStanzas is the number of one session's newest stanzas whose IDs are
	// sure to be kept. Older stanzas still count, but Withdraw may miss them.
	MaxStanzas int
}

// A Device describes the receiver of a Pacer's publishes.
type Device struct {
	// These only seed the function jitter, so that devices which have failed
	// together are not tried again together.
	Account, Service, Node string
	// Interval is the shortest time between two publishes.
	Interval time.Duration
	// UsesFpush is set if the push service is fpush, which can block the device
	// after any error; see the outcome ServiceBlock.
	UsesFpush bool
	// IsNearlyDisabled is set if one more error could disable the device.
	IsNearlyDisabled bool
}

// FpushInterval is the time in which the push service fpush passes one push to
// a device. It holds a second publish and its reply back until that time has
// passed, and drops further ones (fpush-ratelimit, src/token_ratelimit.rs and
// src/config.rs).
const FpushInterval = 20 * time.Second

// A User describes what the device's user is doing now.
type User struct {
	// DoNotDisturb is set if she wants no alerts on this device.
	DoNotDisturb bool
	// IsConnected is set if this device has a connection.
	IsConnected bool
	// LastActive is when she was last active on another device, or zero.
	LastActive unixtime.Seconds
	// MaxGrace is the longest time for which that activity may hold an alert
	// back, unless Push2 asks for more.
	MaxGrace time.Duration
	// NextRepair is the time of the next try if a fault of the push service has
	// disabled this device, or zero.
	NextRepair unixtime.Instant
	// Push2 has the grace periods that her client has chosen with Push 2.0, or
	// is nil.
	Push2 *wishes.Push2
	// HeldUntil is how long the caller waits to learn whether another process has
	// alerted her of the waiting stanzas, or zero. Even a call waits for that.
	HeldUntil unixtime.Instant
}

// A Pacer's state has these smaller forms of a time.
type (
	instant     = unixtime.Instant
	unixSeconds = unixtime.Seconds
)

func toInstant(t time.Time) instant     { return unixtime.ToInstant(t) }
func toSeconds(t time.Time) unixSeconds { return unixtime.ToSeconds(t) }
