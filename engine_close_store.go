package push

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/line"
)

// This file stores the snapshots of accounts during Close.
//
// The time may not suffice for all accounts. So the writes have this order:
//
//  1. Accounts with unsent notifications, which would be lost.
//  2. Accounts whose devices ring, and would miss the end of the call.
//  3. Accounts with an outdated snapshot, which can repeat a sent notification.
//  4. Accounts with only a history; see engine_history.go.

// historyTime is how long Close waits for the Keeper to store any history. If
// the Keeper stores none, Close gives up on the histories.
const historyTime = 5 * time.Second

// storeUntil brings the snapshots in the Keeper up to date. It returns at the
// time t at the latest.
func (c *closer) storeUntil(t time.Time) {
	ctx, stop := context.WithDeadline(c.ctx, t)
	defer stop()
	// The histories wait for the other writes, but only for half of the time.
	othersLeft := c.writeFor(ctx, time.Until(t)/2)
	left := c.queueHistories(ctx)
	if othersLeft > 0 {
		c.writeFor(ctx, time.Until(t))
		return
	}
	// Only histories are left. Close waits for them while they get fewer.
	for left > 0 && ctx.Err() == nil {
		before := left
		left = c.writeFor(ctx, historyTime)
		if left >= before {
			return
		}
	}
}

// queueHistories selects the accounts whose histories Close stores, and returns
// their number. Unless ctx has ended, it queues their writes, the most needed
// first. It does not wait for them.
func (c *closer) queueHistories(ctx context.Context) int {
	e := c.e
	if e.keeper == nil {
		return 0
	}
	ranked, isComplete := e.rankHistories(ctx)
	if !isComplete {
		c.leftOut.isUnknown = true // an earlier call may have selected all
		return 0
	}
	selected, overLimit := limitHistories(ranked)
	c.leftOut = leftOutHistories{overLimit: overLimit}
	for _, h := range selected {
		h.en.shard.mu.Lock()
		h.en.stored.need = h.need
		if ctx.Err() == nil && c.needsWrite(h.en) {
			e.updateSnapshot(h.en)
		}
		h.en.shard.mu.Unlock()
	}
	return len(selected)
}

const (
	// passPause is the pause between two passes of writeFor.
	passPause = 10 * time.Millisecond
	// unsentRetry is the pause before Close tries again to store an unsent
	// notification. After the usual pause, a Keeper that has recovered would
	// spend the remaining time on histories.
	//
	// Limit: If the Keeper always refuses hundreds of accounts, these tries can
	// leave no time for histories.
	unsentRetry = 100 * time.Millisecond
)

// writeFor calls queueWrites until no account needs a write, the time limit has
// passed, or ctx ends. It returns the number of accounts that still need one.
func (c *closer) writeFor(ctx context.Context, limit time.Duration) (left int) {
	waiting, stop := context.WithTimeout(ctx, limit)
	defer stop()
	var retriedAt time.Time
	for pass := 1; ; pass++ {
		began := time.Now()
		retriesUnsent := began.Sub(retriedAt) >= unsentRetry
		if retriesUnsent {
			retriedAt = began
		}
		skipsPause := func(en *entry) bool { return pass == 1 || retriesUnsent && en.hasUnsent() }
		left = c.queueWrites(ctx, skipsPause)
		if left == 0 {
			return 0
		}
		select {
		case <-waiting.Done():
			return left
		case <-c.e.ops.Idle:
		case <-time.After(passPause + 2*time.Since(began)): // the writes need the processor too
		}
	}
}

// queueWrites queues a write for each account that needs one, and returns the
// number of these accounts. If they are many and ctx has ended, it stops early,
// so that Close keeps its deadline. skipsPause reports whether an account
// repeats a failed write at once.
func (c *closer) queueWrites(ctx context.Context, skipsPause func(*entry) bool) (left int) {
	e := c.e
	var unsent, ringing, outdated []*line.Task
	for en := range e.accounts {
		if left > maxHistories && ctx.Err() != nil {
			return left
		}
		if !c.needsWrite(en) {
			continue
		}
		left++
		if en.backlog != nil && skipsPause(en) {
			en.backlog.write.retry.Reset()
		}
		e.updateSnapshot(en)
		switch {
		case en.writeSlot == nil: // the write does not wait for a slot
		case en.hasUnsent():
			unsent = append(unsent, en.writeSlot)
		case en.stored.need == needUrgent:
			ringing = append(ringing, en.writeSlot)
		case en.stored.exists:
			// The write is needed anyway, so it also stores the history.
			if en.stored.need == needNone && en.isWorthKeeping(e.now()) {
				en.stored.need = en.historyNeed(e.now())
			}
			outdated = append(outdated, en.writeSlot)
		}
	}
	for _, slot := range slices.Concat(outdated, ringing, unsent) { // the last ends up first
		slot.MoveToFront()
	}
	return left
}

// needsWrite reports whether the account's snapshot must still be checked,
// stored or deleted.
func (c *closer) needsWrite(en *entry) bool {
	switch {
	case en.stored.isDue(): // the write has not succeeded yet
		return true
	case c.e.needsSnapshot(en):
		return !en.isKnownAsKept() && c.e.mayKeep(en)
	default:
		return en.stored.exists
	}
}

// This part lets Close tell a slow Store from one that hangs or fails.

// minHangTime is how long a call must have run before Close cancels it. It
// spares a slow Keeper, but is short enough for the writes that begin at
// handOverAt in a Close of 30 seconds.
const minHangTime = 4 * time.Second

// cancelHangingKeeps cancels the calls of Keeper.Keep that seem to hang, so
// that Close can repeat them. After a database's failover, a call on an old
// connection would otherwise keep its slot for Config.StoreTimeout.
//
// Limit: Close does this only once, because the Keeper may just be slow. If a
// younger or later call hangs, its account is not stored, and 64 such calls
// hold up all other accounts. If only histories are left, storeUntil can give
// up earlier.
//
// Limit: A Keeper that has suddenly become slow loses the work of the cancelled
// calls. If such a write arrives after the next one, a phone can ring twice.
func (e *Engine) cancelHangingKeeps() {
	oldest := e.now().Add(-max(e.keeping.patience(), minHangTime))
	cancelled := 0
	for en := range e.accounts {
		if en.backlog == nil || en.backlog.worker == nil {
			continue
		}
		w := en.backlog.worker
		if job, ok := w.job.(*keepJob); ok && w.began.Before(oldest) {
			job.cancel()
			cancelled++
		}
	}
	if cancelled > 0 {
		const text = "push: Close has cancelled calls of Keeper.Keep that took too long"
		e.record("", slog.LevelWarn, text, slog.Int("calls", cancelled))
	}
}

// A keepProgress records the results of Keeper.Keep, so that Close can tell a
// slow Keeper from a failing one. It is safe for simultaneous use.
type keepProgress struct {
	took        atomic.Int64 // the duration of the latest successful call
	succeededAt atomic.Int64 // the instant of the latest success in Close, or zero
	failures    atomic.Int64 // the calls that have failed in Close
}

// recordDuration records how long a successful call has taken.
func (p *keepProgress) recordDuration(d time.Duration) { p.took.Store(int64(d)) }

// recordResult records the result of a call during Close.
func (p *keepProgress) recordResult(now time.Time, err error) {
	if err != nil {
		p.failures.Add(1)
		return
	}
	p.succeededAt.Store(int64(toInstant(now)))
}

// patience returns how long a working Keeper may need for its next call.
func (p *keepProgress) patience() time.Duration {
	return max(2*time.Duration(p.took.Load()), time.Second)
}

// isOnlySlow reports whether the Keeper was still storing at the time end, and
// has had too few errors to explain the number of unstored accounts.
func (p *keepProgress) isOnlySlow(end time.Time, unstored int) bool {
	wasStoring := toInstant(end.Add(-p.patience())) < instant(p.succeededAt.Load())
	return wasStoring && p.failures.Load() < int64(unstored)
}
