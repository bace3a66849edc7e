package main

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/element"
)

// This file delivers messages to accounts. If an account has no session for a
// message, the message is stored offline (XEP-0160).

// message is a message to or from an account. Several sessions can hold a copy.
// The account's mutex guards it.
type message struct {
	// id identifies the message within the account. It is also the message's ID
	// in the archive.
	id string
	// el is the message as an element. It is nil for offline messages, because
	// it takes several times as much memory as xml.
	el *element.Element
	// xml is the XML text of the message. It is nil unless the message is
	// offline or being delivered.
	xml []byte
	// at is the time at which the server received the message.
	at time.Time
	// unackedCopies is the number of sessions that have not acknowledged their
	// copy.
	unackedCopies int
	// reached contains the sessions that have got a copy.
	reached []*session
	// acked is set if a session has acknowledged its copy.
	acked bool
	// archived is set if the message was put into the archive, where clients
	// can fetch it; see inArchive.
	archived bool
	// side is the part of the archive that has the message, or nil.
	side *side
	// offline is set if the message is in offline storage.
	offline bool
	// claim is the entry of an offline message in the account's backlog.
	claim claim
	// n is the number of the message in the database. It is 0 if the message is
	// not there.
	n int64
}

// document returns the message as XML, for the database and for package push.
func (m *message) document() []byte {
	if m.xml != nil {
		return m.xml
	}
	return m.el.AppendAlone(nil)
}

// compact frees memory that is not needed after the delivery of a message.
func (m *message) compact() {
	if !m.offline {
		m.xml = nil
		return
	}
	m.xml = m.document()
	m.el = nil
}

// addReached records that a session gets a copy of the message.
func (m *message) addReached(x *session) {
	m.reached = slices.DeleteFunc(m.reached, func(o *session) bool { return o.ended })
	m.reached = append(m.reached, x)
}

// saveMessage writes a message to the database, or updates it there.
func (a *account) saveMessage(m *message) {
	if m.n != 0 {
		a.srv.db.Do("UPDATE message SET offline = ?, taken = ? WHERE n = ?",
			m.offline, m.acked, m.n)
		return
	}
	m.n = a.srv.messages.Add(1)
	peer := a.peerOf(m)
	xml := m.document()
	m.archived = m.archived && m.side == nil // a message that has left the archive stays out
	a.srv.db.Do(`INSERT INTO message (n, account, id, peer, at, xml, archived, offline, taken)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)`,
		m.n, a.jid, m.id, peer, m.at.UnixMilli(), xml, m.archived, m.offline, m.acked)
	if m.archived {
		a.enforceQuota(m, peer, len(xml))
	}
}

// markAcked records that a session has acknowledged a message.
func (a *account) markAcked(m *message) {
	m.acked = true
	if m.n != 0 && m.unackedCopies > 0 {
		a.saveMessage(m) // if the other sessions end, the message need not be delivered elsewhere
	}
	a.releaseMessage(m)
}

// releaseMessage removes a message from the database if it is no longer needed
// there.
func (a *account) releaseMessage(m *message) {
	if m.n != 0 && !m.inArchive() && !m.offline && m.unackedCopies == 0 {
		a.srv.db.Do("DELETE FROM message WHERE n = ?", m.n)
		m.n = 0
	}
}

// mustStoreOffline reports whether to store a message offline, because there is
// no session for it.
func (a *account) mustStoreOffline(m *message, sessions []*session) bool {
	if len(sessions) > 0 || m.el.Child(nsHints, "no-store") != nil {
		return false
	}
	return !a.srv.cluster.hasSessionElsewhere(a.jid)
}

// deliver sends a message to sessions, or stores the message offline if there
// are none. If the message is older than a second, deliver adds the time at
// which it arrived.
func (a *account) deliver(m *message, sessions []*session) {
	el := m.el
	if time.Since(m.at) > time.Second && el.Child("urn:xmpp:delay", "delay") == nil {
		el = el.Copy().Add(element.Delay(a.srv.domain, m.at))
	}
	for _, x := range sessions {
		x.send(outgoing{el: el, id: m.id, msg: m})
	}
	if !m.offline {
		if !a.mustStoreOffline(m, sessions) {
			a.releaseMessage(m)
			return
		}
		m.offline = true
		a.saveMessage(m)
	}
	a.addOffline(m)
	a.srv.push.Offline(a.jid, a.pushElement(m.document()))
}

// addOffline adds a message to the list of offline messages.
func (a *account) addOffline(m *message) {
	m.claim = a.srv.claim(m.el.Get("from"), m.el)
	a.backlog.add(m.claim)
	a.offline = append(a.offline, m)
}

// removeOffline records that a message is no longer in offline storage.
func (a *account) removeOffline(m *message) {
	m.offline = false
	a.backlog.remove(m.claim)
	a.saveMessage(m)
}

// deliverOffline sends the account's offline messages to the session, and
// the messages that older sessions have not acknowledged.
func (x *session) deliverOffline() {
	a := x.acct
	if x.ended { // while its presence was on the way
		return
	}
	x.inherit()
	ms := a.offline
	a.offline = nil
	for _, m := range ms {
		a.removeOffline(m)
		if x.usesArchive && m.inArchive() { // the client should not get it twice
			a.markAcked(m)
			continue
		}
		el, err := element.Parse(m.xml)
		if err != nil {
			a.srv.log.Error("a message that cannot be read again",
				"account", a.jid, "id", m.id, "err", err)
			continue
		}
		m.el = el
		a.deliver(m, []*session{x})
		m.compact()
	}
}
