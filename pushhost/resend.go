package pushhost

import (
	"bytes"
	"slices"

	"github.com/xmpp-push/push"
)

// This file recognises the stanzas that a server sends again after a
// resumption. They are already in the session's queue.
//
// account.mu must be held for the methods in this file.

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

// skipRepeat reports whether a stanza needs no entry, because it is the next
// one of the queue that the server sends again. skipRepeat releases account.mu
// while it reads the elements.
func (s *Session) skipRepeat(out *outgoing) bool {
	if len(s.repeats) == 0 {
		return false
	}
	a := s.account
	sure := a.host.Resending == ResendWithToClient && !s.disconnected
	if !sure && !out.isDelayed && s.isNewMessage(out.message()) {
		return false
	}
	if s.repeatsForgotten > 0 {
		s.repeatsForgotten--
		return true
	}
	next := s.repeats[0]
	same := sure
	if !sure {
		a.mu.Unlock()
		same = isRepeat(s.id.Account, xmlOf(next.original()), xmlOf(out.Element))
		a.mu.Lock()
	}
	if same && len(s.repeats) > 0 && s.repeats[0].number == next.number {
		s.repeats = s.repeats[1:]
	}
	return same || s.ended
}

// isNewMessage reports whether st is the session's first copy of a message that
// the server has just passed to Message. st can be nil.
func (s *Session) isNewMessage(st *push.Stanza) bool {
	if st == nil {
		return false
	}
	now := s.account.host.now()
	isNew := func(m *message) bool { return m.reported && m.isFresh(now) && !m.sentTo.has(s.tag) }
	m := s.account.find(st, now, isNew)
	return m != nil && isNew(m)
}

// expectRepeats is called when the server is about to send the queue again.
func (s *Session) expectRepeats() {
	if s.account.host.Resending != ResendWithoutToClient {
		s.repeatsForgotten = s.forgotten
		s.repeats = slices.Clone(s.entries)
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

// isDelayedElement is isDelayed for an element. It returns false if the
// server's code panics. account.mu must not be held.
func (h *Host) isDelayedElement(e Element) (delayed bool) {
	_ = h.hostCode.Guard(func() error {
		delayed = isDelayed(xmlOf(e))
		return nil
	})
	return delayed
}
