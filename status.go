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
		ss := SessionStatus{ID: s.id, Client: s.clientID(), Resource: s.deviceResource(),
			Hibernated: s.hibernated(), Extended: s.extended(), Away: s.away, DoNotDisturb: s.dnd}
		if s.bound != nil {
			ss.Bound, ss.IsBound = s.bound.Key, true
		} else if s.claim != nil {
			ss.Bound, ss.Superseded = *s.claim, true
		}
		st.Sessions = append(st.Sessions, ss)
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
		Registration: r.Registration, Unread: int(r.unread), InFlight: p.inFlight(), Tries: int(p.tries),
	}
	st.Options = cloneFields(r.Options)
	if f := r.failure; f != nil {
		st.LastError, st.ErrorSince, st.DeviceProblem = f.reply, f.since, f.deviceProblem
	}
	for i := range p.waiting {
		st.Waiting += p.waiting[i].total()
		st.Since = earlier(st.Since, p.waiting[i].firstArrival().time())
	}
	if len(p.waiting) > 0 {
		// If the user does not want to be disturbed, the end of that is
		// unknown. The next try is then the time at which the stanzas expire.
		st.NextTry = earlier(p.readyAt(a.delayedUntil(r)), lastExpiry(p.waiting, a.policy))
	}
	if p.inFlight() {
		st.Sent = p.lastPublish.time()
		st.Tries = max(st.Tries-1, 0)
		for i := range p.flight {
			st.Since = earlier(st.Since, p.flight[i].firstArrival().time())
		}
	}
	return st
}
