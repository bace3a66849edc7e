package partition

import (
	"slices"

	"github.com/xmpp-push/push"
)

// This file announces the sessions of a node that is behind.
//
// Such a node may have missed the first registration of an account, so the log
// may need a session that begins meanwhile. But each node is behind when it
// starts, and the log would have to follow all sessions of that time until they
// end. So the node announces such a session only if it gets an alert, or if the
// registration arrives, before the node has caught up.
//
// Limit: If the node has missed the registration, the log takes that session for
// its device's newest one. The device may have a newer session on another node,
// or may have moved this one there. Its queue on that node can then notify
// nobody until the next login.
//
// Limit: If an announced session without push moves away, and the host raises no
// SessionClose, the log keeps the session until this node stops.
//
// Limit: Until the node knows a registration, the session's plain stanzas wake
// nobody. The log also lacks what only the registration asks for: the XML of
// stanzas, and mentions of a nickname that differs from the host's.

// noteBegin is called when a session begins on this node.
func (l *Local) noteBegin(id push.SessionID, behind bool) {
	if behind && !l.Registered(id.Account) {
		l.beganBehind[id] = true
	}
}

// NoteEnable is called when this node learns of an enable before its client has
// the answer. The account's sessions are older than that, and must not take the
// registration.
func (l *Local) NoteEnable(account string) {
	for _, s := range l.sessions[account] {
		delete(l.beganBehind, push.SessionID{Account: account, ID: s.id})
	}
}

// CaughtUp is called when this node is not behind. All registrations that
// arrive later are newer than the present sessions.
func (l *Local) CaughtUp() {
	if len(l.beganBehind) > 0 { // clear would keep the memory
		l.beganBehind = make(map[push.SessionID]bool)
	}
}

// Overlooked returns the events that announce the sessions which the log lacks
// because this node has missed their account's registrations. It must be called
// after Register.
func (l *Local) Overlooked(account string) (list []push.Event) {
	if !l.Registered(account) {
		return nil
	}
	for _, s := range l.sessions[account] {
		if l.beganBehind[push.SessionID{Account: account, ID: s.id}] {
			list = append(list, s.announceOverlooked(account)...)
		}
	}
	return list
}

// announceOverlooked is like announce for a session that may be newer than its
// registration. The log has not got its HibernationStart either.
func (s *localSession) announceOverlooked(account string) []push.Event {
	if s.announced {
		return nil
	}
	return s.appendUnadvised(s.announce(account, false), account)
}

// hasNewAlert reports whether an event of a session has a stanza that can alert
// the user. A restored stanza does not count, because a restart restores the
// queues of the sessions without push too.
func hasNewAlert(ev push.Event) bool {
	isAlert := func(st push.Stanza) bool { return st.Class > push.ClassPlain }
	switch ev := ev.(type) {
	case push.StanzaQueued:
		return !ev.Restored && isAlert(ev.Stanza)
	case push.HibernationStart:
		return !ev.Restored && slices.ContainsFunc(ev.Stanzas, isAlert)
	case push.AckDelayed:
		return slices.ContainsFunc(ev.Stanzas, isAlert)
	default:
		return false
	}
}
