package pushhost

import (
	"crypto/rand"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// This file finds the messages that a session never gets.
//
// The Engine does not notify a device of a message if the device has a session,
// because it expects the session to get the message. But a session gets nothing
// before it has sent presence (RFC 6121 §8.5.2), and it can end before the
// delivery. So each session remembers the message until a copy reaches
// ToClient. From then on, the session's queue follows the message. If no copy
// comes, the message is reported as not acknowledged.
//
// This file does not check whether the user has read a message meanwhile, or
// whether it was retracted or is only for another client. The Engine knows
// that, and then notifies nobody.
//
// account.mu must be held for the methods in this file.

// missed is a message that a session has not got yet.
type missed struct {
	push.Stanza
	message *message
	// due is when the message is reported. If zero, it is reported when the
	// connection ends.
	due time.Duration
	// asleep is set if the session was disconnected at the time of the message.
	asleep bool
	// inherited is set if the message was for an older session of the device.
	inherited bool
	// queuedFor is the ID of the older session that had the message in its
	// queue, or empty.
	queuedFor string
}

// maxMissed limits extras.missed. Beyond the limit, the oldest message is
// reported early.
//
// Limit: That message can then alert, although it still reaches the session.
const maxMissed = 1024

// expect records that the session should get a message that is reported to the
// Engine. It returns the record, or nil if the session need not get it.
func (s *Session) expect(m *message, st *push.Stanza) *missed {
	if !s.mayMiss(m, st) {
		return nil
	}
	now := s.account.host.now()
	isForOtherClient := s.isPrivate(st) && st.To != s.jid
	if isForOtherClient && s.account.privateCopies(st, now).sentTo.has(s.tag) {
		s.noteReceived(st.ID)
		return nil
	}
	x := s.extra()
	if len(x.missed) == maxMissed {
		s.reportMissed([]push.Stanza{x.missed[0].Stanza})
		x.missed = slices.Delete(x.missed, 0, 1)
	}
	o := &missed{Stanza: *st, message: m, due: s.dueTime(st, now), asleep: s.disconnected}
	o.NotQueued = true
	x.missed = append(x.missed, o)
	if o.due != 0 {
		s.account.tickBy(o.due)
	}
	return o
}

// mayMiss reports whether the device needs a notification if the session does
// not get the message m, whose stanza is st.
func (s *Session) mayMiss(m *message, st *push.Stanza) bool {
	if st.History || st.NoStore || m.sentTo.has(s.tag) {
		return false
	}
	// A call rings on all devices, but not if the Engine handles it so late
	// that it is a missed call.
	return st.Class > push.ClassPlain || s.account.drafts.isFinal(st)
}

// drafts describes the message for which an account has last got a draft. The
// Engine lets the first stored correction after drafts alert, as a bot's
// final version. So the package must not lose that correction, although it is
// plain.
type drafts struct {
	message uint32 // the result of correctedKey, or zero
	final   uint32 // a hash of the final version, or zero until it has come
}

// follow is called with the stanza of each call of Host.Message.
func (d *drafts) follow(st *push.Stanza) {
	switch key := correctedKey(st); {
	case key == 0:
	case st.NoStore:
		*d = drafts{message: key}
	case key == d.message && d.final == 0:
		d.final = uint32(contentKey(st)) | 1
	}
}

// isFinal reports whether st is the final version, or a copy of it.
func (d *drafts) isFinal(st *push.Stanza) bool {
	return d.final != 0 && correctedKey(st) == d.message && uint32(contentKey(st))|1 == d.final
}

// correctedKey returns a hash of the message that st corrects, or zero.
func correctedKey(st *push.Stanza) uint32 {
	if st.Content != push.ContentCorrection || st.Details == nil {
		return 0
	}
	return uint32(hashOf(addr.Bare(st.From), st.Details.Target)) | 1
}

// expects reports whether the session still waits for a copy of m.
func (s *Session) expects(m *message) bool {
	return slices.ContainsFunc(s.peek().missed, func(o *missed) bool { return o.message == m })
}

// dueTime returns the value of missed.due for a new message.
func (s *Session) dueTime(st *push.Stanza, now time.Duration) time.Duration {
	timeout := s.account.host.ackTimeout()
	switch {
	// The Engine notifies after two seconds, unless it mistakes the message for
	// an equal one; see inside.Account.Overdue.
	case s.disconnected:
		return now + maxMessageDelay + time.Second
	// Servers hold a room's messages back for inactive clients (XEP-0352).
	// Limit: So a line that is held back from a connected phone is never due,
	// even if it mentions the user.
	case st.Type == push.MessageGroupchat && s.isInRoom(st.From):
		return 0
	case timeout > 0:
		return now + timeout
	}
	return 0
}

// removeMissed removes the oldest message for which match returns true. It
// returns that message, or nil.
func (s *Session) removeMissed(match func(*missed) bool) *missed {
	i := slices.IndexFunc(s.peek().missed, match)
	if i < 0 {
		return nil
	}
	x := s.extra()
	o := x.missed[i]
	x.missed = slices.Delete(x.missed, i, i+1)
	return o
}

// dropMissed removes all messages for which drop returns true. It frees the
// list if none is left.
func (s *Session) dropMissed(drop func(*missed) bool) {
	x := s.extras
	if x == nil {
		return
	}
	x.missed = slices.DeleteFunc(x.missed, drop)
	if len(x.missed) == 0 {
		x.missed = nil
	}
}

// delivered is called with a copy for the session. If the session expects the
// copy, delivered removes its message from extras.missed and returns it.
// Otherwise it returns nil.
func (s *Session) delivered(st *push.Stanza) *missed {
	o := s.removeMissed(func(o *missed) bool { return o.ID == st.ID })
	if o == nil && !st.Archived { // the server has not added the ID
		o = s.removeMissed(func(o *missed) bool {
			// A new message can equal an inherited one. Rooms repeat none.
			isOld := o.inherited && !o.message.isFresh(s.account.host.now())
			if isOld && (st.Type == push.MessageGroupchat || s.isNewMessage(st)) {
				return false
			}
			return hasSameContent(&o.Stanza, st)
		})
	}
	return o
}

// hasSameContent reports whether two stanzas can be copies of one message.
func hasSameContent(a, b *push.Stanza) bool {
	return a.From == b.From && a.MessageID == b.MessageID &&
		a.Content == b.Content && textOf(a) == textOf(b)
}

// A room sends a private message to each of the occupant's clients (XEP-0045
// §7.5). The server passes each copy to Message, and its archive gives each
// copy an ID. A session that gets its own copy does not wait for the others.

// isPrivate reports whether st is a private message in a room that the client
// has joined.
func (s *Session) isPrivate(st *push.Stanza) bool {
	return st.Type != push.MessageGroupchat && s.isInRoom(st.From) && addr.Resource(st.From) != ""
}

// privateCopies returns a message that stands for all recent copies of the
// private message st. Its field sentTo says which sessions have one.
func (a *accountState) privateCopies(st *push.Stanza, now time.Duration) *message {
	key := ^contentKey(st) // no real message has this key
	if m := a.recent.newest(key); m != nil && m.isFresh(now) {
		return m
	}
	m := &message{key: key, at: now}
	a.remember(m, now+recentFor)
	return m
}

// linkPrivateCopy gives all copies of the private message st one origin-id. The
// Engine otherwise recognises a copy by the time since the first one, which is
// too long if the Engine lags behind.
func (a *accountState) linkPrivateCopy(st *push.Stanza) {
	isPrivate := st.Details != nil && st.Details.Private && st.Class == push.ClassImportant
	if !isPrivate || len(a.sessions) < 2 || st.MessageID == "" || st.OriginID != "" {
		return
	}
	copies := a.privateCopies(st, a.host.now())
	if copies.id == "" {
		copies.id = rand.Text()
	}
	st.OriginID = copies.id
}

// deliveredPrivately is called when the session gets a private message.
func (s *Session) deliveredPrivately(st *push.Stanza, now time.Duration) {
	s.account.privateCopies(st, now).sentTo.add(s.tag)
	s.dropMissed(func(o *missed) bool {
		isCopy := o.To != s.jid && hasSameContent(&o.Stanza, st)
		if isCopy {
			s.noteReceived(o.ID)
		}
		return isCopy
	})
}

// checkMissed reports the messages whose time has come.
func (s *Session) checkMissed(now time.Duration) {
	var stanzas []push.Stanza
	s.dropMissed(func(o *missed) bool {
		due := s.account.isDue(o.due, now)
		if due {
			s.check.notQueued(o, now)
			stanzas = append(stanzas, o.Stanza)
		}
		return due
	})
	s.reportMissed(stanzas)
}

// takeMissed is called when the connection ends. It returns the messages that
// the device must now be notified of.
func (s *Session) takeMissed() (stanzas []push.Stanza) {
	now := s.account.host.now()
	s.dropMissed(func(o *missed) bool {
		s.check.notQueued(o, now)
		stanzas = append(stanzas, o.Stanza)
		s.hasMissedSome = true
		// The server may now queue the messages that it has held back. Such a
		// copy must get the same ID.
		if o.due == 0 {
			o.message.left = true
			s.account.remember(o.message, now+recentFor)
		}
		return true
	})
	return stanzas
}

// reportMissed raises an event for messages that the session has not got.
func (s *Session) reportMissed(stanzas []push.Stanza) {
	if ev := s.ackDelayed(stanzas); ev != nil {
		s.hasMissedSome = true
		s.account.raise(ev)
	}
}

// reportBeforeLeaving is called when the session continues in another process.
// It reports the messages that the client lacks, because only this process
// knows of them.
func (s *Session) reportBeforeLeaving() {
	stanzas := s.takeMissed()
	for _, e := range s.queue.all() {
		if r, ok := e.Element.(*result); ok && r.missed != nil {
			stanzas = append(stanzas, *r.missed)
		}
	}
	s.reportMissed(stanzas)
}
