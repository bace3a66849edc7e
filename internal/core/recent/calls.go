package recent

import (
	"iter"
	"slices"

	"github.com/xmpp-push/push/internal/core/seen"
)

// A Call is the entry of an audio or video call in a List. A call with several
// IDs has an entry for each of them. A Call is valid until entries are added to
// its List or removed from it.
//
// A call rings until [Call.End] or [Call.Take] is called, and never again.
type Call struct{ entry *Entry }

// ID returns Hashes.ID of the stanza that has announced the call.
func (c Call) ID() uint64 { return c.entry.ID }

// EndID returns a hash that stands for the end of the call, whichever stanza
// brings it. The caller can remember it in the same way as a stanza's ID. It
// is never zero, even for a call without a caller and an ID.
func (c Call) EndID() uint64 {
	hash := uint64(c.entry.Chat)<<32 | uint64(c.entry.Message)
	return max(hash&^seen.SpareBits, seen.SpareBits+1)
}

// Rings reports whether the call still rings.
func (c Call) Rings() bool { return c.entry.Kind == KindCall }

// IsFrom reports whether the caller or his domain has the given hash.
func (c Call) IsFrom(hash uint32) bool { return c.entry.Chat == hash || c.entry.Domain == hash }

// IsTaken reports whether the user has accepted or rejected the call.
func (c Call) IsTaken() bool { return c.entry.Kind == kindCallTaken }

// End records that the call no longer rings.
func (c Call) End() {
	if c.Rings() {
		c.entry.Kind = kindCallOver
	}
}

// Take records that the user has accepted or rejected the call.
func (c Call) Take() { c.entry.Kind = kindCallTaken }

// A CallName is how a stanza refers to a call. Two callers can use the same ID,
// so the name includes the caller.
type CallName struct {
	// ID is the hash of one of the call's IDs.
	ID uint32
	// Callers contains the hashes of the caller's bare and full JID.
	Callers [2]uint32
	// AnyCaller is set if the caller does not matter.
	AnyCaller bool
}

// hasCaller reports whether e is a call of the caller in n.
func (n *CallName) hasCaller(e *Entry) bool {
	return e.isCall() && (n.AnyCaller || slices.Contains(n.Callers[:], e.Chat))
}

// CallsOf iterates over the entries of the call that a stanza has announced.
func (l *List) CallsOf(id uint64) iter.Seq[Call] {
	return func(yield func(Call) bool) {
		for i := range l.entries {
			if e := &l.entries[i]; e.ID == id && e.isCall() && !yield(Call{e}) {
				return
			}
		}
	}
}

// HasCalls reports whether l has a call, ringing or not.
func (l *List) HasCalls() bool {
	return slices.ContainsFunc(l.entries, func(e Entry) bool { return e.isCall() })
}

// RingingCalls iterates over the entries of the calls that still ring.
func (l *List) RingingCalls(yield func(Call) bool) {
	for i := range l.entries {
		if c := (Call{&l.entries[i]}); c.Rings() && !yield(c) {
			return
		}
	}
}

// AnyCall reports whether match returns true for an entry with the name n.
func (l *List) AnyCall(n CallName, match func(Call) bool) bool {
	for i := range l.entries {
		if e := &l.entries[i]; e.Message == n.ID && n.hasCaller(e) && match(Call{e}) {
			return true
		}
	}
	return false
}

// Calls iterates over the entries of the calls with the name n. That includes
// the entries for the other IDs of these calls.
func (l *List) Calls(n CallName) iter.Seq[Call] {
	return func(yield func(Call) bool) {
		for i := range l.entries {
			if e := &l.entries[i]; n.hasCaller(e) && l.hasCallID(i, n.ID) && !yield(Call{e}) {
				return
			}
		}
	}
}

// hasCallID reports whether the call with the entry i has the given ID. The
// entries of one stanza are adjacent.
func (l *List) hasCallID(i int, callID uint32) bool {
	entries := l.entries
	stanza := entries[i].ID
	for i > 0 && entries[i-1].ID == stanza {
		i--
	}
	for ; i < len(entries) && entries[i].ID == stanza; i++ {
		if entries[i].Message == callID {
			return true
		}
	}
	return false
}
