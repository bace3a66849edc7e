package handover

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/core/seen"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file renews the Lease.

// Lease has the methods of push.Lease, whose comments are their contract.
type Lease interface {
	Renew(ctx context.Context) (Status, error)
	Vacate(ctx context.Context, shelf int) error
	End(ctx context.Context) error
}

// Status has the fields of push.LeaseStatus.
type Status struct {
	Shelves []int
	Shared  bool
	Expires bool
	Seed    string
}

// These are the pauses between the calls of Lease.Renew.
const (
	hurryPause = 50 * time.Millisecond  // after a call of Hold
	watchPause = 500 * time.Millisecond // while a takeover is near or under way
	renewPause = 3 * time.Second        // otherwise
	// maxIdlePause applies if the Lease does not expire, and the owner has no
	// events. Each pause is then twice as long as the last.
	//
	// Limit: A Lease that expires is renewed even if nothing is stored, so a
	// hosted database never sleeps. Only a renewal shows that another process
	// has come and gone, and has left alerts. And only a Lease tells a new
	// process that this one remembers which phones have rung.
	maxIdlePause = 15 * time.Minute
)

// callTimeout limits the calls of a Lease after Begin, and those of a Mailbox.
const callTimeout = 5 * time.Second

// Begin takes the first shelves within the time limit, and starts the renewals.
// After a success, further calls do nothing. Calls must not overlap.
func (h *Handover[A]) Begin(limit time.Duration) error {
	if h.cfg.Lease == nil || h.hasBegun.Load() {
		return nil
	}
	defer h.seedIsDue.Set(true)
	if _, err := h.renew(limit); err != nil {
		return err
	}
	h.hasBegun.Store(true)
	h.renewals.plan(watchPause)
	return nil
}

// Seed returns the key that all processes share, or nil if there is none yet.
func (h *Handover[A]) Seed() *seen.Key { return h.seed.Load() }

// maxSeedWait limits AwaitSeed.
const maxSeedWait = 200 * time.Millisecond

// AwaitSeed waits for the first call of Begin, or until ctx ends. No other process
// could compare the hashes that the owner makes without the Seed. Once a caller
// has waited for maxSeedWait, no further one waits.
func (h *Handover[A]) AwaitSeed(ctx context.Context) {
	if h.cfg.Lease == nil || h.hasBegun.Load() || h.seedIsDue.IsSet() {
		return
	}
	select {
	case <-h.seedIsDue.C():
	case <-ctx.Done():
	case <-time.After(maxSeedWait):
		h.seedIsDue.Set(true)
	}
}

// NoteEvent is called for each event. It ends a long pause between renewals,
// because the clients of an ended process come to this one.
func (h *Handover[A]) NoteEvent() {
	if h.renewals.isIdle.Load() {
		h.renewals.shorten(renewPause)
	}
}

// renew calls Lease.Renew, and records the result.
func (h *Handover[A]) renew(limit time.Duration) (Status, error) {
	status, err := hostcall.Ask(h.cfg.Context, h.cfg.LeaseCalls, "", limit, h.cfg.Lease.Renew)
	if err != nil {
		return Status{}, err
	}
	if status.Seed != "" {
		sum := sha256.Sum256([]byte(status.Seed))
		h.seed.Store(&seen.Key{binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint64(sum[8:])})
	}
	hasGained := h.shelves.hold(status.Shelves)
	if status.Shared || hasGained {
		h.overlap.extend()
	}
	h.overlap.isShared.Store(status.Shared)
	h.sightings.setRecording(status.isInHandover())
	return status, nil
}

// isInHandover reports whether another process runs, or has left a shelf that is
// not vacated yet.
func (s Status) isInHandover() bool { return s.Shared || len(s.Shelves) > 1 }

// renewInBackground vacates the emptied shelves, renews the Lease, and starts to
// read the shelves that it has gained. Then it plans the next call.
func (h *Handover[A]) renewInBackground() {
	if !h.renewals.begin() {
		return
	}
	for _, shelf := range h.shelves.emptied() {
		if h.vacate(shelf) == nil {
			h.shelves.forget(shelf)
		}
	}
	status, err := h.renew(callTimeout)
	if h.renewals.isStopped() {
		return
	}
	h.startTakeover()
	h.releaseIfOver()
	switch {
	case err != nil:
		h.cfg.Owner.Warn("push: the lease on stored notifications cannot be renewed", err)
		h.renewals.plan(renewPause)
	case status.isInHandover():
		h.ExpectReply(watchPause) // for a publish that is not the owner's
		h.renewals.plan(watchPause)
	case status.Expires:
		h.renewals.plan(renewPause)
	default:
		h.renewals.planIdle()
	}
}

// vacate calls Lease.Vacate.
func (h *Handover[A]) vacate(shelf int) error {
	call := func(ctx context.Context) (struct{}, error) {
		return struct{}{}, h.cfg.Lease.Vacate(ctx, shelf)
	}
	_, err := hostcall.Ask(h.cfg.Context, h.cfg.LeaseCalls, "", callTimeout, call)
	return err
}

// startTakeover calls Owner.TakeOver if a shelf is unread. The renewals go on
// meanwhile, and repeat the call after an error.
func (h *Handover[A]) startTakeover() {
	if h.shelves.nextUnread() == nil || h.isReading.Swap(true) {
		return
	}
	go func() {
		defer h.isReading.Store(false)
		h.cfg.Owner.TakeOver()
	}()
}

// A schedule is the timer of the renewals. Each renewal calls begin first, and
// plan or planIdle last, so renewals never overlap. A schedule is safe for
// simultaneous use.
type schedule struct {
	run    func()      // makes a renewal
	isIdle atomic.Bool // idlePause is not zero

	mu      sync.Mutex // guards the fields below
	timer   *time.Timer
	at      time.Time // when timer fires; zero during a renewal
	stopped bool
	// limit is the longest pause after the current renewal, or zero.
	limit time.Duration
	// idlePause is the last pause of planIdle. It is zero if the next one must
	// not be longer than usual.
	idlePause time.Duration
}

// begin records that a renewal runs. It returns false after stop.
func (s *schedule) begin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = time.Time{}
	return !s.stopped
}

// plan makes the next renewal after a pause.
func (s *schedule) plan(pause time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setIdlePause(0)
	s.setTimer(pause)
}

// planIdle is like plan, with a pause that doubles with each call.
func (s *schedule) planIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setIdlePause(min(max(2*s.idlePause, renewPause), maxIdlePause))
	s.setTimer(s.idlePause)
}

// shorten lets the next renewal begin after a pause at the latest. If one runs,
// the pause is counted from its end.
func (s *schedule) shorten(pause time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setIdlePause(0)
	switch {
	case s.at.IsZero() && (s.limit == 0 || pause < s.limit):
		s.limit = pause
	case time.Until(s.at) > pause:
		s.setTimer(pause)
	}
}

// setIdlePause sets idlePause. s.mu must be held.
func (s *schedule) setIdlePause(pause time.Duration) {
	s.idlePause = pause
	s.isIdle.Store(pause != 0)
}

// setTimer plans a renewal, unless s is stopped. s.mu must be held.
func (s *schedule) setTimer(pause time.Duration) {
	if s.stopped {
		return
	}
	if s.limit != 0 {
		pause = min(pause, s.limit)
		s.limit = 0
	}
	s.at = time.Now().Add(pause)
	deadline.SetTimer(&s.timer, pause, s.run)
}

// stop ends the renewals.
func (s *schedule) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	deadline.StopTimer(s.timer)
}

// isStopped reports whether stop has been called.
func (s *schedule) isStopped() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stopped
}
