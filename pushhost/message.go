package pushhost

import (
	"crypto/rand"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	parts "github.com/xmpp-push/push/internal/message"
)

// This file finds the message that a copy belongs to.
//
// A message is one call of Host.Message. Its copies reach Session.ToClient and
// Host.Offline, shortly before or after that call. If the message has an ID of
// an archive, a room or the server, its copies have the same one. Otherwise
// they are recognised by their content, and the package chooses the ID.
//
// account.mu must be held for the methods in this file.

// messages is the part of accountState that this file uses.
type messages struct {
	// recent contains the newest message for each key; see keyOf.
	recent  map[uint64]*message
	sweepAt time.Duration // when to remove old messages, or zero
}

// message is a message of an account.
type message struct {
	// id is its Stanza.ID. It is empty until an event needs it.
	id    string
	key   uint64
	older *message // the previous one with the same key, while both are recent
	// at is the time of the call of Message, or of the first copy before that.
	at time.Duration
	// until is the time for which the message stays in messages.recent.
	until time.Duration
	// sentTo contains the tags of the sessions that have a copy.
	sentTo sessionSet

	reported bool // Message was called
	offline  bool // Offline was called
	received bool // a client has received a copy
	left     bool // a session has ended with a copy in its queue
	old      bool // it is from before a restart
	delayed  bool // it has a <delay/>, for example from offline storage
	history  bool // it is part of a room's history
}

// sessionSet is a set of values of Session.tag.
type sessionSet [maxSessions / 64]uint64

func (t *sessionSet) add(tag uint8)      { t[tag/64] |= 1 << (tag % 64) }
func (t *sessionSet) remove(tag uint8)   { t[tag/64] &^= 1 << (tag % 64) }
func (t *sessionSet) has(tag uint8) bool { return t[tag/64]&(1<<(tag%64)) != 0 }

const (
	// maxMessageDelay is the time within which a server makes the calls for a
	// message and for its copies.
	maxMessageDelay = 2 * time.Second
	// recentFor is how long a message is remembered at least.
	recentFor = 5 * time.Second
	// leftFor is how long the messages of an ended session are remembered. The
	// server may store them offline, or deliver them to another session.
	leftFor = time.Minute
	// maxRecent limits the keys of messages.recent, and maxEqual the messages
	// of a key. If a message is forgotten, it can notify twice.
	maxRecent, maxEqual = 2 * maxQueue, 64
)

// keyOf returns a hash of the ID of st, or of its content if it has no ID.
func keyOf(st *push.Stanza) uint64 {
	if st.ID != "" {
		return hashOf(st.ID)
	}
	return contentKey(st)
}

// contentKey returns a hash of what all copies of a message have in common.
func contentKey(st *push.Stanza) uint64 {
	return hashOf(st.From, st.MessageID, st.Content.String(), st.Body)
}

// hashOf returns the FNV-1a hash of some strings. It is the same in each
// process. Messages with the same hash are still told apart by their calls.
func hashOf(parts ...string) uint64 {
	sum := uint64(14695981039346656037)
	for _, s := range parts {
		for i := range len(s) {
			sum = (sum ^ uint64(s[i])) * 1099511628211
		}
		sum *= 1099511628211
	}
	return sum
}

// idFor returns the ID of a stanza in the session's queue that has none of its
// own. The ID stays the same when the session continues after a restart, so
// that the stanza does not notify again. The key is part of it, because a
// server that was killed can use a number again.
func (s *Session) idFor(number uint32, key uint64) string {
	position := strconv.FormatUint(uint64(number), 10)
	return parts.ChosenIDPrefix + s.id.ID + "#" + position + suffixOf(key)
}

// suffixOf returns the end of the IDs that the package chooses for a key.
func suffixOf(key uint64) string { return "#" + strconv.FormatUint(key>>32, 36) }

// name returns the ID of m for an event that belongs to no session, and chooses
// one if necessary. m can be nil. The argument sessions contains the sessions
// that get a copy. If possible, the ID is the one that idFor returns for such a
// copy after a restart.
func (a *accountState) name(m *message, sessions []*Session) string {
	if m == nil {
		m = new(message)
	}
	i := max(slices.IndexFunc(sessions, func(s *Session) bool { return s.disconnected }), 0)
	switch {
	case m.id != "":
	case len(sessions) == 0 || !sessions[i].counting || m.older != nil:
		m.id = parts.ChosenIDPrefix + rand.Text() + suffixOf(m.key)
	case m.sentTo.has(sessions[i].tag):
		m.id = sessions[i].idFor(sessions[i].numbered, m.key)
	default:
		m.id = sessions[i].idFor(sessions[i].numbered+1, m.key)
	}
	return m.id
}

// isFresh reports whether the server can still be making its calls for m.
func (m *message) isFresh(now time.Duration) bool { return now-m.at < maxMessageDelay && !m.old }

// remember makes m the newest message with its key until the given time.
func (a *accountState) remember(m *message, until time.Duration) {
	m.until = max(m.until, until)
	if a.sweepAt == 0 {
		a.sweepAt = a.host.now() + recentFor
		a.tickBy(a.sweepAt)
	}
	if a.recent == nil || len(a.recent) >= maxRecent {
		a.recent = make(map[uint64]*message)
	}
	n := 0
	for o := a.recent[m.key]; o != nil; o = o.older {
		if o == m {
			return
		}
		if n++; n == maxEqual {
			o.older = nil
		}
	}
	m.older, a.recent[m.key] = a.recent[m.key], m
}

// add returns a new recent message for st.
func (a *accountState) add(st *push.Stanza, now time.Duration) *message {
	m := &message{id: st.ID, key: keyOf(st), at: now, delayed: st.ID == "" && hasDelay(st)}
	a.remember(m, now+recentFor)
	return m
}

// sweep forgets old messages.
func (a *accountState) sweep(now time.Duration) {
	for key, newest := range a.recent {
		for link := &newest; *link != nil; {
			if m := *link; m.until <= now {
				*link, m.older = m.older, nil
			} else {
				link = &m.older
			}
		}
		if a.recent[key] = newest; newest == nil {
			delete(a.recent, key)
		}
	}
	if a.sweepAt = 0; len(a.recent) == 0 {
		a.recent = nil
	} else {
		a.sweepAt = now + recentFor
		a.tickBy(a.sweepAt)
	}
}

// find returns the recent message that st can be a copy of, or nil. A message
// with an ID is always the same. Among equal messages without one, find
// considers those for which isFree returns true. It returns the oldest fresh
// one, or else the oldest one.
func (a *accountState) find(st *push.Stanza, now time.Duration, isFree func(*message) bool) (found *message) {
	for m := a.recent[keyOf(st)]; m != nil; m = m.older {
		switch {
		case st.ID != "":
			if m.id == st.ID {
				return m
			}
		case m.delayed && !hasDelay(st): // no server removes that element
		case isFree(m) && (found == nil || m.isFresh(now) || !found.isFresh(now)):
			found = m
		}
	}
	return found
}

// called returns the message for a call of Host.Message. isNew is false if an
// earlier call has reported the same message.
func (a *accountState) called(st *push.Stanza, now time.Duration) (m *message, isNew bool) {
	// The server may have delivered the message first.
	isUnreported := func(m *message) bool { return !m.reported && m.isFresh(now) }
	m = a.find(st, now, isUnreported)
	if m == nil && st.ID != "" && len(a.recent) > 0 { // and without its ID
		unstamped := *st
		unstamped.ID = ""
		m = a.find(&unstamped, now, isUnreported)
	}
	// A room sends a copy to each of the account's clients (XEP-0045 §7.4), and
	// the server can pass each of them to Message.
	if m == nil && isFromRoom(a.jid, st) {
		m = a.find(st, now, func(m *message) bool { return m.isFresh(now) })
	}
	if m == nil {
		m = a.add(st, now)
	}
	for _, s := range a.sessions {
		if st.ID == "" && !m.sentTo.has(s.tag) {
			s.claimDoubtful(m)
		}
	}
	if m.id == "" {
		m.id = st.ID
	}
	isNew = !m.reported || a.failureSince(m.at) != nil // see Host.Wait
	m.reported = true
	return m, isNew
}

// copied returns the message that a copy for the session belongs to. doubtful
// is set if the copy can also be of an equal message that the server has not
// reported yet. The argument restoring is set for a stanza of Client.Queue.
func (s *Session) copied(st *push.Stanza, now time.Duration, restoring bool) (m *message, doubtful bool) {
	a := s.account
	if m = s.delivered(st); m == nil {
		m = a.find(st, now, func(m *message) bool {
			switch {
			case m.sentTo.has(s.tag):
				return false
			case m.offline && !m.isFresh(now):
				return hasDelay(st)
			}
			return m.isFresh(now) || m.left || m.old && restoring
		})
	}
	if m == nil { // the server delivers the queue of an ended session
		m = a.find(st, now, func(m *message) bool { return m.left && !m.offline })
	}
	if m == nil {
		m = a.add(st, now)
		m.old = restoring
	}
	doubtful = m.left || m.offline || m.sentTo.has(s.tag)
	m.sentTo.add(s.tag)
	return m, doubtful
}

// restoredCopy returns the message of a stanza in Client.Queue that had the
// given ID in the last process. It returns nil if st is nil, or id is not its
// ID.
func (s *Session) restoredCopy(st *push.Stanza, id string) *message {
	if st == nil || !strings.HasSuffix(id, suffixOf(keyOf(st))) {
		return nil
	}
	a, now := s.account, s.account.host.now()
	m := a.find(st, now, func(m *message) bool { return m.id == id })
	if m == nil {
		m = a.add(st, now)
	}
	m.id, m.old = id, true
	m.sentTo.add(s.tag)
	return m
}

// claimDoubtful is called for a new message. If the session's last stanza was
// a doubtful copy of an equal message, it is a copy of m instead.
func (s *Session) claimDoubtful(m *message) {
	last := len(s.entries) - 1
	if last < 0 {
		return
	}
	if e := &s.entries[last]; e.doubtful && e.message.key == m.key && m.at-e.sent < maxMessageDelay {
		e.message, e.doubtful = m, false
		m.sentTo.add(s.tag)
		if s.reported > last {
			s.report(last, nil, s.stanzaQueued)
		}
	}
}

// stored returns the message that a call of Host.Offline belongs to, or nil if
// its ID is enough.
func (a *accountState) stored(st *push.Stanza, now time.Duration) *message {
	m := a.find(st, now, func(m *message) bool { return !m.offline && (m.reported || m.left) })
	if m == nil { // several sessions have ended with a copy
		m = a.find(st, now, func(m *message) bool { return m.left || m.reported && m.isFresh(now) })
	}
	if m != nil {
		m.offline = true
	}
	return m
}

// freeTag returns a value for Session.tag that no session of the account has.
func (a *accountState) freeTag() (tag uint8) {
	for slices.ContainsFunc(a.sessions, func(s *Session) bool { return s.tag == tag }) {
		tag++
	}
	for _, m := range a.recent {
		for ; m != nil; m = m.older {
			m.sentTo.remove(tag)
		}
	}
	return tag
}
