package pushhost

import (
	"cmp"

	"github.com/xmpp-push/push"
)

// This file makes the events for the stanzas in a session's queue.
//
// Most stanzas are acknowledged in time, and need no event. So a queue keeps
// only their elements, and a step reads an element when an event needs it.
//
// account.mu must be held for the methods in this file, unless their comments
// say that steps call them.

// reportAll reports all entries.
func (s *Session) reportAll(event eventMaker) {
	s.report(s.queue.all(), event, rankFixed)
	s.queue.markReported()
}

// reportLast reports the newest entry while the client is disconnected or late.
// The Engine already knows all earlier entries.
func (s *Session) reportLast(r rank) {
	event := s.ackDelayed
	if s.disconnected {
		event = s.stanzaQueued
	}
	s.report(s.queue.all()[s.queue.size()-1:], event, r)
	s.queue.markReported()
}

// reportMessage is like reportLast for a message whose stanza has been read.
func (s *Session) reportMessage(st push.Stanza) {
	e := s.queue.last()
	st = s.account.withNicks(st, s.account.nicksIn)
	st.ID = s.ensureID(e)
	st.History = e.message.history
	e.markPassedOn(&st)
	if s.disconnected {
		s.account.raise(push.StanzaQueued{Session: s.ID(), Stanza: st})
	} else {
		s.account.raise(s.ackDelayed([]push.Stanza{st}))
	}
	s.queue.markReported()
}

// report adds a step that reads some entries, and raises the event for their
// stanzas.
func (s *Session) report(entries []entry, event eventMaker, r rank) {
	a := s.account
	frozen := make([]frozenEntry, len(entries))
	for i := range entries {
		frozen[i] = s.freeze(&entries[i])
	}
	former := s.peek().formerNick
	a.post(step{rank: r, build: func() push.Event {
		var stanzas []push.Stanza
		for _, e := range frozen {
			st, isNews := s.stanzaOf(e)
			if isNews {
				st = withFormerNick(st, e.number, former)
				stanzas = append(stanzas, a.withNicks(st, a.knownNicks))
			}
		}
		return event(stanzas)
	}})
}

// An eventMaker returns the event for some stanzas of a queue, or nil.
type eventMaker func([]push.Stanza) push.Event

// ackDelayed is the eventMaker for a connected client. Steps can call it.
func (s *Session) ackDelayed(stanzas []push.Stanza) push.Event {
	if len(stanzas) == 0 {
		return nil
	}
	return push.AckDelayed{Session: s.ID(), Stanzas: stanzas}
}

// stanzaQueued is the eventMaker for one new stanza of a disconnected client.
func (s *Session) stanzaQueued(stanzas []push.Stanza) push.Event {
	if len(stanzas) == 0 {
		return nil
	}
	return push.StanzaQueued{Session: s.ID(), Stanza: stanzas[0]}
}

// reportAcknowledged is called when the client has acknowledged the n oldest
// entries. It raises an event for those that may have caused a notification.
func (s *Session) reportAcknowledged(n int) {
	var frozen []frozenEntry
	for i := range n {
		e := &s.queue.all()[i]
		e.isOld = e.isOld || s.queue.isReported(i)
		if e.isOld || e.mayBeFromStorage() {
			frozen = append(frozen, s.freeze(e))
		}
	}
	if len(frozen) == 0 {
		return
	}
	s.account.post(step{rank: rankYields, build: func() push.Event {
		ids := make([]string, 0, len(frozen))
		for _, e := range frozen {
			if e.id == "" {
				st, _ := s.stanzaOf(e)
				e.id = st.ID
			}
			if e.isOld || s.account.host.readsDelay(e.Element) {
				ids = append(ids, e.id)
			}
		}
		if len(ids) == 0 {
			return nil
		}
		return push.Acknowledged{Session: s.ID(), IDs: ids}
	}})
}

// mayBeFromStorage reports whether an acknowledged message can come from
// offline storage, because no call of Host.Message belongs to it. A Parsed
// without a text shows its <delay/> only in its tokens.
func (e *entry) mayBeFromStorage() bool {
	_, isParsed := e.Element.(Parsed)
	return isParsed && e.mayAlert && e.message != nil && e.message.id != "" && !e.message.reported
}

// reportReceived is called before st, a second copy of m, is queued. After a
// restart, only the Engine can know that the client has acknowledged the first.
// For a connected client, the event would be a false sign of life.
func (s *Session) reportReceived(m *message, st *push.Stanza) {
	if s.disconnected && st.Class == push.ClassImportant && s.queue.indexOf(m) < 0 {
		ev := push.Acknowledged{Session: s.ID(), IDs: []string{st.ID}}
		s.account.post(step{event: ev, rank: rankYields})
	}
}

// markPassedOn changes the entry's stanza st if it comes from an ended session.
// A second copy is no news, and the user's old message reads nothing.
func (e *entry) markPassedOn(st *push.Stanza) {
	st.History = st.History || e.isSecondCopy(st)
	st.Automatic = st.Automatic || e.doubtful && st.Content == push.ContentSent
}

// frozenEntry is an entry that a step can use without account.mu.
type frozenEntry struct {
	entry
	id      string // of the entry's message or request
	history bool   // message.history
}

// freeze returns a copy of an entry for a step.
func (s *Session) freeze(e *entry) frozenEntry {
	if request, ok := e.Element.(*subscription); ok {
		request.isFrozen = true
		return frozenEntry{entry: *e, id: request.id}
	}
	if e.message == nil {
		return frozenEntry{entry: *e}
	}
	return frozenEntry{entry: *e, id: s.ensureID(e), history: e.message.history}
}

// stanzaOf returns the stanza of an entry with its ID. isNews is false if the
// client has asked for the stanza itself, or if the user has answered it.
// Nobody waits for the device then. Steps call stanzaOf.
func (s *Session) stanzaOf(e frozenEntry) (st push.Stanza, isNews bool) {
	if r, ok := e.Element.(*result); ok {
		if r.missed == nil {
			return push.Stanza{}, false
		}
		return *r.missed, true
	}
	if !e.isReply() {
		st = s.account.host.queuedStanza(s.account.jid, e.original(), e.kind)
	}
	st.ID = cmp.Or(e.id, st.ID)
	if st.ID == "" {
		st.ID = s.idFor(e.number, contentKey(&st))
	}
	st.History = st.History || e.history
	e.markPassedOn(&st)
	return st, !e.isReply() && !e.isSettledRequest()
}
