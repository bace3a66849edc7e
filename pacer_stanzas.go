package push

import (
	"slices"
	"time"
)

// This file adds stanzas to the notifications of a pacer, and removes them.

// batchFrom returns the batch of the waiting notification for stanzas of the
// session s, or for stanzas that belong to no session if s is nil. If there
// is no such batch, batchFrom adds an empty one. The caller must add
// something to it and then call schedule.
func (p *pacer) batchFrom(s *session) *batch {
	if len(p.waiting) == 0 {
		p.sendAt = 0
	}
	for i := range p.waiting {
		if p.waiting[i].session == s {
			return &p.waiting[i]
		}
	}
	if n := len(p.waiting); n < cap(p.waiting) { // reuse the memory of a removed batch
		p.waiting = p.waiting[:n+1]
		b := &p.waiting[n]
		*b = batch{session: s, stanzas: b.stanzas[:0]}
		return b
	}
	p.waiting = append(p.waiting, batch{session: s})
	return &p.waiting[len(p.waiting)-1]
}

// findBatch returns the batch for stanzas of the session s, or for stanzas that
// belong to no session if s is nil. It ignores batches that must not be sent
// again. If there is no such batch, findBatch returns nil.
func findBatch(batches []batch, s *session) *batch {
	for i := range batches {
		if b := &batches[i]; b.session == s && !b.noRetry {
			return b
		}
	}
	return nil
}

// countUpdate returns the batch that must update the unread count on the
// device, or nil.
func countUpdate(batches []batch) *batch {
	if b := findBatch(batches, nil); b != nil && b.updatesCount {
		return b
	}
	return nil
}

// waitingClass returns the highest class of the waiting stanzas. If no stanza
// is waiting, it returns ClassPlain.
func (p *pacer) waitingClass() Class { return highestClass(p.waiting) }

// highestClass returns the highest class of the stanzas, or ClassPlain.
func highestClass(batches []batch) (class Class) {
	for i := range batches {
		class = max(class, batches[i].class())
	}
	return class
}

// firstArrival returns the time at which the first of the stanzas arrived, or
// zero if there is none.
func firstArrival(batches []batch) (first instant) {
	for i := range batches {
		if at := batches[i].firstArrival(); first == 0 || at < first {
			first = at
		}
	}
	return first
}

// isWaiting reports whether the waiting notification includes the stanza whose
// ID has this hash.
func (p *pacer) isWaiting(hash uint64) bool {
	return slices.ContainsFunc(p.waiting, func(b batch) bool { return b.contains(hash) })
}

// markMissed turns calls that can no longer ring into missed calls, which are
// important but not urgent. It reports whether a call in the waiting
// notification was changed.
//
// If match is nil, markMissed changes the waiting calls that have expired.
// Otherwise it changes the calls for which match returns true. This includes
// calls in flight, because their publish may fail and they are then sent again.
func (p *pacer) markMissed(now time.Time, policy *Policy, match func(pendingStanza) bool) bool {
	changed := false
	for i := range p.waiting {
		b := &p.waiting[i]
		if match == nil && !b.hasExpired(ClassUrgent, toInstant(now), policy) {
			continue
		}
		if b.markMissed(match) {
			changed = true
		}
	}
	if match != nil {
		for i := range p.flight {
			p.flight[i].markMissed(match)
		}
	}
	if changed && !p.hasCall() {
		p.resetPriority(priorityPressing)
	}
	return changed
}

// takeImportant removes the important stanzas from the waiting notification and
// returns them. It is used if a call is sent in the quiet time of the device.
// The important stanzas then continue to wait.
func (p *pacer) takeImportant() (kept []batch) {
	for i := 0; i < len(p.waiting); {
		b := &p.waiting[i]
		if b.latest[ClassImportant] == 0 {
			i++
			continue
		}
		if b.latest[ClassPlain] == 0 && b.latest[ClassUrgent] == 0 {
			kept = append(kept, *b)
			p.waiting = slices.Delete(p.waiting, i, i+1)
			continue
		}
		kept = append(kept, b.takeImportant())
		i++
	}
	return kept
}

// takeExpired removes expired stanzas from the waiting notification and returns
// them.
func (p *pacer) takeExpired(now time.Time, policy *Policy) []batch {
	removed := takeStanzas(&p.waiting, func(b *batch) batch {
		var expired classSet
		for c := range expired {
			expired[c] = b.hasExpired(Class(c), toInstant(now), policy)
		}
		return b.removeStanzas(expired, matchNone)
	})
	p.resetIfIdle()
	return removed
}

// takeStanzas calls remove for each batch of a list, and returns the results
// that are not empty. Batches that have become empty leave the list.
func takeStanzas(batches *[]batch, remove func(*batch) batch) (removed []batch) {
	for i := 0; i < len(*batches); {
		b := &(*batches)[i]
		if part := remove(b); !part.isEmpty() {
			removed = append(removed, part)
		}
		if b.isEmpty() {
			*batches = slices.Delete(*batches, i, i+1)
			continue
		}
		i++
	}
	return removed
}

// withdraw removes the stanzas for which match returns true from the waiting
// notification, and returns them. It also ensures that such stanzas in flight
// are not sent again if the publish fails. They are then dropped with the given
// reason. withdraw ignores batches for which include returns false.
func (p *pacer) withdraw(include func(*batch) bool, match func(pendingStanza) bool,
	reason Reason) []batch {
	matchWithID := func(n pendingStanza) bool { return n.hasID() && match(n) }
	for i := range p.flight {
		f := &p.flight[i]
		if !include(f) {
			continue
		}
		for j, n := range f.stanzas {
			if matchWithID(n) {
				f.cancelStanza(j, reason)
			}
		}
	}
	removed := takeStanzas(&p.waiting, func(b *batch) batch {
		if !include(b) {
			return batch{}
		}
		return b.removeStanzas(classSet{}, matchWithID)
	})
	p.resetIfIdle()
	return removed
}

// cancelRetry is called for a stanza that was added to the waiting
// notification. If the same stanza is also in flight and the publish fails, the
// stanza in flight is not sent again.
func (p *pacer) cancelRetry(hash uint64) {
	for i := range p.flight {
		f := &p.flight[i]
		for j, n := range f.stanzas {
			if n.idHash() == hash {
				f.stanzas[j].hash &= classBits // the waiting stanza has the ID now
				f.cancelStanza(j, ReasonToldAgain)
			}
		}
	}
}

// takeSession removes the stanzas of a session from the waiting notification
// and returns them. If stanzas of the session are in flight and the publish
// fails, they are dropped with the given reason and not sent again.
func (p *pacer) takeSession(s *session, reason Reason) []batch {
	ofSession := func(b batch) bool { return b.session == s }
	if i := slices.IndexFunc(p.flight, ofSession); i >= 0 {
		p.flight[i].cancel(reason)
	}
	removed := takeBatches(&p.waiting, ofSession)
	p.resetIfIdle()
	return removed
}

// takeCancelled is called when a notification was not accepted, before its
// stanzas are sent again. It removes the stanzas that must not be sent again,
// and returns them.
func (p *pacer) takeCancelled() []batch {
	removed := takeBatches(&p.flight, func(b batch) bool { return b.noRetry })
	return append(removed, takeStanzas(&p.flight, (*batch).removeCancelled)...)
}

// takeBatches removes the batches for which match returns true from a list, and
// returns them.
func takeBatches(batches *[]batch, match func(batch) bool) (removed []batch) {
	*batches = slices.DeleteFunc(*batches, func(b batch) bool {
		if match(b) {
			removed = append(removed, b)
			return true
		}
		return false
	})
	return removed
}

// takeWaiting removes all stanzas from the waiting notification and returns
// them. If the publish in flight fails, its stanzas are dropped with the given
// reason and not sent again.
func (p *pacer) takeWaiting(reason Reason) []batch {
	removed := p.waiting
	p.waiting = nil
	p.cancelRetries(reason)
	p.resetIfIdle()
	return removed
}

// cancelRetries ensures that the stanzas in flight are not sent again if the
// publish fails. They are then dropped with the given reason.
func (p *pacer) cancelRetries(reason Reason) {
	for i := range p.flight {
		if f := &p.flight[i]; !f.noRetry {
			f.cancel(reason)
		}
	}
}

// takeAll removes all stanzas that are waiting or in flight, and returns them.
func (p *pacer) takeAll() []batch {
	removed := append(p.waiting, p.flight...)
	p.waiting = nil
	p.flight = nil
	p.resetIfIdle()
	return removed
}

// completedEvents returns the events that no longer have a pending stanza. The
// argument events contains the numbers of the events to check, in ascending
// order. completedEvents modifies this list.
func (p *pacer) completedEvents(events []uint64) []uint64 {
	for _, batches := range [...][]batch{p.waiting, p.flight} {
		for i := range batches {
			for _, n := range batches[i].stanzas {
				if j, found := slices.BinarySearch(events, n.event); found {
					events = slices.Delete(events, j, j+1)
				}
			}
		}
	}
	return events
}

// detachSession is called when a session has ended. It moves the session's
// stanzas to the batch for stanzas that belong to no session.
func (p *pacer) detachSession(s *session, policy *Policy) {
	p.waiting = detach(p.waiting, s, policy)
	p.flight = detach(p.flight, s, policy)
}

// detach implements detachSession for the batches of one notification.
func detach(batches []batch, s *session, policy *Policy) []batch {
	i := slices.IndexFunc(batches, func(b batch) bool { return b.session == s && !b.noRetry })
	if i < 0 {
		return batches
	}
	if b := findBatch(batches, nil); b != nil {
		b.merge(&batches[i], policy)
		return slices.Delete(batches, i, i+1)
	}
	batches[i].session = nil
	return batches
}
