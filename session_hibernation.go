package push

import "time"

// This file hibernates and resumes sessions (XEP-0198, rule R5), and advises
// the host how long to keep them.

// hibernate marks the session as hibernated. If the session is bound to a
// registration and the host can extend it, hibernate advises the host to keep
// it for longer than normal. The arguments until and extendable are the fields
// of HibernationStart.
func (a *Account) hibernate(s *session, until time.Time, extendable bool, now time.Time,
	d *Decision) {
	s.markDisconnected(now)
	a.clearNotBefore()
	s.becomeHibernated(until)
	if !until.IsZero() && !extendable {
		return
	}
	if !a.loaded && s.bound == nil {
		s.state = sessionUndecided
		return
	}
	a.adviseExtension(s, now, &d.Effects)
}

// resume marks the session as connected. It drops the session's pending
// notifications, because the client now receives the stanzas in the session
// (rule R5). Some calls are an exception; see calls_repeat.go.
func (a *Account) resume(s *session, now time.Time, d *Decision) {
	s.becomeConnected()
	if r := a.deviceLoggedIn(s, &d.Effects); r != nil && s.claim == nil {
		s.claim = &r.Key
	}
	if s.bound == nil && s.claim != nil {
		if r := a.find(*s.claim); r != nil {
			a.bind(s, r, &d.Effects)
			d.addBound(r.Key, s, RuleBind, ReasonResumed)
		}
	}
	for _, r := range a.regs {
		r.drop(r.pace.takeSession(s, ReasonResumed), ReasonResumed, "", &d.Effects)
	}
	if s.bound != nil {
		a.deviceReturned(s.bound, now, &d.Effects)
	}
}

// Over returns a session that can no longer be resumed according to
// HibernationStart.Until. If there is no such session, next is the earliest
// time at which a session will end in this way, or zero. The caller should pass
// a SessionClose for the returned session to Handle.
func (a *Account) Over(now time.Time) (session string, next time.Time) {
	for _, s := range a.sessions {
		if s.resumableUntil == 0 {
			continue
		}
		if s.normalTimeout != 0 && !s.extended() {
			// The advice was withdrawn, so the normal timeout begins now.
			s.becomeHibernated(now.Add(s.normalTimeout))
		}
		at := s.resumableUntil.time()
		if !now.Before(at) {
			return s.id, at
		}
		next = earlier(next, at)
	}
	return "", next
}

// adviseExtension advises the host to keep a hibernated session for longer than
// normal. Usually a phone connects only after the user has seen a notification,
// and the session should last until then. Prosody's mod_cloud_notify and
// ejabberd's mod_push_keepalive do the same.
func (a *Account) adviseExtension(s *session, now time.Time, e *Effects) {
	if s.bound == nil || a.policy.MaxResume <= 0 {
		return
	}
	if s.bound.barred == ReasonServiceNotAllowed { // push cannot wake the device
		return
	}
	s.becomeExtended(now, a.policy)
	e.addAdvice(a.name, s, a.policy.MaxResume, ReasonAsleep)
}

// withdrawExtensionIfNotified is called after a session was hibernated. The
// advice to keep the session for longer is normally withdrawn when the next
// important notification is sent. If the device was already notified of all
// important stanzas that the session has not acknowledged, there may be no such
// notification. The advice is then withdrawn at once.
func (a *Account) withdrawExtensionIfNotified(id string, d *Decision) {
	if !d.alertedBefore {
		return
	}
	r := a.session(id).bound
	if r.pace.waitingClass() < ClassImportant && !r.pace.flightAlerts() {
		a.withdrawExtension(r, ReasonWoken, &d.Effects)
	}
}

// withdrawExtension withdraws the advice to keep the session bound to r for
// longer than normal.
//
// An alert (ReasonWoken) does not end the extension in two cases. If the
// session is in a room, the room would send no more messages after the session
// has ended (MongooseIM issue 3038). If the app shows alerts from the
// notification's content, it does not connect for them. Its contacts would then
// see it offline, and their clients would no longer offer to call it
// (snikket-ios issue 206).
func (a *Account) withdrawExtension(r *registration, reason Reason, e *Effects) {
	for _, s := range a.sessions {
		if s.bound != r {
			continue
		}
		staysExtended := reason == ReasonWoken && (s.inRoom || r.showsContent())
		if !staysExtended {
			a.endExtension(s, reason, e)
		}
	}
}

// showsContent reports whether r's client has asked for notifications that
// contain the encrypted message.
func (r *registration) showsContent() bool {
	if usesPush2(r.Wishes) {
		return wantsContent(r.Wishes)
	}
	return r.Wishes != nil && r.Wishes.Encryption != nil
}

// setInRoom records the host's statement whether the client is in a room.
func (s *session) setInRoom(f Fact) {
	if f != FactUnknown {
		s.inRoom = f == FactYes
	}
}

// isForOccupant reports whether a stanza of a session shows that its client is
// in a room. MIX and MUC Light write to the account, and need no session.
func (st *Stanza) isForOccupant(account string) bool {
	if st.isPrivate() {
		return true
	}
	isFromMIX := st.Details != nil && st.Details.Sender != ""
	return st.Type == MessageGroupchat && st.To != account && !isFromMIX
}

// addAdvice advises the host how long to keep the hibernated session s. If the
// timeout is zero, the host should keep it for its normal time.
func (e *Effects) addAdvice(account string, s *session, timeout time.Duration, reason Reason) {
	e.Advice = append(e.Advice, Advice{SessionID{account, s.id}, timeout, reason})
}
