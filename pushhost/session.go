package pushhost

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	parts "github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file contains what a server reports about a client's stream.

const (
	nsSM    = "urn:xmpp:sm:3"
	nsSM2   = "urn:xmpp:sm:2"
	nsCSI   = "urn:xmpp:csi:0"
	nsBind2 = "urn:xmpp:bind:0"
)

// Client describes the client of a session.
type Client struct {
	// JID is the session's full JID.
	JID string
	// ID is the client's permanent ID from SASL2 or Bind 2 (XEP-0388,
	// XEP-0386), or empty.
	ID string

	// State is nil for a new session. For a session that began before a restart
	// or on another node, it is the result of [Session.State] or
	// [Session.Move]. If the server does not have that result, an empty State
	// that is not nil continues the session without its nicknames and presence.
	//
	// The continued session has no connection until Resumed is called.
	State []byte
	// Acked is the number h of the client's last acknowledgement (XEP-0198 §4).
	// It is only used with State.
	Acked uint32
	// Queue contains the stanzas that the client has not acknowledged, oldest
	// first. It is only used with State. If Queue is nil, the server can pass
	// these stanzas to ToClient instead.
	Queue []Element
}

// Session is the login of a client. It continues when the client resumes it on
// another connection (XEP-0198). [Host.Open] creates it. The methods of a nil
// Session do nothing.
type Session struct {
	account *accountState
	id      push.SessionID
	jid     string        // in prepared form
	client  string        // Client.ID
	check   *sessionCheck // nil without Config.Strict
	tag     uint8         // differs from the tags of the account's other sessions

	// account.mu guards the fields below.
	ended        bool
	disconnected bool
	restored     bool // set from Open with a State until the session is resumed
	stored       bool // set when State has been called
	away, dnd    bool // the client's presence
	// rooms contains the rooms that the client has joined, by bare JID.
	rooms map[string]occupant
	// joining contains the nicknames that the client has asked rooms for.
	joining map[string]string
	missed  []missed // oldest first
	queue
}

// maxSessions limits the sessions of an account. The Engine has the same limit.
// Only a server that does not close its sessions gets there.
const maxSessions = 128

// Open reports that a client has bound a resource (RFC 6120 §7), or that a
// session continues in this process. An older session with the same JID ends.
// With Bind 2 (XEP-0386), call Open before <success/> is sent.
//
// Open returns nil if the Host is nil or closed.
func (h *Host) Open(c Client) *Session {
	if h.isOff() {
		return nil
	}
	s := &Session{jid: addr.Spelled(c.JID), client: c.ID}
	s.id = push.SessionID{Account: accountOf(c.JID), ID: rand.Text()}
	s.mayHaveReceived = -1
	s.check = h.strict.open(s, &c)
	var saved state
	var entries []savedEntry
	if c.State != nil {
		saved, entries = s.decode(h, &c)
	}
	a := h.lock(s.id.Account)
	if a == nil {
		h.strict.afterClose(s.id.Account, "Open")
		return nil
	}
	defer a.mu.Unlock()
	s.account = a
	if i := slices.IndexFunc(a.sessions, func(o *Session) bool {
		return o.jid == s.jid || o.id == s.id
	}); i >= 0 {
		a.sessions[i].check.replaced()
		a.sessions[i].end(false) // the device is connected, and needs no notification
	} else if len(a.sessions) >= maxSessions {
		i := max(0, slices.IndexFunc(a.sessions, func(o *Session) bool { return o.disconnected }))
		a.sessions[i].check.replaced()
		a.sessions[i].end(true)
	}
	s.tag = a.freeTag()
	a.sessions = append(a.sessions, s)
	if c.State != nil {
		s.restore(&c, &saved, entries)
	} else {
		a.raise(push.SessionOpen{Session: s.id, JID: s.jid, Client: c.ID})
	}
	return s
}

// ID returns the ID that the session has in the Engine, for example in calls of
// [push.Resumption].
func (s *Session) ID() push.SessionID {
	if s == nil {
		return push.SessionID{}
	}
	return s.id
}

// isOff reports whether s is nil, or was not created by Open.
func (s *Session) isOff() bool { return s == nil || s.account == nil }

// lock locks the account and returns true, unless the session has ended.
func (s *Session) lock() bool {
	s.account.mu.Lock()
	if s.ended {
		s.account.mu.Unlock()
		return false
	}
	return true
}

// ToClient reports one element that the server sends to the client, or queues
// for it while it is disconnected. Call it for all stanzas, and for <r/> and
// <enabled/> of stream management, or the <success/> that contains <enabled/>.
// Other elements are ignored.
//
// The calls must have the order in which the client receives the elements. Each
// must come before the client's acknowledgement reaches FromClient, so call
// ToClient before the element is written. If the server holds a stanza back
// (XEP-0352), call ToClient when the stanza is released. If such a stanza is in
// the server's queue from the beginning, pass a [Parsed] that sets Stanza.Held.
// After Resumed, the server can send its queue again with or without ToClient;
// see [Resending].
//
// ToClient keeps e, and can read it later from another goroutine. So e must not
// change afterwards, and neither must memory that it shares with other
// elements. ToClient never waits for the Engine or the Store.
func (s *Session) ToClient(e Element) {
	if s.isOff() {
		return
	}
	if s.check != nil {
		defer s.check.toClient(e)()
	}
	a, h := s.account, s.account.host
	kind, name := kindOf(e)
	var st *push.Stanza
	// Servers need not request acknowledgements for other stanzas than
	// messages.
	needsAck := kind == push.KindMessage
	switch kind {
	case push.KindNonza:
		s.nonzaToClient(e, name)
		return
	case push.KindPresence:
		data := xmlOf(e)
		s.roomPresence(data)
		needsAck = !h.seesRequests.Load() && bytes.Contains(data, []byte("subscribe")) &&
			tagOf(data).typ == "subscribe"
	case push.KindMessage:
		read, _ := h.queuedStanza(a.jid, e, kind)
		st = &read
	default:
	}
	if !s.lock() {
		return
	}
	if (len(s.repeats) > 0 || s.repeatsForgotten > 0) && s.skipRepeat(e, st) {
		a.mu.Unlock()
		return
	}
	ev := s.enqueue(s.entryOf(e, kind, st, false), st)
	if s.asked = s.asked || name == "request"; needsAck {
		s.awaited = len(s.entries)
	}
	s.startDeadline()
	a.raiseAndUnlock(ev)
}

// entryOf returns the entry for a stanza to the client. st is nil unless the
// stanza is a message that was read. account.mu must be held.
func (s *Session) entryOf(e Element, kind push.Kind, st *push.Stanza, restoring bool) entry {
	n := entry{Element: e, kind: kind}
	if st != nil && st.History {
		s.fetched(st.XML)
	} else if st != nil {
		n.sent = s.account.host.now()
		n.message, n.doubtful = s.copied(st, n.sent, restoring)
	}
	return n
}

// nonzaToClient handles an element of the server that is not a stanza.
func (s *Session) nonzaToClient(e Element, name string) {
	enables := (name == "enabled" || name == "success" || name == "bound") && enablesSM(xmlOf(e))
	if !enables && name != "r" || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	if enables {
		s.startCounting()
		return
	}
	if h := s.account.host; !h.seesRequests.Load() {
		h.seesRequests.Store(true)
	}
	s.expectAck()
}

// enablesSM reports whether an element starts stream management. With Bind 2,
// <enabled/> is inside <bound/>, which is inside <success/> (XEP-0198 §9.1).
func enablesSM(data []byte) bool {
	r := stanzaxml.Parse(data)
	var search func() bool
	search = func() bool {
		if r.Is(nsSM, "enabled") || r.Is(nsSM2, "enabled") {
			return true
		}
		for range r.Children {
			if search() {
				return true
			}
		}
		return false
	}
	return r.Open() && search()
}

// requestTimeout limits how long FromClient waits to answer a request.
const requestTimeout = time.Minute

// FromClient reports one element that the client has sent, before the server
// handles it. Call it for all elements, including <a/> of stream management.
//
// If the element is a request to enable or disable push, FromClient waits for
// the Store and returns the answer. The server then sends the answer to the
// client like any other stanza, and does not handle the request itself.
// Otherwise FromClient returns nil without waiting. It does not keep e.
func (s *Session) FromClient(e Element) *push.Answer {
	if s.isOff() {
		return nil
	}
	data := xmlOf(e)
	s.check.fromClient(data)
	if s.lock() {
		s.alive()
		s.account.mu.Unlock()
	}
	switch kind, name := kindOfText(data); kind {
	case push.KindIQ:
		if answer := s.answer(data); answer != nil {
			return answer
		}
		fallthrough
	case push.KindMessage:
		if ev, err := push.ParseDisplayed(s.id, data); err == nil && s.lock() {
			s.account.read(ev.Chat, ev.UpTo)
			s.account.raiseAndUnlock(ev)
		}
	case push.KindPresence:
		s.presence(data)
	case push.KindNonza:
		if name == "a" || name == "active" {
			s.nonza(data)
		}
	}
	return nil
}

// answer returns the answer to an IQ, or nil if the IQ is not a request for
// this server to enable or disable push.
func (s *Session) answer(iq []byte) *push.Answer {
	h := s.account.host
	if to := addr.Spelled(tagOf(iq).to); to != "" && to != s.id.Account && to != addr.Domain(s.id.Account) {
		return nil
	}
	request, err := h.parseRequest(s.id, iq)
	if err != nil {
		return nil
	}
	if s.lock() {
		s.account.mu.Unlock()
	} else { // the registration would belong to no device
		request.Refusal = &stanza.Error{Type: stanza.Wait, Condition: stanza.UnexpectedRequest}
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	answer := request.Answer(ctx, h)
	if answer.Err != nil && !errors.Is(answer.Err, push.ErrMisuse) {
		h.log.Error("pushhost: a client's request failed", "account", s.id.Account, "err", answer.Err)
	}
	return answer
}

// nonza handles an element of the client that is not a stanza.
func (s *Session) nonza(data []byte) {
	r := stanzaxml.Parse(data)
	switch {
	case !r.Open():
	case r.Is(nsCSI, "active"):
		if s.lock() {
			s.account.raiseAndUnlock(push.SessionActive{Session: s.id})
		}
	case r.Is(nsSM, "a") || r.Is(nsSM2, "a"):
		if h, err := strconv.ParseUint(strings.TrimSpace(r.SharedAttr("h")), 10, 32); err == nil && s.lock() {
			s.handleAck(uint32(h))
			s.account.mu.Unlock()
		}
	}
}

// presence handles a presence of the client (RFC 6121 §4).
func (s *Session) presence(data []byte) {
	r := stanzaxml.Parse(data)
	if !r.Open() {
		return
	}
	to, typ, show := r.Attr("to"), r.Attr("type"), ""
	for range r.Children {
		if r.Local == "show" && parts.IsStanzaNS(r.Space) {
			show, _ = r.Text(16)
		}
	}
	if r.Close() != nil || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	switch {
	case typ == "unavailable" && to != "": // XEP-0045 §7.14
		s.setRoom(accountOf(to), occupant{})
	case typ == "unavailable": // the server passes it on to all rooms (RFC 6121 §4.6.3)
		s.leaveRooms()
		s.setPresence(false, false)
		s.check.setAvailable(false)
	case typ == "" && to == "":
		s.setPresence(show == "away" || show == "xa", show == "dnd")
		s.check.setAvailable(!bytes.Contains(data, []byte("priority>-")))
	case typ == "":
		s.askForNick(addr.Spelled(to))
	}
}

// setPresence records the client's presence. account.mu must be held.
func (s *Session) setPresence(away, dnd bool) {
	if away != s.away || dnd != s.dnd {
		s.away, s.dnd = away, dnd
		s.account.raise(push.SessionPresence{Session: s.id, Away: away, DoNotDisturb: dnd})
	}
}

// Disconnected reports that the connection is lost, and that the client can
// resume the session (XEP-0198 §5). Keep calling ToClient for each stanza that
// is queued for the session. Call Close if it is not resumed in time.
//
// Do not call Disconnected for the old connection if the client has already
// resumed the session on a new one.
func (s *Session) Disconnected() {
	if s.isOff() || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	s.check.disconnected()
	if !s.counting { // the client's next h will tell where it is
		s.startCounting()
		s.mayHaveReceived = 0
	}
	s.hibernate()
}

// hibernate marks the session as disconnected. account.mu must be held.
func (s *Session) hibernate() {
	if s.disconnected {
		return
	}
	missed, inRoom := s.takeMissed(), push.FactOf(len(s.rooms) > 0)
	s.disconnected, s.deadline, s.late = true, 0, false
	s.sentBeforeLoss = s.acked + s.length()
	// A server that is sending the queue again may finish that.
	if s.account.host.Resending != ResendWithToClient {
		s.repeats = nil
	}
	s.repeatsForgotten = 0
	s.report(0, missed, func(stanzas []push.Stanza, _ bool) push.Event {
		return push.HibernationStart{Session: s.id, Stanzas: stanzas, InRoom: inRoom}
	})
}

// Resumed reports that the client has resumed the session. The argument h is
// the number in its <resume/>. Call Resumed before the queue is sent again.
func (s *Session) Resumed(h uint32) {
	if s.isOff() || !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	s.check.resumed(h)
	s.reconnect(h)
	s.expectRepeats()
}

// reconnect marks the session as connected, and handles the client's number of
// received stanzas. account.mu must be held.
func (s *Session) reconnect(h uint32) {
	s.disconnected, s.restored = false, false
	s.forgetNotified(s.account.host.now())
	s.account.raise(push.HibernationEnd{Session: s.id})
	s.acknowledge(h)
	s.asked, s.deadline = false, 0
	s.expectAck()
}

// Close reports that the session has ended: the client has logged out, its
// connection is lost and it cannot resume the session, or it has not resumed it
// in time. If the client has not acknowledged a message, its device is
// notified. Call Close before the server delivers the session's queue elsewhere
// or stores it offline. Later calls of the session's methods have no effect.
//
// Without stream management, a message counts as acknowledged when the client
// sends anything after it, or after 16 minutes. So pass the end tag of the
// client's stream to FromClient if the client logs out.
//
// If the server notices late that a session has expired, archived messages
// notify the device with a delay of two seconds until then.
//
// If a new session replaces this one, call Open first. The device is then not
// notified, because it is connected.
func (s *Session) Close() {
	if s.isOff() {
		return
	}
	s.check.released(true)
	if s.lock() {
		s.end(true)
		s.account.mu.Unlock()
	}
}

// end ends the session. If notify is set, the device is notified of the
// messages that it has not acknowledged. account.mu must be held.
func (s *Session) end(notify bool) {
	a, now := s.account, s.account.host.now()
	if !s.counting {
		s.confirmOld(now)
	}
	if notify {
		s.reportMissed(s.takeMissed())
	}
	if notify && !s.disconnected && len(s.entries) > 0 {
		s.check.unacknowledged()
		s.report(0, nil, func(stanzas []push.Stanza, _ bool) push.Event {
			// Other stanzas end with the session, so the device cannot fetch
			// them.
			return s.ackDelayed(slices.DeleteFunc(stanzas, func(st push.Stanza) bool {
				return st.Kind != push.KindMessage
			}))
		})
	}
	for _, e := range s.entries {
		if e.message != nil {
			e.message.left = true
			a.remember(e.message, now+leftFor)
		}
	}
	a.post(step{event: push.SessionClose{Session: s.id}, closes: s})
	s.leaveRooms()
	s.stored = false
	s.remove()
}

// remove removes the session from its account without an event. account.mu must
// be held.
func (s *Session) remove() {
	a := s.account
	a.sessions = slices.DeleteFunc(a.sessions, func(o *Session) bool { return o == s })
	if s.ended, s.repeats, s.missed = true, nil, nil; !s.stored { // State still needs the entries
		s.entries, s.reported = nil, 0
	}
}
