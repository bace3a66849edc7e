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
	// Notes has a note for each stanza, by the number of stanzas before it.
	Notes map[uint32]note
}

// Add appends a stanza.
func (q *Queue) Add(stanza []byte) {
	if q.Notes == nil {
		q.Notes = make(map[uint32]note)
	}
	q.Notes[q.Acked+uint32(len(q.Stanzas))] = noteOf(stanza, time.Now())
	q.Stanzas = append(q.Stanzas, stanza)
}

// note returns the note for q.Stanzas[i].
func (q *Queue) note(i int) note {
	if n, ok := q.Notes[q.Acked+uint32(i)]; ok {
		return n
	}
	return noteOf(q.Stanzas[i], time.Time{}) // earlier versions stored no notes
}

// ArchiveIDs returns the IDs of the queued messages that an archive has.
func (q *Queue) ArchiveIDs() []string { return q.idsOfFirst(len(q.Stanzas)) }

// idsOfFirst is like ArchiveIDs, for the first n stanzas.
func (q *Queue) idsOfFirst(n int) (ids []string) {
	for i := range n {
		if id := q.note(i).ID; id != "" {
			ids = append(ids, id)
		}
	}
	return ids
}

// Delayed returns the stanzas for a resumption at a domain. Each message gets
// its time, or apps show it as if it had just come (XEP-0203).
func (q *Queue) Delayed(domain string) (stanzas [][]byte) {
	for i, stanza := range q.Stanzas {
		if queued := q.note(i).Time; !queued.IsZero() {
			stanza = withDelay(stanza, domain, queued)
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

// Acknowledge calls Remove for the stanzas that an <a/> or a <resume/>
// acknowledges. It reports whether that element's count is valid.
func (q *Queue) Acknowledge(e Element) (archiveIDs []string, isValid bool) {
	if e.H == nil || *e.H-q.Acked > uint32(len(q.Stanzas)) {
		return nil, false
	}
	return q.Remove(int(*e.H - q.Acked)), true
}

// Remove removes the first n stanzas, which then count as acknowledged. It
// returns the IDs of those that an archive has.
func (q *Queue) Remove(n int) (archiveIDs []string) {
	archiveIDs = q.idsOfFirst(n)
	q.Stanzas = slices.Delete(q.Stanzas, 0, n) // this lets go of their memory
	for range n {
		delete(q.Notes, q.Acked)
		q.Acked++
	}
	return archiveIDs
}
