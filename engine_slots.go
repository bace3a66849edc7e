package push

import (
	"sync"
	"sync/atomic"
)

// This file limits the concurrent calls of the Store.

const (
	// maxBackground limits the calls for which no caller of the Engine waits.
	// These are writes of Health and snapshots. The limit is high, because some
	// Stores commit concurrent calls together.
	maxBackground = 64
	// maxReads limits the reads of registrations. Further reads wait in the
	// Engine, where Config.StoreTimeout does not count yet. Otherwise a burst
	// would make the calls of a healthy Store time out.
	maxReads = 256
)

// slots limits concurrent calls of one kind. Calls that have to wait start in
// their order.
type slots struct {
	limit int

	mu      sync.Mutex    // guards the fields below
	running int           // slots in use
	waiting []func(*slot) // functions that wait for a slot
}

// slot is the permission to make one call. A nil slot stands for a call that
// needs no permission.
type slot struct {
	of    *slots
	freed atomic.Bool
}

// start calls f in a new goroutine as soon as a slot is free. f must free the
// slot.
func (p *slots) start(f func(*slot)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running >= p.limit {
		p.waiting = append(p.waiting, f)
		return
	}
	p.running++
	go f(&slot{of: p})
}

// len returns the number of calls that have a slot or wait for one.
func (p *slots) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.running + len(p.waiting)
}

// free frees the slot. If functions are waiting for a slot, free starts the
// next one. Further calls of free, and calls for a nil slot, do nothing.
func (sl *slot) free() {
	if sl == nil || sl.freed.Swap(true) {
		return
	}
	p := sl.of
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.waiting) == 0 {
		p.running--
		p.waiting = nil // a burst must not keep its memory
		return
	}
	go p.waiting[0](&slot{of: p})
	p.waiting[0] = nil
	p.waiting = p.waiting[1:]
}
