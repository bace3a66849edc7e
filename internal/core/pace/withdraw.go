package pace

import (
	"slices"
	"time"
)

// This file removes the stanzas that need not be sent any more. Its methods
// return the waiting stanzas that they have removed. Stanzas in flight cannot
// be called back, so they are only cancelled: if their publish fails, End drops
// them with the given reason.

// Withdraw removes or cancels the stanzas that have an ID and match.
func (p *Pacer[S, C]) Withdraw(match func(Stanza) bool, reason Reason) Bundle[S, C] {
	return p.withdraw(func(*batch[S, C]) bool { return true }, match, reason)
}

// WithdrawFrom is like Withdraw, among the stanzas of one session.
func (p *Pacer[S, C]) WithdrawFrom(s S, match func(Stanza) bool, reason Reason) Bundle[S, C] {
	return p.withdraw(func(b *batch[S, C]) bool { return b.session == s }, match, reason)
}

// withdraw is like Withdraw, for the batches that include selects.
func (p *Pacer[S, C]) withdraw(include func(*batch[S, C]) bool, match func(Stanza) bool,
	reason Reason) Bundle[S, C] {
	matchWithID := func(st Stanza) bool { return st.hasID() && match(st) }
	for i := range p.flight {
		if b := &p.flight[i]; include(b) {
			b.cancelMatching(matchWithID, reason)
		}
	}
	return p.remove(func(b *batch[S, C]) batch[S, C] {
		if !include(b) {
			return batch[S, C]{}
		}
		return b.takeMatching(matchWithID)
	})
}

// WithdrawSession removes or cancels all stanzas of a session that was resumed,
// and so delivers them itself.
func (p *Pacer[S, C]) WithdrawSession(s S, reason Reason) Bundle[S, C] {
	ofSession := func(b batch[S, C]) bool { return b.session == s }
	if i := slices.IndexFunc(p.flight, ofSession); i >= 0 {
		p.flight[i].cancel(reason)
	}
	return p.remove(wholeBatches(ofSession))
}

// UndoWithdrawal takes back a WithdrawSession with the given reason for the
// stanzas in flight, because s has not delivered the one with the given ID.
//
// Limit: If a new session has replaced s, the caller no longer reports what s
// has not delivered. The stanzas are then dropped if their publish fails.
func (p *Pacer[S, C]) UndoWithdrawal(s S, id uint64, reason Reason) {
	for i := range p.flight {
		if b := &p.flight[i]; b.session == s && b.contains(id) {
			b.undoCancel(reason)
		}
	}
}

// ReplaceSession is called when a newer session takes the place of s. It
// withdraws the stanzas of s if they are all silent, and otherwise keeps them
// as Detach does.
func (p *Pacer[S, C]) ReplaceSession(s S, reason Reason, cfg *Settings) Bundle[S, C] {
	alerts := func(b batch[S, C]) bool { return b.session == s && b.class() > Plain }
	if slices.ContainsFunc(p.waiting, alerts) || slices.ContainsFunc(p.flight, alerts) {
		p.Detach(s, cfg)
	}
	return p.WithdrawSession(s, reason)
}

// Detach keeps the stanzas of a session that has ended, or has lost its device.
// They belong to no session from now on.
func (p *Pacer[S, C]) Detach(s S, cfg *Settings) {
	p.waiting = p.waiting.detach(s, cfg)
	p.flight = p.flight.detach(s, cfg)
}

// WithdrawAll removes or cancels all stanzas, because the device is gone.
func (p *Pacer[S, C]) WithdrawAll(reason Reason) Bundle[S, C] {
	for i := range p.flight {
		if f := &p.flight[i]; !f.noRetry {
			f.cancel(reason)
		}
	}
	removed := p.waiting // unlike remove, this needs no copy
	p.waiting = nil
	p.resetUnused()
	return Bundle[S, C]{removed}
}

// Clear is like WithdrawAll, but forgets the stanzas in flight. Their publish
// still needs a call of End.
func (p *Pacer[S, C]) Clear() Bundle[S, C] {
	p.flight = nil
	return p.WithdrawAll(0)
}

// WithdrawExpiredCalls is like Withdraw, among the calls that are too old to
// ring. It does nothing until a waiting stanza has expired. The caller calls it
// before Expire, for the calls that need no alert if they are missed.
func (p *Pacer[S, C]) WithdrawExpiredCalls(
	now time.Time, match func(id uint64) bool, reason Reason, cfg *Settings,
) Bundle[S, C] {
	hasCall := p.waiting.class() == Urgent || p.flight.class() == Urgent
	if !hasCall || now.Before(p.waiting.firstExpiry(cfg)) {
		return Bundle[S, C]{}
	}
	hasExpired := func(b *batch[S, C]) bool { return b.hasExpired(Urgent, toInstant(now), cfg) }
	isCall := func(st Stanza) bool { return st.IsCall() && match(st.ID()) }
	return p.withdraw(hasExpired, isCall, reason)
}

// Expire removes the waiting stanzas and texts that are too old. A call that
// can no longer ring becomes a missed call instead. Expire then calls missed
// with the waiting stanzas, before it removes any.
func (p *Pacer[S, C]) Expire(now time.Time, missed func(Bundle[S, C]), cfg *Settings) Bundle[S, C] {
	for i := range p.waiting {
		p.waiting[i].deleteExpiredContent(toInstant(now), cfg)
	}
	if now.Before(p.waiting.firstExpiry(cfg)) {
		return Bundle[S, C]{}
	}
	if p.missExpiredCalls(now, cfg) {
		missed(p.Waiting())
	}
	return p.remove(func(b *batch[S, C]) batch[S, C] { return b.takeExpired(now, cfg) })
}

// remove calls take for each waiting batch, and returns the stanzas that it has
// taken. The other methods of this file only choose the stanzas.
func (p *Pacer[S, C]) remove(take func(*batch[S, C]) batch[S, C]) Bundle[S, C] {
	removed := p.waiting.takeStanzas(take)
	p.resetUnused()
	return Bundle[S, C]{removed}
}
