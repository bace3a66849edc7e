package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// This file stops an Engine. It sends or reports what is pending, or passes it
// on to the next Engine.

// Close stops the Engine. It accepts no more events and sends the pending
// notifications. It tries again until ctx ends, or for Policy.ReplyTimeout if
// ctx has no deadline. If the Store is a [Keeper], Close passes the remaining
// notifications to it after some seconds without a successful publish. If some
// notifications were neither sent nor kept, the error is an *UnsentError that
// lists them. Close also returns an *UnsentError if the Keeper has failed, so
// that phones may be notified again after the restart.
//
// If a push service has replied to a notification with an error, Close does not
// shorten the waits between the tries. Without a Keeper, Close makes one
// additional try.
//
// Close reserves the last part of its time for the Store. If the Store is a
// Keeper, this part is a quarter of the time, but at most five seconds.
// Otherwise it is a tenth of the time, but at most one second.
//
// Close returns as soon as no work is left, and at the latest 0.1 seconds after
// ctx has ended, even if the host's code hangs. If the error lists 100,000
// accounts, Close needs a fifth of a second more.
//
// The Publisher must receive replies until Close returns. So close the Engine
// first, and then the streams on which the replies arrive. Further calls of
// Close wait for the first one and return nil, or the error of ctx.
func (e *Engine) Close(ctx context.Context) error {
	if !e.ensureStarted() {
		return errNotCreated
	}
	ctx = contextOrBackground(ctx)
	if e.closing.Swap(true) {
		return e.waitUntilClosed(ctx)
	}
	// Without a Keeper, a notification that the host delays would be lost.
	e.dispatcher.refusesDelays.Store(e.keeper == nil)
	e.endRereads()
	e.eachShard(func(s *shard) { s.closing = true })
	if ctx.Err() == nil {
		e.sendAndStore(ctx)
	} else if e.keeper != nil {
		e.selectHistories() // for the error
	}
	e.closed.Store(true)
	if e.keeper != nil {
		unclaim(e.keeper, weak.Make(e))
	}
	e.dispatcher.stop(ctx)
	e.eachShard(func(s *shard) { stopTimer(s.timer) })
	stopTimer(e.restoring.timer)
	err := e.removeAccounts()
	close(e.closeDone)
	return err
}

// waitUntilClosed waits for the first call of Close. It returns the error of
// ctx only if that call has not finished.
func (e *Engine) waitUntilClosed(ctx context.Context) error {
	select {
	case <-e.closeDone:
	case <-ctx.Done():
	}
	select {
	case <-e.closeDone:
		return nil
	default:
		return ctx.Err()
	}
}

// sendAndStore sends the pending notifications, and stores those that remain.
// It divides the time of ctx as the comment of Close says.
func (e *Engine) sendAndStore(ctx context.Context) {
	now := time.Now()
	end, limited := ctx.Deadline()
	if !limited {
		end = now.Add(e.policy.ReplyTimeout)
	}
	reserved := min(end.Sub(now)/10, time.Second) // for the Store
	if e.keeper != nil {
		reserved = min(end.Sub(now)/4, 5*time.Second)
	}
	sending, stop := context.WithDeadline(ctx, end.Add(-reserved))
	defer stop()
	e.sendPending(sending)
	e.dispatcher.stopSending()

	storing, stop := context.WithDeadline(ctx, end)
	defer stop()
	if e.keeper == nil {
		e.ops.wait(storing)
		return
	}
	// The results of the last publishes are usually recorded at once. But other
	// operations can hang, so Close does not wait long for them.
	e.waitForOps(storing, reserved/4)
	e.storeSnapshots(storing)
	e.waitForOps(storing, reserved/4)
}

// waitForOps waits until no operation is running, but not longer than limit.
func (e *Engine) waitForOps(ctx context.Context, limit time.Duration) {
	ctx, stop := context.WithTimeout(ctx, limit)
	defer stop()
	e.ops.wait(ctx)
}

// UnsentError is returned by Close if notifications were neither sent nor
// stored, if events were not decided, or if the Keeper has failed.
type UnsentError struct {
	// Unsent lists the notifications, ordered by account.
	Unsent []Unsent
	// Undecided lists the events that were not decided because the Store did
	// not return the registrations of their accounts. It also lists the
	// removals that the Store has not confirmed. The events of an account are
	// in order. They can be passed to another Engine.
	Undecided []Event

	// unkept is the number of further accounts whose snapshots are not current.
	unkept int
}

// Unsent is a notification that was not sent before the Engine was closed.
type Unsent struct {
	Account string
	Drop
	// Asked reports whether the notification was sent, but the push service has
	// not replied. It may have accepted the notification.
	Asked bool
}

func (e *UnsentError) Error() string {
	text := fmt.Sprintf("push: closed with %d notifications unsent", len(e.Unsent))
	if len(e.Undecided) > 0 {
		text += fmt.Sprintf(" and %d events undecided", len(e.Undecided))
	}
	if e.unkept > 0 {
		text += fmt.Sprintf("; the Keeper has not stored the state of %d accounts, "+
			"whose phones may ring twice", e.unkept)
	}
	return text
}

// giveUpAfter is the minimum time for which Close tries to send notifications.
// If it has not succeeded by then, it can give up. It does not give up earlier,
// because the push service may be restarting at the same time as the server.
const giveUpAfter = 3 * time.Second

// sendPending sends all pending notifications, in rounds. It returns when no
// work is left, when ctx ends, or when the rest probably cannot be sent.
func (e *Engine) sendPending(ctx context.Context) {
	start := time.Now()
	lastCount := math.MaxInt // the number of unfinished accounts in the previous round
	maxWait := 5 * time.Second
	if e.keeper != nil {
		maxWait = time.Second
	}
	for wait := 250 * time.Millisecond; ctx.Err() == nil; wait = min(2*wait, maxWait) {
		began := time.Now()
		idle := e.ops.n.Load() == 0
		all, waitsForStore := e.unfinishedAccounts(math.MaxInt)
		isStuck := idle && !waitsForStore && len(all) >= lastCount
		if isStuck && e.mayGiveUp() && time.Since(start) > giveUpAfter {
			return
		}
		// Do not send a burst of tries to a push service that has replied with
		// an error. It gets one immediate try in the first round, unless a
		// Keeper lets the next Engine try again.
		isFirstRound := lastCount == math.MaxInt
		e.flushAll(ctx, all, isFirstRound && e.keeper == nil)
		lastCount = len(all)
		// With a million accounts, a round takes a second. The work that Close
		// waits for needs the processor too.
		pause := max(wait, 10*time.Since(began))
		if idle && len(all) == 0 || e.finishesWithin(ctx, pause) {
			return
		}
	}
}

// mayGiveUp reports whether Close may stop sending when it makes no progress.
//
// If there is a Keeper, it stores the rest. Without one, unsent notifications
// are lost. So Close gives up only if this Engine has never sent a
// notification. The host then probably cannot reach any push service.
func (e *Engine) mayGiveUp() bool {
	return e.keeper != nil || e.dispatcher.sendFailed.Load() && !e.dispatcher.sendWorked.Load()
}

// finishesWithin waits until no work is left, and returns true. It returns
// false if ctx ends or the given time passes first.
func (e *Engine) finishesWithin(ctx context.Context, limit time.Duration) bool {
	over := time.After(limit)
	for {
		select {
		case <-ctx.Done():
			return false
		case <-over:
			return false
		case <-e.ops.idle:
		}
		if e.ops.n.Load() > 0 {
			continue
		}
		if left, _ := e.unfinishedAccounts(1); len(left) == 0 {
			return true
		}
	}
}

// unfinishedAccounts returns up to limit accounts for which isUnfinished
// returns true. waitsForStore reports whether one of them waits for the Store.
func (e *Engine) unfinishedAccounts(limit int) (all []*entry, waitsForStore bool) {
	for en := range e.accounts {
		if e.isUnfinished(en) {
			waitsForStore = waitsForStore || en.waitsForStore()
			all = append(all, en)
			if len(all) == limit {
				break
			}
		}
	}
	return all, waitsForStore
}

// flushAll sends the pending notifications of the given accounts now, and
// repeats failed calls of the Store. It does not wait for the scheduled times.
// Afterwards it tries all broken push services again. It stops when ctx ends.
// For the argument refused, see Account.flush.
func (e *Engine) flushAll(ctx context.Context, all []*entry, refused bool) {
	for _, en := range all {
		if ctx.Err() != nil {
			break
		}
		s := en.shard
		s.mu.Lock()
		now := e.now()
		if l := en.storeQueue; l != nil {
			if !l.nextWrite.IsZero() { // otherwise no write has failed
				l.nextWrite = now
			}
			if len(l.deferred) > 0 && !l.running { // otherwise they are already being read
				l.nextRead = now
			}
		}
		e.endHold(en, now)
		en.flush(now, flushOptions{quiet: e.keeper == nil, refused: refused})
		e.reschedule(en)
		s.mu.Unlock()
	}
	e.dispatcher.retryNow()
}

// isUnfinished reports whether Close must still do something for an account,
// because it has unsent notifications or waits for the Store. If there is a
// Keeper, notifications that are delayed (see Account.delayedUntil) or wait
// after an error reply do not count. The Keeper stores them. The shard's mu
// must be held.
func (e *Engine) isUnfinished(en *entry) bool {
	if en.waitsForStore() {
		return true
	}
	now := e.now()
	for _, r := range en.regs {
		if r.pace.inFlight() || r.hasMissing() {
			return true
		}
		if len(r.pace.waiting) == 0 {
			continue
		}
		isDelayed := en.delayedUntil(r) > toInstant(now) || r.pace.backsOff(now)
		if e.keeper == nil || !isDelayed {
			return true
		}
	}
	return false
}

// waitsForStore reports whether the account has events, removals or health
// updates that wait for the Store. The shard's mu must be held.
func (en *entry) waitsForStore() bool {
	l := en.storeQueue
	return l != nil && (len(l.deferred) > 0 || len(l.removals) > 0 || len(l.unwritten) > 0)
}

// hasUnsent reports whether the account has notifications that are pending or
// in flight, or stanzas that can still become notifications (see
// missingEvents). The shard's mu must be held.
func (en *entry) hasUnsent() bool {
	for _, r := range en.regs {
		if r.pace.pending() || r.hasMissing() {
			return true
		}
	}
	return false
}

// eachShard calls f for each shard, with its mu held.
func (e *Engine) eachShard(f func(s *shard)) {
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		f(s)
		s.mu.Unlock()
	}
}

// removeAccounts removes all accounts from memory. It returns an *UnsentError
// with the notifications that were neither sent nor stored, and the events
// without a Decision. If there are none, it returns nil.
func (e *Engine) removeAccounts() error {
	var lost UnsentError
	for en := range e.accounts {
		lost.Undecided = append(lost.Undecided, e.dropDeferred(en)...)
		if !en.isSnapshotCurrent() {
			if (en.stored.exists || en.stored.forHistory) && !en.hasUnsent() {
				lost.unkept++
			}
			lost.Unsent = append(lost.Unsent, en.dropUnsent()...)
		}
		en.shard.accounts.Delete(en.name)
		en.shard.queue.Set(en, time.Time{})
	}
	if len(lost.Unsent) == 0 && len(lost.Undecided) == 0 && lost.unkept == 0 {
		return nil
	}
	slices.SortStableFunc(lost.Unsent, func(a, b Unsent) int {
		return strings.Compare(a.Account, b.Account)
	})
	return &lost
}

// dropDeferred removes the deferred events of an account. If Handle still waits
// for an event, it returns ErrClosed. dropDeferred returns the other events,
// after the unconfirmed removals. The shard's mu must be held.
func (e *Engine) dropDeferred(en *entry) (undecided []Event) {
	l := en.storeQueue
	if l == nil {
		return nil
	}
	for _, rm := range l.removals {
		undecided = append(undecided, rm.request.ev)
	}
	for _, p := range l.deferred {
		if p.decision != nil {
			p.decision = nil
			p.err = ErrClosed
		} else {
			undecided = append(undecided, p.ev)
		}
		p.done.Set(true)
		e.countDeferred(l, p, -1)
	}
	l.deferred = nil
	return undecided
}

// dropUnsent removes the notifications of an account that are pending or in
// flight, and returns them. The shard's mu must be held.
func (en *entry) dropUnsent() (list []Unsent) {
	if en.removedInFlight != nil {
		for _, d := range *en.removedInFlight {
			list = append(list, Unsent{Account: en.name, Drop: d, Asked: true})
		}
	}
	for _, r := range en.regs {
		if len(r.pace.flight) > 0 {
			d := r.flightDrop(ReasonClosed, "")
			list = append(list, Unsent{Account: en.name, Drop: d, Asked: true})
			r.pace.flight = nil
		}
		var eff Effects
		r.drop(r.pace.takeAll(), ReasonClosed, "", &eff)
		for _, d := range eff.Drops {
			list = append(list, Unsent{Account: en.name, Drop: d})
		}
	}
	return list
}

// This part stores snapshots in a Keeper.
//
// If the Store is a Keeper, it also stores snapshots of accounts (see
// snapshot.go). A snapshot contains the account's unsent notifications, so that
// the next Engine can send them after a restart.
//
// While the Engine runs, updateSnapshot stores the snapshots that Config.Keep
// requires. Close calls storeSnapshots for the rest. When the next Engine is
// first used, startRestore restores the accounts from the snapshots.

// storedSnapshot describes the snapshot of an account in the Keeper. The
// shard's mu guards the fields.
type storedSnapshot struct {
	// updateAt is the time of the next update. It is zero while isDue is set,
	// and if no update is necessary.
	updateAt instant
	// checksum is the checksum of the stored snapshot. It is zero if the last
	// update failed, because the content is then unknown.
	checksum uint32
	exists   bool // the Keeper has a snapshot
	isDue    bool // the next round of writes updates it
	// justChecked is set when keepCall has found that the stored snapshot is
	// current. The next call of scheduleSnapshot must not schedule an update.
	justChecked bool
	// forHistory makes Close store a snapshot even if the account has no unsent
	// notifications (see selectHistories).
	forHistory bool
}

// isBusy reports whether the Keeper has a snapshot or is being called. The
// account then stays in memory, so that the snapshot is deleted when it is no
// longer needed.
func (k *storedSnapshot) isBusy() bool { return k.exists || k.isDue }

// snapshotInterval is the minimum time between two updates of an account's
// snapshot.
const snapshotInterval = time.Second

// scheduleSnapshot sets the time of the next update of an account's snapshot.
// The shard's mu must be held.
func (e *Engine) scheduleSnapshot(en *entry, now time.Time) {
	snap := &en.stored
	if snap.isDue || snap.justChecked {
		snap.justChecked = false
		return
	}
	switch unsent := e.needsSnapshot(en); {
	case !unsent && !snap.exists, !e.mayKeep(en):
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

// updateSnapshot lets the next round of writes update the snapshot of an
// account. The shard's mu must be held.
func (e *Engine) updateSnapshot(en *entry) {
	en.stored.isDue = true
	en.stored.updateAt = 0
	e.startWrite(en)
}

// keepCall returns the call that stores a new snapshot of an account. If the
// account has nothing to store, the call deletes the stored snapshot. keepCall
// returns nil if no call is necessary. The shard's mu must be held.
func (e *Engine) keepCall(en *entry) *storeCall {
	snap := &en.stored
	if !snap.isDue {
		return nil
	}
	var state []byte
	var sum uint32
	if e.needsSnapshot(en) {
		state, sum = en.snapshot()
	}
	snap.justChecked = state != nil && sum == snap.checksum
	if snap.justChecked || state == nil && !snap.exists || !e.mayKeep(en) {
		snap.isDue = false
		return nil
	}
	name := en.name
	return &storeCall{
		hook: &e.hooks.keep,
		ctx:  e.ctx,
		run:  func(ctx context.Context) error { return e.keeper.Keep(ctx, name, state) },
		apply: func(err error) {
			if err != nil { // the Keeper may have made the change nevertheless
				snap.exists = snap.exists || state != nil
				snap.checksum = 0
				en.storeQueue.writeFailed = true
				return
			}
			snap.isDue = false
			snap.exists = state != nil
			snap.checksum = sum
		},
	}
}

// mayKeep reports whether the Engine may replace the account's snapshot. One
// that has not been restored yet can contain notifications. So only Close
// replaces it, and only to save others. The shard's mu must be held.
func (e *Engine) mayKeep(en *entry) bool {
	return e.restoring.complete.Load() || en.stored.exists || e.closing.Load() && en.hasUnsent()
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
		return !en.isSnapshotCurrent() && e.mayKeep(en)
	}
	return en.stored.exists
}

// The history of an account lists the stanzas that have notified its devices.
// The host may raise events for these stanzas again after a restart. Without
// the history, the next Engine would notify the device twice. With KeepAll, the
// Engine stores all histories while it runs. Otherwise Close stores those of
// some accounts. These limits keep Close fast.
const (
	maxHistories    = 10_000          // accounts
	maxHistoryBytes = 16 << 20        // their estimated size
	historyTime     = 5 * time.Second // to store them
)

// hasHistory reports whether a device was notified of a stanza that may still
// be in the queue of a session. The session can be connected or hibernated. It
// can also have ended a short time ago, because the host then stores its queue
// offline. The shard's mu must be held.
func (en *entry) hasHistory(now time.Time) bool {
	justEnded := en.sessionJustEnded(now)
	// The queue of a hibernated session can also notify other devices. When the
	// session ends, the host stores the queue or delivers it elsewhere.
	hibernated := slices.ContainsFunc(en.sessions, (*session).hibernated)
	for _, r := range en.regs {
		if en.isConnected(r) || hibernated || justEnded {
			if r.waitsForObsolete() {
				return true
			}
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
		size += 256 + 10*r.notified.Len() + 30*len(r.deliveries)
	}
	return size + 28*len(en.recent)
}

// storeSnapshots is called by Close. It stores the unsent notifications, and
// deletes the snapshots that are no longer needed. The histories follow after
// that, or after half of the time until the deadline of ctx. storeSnapshots
// returns when ctx ends, even if it has not stored everything.
func (e *Engine) storeSnapshots(ctx context.Context) {
	// Other calls must occupy neither an account nor the slots.
	e.endStoreCalls()
	e.writes.Widen(maxHangingStoreCalls)
	end, _ := ctx.Deadline()
	isDone := e.updateSnapshots(ctx, time.Until(end)/2)
	e.selectHistories()
	limit := time.Until(end)
	if isDone {
		limit = historyTime
	}
	e.updateSnapshots(ctx, limit)
}

// selectHistories sets storedSnapshot.forHistory for the accounts whose
// histories must be stored. If there are too many, it prefers the accounts that
// were active last.
func (e *Engine) selectHistories() {
	type candidate struct {
		en   *entry
		at   instant
		size int
	}
	var all []candidate
	for en := range e.accounts {
		if !e.needsSnapshot(en) && en.hasHistory(e.now()) {
			all = append(all, candidate{en, en.lastRemembered, en.estimatedSize()})
		}
	}
	slices.SortFunc(all, func(a, b candidate) int { return cmp.Compare(b.at, a.at) })
	size := 0
	for i, c := range all {
		size += c.size
		if i == maxHistories || size > maxHistoryBytes {
			break
		}
		c.en.shard.mu.Lock()
		c.en.stored.forHistory = true
		c.en.shard.mu.Unlock()
	}
}

// updateSnapshots calls updateSnapshot for all accounts that need it. It
// returns true when all snapshots are up to date. It returns false if ctx ends
// or the time limit passes first.
func (e *Engine) updateSnapshots(ctx context.Context, limit time.Duration) bool {
	ctx, stop := context.WithTimeout(ctx, limit)
	defer stop()
	for en := range e.accounts {
		if l := en.storeQueue; l != nil { // try again after earlier errors
			l.nextWrite = time.Time{}
			l.writeFails = 0
		}
	}
	for {
		began := time.Now()
		isDone := true
		for en := range e.accounts {
			if en.stored.isDue || e.mustUpdateSnapshot(en) {
				isDone = false
				e.updateSnapshot(en)
			}
		}
		if isDone {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-e.ops.idle:
		case <-time.After(10*time.Millisecond + 2*time.Since(began)):
		}
	}
}

// This part restores the accounts from the snapshots that the previous Engine
// has stored in the Keeper.

// restoreAfter is how long after New an unused Engine calls startRestore.
const restoreAfter = time.Second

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

// planRestore is called by New. It leaves the start to the first use of the
// Engine, or to a timer.
func (e *Engine) planRestore() {
	e.restoring.readsAllowedChan = make(chan struct{})
	if e.keeper == nil {
		e.restoring.allowReads()
		return
	}
	e.ops.add(1) // for restoreAll
	e.restoring.waiting.Store(true)
	e.restoring.timer = time.AfterFunc(restoreAfter, e.startRestore)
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
// e.ops.add(1). restoreAll takes that back after the first try, because Close
// does not wait for further ones.
//
// An account must be restored before its registrations are read. So the Engine
// reads no registrations at first, and events have to wait. To limit this
// delay, the Engine starts to read registrations after Config.StoreTimeout or
// after the second error, whichever is earlier. If the registrations of an
// account are read before it is restored, it only adopts the notifications of
// its snapshot. Its phones can then ring twice.
func (e *Engine) restoreAll() {
	timer := time.AfterFunc(e.cfg.StoreTimeout, e.restoring.allowReads)
	defer timer.Stop()
	defer e.restoring.allowReads()
	seen := make(map[string]bool)
	for n := 1; ; n++ {
		limit := min(e.cfg.StoreTimeout, time.Hour) * time.Duration(n)
		err := e.hooks.kept.Call("", 0, func() error { return e.restoreUnseen(seen, limit) })
		e.restoring.complete.Store(err == nil)
		switch n {
		case 1:
			e.ops.add(-1)
		case 2:
			e.restoring.allowReads()
		}
		if err == nil || e.ctx.Err() != nil {
			for en := range e.accounts { // see mayKeep
				e.reschedule(en)
			}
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

// restoreUnseen restores the accounts that are not in seen, and adds them to
// it. The argument limit is the time for each snapshot.
func (e *Engine) restoreUnseen(seen map[string]bool, limit time.Duration) error {
	ctx, cancel := context.WithCancel(e.ctx)
	defer cancel()
	timer := time.AfterFunc(limit, cancel)
	defer timer.Stop()
	for k, err := range e.keeper.Kept(ctx) {
		if err != nil {
			return err
		}
		timer.Reset(limit)
		if !seen[k.Account] {
			seen[k.Account] = true
			e.restoreOne(k)
		}
	}
	return nil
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
	if en == nil {
		en = s.addAccount(e, k.Account)
	}
	e.restoring.restored.Add(1)
	en.stored.exists = true
	if en.Loaded() { // the Engine may already have made Decisions
		en.adopt(a, now, &eff)
	} else {
		a.sessions = en.sessions // the sessions that were opened since New was called
		en.Account = *a
		en.restored = true
	}
	e.affected(en, now, &eff)
	if en.restored && en.hasUnsent() {
		e.startRead(en)
	}
	e.reschedule(en)
}

// adopt takes over the pending notifications of old, which is an earlier state
// of the same account.
func (a *Account) adopt(old *Account, now time.Time, eff *Effects) {
	old.Interrupted(now, eff)
	for _, o := range old.regs {
		r := a.find(o.Key)
		if r == nil {
			o.drop(o.pace.takeAll(), ReasonRemoved, "", eff)
		} else if len(o.pace.waiting) > 0 {
			r.unread += o.unread
			r.pace.waiting = mergeBatches(o.pace.waiting, r.pace.waiting, a.policy)
			r.pace.schedule(toInstant(now), 0)
		}
	}
}

// This part makes sure that only one Engine of a process uses a Keeper.

// keeperClaims contains the Engine that uses each Keeper of this process. The
// pointers are weak, so that an Engine that was not closed can still be garbage
// collected.
var keeperClaims = struct {
	sync.Mutex
	of map[Keeper]weak.Pointer[Engine]
}{of: make(map[Keeper]weak.Pointer[Engine])}

// errClaimed is returned by New if another open Engine uses the Keeper.
var errClaimed = errors.New("push: Config.Store is a Keeper that another open Engine uses, " +
	"and both would send the stored notifications; close that Engine first, or give each " +
	"Engine its own Store, or one that is not a Keeper: struct{ push.Store }{store}")

// claim reserves the Keeper for e, if there is one. It returns an error if
// another open Engine uses the Keeper, because both would send the stored
// notifications and overwrite each other's snapshots.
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
