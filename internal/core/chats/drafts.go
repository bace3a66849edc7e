package chats

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/snapshot"
)

// This file remembers which messages have had drafts. A bot sends a
// placeholder, and corrects it again and again while it writes. These
// corrections are drafts. The first other correction after them is the final
// version.

// A Correction describes a correction that is a draft, or may be a final version.
type Correction struct {
	// Sender is the hash of the sender.
	Sender uint32
	// Message is the hash of the sender and of the corrected message's ID.
	Message uint32
	// ID is a hash that all copies of the correction have in common. A draft
	// needs none.
	ID uint32
	// IsDraft is set for a draft.
	IsDraft bool
}

// draftedMessage is a message for which its sender has sent drafts.
type draftedMessage struct {
	// sender and message are Correction.Sender and Correction.Message.
	sender, message uint32
	// final is Correction.ID of the latest final version, or zero.
	final uint32
	// at is when an event last contained a draft or the final version.
	at unixtime.Seconds
	// open is set if no final version has followed the latest draft.
	open bool
}

// draftedList contains the messages that have had drafts, oldest first.
type draftedList []draftedMessage

// maxDrafted limits the length of a draftedList.
const maxDrafted = 32

// NoteCorrection records a draft or a final version, and reports whether c is an
// final version. Other corrections change nothing.
//
// The function draftFollows reports whether the event of c has a later draft of
// the same message. A queue can contain a correction from before the drafts,
// which is no final version. The function is called only if its result matters.
//
// Later events can contain the same drafts and the same final version again.
// They come in their first order, and so lead to the same result.
func (m *Memory) NoteCorrection(c Correction, draftFollows func() bool,
	now time.Time) (isFinal bool) {
	m.drafted, isFinal = m.drafted.follow(c, draftFollows, unixtime.ToSeconds(now))
	return isFinal
}

// follow implements NoteCorrection, and returns the changed list.
func (l draftedList) follow(c Correction, draftFollows func() bool,
	now unixtime.Seconds) (_ draftedList, isFinal bool) {
	i := l.index(c.Message)
	switch {
	case c.IsDraft && i < 0:
		return l.add(c, now), false
	case c.IsDraft:
		l[i].open = true
	case i < 0:
		return l, false
	case l[i].final == c.ID, l[i].open && !draftFollows():
		l[i].open = false
		l[i].final = c.ID
		isFinal = true
	default:
		return l, false
	}
	l[i].at = now
	return l, isFinal
}

// add adds the message that a draft corrects, and returns the changed list. If
// the list is full, the new entry replaces one of the same sender, so that a
// sender cannot push out the entries of all others. Otherwise it replaces the
// oldest.
func (l draftedList) add(draft Correction, now unixtime.Seconds) draftedList {
	if len(l) >= maxDrafted {
		isOfSender := func(d draftedMessage) bool { return d.sender == draft.Sender }
		i := max(slices.IndexFunc(l, isOfSender), 0)
		l = slices.Delete(l, i, i+1)
	}
	added := draftedMessage{sender: draft.Sender, message: draft.Message, at: now, open: true}
	return append(l, added)
}

// index returns the index of a message in l, or -1.
func (l draftedList) index(message uint32) int {
	return slices.IndexFunc(l, func(d draftedMessage) bool { return d.message == message })
}

// HasDrafts reports whether any message has had drafts. If not, no correction
// is a final version, and the caller need not compute its hashes.
func (m *Memory) HasDrafts() bool { return len(m.drafted) > 0 }

// HasDraftsOf reports whether a message has had drafts. The argument is
// [Correction.Message].
func (m *Memory) HasDraftsOf(message uint32) bool { return m.drafted.index(message) >= 0 }

// AwaitsFinal reports whether any message has drafts, but no final version yet.
func (m *Memory) AwaitsFinal() bool {
	return slices.ContainsFunc(m.drafted, func(d draftedMessage) bool { return d.open })
}

func (m *Memory) codeDrafted(c *snapshot.Codec) {
	for i := 0; c.HasElement((*[]draftedMessage)(&m.drafted), i); i++ {
		d := &m.drafted[i]
		c.Uint32(&d.sender, &d.message, &d.final)
		c.Seconds(&d.at)
		c.Flags(&d.open)
	}
}

// A Rehearsal finds the final versions among the corrections of an event, without
// changing a Memory. It needs no allocation. The zero Rehearsal stands for a
// Memory without drafts.
type Rehearsal struct {
	drafted [maxDrafted]draftedMessage
	length  int // how much of drafted is in use
}

// Begin lets r continue from the drafts that m has now.
func (r *Rehearsal) Begin(m *Memory) { r.length = copy(r.drafted[:], m.drafted) }

// NoteCorrection is like [Memory.NoteCorrection], but changes only r.
func (r *Rehearsal) NoteCorrection(c Correction, draftFollows func() bool) (isFinal bool) {
	list, isFinal := draftedList(r.drafted[:r.length]).follow(c, draftFollows, 0)
	r.length = len(list)
	return isFinal
}
