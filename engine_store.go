package push

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file contains the Engine's calls of the Store.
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
	done  chan struct{} // closed after the call of apply
	slot  *slot         // the slot of the call, or nil
}

// storeStats summarises the calls for all accounts.
type storeStats struct {
	activeQueues atomic.Int32 // running goroutines of runStoreQueue
	unavailable  atomic.Bool  // the last call failed or took too long
	answeredAt   atomic.Int64 // when a call last succeeded, as an instant
	// readsFail is set when a read has failed, or any call has exceeded its
	// time limit. It is reset by a successful read.
	readsFail atomic.Bool
	probed    atomic.Int64 // the time of the last read of probeStore, as an instant

	failingSince atomic.Int64 // when the first failed call began, in Unix nanoseconds, or zero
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
		st.failingSince.CompareAndSwap(0, at.Add(-took).UnixNano())
		st.failures.Add(1)
		st.lastFailed.Store(method)
	}
}

// maxStoreQueues limits storeStats.activeQueues.
const maxStoreQueues = 4096

// getStoreQueue returns the account's storeQueue, and creates it if necessary.
func (en *entry) getStoreQueue() *storeQueue {
	if en.storeQueue == nil {
		en.storeQueue = new(storeQueue)
		en.storeQueue.owner = en.storeQueue
	}
	return en.storeQueue
}

// overrun is called when the running call exceeds its time limit. It frees the
// slots of this call and of the next ones, so that calls for other accounts can
// start. The shard's mu must be held.
func (l *storeQueue) overrun(e *Engine, _ *shard, _ time.Time) {
	e.storeStats.unavailable.Store(true)
	e.storeStats.readsFail.Store(true)
	l.late = true
	l.slot.free()
	for _, c := range l.calls {
		c.slot.free()
	}
}

// isBusy reports whether the queue has calls, or anything else waits for the
// Store. l can be nil.
func (l *storeQueue) isBusy() bool {
	return l != nil && (l.running || l.readDone != nil ||
		len(l.calls)+len(l.deferred)+len(l.unwritten) > 0)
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
		go e.runStoreQueue(s, en, nil)
	}
	return c.done
}

// runStoreQueue makes the calls in an account's queue, and returns when there
// are no more.
//
// If the Store calls runtime.Goexit, the goroutine ends, and runStoreQueue is
// called again in a new one. interrupted is then the call that has ended the
// old goroutine, and counts as failed. Otherwise interrupted is nil.
func (e *Engine) runStoreQueue(s *shard, en *entry, interrupted *storeCall) {
	hostcall.GrowStack()
	var c *storeCall
	ended := false
	defer func() {
		if !ended {
			go e.runStoreQueue(s, en, c)
		}
	}()
	for {
		s.mu.Lock()
		l := en.storeQueue
		if c = interrupted; c == nil {
			if len(l.calls) == 0 {
				l.running = false
				e.storeStats.activeQueues.Add(-1)
				if !l.isBusy() && l.nextRead.IsZero() {
					en.storeQueue = nil // to save memory
				}
				s.reschedule(e, en, e.now())
				s.mu.Unlock()
				e.ops.done()
				ended = true
				return
			}
			c = l.calls[0]
			l.calls = slices.Delete(l.calls, 0, 1)
		}
		began := e.now()
		l.slot = c.slot
		e.watchCall(s, &l.timedCall, began.Add(e.cfg.StoreTimeout+hostcall.Grace))
		s.mu.Unlock()
		err := c.hook.Error(hostcall.ErrPanicked)
		if interrupted == nil {
			err = e.runStoreCall(c, began)
		}
		interrupted = nil
		now := e.now()
		s.mu.Lock()
		l.unlink()
		l.late = false
		e.reportStored(en, c, now, now.Sub(began), err)
		keys := c.apply(err)
		c.slot.free()
		close(c.done)
		e.unlockAndDispatch(s, en, e.now(), keys)
	}
}

// runStoreCall calls c.run, unless the call is no longer necessary. The time
// limit of the call begins at start.
func (e *Engine) runStoreCall(c *storeCall, start time.Time) error {
	if e.closed.Load() {
		return ErrClosed
	}
	if c.ctx != nil {
		if err := c.ctx.Err(); err != nil { // the caller no longer needs the call
			return err
		}
	}
	ctx := &hostcall.Context{Parent: e.ctx, Also: c.ctx, Until: start.Add(e.cfg.StoreTimeout)}
	defer ctx.End()
	err := c.hook.Guard(func() error { return c.run(ctx) })
	if err != nil && c.ctx != nil && c.ctx.Err() != nil {
		return fmt.Errorf("%w: %w", c.ctx.Err(), err)
	}
	return err
}

// reportStored records the result of a Store call, and adds the callbacks that
// report it. The shard's mu must be held.
func (e *Engine) reportStored(en *entry, c *storeCall, at time.Time, took time.Duration, err error) {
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

// startRead starts to read an account's registrations from the Store, unless
// this is already in progress. It returns a channel that is closed when the
// read has succeeded or failed. The shard's mu must be held.
func (e *Engine) startRead(s *shard, en *entry) <-chan struct{} {
	l := en.getStoreQueue()
	if l.readDone != nil {
		return l.readDone
	}
	l.readDone = make(chan struct{})
	finished := func(error) {
		close(l.readDone)
		l.readDone = nil
	}
	e.ops.add()
	e.reads.start(func(sl *slot) {
		defer e.ops.done()
		s.mu.Lock()
		defer s.mu.Unlock()
		if e.storeStats.activeQueues.Load() < maxStoreQueues {
			e.queueRead(s, en, sl, finished)
			return
		}
		sl.free()
		finished(nil)
		l.nextRead = e.now().Add(time.Second)
		s.reschedule(e, en, e.now())
	})
	return l.readDone
}

// queueRead queues a call of Store.List, after which the deferred events are
// decided. It returns the channel storeCall.done. The function finished is then
// called with the Store's error, with s.mu held. s.mu must be held.
func (e *Engine) queueRead(s *shard, en *entry, sl *slot, finished func(err error)) <-chan struct{} {
	var rs []Registration
	return e.queueStoreCall(s, en, &storeCall{
		hook: &e.hooks.list,
		slot: sl,
		run: func(ctx context.Context) (err error) {
			<-e.restoring.readsAllowedChan
			rs, err = e.cfg.Store.List(ctx, en.name)
			return err
		},
		apply: func(err error) []Key {
			defer finished(err)
			sl.free() // the hooks for the deferred events can be slow
			e.storeStats.readsFail.Store(err != nil)
			if err != nil {
				e.scheduleReread(en)
				e.storeStats.unavailable.Store(true)
				for _, p := range en.storeQueue.deferred {
					p.endWait()
				}
				return nil
			}
			e.loadRegistrations(en, rs)
			return e.decideDeferred(s, en)
		},
	})
}

// loadRegistrations passes registrations from the Store to the account, and
// adds the callbacks that report them. The shard's mu must be held.
func (e *Engine) loadRegistrations(en *entry, rs []Registration) {
	rs = validRegistrations(en.name, rs, e.policy)
	if l := en.storeQueue; l != nil {
		l.readFails, l.nextRead = 0, time.Time{}
		if len(l.writing)+len(l.unwritten) > 0 {
			rs = slices.Clone(rs) // rs may belong to the Store
		}
		for i := range rs { // apply the changes that the Store has not received yet
			for _, up := range slices.Concat(l.writing, l.unwritten) {
				if up.key == rs[i].Key {
					rs[i].Health = up.apply(rs[i].Health)
				}
			}
		}
	}
	now := e.now()
	var eff Effects
	en.Load(rs, now, &eff)
	e.storeLogins(en, &eff)
	if en.restored {
		en.restored = false
		en.Interrupted(now, &eff)
	}
	e.reportRead(en, now)
	e.reportEffects(en, now, &eff, true)
}

// maxStored limits how many registrations of an account the Engine uses. The
// Store can return more registrations than the policy allows.
const maxStored = 256

// validRegistrations returns the registrations in rs that are valid and belong
// to the account. If there are too many, it returns the ones that were enabled
// last. It does not modify rs, which may belong to the Store.
func validRegistrations(account string, rs []Registration, p *Policy) []Registration {
	if isInvalid := func(r Registration) bool {
		return r.Account != account || r.Service == ""
	}; slices.ContainsFunc(rs, isInvalid) {
		rs = slices.DeleteFunc(slices.Clone(rs), isInvalid)
	}
	if limit := max(maxStored, p.MaxRegistrations); p.MaxRegistrations > 0 && len(rs) > limit {
		rs = slices.Clone(rs)
		slices.SortStableFunc(rs, func(a, b Registration) int { return b.Enabled.Compare(a.Enabled) })
		rs = rs[:limit]
	}
	return rs
}

// Refresh reads an account's registrations again. Call it after another node
// has changed them. It does nothing if the registrations are not in memory. It
// waits for the Store until ctx ends, but not longer than Config.StoreTimeout.
// Refresh returns the same errors as Handle.
func (e *Engine) Refresh(ctx context.Context, account string) error {
	if !e.ensureStarted() {
		return errNotCreated
	}
	ctx = contextOrBackground(ctx)
	s := e.shard(account)
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		return ErrClosed
	}
	en := s.accounts.Get(account)
	if en == nil || !en.Loaded() && !(en.storeQueue != nil && en.storeQueue.readDone != nil) {
		s.mu.Unlock()
		return nil
	}
	var failed error
	var callbacks callbackRun
	done := e.queueRead(s, en, nil, func(err error) {
		if failed = err; err == nil {
			callbacks = e.startCallbacks(s, en, true)
		}
	})
	s.mu.Unlock()
	select {
	case <-done:
	case <-ctx.Done():
		return ctx.Err()
	case <-e.ctx.Done():
		return ErrClosed
	case <-time.After(e.cfg.StoreTimeout + hostcall.Grace): // the result will still be applied
		return fmt.Errorf("%w: %w", ErrStore, hostcall.ErrOverrun)
	}
	e.finishCallbacks(callbacks)
	if failed != nil {
		return fmt.Errorf("%w: %w", ErrStore, failed)
	}
	return nil
}

// scheduleReread schedules another read of the registrations. It is called
// after an error, because the registrations in memory may then be outdated. The
// shard's mu must be held.
func (e *Engine) scheduleReread(en *entry) {
	l := en.getStoreQueue()
	if l.nextRead.IsZero() {
		l.readFails++
		l.nextRead = e.now().Add(retryIn(l.readFails))
	}
}

// RefreshAll calls Refresh for all accounts in memory. Use it if another node
// has changed accounts and you do not know which. The returned error contains
// the errors for all accounts.
func (e *Engine) RefreshAll(ctx context.Context) error {
	if !e.ensureStarted() {
		return errNotCreated
	}
	var accounts []string
	for _, en := range e.accounts {
		accounts = append(accounts, en.name)
	}
	errs := make([]error, len(accounts))
	var next atomic.Int64
	var all sync.WaitGroup
	for range min(refreshWorkers, len(accounts)) {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(accounts); i = int(next.Add(1)) - 1 {
				if err := e.Refresh(ctx, accounts[i]); err != nil {
					errs[i] = fmt.Errorf("%s: %w", accounts[i], err)
				}
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// refreshWorkers is the number of accounts that RefreshAll reads at the same
// time.
const refreshWorkers = 16

// changeRegistrations handles an event that adds or removes registrations. It
// changes the Store first. When the Store has confirmed the change, the Engine
// makes the Decision. changeRegistrations must be called with s.mu held, and
// releases s.mu.
func (e *Engine) changeRegistrations(ctx context.Context, s *shard, en *entry, ev Event,
	d *Decision) error {
	ctx = contextOrBackground(ctx)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel() // if the call of the Store has not started by then, it is not made
	// Use a copy of ev, so that ev does not escape to the heap.
	p := &deferredEvent{ev: copyEvent(ev, unedited), decision: d, done: make(chan struct{})}
	var c *storeCall
	if enable, ok := en.withDeviceName(p.ev).(PushEnable); ok {
		c = e.enableCall(s, en, p, enable)
	} else {
		c = e.removeCall(s, en, p)
	}
	c.ctx = callCtx
	// The Store may look at the Health of registrations, so write it first.
	if write := e.writeCall(s, en); write != nil {
		e.queueStoreCall(s, en, write)
	}
	if dis, ok := p.ev.(PushDisable); ok && dis.Node == Push2Node && !en.Loaded() {
		e.queueRead(s, en, nil, func(error) {}) // see removeCall
	}
	e.queueStoreCall(s, en, c)
	e.unlockAndDispatch(s, en, e.now(), nil)
	err := p.await(ctx, s, e.cfg.StoreTimeout+hostcall.Grace, min(hostcall.Grace, e.cfg.StoreTimeout))
	if !p.answered {
		d.Reason = ReasonStore
		return fmt.Errorf("%w: %w; the change may still be made", ErrStore, err)
	}
	e.finishCallbacks(p.callbacks)
	if enable, ok := p.ev.(PushEnable); ok && p.err == nil && e.policy.lacksContact(enable.Wishes) &&
		!e.warnedNoContact.Swap(true) {
		e.warn("push: some push services will refuse notifications", enable.Session.Account, errNoContact)
	}
	return p.err
}

// errNoContact is logged if a client has asked for Web Push tokens, and
// Policy.Contact is missing or invalid.
var errNoContact = errors.New(`push: Policy.Contact is not a mailto or https URI, which Apple's push service requires; set it to an address of the operator, such as "mailto:ops@example.com"`)

// enableCall returns the call of Store.Enable for a request to enable push.
//
// Enable also returns the registrations that the account had before. So the
// Engine needs no call of Store.List for the deferred events, which are older
// than the request.
func (e *Engine) enableCall(s *shard, en *entry, p *deferredEvent, enable PushEnable) *storeCall {
	var before []Registration
	r, resource := en.newRegistration(enable, e.now()), en.resourceOf(enable.Session.ID)
	if r.Client == "" {
		r.Client = en.deferredClient(enable.Session.ID)
	}
	return &storeCall{
		hook: &e.hooks.enable,
		run: func(ctx context.Context) (err error) {
			before, err = e.cfg.Store.Enable(ctx, r, e.policy.MaxRegistrations)
			corrected := r.markShared(before, resource)
			for i := range before {
				corrected = r.enableAfter(&before[i]) || corrected
			}
			if err == nil && corrected { // store the corrected registration
				_, err = e.cfg.Store.Enable(ctx, r, e.policy.MaxRegistrations)
			}
			return err
		},
		apply: func(err error) (keys []Key) {
			var d Decision
			d.reset(en.name)
			if err != nil {
				d.Reason = ReasonStore
				e.scheduleReread(en)
				e.finishChange(s, en, p, &d, fmt.Errorf("%w: %w", ErrStore, err))
				return nil
			}
			var stored Health // the Health in the Store before this call
			for i := range before {
				if before[i].Key == r.Key {
					stored = before[i].Health
				}
			}
			e.loadRegistrations(en, before) // another process may have changed them
			keys = e.decideDeferred(s, en)
			old := en.find(r.Key)
			resetsHealth := old == nil || !old.Health.Disabled.IsZero()
			e.dropUpdates(en, func(up *healthUpdate) bool {
				if up.key == r.Key && resetsHealth {
					up.sinceSuccess = Update{}
					return old == nil || up.lastSuccess.IsZero()
				}
				return false
			})
			if resetsHealth && old != nil && stored.Disabled.IsZero() &&
				(stored.Errors != 0 || stored.Refusals != 0 || !stored.Failing.IsZero()) {
				// The Store did not know that the registration was disabled, so
				// it has not reset the counters.
				u := Update{Errors: -stored.Errors, Refusals: -stored.Refusals}
				if !old.Health.Succeeded.IsZero() {
					u = Update{Succeeded: old.Health.Succeeded}
				}
				e.queueUpdate(s, en, r.Key, u)
			}
			keys, _ = e.decide(s, en, en.withDeviceName(p.ev), new(Facts), &d, false, keys)
			if reg := en.find(r.Key); reg != nil && r.Enabled.Before(reg.Enabled) &&
				reg.Enabled.Sub(r.Enabled) < RenewAfter {
				reg.Enabled = r.Enabled // the time in the Store
			}
			e.finishChange(s, en, p, &d, nil)
			return keys
		},
	}
}

// removeCall returns the call of Store.Remove for an event that removes
// registrations.
func (e *Engine) removeCall(s *shard, en *entry, p *deferredEvent) *storeCall {
	k := Key{}
	switch ev := p.ev.(type) {
	case PushDisable:
		k = ev.Key
	case AffiliationNone:
		if k = ev.Key; k.Node == "" { // remove only the registration without a node
			k.Node = noNode
		}
	default: // AccountRemoved removes all registrations
	}
	var removed []Key
	return &storeCall{
		hook: &e.hooks.remove,
		run: func(ctx context.Context) (err error) {
			if k.Node == Push2Node {
				// The registrations have been read by now, so withDeviceName
				// finds the registration of the device.
				s.mu.Lock()
				k = en.withDeviceName(p.ev).(PushDisable).Key
				s.mu.Unlock()
			}
			if _, all := p.ev.(AccountRemoved); !all && k.Service == "" {
				return nil // the device has no registration
			}
			removed, err = e.cfg.Store.Remove(ctx, en.name, k)
			return err
		},
		apply: func(err error) (keys []Key) {
			removed = slices.DeleteFunc(removed, func(k Key) bool { return k.Service == "" })
			// Add registrations that were not in memory, so that their removal
			// is reported.
			for _, k := range removed {
				if en.find(k) == nil {
					en.put(Registration{Account: en.name, Key: k})
				}
			}
			l := en.getStoreQueue()
			e.dropUpdates(en, func(up *healthUpdate) bool { return slices.Contains(removed, up.key) })
			var d Decision
			d.reset(en.name)
			reason := ReasonDisabledByUser
			switch p.ev.(type) {
			case AffiliationNone:
				reason = ReasonRevoked
			case AccountRemoved:
				reason = ReasonAccount
			default:
			}
			if err != nil {
				for _, k := range removed {
					en.Remove(k, reason, &d.Effects)
				}
				d.Reason = ReasonStore
				e.reportEffects(en, e.now(), &d.Effects, true)
				e.scheduleReread(en)
				e.finishChange(s, en, p, &d, fmt.Errorf("%w: %w", ErrStore, err))
				return nil
			}
			keys, _ = e.decide(s, en, p.ev, new(Facts), &d, false, nil)
			if _, all := p.ev.(AccountRemoved); all { // there are no registrations to read any more
				if !en.Loaded() {
					en.Load(nil, e.now(), &Effects{})
				}
				l.nextRead = time.Time{}
				keys = append(keys, e.decideDeferred(s, en)...)
			}
			var rest Effects
			for _, k := range removed {
				en.Remove(k, reason, &rest)
			}
			e.reportEffects(en, e.now(), &rest, true)
			d.Changes, d.Drops, d.Advice = append(d.Changes, rest.Changes...),
				append(d.Drops, rest.Drops...), append(d.Advice, rest.Advice...)
			e.finishChange(s, en, p, &d, nil)
			return keys
		},
	}
}

// finishChange is called when the Store has changed registrations, or has
// failed to do so. It passes the result to changeRegistrations. The shard's mu
// must be held.
func (e *Engine) finishChange(s *shard, en *entry, p *deferredEvent, d *Decision, err error) {
	s.registrationChanges.Add(1)
	e.answerHandle(s, en, p, d, err)
}

// deferredClient returns the device of a session whose SessionOpen or
// SessionRestored is deferred. It returns "" if there is no such event.
func (en *entry) deferredClient(session string) (client string) {
	if en.storeQueue == nil {
		return ""
	}
	for _, p := range en.storeQueue.deferred {
		switch o := p.ev.(type) {
		case SessionOpen:
			if o.Session.ID == session {
				client = deviceOf(o.Client, o.JID)
			}
		case SessionRestored:
			if o.Session.ID == session {
				client = deviceOf(o.Client, o.JID)
			}
		default:
		}
	}
	return client
}

// ErrNoReviver is returned by Revive if the Store is not a Reviver. Disabled
// registrations are then enabled again by their clients.
var ErrNoReviver = errors.New("push: the Store is not a Reviver")

// Revive enables the disabled registrations that r selects, and returns the
// number of their accounts. The devices receive new notifications, but not the
// notifications that they missed. If the push service still refuses
// notifications for a registration, it is disabled again.
func (e *Engine) Revive(ctx context.Context, r Revival) (accounts int, err error) {
	if !e.ensureStarted() {
		return 0, errNotCreated
	}
	s, ok := findAbility[Reviver](e.cfg.Store)
	if !ok {
		return 0, ErrNoReviver
	}
	if r.Service == "" {
		return 0, fmt.Errorf("%w: Revival without a Service", ErrEvent)
	}
	names, err := callStoreMethod(ctx, &e.hooks.revive, maxDuration,
		func(ctx context.Context) ([]string, error) { return s.Revive(ctx, r) })
	for _, name := range names {
		err = errors.Join(err, e.Refresh(ctx, name))
	}
	return len(names), err
}

// ErrNoLister is returned by Engine.Disabled and Engine.Count if the Store does
// not support them.
var ErrNoLister = errors.New("push: the Store cannot list disabled registrations")

// Disabled returns the disabled registrations of all accounts, the most
// recently disabled first. The parameter limit is the maximum number of
// results. The error is ErrNoLister if the Store is not a DisabledLister, or
// wraps ErrStore.
func (e *Engine) Disabled(ctx context.Context, limit int) ([]Registration, error) {
	if !e.ensureStarted() {
		return nil, errNotCreated
	}
	l, ok := findAbility[DisabledLister](e.cfg.Store)
	if !ok {
		return nil, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.disabled, e.cfg.StoreTimeout,
		func(ctx context.Context) ([]Registration, error) { return l.Disabled(ctx, limit) })
}

// Count returns the number of registrations in the Store by state. The error is
// ErrNoLister if the Store cannot count, or wraps ErrStore.
func (e *Engine) Count(ctx context.Context) (RegistrationCounts, error) {
	if !e.ensureStarted() {
		return RegistrationCounts{}, errNotCreated
	}
	s, ok := findAbility[interface {
		Count(ctx context.Context) (RegistrationCounts, error)
	}](e.cfg.Store)
	if !ok {
		return RegistrationCounts{}, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.count, e.cfg.StoreTimeout, s.Count)
}
