package pushhost

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push"
)

// queue follows the server's queue of stanzas that a client has not
// acknowledged (XEP-0198 §4). The stanzas are only parsed when the client is
// late or disconnected.
//
// account.mu must be held for the methods in this file, unless their comments
// say otherwise.
type queue struct {
	// counting is set when stream management is enabled.
	counting bool
	// acked is the number of stanzas before entries[0], modulo 2^32.
	acked uint32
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

	// repeats contains the entries that the server may still send again after a
	// resumption.
	repeats []entry
	// formerNicks contains nicknames that the user has given up while there
	// were entries.
	formerNicks []formerNick

	// late is set from the deadline until the next acknowledgement.
	late     bool
	deadline time.Duration // see Host.now
	// timer fires at the deadline or earlier. It is not reset for each
	// acknowledgement, because that is slow.
	timer        *time.Timer
	timerRunning bool
}

// entry is a stanza in a queue.
type entry struct {
	Element
	number uint32
	kind   push.Kind
}

// maxQueue limits the entries of a queue. Beyond it, the oldest are forgotten.
// Servers end a session earlier, so only one that does not report
// acknowledgements gets there.
const maxQueue = 1 << 14

// enqueue adds a stanza that the server sends or queues.
func (s *Session) enqueue(e Element, kind push.Kind) {
	if !s.counting {
		s.noteReceived([]entry{{Element: e, kind: kind}})
		return
	}
	if len(s.entries) >= maxQueue {
		s.dequeue(1, false)
		s.acked++
	}
	s.numbered++
	s.entries = append(s.entries, entry{e, s.numbered, kind})
	switch last := len(s.entries) - 1; {
	case s.disconnected:
		s.report(last, s.stanzaQueued)
	case s.late:
		s.report(last, s.ackDelayed)
	case last == 0:
		s.expectAck()
	}
}

func (s *Session) stanzaQueued(stanzas []push.Stanza) push.Event {
	if len(stanzas) == 0 {
		return nil
	}
	return push.StanzaQueued{Session: s.id, Stanza: stanzas[0]}
}

func (s *Session) ackDelayed(stanzas []push.Stanza) push.Event {
	if len(stanzas) == 0 {
		return nil
	}
	return push.AckDelayed{Session: s.id, Stanzas: stanzas}
}

// report adds a step that parses s.entries[start:], and raises the result of
// the function event. The entries before start must have been reported.
func (s *Session) report(start int, event func([]push.Stanza) push.Event) {
	a, entries, known := s.account, slices.Clone(s.entries[start:]), s.reported-start
	formerNicks := s.formerNicks
	s.reported = len(s.entries)
	a.post(func() push.Event {
		stanzas := make([]push.Stanza, 0, len(entries))
		for i, e := range entries {
			st, isReply := a.host.queuedStanza(a.jid, e)
			if st.ID == "" {
				st.ID = s.id.ID + "#" + strconv.FormatUint(uint64(e.number), 10)
			}
			if i >= known {
				s.reportedIDs = append(s.reportedIDs, st.ID)
			}
			if !isReply { // nobody else waits for the reply to the client's own request
				stanzas = append(stanzas, a.withNicks(withFormerNick(st, e.number, formerNicks)))
			}
		}
		return event(stanzas)
	})
}

// dequeue removes the n oldest entries. The argument received reports whether
// the client has received them.
func (s *Session) dequeue(n int, received bool) {
	if known := min(n, s.reported); known > 0 {
		s.reported -= known
		s.account.post(func() push.Event {
			known := min(known, len(s.reportedIDs))
			ids := s.reportedIDs[:known:known]
			if s.reportedIDs = s.reportedIDs[known:]; len(s.reportedIDs) == 0 {
				s.reportedIDs = nil
			}
			if !received {
				return nil
			}
			return push.Acknowledged{Session: s.id, IDs: ids}
		})
	}
	if received {
		s.noteReceived(s.entries[:n])
	}
	if n == len(s.entries) {
		s.repeats, s.formerNicks = nil, nil
	}
	for len(s.repeats) > 0 && int32(s.repeats[0].number-s.entries[n].number) < 0 {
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
}

// acknowledge handles the number of stanzas that the client has received. The
// number wraps at 2^32 (XEP-0198 §4). If it is too high, the server has sent
// stanzas without ToClient, and the queue continues with the client's number.
func (s *Session) acknowledge(h uint32) {
	n := h - s.acked
	if int32(n) < 0 && s.counting && s.mayHaveReceived < 0 { // an older number that arrives late
		n, h = 0, s.acked
	}
	n = min(n, uint32(len(s.entries)))
	if s.mayHaveReceived >= 0 {
		n = min(n, uint32(s.mayHaveReceived))
	}
	s.dequeue(int(n), true)
	s.counting, s.acked, s.mayHaveReceived = true, h, -1
	s.expectAck()
}

// expectAck gives the client AckTimeout from now on for the next
// acknowledgement.
func (s *Session) expectAck() {
	h := s.account.host
	s.late = false
	timeout := cmp.Or(h.AckTimeout, 30*time.Second)
	if timeout < 0 || len(s.entries) == 0 || s.disconnected {
		return
	}
	s.deadline = h.now() + timeout
	if s.timer == nil {
		s.timer = time.AfterFunc(timeout, s.checkDeadline)
	} else if !s.timerRunning {
		s.timer.Reset(timeout)
	}
	s.timerRunning = true
}

// checkDeadline is called by s.timer. It locks account.mu.
func (s *Session) checkDeadline() {
	if !s.lock() {
		return
	}
	defer s.account.mu.Unlock()
	s.timerRunning = false
	if s.disconnected || len(s.entries) == 0 {
		return
	}
	if left := s.deadline - s.account.host.now(); left > 0 {
		s.timer.Reset(left)
		s.timerRunning = true
		return
	}
	s.late = true
	s.check.timedOut()
	s.report(0, s.ackDelayed)
}

// skipRepeat reports whether e needs no entry, because it is the next stanza of
// the queue that the server sends again. It releases account.mu while it reads
// the elements.
func (s *Session) skipRepeat(e Element) bool {
	next := s.repeats[0]
	s.account.mu.Unlock()
	same := isRepeat(s.id.Account, xmlOf(next.Element), xmlOf(e))
	s.account.mu.Lock()
	if same && len(s.repeats) > 0 && s.repeats[0].number == next.number {
		s.repeats = s.repeats[1:]
	}
	return same || s.ended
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
func isDelayed(data []byte) bool { return bytes.Contains(data, []byte("urn:xmpp:delay")) }

const (
	// maxReceived is the number of messages in accountState.received at which
	// they are replaced by their IDs.
	maxReceived = 16
	// maxReceivedIDs limits accountState.receivedIDs. If an ID is forgotten, a
	// device can be notified of a message that it has.
	maxReceivedIDs = 4096
)

// noteReceived records that the client has received stanzas. Host.Offline needs
// to know this only if another session may end with a copy of them.
func (s *Session) noteReceived(entries []entry) {
	a := s.account
	if a.linger == nil &&
		!slices.ContainsFunc(a.sessions, func(o *Session) bool { return o != s && len(o.entries) > 0 }) {
		clear(a.received)
		a.received = a.received[:0]
		return
	}
	for _, e := range entries {
		if e.kind != push.KindMessage {
			continue
		}
		if a.received = append(a.received, e.Element); len(a.received) == maxReceived {
			a.identifyReceived()
		}
	}
}

// identifyReceived adds a step that replaces the messages in a.received by
// their IDs.
func (a *accountState) identifyReceived() {
	if len(a.received) == 0 {
		return
	}
	messages := a.received
	a.received = nil
	a.post(func() push.Event {
		if a.receivedIDs == nil || len(a.receivedIDs) >= maxReceivedIDs {
			a.receivedIDs = make(map[string]bool)
		}
		for _, e := range messages {
			st, _ := a.host.queuedStanza(a.jid, entry{Element: e})
			a.receivedIDs[st.ID] = true
		}
		return nil
	})
}
