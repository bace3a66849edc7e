package pushhost

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file finds the messages that a session never gets.
//
// The Engine does not notify a device of a message if the device has a session,
// because it expects the session to get the message. But a session gets nothing
// before it has sent presence (RFC 6121 §8.5.2), and it can end before the
// delivery. So each session remembers the message until its copy reaches
// ToClient. Otherwise the message counts as not acknowledged.
//
// account.mu must be held for the methods in this file.

// missed is a message that a session has not got yet.
type missed struct {
	push.Stanza
	message *message
	// due is when the device is notified. If zero, it is notified when the
	// connection ends.
	due time.Duration
	// asleep is set if the session was disconnected at the time of the message.
	asleep bool
}

// maxMissed limits Session.missed. Beyond it, the oldest are forgotten.
const maxMissed = 64

// expect records that the session should get a message that the Engine is
// notified of.
func (s *Session) expect(m *message, st *push.Stanza, now time.Duration) {
	// A call rings on all devices anyway.
	if st.Class != push.ClassImportant || st.History || st.NoStore || m.sentTo.has(s.tag) {
		return
	}
	a, due := s.account, time.Duration(0)
	switch _, inRoom := s.rooms[addr.Bare(st.From)]; {
	// The Engine notifies after two seconds, unless it mistakes the message for
	// an equal one; see push.Account.Overdue.
	case s.disconnected:
		due = now + maxMessageDelay + time.Second
	case inRoom: // servers hold such messages back for inactive clients (XEP-0352)
	case a.host.ackTimeout() > 0:
		due = now + a.host.ackTimeout()
	}
	if len(s.missed) == maxMissed {
		s.missed[0] = missed{}
		s.missed = s.missed[1:]
	}
	s.missed = append(s.missed, missed{*st, m, due, s.disconnected})
	a.isDue(due, now)
}

// delivered is called with a copy for the session. If the session expects it,
// delivered returns its message.
func (s *Session) delivered(st *push.Stanza) *message {
	i := slices.IndexFunc(s.missed, func(o missed) bool { return o.ID == st.ID })
	if i < 0 && !st.Archived && len(s.missed) > 0 { // the server has not added the ID
		i = slices.IndexFunc(s.missed, func(o missed) bool {
			return o.From == st.From && o.MessageID == st.MessageID && o.Body == st.Body && o.Content == st.Content
		})
	}
	if i < 0 {
		return nil
	}
	m := s.missed[i].message
	s.missed = slices.Delete(s.missed, i, i+1)
	if len(s.missed) == 0 && cap(s.missed) > 1 { // a burst must not keep its memory
		s.missed = nil
	}
	return m
}

// fetched is called with a message to the client that is not new. If it is the
// result of an archive query (XEP-0313 §4.2), the session has got that message.
func (s *Session) fetched(text string) {
	if len(s.missed) == 0 {
		return
	}
	if r := stanzaxml.Parse([]byte(text)); r.Open() {
		for range r.Named("urn:xmpp:mam:2", "result") {
			id := r.SharedAttr("id")
			s.missed = slices.DeleteFunc(s.missed, func(o missed) bool { return o.hasID(id) })
		}
	}
}

// hasID reports whether a client can refer to the message by id.
func (m *missed) hasID(id string) bool {
	return id != "" && (m.ID == id || m.MessageID == id || m.Details != nil && m.Details.RoomID == id)
}

// read is called when the user has read a chat, as in [push.Displayed]. No
// device needs these messages any more.
func (a *accountState) read(chat, upTo string) {
	for _, s := range a.sessions {
		inChat := func(o missed) bool { return o.Chat(a.jid) == addr.Bare(chat) }
		n := len(s.missed)
		if upTo != "" {
			n = 1 + slices.IndexFunc(s.missed, func(o missed) bool { return inChat(o) && o.hasID(upTo) })
		}
		s.missed = slices.DeleteFunc(s.missed, func(o missed) bool { n--; return n >= 0 && inChat(o) })
	}
}

// retract is called with a message that may take an earlier one back
// (XEP-0424).
func (a *accountState) retract(st *push.Stanza) {
	for _, s := range a.sessions {
		if st.Content == push.ContentRetraction && st.Details != nil {
			s.missed = slices.DeleteFunc(s.missed, func(o missed) bool {
				return o.hasID(st.Details.Target) && addr.Bare(o.From) == addr.Bare(st.From) &&
					(o.Type != push.MessageGroupchat || o.From == st.From)
			})
		}
	}
}

// checkMissed notifies the device of the messages whose time has come.
func (s *Session) checkMissed(now time.Duration) {
	var stanzas []push.Stanza
	s.missed = slices.DeleteFunc(s.missed, func(o missed) bool {
		due := s.account.isDue(o.due, now)
		if due {
			s.check.notQueued(&o, now)
			stanzas = append(stanzas, o.Stanza)
		}
		return due
	})
	s.reportMissed(stanzas)
}

// forgetNotified is called when the session is resumed. It removes the messages
// that the Engine has notified the device of. They could now notify again.
func (s *Session) forgetNotified(now time.Duration) {
	s.missed = slices.DeleteFunc(s.missed, func(o missed) bool { return o.asleep && !o.message.isFresh(now) })
}

// takeMissed is called when the connection ends. It returns the messages that
// the device must now be notified of.
func (s *Session) takeMissed() (stanzas []push.Stanza) {
	for _, o := range s.missed {
		s.check.notQueued(&o, s.account.host.now())
		stanzas = append(stanzas, o.Stanza)
	}
	s.missed = nil
	return stanzas
}

// reportMissed raises an event for the result of takeMissed.
func (s *Session) reportMissed(stanzas []push.Stanza) {
	if ev := s.ackDelayed(stanzas); ev != nil {
		s.account.raise(ev)
	}
}
