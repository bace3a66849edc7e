package pushhost

import (
	"context"
	"errors"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/backlog"
)

// This file passes an account's events to the Engine.
//
// The server's calls change the account and add steps. One goroutine runs the
// steps in order. It holds no lock while it calls the Engine or a method of an
// Element.

// steps is the part of accountState that this file uses.
type steps struct {
	pending []step // oldest first
	running bool   // set while a goroutine runs the steps
	// progress is closed when the next step begins. It is nil if no caller
	// waits for that.
	progress chan struct{}
	// failure is the last error of the Engine, and failedAt is its time.
	failure  error
	failedAt time.Duration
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
}

const (
	// eventTimeout is the time after which the context of an event ends,
	// counted from the server's call. It limits the pending events while a
	// cluster does not answer.
	eventTimeout = 30 * time.Second
	// maxPending is the number of steps at which Message and Offline begin to
	// wait.
	maxPending = 1024
	// maxThrottle limits that wait. The next step may need a lock of the
	// caller.
	maxThrottle = 100 * time.Millisecond
	// maxSteps limits the pending steps. Beyond it, the oldest are dropped.
	maxSteps = 2 * maxQueue
)

// errDropped is the error of a step that was dropped.
var errDropped = errors.New("pushhost: too many events of the account are pending, so one was dropped")

// post adds a step. a.mu must be held.
func (a *accountState) post(s step) {
	if len(a.pending) >= maxSteps {
		oldest := a.take()
		a.lose(&oldest, errDropped)
	}
	s.posted = a.host.now()
	a.pending = append(a.pending, s)
	if !a.running {
		a.running = true
		go a.run()
	}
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

// isFailure reports whether an event has failed. Host.Misuses has the mistakes.
func isFailure(err error) bool { return err != nil && !errors.Is(err, push.ErrMisuse) }

// raiseAndThrottle is like raiseAndUnlock. If there are too many steps, it then
// waits until the next one begins.
func (a *accountState) raiseAndThrottle(ev push.Event) {
	if len(a.pending) < maxPending || ev == nil {
		a.raiseAndUnlock(ev)
		return
	}
	if a.progress == nil {
		a.progress = make(chan struct{})
	}
	progress := a.progress
	a.raiseAndUnlock(ev)
	select {
	case <-progress:
	case <-time.After(maxThrottle):
	}
}

// wait waits until the steps that were posted so far have run. a can be
// nil.
func (a *accountState) wait(ctx context.Context) error {
	if a == nil {
		return nil
	}
	if ctx == nil {
		ctx = context.Background()
	}
	a.mu.Lock()
	if !a.running {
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

// run runs the steps until there are none.
func (a *accountState) run() {
	growStack(0)
	finished := false
	defer func() {
		if !finished { // the server's code has called runtime.Goexit
			go a.run()
		}
	}()
	for more := true; more; {
		_ = a.host.hostCode.Guard(func() error { more = a.runNext(); return nil })
	}
	finished = true
}

// growStack makes the stack of a new goroutine as large as the Engine needs it.
// Otherwise the runtime would copy the stack several times while it is deep,
// which costs more than the decision.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	return frame[i]
}

// runNext runs the oldest step. If there is none, it returns false, and the
// caller must stop running steps.
func (a *accountState) runNext() bool {
	a.mu.Lock()
	if len(a.pending) == 0 {
		a.pending, a.running = nil, false
		a.removeIfIdle()
		a.mu.Unlock()
		return false
	}
	s, stale := a.take(), a.stale
	a.mu.Unlock()
	if s.build != nil {
		s.event = s.build()
	}
	if s.event == nil {
		return true
	}
	if stale { // the event must meet the sessions as they are
		a.repairSessions(s.posted, s.closes)
	}
	if err := a.host.handle(s.event, s.posted); isFailure(err) {
		a.mu.Lock()
		a.lose(&s, err)
		a.mu.Unlock()
		a.host.log.Error("pushhost: the Engine returned an error",
			"event", s.event.Name(), "account", a.jid, "err", err)
	}
	return true
}

// take removes the oldest step, and begins it. a.mu must be held.
func (a *accountState) take() (s step) {
	s, a.pending[0] = a.pending[0], step{}
	a.pending = a.pending[1:]
	if a.progress != nil && len(a.pending) < maxPending {
		close(a.progress)
		a.progress = nil
	}
	if s.begin != nil {
		s.begin()
	}
	return s
}

// handle passes an event to the Engine. The argument posted is the time of the
// server's call.
func (h *Host) handle(ev push.Event, posted time.Duration) error {
	if h.local != nil { // it limits its waits by itself
		ctx := &backlog.Context{Context: context.Background(), Since: h.started.Add(posted)}
		return h.local.HandleTo(ctx, ev, nil)
	}
	ctx, cancel := context.WithDeadline(context.Background(), h.started.Add(posted+eventTimeout))
	defer cancel()
	_, err := h.engine.Handle(ctx, ev)
	return err
}
