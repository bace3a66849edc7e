package metrics

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
)

// Waiting counts pending notifications, and measures how long they have waited.
//
// If the Engine passed to [Waiting.Watch] has a method Waiting, the type
// Waiting uses the results of that method. Otherwise it uses what an Observer
// reports. It then lacks notifications that were pending before a restart, and
// does not notice that another node has taken over an account.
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

func (w *Waiting) add(k device, at time.Time) {
	if w.waiting == nil {
		w.waiting = make(map[device]time.Time)
	}
	if old, ok := w.waiting[k]; ok && !at.Before(old) || !ok && len(w.waiting) >= maxWaiting {
		return
	}
	w.waiting[k] = at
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
		w.inFlight[k] = flight{since, n.Try > 1, ok}
	}
}

// Replied records the result of a publish. If the publish was accepted, Replied
// returns the time since the first event that caused it. ok is false if the
// publish was not accepted, or if this time is unknown.
func (w *Waiting) Replied(
	at time.Time, n *push.Notification, res push.Result,
) (took time.Duration, ok bool) {
	if w.engine.Load() != nil {
		return at.Sub(n.Since), res.Outcome == push.OutcomeAccepted && !n.Since.IsZero()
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

// ByService returns, for each service, the time of its oldest pending
// notification.
func (w *Waiting) ByService() map[string]time.Time {
	out := make(map[string]time.Time)
	for service, n := range w.statusByService() {
		out[service] = n.Since
	}
	return out
}

// statusByService returns the pending notifications by service. While the first
// attempt of a notification waits for its reply, the notification is not
// counted in Service.Waiting, but affects Service.Since.
func (w *Waiting) statusByService() map[string]Service {
	out, accounts := make(map[string]Service), make(map[device]bool)
	count := func(k device, since time.Time, waits bool) {
		n := out[k.key.Service]
		if n.Since.IsZero() || since.Before(n.Since) {
			n.Since = since
		}
		if waits {
			n.Waiting++
			if owner := (device{k.account, push.Key{Service: k.key.Service}}); !accounts[owner] {
				accounts[owner] = true
				n.Accounts++
			}
		}
		out[k.key.Service] = n
	}
	if e := w.engine.Load(); e != nil {
		for _, st := range (*e).Waiting() {
			for i := range st.Registrations {
				r := &st.Registrations[i]
				count(device{st.Account, r.Key}, r.Since, !r.InFlight || r.Tries > 0)
			}
		}
		return out
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for k, since := range w.waiting {
		count(k, since, true)
	}
	for k, f := range w.inFlight {
		if _, more := w.waiting[k]; more {
			count(k, f.since, false)
		} else {
			count(k, f.since, f.isRetry)
		}
	}
	return out
}
