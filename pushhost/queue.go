package pushhost

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file follows the server's queue of stanzas that a client has not
// acknowledged (XEP-0198 §4).
//
// account.mu must be held for the methods in this file, unless their comments
// say otherwise.

// queue is the part of Session that this file uses.
type queue struct {
	// counting is set when stream management is enabled. Otherwise the entries
	// are the messages after which the client has sent nothing.
	counting bool
	// acked is the number of stanzas that the client has acknowledged, modulo
	// 2^32.
	acked uint32
	// forgotten is the number of stanzas between these and entries[0]; see
	// maxQueue.
	forgotten uint32
	// numbered is the number of the latest entry.
	numbered uint32
	entries  []entry // oldest first
	// reported is the number of entries that the Engine knows. They are the
	// oldest ones.
	reported int
	// sentBeforeLoss is the number of stanzas at the time of Disconnected.
	sentBeforeLoss uint32
	// mayHaveReceived is negative, unless the client may have received stanzas
	// that the package has not seen. It then limits the entries that the next
	// acknowledgement can cover.
	mayHaveReceived int

	// After a resumption, the server may still send repeatsForgotten stanzas
	// again, and then the entries in repeats.
	repeatsForgotten uint32
	repeats          []entry
	// formerNicks contains nicknames that the user has given up while there
	// were entries.
	formerNicks []formerNick

	// awaited is the number of entries that the client was asked to
	// acknowledge. They are the oldest ones.
	awaited int
	// asked is set from an IQ request until the client sends anything.
	asked bool
	// deadline is when the client must have done that. It is zero if the client
	// need not do anything, or is already late.
	deadline time.Duration
	// late is set from the deadline until the next acknowledgement.
	late bool
}

// entry is a stanza in a queue. It is read again when the client is late or
// disconnected.
type entry struct {
	Element
	// message is nil for other stanzas, and if the account had no registration.
	message  *message
	sent     time.Duration // the time of ToClient, if there is a message
	number   uint32
	kind     push.Kind
	doubtful bool // see Session.copied
}

const (
	// maxQueue limits the entries of a queue. Beyond it, the oldest are
	// forgotten, and only counted.
	maxQueue = 1 << 14
	// maxUnconfirmed limits the entries without stream management.
	maxUnconfirmed = 64
	// writeTimeout is the time after which a connection has failed if a write
	// has not arrived. Linux gives up after 925 seconds (tcp_retries2 in
	// Documentation/networking/ip-sysctl.rst).
	writeTimeout = 16 * time.Minute
)

// ackTimeout returns AckTimeout with its default.
func (h *Host) ackTimeout() time.Duration { return cmp.Or(h.AckTimeout, 30*time.Second) }

// length returns the number of stanzas that the client has not acknowledged.
func (q *queue) length() uint32 { return q.forgotten + uint32(len(q.entries)) }

// enqueue adds a stanza that the server sends or queues. If e has a message, st
// is its stanza. enqueue returns an event that the caller must raise, or nil.
func (s *Session) enqueue(e entry, st *push.Stanza) push.Event {
	switch {
	case !s.counting && e.message == nil:
		return nil
	case !s.counting:
		s.confirmOld(e.sent)
		if len(s.entries) == maxUnconfirmed {
			s.dequeue(1, false)
		}
	}
	s.push(e)
	switch last := len(s.entries) - 1; {
	case !s.disconnected && !s.late:
	case e.message == nil || s.reported < last:
		s.report(s.reported, nil, s.stanzaQueued)
	default: // there is no need to read the stanza again
		s.reported++
		st := s.account.withNicks(*st, s.account.nicksIn)
		st.ID, st.History = s.name(&s.entries[last]), st.History || e.message.history
		if s.disconnected {
			return push.StanzaQueued{Session: s.id, Stanza: st}
		}
		return s.ackDelayed([]push.Stanza{st})
	}
	return nil
}

// push appends an entry.
func (s *Session) push(e entry) {
	if len(s.entries) == maxQueue {
		s.dequeue(1, false)
		s.forgotten++
	}
	s.numbered++
	e.number = s.numbered
	s.entries = append(s.entries, e)
}

// confirmOld is for a session without stream management. It removes the entries
// that must have arrived, because the connection has lasted long enough.
func (s *Session) confirmOld(now time.Duration) {
	n := 0
	for n < len(s.entries) && now-s.entries[n].sent >= writeTimeout {
		n++
	}
	s.dequeue(n, true)
}

// name returns the ID of an entry's message, and chooses one if necessary.
func (s *Session) name(e *entry) string {
	if e.message.id == "" {
		e.message.id = s.idFor(e.number, e.message.key)
	}
	return e.message.id
}

// stanzaQueued returns the event for a new stanza while the client is
// disconnected or late. It is called by steps.
func (s *Session) stanzaQueued(stanzas []push.Stanza, disconnected bool) push.Event {
	if len(stanzas) == 1 && disconnected {
		return push.StanzaQueued{Session: s.id, Stanza: stanzas[0]}
	}
	return s.ackDelayed(stanzas)
}

// ackDelayed returns an AckDelayed, or nil if there are no stanzas.
func (s *Session) ackDelayed(stanzas []push.Stanza) push.Event {
	if len(stanzas) == 0 {
		return nil
	}
	return push.AckDelayed{Session: s.id, Stanzas: stanzas}
}

// report adds a step that reads s.entries[start:], and appends their stanzas to
// the argument stanzas. It raises the result of the function event.
func (s *Session) report(start int, stanzas []push.Stanza, event func([]push.Stanza, bool) push.Event) {
	a, entries := s.account, s.freeze(s.entries[start:])
	formerNicks, disconnected := s.formerNicks, s.disconnected
	s.reported = len(s.entries)
	a.post(step{build: func() push.Event {
		for _, e := range entries {
			// Nobody else waits for the reply to the client's own request.
			if st, isReply := s.stanzaOf(e); !isReply {
				stanzas = append(stanzas, a.withNicks(withFormerNick(st, e.number, formerNicks), a.knownNicks))
			}
		}
		return event(stanzas, disconnected)
	}})
}

// frozenEntry is an entry that a step can use without account.mu.
type frozenEntry struct {
	entry
	id      string // of the entry's message
	history bool
}

// freeze returns copies of entries for a step.
func (s *Session) freeze(entries []entry) []frozenEntry {
	list := make([]frozenEntry, len(entries))
	for i, e := range entries {
		if list[i].entry = e; e.message != nil {
			list[i].id, list[i].history = s.name(&e), e.message.history
		}
	}
	return list
}

// stanzaOf returns the stanza of an entry with its ID, and whether it is the
// reply to an IQ. It is called by steps.
func (s *Session) stanzaOf(e frozenEntry) (st push.Stanza, isReply bool) {
	st, isReply = s.account.host.queuedStanza(s.id.Account, e.Element, e.kind)
	if st.ID = cmp.Or(e.id, st.ID); st.ID == "" {
		st.ID = s.idFor(e.number, contentKey(&st))
	}
	st.History = st.History || e.history
	return st, isReply
}

// dequeue removes the n oldest entries. The argument received reports whether
// the client has received them.
func (s *Session) dequeue(n int, received bool) {
	known := min(n, s.reported)
	s.reported -= known
	if known > 0 && received {
		entries := s.freeze(s.entries[:known])
		s.account.post(step{build: func() push.Event {
			ids := make([]string, len(entries))
			for i, e := range entries {
				if ids[i] = e.id; e.id == "" {
					st, _ := s.stanzaOf(e)
					ids[i] = st.ID
				}
			}
			return push.Acknowledged{Session: s.id, IDs: ids}
		}})
	}
	for _, e := range s.entries[:n] {
		if e.message != nil && received {
			e.message.received = true
		}
	}
	s.awaited = max(s.awaited-n, 0)
	if n == len(s.entries) {
		s.repeats, s.formerNicks = nil, nil
	}
	for len(s.repeats) > 0 && received && int32(s.repeats[0].number-s.entries[n].number) < 0 {
		s.repeats = s.repeats[1:] // the server has sent it again without ToClient
	}
	clear(s.entries[:n])
	switch {
	case n < len(s.entries):
		s.entries = s.entries[n:]
	case cap(s.entries) <= 32:
		s.entries = s.entries[:0]
	default: // a burst must not keep its memory
		s.entries = nil
	}
}

// startCounting is called when stream management begins.
func (s *Session) startCounting() {
	if !s.counting {
		s.dequeue(len(s.entries), true)
		s.counting, s.numbered = true, 0
	}
}

// alive is called when the client has sent something.
func (s *Session) alive() {
	if !s.counting {
		s.dequeue(len(s.entries), true)
	}
	if s.asked = false; s.awaited == 0 {
		s.deadline, s.late = 0, false
	}
}

// handleAck handles an <a/> of the client.
func (s *Session) handleAck(h uint32) {
	s.check.acknowledged(h)
	// A disconnected client cannot acknowledge a stanza that was queued after
	// the loss. So the server has not called Resumed.
	if s.disconnected && int32(h-s.sentBeforeLoss) > 0 {
		s.reconnect(h)
	} else {
		s.acknowledge(h)
	}
	if s.account.host.Resending != ResendWithToClient {
		s.repeatsForgotten = 0 // the server has had the time to send them
	}
}

// acknowledge handles the number of stanzas that the client has received. The
// number wraps at 2^32 (XEP-0198 §4). If it is too high, the server has sent
// stanzas without ToClient, and the queue continues with the client's number.
func (s *Session) acknowledge(h uint32) {
	n := h - s.acked
	if int32(n) < 0 && s.counting && s.mayHaveReceived < 0 { // an older number that arrives late
		n, h = 0, s.acked
	}
	s.startCounting()
	// Some clients repeat their number to keep the connection open.
	if n > 0 || s.late {
		s.deadline, s.late = 0, false
	}
	old := min(n, s.forgotten)
	s.forgotten -= old
	n = min(n-old, uint32(len(s.entries)))
	if s.mayHaveReceived >= 0 {
		n = min(n, uint32(s.mayHaveReceived))
	}
	s.dequeue(int(n), true)
	if s.acked, s.mayHaveReceived = h, -1; len(s.entries) == 0 {
		s.numbered = h
	}
	s.startDeadline()
}

// expectAck is called when the server asks the client to acknowledge all
// entries.
func (s *Session) expectAck() {
	s.awaited = len(s.entries)
	s.startDeadline()
}

// startDeadline gives the client AckTimeout to do what it was asked to do,
// unless that time has already begun.
func (s *Session) startDeadline() {
	h := s.account.host
	if s.deadline == 0 && (s.awaited > 0 || s.asked) && s.counting && !s.late && !s.disconnected &&
		h.ackTimeout() > 0 {
		s.deadline = h.now() + h.ackTimeout()
		s.account.tickBy(s.deadline)
	}
}

// checkDeadline notifies the device if the client is late.
func (s *Session) checkDeadline(now time.Duration) {
	if s.account.isDue(s.deadline, now) {
		s.deadline, s.late = 0, true
		s.check.timedOut()
		s.report(0, nil, func(stanzas []push.Stanza, _ bool) push.Event { return s.ackDelayed(stanzas) })
	}
}

// Resending says whether a server calls [Session.ToClient] when it sends the
// queue of a resumed session again (XEP-0198 §5).
type Resending uint8

const (
	// ResendUnknown compares each stanza with the next one of the queue. It can
	// mistake a new presence or IQ for an equal one in the queue. A later
	// message then counts as acknowledged too early.
	ResendUnknown Resending = iota
	// ResendWithToClient means that the server passes the whole queue to
	// ToClient again, in order and before any new stanza.
	ResendWithToClient
	// ResendWithoutToClient means that the server passes each stanza to
	// ToClient only once.
	ResendWithoutToClient
)

// skipRepeat reports whether e needs no entry, because it is the next stanza of
// the queue that the server sends again. If e is a message, st is its stanza.
// skipRepeat releases account.mu while it reads the elements.
func (s *Session) skipRepeat(e Element, st *push.Stanza) bool {
	a := s.account
	sure := a.host.Resending == ResendWithToClient && !s.disconnected
	if now := a.host.now(); !sure && st != nil && !hasDelay(st) {
		isNew := func(m *message) bool { return m.reported && m.isFresh(now) && !m.sentTo.has(s.tag) }
		if m := a.find(st, now, isNew); m != nil && isNew(m) {
			return false
		}
	}
	if s.repeatsForgotten > 0 {
		s.repeatsForgotten--
		return true
	}
	next, same := s.repeats[0], sure
	if !sure {
		a.mu.Unlock()
		same = isRepeat(s.id.Account, xmlOf(next.Element), xmlOf(e))
		a.mu.Lock()
	}
	if same && len(s.repeats) > 0 && s.repeats[0].number == next.number {
		s.repeats = s.repeats[1:]
	}
	return same || s.ended
}

// expectRepeats is called when the server is about to send the queue again.
func (s *Session) expectRepeats() {
	if s.account.host.Resending != ResendWithoutToClient {
		s.repeatsForgotten, s.repeats = s.forgotten, slices.Clone(s.entries)
	}
}

// isRepeat reports whether the stanza again is a repetition of the stanza
// first. Some servers add a <delay/> to it.
func isRepeat(account string, first, again []byte) bool {
	if bytes.Equal(first, again) {
		return true
	}
	return isDelayed(again) && tagOf(first) == tagOf(again) &&
		push.ArchiveID(account, first) == push.ArchiveID(account, again)
}

// isDelayed reports whether a stanza has a <delay/> (XEP-0203).
func isDelayed(data []byte) bool { return bytes.Contains(data, []byte(nsDelay)) }
