// Package seen remembers which stanzas a device was notified of. It stores
// hashes of their IDs. The number and the age of the entries are limited.
package seen

import (
	"iter"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
)

// Stanza is an entry of a Memory.
type Stanza struct {
	// Hash is the hash of the ID. It is not zero.
	Hash uint64
	// At is when the entry was added.
	At unixtime.Seconds
	Flags
	// Repeats is a counter for the caller. It is zero in a new entry.
	Repeats uint8
	// Rejected is set by the caller if the notification has failed for good.
	Rejected bool
}

// Flags is a set of properties of an entry. With a bool for each, an entry
// would be half as large again.
type Flags uint8

const (
	// Unread is set if the stanza is part of the unread count.
	Unread Flags = 1 << iota
	// ConnectedSince is set if the device has connected since the notification.
	ConnectedSince
	// NoRepeat is set if the device must not be notified of the stanza again,
	// for example because it has received the stanza.
	NoRepeat
	// Reconnected is set for a call if the device has logged in or resumed its
	// session since. For ConnectedSince, any sign of life is enough.
	Reconnected
	// Queued is set if the stanza is in the queue of the device's session.
	Queued
	// OnlyCounted is set if the stanza would have been forgotten, were it not
	// for the unread count.
	OnlyCounted
)

// Has reports whether a flag is set.
func (f Flags) Has(flag Flags) bool { return f&flag != 0 }

// SpareBits is a mask of the bits that are zero in each result of Key.Hash.
const SpareBits = 7

// Memory contains the entries of one device. The zero Memory is empty.
type Memory struct {
	// entries contains the entries, the oldest first. A removed entry stays in
	// the list with the hash zero until the list is rebuilt.
	entries []Stanza
	// hashIndex finds entries in a long list. It is nil for a short list, which
	// is searched linearly. Most devices only have a short list.
	hashIndex *tableIndex
}

// tableIndex finds the entry with a given hash. When an eighth of the entries
// have been removed, or half of the table is full, the list and the table are
// rebuilt without the removed entries.
type tableIndex struct {
	oldest  int // position of the oldest entry that has not been removed
	removed int // number of removed entries in the list
	// table is a hash table with open addressing and linear probing. A slot
	// contains the position of an entry plus one, or zero if it is free.
	table []uint32
}

// maxLinear is the length of the longest list that is searched linearly. An
// index would make such a list almost twice as large.
const maxLinear = 256

// Find returns the entry with the given hash, or nil if there is none. The
// result is valid until the next call of Add, Forget or Prune.
func (m *Memory) Find(hash uint64) *Stanza {
	if m.hashIndex != nil {
		if n := m.hashIndex.table[m.slot(hash)]; n != 0 {
			return &m.entries[n-1]
		}
		return nil
	}
	for i := range m.entries {
		if s := &m.entries[i]; s.Hash == hash {
			return s
		}
	}
	return nil
}

// FindUnrejected is like Find, but ignores an entry that is Rejected.
func (m *Memory) FindUnrejected(hash uint64) *Stanza {
	if s := m.Find(hash); s != nil && !s.Rejected {
		return s
	}
	return nil
}

// Has reports whether there is an entry with the given hash.
func (m *Memory) Has(hash uint64) bool { return m.Find(hash) != nil }

// Any reports whether an entry has one of the given flags.
func (m *Memory) Any(flags Flags) bool {
	for s := range m.All() {
		if s.Has(flags) {
			return true
		}
	}
	return false
}

// Clear removes flags from all entries.
func (m *Memory) Clear(flags Flags) {
	for s := range m.All() {
		s.Flags &^= flags
	}
}

// slot returns the slot of the table that contains the entry with the given
// hash. If there is no such entry, it returns the free slot for it.
func (m *Memory) slot(hash uint64) uint64 {
	table := m.hashIndex.table
	mask := uint64(len(table) - 1)
	slot := hash >> 3 & mask
	for table[slot] != 0 && m.entries[table[slot]-1].Hash != hash {
		slot = (slot + 1) & mask
	}
	return slot
}

// Len returns the number of entries.
func (m *Memory) Len() int {
	if m.hashIndex == nil {
		return len(m.entries)
	}
	return len(m.entries) - m.hashIndex.removed
}

// Size returns the number of entries, including removed ones that still use
// memory.
func (m *Memory) Size() int { return len(m.entries) }

// All returns the entries, the oldest first. Their flags may be changed during
// the iteration.
func (m *Memory) All() iter.Seq[*Stanza] {
	return func(yield func(*Stanza) bool) {
		for i := range m.entries {
			if s := &m.entries[i]; s.Hash != 0 && !yield(s) {
				return
			}
		}
	}
}

// Newest returns the entries, the newest first. Their flags may be changed
// during the iteration.
func (m *Memory) Newest() iter.Seq[*Stanza] {
	return func(yield func(*Stanza) bool) {
		for i := len(m.entries) - 1; i >= 0; i-- {
			if s := &m.entries[i]; s.Hash != 0 && !yield(s) {
				return
			}
		}
	}
}

// Add adds an entry for a stanza that has none. If there would be more than
// limit entries, Add removes the oldest one and returns it.
func (m *Memory) Add(hash uint64, flags Flags, now time.Time, limit int) (oldest Stanza) {
	if m.Len() >= limit {
		oldest = m.removeOldest()
	}
	if len(m.entries) >= maxLinear && !m.hasGoodIndex() {
		m.rebuild()
	}
	m.entries = Grown(m.entries)
	at := unixtime.Seconds(now.Unix())
	m.entries = append(m.entries, Stanza{Hash: hash, Flags: flags, At: at})
	if m.hashIndex != nil {
		m.hashIndex.table[m.slot(hash)] = uint32(len(m.entries))
	}
	return oldest
}

// hasGoodIndex reports whether m has an index that need not be rebuilt.
func (m *Memory) hasGoodIndex() bool {
	x := m.hashIndex
	return x != nil && 2*len(m.entries) < len(x.table) && 8*x.removed <= len(m.entries)
}

// rebuild deletes the removed entries from the list. If the list is long, it
// makes an index with room for some more.
func (m *Memory) rebuild() {
	m.entries = slices.DeleteFunc(m.entries, func(s Stanza) bool { return s.Hash == 0 })
	if len(m.entries) < maxLinear {
		m.hashIndex = nil
		return
	}
	size := 4 * maxLinear
	for size < 2*withRoom(len(m.entries)) {
		size *= 2
	}
	x := m.hashIndex
	if x == nil || len(x.table) != size {
		x = &tableIndex{table: make([]uint32, size)}
	} else {
		clear(x.table)
		x.oldest = 0
		x.removed = 0
	}
	m.hashIndex = x
	for i, s := range m.entries {
		x.table[m.slot(s.Hash)] = uint32(i + 1)
	}
}

// removeOldest removes and returns the oldest entry.
func (m *Memory) removeOldest() Stanza {
	if x := m.hashIndex; x != nil {
		oldest := m.entries[x.oldest]
		m.removeAt(x.oldest)
		return oldest
	}
	oldest := m.entries[0]
	m.entries = m.entries[:copy(m.entries, m.entries[1:])]
	return oldest
}

// removeAt removes the entry at the given position. m.hashIndex must not be
// nil.
func (m *Memory) removeAt(place int) {
	x := m.hashIndex
	m.entries[place].Hash = 0
	x.removed++
	for x.oldest < len(m.entries) && m.entries[x.oldest].Hash == 0 {
		x.oldest++
	}
}

// Forget removes the entry of a stanza, if there is one.
func (m *Memory) Forget(hash uint64) {
	if m.hashIndex != nil {
		if n := m.hashIndex.table[m.slot(hash)]; n != 0 {
			m.removeAt(int(n) - 1)
		}
		return
	}
	m.entries = slices.DeleteFunc(m.entries, func(s Stanza) bool { return s.Hash == hash })
}

// Prune removes the entries that are older than maxAge. It returns the number
// of removed entries with the flag Unread.
func (m *Memory) Prune(now time.Time, maxAge time.Duration) (counted int32) {
	oldest := now.Add(-maxAge).Unix()
	for m.Len() > 0 && int64(m.oldest().At) < oldest {
		if m.removeOldest().Has(Unread) {
			counted++
		}
	}
	if !m.hasGoodIndex() {
		m.rebuild()
		m.entries = Shrunk(m.entries)
	}
	return counted
}

func (m *Memory) oldest() *Stanza {
	if m.hashIndex == nil {
		return &m.entries[0]
	}
	return &m.entries[m.hashIndex.oldest]
}

// Grown returns list if it has room for another element. Otherwise it returns a
// copy with room for a few more. Each account has several such lists, and they
// would waste much memory if append doubled them.
func Grown[T any](list []T) []T {
	if len(list) == 0 || len(list) < cap(list) {
		return list
	}
	return copyWithRoom(list)
}

// Shrunk returns list, or a smaller copy if much of its capacity is unused.
func Shrunk[T any](list []T) []T {
	if len(list) == 0 {
		return nil
	}
	// The runtime rounds a capacity up, by less than a fifth.
	if needed := withRoom(len(list)); cap(list) <= needed+needed/5 {
		return list
	}
	return copyWithRoom(list)
}

// copyWithRoom returns a copy of list with room for a few more elements.
func copyWithRoom[T any](list []T) []T {
	// Unlike make, Grow uses the whole block that the runtime allocates.
	return append(slices.Grow([]T(nil), withRoom(len(list))), list...)
}

// withRoom returns the capacity for a list of n elements.
func withRoom(n int) int { return (n+n/16)/4*4 + 4 }
