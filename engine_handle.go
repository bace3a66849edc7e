package push

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/backlog"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/names"
)

// This file leads an event from Engine.Handle to its account. Events that
// cannot be decided yet wait here.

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
// The Engine waits for each hook of the host for up to Config.HookTimeout, even
// if ctx ends earlier. So a veto is never missed.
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
	if s.accounts.Lacks(hash) && n&addsAccount == 0 && e.decideUntracked(s, subject, ev, d, &cached) {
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
	since := backlog.Since(ctx)
	if n&e.hookNeeds != 0 && !e.callDecisionHooks(s, en, ev, &f, since) {
		s.mu.Unlock()
		return ErrClosed
	}
	var buf [4]Key
	keys, now := e.decide(s, en, ev, &f, d, true, buf[:0])
	e.storeLogins(en, &d.Effects)
	if q := en.callbacks; !e.reportsDecisions && d.Effects.isEmpty() && (q == nil || q.running) {
		// No callbacks are necessary.
		e.unlockAndDispatch(s, en, now, keys)
		return nil
	}
	callbacks := e.reserveCallbacks(s, en, now, !e.isFarBehind(since))
	e.unlockAndDispatch(s, en, now, keys)
	e.finishCallbacks(callbacks)
	return nil
}

// refuseEnable reports that a client has asked for a push service that the
// policy does not allow, and returns the error for Handle. It must be called
// with s.mu held, and releases s.mu.
func (e *Engine) refuseEnable(s *shard, en *entry, ev PushEnable, d *Decision) error {
	keys, now := e.decide(s, en, ev, new(Facts), d, false, nil)
	callbacks := e.startCallbacks(s, en, true)
	e.unlockAndDispatch(s, en, now, keys)
	e.finishCallbacks(callbacks)
	err := fmt.Errorf("%w: %.100q", ErrServiceNotAllowed, ev.Service)
	e.warn("push: a client's request to enable push was refused", ev.Session.Account, err)
	return err
}

// unlockUndecided releases s.mu for an event that had no effect, and returns
// err.
func (e *Engine) unlockUndecided(s *shard, en *entry, err error) error {
	s.reschedule(e, en, e.now())
	s.mu.Unlock()
	return err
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
	} else if *cached = e.readCache(s, subject.Account); cached.ok && len(cached.registrations) == 0 {
		d.Reason = ReasonNoRegistration
	} else {
		return false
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
	if n&changesStore != 0 && e.storeStats.activeQueues.Load() >= maxStoreQueues {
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
	registrationChanges uint64 // the value of shard.registrationChanges before the call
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
	f.Now, f.Number = now, s.nextNumber()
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

// tick is called when the timer of a shard fires. It processes the accounts in
// s.queue whose time has come.
func (e *Engine) tick(s *shard) {
	e.ops.add()
	defer e.ops.done()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timerAt = time.Time{}
	now := e.now()
	for !e.closed.Load() {
		en, ok := s.queue.Pop(now)
		if !ok {
			s.armTimer(e, now)
			return
		}
		if en.storeQueue != nil {
			e.startDueStoreCalls(s, en, now)
		}
		if at := en.stored.updateAt; at != 0 && !now.Before(at.time()) {
			e.updateSnapshot(s, en)
		}
		if en.callbacks.hasOnlySkipped() {
			en.callbacks.requeueSkipped()
		}
		en.Prune(now)
		var keys []Key
		for ev, _ := en.Overdue(now); ev != nil; ev, _ = en.Overdue(now) {
			if _, isClose := ev.(SessionClose); !isClose {
				e.startRaisingOverdue(s, en)
				break
			}
			keys, _ = e.decide(s, en, ev, new(Facts), new(Decision), false, keys)
		}
		var eff Effects
		keys = en.Due(now, keys, &eff)
		e.reportEffects(en, now, &eff, true)
		e.unlockAndDispatch(s, en, now, keys)
		s.mu.Lock()
	}
}

// An overdue event is an event that the host should have raised, but did not.
// The Engine raises it in place of the host. See Account.Overdue.

// overdueAt returns the time of the account's next overdue event, or zero. If
// the goroutine of startRaisingOverdue is running, overdueAt ignores the events
// that this goroutine raises.
func (en *entry) overdueAt(now time.Time) time.Time {
	if en.raisingOverdue {
		_, at := en.Over(now)
		return at
	}
	_, at := en.Overdue(now)
	return at
}

// startRaisingOverdue starts a goroutine that raises the overdue events of an
// account. The method tick does not raise them itself, because the hooks for
// them can be slow. s.mu must be held.
func (e *Engine) startRaisingOverdue(s *shard, en *entry) {
	if en.raisingOverdue {
		return
	}
	en.raisingOverdue = true
	en.inHooks++
	e.ops.add()
	go func() {
		defer e.ops.done()
		s.mu.Lock()
		for e.raiseOverdue(s, en) {
			s.mu.Lock()
		}
		en.raisingOverdue = false
		en.inHooks--
		s.reschedule(e, en, e.now())
		s.mu.Unlock()
	}()
}

// raiseOverdue raises one overdue event and returns true. It must be called
// with s.mu held, and releases s.mu. If there is no overdue event, or if the
// Engine was closed, raiseOverdue returns false and does not release s.mu.
func (e *Engine) raiseOverdue(s *shard, en *entry) bool {
	var f Facts
	ev, _ := en.Overdue(e.now())
	if ev == nil || !e.callDecisionHooks(s, en, ev, &f, time.Time{}) {
		return false
	}
	if next, _ := en.Overdue(e.now()); next != ev { // the host has raised ev in the meantime
		s.mu.Unlock()
		return true
	}
	var d Decision
	keys, now := e.decide(s, en, ev, &f, &d, false, nil)
	if _, isClose := ev.(SessionClose); !isClose && d.Notifies() {
		e.reportMissingEvent(ev)
	}
	e.unlockAndDispatch(s, en, now, keys)
	return true
}

// The Engine reads an account's registrations from the Store when an event
// first needs them. SessionOpen does not need them. So the Store is not
// overloaded when 100,000 phones reconnect at the same time.
//
// While the Store is being read, this event and all later events of the account
// are deferred: they wait in memory. Handle does not refuse them, because most
// servers cannot raise an event again. When the registrations have been read,
// decideDeferred makes the Decisions in the order of the events.
//
// If too many events wait, Handle returns an error for further events.
// maxDeferred limits the waiting events of one account, and Config.MaxDeferred
// those of all accounts. A large event counts as several, so that the memory is
// limited too.
//
// Events that change a session are never refused. Otherwise a device could
// count as connected for ever. They may exceed the limits. At twice the limits,
// the account's oldest events are decided without the registrations, so that
// they change the sessions but notify nobody.

const (
	// maxDeferred limits the sum of the weights of an account's deferred
	// events.
	maxDeferred = 256
	// deferredBytes is the amount of text and XML that increases the weight of
	// an event by one.
	deferredBytes = 4096
)

// decideDeferred makes the Decisions on the deferred events of an account. It
// returns the registrations that can now be notified. s.mu must be held.
// decideDeferred releases it while hooks or callbacks run.
func (e *Engine) decideDeferred(s *shard, en *entry) (keys []Key) {
	l, began := en.getStoreQueue(), e.now()
	for len(l.deferred) > 0 {
		if q := en.callbacks; q != nil && len(q.pending) > maxCallbacks/2 {
			// The Decisions add further callbacks. Wait for the pending ones,
			// so that none is dropped.
			callbacks := e.startCallbacks(s, en, true)
			e.unlockAndDispatch(s, en, e.now(), keys)
			keys = nil
			e.finishCallbacks(callbacks)
			s.mu.Lock()
			continue
		}
		p := l.deferred[0]
		var f Facts
		if p.needs&e.hookNeeds != 0 {
			// Send the notifications of earlier events before calling hooks,
			// which can be slow.
			if len(keys) > 0 {
				e.unlockAndDispatch(s, en, e.now(), keys)
				keys = nil
				s.mu.Lock()
			}
			if p.at.After(began) { // the time for which the Store was down is not the hooks' fault
				began = p.at
			}
			if !e.callDecisionHooks(s, en, p.ev, &f, began) || len(l.deferred) == 0 {
				return nil // Close has removed the deferred events
			}
		}
		keys = e.decideOldest(s, en, &f, keys)
	}
	return keys
}

// decideOldest makes the Decision on the oldest deferred event of an account.
// It appends to keys as decide does. s.mu must be held.
func (e *Engine) decideOldest(s *shard, en *entry, f *Facts, keys []Key) []Key {
	l := en.storeQueue
	p := l.deferred[0]
	ev := p.ev
	if e.now().Sub(p.at) >= time.Second {
		ev = copyEvent(ev, func(st Stanza) Stanza { return withCallTime(st, p.at) })
	}
	var d Decision
	keys, _ = e.decide(s, en, ev, f, &d, false, keys)
	e.storeLogins(en, &d.Effects)
	l.deferred = slices.Delete(l.deferred, 0, 1)
	l.weight -= p.weight
	e.deferredCount.Add(-1)
	e.deferredWeight.Add(-int64(p.weight))
	e.answerHandle(s, en, p, &d, nil)
	return keys
}

// withCallTime returns st with the time at which its call began, so that a call
// that has waited too long does not ring. Other stanzas are returned as they
// are.
func withCallTime(st Stanza, at time.Time) Stanza {
	if c := st.call(); st.Class == ClassUrgent && c != nil && c.Sent.IsZero() {
		st.Details = new(*st.Details)
		st.Details.Call = new(*c)
		st.Details.Call.Sent = at
	}
	return st
}

// changesSession reports whether ev changes what the Engine knows about a
// session.
func changesSession(ev Event) bool {
	switch ev.(type) {
	case SessionOpen, SessionRestored, SessionClose, SessionPresence, HibernationStart, HibernationEnd:
		return true
	default:
		return false
	}
}

// deferredEvent is an event that waits for the Store. Either the account's
// registrations must be read before the Decision, or the event changes the
// registrations in the Store.
//
// The shard's mu guards the fields. When await has returned, its caller can
// read answered, err and callbacks without mu, because they no longer change.
type deferredEvent struct {
	ev     Event
	at     time.Time // when the event was deferred
	needs  needs
	weight int // 1, and more for a large event; see deferredBytes
	// decision is the variable in which Handle expects the Decision. It is nil
	// if Handle no longer waits.
	decision  *Decision
	answered  bool        // Handle has received the Decision or err
	err       error       // the error for Handle
	callbacks callbackRun // the callbacks for which Handle must wait
	// done is closed when Handle must stop waiting, with or without a Decision.
	done       chan struct{}
	doneClosed bool
}

// endWait closes p.done. The shard's mu must be held.
func (p *deferredEvent) endWait() {
	if !p.doneClosed {
		p.doneClosed = true
		close(p.done)
	}
}

// answerHandle passes the Decision and err to Handle, if Handle still waits for
// them. s.mu must be held.
func (e *Engine) answerHandle(s *shard, en *entry, p *deferredEvent, d *Decision, err error) {
	if p.decision != nil {
		*p.decision, p.decision = *d, nil
		p.answered, p.err = true, err
		p.callbacks = e.startCallbacks(s, en, true)
	}
	p.endWait()
}

// await waits until p.done is closed, and returns nil. It returns an error if
// ctx ends first, or hostcall.ErrOverrun after the time limit.
//
// When ctx ends, await continues to wait for up to grace, because a Store
// usually returns soon after its context has ended. await then returns the
// error of ctx even if p.done is closed in this additional time.
func (p *deferredEvent) await(ctx context.Context, s *shard, limit,
	grace time.Duration) (err error) {
	select {
	case <-p.done:
	case <-ctx.Done():
		err = ctx.Err()
		if grace > 0 {
			select {
			case <-p.done:
			case <-time.After(grace):
			}
		}
	case <-time.After(limit):
		err = hostcall.ErrOverrun
	}
	s.mu.Lock()
	p.decision = nil
	s.mu.Unlock()
	return err
}

// deferEvent queues an event until the registrations have been read. It waits
// for the Decision on the event, but not longer than Config.HookTimeout. If
// there is no Decision by then, it sets d.Reason to ReasonDeferred.
//
// deferEvent must be called with s.mu held, and releases s.mu.
func (e *Engine) deferEvent(ctx context.Context, s *shard, en *entry, ev Event, n needs,
	d *Decision) error {
	l := en.getStoreQueue()
	exceeds := func(times int) bool {
		return l.weight/times >= maxDeferred || e.deferredWeight.Load()/int64(times) >= int64(e.cfg.MaxDeferred)
	}
	if exceeds(1) && !changesSession(ev) {
		d.Reason = ReasonStore
		return e.unlockUndecided(s, en,
			fmt.Errorf("%w: too many events wait for registrations to be read", ErrStore))
	}
	p := &deferredEvent{at: e.now(), needs: n, decision: d, done: make(chan struct{})}
	size := 0
	p.ev = copyEvent(ev, func(st Stanza) Stanza {
		if len(st.XML) > maxCarriedBytes { // too large for a notification
			st.XML = ""
		}
		size += len(st.XML) + len(st.Body)
		return st
	})
	p.weight = 1 + size/deferredBytes
	before := l.weight
	l.deferred = append(l.deferred, p)
	l.weight += p.weight
	e.deferredCount.Add(1)
	e.deferredWeight.Add(int64(p.weight))
	var keys []Key
	for l.weight > before && exceeds(2) && !en.Loaded() {
		keys = e.decideOldest(s, en, new(Facts), keys)
	}
	if l.nextRead.IsZero() { // otherwise the next read is already scheduled
		e.startRead(s, en)
	}
	// Do not wait for the Decision if only earlier events need the
	// registrations, or if the Store probably does not return them soon.
	if n&needsRegistrations == 0 || e.storeStats.unavailable.Load() || l.readDone == nil {
		p.endWait()
	}
	e.unlockAndDispatch(s, en, e.now(), keys)
	if p.await(ctx, s, e.cfg.HookTimeout, 0) == hostcall.ErrOverrun {
		e.storeStats.unavailable.Store(true)
	}
	e.finishCallbacks(p.callbacks)
	if !p.answered && p.err == nil {
		d.Reason = ReasonDeferred
	}
	return p.err
}
