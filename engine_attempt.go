package push

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/words"
)

// This file makes one attempt to publish: steps 3 to 5 of the list in
// engine_publish.go.

// attempt is one try to send a notification. The attempt's goroutine uses most
// fields without a mutex. The serviceQueue's mu guards next, prev, and the last
// group of fields.
type attempt struct {
	next, prev *attempt // neighbours in the list serviceQueue.sent
	ref

	// The Publisher receives n and ctx. It may modify n and keep both.
	n   Notification
	ctx hostcall.Context
	// Copies of fields of n, which the Publisher cannot modify.
	class      Class
	count, try int32
	observed   *Notification // a copy of n for Observers, or nil

	started   time.Time
	expires   time.Time // when the last stanza of the notification expires
	phoneCall bool      // the notification announces a phone call or its end
	step      step      // the next step
	accepted  instant   // serviceQueue.accepted at the end of the attempt

	lostSlot  bool // the Publisher has not returned before the deadline
	abandoned bool // the Publisher has not returned before the notification expired
	canceled  bool // the notification is not wanted any more; a missing reply is no failure
	requeue   bool // the registration must be queued again when the Publisher returns
	deadline  time.Time
	// hookCounter points to serviceQueue.inHooks or inSlowHooks while the
	// host's hooks are running. Otherwise it is nil.
	hookCounter    *int
	slowHooksTimer *time.Timer // calls hooksAreSlow
}

// linkBefore inserts a into the list of the attempt next, in front of it.
func (a *attempt) linkBefore(next *attempt) {
	a.prev = next.prev
	a.next = next
	a.prev.next = a
	a.next.prev = a
}

// unlink removes a from its list.
func (a *attempt) unlink() {
	a.prev.next = a.next
	a.next.prev = a.prev
	a.prev = nil
	a.next = nil
}

// start records that the attempt has taken the notification n from its account.
func (a *attempt) start(n *Notification, now, expires time.Time) {
	a.n = *n
	a.class = n.Class
	a.count = int32(n.Count)
	a.try = int32(n.Try)
	a.started = now
	a.expires = expires
}

// step is a step of an attempt.
type step uint8

const (
	stepBegin  step = iota // take the notification from the account
	stepHooks              // call the host's hooks
	stepCheck              // check whether the notification may still be sent
	stepSend               // call the Publisher
	stepRefuse             // record that the account may not call the Publisher
	stepFinish             // record that the notification was not sent
	stepNext               // continue with another attempt
)

// runAttempts makes the attempt a, beginning with the step a.step. When it has
// ended, runAttempts makes further attempts, until no notification waits or no
// slot is free. After each step, it finishes the callbacks that report the
// step.
func (e *Engine) runAttempts(q *serviceQueue, a *attempt) {
	defer func() {
		if a != nil { // the host called runtime.Goexit
			go e.runAttempts(q, a)
		}
	}()
	for a != nil {
		var callbacks callbackRun
		switch a.step {
		case stepBegin:
			callbacks = e.beginAttempt(q, a)
		case stepHooks:
			a, callbacks = e.prepareAttempt(q, a)
		case stepCheck:
			wanted := e.stillWanted(a)
			q.mu.Lock()
			e.addSent(q, a, e.now(), !wanted)
			q.mu.Unlock()
		case stepSend:
			a.step = stepFinish
			callbacks = e.finishAttempt(q, a, e.send(a))
		case stepRefuse:
			callbacks = e.finishAttempt(q, a, replyTooManyHung)
		case stepFinish:
			callbacks = e.finishAttempt(q, a, Reply{Missing: true})
		case stepNext:
			a = e.nextAttempt(q)
		}
		e.finishCallbacks(callbacks)
	}
	e.ops.done()
}

// beginAttempt takes the waiting notification of a registration from its
// account. If the host has hooks for publishes, beginAttempt also releases the
// slot, because the hooks are called without one.
func (e *Engine) beginAttempt(q *serviceQueue, a *attempt) (callbacks callbackRun) {
	ok := false
	if !e.waitsForHung(q, a.ref) {
		callbacks, ok = e.takeNotification(a)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case !ok:
		q.service.Cancel()
		a.step = stepNext
	case e.cfg.Unread != nil || e.cfg.Subscriptions != nil || e.cfg.Veto != nil:
		q.service.Cancel()
		q.inHooks++
		a.hookCounter = &q.inHooks
		a.step = stepHooks
		a.slowHooksTimer = time.AfterFunc(slowHooksAfter, func() { e.hooksAreSlow(q, a) })
		e.startAdmitted(q)
	default:
		e.addSent(q, a, a.started, false)
	}
	return callbacks
}

// addSent adds an attempt to q.sent, and decides whether the next step sends
// the notification. The caller sets canceled if the notification must not be
// sent. q.mu must be held.
func (e *Engine) addSent(q *serviceQueue, a *attempt, now time.Time, canceled bool) {
	if slices.ContainsFunc(e.observers, func(o *observer) bool { return o.Replied != nil }) {
		a.observed = new(a.n)
	}
	a.ctx.Parent = e.sendCtx
	a.ctx.Until = now.Add(e.policy.ReplyTimeout)
	a.deadline = a.ctx.Until.Add(hostcall.Grace)
	a.linkBefore(&q.sent)
	if !q.deadlineTimerSet {
		e.setDeadlineTimer(q)
	}
	if q.service.isLimited() { // the attempt may be among q.repeats
		e.startAdmitted(q)
	}
	switch {
	case e.isPreempted(q, a.ref) || canceled:
		a.canceled = true
		a.step = stepFinish
	case q.hasTooManyHung(a.account):
		a.step = stepRefuse
	default:
		a.step = stepSend
	}
}

// replyTooManyHung is the reply to an attempt for which hasTooManyHung is true.
var replyTooManyHung = Reply{
	Missing: true,
	Failure: ErrUnsendable,
	Detail:  "cannot be sent: too many calls of the Publisher for this account have not returned",
}

// hasTooManyHung reports whether the account has used up its part of q.hung.
// Policy.share does not ensure that, because the account no longer knows of an
// abandoned attempt. q.mu must be held.
func (q *serviceQueue) hasTooManyHung(account string) bool {
	n := 0
	for r := range q.hung {
		if r.account == account {
			n++
		}
	}
	return n >= maxShare
}

// send calls the Publisher and returns the reply.
func (e *Engine) send(a *attempt) (reply Reply) {
	err := e.hooks.publisher.Guard(func() error {
		sent := a.n // the Publisher may keep and modify a.n
		reply = sent.ReplyOf(e.cfg.Publisher.Publish(&a.ctx, &a.n))
		return nil
	})
	if err != nil {
		reply = Reply{Missing: true, Detail: words.Cut(err.Error(), maxDetail)}
	}
	if reply.Missing && a.ctx.Err() == nil {
		e.sendFailed.Store(true)
	} else {
		e.sendWorked.Store(true)
	}
	return reply
}

// waitsForHung reports whether an earlier attempt for the registration is in
// q.hung. If so, the registration is added to the queue again when that attempt
// ends.
func (e *Engine) waitsForHung(q *serviceQueue, r ref) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	a := q.hung[r]
	if a != nil {
		a.requeue = true
	}
	return a != nil
}

// nextAttempt takes the next attempt from the queue for the current goroutine.
// It returns nil if no notification waits or no slot is free. If there are
// further free slots, it starts goroutines for them.
func (e *Engine) nextAttempt(q *serviceQueue) *attempt {
	q.mu.Lock()
	defer q.mu.Unlock()
	a := e.takeAdmitted(q)
	if a != nil {
		e.startAdmitted(q)
	}
	return a
}

// finishAttempt ends an attempt that is in q.sent or q.hung. It releases the
// slot and passes the reply to the account.
func (e *Engine) finishAttempt(q *serviceQueue, a *attempt, reply Reply) (callbacks callbackRun) {
	a.ctx.End()
	a.step = stepNext
	q.mu.Lock()
	if a.lostSlot {
		e.ops.add() // because expireAttempts has already called done for this attempt
		e.hooks.publisher.Returned(a.account)
		delete(q.hung, a.ref)
		if a.requeue {
			q.ready = append(q.ready, a.ref)
		}
	} else {
		a.unlink()
		e.releaseSlot(q, a, reply)
	}
	if reply.OK() {
		q.accepted = max(q.accepted, toInstant(a.started))
	} else if reply.Type == "wait" {
		q.keepUntil = a.started.Add(deviceProblemAfter)
	}
	a.accepted = q.accepted
	q.mu.Unlock()
	if a.abandoned { // expireAttempts has recorded the result
		return callbackRun{}
	}
	return e.recordReply(a, reply)
}

// releaseSlot passes the reply to an attempt to q.service. q.mu must be held.
func (e *Engine) releaseSlot(q *serviceQueue, a *attempt, reply Reply) {
	switch {
	case a.canceled && reply.Missing:
		q.service.Cancel()
	case reply.OK():
		q.service.reached() // as End does, but without reading the clock
	default:
		q.service.End(a.account, reply, e.now())
	}
}

// setDeadlineTimer sets q.deadlineTimer to the time at which expireAttempts
// must do something next. q.mu must be held.
func (e *Engine) setDeadlineTimer(q *serviceQueue) {
	var next time.Time
	if a := q.sent.next; a != &q.sent {
		next = a.deadline
	}
	for _, a := range q.hung {
		if !a.abandoned {
			next = earlier(next, a.expires)
		}
	}
	q.deadlineTimerSet = !next.IsZero() && !e.closed.Load()
	if q.deadlineTimerSet {
		setTimer(&q.deadlineTimer, next.Sub(e.now()), func() { e.expireAttempts(q) })
	}
}

// expireAttempts moves attempts that are past their deadline to q.hung, where
// they have no slot. If the notification of an attempt in q.hung has expired,
// expireAttempts abandons the attempt, and the account records that the publish
// has failed.
func (e *Engine) expireAttempts(q *serviceQueue) {
	e.ops.add()
	defer e.ops.done()
	now := e.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	for a := q.sent.next; a != &q.sent && !now.Before(a.deadline); a = q.sent.next {
		a.unlink()
		a.lostSlot = true
		if q.hung == nil {
			q.hung = make(map[ref]*attempt)
		}
		q.hung[a.ref] = a
		e.hooks.publisher.Overran(a.account)
		q.service.End(a.account, Reply{Missing: true}, now)
		e.ops.done() // so that Close does not wait for the Publisher
	}
	for _, a := range q.hung {
		if !a.abandoned && !now.Before(a.expires) {
			a.abandoned = true
			e.recordNoReply(a)
		}
	}
	e.setDeadlineTimer(q)
	e.startAdmitted(q)
}

// takeNotification removes the waiting notification of a registration from its
// account, and stores it in the attempt a. It returns false if no notification
// is waiting.
func (e *Engine) takeNotification(a *attempt) (callbacks callbackRun, ok bool) {
	s := e.shard(a.account)
	s.mu.Lock()
	defer s.mu.Unlock()
	en := s.accounts.Get(a.account)
	if en == nil {
		return callbacks, false
	}
	now := e.now()
	var eff Effects
	a.phoneCall = a.phoneCall || en.Pressing(a.key)
	n, ok := en.Begin(a.key, now, &eff)
	e.reportEffects(en, now, &eff, true)
	for _, o := range e.observers {
		if ok && o.Sent != nil {
			sent := n
			en.addCallback(o.hook, "", func() { o.Sent(now, &sent) })
		}
	}
	callbacks = e.reserveCallbacks(s, en, now, false)
	if !ok {
		s.reschedule(e, en, now)
		return callbacks, false
	}
	a.start(&n, now, lastExpiry(en.find(a.key).pace.flight, e.policy))
	return callbacks, true
}

// hooksAreSlow is called when the hooks for an attempt have been running for
// slowHooksAfter. It moves the attempt from q.inHooks to q.inSlowHooks, so that
// other attempts can start.
func (e *Engine) hooksAreSlow(q *serviceQueue, a *attempt) {
	e.ops.add()
	defer e.ops.done()
	q.mu.Lock()
	defer q.mu.Unlock()
	if a.hookCounter != nil {
		*a.hookCounter--
		a.hookCounter = &q.inSlowHooks
		*a.hookCounter++
		e.startAdmitted(q)
	}
}

// prepareAttempt calls the host's hooks for an attempt. Then it adds the
// attempt to q.prepared or q.phoneCalls, where it waits for a new slot.
// Meanwhile the current goroutine can make another attempt, which
// prepareAttempt returns. The result is nil if there is none.
//
// If the notification must not be sent, the attempt ends. Then next is a
// itself, with the step stepNext.
func (e *Engine) prepareAttempt(q *serviceQueue, a *attempt) (next *attempt, run callbackRun) {
	reply := e.callPublishHooks(a)
	a.slowHooksTimer.Stop()
	q.mu.Lock()
	*a.hookCounter--
	a.hookCounter = nil
	reply.Missing = e.isPreempted(q, a.ref)
	if !reply.OK() {
		q.mu.Unlock()
		a.step = stepNext
		return a, e.recordReply(a, reply)
	}
	a.step = stepCheck
	if a.phoneCall {
		q.phoneCalls = append(q.phoneCalls, a)
	} else {
		q.prepared = append(q.prepared, a)
	}
	q.mu.Unlock()
	return e.nextAttempt(q), callbackRun{}
}

// callPublishHooks calls the host's hooks for a publish and stores their
// answers in a.n. If the host vetoes or delays the notification, the result
// says so. Otherwise callPublishHooks returns the zero Reply.
func (e *Engine) callPublishHooks(a *attempt) Reply {
	if u := e.cfg.Unread; u != nil {
		n, err := callHook(e.ctx, e, &e.hooks.unread, a.account,
			func(ctx context.Context) (int, error) { return u.Unread(ctx, a.account) })
		if err == nil {
			a.n.Unread = max(n, 0)
		} else {
			e.warn("push: UnreadCounter failed", a.account, err)
		}
	}
	if c := e.cfg.Subscriptions; c != nil {
		n, err := callHook(e.ctx, e, &e.hooks.subscriptions, a.account,
			func(ctx context.Context) (int, error) {
				return c.PendingSubscriptions(ctx, a.account)
			})
		if err == nil {
			a.n.Pending = max(n, 0)
		} else {
			e.warn("push: SubscriptionCounter failed", a.account, err)
		}
	}
	if e.cfg.Veto != nil {
		return e.vetoPublish(a)
	}
	return Reply{}
}

// vetoPublish implements callPublishHooks for Vetoer.VetoPublish.
func (e *Engine) vetoPublish(a *attempt) Reply {
	n := a.n // a hanging call may modify n later
	veto, err := callHook(e.ctx, e, &e.hooks.vetoPublish, a.account,
		func(ctx context.Context) (vetoedPublish, error) {
			reason := e.cfg.Veto.VetoPublish(ctx, &n)
			return vetoedPublish{n, reason}, nil
		})
	if err != nil {
		e.warn("push: Vetoer.VetoPublish failed", a.account, err)
		return Reply{}
	}
	a.applyChanges(veto.n)
	if veto.reason != "" {
		return Reply{Vetoed: veto.reason}
	}
	// Without a Keeper, Close would lose a delayed notification. So the host
	// cannot delay notifications during Close.
	mayDelay := !e.closing.Load() || e.keeper != nil
	if mayDelay && veto.n.NotBefore.After(e.now()) {
		return Reply{Vetoed: "not now", NotBefore: veto.n.NotBefore}
	}
	return Reply{}
}

// vetoedPublish is the answer of Vetoer.VetoPublish.
type vetoedPublish struct {
	n      Notification // as the host has changed it
	reason string
}

// applyChanges replaces a.n by the notification that the host has changed. It
// ignores changes that the host must not make.
func (a *attempt) applyChanges(changed Notification) {
	changed.Account = a.account
	changed.Key = a.key
	changed.Events = a.n.Events
	changed.Try = a.n.Try
	changed.NotBefore = time.Time{}
	a.n = changed
}

// stillWanted reports whether the notification of an attempt may still be sent.
// It is called when the attempt has got a new slot after the host's hooks. The
// attempt may have waited for hours. Meanwhile the registration may have been
// removed or disabled (rule R12), and the notification may have expired.
func (e *Engine) stillWanted(a *attempt) bool {
	s := e.shard(a.account)
	s.mu.Lock()
	defer s.mu.Unlock()
	en := s.accounts.Get(a.account)
	if en == nil || en.isRemovedInFlight(a.key) {
		return false
	}
	r := en.find(a.key)
	if r == nil {
		return false
	}
	if end := firstExpiry(r.pace.flight, e.policy); !end.IsZero() && !e.now().Before(end) {
		return false
	}
	// If the registration was already disabled when the attempt started, the
	// attempt is a retry (Policy.RetryDisabled).
	isRetry := e.policy.RetryDisabled > 0 && r.Health.Disabled.Before(a.started)
	return !r.Health.isOff() || isRetry
}

// recordNoReply calls recordReply in a new goroutine, for an attempt without a
// reply.
func (e *Engine) recordNoReply(a *attempt) {
	e.ops.add()
	go func() {
		defer e.ops.done() // also if a quick Observer calls runtime.Goexit
		e.finishCallbacks(e.recordReply(a, Reply{Missing: true}))
	}()
}

// recordReply passes the result of an attempt to the account. Then it
// dispatches the registrations that can now be notified.
func (e *Engine) recordReply(a *attempt, reply Reply) (callbacks callbackRun) {
	if e.strict != nil {
		e.strict.recordReply(reply)
	}
	s := e.shard(a.account)
	s.mu.Lock()
	en := s.accounts.Get(a.account)
	if en == nil {
		s.mu.Unlock()
		return callbacks
	}
	now := e.now()
	var eff Effects
	var buf [4]Key
	if a.abandoned {
		en.cancelRetries(a.key, ReasonTooOld)
	}
	res := en.End(a.key, reply, now, &eff)
	res.DeviceProblem = en.find(a.key).noteFailure(reply, a.accepted, now)
	if res.Store {
		e.queueUpdate(s, en, a.key, res.Update)
	}
	keys := en.Due(now, buf[:0], &eff)
	if e.reportsEffects {
		e.reportReplied(en, a, reply, res, now)
		e.reportEffects(en, now, &eff, true)
	}
	callbacks = e.reserveCallbacks(s, en, now, false)
	e.unlockAndDispatch(s, en, now, keys)
	return callbacks
}
