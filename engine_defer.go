package push

import (
	"context"
	"fmt"
	"time"

	"github.com/xmpp-push/push/internal/backlog"
	"github.com/xmpp-push/push/internal/hostcall"
)

// This file keeps the events that wait for the Store.
//
// The Engine reads an account's registrations from the Store when an event
// first needs them. SessionOpen does not need them. So the Store is not
// overloaded when 100,000 phones reconnect at the same time.
//
// While the Store is being read, this event and all later events of the account
// are deferred: they wait in memory. Handle does not refuse them, because most
// servers cannot raise an event again. When the registrations have been read,
// decideDeferred makes the Decisions in the order of the events.
//
// While the Store answers, no event is refused, however many wait. Handle waits
// for the Decision, so a burst slows down its callers instead. While the Store
// fails, Handle returns an error if too many events wait. maxDeferred limits
// the waiting events of one account, and Config.MaxDeferred those of all
// accounts. A large event counts as several, so that the memory is limited too.
//
// Events that change a session are never refused. Otherwise a device could
// count as connected for ever. They may exceed the limits. At twice the limits,
// the account's oldest events are decided without the registrations, so that
// they change the sessions but notify nobody.

const (
	// maxDeferred limits the sum of the weights of an account's deferred
	// events.
	maxDeferred = 256
	// deferredBytes is the amount of text and XML that increases the weight of
	// an event by one.
	deferredBytes = 4096
)

// decideDeferred makes the Decisions on the deferred events of an account. It
// returns the registrations that can now be notified. s.mu must be held.
// decideDeferred releases it while hooks or callbacks run.
func (e *Engine) decideDeferred(s *shard, en *entry) (keys []Key) {
	l := en.getStoreQueue()
	l.deciding = true
	defer func() { l.deciding = false }()
	// The backlog begins now, because the hooks did not cause the time that the
	// events have waited for the Store.
	behind := backlog.Backlog{Since: time.Now()}
	for len(l.deferred) > 0 {
		if q := en.callbacks; q != nil && len(q.pending) > maxCallbacks/2 {
			// The Decisions add further callbacks. Wait for the pending ones,
			// so that none is dropped.
			callbacks := e.startCallbacks(s, en, true)
			e.unlockAndDispatch(s, en, e.now(), keys)
			keys = nil
			e.finishCallbacks(callbacks)
			s.mu.Lock()
			continue
		}
		p := l.deferred[0]
		// The event must not change after the hooks. A veto counts only for the
		// very stanza that the Vetoer has seen.
		if p.isPhoneCall && e.now().Sub(p.at) >= time.Second {
			p.ev = copyEvent(p.ev, func(st Stanza) Stanza { return withCallTime(st, p.at) })
		}
		var f Facts
		if p.needs&e.hookNeeds != 0 {
			// Send the notifications of earlier events before calling hooks,
			// which can be slow.
			if len(keys) > 0 {
				e.unlockAndDispatch(s, en, e.now(), keys)
				keys = nil
				s.mu.Lock()
			}
			if p.at.After(behind.Since) {
				behind.Since = p.at
			}
			behind.CallWaits = l.phoneCalls > 0
			if !e.callDecisionHooks(s, en, p.ev, &f, &behind) || len(l.deferred) == 0 {
				return nil // Close has removed the deferred events
			}
		}
		keys = e.decideOldest(s, en, &f, keys)
	}
	return keys
}

// decideOldest makes the Decision on the oldest deferred event of an account.
// It appends to keys as decide does. s.mu must be held.
func (e *Engine) decideOldest(s *shard, en *entry, f *Facts, keys []Key) []Key {
	l := en.storeQueue
	p := l.deferred[0]
	var d Decision
	keys, _ = e.decide(s, en, p.ev, f, &d, false, keys)
	e.storeLogins(en, &d.Effects)
	l.deferred[0] = nil
	l.deferred = l.deferred[1:]
	e.countDeferred(l, p, -1)
	e.answerHandle(s, en, p, &d, nil)
	return keys
}

// countDeferred counts an event that was added to l.deferred if sign is 1, or
// removed from it if sign is -1. The shard's mu must be held.
func (e *Engine) countDeferred(l *storeQueue, p *deferredEvent, sign int) {
	l.weight += sign * p.weight
	if p.isPhoneCall {
		l.phoneCalls += sign
	}
	e.deferredCount.Add(int64(sign))
	e.deferredWeight.Add(int64(sign * p.weight))
}

// withCallTime returns st with the time at which its call began, so that a call
// that has waited too long does not ring. Other stanzas are returned as they
// are.
func withCallTime(st Stanza, at time.Time) Stanza {
	if c := st.call(); st.Class == ClassUrgent && c != nil && c.Sent.IsZero() {
		st.Details = new(*st.Details)
		st.Details.Call = new(*c)
		st.Details.Call.Sent = at
	}
	return st
}

// changesSession reports whether ev changes what the Engine knows about a
// session.
func changesSession(ev Event) bool {
	switch ev.(type) {
	case SessionOpen, SessionRestored, SessionClose, SessionPresence,
		HibernationStart, HibernationEnd:
		return true
	default:
		return false
	}
}

// deferredEvent is an event that waits for the Store. Either the account's
// registrations must be read before the Decision, or the event changes the
// registrations in the Store.
//
// The shard's mu guards the fields. When await has returned, its caller can
// read answered, err and callbacks without mu, because they no longer change.
type deferredEvent struct {
	ev     Event
	at     time.Time // when the event was deferred
	needs  needs
	weight int // 1, and more for a large event; see deferredBytes
	// isPhoneCall is set if a stanza of ev is urgent.
	isPhoneCall bool
	// decision is the variable in which Handle expects the Decision. It is nil
	// if Handle no longer waits.
	decision  *Decision
	answered  bool        // Handle has received the Decision or err
	err       error       // the error for Handle
	callbacks callbackRun // the callbacks for which Handle must wait
	// done is closed when Handle must stop waiting, with or without a Decision.
	done       chan struct{}
	doneClosed bool
}

// endWait closes p.done. The shard's mu must be held.
func (p *deferredEvent) endWait() {
	if !p.doneClosed {
		p.doneClosed = true
		close(p.done)
	}
}

// answerHandle passes the Decision and err to Handle, if Handle still waits for
// them. s.mu must be held.
func (e *Engine) answerHandle(s *shard, en *entry, p *deferredEvent, d *Decision, err error) {
	if p.decision != nil {
		*p.decision = *d
		p.decision = nil
		p.answered = true
		p.err = err
		p.callbacks = e.startCallbacks(s, en, true)
	}
	p.endWait()
}

// await waits until p.done is closed, and returns nil. It returns an error if
// ctx ends first, or hostcall.ErrOverrun after the time limit.
//
// When ctx ends, await continues to wait for up to grace, because a Store
// usually returns soon after its context has ended. await then returns the
// error of ctx even if p.done is closed in this additional time.
func (p *deferredEvent) await(ctx context.Context, s *shard, limit,
	grace time.Duration) (err error) {
	select {
	case <-p.done:
	case <-ctx.Done():
		err = ctx.Err()
		if grace > 0 {
			select {
			case <-p.done:
			case <-time.After(grace):
			}
		}
	case <-time.After(limit):
		err = hostcall.ErrOverrun
	}
	s.mu.Lock()
	p.decision = nil
	s.mu.Unlock()
	return err
}

// deferEvent queues an event until the registrations have been read. It waits
// for the Decision on the event, but not longer than Config.HookTimeout. If
// there is no Decision by then, it sets d.Reason to ReasonDeferred.
//
// deferEvent must be called with s.mu held, and releases s.mu.
func (e *Engine) deferEvent(ctx context.Context, s *shard, en *entry, ev Event, n needs,
	d *Decision) error {
	l := en.getStoreQueue()
	if e.isFull(en, 1) && !changesSession(ev) {
		e.probeStore(s, en)
		s.reschedule(e, en, e.now())
		s.mu.Unlock()
		d.Reason = ReasonStore
		return errTooManyDeferred
	}
	p := newDeferredEvent(ev, n, e.now(), d)
	weightBefore := l.weight
	l.deferred = append(l.deferred, p)
	e.countDeferred(l, p, 1)
	var keys []Key
	for l.weight > weightBefore && e.isFull(en, 2) && !en.Loaded() {
		keys = e.decideOldest(s, en, new(Facts), keys)
	}
	// Start a read, unless one is scheduled or decideDeferred is running.
	if l.nextRead.IsZero() && !l.deciding {
		e.startRead(s, en)
	}
	// Do not wait for the Decision if only earlier events need the
	// registrations, or if the Store probably does not return them soon.
	deciding := l.deciding
	mayAnswerSoon := deciding || l.isReading() && !e.storeStats.unavailable.Load()
	if n&needsRegistrations == 0 || !mayAnswerSoon {
		p.endWait()
	}
	e.unlockAndDispatch(s, en, e.now(), keys)
	err := p.await(ctx, s, e.cfg.HookTimeout, 0)
	// If the Store has answered other calls meanwhile, it is only busy.
	isBusy := instant(e.storeStats.answeredAt.Load()) > toInstant(p.at)
	if err == hostcall.ErrOverrun && !deciding && !isBusy {
		e.storeStats.unavailable.Store(true)
	}
	e.finishCallbacks(p.callbacks)
	if !p.answered && p.err == nil {
		d.Reason = ReasonDeferred
	}
	return p.err
}

// errTooManyDeferred is returned by Handle for an event that is refused.
var errTooManyDeferred = fmt.Errorf("%w: too many events wait for registrations to be read",
	ErrStore)

// isFull reports whether the Store fails, and the deferred events have reached
// the given multiple of their limits. The shard's mu must be held.
func (e *Engine) isFull(en *entry, times int) bool {
	l := en.storeQueue
	storeFails := l.readFails > 0 || l.late || e.storeStats.readsFail.Load()
	if !storeFails || l.deciding {
		return false
	}
	all := e.deferredWeight.Load()
	return l.weight/times >= maxDeferred || all/int64(times) >= int64(e.cfg.MaxDeferred)
}

// probeStore is called for a refused event. It reads the registrations of the
// account, but at most once a second for all accounts. So the Engine notices at
// once that the Store works again. s.mu must be held.
func (e *Engine) probeStore(s *shard, en *entry) {
	if en.storeQueue.isBusy() {
		return
	}
	now := toInstant(e.now())
	last := e.storeStats.probed.Load()
	isDue := now-instant(last) >= instant(time.Second)
	if isDue && e.storeStats.probed.CompareAndSwap(last, int64(now)) {
		e.startRead(s, en)
	}
}

// newDeferredEvent returns a deferredEvent with a copy of ev. Handle expects
// the Decision in d.
func newDeferredEvent(ev Event, n needs, now time.Time, d *Decision) *deferredEvent {
	p := &deferredEvent{at: now, needs: n, decision: d, done: make(chan struct{})}
	size := 0
	p.ev = copyEvent(ev, func(st Stanza) Stanza {
		if len(st.XML) > maxCarriedBytes { // too large for a notification
			st.XML = ""
		}
		size += len(st.XML) + len(st.Body)
		if st.Class == ClassUrgent {
			p.isPhoneCall = true
		}
		return st
	})
	p.weight = 1 + size/deferredBytes
	return p
}
