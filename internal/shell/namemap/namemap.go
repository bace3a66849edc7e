// Package namemap provides a map for large numbers of short-lived names, such
// as accounts. It can report without a lock that a name is missing, and it
// frees memory when it shrinks.
package namemap

import (
	"hash/maphash"
	"iter"
	"maps"
)

// seed makes the hashes unpredictable, so that nobody can choose names with the
// same hash.
var seed = maphash.MakeSeed()

// Hash returns the hash of a name in a [Map]. It differs between processes.
func Hash(name string) uint64 { return maphash.String(seed, name) }

// Map maps names to values. The caller must hold a lock for all methods except
// Lacks. The zero Map is empty.
type Map[V any] struct {
	values       map[string]V
	maxNames     int // the largest number of names since values was created
	fingerprints fingerprints
}

// Lacks reports whether the map certainly has no name with this hash. The
// caller need not hold a lock. Without a lock, the result may already be out of
// date.
func (m *Map[V]) Lacks(hash uint64) bool { return !m.fingerprints.has(hash) }

// Get returns the value of a name, or the zero value.
func (m *Map[V]) Get(name string) V { return m.values[name] }

// Len returns the number of names.
func (m *Map[V]) Len() int { return len(m.values) }

// All returns each name once. Names may be deleted during the iteration. All
// can return a name after it was deleted.
func (m *Map[V]) All() iter.Seq2[string, V] { return maps.All(m.values) }

// Set stores v under a name. It does not copy the name. If the name is part of
// a larger string, that string stays in memory.
func (m *Map[V]) Set(name string, v V) {
	if m.values == nil {
		m.values = make(map[string]V)
	}
	before := len(m.values)
	m.values[name] = v
	if len(m.values) > before {
		m.fingerprints.add(Hash(name))
		m.maxNames = max(m.maxNames, len(m.values))
	}
}

// Delete removes a name, if it exists.
func (m *Map[V]) Delete(name string) {
	before := len(m.values)
	delete(m.values, name)
	if len(m.values) == before {
		return
	}
	m.fingerprints.remove(Hash(name))
	// Go's maps never shrink, so copy the names to a new map. This costs less
	// than the deletions before it.
	if m.maxNames >= minShrinkSize && len(m.values) <= m.maxNames/4 {
		smaller := make(map[string]V, len(m.values))
		maps.Copy(smaller, m.values)
		m.values = smaller
		m.maxNames = len(smaller)
	}
}

// Fingerprints returns the number of entries that Lacks uses. It should equal
// Len.
func (m *Map[V]) Fingerprints() int { return m.fingerprints.entries }

// minShrinkSize is the minimum size of a map or table that is replaced by a
// smaller one when most of its entries have been removed.
const minShrinkSize = 16
