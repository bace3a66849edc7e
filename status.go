package push

import (
	"time"
)

// This file reports the state of an Account.

// AccountStatus is the state of an account.
type AccountStatus struct {
	Account       string
	Registrations []RegistrationStatus
	Sessions      []SessionStatus
	// Deferred is the number of events that wait for the account's
	// registrations to be read.
	Deferred int
}

// RegistrationStatus is a registration with its pending notification.
type RegistrationStatus struct {
	Registration
	// Unread is the current value of message-count.
	Unread int
	// Waiting is the number of stanzas that wait to be sent.
	Waiting int
	// NextTry is when these stanzas may be sent. It is zero if no stanza waits.
	NextTry time.Time
	// InFlight is set while a publish has no reply.
	InFlight bool
	// Since is when the oldest pending stanza arrived, or zero if no stanza is
	// pending. Stanzas in flight count as pending.
	Since time.Time
	// Due is when the pending notification should be sent, or should have been.
	// It is the end of the last delay that was wanted, or else Since. A delay
	// is wanted if the user is active elsewhere or does not want to be
	// disturbed, or if the host (Notification.NotBefore) or the policy asks for
	// it. While such a delay lasts, Due is in the future. Retries and queues do
	// not change Due. It is zero if nothing is pending. Snapshots do not keep
	// Due (see Notification.Due).
	Due time.Time
	// Sent is when the publish in flight was sent. It is zero if no publish is
	// in flight.
	Sent time.Time
	// Tries is the number of failed publishes of the pending notification.
	Tries int
	// LastError is the latest error reply since the last success, or zero. Only
	// an Engine sets it, and remembers it while the account is in memory.
	LastError Reply
	// ErrorSince is when the push service first replied with the type and
	// condition of LastError.
	ErrorSince time.Time
	// DeviceProblem reports whether LastError has had the type wait for at
	// least two hours, while the service accepted publishes for other devices.
	DeviceProblem bool
}

// SessionStatus is the state of a session.
type SessionStatus struct {
	ID, Client string
	// Resource is the resource of its JID, if known.
	Resource string
	// Bound is the registration of the session's device. If IsBound is set, the
	// session is bound to this registration. If Superseded is set, the session
	// is not bound to it, because a newer session is, or because the
	// registrations have not been read.
	Bound      Key
	IsBound    bool
	Superseded bool
	Hibernated bool
	// Extended is set if the host was advised to keep the session resumable for
	// longer than usual.
	Extended bool
	// Away is set if its presence says that the user is away.
	Away bool
	// DoNotDisturb is set if its presence says that the user does not want to
	// be disturbed.
	DoNotDisturb bool
}

// Device identifies the session's device in the same way as
// [Registration.Client].
func (s SessionStatus) Device() string {
	if s.Client != "" || s.Resource == "" {
		return s.Client
	}
	return "/" + s.Resource
}

// Status returns the state of the account at now.
func (a *Account) Status(now time.Time) AccountStatus {
	st := AccountStatus{Account: a.name}
	for _, r := range a.regs {
		st.Registrations = append(st.Registrations, a.status(r))
	}
	for _, s := range a.sessions {
		st.Sessions = append(st.Sessions, s.status())
	}
	return st
}

// status returns the state of the session.
func (s *session) status() SessionStatus {
	st := SessionStatus{
		ID:           s.id,
		Client:       s.clientID(),
		Resource:     s.deviceResource(),
		Hibernated:   s.hibernated(),
		Extended:     s.extended(),
		Away:         s.away,
		DoNotDisturb: s.dnd,
	}
	if s.bound != nil {
		st.Bound = s.bound.Key
		st.IsBound = true
	} else if s.claim != nil {
		st.Bound = *s.claim
		st.Superseded = true
	}
	return st
}

// Waiting returns the registrations with a notification that is waiting or in
// flight.
func (a *Account) Waiting() (rs []RegistrationStatus) {
	for _, r := range a.regs {
		if r.pace.pending() {
			rs = append(rs, a.status(r))
		}
	}
	return rs
}

// status returns the state of r and its pending notification.
func (a *Account) status(r *registration) RegistrationStatus {
	p := &r.pace
	st := RegistrationStatus{
		Registration: r.Registration,
		Unread:       int(r.unread),
		InFlight:     p.inFlight(),
		Since:        earlier(firstArrival(p.waiting).time(), firstArrival(p.flight).time()),
		Tries:        int(p.tries),
	}
	st.Options = cloneFields(r.Options)
	if f := r.failure; f != nil {
		st.LastError = f.reply
		st.ErrorSince = f.since
		st.DeviceProblem = f.deviceProblem
	}
	for i := range p.waiting {
		st.Waiting += p.waiting[i].total()
	}
	if len(p.waiting) > 0 {
		// If the user does not want to be disturbed, the end of that is
		// unknown. The time at which the stanzas expire is used instead.
		expiry := lastExpiry(p.waiting, a.policy)
		st.NextTry = earlier(p.readyAt(a.delayedUntil(r)), expiry)
		st.Due = earlier(p.waitingDue().time(), expiry)
	}
	if len(p.flight) > 0 {
		st.Due = p.flightDue().time()
	}
	if p.inFlight() {
		st.Sent = p.lastPublish.time()
		st.Tries = max(st.Tries-1, 0)
	}
	return st
}
