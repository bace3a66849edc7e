package xmpp

import (
	"slices"
	"time"
)

// MaxPageBytes limits the stanzas that a login or a query brings, except for
// the last one. A Queue must have room for several such pages, because a client
// can ask again before it acknowledges.
const MaxPageBytes = 2 << 20

// A Queue has the stanzas that a client has not acknowledged (XEP-0198 §4).
type Queue struct {
	Acked   uint32   // the number of stanzas that the client has acknowledged
	Stanzas [][]byte // the stanzas after those
	// Times says when a stanza was added, by the number of stanzas before it.
	Times map[uint32]time.Time
}

// Add appends a stanza.
func (q *Queue) Add(stanza []byte) {
	if q.Times == nil {
		q.Times = make(map[uint32]time.Time)
	}
	q.Times[q.Acked+uint32(len(q.Stanzas))] = time.Now()
	q.Stanzas = append(q.Stanzas, stanza)
}

// Delayed returns the stanzas for a resumption at a domain. Each message gets
// its time, or apps show it as if it had just come (XEP-0203).
func (q *Queue) Delayed(domain string) (stanzas [][]byte) {
	for i, stanza := range q.Stanzas {
		if added, ok := q.Times[q.Acked+uint32(i)]; ok && needsDelay(stanza, domain) {
			stanza = withDelay(stanza, domain, added)
		}
		stanzas = append(stanzas, stanza)
	}
	return stanzas
}

// Size returns the number of bytes in the stanzas.
func (q *Queue) Size() (size int) {
	for _, stanza := range q.Stanzas {
		size += len(stanza)
	}
	return size
}

// Acknowledge removes and returns the stanzas that an <a/> or a <resume/>
// acknowledges. It reports whether that element's count is valid.
func (q *Queue) Acknowledge(e Element) (received [][]byte, isValid bool) {
	if e.H == nil || *e.H-q.Acked > uint32(len(q.Stanzas)) {
		return nil, false
	}
	return q.Remove(int(*e.H - q.Acked)), true
}

// Remove removes and returns the first n stanzas, which then count as
// acknowledged.
func (q *Queue) Remove(n int) [][]byte {
	removed := slices.Clone(q.Stanzas[:n])
	q.Stanzas = slices.Delete(q.Stanzas, 0, n) // this lets go of their memory
	for range n {
		delete(q.Times, q.Acked)
		q.Acked++
	}
	return removed
}
