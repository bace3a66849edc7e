package pushhost

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// accountState is the state of an account that has sessions or pending events.
//
// The server's calls change the state and add steps. One goroutine runs the
// steps in order, and passes their events to the Engine. It holds no lock while
// it calls the Engine or a method of an Element.
type accountState struct {
	host *Host
	jid  string

	// Only steps use the next two fields.

	// receivedIDs contains the IDs of messages that a client has received while
	// another session had unacknowledged stanzas.
	receivedIDs map[string]bool
	// roomIDs contains the IDs of the latest messages of rooms.
	roomIDs []string

	// mu guards the fields below, and the fields of the account's sessions.
	mu       sync.Mutex
	removed  bool       // set when the account is no longer in Host.accounts
	sessions []*Session // oldest first
	steps    []step     // oldest first
	running  bool       // set while a goroutine runs the steps
	// progress is closed when the next step begins. It is nil if no caller
	// waits for that.
	progress chan struct{}
	// received contains messages whose IDs are still to be added to
	// receivedIDs.
	received []Element
	// linger keeps the account after a session has ended with a queue, because
	// the server may now store the queue offline. It also keeps the account
	// after a failure. It is nil otherwise.
	linger *time.Timer
	// failure is the last error of the Engine, and failedAt is its time.
	failure  error
	failedAt time.Duration
	// rooms contains the user's nicknames, by room. Steps change it, so it
	// agrees with the event that the Engine is handling.
	rooms map[string]nicknames
}

// A step returns an event to raise, or nil.
type step struct {
	event  func() push.Event
	posted time.Duration // see Host.now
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
	// lingerTime is how long an account stays for accountState.linger.
	lingerTime = time.Minute
)

// lock returns the locked state of an account, which it creates if necessary.
// It returns nil if the Host is closed.
func (h *Host) lock(jid string) *accountState {
	for {
		v, ok := h.accounts.Load(jid)
		if !ok {
			v, _ = h.accounts.LoadOrStore(jid, &accountState{host: h, jid: jid})
		}
		a := v.(*accountState)
		a.mu.Lock()
		switch {
		case a.removed:
			a.mu.Unlock()
		case h.closed.Load():
			a.removeIfIdle()
			a.mu.Unlock()
			return nil
		default:
			return a
		}
	}
}

// loadAccount returns the state of an account, or nil if it has none.
func (h *Host) loadAccount(jid string) *accountState {
	v, _ := h.accounts.Load(jid)
	a, _ := v.(*accountState)
	return a
}

// removeIfIdle removes the account from its Host if nothing needs it. a.mu must
// be held.
func (a *accountState) removeIfIdle() {
	if len(a.sessions) == 0 && !a.running && a.linger == nil {
		a.removed = true
		a.host.accounts.CompareAndDelete(a.jid, a)
	}
}

// post adds a step. a.mu must be held.
func (a *accountState) post(event func() push.Event) {
	a.steps = append(a.steps, step{event, a.host.now()})
	if !a.running {
		a.running = true
		go a.run()
	}
}

// raise adds a step that raises ev. a.mu must be held.
func (a *accountState) raise(ev push.Event) {
	a.post(func() push.Event { return ev })
}

// unlockAndThrottle releases a.mu. If there are too many steps, it then waits
// until the next one begins.
func (a *accountState) unlockAndThrottle() {
	if len(a.steps) <= maxPending {
		a.mu.Unlock()
		return
	}
	if a.progress == nil {
		a.progress = make(chan struct{})
	}
	progress := a.progress
	a.mu.Unlock()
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
	a.post(func() push.Event { close(done); return nil })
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
	finished := false
	defer func() {
		if !finished { // the server's code has called runtime.Goexit
			go a.run()
		}
	}()
	for s, ok := a.next(); ok; s, ok = a.next() {
		_ = a.host.hostCode.Guard(func() error { a.runStep(s); return nil })
	}
	finished = true
}

// next removes the oldest step and returns it. If there is none, the caller
// must stop running steps.
func (a *accountState) next() (s step, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.steps) == 0 {
		a.steps, a.running = nil, false
		a.removeIfIdle()
		return step{}, false
	}
	s, a.steps[0] = a.steps[0], step{}
	a.steps = a.steps[1:]
	if a.progress != nil && len(a.steps) < maxPending {
		close(a.progress)
		a.progress = nil
	}
	return s, true
}

// runStep passes the event of a step to the Engine, and logs its error.
func (a *accountState) runStep(s step) {
	h, ev := a.host, s.event()
	if ev == nil {
		return
	}
	ctx, cancel := context.WithDeadline(context.Background(), h.started.Add(s.posted+eventTimeout))
	defer cancel()
	_, err := h.engine.Handle(ctx, ev)
	if err == nil || errors.Is(err, push.ErrMisuse) { // Host.Misuses has these
		return
	}
	h.log.Error("pushhost: the Engine returned an error", "event", ev.Name(), "account", a.jid, "err", err)
	a.roomIDs = nil // the server may repeat a room's message
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failure, a.failedAt = err, h.now()
	a.stay()
}

// stay keeps the account for lingerTime. a.mu must be held.
func (a *accountState) stay() {
	if a.host.closed.Load() {
		return
	}
	if a.linger != nil {
		a.linger.Stop()
	}
	var t *time.Timer
	t = time.AfterFunc(lingerTime, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.linger == t {
			a.linger = nil
			a.removeIfIdle()
		}
	})
	a.linger = t
}

// shutDown ends or abandons the account's sessions when the Host is closed.
func (a *accountState) shutDown() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range slices.Clone(a.sessions) {
		if s.stored {
			s.remove()
		} else {
			s.end(true)
		}
	}
	if a.linger != nil {
		a.linger.Stop()
		a.linger = nil
	}
	a.removeIfIdle()
}
