package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file adds the callbacks that report what the Engine has done.

// observer is an Observer with the hook through which it is called.
type observer struct {
	Observer
	hook *hostcall.Func
}

// setObservers sets e.observers and e.reportsDecisions.
func (e *Engine) setObservers() {
	add := func(hook *hostcall.Func, parts ...*Observer) {
		if len(parts) > 0 {
			o := &observer{*Observers(parts...), hook}
			e.observers = append(e.observers, o)
			e.reportsDecisions = e.reportsDecisions || o.Decided != nil
		}
	}
	add(&e.hooks.quick, e.cfg.Observer.selectParts(true)...)
	if e.logsDecisions {
		add(&e.hooks.logger, &Observer{Decided: e.logDecision})
	}
	add(&e.hooks.observer, e.cfg.Observer.selectParts(false)...)
}

// decidedArgs contains the arguments for a call of Observer.Decided.
type decidedArgs struct {
	observer *observer
	number   uint64
	at       time.Time
	ev       Event
	took     time.Duration
	// d points to ownDecision, or to the Decision of the caller of Handle (see
	// callbackQueue.borrowed).
	d           *Decision
	ownDecision Decision
}

// recycle frees the arguments of a call that has returned.
func (c *callback) recycle() {
	switch args := c.decided; {
	case args == nil:
	case args.d == &args.ownDecision:
		args.ownDecision.reset("")
		decidedArgsPool.Put(args)
	default: // args is callbackQueue.borrowedArgs
		args.ev = nil
		args.d = nil
	}
}

// reportDecision adds the callbacks for a Decision. The shard's mu must be
// held.
//
// If borrow is set, a quick Observer can receive ev and d themselves instead of
// copies. The caller must then call reserveCallbacks before it releases the
// mutex, and must not change ev and d before finishCallbacks has returned.
func (e *Engine) reportDecision(en *entry, number uint64, at time.Time, ev Event, d *Decision,
	took time.Duration, borrow bool) {
	borrow = borrow && en.callbacks == nil && e.reportsDecisionsQuickly()
	edit := stanzaEdit(unedited)
	if borrow { // the only callback is for a quick Observer
		edit = nil
	}
	evCopy := copyEvent(ev, edit)
	for _, o := range e.observers {
		if o.Decided == nil {
			continue
		}
		var args *decidedArgs
		if borrow {
			args = en.getCallbacks().borrow(o.hook, d)
		} else {
			args = en.queueDecided(o.hook, d)
		}
		args.observer = o
		args.number = number
		args.at = at
		args.ev = evCopy
		args.took = took
	}
}

// reportsDecisionsQuickly reports whether only quick Observers receive
// Decisions, and none of their calls is hanging.
func (e *Engine) reportsDecisionsQuickly() bool {
	isSlow := func(o *observer) bool { return o.Decided != nil && o.hook != &e.hooks.quick }
	return e.hooks.quick.Hanging() == 0 && !slices.ContainsFunc(e.observers, isSlow)
}

// borrow sets q.borrowed to a call of Observer.Decided with d itself. It
// returns the arguments of the call. The caller must set all of them but d.
func (q *callbackQueue) borrow(hook *hostcall.Func, d *Decision) *decidedArgs {
	args := &q.borrowedArgs
	args.d = d
	q.borrowed = callback{hook: hook, decided: args}
	q.added++
	return args
}

// queueDecided is like borrow, but queues a call with a copy of d.
func (en *entry) queueDecided(hook *hostcall.Func, d *Decision) *decidedArgs {
	args := decidedArgsPool.Get().(*decidedArgs)
	args.d = &args.ownDecision
	d.copyTo(args.d)
	en.queueCallback(callback{hook: hook, decided: args})
	return args
}

// reportUntracked reports a Decision for an account that is not in memory. Such
// an account has no callbackQueue, so reportUntracked makes the calls itself.
func (e *Engine) reportUntracked(s *shard, name string, ev Event, d *Decision) {
	s.mu.Lock()
	number := s.nextNumber()
	s.mu.Unlock()
	now := e.now()
	for _, o := range e.observers {
		switch {
		case o.Decided == nil:
		case o.hook == &e.hooks.quick && o.hook.Hanging() == 0:
			// Call the quick Observer in this goroutine, without deep copies.
			ev := copyEvent(ev, nil)
			_ = o.hook.Guard(func() error {
				o.Decided(number, now, ev, d, 0)
				return nil
			})
		default:
			ev := copyEvent(ev, unedited)
			d := d.clone()
			e.runHook(o.hook, name, func() { o.Decided(number, now, ev, d, 0) })
		}
	}
}

// reportEffects adds the callbacks for Effects. The caller sets the argument
// affected if the Effects do not belong to a Decision. The callbacks then
// include Observer.Affected. The shard's mu must be held.
func (e *Engine) reportEffects(en *entry, at time.Time, eff *Effects, affected bool) {
	if eff.isEmpty() {
		return
	}
	name := en.name
	if h := e.cfg.Resumption; h != nil {
		for _, a := range eff.Advice {
			en.addCallback(&e.hooks.resumption, a.Session.ID,
				func() { h.ResumeTimeout(a.Session, a.Timeout, a.Reason) })
		}
	}
	if !affected && e.cfg.Logger == nil {
		return
	}
	effCopy := eff.clone()
	for _, o := range e.observers {
		if affected && o.Affected != nil {
			en.addCallback(o.hook, "", func() { o.Affected(name, at, effCopy) })
		}
	}
	if e.cfg.Logger != nil {
		en.addCallback(&e.hooks.logger, "", func() { e.logEffects(name, effCopy) })
	}
}

// reportRead adds the callbacks for registrations that were read from the
// Store. The shard's mu must be held.
func (e *Engine) reportRead(en *entry, at time.Time) {
	for _, o := range e.observers {
		if o.Read != nil {
			name := en.name
			rs := en.Registrations()
			en.addCallback(o.hook, "", func() { o.Read(name, at, rs) })
		}
	}
}
