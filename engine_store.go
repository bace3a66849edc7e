package push

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file contains the queue of an account's calls of the Store.
//
// The Engine calls the Store for these reasons:
//
//   - to read the registrations of an account (startRead)
//   - to add or remove a registration, because a client enables or disables push
//     (changeRegistrations)
//   - to write changes of a registration's Health (startWrite)
//   - to store a snapshot of the account, if the Store is a Keeper
//     (updateSnapshot)
//
// The calls for one account are made one after another, in a goroutine of
// runStoreQueue. Each result is applied before the next call. So a hanging call
// only delays other calls for the same account.
//
// A caller waits for a limited time. But even if it has given up, the next call
// does not start before the current one has returned, and its result is still
// applied. Otherwise an earlier change could overwrite a later one.

// storeQueue contains the pending Store calls of one account. The shard's mu
// guards the fields.
type storeQueue struct {
	timedCall              // the running call
	slot      *slot        // the slot of the running call, or nil
	calls     []*storeCall // the next calls
	running   bool         // a goroutine of runStoreQueue exists
	late      bool         // the running call has exceeded its time limit

	// readDone is closed when the current read of the registrations has ended.
	// It is nil if no read is in progress.
	readDone  chan struct{}
	nextRead  time.Time // when to read the registrations again, or zero
	readFails int       // consecutive failed reads

	deferred   []*deferredEvent // events that wait for the registrations, oldest first
	weight     int              // the sum of the weights of these events
	phoneCalls int              // the number of phone calls among them
	deciding   bool             // decideDeferred is running

	unwritten    []healthUpdate // changes of Health that the Store must still receive
	writing      []healthUpdate // changes of Health that the running call writes
	waitsForSlot bool           // the next write waits for a background slot
	nextWrite    time.Time      // when to repeat a failed write, or zero
	writeFails   int            // consecutive failed writes
}

// storeCall is a call of a method of the Store.
type storeCall struct {
	hook *hostcall.Func
	// ctx ends when the caller no longer needs the call. It can be nil.
	ctx context.Context
	run func(ctx context.Context) error
	// apply applies the result of run to the account. It returns the
	// registrations that can now be notified. The shard's mu is held.
	apply func(err error) []Key
	began time.Time     // when the call left the queue
	done  chan struct{} // closed after the call of apply
	slot  *slot         // the slot of the call, or nil
}

// storeStats summarises the calls for all accounts.
type storeStats struct {
	activeQueues atomic.Int32 // running goroutines of runStoreQueue
	lateQueues   atomic.Int32 // those whose call has exceeded its time limit
	unavailable  atomic.Bool  // the last call failed or took too long
	answeredAt   atomic.Int64 // when a call last succeeded, as an instant
	// readsFail is set when a read has failed, or any call has exceeded its
	// time limit. It is reset by a successful read.
	readsFail atomic.Bool
	probed    atomic.Int64 // the time of the last read of probeStore, as an instant

	failingSince atomic.Int64 // when the first failed call began, as an instant, or zero
	failures     atomic.Int64 // failed calls since the last success
	lastFailed   atomic.Value // the name of the method that failed last
}

// record records the result of a call that returned at the given time and took
// the given duration.
func (st *storeStats) record(method string, at time.Time, took time.Duration, err error) {
	switch {
	case errors.Is(err, context.Canceled): // the caller no longer needed the call
	case err == nil || errors.Is(err, ErrNotRegistered):
		st.answeredAt.Store(int64(toInstant(at)))
		st.unavailable.Store(false)
		st.failingSince.Store(0)
		st.failures.Store(0)
	default:
		st.failingSince.CompareAndSwap(0, int64(toInstant(at.Add(-took))))
		st.failures.Add(1)
		st.lastFailed.Store(method)
	}
}

// maxLateQueues limits storeStats.lateQueues, and so the goroutines that hang
// in the Store. At the limit, no further reads or changes begin.
const maxLateQueues = 4096

// getStoreQueue returns the account's storeQueue, and creates it if necessary.
func (en *entry) getStoreQueue() *storeQueue {
	if en.storeQueue == nil {
		en.storeQueue = new(storeQueue)
		en.storeQueue.owner = en.storeQueue
	}
	return en.storeQueue
}

// releaseStoreQueue removes the account's storeQueue if nothing needs it.
func (en *entry) releaseStoreQueue() {
	if l := en.storeQueue; !l.isBusy() && l.nextRead.IsZero() {
		en.storeQueue = nil
	}
}

// overrun is called when the running call exceeds its time limit. It frees the
// slots of this call and of the next ones, so that calls for other accounts can
// start. The shard's mu must be held.
func (l *storeQueue) overrun(e *Engine, _ *shard, _ time.Time) {
	e.storeStats.unavailable.Store(true)
	e.storeStats.readsFail.Store(true)
	e.storeStats.lateQueues.Add(1)
	l.late = true
	l.slot.free()
	for _, c := range l.calls {
		c.slot.free()
	}
}

// isBusy reports whether the queue has calls, or anything else waits for the
// Store. l can be nil.
func (l *storeQueue) isBusy() bool {
	if l == nil {
		return false
	}
	hasWork := len(l.calls) > 0 || len(l.deferred) > 0 || len(l.unwritten) > 0
	return hasWork || l.running || l.isReading()
}

// queueStoreCall adds a call to the account's queue. It returns the channel
// c.done. The shard's mu must be held.
func (e *Engine) queueStoreCall(s *shard, en *entry, c *storeCall) <-chan struct{} {
	l := en.getStoreQueue()
	c.done = make(chan struct{})
	l.calls = append(l.calls, c)
	if l.late {
		c.slot.free()
	}
	if !l.running {
		l.running = true
		e.storeStats.activeQueues.Add(1)
		e.ops.add()
		go e.runStoreQueue(s, en)
	}
	return c.done
}

// runStoreQueue makes the calls in an account's queue, and returns when there
// are no more.
func (e *Engine) runStoreQueue(s *shard, en *entry) {
	hostcall.GrowStack()
	for c := e.nextStoreCall(s, en); c != nil; c = e.nextStoreCall(s, en) {
		e.makeStoreCall(s, en, c)
	}
	e.ops.done()
}

// nextStoreCall removes the next call from an account's queue, and starts its
// time limit. If it returns nil, runStoreQueue must end.
func (e *Engine) nextStoreCall(s *shard, en *entry) *storeCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := en.storeQueue
	if len(l.calls) == 0 {
		l.running = false
		e.storeStats.activeQueues.Add(-1)
		en.releaseStoreQueue()
		s.reschedule(e, en, e.now())
		return nil
	}
	c := l.calls[0]
	l.calls = slices.Delete(l.calls, 0, 1)
	l.slot = c.slot
	c.began = e.now()
	e.watchCall(s, &l.timedCall, c.began.Add(e.cfg.StoreTimeout+hostcall.Grace))
	return c
}

// makeStoreCall makes a call and applies its result. If the Store ends the
// goroutine with runtime.Goexit, the call counts as failed, and a new goroutine
// continues with the queue.
func (e *Engine) makeStoreCall(s *shard, en *entry, c *storeCall) {
	exited := true
	defer func() {
		if exited {
			go func() {
				e.applyStoreCall(s, en, c, c.hook.Error(hostcall.ErrPanicked))
				e.runStoreQueue(s, en)
			}()
		}
	}()
	err := e.runStoreCall(c)
	exited = false
	e.applyStoreCall(s, en, c, err)
}

// applyStoreCall applies the result of a call to the account.
func (e *Engine) applyStoreCall(s *shard, en *entry, c *storeCall, err error) {
	now := e.now()
	s.mu.Lock()
	en.storeQueue.unlink()
	if en.storeQueue.late {
		en.storeQueue.late = false
		e.storeStats.lateQueues.Add(-1)
	}
	if err == nil || !e.closed.Load() { // otherwise Close has ended the call, not the Store
		e.reportStored(en, c, now, now.Sub(c.began), err)
	}
	keys := c.apply(err)
	c.slot.free()
	close(c.done)
	e.unlockAndDispatch(s, en, e.now(), keys)
}

// runStoreCall calls c.run, unless the call is no longer necessary.
func (e *Engine) runStoreCall(c *storeCall) error {
	if e.closed.Load() {
		return ErrClosed
	}
	if c.ctx != nil {
		if err := c.ctx.Err(); err != nil { // the caller no longer needs the call
			return err
		}
	}
	ctx := &hostcall.Context{Parent: e.ctx, Also: c.ctx, Until: c.began.Add(e.cfg.StoreTimeout)}
	defer ctx.End()
	err := c.hook.Guard(func() error { return c.run(ctx) })
	if err != nil && c.ctx != nil && c.ctx.Err() != nil {
		return fmt.Errorf("%w: %w", c.ctx.Err(), err)
	}
	return err
}

// reportStored records the result of a Store call, and adds the callbacks that
// report it. The shard's mu must be held.
func (e *Engine) reportStored(en *entry, c *storeCall, at time.Time, took time.Duration,
	err error) {
	name, op := en.name, c.hook.Name
	e.storeStats.record(op, at, took, err)
	for _, o := range e.observers {
		if o.Stored != nil {
			en.addCallback(o.hook, "", func() { o.Stored(name, at, op, took, err) })
		}
	}
	const message = "push: store failed"
	if err != nil && e.cfg.Logger != nil && e.warnings.Admit(message, err) {
		en.addCallback(&e.hooks.logger, "", func() {
			e.log.LogAttrs(context.Background(), slog.LevelWarn, message,
				slog.String("account", name), slog.String("call", op), slog.Duration("took", took),
				slog.Any("error", err))
		})
	}
}

// retryIn returns how long to wait before the next try, after n failed ones.
func retryIn(n int) time.Duration { return min(time.Second<<min(n-1, 5), 30*time.Second) }

// startDueStoreCalls starts the next read and the next write of an account if
// their time has come. The shard's mu must be held.
func (e *Engine) startDueStoreCalls(s *shard, en *entry, now time.Time) {
	l := en.storeQueue
	if !l.nextRead.IsZero() && !now.Before(l.nextRead) {
		l.nextRead = time.Time{}
		e.startRead(s, en)
	}
	if !l.nextWrite.IsZero() && !now.Before(l.nextWrite) {
		l.nextWrite = time.Time{}
		e.startWrite(s, en)
	}
}
