package push

import (
	"time"

	"github.com/xmpp-push/push/internal/enum"
)

// This file classifies the reply of a push service.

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
	// Detail is the text of an error reply. If there was no reply, it is the
	// text of the Publisher's error. Both are shortened, and contain no secrets
	// or messages of the notification. Detail is for logs and Observers only.
	Detail string
	// Failure says why the reply is missing. It is zero unless Missing is set
	// and the Publisher has named the cause.
	Failure Failure
}

// A Failure is an error with which a Publisher says why a publish has no reply.
// The Publisher wraps it in an error that describes the cause for the operator:
//
//	return fmt.Errorf("%w: %w", push.ErrNotReached, err)
//
// An error without a Failure means that the publish may have been sent, and
// that the push service did not answer. If an error wraps several Failures, the
// first one counts.
type Failure uint8

const (
	// ErrNotReached means that the push service could not be reached, so that
	// the publish was not sent.
	ErrNotReached Failure = iota + 1
	// ErrUnsendable means that the publish was not sent for a cause that has
	// nothing to do with the push service. For example, the publish is too
	// large, or its account has reached a limit. The publish is repeated, but
	// the failure does not count against the service.
	ErrUnsendable
	// ErrNoWayBack means that the publish was sent, but that the push service
	// evidently cannot deliver replies to this server. The device has probably
	// been notified, so the publish is repeated at most twice. The failure does
	// not count against the service.
	ErrNoWayBack
)

var failures = []string{"", "not-reached", "unsendable", "no-way-back"}

// Error returns a few words that can begin a longer description.
func (f Failure) Error() string {
	switch f {
	case ErrNotReached:
		return "not reached"
	case ErrUnsendable:
		return "cannot be sent"
	case ErrNoWayBack:
		return "no way back"
	}
	return "no answer"
}

// MarshalText returns the token of f, such as "not-reached". The token of the
// zero Failure is empty.
func (f Failure) MarshalText() ([]byte, error) {
	return []byte(enum.Token("failure", failures, f)), nil
}

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (f *Failure) UnmarshalText(text []byte) error {
	return enum.Read("failure", failures, f, text)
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

var outcomes = []string{
	"accepted", "transient", "fatal", "refused", "failed", "too-big", "dropped", "postponed",
}

// String returns the outcome's token.
func (o Outcome) String() string { return enum.Token("outcome", outcomes, o) }

// MarshalText returns the same token as String.
func (o Outcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (o *Outcome) UnmarshalText(text []byte) error {
	return enum.Read("outcome", outcomes, o, text)
}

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

// Answered reports whether the push service replied.
func (r Reply) Answered() bool {
	switch r.Condition {
	case "remote-server-timeout", "remote-server-not-found":
		return false // a server on the way has replied in place of the service
	}
	return !r.Missing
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
	// DeviceProblem is the new value of RegistrationStatus.DeviceProblem. Only
	// an Engine sets it.
	DeviceProblem bool
}
