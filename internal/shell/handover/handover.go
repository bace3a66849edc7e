package handover

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/xmpp-push/push/internal/core/seen"
	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/shell/line"
)

// This file contains the state of a Handover, its beginning and its end.

// An Owner is the Engine of a Handover. The Handover holds no lock while it
// calls these methods.
type Owner interface {
	// TakeOver calls ReadShelves, unless the owner is starting or stopping. It
	// runs in a goroutine of its own, and its calls do not overlap.
	TakeOver()
	// Release ends the wait of an account that was passed to Hold.
	Release(account string)
	// Warn logs a failure. It must not block.
	Warn(message string, err error)
}

// Config contains what a Handover needs.
type Config struct {
	Owner Owner
	// Lease is nil if the database has only one shelf.
	Lease Lease
	// LeaseCalls limits the calls of Lease, and recovers their panics.
	LeaseCalls *hostcall.Func
	// Context cancels those calls, except for Lease.End.
	Context context.Context
	// Courier is nil if the database cannot carry replies.
	Courier *Courier
}

// A Handover contains what an Engine needs to overlap with other processes. A
// is the type of its sightings. A Handover is safe for simultaneous use.
type Handover[A any] struct {
	cfg Config

	shelves   shelfSet
	sightings sightingLog[A]
	overlap   overlap
	renewals  schedule

	hasBegun  atomic.Bool              // a call of Lease.Renew has succeeded
	isReading atomic.Bool              // Owner.TakeOver runs
	seed      atomic.Pointer[seen.Key] // from Status.Seed, or nil
	seedIsDue line.Signal              // ends the waits of AwaitSeed
	// leaveCourier undoes Open. Further calls do nothing.
	leaveCourier func()
}

// New returns a Handover that has not called anything. Neither its timer nor
// its Courier keeps it from being garbage collected.
func New[A any](cfg Config) *Handover[A] {
	h := &Handover[A]{cfg: cfg, leaveCourier: func() {}}
	h.shelves.hold([]int{0})
	own := weak.Make(h)
	h.renewals.run = func() {
		if h := own.Value(); h != nil {
			h.renewInBackground()
		}
	}
	return h
}

// Courier returns Config.Courier.
func (h *Handover[A]) Courier() *Courier { return h.cfg.Courier }

// Open starts to exchange replies with other processes. It must be called once,
// before any publish.
func (h *Handover[A]) Open() {
	c := h.cfg.Courier
	if c == nil {
		return
	}
	own := weak.Make(h)
	c.join(func(err error) {
		if h := own.Value(); h != nil && !h.renewals.isStopped() {
			h.cfg.Owner.Warn("push: replies cannot be exchanged with other processes", err)
		}
	})
	h.leaveCourier = sync.OnceFunc(c.leave)
	runtime.AddCleanup(h, func(leave func()) { leave() }, h.leaveCourier)
}

// ExpectReply is called for each publish. Its reply can arrive at another
// process within the given time.
func (h *Handover[A]) ExpectReply(within time.Duration) {
	if c := h.cfg.Courier; c != nil {
		c.collectFor(within)
	}
}

// These are the limits of the wait for the end. It gets a moment even if the
// owner has no time left, because the next Engine would wait for the Lease to
// expire.
const (
	minEndWait = 30 * time.Millisecond
	maxEndWait = time.Second
)

// End starts to end the Lease, and to post the last replies for other
// processes. The result waits for both, within the limits and until its context
// ends.
func (h *Handover[A]) End() (await func(context.Context)) {
	h.renewals.stop()
	h.leaveCourier()
	if h.cfg.Lease == nil && h.cfg.Courier == nil {
		return func(context.Context) {}
	}
	call, finish := context.WithTimeout(context.Background(), maxEndWait)
	go func() {
		defer finish()
		if lease := h.cfg.Lease; lease != nil {
			_ = h.cfg.LeaseCalls.Guard(func() error { return lease.End(call) })
		}
		if c := h.cfg.Courier; c != nil {
			c.awaitPosted(call)
		}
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
