package push

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file writes changes of a registration's Health to the Store.

// healthUpdate contains changes to the Health of a registration that the Store
// has not received yet. No caller waits for them. If a write fails, the Engine
// repeats it until the Store accepts the changes.
type healthUpdate struct {
	key          Key
	lastSuccess  time.Time // when a publish last succeeded, or zero
	sinceSuccess Update    // all later changes, combined
}

// add adds a later change to up.
func (up *healthUpdate) add(u Update) {
	if !u.Succeeded.IsZero() {
		up.lastSuccess = u.Succeeded
		up.sinceSuccess = Update{}
		return
	}
	up.sinceSuccess.Errors += u.Errors
	up.sinceSuccess.Refusals += u.Refusals
	if up.sinceSuccess.Failing.IsZero() {
		up.sinceSuccess.Failing = u.Failing
	}
	if !u.Disabled.IsZero() {
		up.sinceSuccess.Disabled = u.Disabled
		up.sinceSuccess.Cause = u.Cause
	}
}

// updates returns the Updates that must be passed to the Store, in this order.
func (up *healthUpdate) updates() (us []Update) {
	if !up.lastSuccess.IsZero() {
		us = append(us, Update{Succeeded: up.lastSuccess})
	}
	if up.sinceSuccess != (Update{}) {
		us = append(us, up.sinceSuccess)
	}
	return us
}

// apply returns the Health that results when the changes are applied to h.
func (up *healthUpdate) apply(h Health) Health {
	for _, u := range up.updates() {
		h = u.Apply(h)
	}
	return h
}

// maxUnwritten limits Engine.unwrittenCount. At the limit, successful publishes
// are no longer recorded.
const maxUnwritten = 1 << 14

// queueUpdate adds a change to the health updates of an account, and calls
// startWrite. The shard's mu must be held.
func (e *Engine) queueUpdate(s *shard, en *entry, k Key, u Update) {
	l := en.getStoreQueue()
	i := slices.IndexFunc(l.unwritten, func(u healthUpdate) bool { return u.key == k })
	if i < 0 {
		if !u.Succeeded.IsZero() && e.unwrittenCount.Load() >= maxUnwritten {
			en.releaseStoreQueue()
			return
		}
		e.unwrittenCount.Add(1)
		l.unwritten = append(l.unwritten, healthUpdate{key: k})
		i = len(l.unwritten) - 1
	}
	l.unwritten[i].add(u)
	if l.nextWrite.IsZero() { // otherwise a write is already scheduled
		e.startWrite(s, en)
	}
}

// storeLogins writes to the Store which disabled registrations are tried once
// more because of the effects eff (see Account.deviceLoggedIn). The shard's mu
// must be held.
//
// If a session has ended before the registrations were read, storeLogins starts
// to read them, unless the Store is failing or busy. The device then gets its
// extra try at its next login.
func (e *Engine) storeLogins(en *entry, eff *Effects) {
	for i := range eff.Changes {
		if c := &eff.Changes[i]; c.Reason == ReasonDeviceBack {
			h := &en.find(c.Key).Health
			e.queueUpdate(e.shard(en.name), en, c.Key, Update{Disabled: h.Disabled, Cause: h.Cause})
		}
	}
	if en.closedBeforeLoad == nil {
		return
	}
	readScheduled := en.storeQueue != nil && !en.storeQueue.nextRead.IsZero()
	if !readScheduled && e.hasRoomForRead() {
		e.startRead(e.shard(en.name), en)
	}
}

// dropUpdates discards the health updates for which match returns true. Only a
// function in storeCall.apply may call dropUpdates, because no health updates
// are being written while such a function runs. The shard's mu must be held.
func (e *Engine) dropUpdates(en *entry, match func(up *healthUpdate) bool) {
	l := en.getStoreQueue()
	for _, list := range []*[]healthUpdate{&l.unwritten, &l.writing} {
		rest := (*list)[:0]
		for i := range *list {
			if up := &(*list)[i]; !match(up) {
				rest = append(rest, *up)
			}
		}
		e.unwrittenCount.Add(int64(len(rest) - len(*list)))
		*list = rest
	}
}

// startWrite writes the account's health updates to the Store as soon as a
// background slot is free. The shard's mu must be held.
func (e *Engine) startWrite(s *shard, en *entry) {
	l := en.getStoreQueue()
	if l.waitsForSlot || len(l.writing) > 0 || len(l.unwritten) == 0 {
		return
	}
	l.waitsForSlot = true
	e.ops.add()
	e.background.start(func(sl *slot) {
		s.mu.Lock()
		l.waitsForSlot = false
		if c := e.writeCall(s, en); c != nil {
			c.slot = sl
			e.queueStoreCall(s, en, c)
		} else {
			sl.free()
		}
		s.mu.Unlock()
		e.ops.done()
	})
}

// writeCall returns the call that writes the health updates to the Store. It
// returns nil if there are none, or if a write is already running. The shard's
// mu must be held.
func (e *Engine) writeCall(s *shard, en *entry) *storeCall {
	l := en.storeQueue
	if l == nil || len(l.writing) > 0 || len(l.unwritten) == 0 {
		return nil
	}
	l.writing = l.unwritten
	l.unwritten = nil
	w := &healthWrite{e: e, s: s, en: en, queue: l}
	return &storeCall{hook: &e.hooks.update, run: w.run, apply: w.apply}
}

// healthWrite is the state of a call that writes storeQueue.writing to the
// Store.
type healthWrite struct {
	e     *Engine
	s     *shard
	en    *entry
	queue *storeQueue

	written int  // the number of elements of queue.writing that the Store has received
	removed bool // another process has removed one of the registrations
}

// run implements storeCall.run.
func (w *healthWrite) run(ctx context.Context) error {
	for ; w.written < len(w.queue.writing); w.written++ {
		err := w.write(ctx, &w.queue.writing[w.written])
		if errors.Is(err, ErrNotRegistered) {
			w.removed = true
		} else if err != nil {
			return err
		}
	}
	return nil
}

// write passes the changes of one registration to the Store.
func (w *healthWrite) write(ctx context.Context, up *healthUpdate) error {
	for _, u := range up.updates() {
		if err := w.e.cfg.Store.Update(ctx, w.en.name, up.key, u); err != nil {
			return err
		}
		if !u.Succeeded.IsZero() { // a retry must not repeat this part
			up.lastSuccess = time.Time{}
		}
	}
	return nil
}

// apply implements storeCall.apply.
func (w *healthWrite) apply(err error) []Key {
	e := w.e
	l := w.queue
	w.keepUnwritten()
	if w.removed {
		e.startRead(w.s, w.en)
	}
	if err != nil {
		e.storeStats.unavailable.Store(true)
		l.writeFails++
		l.nextWrite = e.now().Add(retryIn(l.writeFails))
		return nil
	}
	l.writeFails = 0
	l.nextWrite = time.Time{}
	e.startWrite(w.s, w.en)
	return nil
}

// keepUnwritten moves the changes that the Store has not received back to
// queue.unwritten, in front of those that were made during the call.
func (w *healthWrite) keepUnwritten() {
	l := w.queue
	before := len(l.writing) + len(l.unwritten)
	rest := slices.Clone(l.writing[min(w.written, len(l.writing)):])
	for _, newer := range l.unwritten {
		i := slices.IndexFunc(rest, func(up healthUpdate) bool { return up.key == newer.key })
		if i < 0 {
			rest = append(rest, newer)
			continue
		}
		for _, u := range newer.updates() {
			rest[i].add(u)
		}
	}
	l.writing = nil
	l.unwritten = rest
	w.e.unwrittenCount.Add(int64(len(rest) - before))
}
