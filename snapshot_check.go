package push

import (
	"errors"
	"slices"

	"github.com/xmpp-push/push/internal/seen"
)

// This file refuses snapshots that are well-formed, but describe an impossible
// account.

// check returns an error if the restored account violates an invariant that
// other code relies on.
func (a *Account) check() error {
	if !a.hasConsistentSessions() {
		return errors.New("inconsistent sessions")
	}
	lacksHash := func(s recentStanza) bool { return s.hash&^seen.Flags == 0 }
	if slices.ContainsFunc(a.recent, lacksHash) {
		return errors.New("remembered stanza without a hash")
	}
	for i, r := range a.regs {
		if i > 0 && a.regs[i-1].Key.Compare(r.Key) >= 0 {
			return errors.New("registrations out of order")
		}
		if err := r.check(); err != nil {
			return err
		}
	}
	hasHashes := len(a.recent) > 0 || a.chats != nil ||
		slices.ContainsFunc(a.regs, (*registration).hasHashes)
	if hasHashes && a.hashKey == (seen.Key{}) {
		return errors.New("hashes without a key")
	}
	return nil
}

// hasConsistentSessions reports whether each session has its own ID and a valid
// claim, and no two are bound to one registration.
func (a *Account) hasConsistentSessions() bool {
	ids := make(map[string]bool, len(a.sessions))
	bound := make(map[*registration]bool, len(a.regs))
	for _, s := range a.sessions {
		if s.id == "" || ids[s.id] || s.claimSeq > a.lastClaimSeq {
			return false
		}
		if s.bound != nil && bound[s.bound] {
			return false
		}
		ids[s.id] = true
		bound[s.bound] = true
	}
	return true
}

// hasHashes reports whether r contains the hash of any stanza.
func (r *registration) hasHashes() bool {
	hasID := func(b batch) bool { return slices.ContainsFunc(b.stanzas, pendingStanza.hasID) }
	return r.notified.Len() > 0 || len(r.deliveries) > 0 ||
		slices.ContainsFunc(r.pace.waiting, hasID) || slices.ContainsFunc(r.pace.flight, hasID)
}

// check returns an error if the pending notifications of r are inconsistent.
func (r *registration) check() error {
	var counted int64
	for s := range r.notified.All() {
		counted += int64(s.Hash & seen.Counts)
	}
	for _, batches := range [...][]batch{r.pace.waiting, r.pace.flight} {
		if err := checkBatches(batches); err != nil {
			return err
		}
		for i := range batches {
			counted += int64(batches[i].unreadWithoutID)
		}
	}
	if counted > int64(r.unread) {
		return errors.New("unread count is lower than the number of unread stanzas")
	}
	if len(r.pace.waiting) > 0 && r.pace.sendAt == 0 {
		return errors.New("waiting notification without a due time")
	}
	return nil
}

// checkBatches returns an error if the batches cannot belong to one
// notification.
func checkBatches(batches []batch) error {
	sources := make(map[*session]bool, len(batches))
	for i := range batches {
		b := &batches[i]
		// The session of a batch that is not retried may have been removed.
		if !b.noRetry {
			if sources[b.session] {
				return errors.New("two batches of one source")
			}
			sources[b.session] = true
		}
		if err := b.check(); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error if the counters and times of a batch do not
// match its stanzas.
func (b *batch) check() error {
	if b.isEmpty() {
		return errors.New("empty batch")
	}
	var named [ClassUrgent + 1]int32
	for _, n := range b.stanzas {
		if n.class() > ClassUrgent {
			return errors.New("stanza with an unknown class")
		}
		if n.hasID() {
			named[n.class()]++
		}
	}
	for c := range b.count {
		isUsed := b.count[c] > 0 || Class(c) == ClassPlain && b.wakes
		hasTime := b.latest[c] != 0
		if named[c] > b.count[c] || isUsed != hasTime {
			return errors.New("inconsistent counts of a batch")
		}
	}
	if int(b.unreadWithoutID) > b.total() {
		return errors.New("inconsistent counts of a batch")
	}
	return nil
}
