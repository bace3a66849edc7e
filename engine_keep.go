package push

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// This file stores snapshots in a Keeper, and restores them after a restart.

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
	switch unsent := e.needsSnapshot(en); {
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

// needsSnapshot reports whether the account has something to store. The shard's
// mu must be held.
func (e *Engine) needsSnapshot(en *entry) bool {
	return en.hasUnsent() || en.stored.forHistory || e.cfg.Keep == KeepAll && en.hasHistory(e.now())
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
		if e.needsSnapshot(en) {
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
func (e *Engine) mustUpdateSnapshot(en *entry) bool {
	if e.needsSnapshot(en) {
		return !en.stored.upToDate
	}
	return en.stored.exists
}

// The history of an account tells which stanzas its devices were notified of.
// The host may raise events for these stanzas again after a restart. Without
// the history, the next Engine would notify the device twice. With KeepAll, the
// Engine stores all histories while it runs. Otherwise Close stores those of
// some accounts. These limits keep Close fast.
const (
	maxHistories    = 10_000      // accounts
	maxHistoryBytes = 16 << 20    // their estimated size
	historyTime     = time.Second // to store them
)

// hasHistory reports whether a device was notified of a stanza that may still
// be in the queue of a session. The session can be connected or hibernated. It
// can also have ended a short time ago, because the host then stores its queue
// offline. The shard's mu must be held.
func (en *entry) hasHistory(now time.Time) bool {
	justEnded := en.lastSessionEnd != 0 && now.Sub(en.lastSessionEnd.time()) < en.policy.RememberFor
	for _, r := range en.regs {
		if connected, hibernated := en.sessionState(r); connected || hibernated || justEnded {
			for s := range r.notified.Newest() {
				if hibernated || s.Hash&noRepeat == 0 {
					return true
				}
			}
		}
	}
	return false
}

// estimatedSize returns about the size of the account's snapshot, in bytes. The
// shard's mu must be held.
func (en *entry) estimatedSize() (size int) {
	for _, r := range en.regs {
		size += 256 + 10*r.notified.Len()
	}
	if en.chats != nil {
		size += 28 * len(en.chats.recent)
	}
	return size
}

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
		if !e.needsSnapshot(en) && en.hasHistory(e.now()) {
			all = append(all, candidate{s, en, en.lastRemembered, en.estimatedSize()})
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
			if e.mustUpdateSnapshot(en) {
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
			wait := en.stored.updating || en.stored.fails > 0 && e.mustUpdateSnapshot(en)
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
