package pushlink

import (
	"slices"
	"time"
)

// This file decides in which order the accounts' stanzas are written to a
// stream. It has no lock and no clock.
//
// The other server may read slowly, and the network buffers megabytes. A stanza
// then waits for everything that was written before it. So each account may
// have only a small share of bytes that the other server has not read yet. Only
// one unread stanza of the whole stream may exceed its account's share, and the
// accounts take turns for that.
//
// A stanza counts as read when it or a later stanza has got a reply. Without a
// reply, it counts as read when a slow server would have read it.

const (
	// slowRate is the number of bytes that a slow server reads in a second.
	// Prosody's default configuration allows 30 kB (limits.s2sin).
	slowRate = 25_000
	// share is the number of unread bytes that each account may have. With
	// maxStanza, even three accounts occupy Prosody for less than two seconds.
	share = 8 << 10
	// maxWaiting limits the bytes of an account that wait for their turn. Each
	// waiting publish occupies one of the Engine's slots for the service.
	maxWaiting = 256 << 10
)

// A parcel is a stanza in a queue.
type parcel struct {
	lane  *lane
	data  []byte // nil after the parcel was taken
	size  int
	taken chan struct{} // closed when the queue no longer needs data
	read  bool          // the parcel counts as read
}

// A lane contains the parcels of one account.
type lane struct {
	account      string
	waiting      []*parcel // oldest first
	waitingBytes int
	unreadBytes  int
}

// exceedsShare reports whether the next parcel would exceed the account's
// share. l.waiting must not be empty.
func (l *lane) exceedsShare() bool {
	return l.unreadBytes+l.waiting[0].size > share
}

// A queue contains the stanzas of an outgoing stream, until the other server
// has read them. The zero queue is empty.
type queue struct {
	lanes map[string]*lane // by account; those with waiting or unread parcels
	turns []*lane          // the lanes with waiting parcels, next turn first

	unread []*parcel // in the order in which they were taken
	readAt time.Time // when unread[0] counts as read without a reply
	excess *parcel   // the unread parcel that exceeded its share, or nil
}

// add adds a stanza of an account. It returns nil if too many bytes of the
// account are waiting.
func (q *queue) add(account string, stanza []byte) *parcel {
	l := q.lanes[account]
	if l == nil {
		l = &lane{account: account}
	}
	if l.waitingBytes+len(stanza) > maxWaiting {
		return nil
	}
	if q.lanes == nil {
		q.lanes = make(map[string]*lane)
	}
	q.lanes[account] = l
	if len(l.waiting) == 0 {
		q.turns = append(q.turns, l)
	}
	p := &parcel{lane: l, data: stanza, size: len(stanza), taken: make(chan struct{})}
	l.waiting = append(l.waiting, p)
	l.waitingBytes += p.size
	return p
}

// withdraw removes a parcel that waits. It reports false if the parcel has
// already been taken.
func (q *queue) withdraw(p *parcel) bool {
	l := p.lane
	i := slices.Index(l.waiting, p)
	if i < 0 {
		return false
	}
	l.waiting = slices.Delete(l.waiting, i, i+1)
	l.waitingBytes -= p.size
	if len(l.waiting) == 0 {
		q.removeTurn(l)
	}
	q.dropIfEmpty(l)
	return true
}

// takeInto appends the stanzas that may be written now to batch, until batch
// has at least size bytes.
func (q *queue) takeInto(batch []byte, size int, now time.Time) []byte {
	for len(q.unread) > 0 && !now.Before(q.readAt) {
		q.markOldestRead(q.readAt)
	}
	for len(batch) < size {
		i := slices.IndexFunc(q.turns, q.mayWrite)
		if i < 0 {
			break
		}
		p := q.take(q.turns[i], now)
		batch = append(batch, p.data...)
		p.data = nil
		close(p.taken)
	}
	return batch
}

// mayWrite reports whether the next parcel of l may be written now.
func (q *queue) mayWrite(l *lane) bool {
	return q.excess == nil || !l.exceedsShare()
}

// take moves the next parcel of l to q.unread, and l to the end of q.turns.
func (q *queue) take(l *lane, now time.Time) *parcel {
	p := l.waiting[0]
	if l.exceedsShare() {
		q.excess = p
	}
	l.waiting = slices.Delete(l.waiting, 0, 1)
	l.waitingBytes -= p.size
	l.unreadBytes += p.size

	q.removeTurn(l)
	if len(l.waiting) > 0 {
		q.turns = append(q.turns, l)
	}
	if len(q.unread) == 0 {
		q.readAt = now.Add(timeToRead(p))
	}
	q.unread = append(q.unread, p)
	return p
}

// nextChance returns when to call takeInto again, after it has returned
// nothing. ok is false if no parcel waits.
func (q *queue) nextChance() (at time.Time, ok bool) {
	return q.readAt, len(q.turns) > 0
}

// confirm records that a parcel which was taken has got a reply.
func (q *queue) confirm(p *parcel, now time.Time) {
	for !p.read {
		q.markOldestRead(now)
	}
}

// markOldestRead records that the other server has read q.unread[0] at the
// given time.
func (q *queue) markOldestRead(at time.Time) {
	p := q.unread[0]
	q.unread[0] = nil
	q.unread = q.unread[1:]
	if len(q.unread) > 0 {
		q.readAt = at.Add(timeToRead(q.unread[0]))
	}
	if q.excess == p {
		q.excess = nil
	}
	p.read = true
	p.lane.unreadBytes -= p.size
	q.dropIfEmpty(p.lane)
}

func (q *queue) removeTurn(l *lane) {
	i := slices.Index(q.turns, l)
	q.turns = slices.Delete(q.turns, i, i+1)
}

func (q *queue) dropIfEmpty(l *lane) {
	if l.waitingBytes == 0 && l.unreadBytes == 0 {
		delete(q.lanes, l.account)
	}
}

// timeToRead returns how long a slow server needs to read a parcel.
func timeToRead(p *parcel) time.Duration {
	return time.Duration(p.size) * time.Second / slowRate
}
