package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/addr"
)

// This file withdraws or changes the notification of a message that is
// retracted or corrected.

// handleRetraction drops the pending notifications for a stanza that its sender
// has retracted (XEP-0424) or that a moderator has removed from a room
// (XEP-0425).
func (a *Account) handleRetraction(st *Stanza, now time.Time, e *Effects) {
	a.dropRetractedMissing(st)
	if !a.remembersStanzas() || !st.hasTarget() {
		return
	}
	t := a.target(st)
	for _, r := range a.regs {
		r.retractDeliveries(&t)
	}
	hashes := a.recentMatches(&t)
	if len(hashes) == 0 {
		return
	}
	for _, r := range a.regs {
		unsent, showsTooMany := a.withdraw(r, hashes, ReasonRetracted, e)
		if showsTooMany {
			a.scheduleCountUpdate(r, now)
		}
		// The device was not notified, so the next reaction may notify it.
		if unsent && t.reaction {
			for _, h := range hashes {
				r.notified.Forget(h)
			}
		}
	}
	// A reaction is remembered, so that the next one does not notify again.
	if !t.reaction {
		a.recent = slices.DeleteFunc(a.recent, t.matchesValue)
	}
}

// recentMatches returns the hashes of the entries in a.recent that match
// t, in ascending order.
func (a *Account) recentMatches(t *target) (hashes []uint64) {
	for i := range a.recent {
		if n := &a.recent[i]; t.matches(n) {
			hashes = append(hashes, n.hash)
		}
	}
	sortUnique(&hashes)
	return hashes
}

// handleCorrection handles a correction (XEP-0308). If the notification of the
// earlier message is still waiting, it will contain the corrected text.
func (a *Account) handleCorrection(st *Stanza) {
	if !st.hasTarget() {
		return
	}
	i := slices.IndexFunc(a.recent, a.target(st).matchesValue)
	if i < 0 {
		return
	}
	h := a.recent[i].hash
	for _, r := range a.regs {
		r.markStaleIfSent(h)
		for j := range r.pace.waiting {
			r.pace.waiting[j].correct(h, st.Body)
		}
	}
}

// correct replaces the text of the stanza with the given hash.
func (b *batch) correct(hash uint64, body string) {
	if b.text != nil && b.text.hash == hash {
		b.text.body = body
	}
	for i := range b.carried {
		// If there is XML, the device also receives the correction itself.
		if c := &b.carried[i]; c.hash == hash && c.Stanza.XML == "" {
			c.Stanza.Body = body
		}
	}
}

// target identifies the earlier stanza to which another stanza refers.
type target struct {
	// The other stanza refers to the earlier one by an ID. There are three
	// kinds of such IDs, so there are three hashes of the ID. The method
	// matches compares id with recentStanza.hash, message with
	// recentStanza.message, and roomID with recentStanza.roomID.
	id              uint64
	message, roomID uint32
	// chat is the hash of the chat's address.
	chat uint32
	// sender is the hash of the sender.
	sender uint32
	// anybody is set if the earlier stanza can be from anybody, because the
	// room itself refers to it. Otherwise it must be from the same sender.
	anybody bool
	// reaction is set if the earlier stanza is a reaction of the same sender.
	reaction bool
}

// target returns the target of st. It matches only stanzas that the sender of
// st may change.
func (a *Account) target(st *Stanza) target {
	who := a.senderHash(st)
	id := st.Details.Target
	t := target{chat: a.shortHash(st.conversation(a.jid())), sender: shorten(who)}
	if st.Content == ContentReaction || st.Content == ContentReactionRemoval {
		t.reaction = true
		t.message = a.reactionHash(who, id)
		return t
	}
	t.id = a.hash(id)
	t.message = a.pairHash(who, id)
	t.roomID = a.shortHash(id)
	isFromRoom := st.Type == MessageGroupchat && addr.Resource(st.From) == ""
	t.anybody = st.Content == ContentModeration && isFromRoom
	return t
}

// matches reports whether n is the entry of the earlier stanza.
func (t *target) matches(n *recentStanza) bool {
	switch {
	case n.chat != t.chat || n.isCall():
		return false
	case n.message == t.message: // this hash includes the sender
		return true
	case t.reaction:
		return false
	}
	hasID := n.roomID == t.roomID || n.hash == t.id
	return hasID && (t.anybody || n.sender == t.sender)
}

func (t target) matchesValue(n recentStanza) bool { return t.matches(&n) }
