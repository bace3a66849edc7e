package push

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/words"
)

// This file looks for the mistakes of a host in one event; see Config.Strict.

// mistakes contains the text of the first mistake of each kind.
type mistakes map[string]string

func (m mistakes) report(kind, format string, args ...any) {
	if m[kind] == "" {
		m[kind] = fmt.Sprintf(format, args...)
	}
}

// checkJID reports an address that is not a JID. The argument what names it.
func (m mistakes) checkJID(what, jid string) {
	if _, err := addr.Routed(jid); err != nil {
		m.report("jid", "%s %q is not a JID", what, cutJID(jid))
	}
}

// cutJID and cutID shorten an address and an ID for the text of a mistake.
func cutJID(jid string) string { return words.Cut(jid, 100) }
func cutID(id string) string   { return words.Cut(id, 64) }

// eventCheck is the check of one event. The strictChecker's mu must be held.
type eventCheck struct {
	mistakes
	checker *strictChecker
	ev      Event
	subject SessionID
	jid     string // of the account, in prepared form
	account *strictAccount
	session *strictSession // nil if it was not open before the event
}

// check remembers an event, and returns its mistakes. d is the Decision on the
// event. s.mu must be held.
func (s *strictChecker) check(ev Event, d *Decision) mistakes {
	c := &eventCheck{
		mistakes: make(mistakes),
		checker:  s,
		ev:       ev,
		subject:  ev.Subject(),
		jid:      accountJID(ev),
	}
	c.account = s.account(c.jid, c.subject.Account)
	c.session = c.account.sessions[c.subject.ID]

	c.checkAccount()
	c.checkReplies()
	stanzas := c.checkFields()
	c.checkReason(d.Reason)
	if c.session != nil {
		c.session.update(ev, d.Reason, len(stanzas) > 0)
	}
	for i := range stanzas {
		c.checkStanza(&stanzas[i])
	}
	if c.mistakes["jid"] != "" { // a wrong spelling also explains a wrong account
		delete(c.mistakes, "account")
	}
	return c.mistakes
}

// checkAccount checks how the host has written the event's account.
func (c *eventCheck) checkAccount() {
	name := c.subject.Account
	c.checkJID("its account", name)
	if addr.Bare(name) != name {
		c.report("jid", "its account %q has a resource; use the bare JID", cutJID(name))
	}
	if name != c.account.name {
		c.report("jid", "its account %q was %q in an earlier event; "+
			"spell an account in the same way in every event; otherwise it counts as two",
			cutJID(name), cutJID(c.account.name))
	}
}

// checkReplies reports a host that passes no replies to the Engine.
func (c *eventCheck) checkReplies() {
	s := c.checker
	if s.anyReply || s.unanswered < tooManyUnanswered {
		return
	}
	c.report("replies", "%d publishes have had no reply, and no reply has ever arrived; "+
		"if the publishes are sent, pass IQ results and errors to the server's domain "+
		"to Router.HandleReply; the Publisher's last error is: %s", s.unanswered, s.lastError)
	s.unanswered = 0
}

// checkFields makes the checks that depend on the type of the event. It returns
// the event's stanzas.
func (c *eventCheck) checkFields() []Stanza {
	switch ev := c.ev.(type) {
	case SessionOpen:
		c.checkOpen(ev)
	case SessionRestored:
		c.checkJID("its JID", ev.JID)
		restored := &strictSession{hibernated: ev.Hibernated, expires: !ev.Until.IsZero()}
		c.account.open(c.subject.ID, restored)
	case SessionClose:
		c.checkClose()
	case AckDelayed:
		return ev.Stanzas
	case HibernationStart:
		if c.session != nil && c.session.hibernated {
			c.report("hibernation", "session %q hibernates already; "+
				"raise HibernationEnd when the client resumes it, HibernationStart once for "+
				"each lost connection, and StanzaQueued for later stanzas", cutID(c.subject.ID))
		}
		return ev.Stanzas
	case StanzaQueued:
		if c.session != nil && !c.session.hibernated {
			c.report("hibernation", "session %q does not hibernate; raise HibernationStart "+
				"when the connection is lost, and StanzaQueued after that", cutID(c.subject.ID))
		}
		return []Stanza{ev.Stanza}
	case ArchiveAdded:
		return []Stanza{ev.Stanza}
	case Offline:
		return []Stanza{ev.Stanza}
	case RoomMessage:
		c.checkJoined(ev.Joined)
		return []Stanza{ev.Stanza}
	case Groupchat:
		return []Stanza{ev.Stanza}
	case Displayed:
		c.checkJID("its chat", ev.Chat)
	case PushEnable:
		c.checkEnable(ev)
	case AccountRemoved:
		delete(c.checker.accounts, c.jid)
	default:
	}
	return nil
}

func (c *eventCheck) checkOpen(ev SessionOpen) {
	c.checkJID("its JID", ev.JID)
	isFull := addr.Bare(ev.JID) != ev.JID && addr.Bare(addr.Spelled(ev.JID)) == c.jid
	if ev.JID != "" && !isFull {
		c.report("jid", "its JID %q is not a full JID of account %q",
			cutJID(ev.JID), cutJID(c.subject.Account))
	}
	if c.session != nil {
		c.report("session", "session %q is open already; give each connection its own ID, "+
			"which is never used again, and raise SessionClose at its end", cutID(c.subject.ID))
	}
	c.account.open(c.subject.ID, new(strictSession))
}

func (c *eventCheck) checkClose() {
	if c.session != nil && c.session.resumedUnacked {
		c.report("acknowledged", "session %q was resumed with unacknowledged stanzas, "+
			"and Acknowledged was never raised for it; "+
			"raise it when the client acknowledges stanzas (XEP-0198 <a/>); "+
			"otherwise it is notified of stanzas that it has received", cutID(c.subject.ID))
	}
	delete(c.account.sessions, c.subject.ID)
}

// checkJoined checks RoomMessage.Joined.
func (c *eventCheck) checkJoined(sessions []string) {
	for _, id := range sessions {
		if c.account.isClosed(id) {
			c.report("session", "Joined contains %q, which is not the ID of an open session; "+
				"it must contain the same IDs as SessionOpen; "+
				"otherwise devices that have joined the room are notified", cutID(id))
		}
	}
}

func (c *eventCheck) checkEnable(ev PushEnable) {
	if c.checker.policy.lacksContact(ev.Wishes) {
		c.report("contact", "%v", errNoContact)
	}
	// The service of a Web Push registration is not a JID.
	if !strings.HasPrefix(ev.Service, "https://") {
		if p, err := addr.Parse(ev.Service); err != nil || p != ev.Service {
			c.report("jid", "its service %q is not in prepared form; "+
				"use the event that ParseRequest returns", cutJID(ev.Service))
		}
	}
	if c.account.isClosed(c.subject.ID) {
		c.report("session", "session %q is not open; raise SessionOpen when a resource is "+
			"bound, before the client can enable push; "+
			"otherwise the device never counts as online", cutID(c.subject.ID))
	}
}

// checkReason reports the mistakes that the reason of the Decision shows.
func (c *eventCheck) checkReason(reason Reason) {
	_, isClose := c.ev.(SessionClose)
	switch {
	case reason == ReasonTooManySessions:
		c.report("sessions", "the account has more than %d sessions, so the oldest one "+
			"without a registration now counts as closed; raise SessionClose at the end of "+
			"each session, also if it is replaced or not resumed", maxSessions)
	case reason != ReasonUnknownSession || isClose:
	case c.session != nil && c.session.expires:
		c.report("session", "session %q ended at the time in HibernationStart.Until; "+
			"look at that time before you queue a stanza for a session or resume it; "+
			"then store the stanza offline and raise Offline; otherwise it notifies nobody",
			cutID(c.subject.ID))
	default:
		c.report("session", "session %q is not open; raise SessionOpen when a resource is "+
			"bound, before other events of the session, SessionRestored for a session that "+
			"is older than this process, and nothing after SessionClose; "+
			"a resumed session keeps its ID", cutID(c.subject.ID))
	}
}

// update records an event of the session. The argument reason is
// Decision.Reason.
func (s *strictSession) update(ev Event, reason Reason, hasStanzas bool) {
	switch ev := ev.(type) {
	case HibernationStart:
		s.hibernated = true
		s.expires = !ev.Until.IsZero()
	case HibernationEnd:
		s.hibernated = false
		s.resumedUnacked = s.unacked
		if reason != ReasonUnknownSession { // otherwise it has expired
			s.expires = false
		}
	case Acknowledged:
		s.unacked = false
		s.resumedUnacked = false
	default:
	}
	if hasStanzas {
		s.unacked = true
	}
}

func (c *eventCheck) checkStanza(st *Stanza) {
	c.checkJID("a stanza's from", st.From)
	c.checkJID("a stanza's to", st.To)
	if st.ID == "" {
		c.report("stanza-without-id", "a stanza has no ID; "+
			"use the archive's stanza-id or an ID of your own that stays the same; "+
			"otherwise the stanza can notify a device twice and cannot be acknowledged")
		return
	}
	prepared := st.prepared(c.jid)
	c.checkAddresses(prepared)
	c.checkIDStays(prepared)
	c.checkIDIsUnique(st)
}

// checkAddresses checks whether a stanza belongs to the event's account.
func (c *eventCheck) checkAddresses(st *Stanza) {
	switch to := addr.Bare(st.To); {
	case to == "" || to == c.jid || to == addr.Domain(c.jid) || addr.Bare(st.From) == c.jid:
	case st.From == "":
		c.report("account", "a stanza from account %q to %q has no From; "+
			"set it to the client's full JID; "+
			"otherwise the user's own messages are not recognised", cutJID(c.jid), cutJID(to))
	default:
		c.report("account", "a stanza to %q was raised for account %q; raise the event for "+
			"the account whose archive, queue or offline storage contains the stanza",
			cutJID(to), cutJID(c.jid))
	}
}

// checkIDStays checks whether a message has the same ID in all events.
func (c *eventCheck) checkIDStays(st *Stanza) {
	if st.MessageID == "" || strings.HasPrefix(st.ID, message.ChosenIDPrefix) {
		return
	}
	if st.ID == st.MessageID {
		c.report("stanza-id", "the ID %q is the id attribute, which the sender's client chose "+
			"and which is not unique; use the archive's stanza-id or an ID of your own",
			cutID(st.ID))
		return
	}
	a := c.account
	event := c.ev.Name()
	if len(a.messageIDs) >= maxStrictTexts {
		clear(a.messageIDs)
	}
	key := maphash.String(c.checker.seed, st.From+"\x00"+st.MessageID+"\x00"+st.Body)
	known := a.messageIDs[key]
	if i := slices.IndexFunc(known, func(n usedID) bool { return n.id == st.ID }); i >= 0 {
		if !slices.Contains(known[i].events, event) {
			known[i].events = append(known[i].events, event)
		}
		return
	}
	// If a client sends a message again after its connection broke, there are
	// two messages with two IDs. The same event is then raised for both.
	archived := hasArchiveID(st)
	for _, n := range known {
		isOtherMessage := slices.Contains(n.events, event) || n.archived && archived
		if !isOtherMessage {
			c.report("stanza-id", "a message had the ID %q in %s and now has the ID %q; "+
				"use the same ID in every event; otherwise the message can notify a device twice",
				cutID(n.id), n.events[0], cutID(st.ID))
		}
	}
	if len(known) < maxStrictIDs {
		a.messageIDs[key] = append(known, usedID{st.ID, archived, []string{event}})
	}
}

// hasArchiveID reports whether the archive of the account or of a room has
// chosen the ID of st.
func hasArchiveID(st *Stanza) bool {
	d := st.Details
	return st.Archived || d != nil && d.RoomID != "" && strings.HasSuffix(st.ID, d.RoomID)
}

// checkIDIsUnique checks whether a stanza with another text has had the ID of
// st.
func (c *eventCheck) checkIDIsUnique(st *Stanza) {
	if st.Body == "" {
		return
	}
	texts := c.account.texts
	if len(texts) >= maxStrictTexts {
		clear(texts)
	}
	sum := maphash.String(c.checker.seed, st.Body)
	if old, known := texts[st.ID]; known && old != sum {
		c.report("stanza-id", "the ID %q has been used for a stanza with another text; "+
			"give each stanza its own ID; otherwise the second stanza notifies nobody",
			cutID(st.ID))
	}
	texts[st.ID] = sum
}
