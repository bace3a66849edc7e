package push

import (
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file calls the Observer, Resumption and the Logger after the Engine has
// acted. The calls are added in engine_report.go.

// maxCallbacks limits the pending callbacks of an account. Beyond it, the
// oldest callbacks are dropped. A call of Resumption is only dropped if there
// is a newer one for the same session.
const maxCallbacks = 256

// callbackQueue contains the pending callbacks of an account. A callback is a
// call of an Observer, Resumption or the Logger. The calls are made one after
// another, in the order in which they were added. Handle waits for the
// callbacks that report its event.
//
// Usually a new goroutine makes the calls. If a call exceeds its time limit,
// another goroutine makes the next ones. Until the hanging call returns, it
// skips further calls of the same hook.
//
// Calls of quick Observers (see Observer.Quick) need no new goroutine. They are
// made by the goroutine that has made the Decision, after it has released all
// mutexes. So the event and the Decision need not be copied for them.
//
// The shard's mu guards the fields.
type callbackQueue struct {
	timedCall // the running call
	en        *entry
	pending   []callback // oldest first
	running   bool       // a callbackRunner exists
	// generation is the number of callbackRunners that were replaced because a
	// call was hanging.
	generation int
	hanging    int            // calls that exceeded their time limit and are still running
	hook       *hostcall.Func // the function of the running call

	// To wait for the callbacks that are now in the queue, a waiter copies the
	// value of added, and waits until finished has reached it.
	added    uint64 // callbacks that were ever added
	finished uint64 // callbacks that have returned, timed out, or were dropped
	waiters  []waiter

	// skipped contains calls of Resumption that were skipped because
	// earlier calls were hanging. They are added to pending again when a
	// hanging call for this account returns. If only calls for other accounts
	// are hanging, this happens after Config.HookTimeout.
	skipped []callback
	// borrowed is a callback whose arguments belong to the caller of Handle.
	// Only this caller can make the call, so borrowed is not in pending. See
	// reportDecision.
	borrowed     callback
	borrowedArgs decidedArgs // the arguments of borrowed
}

// callback is a pending call of a hook.
type callback struct {
	hook    *hostcall.Func
	session string // the session's ID for a call of Resumption, otherwise empty
	// decided contains the arguments for a call of Observer.Decided. For other
	// calls it is nil, and f makes the call.
	decided *decidedArgs
	f       func()
}

// These pools contain unused values.
var (
	callbackQueuePool = sync.Pool{New: func() any {
		q := new(callbackQueue)
		q.owner = q
		return q
	}}
	decidedArgsPool = sync.Pool{New: func() any { return new(decidedArgs) }}
)

// waiter is a caller that waits for callbacks.
type waiter struct {
	number uint64        // the wait ends when callbackQueue.finished reaches number
	done   chan struct{} // gets a value at the end of the wait; has a buffer of one
}

// addCallback adds a callback that calls f. session is the session's ID for a
// call of Resumption, and otherwise empty. The shard's mu must be held.
func (en *entry) addCallback(h *hostcall.Func, session string, f func()) {
	en.queueCallback(callback{hook: h, session: session, f: f})
}

// queueCallback adds c to the account's callbacks. If there are too many, it
// drops the oldest one. The shard's mu must be held.
func (en *entry) queueCallback(c callback) {
	q := en.getCallbacks()
	if len(q.pending) >= maxCallbacks {
		old := q.take()
		if old.session != "" {
			q.skipped = append(q.skipped, old)
			q.requeueSkipped()
		}
		old.hook.Skip()
		q.finished++
	}
	q.add(c)
}

// getCallbacks returns the account's callbackQueue, and creates it if
// necessary.
func (en *entry) getCallbacks() *callbackQueue {
	if en.callbacks == nil {
		q := callbackQueuePool.Get().(*callbackQueue)
		q.en = en
		en.callbacks = q
	}
	return en.callbacks
}

func (q *callbackQueue) add(c callback) {
	q.added++
	q.pending = append(q.pending, c)
}

// take removes the oldest pending callback and returns it.
func (q *callbackQueue) take() callback {
	c := q.pending[0]
	q.pending = slices.Delete(q.pending, 0, 1)
	return c
}

// callbackRun is the result of startCallbacks and reserveCallbacks. The caller
// passes it to finishCallbacks, after it has released the shard's mutex. The
// zero callbackRun means that there is nothing to wait for.
type callbackRun struct {
	// first is the first call, if finishCallbacks must make the calls itself.
	first callback
	// runner makes the calls after first.
	runner callbackRunner
	// done is set if another goroutine makes the calls. It gets a value when
	// they have returned.
	done chan struct{}
}

// finishCallbacks returns when the calls of r have returned. If no other
// goroutine makes them, finishCallbacks makes them itself. The caller must not
// hold a mutex.
func (e *Engine) finishCallbacks(r callbackRun) {
	switch {
	case r.first.hook != nil:
		r.runner.runReserved(&r.first)
	case r.done != nil:
		<-r.done
		e.doneChans.Put(r.done)
	}
}

// startCallbacks starts a goroutine that makes the pending calls of an account,
// unless there already is one. If wait is set, the caller must pass the result
// to finishCallbacks, which waits for the calls unless the Engine is closed.
// s.mu must be held.
func (e *Engine) startCallbacks(s *shard, en *entry, wait bool) callbackRun {
	q := en.callbacks
	if q == nil || q.finished == q.added {
		return callbackRun{}
	}
	if !q.running {
		q.running = true
		e.ops.add()
		go callbackRunner{e, s, q, q.generation}.run()
	}
	if !wait || e.closed.Load() {
		return callbackRun{}
	}
	done, ok := e.doneChans.Get().(chan struct{})
	if !ok {
		done = make(chan struct{}, 1)
	}
	q.waiters = append(q.waiters, waiter{q.added, done})
	return callbackRun{done: done}
}

// reserveCallbacks does the same as startCallbacks, but leaves the calls to
// finishCallbacks if possible, to save the goroutine. So the caller must pass
// the result to finishCallbacks even if wait is not set.
//
// finishCallbacks can only make the calls if they are all for quick Observers,
// no earlier call of a quick Observer is hanging, and no goroutine is making
// calls for the account.
func (e *Engine) reserveCallbacks(s *shard, en *entry, now time.Time, wait bool) callbackRun {
	q := en.callbacks
	if q == nil || q.running || !e.areAllQuick(q) {
		return e.startCallbacks(s, en, wait)
	}
	q.running = true
	e.ops.add()
	first := q.borrowed
	q.borrowed = callback{}
	if first.hook == nil {
		first = q.take()
	}
	q.hook = first.hook
	e.watchCall(s, &q.timedCall, now.Add(e.cfg.HookTimeout))
	return callbackRun{first: first, runner: callbackRunner{e, s, q, q.generation}}
}

// areAllQuick reports whether q has callbacks, and the caller of
// reserveCallbacks may make them itself.
func (e *Engine) areAllQuick(q *callbackQueue) bool {
	if q.borrowed.hook != nil { // reportDecision has checked it
		return true
	}
	return len(q.pending) > 0 && !slices.ContainsFunc(q.pending, e.isSlow) &&
		e.hooks.quick.Hanging() == 0
}

// isSlow reports whether c is not for a quick Observer.
func (e *Engine) isSlow(c callback) bool { return c.hook != &e.hooks.quick }

// callbackRunner makes the calls of a callbackQueue in one goroutine.
//
// If a call exceeds its time limit, the method overrun starts a new runner for
// the remaining calls. The old runner is then replaced, and ends when the call
// returns.
//
// The methods are not nested more deeply than necessary. Otherwise the stack of
// each new goroutine would have to grow, which doubles the cost of a callback.
type callbackRunner struct {
	e          *Engine
	s          *shard
	q          *callbackQueue
	generation int // the value of q.generation when the runner was created
}

// run makes the pending calls. It is called in a new goroutine.
func (r callbackRunner) run() {
	r.s.mu.Lock()
	for r.hasNext() {
		if c, ok := r.takeNext(); ok {
			r.s.mu.Unlock()
			r.makeCall(&c)
		}
	}
	r.retire()
	r.s.mu.Unlock()
}

// maxReserved limits the calls of runReserved.
const maxReserved = 8

// runReserved is called by finishCallbacks. It makes the call in the argument
// first, and then the pending calls of quick Observers. If other calls are
// pending, or more than maxReserved, it starts a new goroutine for them.
func (r callbackRunner) runReserved(first *callback) {
	r.makeCall(first)
	for n := 1; r.hasNext(); n++ {
		if n == maxReserved || r.e.isSlow(r.q.pending[0]) {
			go r.run()
			r.s.mu.Unlock()
			return
		}
		if c, ok := r.takeNext(); ok {
			r.s.mu.Unlock()
			r.makeCall(&c)
		}
	}
	r.retire()
	r.s.mu.Unlock()
}

// isReplaced reports whether a new runner has replaced r. r.s.mu must be held.
func (r callbackRunner) isReplaced() bool { return r.q.generation != r.generation }

// hasNext reports whether r must make another call. r.s.mu must be held.
func (r callbackRunner) hasNext() bool { return !r.isReplaced() && len(r.q.pending) > 0 }

// takeNext removes the next callback from the queue and starts its time limit.
// ok is false if the call must not be made, because earlier calls of the same
// hook are hanging, or because the Engine was closed. r.s.mu must be held.
func (r callbackRunner) takeNext() (c callback, ok bool) {
	e, q := r.e, r.q
	if e.closed.Load() {
		q.dropPending()
		return c, false
	}
	c = q.take()
	if c.hook.Barred(q.en.name) {
		if c.session != "" {
			q.skipped = append(q.skipped, c)
		}
		q.countFinished()
		return c, false
	}
	q.hook = c.hook
	e.watchCall(r.s, &q.timedCall, e.now().Add(e.cfg.HookTimeout))
	return c, true
}

// makeCall makes the call c. Then it locks r.s.mu and records that the call has
// returned. r.s.mu must not be held when makeCall is called.
//
// If the host's code calls runtime.Goexit, the current goroutine ends, and
// makeCall starts a new one for the remaining calls.
func (r callbackRunner) makeCall(c *callback) {
	exited := true // set to false if the host's code returns or panics
	defer func() {
		if exited {
			r.s.mu.Lock()
			r.recordReturn(c.hook)
			r.s.mu.Unlock()
			go r.run()
		}
	}()
	c.run()
	exited = false
	r.s.mu.Lock()
	c.recycle()
	r.recordReturn(c.hook)
}

// recordReturn records that a call of the hook has returned. r.s.mu must be
// held.
func (r callbackRunner) recordReturn(hook *hostcall.Func) {
	q := r.q
	if !r.isReplaced() {
		q.unlink()
		q.countFinished()
		return
	}
	// The call was hanging.
	hook.Returned(q.en.name)
	q.hanging--
	q.requeueSkipped()
	if len(q.pending) > 0 {
		r.e.startCallbacks(r.s, q.en, false)
	} else {
		q.releaseIfUnused()
		r.s.reschedule(r.e, q.en, r.e.now())
	}
}

// retire is called when r has no more calls to make. r.s.mu must be held.
func (r callbackRunner) retire() {
	if r.isReplaced() {
		return
	}
	en := r.q.en
	r.q.running = false
	r.q.releaseIfUnused()
	if _, idle := en.idleAt(); idle || en.callbacks.hasOnlySkipped() {
		// The account may not be needed in memory any more.
		r.s.reschedule(r.e, en, r.e.now())
	}
	r.e.ops.done()
}

// dropPending drops all callbacks that are not running. The shard's mu must be
// held.
func (q *callbackQueue) dropPending() {
	for len(q.pending) > 0 {
		c := q.take()
		c.recycle()
		c.hook.Skip()
		q.countFinished()
	}
	q.skipped = nil
}

// releaseIfUnused removes the queue from its account if it is empty and no call
// is running or hanging. The shard's mu must be held.
func (q *callbackQueue) releaseIfUnused() {
	if q.running || q.hanging > 0 || len(q.skipped) > 0 {
		return
	}
	q.en.callbacks = nil
	if q.generation == 0 { // otherwise an old callbackRunner may still refer to the queue
		q.en = nil
		q.added = 0
		q.finished = 0
		callbackQueuePool.Put(q)
	}
}

// run makes the call and recovers a panic.
func (c *callback) run() {
	returned := false // stays false after a panic or runtime.Goexit
	defer func() {
		if !returned {
			_ = c.hook.Panicked(recover())
		}
	}()
	if args := c.decided; args != nil {
		args.observer.Decided(args.number, args.at, args.ev, args.d, args.took)
	} else {
		c.f()
	}
	returned = true
}

// isBusy reports whether callbacks are running or pending. It ignores hanging
// calls. q can be nil.
func (q *callbackQueue) isBusy() bool {
	return q != nil && (q.running || len(q.skipped) > 0)
}

// hasOnlySkipped reports whether the queue contains only skipped calls of
// Resumption. The result is false if a call is hanging, because the skipped
// calls are added to pending again when it returns. q can be nil.
func (q *callbackQueue) hasOnlySkipped() bool {
	return q != nil && !q.running && q.hanging == 0 && len(q.skipped) > 0
}

// requeueSkipped adds the skipped calls of Resumption to q.pending again. It
// omits a call if there is a newer one for the same session.
func (q *callbackQueue) requeueSkipped() {
	for i, c := range q.skipped {
		isNewer := func(o callback) bool { return o.session == c.session }
		later := q.skipped[i+1:]
		if !slices.ContainsFunc(later, isNewer) && !slices.ContainsFunc(q.pending, isNewer) {
			q.add(c)
		}
	}
	q.skipped = nil
}

// countFinished increases q.finished by one, and wakes the waiters that have
// waited for the new value.
func (q *callbackQueue) countFinished() {
	q.finished++
	if len(q.waiters) == 0 {
		return
	}
	q.waiters = slices.DeleteFunc(q.waiters, func(w waiter) bool {
		if w.number > q.finished {
			return false
		}
		w.done <- struct{}{}
		return true
	})
}

// overrun is called when the running call exceeds its time limit. It starts a
// new callbackRunner for the remaining callbacks. s.mu must be held.
func (q *callbackQueue) overrun(e *Engine, s *shard, _ time.Time) {
	q.hook.Overran(q.en.name)
	if e.strict != nil {
		e.strict.recordSlow(q.hook, q.en.name)
	}
	q.generation++
	q.hanging++
	q.countFinished()
	go callbackRunner{e, s, q, q.generation}.run()
}
