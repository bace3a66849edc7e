package handover

import (
	"sync"
	"sync/atomic"
	"time"
)

// This file says whether the memory of another process is still to come.
//
// A server can continue a session in this process at any time, and then reports
// the session's queue again. Only the process that had the session knows which
// of these stanzas have rung. So the owner holds their alerts back until it has
// merged that process's states. Nothing else waits.

// patience is how long alerts wait after the last sign that the memory will
// come. Such signs are a living holder, a gained shelf, and a restored account.
const patience = 10 * time.Second

// An overlap lasts from the first sign of another process until its shelves are
// read. It is safe for simultaneous use.
type overlap struct {
	isShared atomic.Bool // Status.Shared of the last renewal that has succeeded

	mu    sync.Mutex      // guards the fields below
	until time.Time       // when the overlap ends without a further sign, or zero
	held  map[string]bool // the accounts that wait
}

// extend records a sign that the memory will come.
func (o *overlap) extend() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.until = time.Now().Add(patience)
}

// CanHold reports whether it is any use to call Hold. Without a Seed, the owner
// could not compare the stanzas of two states.
//
// A process that seems to be alone must call Hold too. Another one may have come,
// and even gone, since the last renewal.
func (h *Handover[A]) CanHold() bool { return h.Seed() != nil }

// Hold records that the owner holds back an alert of the account. The Handover
// calls Owner.Release when the memory has come, or will not come soon. It does
// not while another process runs, so the owner needs a time limit of its own.
// Hold does not block.
func (h *Handover[A]) Hold(account string) {
	o := &h.overlap
	o.mu.Lock()
	if o.held == nil {
		o.held = make(map[string]bool)
	}
	o.held[account] = true
	o.mu.Unlock()
	h.renewals.shorten(hurryPause) // the other process may have just ended
}

// releaseIfOver releases the held accounts if the overlap has ended.
func (h *Handover[A]) releaseIfOver() {
	isComplete := !h.overlap.isShared.Load() && h.shelves.nextUnread() == nil
	for account := range h.overlap.takeReleased(isComplete) {
		h.cfg.Owner.Release(account)
	}
}

// takeReleased ends the overlap if the memory is complete, or if the last sign
// is too old. It then removes and returns the held accounts.
func (o *overlap) takeReleased(isComplete bool) map[string]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !isComplete && time.Now().Before(o.until) {
		return nil
	}
	o.until = time.Time{}
	released := o.held
	o.held = nil
	return released
}
