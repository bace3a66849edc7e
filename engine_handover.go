package push

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"sync/atomic"
	"time"
	"weak"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/seen"
)

// This file hands the stored notifications of an ended process over to one that
// is running.
//
// Each Engine stores its snapshots on its own shelf of the Keeper, its home. A
// Lease says who holds which shelf. Nobody waits for a shelf, so each process
// can store from its start. This is a rolling update:
//
//	old process        shelf 0      shelf 1      new process
//	stores and sends   old's home
//	      |            old's home   new's home   starts, stores and sends
//	      |            old's home   new's home   renews, and sees the old one
//	ends, or is killed abandoned    new's home         |
//	                   new's        new's home   renews, and so takes shelf 0
//	                   new's        new's home   merges its accounts
//	                        \---------> /        moves each with its next write
//	                   free         new's home   vacates shelf 0
//
// The roles are not fixed: if the new process ends first, the old one takes
// shelf 1. A process that starts alone takes all shelves, and its home is shelf
// 0. Without a Leaser, that is the only shelf.
//
// The details are in these files:
//
//	store_lease.go              what the Keeper has to do
//	engine_handover_shelves.go  which shelves the Engine holds, and what is left
//	engine_handover_answers.go  what users have read before the merge
//	account_merge.go            merges two states of one account
//
// Limit: If both processes have an alert for a phone, each sends its own. A
// process that is taken for dead, for example because it is frozen, still sends
// the notifications that the other one has taken over.

// These are the pauses between the calls of Lease.Renew.
const (
	watchPause = 500 * time.Millisecond // while a handover is near or under way
	renewPause = 3 * time.Second        // otherwise
	// maxIdlePause applies if the Lease does not expire, and the Engine has no
	// events. Each pause is then twice as long as the last.
	maxIdlePause = 15 * time.Minute
)

// leaseTimeout limits the calls of a Lease while the Engine runs.
const leaseTimeout = 5 * time.Second

// handover contains what an Engine needs to overlap with other processes.
type handover struct {
	shelves shelfSet
	answers answerLog

	lease Lease       // nil if the Keeper has none
	timer *time.Timer // calls renewInBackground; nil if lease is

	isRenewed atomic.Bool // a call of Renew has succeeded
	isReading atomic.Bool // the goroutine of startTakeover runs
	// idlePause is the current pause of the timer. It is zero if that pause must
	// not grow, for example after an event.
	idlePause atomic.Int64
	seed      atomic.Pointer[seen.Key] // from LeaseStatus.Seed, or nil
}

// initHandover asks the Store for a Lease.
func (e *Engine) initHandover() {
	h := &e.handover
	h.shelves.hold([]int{0})
	leaser, ok := findAbility[Leaser](e.cfg.Store)
	if !ok || e.keeper == nil {
		return
	}
	_ = e.hooks.lease.Guard(func() error {
		h.lease = leaser.Lease(e.cfg.Host)
		return nil
	})
	if h.lease == nil {
		return
	}
	own := weak.Make(e) // an Engine that was not closed can be garbage collected
	h.timer = time.AfterFunc(time.Hour, func() {
		if e := own.Value(); e != nil {
			e.renewInBackground()
		}
	})
	h.timer.Stop()
}

// beginLease takes the Engine's first shelves, and starts the renewals. After a
// success, further calls do nothing.
func (e *Engine) beginLease() error {
	h := &e.handover
	if h.lease == nil || h.isRenewed.Load() {
		return nil
	}
	if _, err := e.renewLease(e.cfg.StoreTimeout); err != nil {
		return err
	}
	h.isRenewed.Store(true)
	h.timer.Reset(watchPause)
	return nil
}

// renewLease calls Lease.Renew, and records the result.
func (e *Engine) renewLease(limit time.Duration) (LeaseStatus, error) {
	h := &e.handover
	status, err := hostcall.Ask(e.ctx, &e.hooks.lease, "", limit, h.lease.Renew)
	if err != nil {
		return LeaseStatus{}, err
	}
	h.shelves.hold(status.Shelves)
	h.answers.setRecording(status.Shared || len(status.Shelves) > 1)
	if status.Seed != "" {
		sum := sha256.Sum256([]byte(status.Seed))
		h.seed.Store(&seen.Key{binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint64(sum[8:])})
	}
	return status, nil
}

// renewInBackground vacates the emptied shelves, renews the Lease, and starts to
// read the shelves that it has gained. Then it sets the timer for the next call.
func (e *Engine) renewInBackground() {
	h := &e.handover
	if e.closed.Load() {
		return
	}
	lastPause := time.Duration(h.idlePause.Swap(0))
	for _, shelf := range h.shelves.emptied() {
		vacate := func(ctx context.Context) (struct{}, error) {
			return struct{}{}, h.lease.Vacate(ctx, shelf)
		}
		if _, err := hostcall.Ask(e.ctx, &e.hooks.lease, "", leaseTimeout, vacate); err == nil {
			h.shelves.forget(shelf)
		}
	}
	status, err := e.renewLease(leaseTimeout)
	e.startTakeover()
	switch {
	case e.closed.Load():
	case err != nil:
		e.warnInBackground("push: the lease on stored notifications cannot be renewed", "", err)
		h.timer.Reset(renewPause)
	case status.Shared || len(status.Shelves) > 1:
		h.timer.Reset(watchPause)
	case status.Expires:
		h.timer.Reset(renewPause)
	default:
		pause := min(max(2*lastPause, renewPause), maxIdlePause)
		h.timer.Reset(pause)
		h.idlePause.Store(int64(pause))
	}
}

// endIdlePause is called for each event. It ends a long pause between renewals,
// because the clients of an ended process come to this one.
func (h *handover) endIdlePause() {
	if h.idlePause.Load() != 0 && h.idlePause.Swap(0) > int64(renewPause) {
		h.timer.Reset(renewPause)
	}
}

// startTakeover starts to restore the shelves that the Engine has gained since
// its start. The renewals go on meanwhile, and repeat it after an error. Close
// cancels it, and leaves the rest of the shelf to the next Engine.
func (e *Engine) startTakeover() {
	h := &e.handover
	isDue := e.restoring.complete.Load() && !e.closing.Load() && h.shelves.nextUnread() != nil
	if !isDue || h.isReading.Swap(true) {
		return
	}
	e.ops.Go(func() {
		defer h.isReading.Store(false)
		restore := func() error { return e.restoreShelves(e.rereadCtx, e.cfg.StoreTimeout) }
		if err := e.hooks.kept.Call("", 0, restore); err != nil && !e.closing.Load() {
			e.warnInBackground("push: stored notifications cannot be read", "", err)
		}
	})
}

// restoreShelves restores the accounts of each shelf that the Engine has not
// read yet. The argument limit is the time for each snapshot.
func (e *Engine) restoreShelves(ctx context.Context, limit time.Duration) error {
	shelves := &e.handover.shelves
	for s := shelves.nextUnread(); s != nil; s = shelves.nextUnread() {
		choice := &shelfChoice{shelf: s.number}
		if err := e.restoreUnseen(choice.in(ctx), s, limit); err != nil {
			return err
		}
		shelves.markRead(s)
		// A wrapper can store the snapshots elsewhere, or drop the context.
		if !choice.wasAsked.Load() {
			shelves.markAllAlike()
		}
	}
	return nil
}

// shareHashKey gives an account without a key for its hashes the key that it
// has in overlapping processes, so that its two states can be merged.
func (e *Engine) shareHashKey(en *entry) {
	if seed := e.handover.seed.Load(); seed != nil {
		en.deriveHashKey(*seed)
	}
}

// These are the limits of the wait for Lease.End. It gets a moment even if Close
// has no time left, because the next Engine would wait for the Lease to expire.
const (
	minEndWait = 30 * time.Millisecond
	maxEndWait = time.Second
)

// endLease starts the call of Lease.End. The result waits for that call, within
// the limits and until its context ends.
func (e *Engine) endLease() (await func(context.Context)) {
	h := &e.handover
	if h.lease == nil {
		return func(context.Context) {}
	}
	h.timer.Stop()
	call, finish := context.WithTimeout(context.Background(), maxEndWait)
	go func() {
		defer finish()
		_ = e.hooks.lease.Guard(func() error { return h.lease.End(call) })
	}()
	moment := time.After(minEndWait)
	return func(ctx context.Context) {
		select {
		case <-call.Done():
			return
		case <-moment:
		}
		select {
		case <-call.Done():
		case <-ctx.Done():
		}
	}
}
