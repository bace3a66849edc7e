package pace

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
)

// This file keeps what a notification includes of its stanzas. A push service
// can accept each content separately, so they are numbered as the parts of the
// notification. A batch is said to carry the contents.

// Content is the constraint for C, the caller's description of a stanza.
type Content[C any] interface {
	// Class returns the class of the stanza.
	Class() Class
	// AsMissed returns the content of a call that can no longer ring.
	AsMissed() C
	// WithoutBody returns the content that may be sent if Settings.ShowsBody is
	// not set, and reports whether it differs.
	WithoutBody() (_ C, isCut bool)
	// LeastNeeded returns the index of the content that leaves a full
	// notification. The list begins with the oldest. The receiver is not used.
	LeastNeeded(list []*C) int
}

// MaxContents limits the number of stanzas whose content a notification
// includes. Devices show only a few notifications at once.
const MaxContents = 8

// carried is the content of a stanza that a notification includes.
type carried[C any] struct {
	content C
	at      instant // when the stanza was added
	id      uint64  // of the stanza, or zero
	part    uint8   // its position in the publish in flight, counted from 1, or zero
}

// carry adds c to b.carried. If that is full, one content leaves it.
func (b *batch[S, C]) carry(c carried[C]) { b.carried = trimCarried(append(b.carried, c)) }

// trimCarried removes contents from list, so that at most MaxContents are left.
func trimCarried[C Content[C]](list []carried[C]) []carried[C] {
	for len(list) > MaxContents {
		all := make([]*carried[C], 0, 2*MaxContents)
		for i := range list {
			all = append(all, &list[i])
		}
		i := leastNeeded(all)
		list = slices.Delete(list, i, i+1)
	}
	return list
}

// leastNeeded returns the index of the content that leaves a full notification.
func leastNeeded[C Content[C]](list []*carried[C]) int {
	contents := make([]*C, len(list))
	for i, c := range list {
		contents[i] = &c.content
	}
	var zero C
	return zero.LeastNeeded(contents)
}

// A ContentInfo describes the stanza of a content.
type ContentInfo struct {
	ID       uint64  // or zero
	At       instant // when the stanza was added
	InFlight bool
	// IsForgotten is set if the stanza is in flight, and so many have followed
	// that Withdraw would not find it (Settings.MaxStanzas).
	IsForgotten bool
}

// EditContents calls edit for the content of each pending stanza, which edit
// may change. If edit returns false, the stanza loses its content, but still
// counts.
func (p *Pacer[S, C]) EditContents(edit func(*C, ContentInfo) (keep bool)) {
	for i := range p.waiting {
		p.waiting[i].editContents(edit, false)
	}
	for i := range p.flight {
		p.flight[i].editContents(edit, true)
	}
}

func (b *batch[S, C]) editContents(edit func(*C, ContentInfo) bool, inFlight bool) {
	for i := 0; i < len(b.carried); {
		c := &b.carried[i]
		info := ContentInfo{ID: c.id, At: c.at, InFlight: inFlight}
		info.IsForgotten = inFlight && c.id != 0 && !b.contains(c.id)
		if edit(&c.content, info) {
			i++
		} else {
			b.carried = slices.Delete(b.carried, i, i+1)
		}
	}
}

// NumberParts chooses the contents that the publish in flight includes, and
// numbers them from 1. It calls each for them in that order, the oldest first.
func (p *Pacer[S, C]) NumberParts(each func(part uint8, content *C)) {
	var all []*carried[C]
	for i := range p.flight {
		for j := range p.flight[i].carried {
			c := &p.flight[i].carried[j]
			c.part = 0
			all = append(all, c)
		}
	}
	slices.SortStableFunc(all, func(a, b *carried[C]) int { return cmp.Compare(a.at, b.at) })
	for len(all) > MaxContents {
		i := leastNeeded(all)
		all = slices.Delete(all, i, i+1)
	}
	for i, c := range all {
		c.part = uint8(i + 1)
		each(c.part, &c.content)
	}
}

// partOfText returns the part of the stanza from which b.text comes. It returns
// zero if that stanza has no part or no ID.
func (b *batch[S, C]) partOfText() uint8 {
	for i := range b.carried {
		if c := &b.carried[i]; c.id != 0 && c.id == b.text.id {
			return c.part
		}
	}
	return 0
}

// AcceptParts removes the parts of the publish in flight that the push service
// has accepted, so that a retry sends only the others. The index of a part is
// its number minus one. The caller calls AcceptParts before End.
func (p *Pacer[S, C]) AcceptParts(accepted [MaxContents]bool) {
	p.flight.takeStanzas(func(b *batch[S, C]) batch[S, C] { return b.takeAccepted(accepted) })
	p.throttle.restartTries()
}

// takeAccepted removes the stanzas whose parts the push service has accepted,
// and returns them in a new batch.
func (b *batch[S, C]) takeAccepted(accepted [MaxContents]bool) batch[S, C] {
	var ids []uint64
	var classes classSet
	b.deleteCarried(func(c carried[C]) bool {
		if c.part == 0 || !accepted[c.part-1] {
			return false
		}
		ids = append(ids, c.id)
		classes[c.content.Class()] = true
		return true
	})
	// Stanzas without an ID or without a part leave with the last part of their
	// class. They would otherwise cause a notification that says nothing.
	for _, c := range b.carried {
		classes[c.content.Class()] = false
	}
	return b.take(classes, func(st Stanza) bool {
		return st.hasID() && slices.Contains(ids, st.ID())
	})
}

// This part deletes texts and content that must no longer be sent or stored.

// deleteCarried removes the content of some stanzas. They still count.
func (b *batch[S, C]) deleteCarried(match func(carried[C]) bool) {
	b.carried = slices.DeleteFunc(b.carried, match)
}

// removeContent removes the content of removed stanzas from b.carried. These
// are all stanzas of the given classes, and the stanzas in the batch removed.
func (b *batch[S, C]) removeContent(classes classSet, removed *batch[S, C]) {
	b.deleteCarried(func(c carried[C]) bool {
		return classes[c.content.Class()] || c.id != 0 && removed.contains(c.id)
	})
}

// contentExpiry returns when the sender and the text of a waiting stanza are
// forgotten. Its class does not matter, because a call can become a missed one.
func (s *Settings) contentExpiry(arrival instant) instant {
	return arrival + instant(slices.Max(s.Expire[:]))
}

// deleteExpiredContent removes the senders and texts of the stanzas that would
// have expired alone. Each new stanza renews its batch, so they would otherwise
// stay in snapshots for as long as an outage lasts. The stanzas still count.
// So if the newer ones are read elsewhere, the device gets an alert without
// content.
func (b *batch[S, C]) deleteExpiredContent(now instant, cfg *Settings) {
	b.deleteTexts(func(t *text) bool { return now >= cfg.contentExpiry(t.at) })
	b.deleteCarried(func(c carried[C]) bool {
		return now >= cfg.contentExpiry(c.at)
	})
}

// firstContentExpiry returns the time at which batch.deleteExpiredContent first
// has something to forget, or zero.
func (l batchList[S, C]) firstContentExpiry(cfg *Settings) (first time.Time) {
	for i := range l {
		b := &l[i]
		for t := range b.texts {
			first = deadline.Earlier(first, cfg.contentExpiry(t.at).Time())
		}
		for j := range b.carried {
			first = deadline.Earlier(first, cfg.contentExpiry(b.carried[j].at).Time())
		}
	}
	return first
}

// cutTexts removes the sender and the texts if the settings leave them out, and
// reports whether there were any. If they stayed, later settings could send
// them in place of those of newer messages.
func (b *batch[S, C]) cutTexts(cfg *Settings) (changed bool) {
	cut := func(s *string, stays bool) {
		if !stays && *s != "" {
			*s = ""
			changed = true
		}
	}
	for t := range b.texts {
		cut(&t.sender, cfg.ShowsSender)
		cut(&t.body, cfg.ShowsBody)
	}
	if cfg.ShowsBody {
		return changed
	}
	for i := range b.carried {
		if content, isCut := b.carried[i].content.WithoutBody(); isCut {
			b.carried[i].content = content
			changed = true
		}
	}
	return changed
}

// cutTexts removes the senders and texts that cfg leaves out. It reports
// whether the old settings would have sent one of them.
func (l batchList[S, C]) cutTexts(old, cfg *Settings) (changed bool) {
	for i := range l {
		// EditContents can have added a body that the old settings left out
		// too. Its removal is no change.
		l[i].cutTexts(old)
		if l[i].cutTexts(cfg) {
			changed = true
		}
	}
	return changed
}
