package metrics

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/deadline"
)

// Waiting counts the notifications that wait, and measures for how long.
//
// Waiting asks the Engine that was passed to [Waiting.Watch], if that Engine
// can list its pending notifications. Waiting then counts the same
// notifications as package pushhttp: those that have failed once, or have been
// due for ten seconds. A delay that the user, the host or the policy wants does
// not count.
//
// Otherwise it counts the pending notifications that an Observer reports. It
// then lacks those that were pending before a restart, and does not notice that
// another node has taken over an account.
//
// The zero Waiting is ready to use. It is safe for simultaneous use.
type Waiting struct {
	engine atomic.Pointer[waitingEngine]

	mu sync.Mutex
	// started is when the Engine started, or zero if that is unknown.
	started time.Time
	// waiting contains the notifications that wait for their next attempt, with
	// the time of the decision.
	waiting map[device]time.Time
	// inFlight contains the notifications that wait for a reply.
	inFlight map[device]flight
}

// waitingEngine is implemented by [push.Engine] and by the Node of
// cluster/jetstream.
type waitingEngine interface {
	Waiting() []push.AccountStatus
}

// Watch sets the Engine to ask for pending notifications. It has no effect if
// the Engine does not have a method Waiting.
func (w *Waiting) Watch(engine any) {
	if e, ok := engine.(waitingEngine); ok {
		w.engine.Store(&e)
	}
}

type device struct {
	account string
	key     push.Key
}

// flight is a notification that waits for a reply.
type flight struct {
	// since is the time of the decision, or the time of the publish if the
	// decision is unknown.
	since time.Time
	// isRetry is set if this is not the first attempt.
	isRetry bool
	// sinceDecision is set if since is the time of the decision.
	sinceDecision bool
}

// maxWaiting limits the number of entries in each map. Further notifications
// are not counted.
const maxWaiting = 1 << 18

// Started must be called when an Engine starts. It discards the state of an
// earlier Engine.
func (w *Waiting) Started() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.started = time.Now()
	w.waiting = nil
	w.inFlight = nil
}

// Now returns the time according to the Engine's clock, which all notifications
// use. It differs from the system clock if that was set after the Engine had
// started.
func (w *Waiting) Now() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.now()
}

// now does the same as Now. w.mu must be held.
func (w *Waiting) now() time.Time {
	if w.started.IsZero() {
		return time.Now()
	}
	return w.started.Round(0).Add(time.Since(w.started))
}

// Decided records a decision.
func (w *Waiting) Decided(at time.Time, d *push.Decision) {
	if w.engine.Load() != nil {
		return
	}
	for i := range d.Verdicts {
		if v := &d.Verdicts[i]; v.Notify && !v.Waits() {
			w.mu.Lock()
			w.add(device{d.Account, v.Key}, at)
			w.mu.Unlock()
		}
	}
	w.Affected(d.Account, &d.Effects)
}

// add records that a device has been waiting since the given time. w.mu must be
// held.
func (w *Waiting) add(k device, since time.Time) {
	if w.waiting == nil {
		w.waiting = make(map[device]time.Time)
	}
	old, known := w.waiting[k]
	isOlder := known && since.Before(old)
	canAdd := !known && len(w.waiting) < maxWaiting
	if isOlder || canAdd {
		w.waiting[k] = since
	}
}

// Affected records dropped notifications and removed registrations.
func (w *Waiting) Affected(account string, e *push.Effects) {
	if len(e.Drops)+len(e.Changes) == 0 || w.engine.Load() != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range e.Drops {
		delete(w.waiting, device{account, e.Drops[i].Key})
	}
	for i := range e.Changes {
		if c := &e.Changes[i]; c.Kind == push.ChangeRemoved || c.Kind == push.ChangeDisabled {
			delete(w.waiting, device{account, c.Key})
			delete(w.inFlight, device{account, c.Key})
		}
	}
}

// Sent records that a publish began.
func (w *Waiting) Sent(n *push.Notification) {
	if w.engine.Load() != nil {
		return
	}
	k := device{n.Account, n.Key}
	w.mu.Lock()
	defer w.mu.Unlock()
	since, ok := w.waiting[k]
	delete(w.waiting, k)
	if !ok {
		since = w.now() // restored from an earlier process
	}
	if w.inFlight == nil {
		w.inFlight = make(map[device]flight)
	}
	if len(w.inFlight) < maxWaiting {
		w.inFlight[k] = flight{since: since, isRetry: n.Try > 1, sinceDecision: ok}
	}
}

// Replied records the result of a publish. If the publish was accepted, Replied
// returns the time since its notification was due. ok is false if the publish
// was not accepted, or if this time is unknown.
func (w *Waiting) Replied(
	at time.Time, n *push.Notification, res push.Result,
) (took time.Duration, ok bool) {
	if w.engine.Load() != nil {
		due := cmp.Or(n.Due, n.Since)
		return max(at.Sub(due), 0), res.Outcome == push.OutcomeAccepted && !due.IsZero()
	}
	k := device{n.Account, n.Key}
	w.mu.Lock()
	defer w.mu.Unlock()
	f, ok := w.inFlight[k]
	delete(w.inFlight, k)
	if !ok {
		return 0, false
	}
	if res.Outcome == push.OutcomeAccepted {
		return at.Sub(f.since), f.sinceDecision
	}
	if !res.RetryAt.IsZero() && res.Outcome != push.OutcomePostponed {
		w.add(k, f.since)
	}
	return 0, false
}

// statusByService returns the waiting notifications by service.
func (w *Waiting) statusByService(now time.Time) map[string]Service {
	t := tally{services: make(map[string]Service), accounts: make(map[[2]string]bool)}
	if e := w.engine.Load(); e != nil {
		for _, st := range (*e).Waiting() {
			for i := range st.Registrations {
				if r := &st.Registrations[i]; IsLate(r, now) {
					t.add(device{st.Account, r.Key}, r.Due)
				}
			}
		}
		return t.services
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for k, since := range w.waiting {
		t.add(k, since)
	}
	for k, f := range w.inFlight {
		if _, counted := w.waiting[k]; f.isRetry && !counted {
			t.add(k, f.since)
		} else {
			t.addAge(k, f.since)
		}
	}
	return t.services
}

// tally adds up the waiting devices of each service.
type tally struct {
	services map[string]Service
	accounts map[[2]string]bool // the pairs of service and account that were counted
}

// add counts a device that has been waiting since the given time.
func (t *tally) add(k device, since time.Time) {
	s := t.services[k.key.Service]
	s.Waiting++
	if pair := [2]string{k.key.Service, k.account}; !t.accounts[pair] {
		t.accounts[pair] = true
		s.Accounts++
	}
	t.services[k.key.Service] = s
	t.addAge(k, since)
}

// addAge is like add, but only changes the age of the oldest notification.
func (t *tally) addAge(k device, since time.Time) {
	s := t.services[k.key.Service]
	s.Since = deadline.Earlier(s.Since, since)
	t.services[k.key.Service] = s
}
