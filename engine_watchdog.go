package push

import (
	"sync"
	"sync/atomic"
	"time"
)

// This file notices callbacks and calls of the Store that exceed their time
// limit.

// timedCall is a running call of the host's code that has a time limit. Each
// shard has a list of its timedCalls, which the shard's mu guards.
//
// The watchdog checks all lists with a single timer. A timer for each call
// would cost more, because almost all calls return at once.
type timedCall struct {
	next, prev *timedCall // neighbours in the shard's list, or nil
	deadline   instant
	owner      interface {
		// overrun is called once if the call does not return before the
		// deadline. s.mu is held.
		overrun(e *Engine, s *shard, now time.Time)
	}
}

// watchdog is a timer that calls checkTimedCalls at the earliest deadline of
// all timedCalls, or earlier.
type watchdog struct {
	next  atomic.Int64 // the time for which timer is set, as an instant, or zero
	mu    sync.Mutex   // guards timer
	timer *time.Timer
}

// watchCall adds c to the shard's list of running calls. Call c.unlink when the
// call has returned. s.mu must be held.
func (e *Engine) watchCall(s *shard, c *timedCall, deadline time.Time) {
	c.unlink()
	c.deadline = toInstant(deadline)
	c.prev = &s.timedCalls
	c.next = s.timedCalls.next
	c.prev.next = c
	c.next.prev = c
	if next := e.watchdog.next.Load(); next == 0 || int64(c.deadline) < next {
		e.watchdog.schedule(e, c.deadline)
	}
}

// unlink removes c from its list. It does nothing if c is not in a list.
func (c *timedCall) unlink() {
	if c.next != nil {
		c.prev.next = c.next
		c.next.prev = c.prev
		c.next = nil
		c.prev = nil
	}
}

// schedule sets the timer to the given time, unless it is already set to an
// earlier time.
func (w *watchdog) schedule(e *Engine, at instant) {
	w.mu.Lock()
	defer w.mu.Unlock()
	old := w.next.Load()
	firesInTime := old != 0 && old <= int64(at)
	if firesInTime || e.closed.Load() {
		return
	}
	w.next.Store(int64(at))
	setTimer(&w.timer, at.time().Sub(e.now()), e.checkTimedCalls)
}

// checkTimedCalls is called when the watchdog's timer fires. It calls the
// method overrun of each timedCall that has exceeded its deadline.
func (e *Engine) checkTimedCalls() {
	e.ops.add()
	defer e.ops.done()
	e.watchdog.next.Store(0)
	if e.closed.Load() {
		return
	}
	var next instant
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		now := e.now()
		var late []*timedCall
		for c := s.timedCalls.next; c != &s.timedCalls; c = c.next {
			if c.deadline <= toInstant(now) {
				late = append(late, c)
			} else if next == 0 || c.deadline < next {
				next = c.deadline
			}
		}
		for _, c := range late {
			c.unlink()
			c.owner.overrun(e, s, now)
		}
		s.mu.Unlock()
	}
	if next != 0 {
		e.watchdog.schedule(e, next)
	}
}
