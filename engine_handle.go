package push

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/backlog"
	"github.com/xmpp-push/push/internal/names"
)

// This file leads an event from Engine.Handle to its account.

// decisionPool contains unused Decisions. If the caller of HandleTo passes nil,
// one of them is used.
var decisionPool = sync.Pool{New: func() any { return new(Decision) }}

// Handle processes an event and returns the Decision. It never waits for a push
// service. Events of one account are processed in the order of the calls.
// Events of concurrent calls may be processed in any order.
//
// Handle waits for the Store in two cases:
//
//   - If the event enables or disables push, the change is durable when Handle
//     returns nil.
//   - If the account's registrations have not been read, Handle waits for them,
//     but not longer than Config.HookTimeout. If they have not been read by
//     then, or if ctx ends or the Store fails, Handle returns nil, and the
//     Decision has ReasonDeferred. The Engine processes the event as soon as
//     the Store answers. Do not pass the event to Handle again.
//
// Handle waits for each hook of the host for up to Config.HookTimeout, even if
// ctx ends earlier. If a hook fails or takes longer, the event is decided
// without its answer. So a device is notified if the Vetoer panics or hangs.
//
// The error is ErrClosed or the error of ctx, or it wraps ErrEvent, ErrStore or
// ErrServiceNotAllowed. If there is an error, the event had no effect, with two
// exceptions for ErrStore. An event that removes several registrations may have
// removed some of them; Decision.Changes lists them. If the Store did not
// answer in time, a request to enable or disable push may still take effect. It
// is safe to pass the event to Handle again.
func (e *Engine) Handle(ctx context.Context, ev Event) (Decision, error) {
	var d Decision
	err := e.HandleTo(ctx, ev, &d)
	return d, err
}

// HandleTo does the same as Handle, but writes the Decision to d. The caller
// can reuse d to save allocations. d may be nil.
func (e *Engine) HandleTo(ctx context.Context, ev Event, d *Decision) error {
	if !e.ensureStarted() {
		return errNotCreated
	}
	if e.cfg.Resumption != nil {
		if start, ok := ev.(HibernationStart); ok && !start.Until.IsZero() {
			start.Extendable = true
			ev = start
		}
	}
	if d == nil {
		d = decisionPool.Get().(*Decision)
		defer decisionPool.Put(d)
	}
	if e.strict == nil {
		return e.handle(ctx, ev, d)
	}
	began := time.Now()
	if err := e.handle(ctx, ev, d); err != nil {
		return err
	}
	return e.checkStrictly(copyEvent(ev, nil), d, began)
}

// The method handle handles an event in these steps:
//
//  1. If the account is not in memory, decideUntracked tries to make the
//     Decision without adding it.
//  2. Otherwise, lockOrDefer locks the account's shard. If the registrations
//     must be read first, lockOrDefer waits for that.
//  3. If the event enables or disables push, changeRegistrations does the rest.
//     For other events, callDecisionHooks calls the host's hooks.
//  4. decide makes the Decision and queues the callbacks that report it.
//  5. unlockAndDispatch unlocks the shard and passes the notifications on to
//     engine_publish.go.
//  6. finishCallbacks waits for the callbacks.
//
// Three other methods also change accounts and then call unlockAndDispatch:
// tick (when a timer fires), runStoreQueue (when the Store has returned) and
// recordReply (when a publish has ended).

// handle does the same as HandleTo, but without the checks of Config.Strict. d
// must not be nil.
func (e *Engine) handle(ctx context.Context, ev Event, d *Decision) error {
	subject, n := subjectAndNeeds(ev)
	name := subject.Account
	d.reset(name)
	if name == "" || n&addsAccount != 0 { // other events have no further required fields
		if err := checkEventAndOptions(ev); err != nil {
			return err
		}
	}
	hash := names.Hash(name)
	s := &e.shards[hash%shardCount]
	var cached cacheResult
	isUntracked := s.accounts.Lacks(hash) && n&addsAccount == 0
	if isUntracked && e.decideUntracked(s, subject, ev, d, &cached) {
		// This is the usual case: the account has not enabled push.
		return nil
	}
	en, err := e.lockOrDefer(ctx, s, name, ev, n, &cached, d)
	if en == nil {
		return err // nil if ev was deferred
	}
	if n&changesStore != 0 {
		if enable, ok := ev.(PushEnable); ok && !e.policy.Allows(enable.Service) {
			return e.refuseEnable(s, en, enable, d)
		}
		return e.changeRegistrations(ctx, s, en, ev, d)
	}
	var f Facts
	behind := backlog.Of(ctx)
	if behind == nil {
		behind = new(backlog.Backlog)
	}
	if n&e.hookNeeds != 0 && !e.callDecisionHooks(s, en, ev, &f, behind) {
		s.mu.Unlock()
		return ErrClosed
	}
	var buf [4]Key
	keys, now := e.decide(s, en, ev, &f, d, true, buf[:0])
	e.storeLogins(en, &d.Effects)
	isQuiet := !e.reportsDecisions && d.Effects.isEmpty() // the event has no callbacks
	if q := en.callbacks; isQuiet && (q == nil || q.running) {
		e.unlockAndDispatch(s, en, now, keys)
		return nil
	}
	callbacks := e.reserveCallbacks(s, en, now, !behind.IsFarBehind(e.cfg.HookTimeout))
	e.unlockAndDispatch(s, en, now, keys)
	e.finishCallbacks(callbacks)
	return nil
}

// checkEventAndOptions returns the error of CheckEvent, if there is one. It
// also returns an error if ev enables push with options that the registration
// cannot have.
func checkEventAndOptions(ev Event) error {
	if err := CheckEvent(ev); err != nil {
		return err
	}
	if ev, ok := ev.(PushEnable); ok {
		if err := ev.Key.checkOptions(ev.Wishes); err != nil {
			return fmt.Errorf("%w: %w", ErrEvent, err)
		}
		if isUserOfDomain(ev.Service, ev.Session.Account) {
			return fmt.Errorf("%w: the push service is a user of the account's domain", ErrEvent)
		}
	}
	return nil
}

// decideUntracked makes the Decision on an event of an account that is not in
// memory, without adding the account. If the account may have registrations,
// decideUntracked returns false instead, and sets cached to the result of
// readCache.
func (e *Engine) decideUntracked(s *shard, subject SessionID, ev Event, d *Decision,
	cached *cacheResult) bool {
	if e.closing.Load() {
		return false
	}
	if subject.ID != "" { // the session is unknown, because its account would be in memory
		d.Reason = ReasonUnknownSession
	} else {
		*cached = e.readCache(s, subject.Account)
		if !cached.ok || len(cached.registrations) > 0 {
			return false
		}
		d.Reason = ReasonNoRegistration
	}
	if e.reportsDecisions {
		e.reportUntracked(s, subject.Account, ev, d)
	}
	return true
}

// lockOrDefer locks s.mu and returns the account. It adds the account to memory
// if necessary. If ev needs registrations and they are in the Store's cache,
// lockOrDefer loads them.
//
// If the registrations must be read before the Decision on ev, lockOrDefer
// calls deferEvent instead. It then returns nil and the error of deferEvent.
// s.mu is only locked if lockOrDefer returns an account.
func (e *Engine) lockOrDefer(ctx context.Context, s *shard, name string, ev Event, n needs,
	cached *cacheResult, d *Decision) (*entry, error) {
	if n&changesStore != 0 && e.storeStats.lateQueues.Load() >= maxLateQueues {
		d.Reason = ReasonStore
		return nil, fmt.Errorf("%w: too many accounts wait for it", ErrStore)
	}
	s.mu.Lock()
	en := s.accounts.Get(name)
	useCache := n&(needsRegistrations|changesStore) == needsRegistrations &&
		(en == nil || !en.Loaded()) && e.restoring.readsAllowed.Load()
	if useCache && !cached.isCurrent(s) {
		s.mu.Unlock()
		*cached = e.readCache(s, name)
		s.mu.Lock()
		en = s.accounts.Get(name) // it may have changed while s.mu was not held
	}
	if s.closing {
		s.mu.Unlock()
		return nil, ErrClosed
	}
	if en == nil {
		en = s.addAccount(e, name)
	}
	if useCache && cached.isCurrent(s) && !en.Loaded() {
		e.loadRegistrations(en, cached.registrations)
	}
	if n&changesStore == 0 && !en.canDecide(n) {
		return nil, e.deferEvent(contextOrBackground(ctx), s, en, ev, n, d)
	}
	return en, nil
}

// cacheResult is the result of a call of the Store's method Cached.
type cacheResult struct {
	registrations       []Registration
	ok                  bool
	registrationChanges uint64 // shard.registrationChanges before the call
}

// isCurrent reports whether c contains registrations that cannot be outdated.
func (c *cacheResult) isCurrent(s *shard) bool {
	return c.ok && c.registrationChanges == s.registrationChanges.Load()
}

// readCache calls the Store's method Cached, if there is one. The method
// returns an account's registrations if it can do so without waiting.
func (e *Engine) readCache(s *shard, account string) (c cacheResult) {
	if e.storeCache == nil {
		return c
	}
	defer func() {
		if r := recover(); r != nil {
			c.ok = false
			_ = e.hooks.list.Panicked(r)
		}
	}()
	c.registrationChanges = s.registrationChanges.Load()
	c.registrations, c.ok = e.storeCache(account)
	return c
}

// decide makes the Decision on an event and queues the callbacks that report
// it. It returns the time of the Decision. It also appends to keys the
// registrations that can now be notified, and returns the result. For the
// parameter borrow, see reportDecision. s.mu must be held.
func (e *Engine) decide(s *shard, en *entry, ev Event, f *Facts, d *Decision, borrow bool,
	keys []Key) ([]Key, time.Time) {
	now := e.now()
	f.Now = now
	f.Number = s.nextNumber()
	en.Handle(ev, *f, d)
	keys = en.Due(now, keys, &d.Effects)
	if e.reportsEffects {
		e.reportEffects(en, now, &d.Effects, false)
	}
	if e.reportsDecisions {
		e.reportDecision(en, f.Number, now, ev, d, e.now().Sub(now), borrow)
	}
	return keys, now
}

// unlockAndDispatch is called after an account has changed. It must be called
// with s.mu held. It starts the pending callbacks and releases s.mu. Then it
// adds the registrations in keys to the queues of their push services.
func (e *Engine) unlockAndDispatch(s *shard, en *entry, now time.Time, keys []Key) {
	if en.callbacks != nil {
		e.startCallbacks(s, en, false)
	}
	s.reschedule(e, en, now)
	if len(keys) == 0 {
		s.mu.Unlock()
		return
	}
	name := en.name
	e.ops.add()
	s.mu.Unlock()
	e.dispatch(name, keys)
	e.ops.done()
}
