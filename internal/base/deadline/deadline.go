// Package deadline has a queue that is ordered by time, and sets timers.
package deadline

import (
	"container/heap"
	"time"
)

// Earlier returns the earlier of two times. The zero time stands for never.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Item must be embedded in the entries of a Queue. The zero Item is not in a
// queue.
type Item struct {
	at    int64  // nanoseconds since 1970
	seq   uint32 // number of the Set call that set at, modulo 2^32
	index int32  // index in the heap plus one, or 0
}

func (i *Item) item() *Item { return i }

// At returns the time of the entry. It is zero if the entry is not in a queue.
func (i *Item) At() time.Time {
	if i.index == 0 {
		return time.Time{}
	}
	return time.Unix(0, i.at)
}

// Entry is implemented by pointers to structs that embed Item.
type Entry interface {
	comparable
	item() *Item
}

// Queue orders entries by time. Entries with the same time are in the order of
// their Set calls. The zero Queue is empty. It is not safe for simultaneous
// use.
type Queue[E Entry] struct {
	h   entries[E]
	seq uint32
}

// Set adds e to the queue, or changes its time. If the time is zero, Set
// removes e from the queue.
func (q *Queue[E]) Set(e E, at time.Time) {
	it := e.item()
	switch {
	case at.IsZero():
		if it.index > 0 {
			heap.Remove(&q.h, int(it.index-1))
		}
	case it.index > 0 && it.at == at.UnixNano():
	default:
		q.seq++
		it.at = at.UnixNano()
		it.seq = q.seq
		if it.index > 0 {
			heap.Fix(&q.h, int(it.index-1))
		} else {
			heap.Push(&q.h, e)
		}
	}
}

// Next returns the time of the first entry, or zero if there is none.
func (q *Queue[E]) Next() time.Time {
	if len(q.h) == 0 {
		return time.Time{}
	}
	return q.h[0].item().At()
}

// Pop removes and returns the first entry. If its time is after now, or the
// queue is empty, Pop returns false.
func (q *Queue[E]) Pop(now time.Time) (e E, ok bool) {
	if len(q.h) == 0 || now.UnixNano() < q.h[0].item().at {
		return e, false
	}
	return heap.Pop(&q.h).(E), true
}

// Len returns the number of entries.
func (q *Queue[E]) Len() int { return len(q.h) }

type entries[E Entry] []E

func (h entries[E]) Len() int { return len(h) }
func (h entries[E]) Less(i, j int) bool {
	a := h[i].item()
	b := h[j].item()
	if a.at == b.at {
		return int32(a.seq-b.seq) < 0 // also after an overflow
	}
	return a.at < b.at
}
func (h entries[E]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].item().index = int32(i + 1)
	h[j].item().index = int32(j + 1)
}
func (h *entries[E]) Push(x any) {
	e := x.(E)
	*h = append(*h, e)
	e.item().index = int32(len(*h))
}
func (h *entries[E]) Pop() any {
	old := *h
	e := old[len(old)-1]
	var none E
	old[len(old)-1] = none
	*h = old[:len(old)-1]
	if len(*h) < cap(*h)/4 && cap(*h) > 16 { // copy the entries to free unused memory
		*h = append(make(entries[E], 0, 2*len(*h)), *h...)
	}
	e.item().index = 0
	return e
}

// SetTimer makes the timer t call f in its own goroutine after d. If *t is nil,
// SetTimer creates the timer. Otherwise it only changes the time, and ignores
// f.
//
// SetTimer never passes zero to package time. With testing/synctest, the
// runtime would run such a timer on the spot, and not after the other
// goroutines have blocked (timer.modify in package runtime).
func SetTimer(t **time.Timer, d time.Duration, f func()) {
	d = max(d, 1)
	if *t == nil {
		*t = time.AfterFunc(d, f)
	} else {
		(*t).Reset(d)
	}
}

// StopTimer stops t, which can be nil.
func StopTimer(t *time.Timer) {
	if t != nil {
		t.Stop()
	}
}
