package pushhost

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/line"
	"github.com/xmpp-push/push/internal/summary"
)

// This file passes an account's events to the Engine.
//
// The server's calls change the account and add steps. One goroutine, called a
// worker, runs the steps in order. It holds no lock while it calls the Engine
// or a method of an Element. A brake slows down a server that adds steps faster
// than they run.

// steps contains the steps of an account. It exists from the first step until
// all steps have run. account.mu guards the fields, except for the last three.
type steps struct {
	pending []step  // oldest first
	first   [1]step // the memory of pending, until there is a second step
	// closing contains the sessions of the pending events SessionClose, oldest
	// first. Its elements never change.
	closing []*Session
	// phoneCalls is the number of pending steps that raise a phone call.
	phoneCalls int
	// brake is nil until there are maxPending steps.
	brake *brake

	slot line.Task       // the account's place in Host.workers
	work line.Work       // lets a phone call go first in the Engine too
	ctx  context.Context // carries work
}

// A step raises an event. All its fields can be zero.
type step struct {
	event push.Event
	// build returns the event, or nil. It is for events that are costly to
	// make.
	build func() push.Event
	// begin is called with account.mu held when the step begins or is dropped.
	begin func()
	// closes is the session of a SessionClose.
	closes *Session
	posted time.Duration
	// isAck is set if build returns an acknowledgement.
	isAck bool
}

// isPhoneCall reports whether the step is known to raise a phone call or its
// end.
func (s *step) isPhoneCall() bool {
	stanzas := stanzasOf(s.event)
	if ev, ok := s.event.(push.ArchiveAdded); ok {
		stanzas = []push.Stanza{ev.Stanza} // also if it is not archived
	}
	return slices.ContainsFunc(stanzas, func(st push.Stanza) bool {
		return st.Class == push.ClassUrgent || st.Content == push.ContentCallEnd
	})
}

// yieldsToCall reports whether a later phone call may run before the step. That
// is so if the step cannot change which devices the call rings.
func (s *step) yieldsToCall() bool {
	switch s.event.(type) {
	case push.ArchiveAdded, push.Offline, push.RoomMessage, push.StanzaQueued, push.Displayed:
		return !s.isPhoneCall()
	default:
		return s.isAck
	}
}

const (
	// eventTimeout is the time after which the context of an event ends,
	// counted from the server's call. It limits the pending events while a
	// cluster does not answer.
	eventTimeout = 30 * time.Second
	// maxPending is the number of an account's steps at which Message and
	// Offline begin to wait.
	maxPending = 1024
	// maxSteps limits the pending steps. Beyond it, the oldest are dropped, and
	// repair.go makes up for them.
	maxSteps = 2 * maxQueue
)

// errDropped is the error of a step that was dropped.
var errDropped = errors.New("pushhost: too many events of the account are pending, " +
	"so one was dropped")

// post adds a step. a.mu must be held.
func (a *accountState) post(s step) {
	isNew := a.steps == nil
	if isNew {
		a.steps = newSteps()
	}
	q := a.steps
	if len(q.pending) >= maxSteps {
		if q.pending[0].isPhoneCall() && q.pending[1].yieldsToCall() {
			q.pending[0], q.pending[1] = q.pending[1], q.pending[0] // the call is not the oldest
		}
		oldest := q.take()
		a.lose(&oldest, errDropped)
	}
	s.posted = a.host.now()
	isCall := s.isPhoneCall()
	q.add(s, isCall)
	if isNew {
		a.host.workers.Go(&q.slot, isCall, func() { a.work(&q.slot) })
	} else if isCall {
		q.slot.Hurry()
	}
}

func newSteps() *steps {
	q := new(steps)
	q.pending = q.first[:0]
	q.slot.Turn = workerTurn
	q.ctx = line.WithWork(context.Background(), &q.work)
	return q
}

// add adds a step. A phone call goes before the steps that yield to it.
func (q *steps) add(s step, isCall bool) {
	i := len(q.pending)
	if isCall {
		q.phoneCalls++
		q.work.CallWaits().Set(true)
		for i > 0 && q.pending[i-1].yieldsToCall() {
			i--
		}
	}
	q.pending = slices.Insert(q.pending, i, s)
	if s.closes != nil {
		q.closing = append(q.closing, s.closes)
	}
}

// take removes the oldest step, and begins it.
func (q *steps) take() step {
	s := q.pending[0]
	q.pending[0] = step{}
	q.pending = q.pending[1:]
	if len(q.pending) == 0 {
		q.pending = q.first[:0]
	}
	if s.closes != nil {
		q.closing = q.closing[1:]
	}
	if s.isPhoneCall() {
		q.phoneCalls--
	}
	if s.begin != nil {
		s.begin()
	}
	return s
}

// raise adds a step that raises ev. a.mu must be held.
func (a *accountState) raise(ev push.Event) { a.post(step{event: ev}) }

// raiseAndUnlock adds a step that raises ev, unless ev is nil. Then it releases
// a.mu.
func (a *accountState) raiseAndUnlock(ev push.Event) {
	if ev != nil {
		a.raise(ev)
	}
	a.removeIfIdle()
	a.mu.Unlock()
}

// raiseAndThrottle is like raiseAndUnlock. It then waits briefly if the account
// has too many steps, or if too many accounts have steps. A phone call does not
// wait, because the server has yet to pass it to the sessions.
func (a *accountState) raiseAndThrottle(ev push.Event) {
	var b *brake
	if next := (step{event: ev}); ev != nil && !next.isPhoneCall() {
		b = a.brake()
	}
	a.raiseAndUnlock(ev)
	if b != nil {
		b.wait()
	}
}

// brake returns the brake for which a new step has to wait, or nil. a.mu must
// be held.
func (a *accountState) brake() *brake {
	h, q := a.host, a.steps
	if q == nil || len(q.pending) < maxPending {
		if h.workers.Waiting() >= maxWaiting {
			return h.brake
		}
		return nil
	}
	if q.brake == nil {
		q.brake = newBrake()
	}
	if h.local == nil {
		// The events for a cluster expire while they are pending. So each call
		// waits, even if earlier ones have waited in vain.
		q.brake.stalled.Store(false)
	}
	return q.brake
}

// wait waits until the steps that were posted so far have run. a can be nil.
func (a *accountState) wait(ctx context.Context) error {
	if a == nil {
		return nil
	}
	if ctx == nil {
		ctx = context.Background()
	}
	a.mu.Lock()
	if a.steps == nil {
		a.mu.Unlock()
		return nil
	}
	done := make(chan struct{})
	a.post(step{begin: func() { close(done) }})
	a.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// runSteps runs the steps until there are none.
func (a *accountState) runSteps() {
	for more := true; more; {
		_ = a.host.hostCode.Guard(func() error {
			more = a.runNext()
			return nil
		})
	}
}

// runNext runs the oldest step. If there is none, it returns false, and the
// caller must stop running steps.
func (a *accountState) runNext() bool {
	a.mu.Lock()
	q := a.steps
	if len(q.pending) == 0 {
		a.steps = nil
		a.removeIfIdle()
		a.mu.Unlock()
		return false
	}
	q.work.CallWaits().Set(q.phoneCalls > 0)
	s := q.take()
	if q.brake != nil {
		q.brake.release()
	}
	stale := a.losses.isStale()
	a.mu.Unlock()

	if s.build != nil {
		s.event = s.build()
	}
	if s.event == nil {
		return true
	}
	err := a.repeatRemovals(s.posted)
	if err == nil && stale { // the Engine needs the current sessions for this event
		a.repairSessions(s.posted, s.closes)
	}
	if err == nil {
		err = a.handle(s.event, s.posted)
	}
	if err != nil {
		a.mu.Lock()
		a.lose(&s, err)
		a.mu.Unlock()
		a.host.logFailure("pushhost: the Engine returned an error", err,
			"event", s.event.Name(), "account", a.jid)
	}
	return true
}

// handle passes an event to the Engine. It is called by steps. The argument
// posted is the time of the server's call. A mistake of the server is not an
// error here, because the event was handled, and Host.Misuses has the mistake.
func (a *accountState) handle(ev push.Event, posted time.Duration) (err error) {
	h := a.host
	q := a.steps // only this goroutine can change a.steps now
	q.work.Since = h.started.Add(posted)
	if h.local != nil { // it limits its waits by itself
		err = h.local.HandleTo(q.ctx, ev, nil)
	} else {
		ctx, cancel := context.WithDeadline(q.ctx, q.work.Since.Add(eventTimeout))
		defer cancel()
		_, err = h.engine.Handle(ctx, ev)
	}
	if errors.Is(err, push.ErrMisuse) {
		return nil
	}
	return err
}

// logFailure logs an error with the given attributes. If there are many with
// the same message, most of them only appear in a summary.
func (h *Host) logFailure(message string, err error, attrs ...any) {
	if h.failures.Admit(message, err) {
		h.log.Error(message, append(attrs, "err", err)...)
	}
}

// logSummary logs the number of failures that were not logged one by one.
func (h *Host) logSummary(s summary.Summary) {
	h.log.LogAttrs(context.Background(), slog.LevelError, s.Text(), s.Attrs()...)
}

// A server can send a message to a million accounts in some seconds. A worker
// for each of them would need many gigabytes. So the number of workers is
// limited, and further accounts wait in line.
//
// But a worker can also be stuck for seconds, in a hook or in a cluster that
// does not answer. That must not hold up other accounts, so its turn is short.

const (
	// workerSlots limits the workers that are not late.
	workerSlots = 256
	// workerTurn is the time after which a worker is late.
	workerTurn = 100 * time.Millisecond
	// maxLateWorkers limits the late workers. It is reached if the processor or
	// a hook is overloaded, and then more workers would only make it worse.
	maxLateWorkers = 2048 - workerSlots
	// maxLateClusterWorkers is that limit for a cluster. Each event for a part
	// that does not answer occupies a worker for eventTimeout.
	maxLateClusterWorkers = 1 << 16
	// maxWaiting is the number of waiting accounts at which Message and Offline
	// begin to wait.
	maxWaiting = 1024
	// maxThrottle limits the wait of one call.
	maxThrottle = 100 * time.Millisecond
)

// work is a worker. It runs the steps of an account, which has got the slot.
func (a *accountState) work(slot *line.Task) {
	hostcall.GrowStack()
	exited := true
	defer func() {
		if exited { // the server's code has called runtime.Goexit
			go a.work(slot)
		}
	}()
	a.runSteps()
	exited = false
	slot.Done()
	a.host.brake.release()
}

// A brake slows down the server while too much work is pending. For each piece
// of work that is done, one waiting call continues.
//
// The server may hold a lock that the work needs. Then waiting does not help,
// and a loop over all users would hold that lock for hours. So when one call
// has waited in vain, no call waits until work is done again.
type brake struct {
	turn    chan struct{} // has no buffer
	stalled atomic.Bool
}

func newBrake() *brake { return &brake{turn: make(chan struct{})} }

// wait waits for the next call of release, but not longer than maxThrottle.
func (b *brake) wait() {
	if b.stalled.Load() {
		return
	}
	select {
	case <-b.turn:
	case <-time.After(maxThrottle):
		b.stalled.Store(true)
	}
}

// release lets one waiting call continue.
func (b *brake) release() {
	if b.stalled.Load() {
		b.stalled.Store(false)
	}
	select {
	case b.turn <- struct{}{}:
	default:
	}
}
