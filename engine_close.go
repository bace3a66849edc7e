package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"math"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/xmpp-push/push/internal/probe"
)

// New returns a running Engine, or an error that lists everything wrong with
// cfg. An Engine has no goroutines while it has nothing to do.
//
// New calls only Observer.Started, the Logger, and the Store's method Unwrap.
// The notifications that a [Keeper] has kept from an earlier Engine are read
// and sent at the first call of Handle, Inspect, Resumed, Close or another
// method that concerns accounts. So the Publisher and the hooks can use a
// variable that the host sets before that call, such as the result of New.
//
// If there is no such call within a second, the Engine starts by itself. The
// host's code can then run without synchronization with what the caller has
// done after New, and the race detector can report that. To rule this out, call
// [Engine.Resumed] as soon as the variables are set.
func New(cfg Config) (*Engine, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.HookTimeout = durationOrDefault(cfg.HookTimeout, 5*time.Second)
	cfg.StoreTimeout = durationOrDefault(cfg.StoreTimeout, 30*time.Second)
	cfg.MaxDeferred = orDefault(cfg.MaxDeferred, 1<<16)
	cfg.Policy = cfg.Policy.asConfigured() // passed to Observers
	e := &Engine{cfg: cfg, policy: cfg.Policy.resolve(), log: cfg.Logger, start: time.Now()}
	e.wall = e.start.Round(0)
	e.hooks.init(e.logPanic)
	if probe.AddEngine(e) || cfg.Strict {
		e.strict = newStrict(e.policy)
	}
	e.ops.idle = make(chan struct{}, 1)
	e.closeDone = make(chan struct{})
	if e.cfg.Store == nil {
		e.cfg.Store = NewMemoryStore()
	}
	e.storeCache = cacheOf(e.cfg.Store)
	// Use cfg.Store here, because e.cfg.Store can be the default MemoryStore.
	// That is a Keeper too, but its snapshots would be lost with the Engine.
	if k, ok := findAbility[Keeper](cfg.Store); ok {
		e.keeper = k
		if err := e.claim(); err != nil {
			return nil, err
		}
	}
	if e.log == nil {
		e.log = slog.New(slog.DiscardHandler)
	}
	_ = e.hooks.logger.Guard(func() error {
		e.logsDecisions = e.log.Enabled(context.Background(), slog.LevelDebug)
		return nil
	})
	e.setObservers()
	e.reportsEffects = cfg.Resumption != nil || cfg.Logger != nil || cfg.Observer != nil
	if cfg.Veto != nil || cfg.Chats != nil || cfg.Contacts != nil {
		e.hookNeeds |= needsRegistrations
	}
	if cfg.Liveness != nil {
		e.hookNeeds |= needsOtherNodes
	}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.sendCtx, e.cancelSends = context.WithCancel(e.ctx)
	for i := range e.shards {
		e.shards[i].lastNumber = uint64(i)
		e.shards[i].timedCalls.next, e.shards[i].timedCalls.prev = &e.shards[i].timedCalls, &e.shards[i].timedCalls
	}
	for _, o := range e.observers {
		if o.Started != nil {
			e.runHook(o.hook, "", func() { o.Started(e.start, cfg.Host, cfg.Policy) })
		}
	}
	if cfg.Keep == KeepAll && cfg.Store != nil && e.keeper == nil {
		e.misuses.add("store", errNoKeeper.Error())
		e.warn("push: pending notifications will be lost in a restart", "", errNoKeeper)
	}
	e.restoring.readsAllowedChan = make(chan struct{})
	if e.keeper == nil {
		e.restoring.allowReads()
	} else {
		e.ops.add() // for restoreAll
		e.restoring.waiting.Store(true)
		e.restoring.timer = time.AfterFunc(restoreAfter, e.startRestore)
	}
	return e, nil
}

// restoreAfter is how long after New an unused Engine calls startRestore.
const restoreAfter = time.Second

// ensureStarted is called by the exported methods that concern accounts. It
// calls startRestore if necessary. It returns false if New has not created e.
func (e *Engine) ensureStarted() bool {
	if e == nil {
		return false
	}
	if e.restoring.waiting.Load() {
		e.startRestore()
	}
	return e.policy != nil
}

// errNoKeeper is logged if Config.Keep cannot have an effect.
var errNoKeeper = errors.New("push: Config.Keep is KeepAll, but Config.Store is not a Keeper; " +
	"if it wraps one, give it the method Unwrap() push.Store")

// errNotCreated is returned by the methods of a nil or zero Engine.
var errNotCreated = fmt.Errorf("%w: it was not created with New, or New returned an error", ErrClosed)

// Close stops the Engine. It accepts no more events and sends the pending
// notifications. It tries again until ctx ends, or for Policy.ReplyTimeout if
// ctx has no deadline. If the Store is a [Keeper], Close passes the remaining
// notifications to it after some seconds without a successful publish. If some
// notifications were neither sent nor kept, the error is an *UnsentError that
// lists them.
//
// Close reserves the last part of its time for the Store. If the Store is a
// Keeper, this part is a quarter of the time, but at most five seconds.
// Otherwise it is a tenth of the time, but at most one second.
//
// Close returns as soon as no work is left, and at the latest when ctx ends,
// even if the host's code hangs. If the error lists 100,000 accounts, Close
// needs a fifth of a second more.
//
// The Publisher must receive replies until Close returns. So close the Engine
// first, and then the streams on which the replies arrive. Further calls of
// Close wait for the first one and return nil, or the error of ctx.
func (e *Engine) Close(ctx context.Context) error {
	if !e.ensureStarted() {
		return errNotCreated
	}
	ctx = contextOrBackground(ctx)
	deadline, limited := ctx.Deadline()
	if e.closing.Swap(true) { // another call of Close has stopped the Engine, or is stopping it
		select {
		case <-e.closeDone:
			return nil
		case <-ctx.Done():
		}
		select {
		case <-e.closeDone:
			return nil
		default:
			return ctx.Err()
		}
	}
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		s.closing = true
		s.mu.Unlock()
	}
	now := time.Now()
	end := now.Add(e.policy.ReplyTimeout)
	if limited {
		end = deadline
	}
	reserved := min(end.Sub(now)/10, time.Second) // for the Store
	if e.keeper != nil {
		reserved = min(end.Sub(now)/4, 5*time.Second)
	}
	if ctx.Err() == nil {
		sending, stop := context.WithDeadline(ctx, end.Add(-reserved))
		e.drain(sending, true)
		stop()
		e.sendingStopped.Store(true)
		e.cancelSends()
		storing, stop := context.WithDeadline(ctx, end)
		e.drain(storing, false) // waits until the results of the canceled publishes are recorded
		if e.keeper != nil {
			e.storeSnapshots(storing)
		}
		stop()
	}
	e.sendingStopped.Store(true)
	e.closed.Store(true)
	if e.keeper != nil {
		unclaim(e.keeper, weak.Make(e))
	}
	e.cancel()
	e.stopTimers()
	err := e.removeAccounts()
	close(e.closeDone)
	return err
}

// giveUpAfter is the minimum time for which Close tries to send notifications.
// If it has not succeeded by then, it can give up. It does not give up earlier,
// because the push service may be restarting at the same time as the server.
const giveUpAfter = 3 * time.Second

// drain waits until no operation is running, or until ctx ends. If sending is
// set, drain also sends all pending notifications. It returns earlier if they
// probably cannot be sent.
func (e *Engine) drain(ctx context.Context, sending bool) {
	start := time.Now()
	lastCount := math.MaxInt // the number of unfinished accounts in the previous round
	maxWait := 5 * time.Second
	if e.keeper != nil {
		maxWait = time.Second
	}
	for wait := 250 * time.Millisecond; ctx.Err() == nil; wait = min(2*wait, maxWait) {
		idle := e.ops.n.Load() == 0
		var all []*entry
		if sending {
			var waitsForStore bool
			all, waitsForStore = e.unfinishedAccounts(math.MaxInt)
			// If there is a Keeper, give up when no more notifications can be
			// sent, because the Keeper stores the rest.
			//
			// Without a Keeper, unsent notifications are lost. So give up only
			// if this Engine has never sent a notification. The host then
			// probably cannot reach any push service.
			mayGiveUp := e.keeper != nil || e.sendFailed.Load() && !e.sendWorked.Load()
			if idle && mayGiveUp && !waitsForStore && len(all) >= lastCount &&
				time.Since(start) > giveUpAfter {
				return
			}
			lastCount = len(all)
			e.flushAll(ctx, all)
		}
		if idle && len(all) == 0 {
			return
		}
		nextRound := time.After(wait)
		for waiting := true; waiting; {
			select {
			case <-ctx.Done():
				return
			case <-nextRound:
				waiting = false
			case <-e.ops.idle:
				if e.ops.n.Load() > 0 {
					continue
				}
				if left, _ := e.unfinishedAccounts(1); !sending || len(left) == 0 {
					return
				}
			}
		}
	}
}

// unfinishedAccounts returns up to limit accounts for which isUnfinished
// returns true. waitsForStore reports whether one of them waits for the Store.
func (e *Engine) unfinishedAccounts(limit int) (all []*entry, waitsForStore bool) {
	for _, en := range e.accounts {
		if e.isUnfinished(en) {
			waitsForStore = waitsForStore || en.waitsForStore()
			if all = append(all, en); len(all) == limit {
				break
			}
		}
	}
	return all, waitsForStore
}

// flushAll sends the pending notifications of the given accounts now, and
// repeats failed calls of the Store. It does not wait for the scheduled times.
// Afterwards it tries all broken push services again. It stops when ctx ends.
func (e *Engine) flushAll(ctx context.Context, all []*entry) {
	for _, en := range all {
		if ctx.Err() != nil {
			break
		}
		s := e.shard(en.name)
		s.mu.Lock()
		now := e.now()
		if l := en.storeQueue; l != nil {
			l.nextWrite = now
			if len(l.deferred) > 0 && !l.running { // otherwise they are already being read
				l.nextRead = now
			}
		}
		en.flush(now, e.keeper == nil)
		s.reschedule(e, en, now)
		s.mu.Unlock()
	}
	e.queues.mu.RLock()
	qs := make([]*serviceQueue, 0, e.queues.byName.Len())
	for _, q := range e.queues.byName.All() {
		qs = append(qs, q)
	}
	e.queues.mu.RUnlock()
	for _, q := range qs {
		if ctx.Err() != nil {
			break
		}
		e.retryNow(q)
	}
}

// isUnfinished reports whether Close must still do something for an account,
// because it has unsent notifications or waits for the Store. If there is a
// Keeper, notifications that are delayed (see Account.delayedUntil) do not
// count. The Keeper stores them. The shard's mu must be held.
func (e *Engine) isUnfinished(en *entry) bool {
	if en.waitsForStore() {
		return true
	}
	now := toInstant(e.now())
	for _, r := range en.regs {
		if r.pace.inFlight || r.hasMissing() || len(r.pace.waiting) > 0 && (e.keeper == nil ||
			en.delayedUntil(r) <= now) {
			return true
		}
	}
	return false
}

// waitsForStore reports whether the account has events or health updates that
// wait for the Store. The shard's mu must be held.
func (en *entry) waitsForStore() bool {
	l := en.storeQueue
	return l != nil && (len(l.deferred) > 0 || len(l.unwritten) > 0)
}

// hasUnsent reports whether the account has notifications that are pending or
// in flight, or stanzas that can still become notifications (see
// missingEvents). The shard's mu must be held.
func (en *entry) hasUnsent() bool {
	for _, r := range en.regs {
		if len(r.pace.waiting) > 0 || r.pace.inFlight || r.hasMissing() {
			return true
		}
	}
	return false
}

// stopTimers stops all timers of the Engine.
func (e *Engine) stopTimers() {
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		stopTimer(s.timer)
		s.mu.Unlock()
	}
	stopTimer(e.restoring.timer)
	e.watchdog.mu.Lock()
	stopTimer(e.watchdog.timer)
	e.watchdog.mu.Unlock()
	e.queues.mu.Lock()
	defer e.queues.mu.Unlock()
	stopTimer(e.queues.sweeper)
	for _, q := range e.queues.byName.All() {
		q.mu.Lock()
		stopTimer(q.retryTimer)
		stopTimer(q.deadlineTimer)
		q.mu.Unlock()
	}
}

// removeAccounts removes all accounts from memory. It returns an *UnsentError
// with the notifications that were neither sent nor stored, and the events
// without a Decision. If there are none, it returns nil.
func (e *Engine) removeAccounts() error {
	var lost UnsentError
	for s, en := range e.accounts {
		if l := en.storeQueue; l != nil {
			for _, p := range l.deferred {
				if p.decision != nil {
					p.err, p.decision = ErrClosed, nil // Handle returns this error
				} else {
					lost.Undecided = append(lost.Undecided, p.ev)
				}
				p.endWait()
			}
			e.deferredCount.Add(-int64(len(l.deferred)))
			l.deferred = nil
		}
		if !en.isSnapshotCurrent() {
			if en.removedInFlight != nil {
				for _, d := range *en.removedInFlight {
					lost.Unsent = append(lost.Unsent, Unsent{Account: en.name, Drop: d, Asked: true})
				}
			}
			for _, r := range en.regs {
				if len(r.pace.flight) > 0 {
					lost.Unsent = append(lost.Unsent,
						Unsent{Account: en.name, Drop: r.flightDrop(ReasonClosed, ""), Asked: true})
					r.pace.flight = nil
				}
				var eff Effects
				r.drop(r.pace.takeAll(), ReasonClosed, "", &eff)
				for _, d := range eff.Drops {
					lost.Unsent = append(lost.Unsent, Unsent{Account: en.name, Drop: d})
				}
			}
		}
		if q := en.callbacks; q != nil {
			for _, w := range q.waiters {
				w.done <- struct{}{}
			}
			q.waiters = nil
		}
		s.accounts.Delete(en.name)
	}
	if len(lost.Unsent)+len(lost.Undecided) == 0 {
		return nil
	}
	slices.SortStableFunc(lost.Unsent, func(a, b Unsent) int { return strings.Compare(a.Account, b.Account) })
	return &lost
}

// If the Store is a Keeper, it also stores snapshots of accounts (see
// snapshot.go). A snapshot contains the account's unsent notifications, so that
// the next Engine can send them after a restart.
//
// While the Engine runs, updateSnapshot stores the snapshots that Config.Keep
// requires. Close calls storeSnapshots for the rest. When the next Engine is
// first used, startRestore restores the accounts from the snapshots.

// snapshotInterval is the minimum time between two updates of an account's
// snapshot.
const snapshotInterval = time.Second

// scheduleSnapshot sets the time of the next update of an account's snapshot.
// The shard's mu must be held.
func (e *Engine) scheduleSnapshot(en *entry, now time.Time) {
	snap := &en.stored
	if snap.updating {
		return
	}
	switch unsent := en.hasUnsent(); {
	case !unsent && !snap.exists:
		snap.updateAt = 0
	case snap.updateAt != 0: // already scheduled
	case !unsent: // delete the snapshot
		snap.updateAt = toInstant(now)
	case snap.exists && e.closing.Load(): // Close will update it
	case snap.exists:
		snap.updateAt = toInstant(now.Add(snapshotInterval))
	case e.cfg.Keep == KeepAll:
		snap.updateAt = toInstant(now)
	case e.cfg.Keep == KeepLate:
		// Most notifications are sent before this time, and need no snapshot.
		usual := max(e.policy.MinInterval, e.policy.Delay)
		snap.updateAt = toInstant(now.Add(usual + snapshotInterval))
	}
}

// snapshotSeed is the seed for the checksums of snapshots.
var snapshotSeed = maphash.MakeSeed()

// updateSnapshot stores a new snapshot of an account as soon as a background
// slot is free. If the account has nothing to store by then, updateSnapshot
// deletes the stored snapshot. The shard's mu must be held.
func (e *Engine) updateSnapshot(s *shard, en *entry) {
	snap := &en.stored
	snap.updating, snap.updateAt = true, 0
	e.ops.add()
	e.background.start(func(sl *slot) {
		defer e.ops.done()
		s.mu.Lock()
		defer s.mu.Unlock()
		var state []byte
		var sum uint32
		if en.hasUnsent() || snap.forHistory {
			state, sum = en.snapshot()
		}
		if state != nil && sum == snap.checksum {
			snap.upToDate = true
			sl.free()
			s.reschedule(e, en, e.now()) // schedules no update, because updating is still set
			snap.updating = false
			return
		}
		if state == nil && !snap.exists {
			snap.updating, snap.upToDate = false, false
			sl.free()
			s.reschedule(e, en, e.now())
			return
		}
		e.queueStoreCall(s, en, &storeCall{
			hook: &e.hooks.keep,
			slot: sl,
			run:  func(ctx context.Context) error { return e.keeper.Keep(ctx, en.name, state) },
			apply: func(err error) []Key {
				snap.updating = false
				if err != nil { // the Keeper may have made the change in spite of the error
					snap.fails = min(snap.fails+1, 10)
					snap.exists, snap.checksum = snap.exists || state != nil, 0
					snap.updateAt = toInstant(e.now().Add(retryIn(int(snap.fails))))
					return nil
				}
				snap.fails, snap.exists, snap.checksum = 0, state != nil, sum
				return nil
			},
		})
	})
}

// snapshot returns a snapshot of the account and its checksum. The shard's mu
// must be held.
func (en *entry) snapshot() (state []byte, sum uint32) {
	state, _ = en.AppendBinary(nil) // AppendBinary always returns a nil error
	return state, uint32(maphash.Bytes(snapshotSeed, state))
}

// isSnapshotCurrent reports whether the Keeper has a snapshot of the account
// that is not outdated. The shard's mu must be held.
func (en *entry) isSnapshotCurrent() bool {
	if !en.stored.exists {
		return false
	}
	_, sum := en.snapshot()
	return sum == en.stored.checksum
}

// mustUpdateSnapshot reports whether updateSnapshots must still store or delete
// the account's snapshot. The shard's mu must be held.
func (en *entry) mustUpdateSnapshot() bool {
	if en.hasUnsent() || en.stored.forHistory {
		return !en.stored.upToDate
	}
	return en.stored.exists
}

// The history of an account tells which stanzas its devices were notified of.
// If a device has a hibernated session, the host may raise events for these
// stanzas again after a restart. Without the history, the next Engine would
// notify the device twice. So Close stores the histories of some accounts that
// have no unsent notifications. These limits keep Close fast.
const (
	maxHistories    = 10_000      // accounts
	maxHistoryBytes = 16 << 20    // their estimated size
	historyTime     = time.Second // to store them
)

// storeSnapshots is called by Close. It stores the unsent notifications, and
// deletes the snapshots that are no longer needed. Then it stores the histories
// that selectHistories selects. It returns when ctx ends, even if it has not
// stored everything.
func (e *Engine) storeSnapshots(ctx context.Context) {
	e.updateSnapshots(ctx)
	if e.selectHistories() {
		ctx, stop := context.WithTimeout(ctx, historyTime)
		defer stop()
		e.updateSnapshots(ctx)
	}
}

// selectHistories sets storedSnapshot.forHistory for the accounts whose
// histories must be stored. If there are too many, it prefers the accounts that
// were active last. It returns false if there are no such accounts.
func (e *Engine) selectHistories() bool {
	type candidate struct {
		s    *shard
		en   *entry
		at   instant
		size int
	}
	var all []candidate
	for s, en := range e.accounts {
		if size := en.historySize(); size > 0 && !en.hasUnsent() {
			all = append(all, candidate{s, en, en.lastRemembered, size})
		}
	}
	slices.SortFunc(all, func(a, b candidate) int { return cmp.Compare(b.at, a.at) })
	size := 0
	for i, c := range all {
		if size += c.size; i == maxHistories || size > maxHistoryBytes {
			break
		}
		c.s.mu.Lock()
		c.en.stored.forHistory = true
		c.s.mu.Unlock()
	}
	return len(all) > 0
}

// historySize returns the estimated size of the account's history in a
// snapshot. It returns 0 if the history need not be stored.
func (a *Account) historySize() (size int) {
	for _, s := range a.sessions {
		if s.hibernated && s.bound != nil && s.bound.notified.Len() > 0 {
			size += 256 + 10*s.bound.notified.Len()
		}
	}
	if size > 0 && a.chats != nil {
		size += 28 * len(a.chats.recent)
	}
	return size
}

// updateSnapshots calls updateSnapshot for all accounts that need it. It
// returns when all snapshots are up to date, or when ctx ends.
func (e *Engine) updateSnapshots(ctx context.Context) {
	for _, en := range e.accounts {
		// Check each account at least once, and try again after earlier errors.
		en.stored.upToDate, en.stored.fails = false, 0
	}
	for {
		var left []*entry
		for s, en := range e.accounts {
			if en.mustUpdateSnapshot() {
				left = append(left, en)
				if !en.stored.updating && en.stored.fails == 0 {
					e.updateSnapshot(s, en)
				}
			}
		}
		if len(left) == 0 {
			return
		}
		// Wait for the accounts one after another. The Keeper is called for
		// them in about the same order.
		for len(left) > 0 {
			s, en := e.shard(left[0].name), left[0]
			s.mu.Lock()
			wait := en.stored.updating || en.stored.fails > 0 && en.mustUpdateSnapshot()
			s.mu.Unlock()
			if !wait {
				left = left[1:]
				continue
			}
			select {
			case <-ctx.Done():
				return
			case <-e.ops.idle:
			case <-time.After(10 * time.Millisecond):
			}
		}
	}
}

// restoreProgress describes what restoreAll has done so far.
type restoreProgress struct {
	waiting atomic.Bool // there is a Keeper, and startRestore has not been called
	timer   *time.Timer // calls startRestore, or nil

	// readsAllowed is set when the Engine may read registrations from the
	// Store. See restoreAll.
	readsAllowed     atomic.Bool
	readsAllowedChan chan struct{} // closed when readsAllowed is set

	restored atomic.Int64 // accounts that were restored
	failed   atomic.Int64 // accounts that could not be restored
	complete atomic.Bool  // the Keeper has returned all snapshots
}

// startRestore calls restoreAll, unless it has been called before. It uses a
// new goroutine if the Keeper can block.
func (e *Engine) startRestore() {
	if !e.restoring.waiting.Swap(false) {
		return
	}
	if _, ok := e.keeper.(*MemoryStore); ok {
		e.restoreAll() // a MemoryStore never blocks
	} else {
		go e.restoreAll()
	}
}

// allowReads sets readsAllowed.
func (p *restoreProgress) allowReads() {
	if !p.readsAllowed.Swap(true) {
		close(p.readsAllowedChan)
	}
}

// restoreAll restores the accounts from the snapshots in the Keeper. After an
// error, it tries again until the Engine is closed. The caller must have called
// e.ops.add. restoreAll calls e.ops.done after the first try, because Close
// does not wait for further ones.
//
// An account must be restored before its registrations are read. So the Engine
// reads no registrations at first, and events have to wait. To limit this
// delay, the Engine starts to read registrations after Config.StoreTimeout or
// after the first error, whichever is earlier. If the registrations of an
// account are read before it is restored, its snapshot is ignored.
func (e *Engine) restoreAll() {
	timer := time.AfterFunc(e.cfg.StoreTimeout, e.restoring.allowReads)
	defer timer.Stop()
	seen := make(map[string]bool)
	for n := 1; ; n++ {
		err := e.hooks.kept.Call("", 0, func() error {
			for k, err := range e.keeper.Kept(e.ctx) {
				if err != nil {
					return err
				}
				if !seen[k.Account] {
					seen[k.Account] = true
					e.restoreOne(k)
				}
			}
			return nil
		})
		e.restoring.allowReads()
		if n == 1 {
			e.ops.done()
		}
		if err == nil || e.ctx.Err() != nil {
			e.restoring.complete.Store(err == nil)
			return
		}
		e.warn("push: stored notifications cannot be read", "", err)
		select {
		case <-time.After(retryIn(n)):
		case <-e.ctx.Done():
			return
		}
	}
}

// restoreOne restores the account of a snapshot.
func (e *Engine) restoreOne(k Kept) {
	now := e.now()
	a, err := RestoreAccount(k.Account, e.policy, k.State)
	if err != nil {
		e.warn("push: stored notifications of an account cannot be read", k.Account, err)
		e.restoring.failed.Add(1)
		return
	}
	var eff Effects
	a.closeRestoredSessions(now, &eff)
	s := e.shard(k.Account)
	s.mu.Lock()
	defer s.mu.Unlock()
	en := s.accounts.Get(k.Account)
	if en != nil && en.Loaded() {
		e.restoring.failed.Add(1)
		return // the Engine may already have made Decisions without the snapshot
	}
	e.restoring.restored.Add(1)
	if en == nil {
		en = s.addAccount(e, k.Account)
	}
	a.sessions = en.sessions // the sessions that were opened since New was called
	en.Account = a
	en.stored.exists, en.restored = true, true
	e.reportEffects(en, now, &eff, true)
	e.startCallbacks(s, en, false)
	if en.hasUnsent() {
		e.startRead(s, en)
	}
	s.reschedule(e, en, now)
}

// keeperClaims contains the Engine that uses each Keeper of this process. The
// pointers are weak, so that an Engine that was not closed can still be garbage
// collected.
var keeperClaims = struct {
	sync.Mutex
	of map[Keeper]weak.Pointer[Engine]
}{of: make(map[Keeper]weak.Pointer[Engine])}

// errClaimed is returned by New if another open Engine uses the Keeper.
var errClaimed = errors.New("push: Config.Store is a Keeper that another open Engine uses, and both would send the stored notifications; close that Engine first, " +
	"or give each Engine its own Store, or one that is not a Keeper: struct{ push.Store }{store}")

// claim reserves the Keeper for e. It returns an error if another open Engine
// uses the Keeper, because both would send the stored notifications and
// overwrite each other's snapshots.
//
// claim cannot detect Engines of other processes. If several processes share a
// database, the operator must separate them, for example with the field Owner
// of sqlstore's Options.
func (e *Engine) claim() error {
	k := e.keeper
	if k == nil || !reflect.ValueOf(k).Comparable() {
		return nil
	}
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	if o := keeperClaims.of[k].Value(); o != nil && !o.closed.Load() {
		return errClaimed
	}
	own := weak.Make(e)
	keeperClaims.of[k] = own
	runtime.AddCleanup(e, func(own weak.Pointer[Engine]) { unclaim(k, own) }, own)
	return nil
}

// unclaim releases the Keeper k if it is reserved for the Engine own.
func unclaim(k Keeper, own weak.Pointer[Engine]) {
	if !reflect.ValueOf(k).Comparable() {
		return
	}
	keeperClaims.Lock()
	defer keeperClaims.Unlock()
	if keeperClaims.of[k] == own {
		delete(keeperClaims.of, k)
	}
}
