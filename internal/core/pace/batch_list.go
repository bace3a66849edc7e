package pace

import (
	"slices"
	"time"
)

// This file works on all batches of one notification.

// A batchList holds the stanzas of one notification. It has a batch for each
// session from which stanzas came, and one for those that belong to no session.
// So if a session is resumed, exactly its stanzas can be withdrawn.
type batchList[S comparable, C Content[C]] []batch[S, C]

// sessionless returns the batch for stanzas that belong to no session, or nil.
// It ignores batches that must not be sent again.
func (l batchList[S, C]) sessionless() *batch[S, C] {
	var none S
	for i := range l {
		if b := &l[i]; b.session == none && !b.noRetry {
			return b
		}
	}
	return nil
}

// countUpdate returns the batch that must update the unread count on the
// device, or nil.
func (l batchList[S, C]) countUpdate() *batch[S, C] {
	if b := l.sessionless(); b != nil && b.updatesCount {
		return b
	}
	return nil
}

// contains reports whether a batch has a stanza with the given ID.
func (l batchList[S, C]) contains(id uint64) bool {
	return slices.ContainsFunc(l, func(b batch[S, C]) bool { return b.contains(id) })
}

// class returns the highest class of the stanzas, or Plain.
func (l batchList[S, C]) class() (class Class) {
	for i := range l {
		class = max(class, l[i].class())
	}
	return class
}

// alerts reports whether the batches alert the user. Those that must not be
// sent again do not count.
func (l batchList[S, C]) alerts() bool {
	for i := range l {
		if b := &l[i]; !b.noRetry && b.class() >= Important {
			return true
		}
	}
	return false
}

// hasCall reports whether the batches include a call, or the end of a call.
func (l batchList[S, C]) hasCall() bool { return l.class() == Urgent || l.hasCallEnd() }

// hasCallEnd reports whether the batches include the end of a call.
func (l batchList[S, C]) hasCallEnd() bool {
	for i := range l {
		if b := &l[i]; b.callEnded && b.latest[Plain] != 0 {
			return true
		}
	}
	return false
}

// firstArrival returns the time at which the first of the stanzas arrived, or
// zero if there is none.
func (l batchList[S, C]) firstArrival() (first instant) {
	for i := range l {
		if at := l[i].firstArrival(); first == 0 || at < first {
			first = at
		}
	}
	return first
}

// firstExpiry returns the time at which the first of the stanzas expire. In a
// batch, all stanzas of the same class expire together.
func (l batchList[S, C]) firstExpiry(cfg *Settings) time.Time {
	var first instant
	for i := range l {
		for c, at := range l[i].latest {
			if at == 0 {
				continue
			}
			end := at + instant(cfg.Expire[c])
			if first == 0 || end < first {
				first = end
			}
		}
	}
	return first.Time()
}

// lastExpiry returns the time at which the last of the stanzas expire.
func (l batchList[S, C]) lastExpiry(cfg *Settings) time.Time {
	var last instant
	for i := range l {
		for c, at := range l[i].latest {
			if at != 0 {
				last = max(last, at+instant(cfg.Expire[c]))
			}
		}
	}
	return last.Time()
}

// latestAlert returns the time of the newest alert or call, or zero.
func (l batchList[S, C]) latestAlert() (at instant) {
	for i := range l {
		at = max(at, l[i].latest[Important], l[i].latest[Urgent])
	}
	return at
}

// ensureBatch returns the batch for the session s, which can be zero. If there
// is none, it adds an empty one, which the caller must fill.
func (l *batchList[S, C]) ensureBatch(s S) *batch[S, C] {
	for i := range *l {
		if b := &(*l)[i]; b.session == s {
			return b
		}
	}
	*l = l.grow(s)
	return &(*l)[len(*l)-1]
}

// reset empties the list, and keeps its memory for grow.
func (l *batchList[S, C]) reset() {
	for i, b := range *l {
		(*l)[i] = batch[S, C]{stanzas: b.stanzas}
	}
	*l = (*l)[:0]
}

// grow appends an empty batch for the session s, with few allocations.
func (l batchList[S, C]) grow(s S) batchList[S, C] {
	switch n := len(l); {
	case n < cap(l): // reuse the memory of a removed batch
		removed := &l[:n+1][n]
		return append(l, batch[S, C]{session: s, stanzas: removed.stanzas[:0]})
	case l == nil: // most notifications are for one stanza, and need one allocation
		first := new(struct {
			batches [1]batch[S, C]
			stanzas [1]Stanza
		})
		first.batches[0] = batch[S, C]{session: s, stanzas: first.stanzas[:0]}
		return first.batches[:]
	}
	return append(l, batch[S, C]{session: s})
}

// merge adds the stanzas of later to the batches of the same sessions, and
// returns the changed list.
func (l batchList[S, C]) merge(later batchList[S, C], cfg *Settings) batchList[S, C] {
	for i := range later {
		added := &later[i]
		j := slices.IndexFunc(l, func(b batch[S, C]) bool { return b.session == added.session })
		if j < 0 {
			l = append(l, *added)
			continue
		}
		l[j].merge(added, cfg)
	}
	return l
}

// detach moves the stanzas of s to the batch that belongs to no session, and
// returns the changed list.
func (l batchList[S, C]) detach(s S, cfg *Settings) batchList[S, C] {
	i := slices.IndexFunc(l, func(b batch[S, C]) bool { return b.session == s && !b.noRetry })
	if i < 0 {
		return l
	}
	if b := l.sessionless(); b != nil {
		b.merge(&l[i], cfg)
		return slices.Delete(l, i, i+1)
	}
	var none S
	l[i].session = none
	return l
}

// takeStanzas calls take for each batch of a list, and returns the results
// that are not empty. Batches that have become empty leave the list.
func (l *batchList[S, C]) takeStanzas(
	take func(*batch[S, C]) batch[S, C],
) (removed batchList[S, C]) {
	for i := 0; i < len(*l); {
		b := &(*l)[i]
		if part := take(b); !part.isEmpty() {
			removed = append(removed, part)
		}
		if b.isEmpty() {
			*l = slices.Delete(*l, i, i+1)
			continue
		}
		i++
	}
	return removed
}

// wholeBatches returns an argument for takeStanzas that takes the batches which
// match.
func wholeBatches[S comparable, C Content[C]](
	match func(batch[S, C]) bool,
) func(*batch[S, C]) batch[S, C] {
	return func(b *batch[S, C]) batch[S, C] {
		if !match(*b) {
			return batch[S, C]{}
		}
		return b.takeAll()
	}
}
