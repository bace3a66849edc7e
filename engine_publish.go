package push

import (
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/names"
)

// This file contains the queue of each push service.
//
// A notification reaches the push service in these steps:
//
//  1. dispatch adds the registration to the serviceQueue of its push service.
//  2. takeAdmitted removes it from the queue when the push service has a free
//     slot. The number of slots limits the publishes in flight.
//  3. takeNotification takes the notification from the account.
//  4. send calls the Publisher, which waits for the reply.
//  5. recordReply passes the result to the account.
//
// Steps 3 to 5 are called an attempt. The method runAttempts makes them. It
// runs in several goroutines, so that attempts do not wait for each other.
//
// Some hosts have hooks for publishes (UnreadCounter, SubscriptionCounter,
// Vetoer). They are called after step 3. They can be slow, so the attempt
// releases its slot while they run, and waits for a new slot afterwards. When
// it has one, stillWanted checks whether the notification may still be sent.
//
// If the Publisher has not returned soon after Policy.ReplyTimeout, the attempt
// loses its slot, so that other attempts can start. The registration is not
// notified again until the Publisher returns, because the notification may have
// been sent. When maxHung attempts have lost their slots, the Engine sends
// nothing more to this push service until the Publisher returns for one of
// them.
//
// Notifications of phone calls (audio or video) are urgent. They have a
// separate queue and additional slots.
//
// While a push service is broken or recovers, it has few slots. The attempts of
// one account then count as one, so that they cannot take all of them.
//
// Some push services hold their reply back if they have notified the device a
// moment ago: fpush for up to 20 seconds, and mod_push_appserver for 5. Such
// further notifications would fill all slots. So they wait until no other
// notification does, and cannot use the last quarter of the slots.

// serviceQueue contains everything that waits for one push service, and the
// attempts in flight.
type serviceQueue struct {
	name    string
	mu      sync.Mutex // guards the fields below
	service *Service   // grants the slots

	// ready contains the registrations that may have a notification to send.
	// The elements before the index head have been removed. There can be
	// registrations that have nothing to send any more. They are removed when
	// it is their turn, or by the method compact.
	ready     []ref
	head      int
	compactAt int // the length of ready at which compact is called

	// further contains the registrations that were notified within
	// furtherWithin, except for retries. takeAdmitted moves them to ready.
	further []ref

	// phoneCalls contains the attempts that announce a phone call or its end,
	// and wait for a slot.
	phoneCalls []*attempt
	// prepared contains the attempts that wait for a slot after the host's
	// hooks have returned. They get slots before the registrations in ready.
	prepared []*attempt
	// preempted contains registrations whose current attempt must not be sent,
	// because a more urgent notification replaces it.
	preempted map[ref]struct{}

	// inHooks is the number of attempts for which the host's hooks are running.
	// takeAdmitted limits it.
	inHooks int
	// inSlowHooks is the number of attempts whose hooks have been running for
	// longer than slowHooksAfter. These attempts do not count in inHooks.
	inSlowHooks int

	// sent is the head of the list of attempts in flight, ordered by deadline.
	sent attempt
	// hung contains the attempts that have lost their slots because the
	// Publisher has not returned.
	hung map[ref]*attempt

	retryTimer       *time.Timer // fires when a broken service may be tried again
	deadlineTimer    *time.Timer // fires at the earliest deadline of an attempt
	deadlineTimerSet bool

	// accepted is when the latest successful attempt started, or zero.
	accepted instant
	// keepUntil delays the removal of the queue while the service answers with
	// errors of type wait, because noteFailure needs the field accepted.
	keepUntil time.Time

	idleSince time.Time // when the queue last became idle
	removed   bool      // the queue was removed from serviceQueues
}

// ref identifies a registration.
type ref struct {
	account string
	key     Key
}

// serviceQueues contains the serviceQueue of each push service by name.
type serviceQueues struct {
	mu      sync.RWMutex
	byName  names.Map[*serviceQueue]
	sweeper *time.Timer // calls sweep, which removes unused queues
}

const (
	// maxHung limits serviceQueue.hung.
	maxHung = 64
	// maxPhoneCalls limits serviceQueue.phoneCalls. Further calls wait with the
	// other notifications.
	maxPhoneCalls = 1024
	// slowHooksAfter is the time after which the host's hooks for an attempt
	// count as slow. See serviceQueue.inSlowHooks.
	slowHooksAfter = 50 * time.Millisecond
	// removeQueueAfter is how long an unused serviceQueue is kept.
	removeQueueAfter = 10 * time.Minute
	// minCompactAt is the minimum of serviceQueue.compactAt.
	minCompactAt = 1024
	// furtherWithin is the time after a publish in which the next one for the
	// device waits in serviceQueue.further. With fpush, both can be held back.
	furtherWithin = 3 * fpushInterval
)

// serviceQueue returns the serviceQueue of a push service, and creates it if
// necessary.
func (e *Engine) serviceQueue(name string) *serviceQueue {
	qs := &e.queues
	qs.mu.RLock()
	q := qs.byName.Get(name)
	qs.mu.RUnlock()
	if q != nil {
		return q
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if q = qs.byName.Get(name); q != nil {
		return q
	}
	q = &serviceQueue{
		name:      name,
		service:   NewService(e.policy),
		compactAt: minCompactAt,
		idleSince: e.now(),
	}
	q.sent.next = &q.sent
	q.sent.prev = &q.sent
	qs.byName.Set(name, q)
	if qs.byName.Len() == 1 {
		qs.sweeper = time.AfterFunc(removeQueueAfter, e.sweep)
	}
	return q
}

// sweep removes the serviceQueues that have not been used for removeQueueAfter.
// If there are any others, it schedules its next call.
func (e *Engine) sweep() {
	qs := &e.queues
	now := e.now()
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if e.closed.Load() {
		return
	}
	for name, q := range qs.byName.All() {
		q.mu.Lock()
		if q.idle() && now.Sub(q.idleSince) >= removeQueueAfter && now.After(q.keepUntil) {
			q.removed = true
			qs.byName.Delete(name)
		}
		q.mu.Unlock()
	}
	if qs.byName.Len() > 0 {
		qs.sweeper.Reset(removeQueueAfter)
	}
}

// idle reports whether the queue is empty and there are no attempts. q.mu must
// be held.
func (q *serviceQueue) idle() bool {
	waiting := q.readyLen() + len(q.further) + len(q.phoneCalls)
	return waiting == 0 && q.started() == 0 && len(q.hung) == 0
}

// readyLen returns the number of registrations in q.ready. q.mu must be held.
func (q *serviceQueue) readyLen() int { return len(q.ready) - q.head }

// started returns the number of attempts that have a slot, are calling the
// host's hooks, or have called them. q.mu must be held.
func (q *serviceQueue) started() int {
	return q.service.inFlight + q.inHooks + q.inSlowHooks + len(q.prepared)
}

// repeats returns how many attempts in q.sent are not the first of their
// account. It returns 0 unless the service is limited. See Service.AdmitFairly.
// q.mu must be held.
func (q *serviceQueue) repeats() int {
	if !q.service.isLimited() {
		return 0
	}
	attempts := 0
	accounts := make(map[string]bool)
	for a := q.sent.next; a != &q.sent; a = a.next {
		attempts++
		accounts[a.account] = true
	}
	return attempts - len(accounts)
}

// takeReady removes the first registration from q.ready. q.mu must be held.
func (q *serviceQueue) takeReady() ref {
	r := q.ready[q.head]
	q.head++
	if q.head <= len(q.ready)/2 {
		return r
	}
	left := q.ready[q.head:]
	if cap(q.ready) > max(minCompactAt, 4*len(left)) { // free the memory of a burst
		q.ready = append([]ref(nil), left...)
	} else {
		q.ready = slices.Delete(q.ready, 0, q.head)
	}
	q.head = 0
	return r
}

// promoteFurther moves a registration from q.further to q.ready if no other one
// waits, and more than a quarter of the slots are free. q.mu must be held.
func (q *serviceQueue) promoteFurther() {
	if len(q.further) == 0 || q.readyLen() > 0 {
		return
	}
	limit := q.service.limit()
	reserved := (limit + 2) / 4
	if limit == 2 && q.service.isLimited() {
		reserved = 0 // otherwise one silent account would hold q.further back
	}
	if q.started()-q.repeats() < limit-reserved {
		q.ready = append(q.ready, takeFirst(&q.further))
	}
}

// takeFirst removes the first element from a list and returns it.
func takeFirst[T any](list *[]T) T {
	first := (*list)[0]
	clear((*list)[:1])
	*list = (*list)[1:]
	if len(*list) == 0 {
		*list = nil // frees the array
	}
	return first
}

// dispatch adds registrations of an account to the queues of their push
// services, and starts the attempts that have a free slot. The caller must not
// hold a mutex, and must have called e.ops.add.
func (e *Engine) dispatch(account string, keys []Key) {
	for _, k := range keys {
		for {
			q := e.serviceQueue(k.Service)
			q.mu.Lock()
			if q.removed { // by sweep, after the call of serviceQueue
				q.mu.Unlock()
				continue
			}
			e.enqueue(q, ref{account, k})
			e.startAdmitted(q)
			q.mu.Unlock()
			break
		}
	}
}

// enqueue adds a registration to a queue. If the current attempt for the
// registration is less urgent than the new notification, enqueue calls preempt
// instead. q.mu must be held.
func (e *Engine) enqueue(q *serviceQueue, r ref) {
	// The urgency does not matter if the notification can be sent at once.
	if !q.idle() || q.service.Broken() {
		switch u := e.urgency(r); {
		case u.preempts:
			e.preempt(q, r)
			return
		case u.phoneCall && len(q.phoneCalls) < maxPhoneCalls:
			q.phoneCalls = append(q.phoneCalls, &attempt{ref: r, phoneCall: true})
			return
		case u.further && !u.phoneCall:
			q.further = append(q.further, r)
			return
		}
	}
	q.ready = append(q.ready, r)
	if q.readyLen() > q.compactAt {
		e.compact(q)
	}
}

// urgency describes the waiting notification of a registration.
type urgency struct {
	queued    bool // it waits for its push service
	phoneCall bool // it announces a phone call or its end
	preempts  bool // it must be sent without waiting for the end of the current attempt
	further   bool // it belongs in serviceQueue.further
}

// urgency returns the zero urgency if the registration is not in memory.
func (e *Engine) urgency(r ref) urgency {
	s := e.shard(r.account)
	s.mu.Lock()
	defer s.mu.Unlock()
	en := s.accounts.Get(r.account)
	if en == nil {
		return urgency{}
	}
	reg := en.find(r.key)
	if reg == nil {
		return urgency{}
	}
	p := &reg.pace
	return urgency{
		queued:    p.state == paceQueued,
		phoneCall: p.pressing(),
		preempts:  p.state == paceOvertaken,
		further:   p.tries == 0 && e.now().Sub(p.lastPublish.time()) < furtherWithin,
	}
}

// preempt cancels the current attempt for a registration, even if the
// notification has already been sent. When the attempt has ended, the more
// urgent notification is sent. q.mu must be held.
func (e *Engine) preempt(q *serviceQueue, r ref) {
	if q.hung[r] != nil { // the context of the attempt has already ended
		return
	}
	for a := q.sent.next; a != &q.sent; a = a.next {
		if a.ref == r {
			a.canceled = true
			a.ctx.End()
			return
		}
	}
	isCurrent := func(a *attempt) bool { return a.ref == r && !a.started.IsZero() }
	for _, list := range []*[]*attempt{&q.phoneCalls, &q.prepared} {
		if i := slices.IndexFunc(*list, isCurrent); i >= 0 {
			a := (*list)[i]
			*list = slices.Delete(*list, i, i+1)
			e.recordNoReply(a)
			return
		}
	}
	if q.preempted == nil {
		q.preempted = make(map[ref]struct{})
	}
	q.preempted[r] = struct{}{}
}

// isPreempted reports whether the current attempt for a registration must not
// be sent, because preempt was called. q.mu must be held.
func (e *Engine) isPreempted(q *serviceQueue, r ref) bool {
	if _, ok := q.preempted[r]; !ok {
		return false
	}
	delete(q.preempted, r)
	return e.urgency(r).preempts // false if preempt was called for an earlier attempt
}

// compact removes from q.ready the duplicates, and the registrations that have
// nothing to send. Otherwise, while a push service does not reply, a client
// could fill the queue by enabling and disabling push in a loop. q.mu must be
// held.
func (e *Engine) compact(q *serviceQueue) {
	seen := make(map[ref]struct{}, q.readyLen())
	left := q.ready[:0]
	for _, r := range q.ready[q.head:] {
		if _, twice := seen[r]; !twice && e.urgency(r).queued {
			seen[r] = struct{}{}
			left = append(left, r)
		}
	}
	clear(q.ready[len(left):])
	q.ready = left
	q.head = 0
	q.compactAt = max(minCompactAt, 2*len(left))
}

// startAdmitted starts attempts until the push service has no free slots. q.mu
// must be held, and the caller must have called e.ops.add.
func (e *Engine) startAdmitted(q *serviceQueue) {
	for a := e.takeAdmitted(q); a != nil; a = e.takeAdmitted(q) {
		e.ops.add()
		go e.runAttempts(q, a)
	}
}

// takeAdmitted takes the next attempt from the queue if the push service has a
// free slot, and otherwise returns nil. q.mu must be held.
func (e *Engine) takeAdmitted(q *serviceQueue) *attempt {
	stopped := len(q.hung) >= maxHung || e.sendingStopped.Load()
	if len(q.phoneCalls) > 0 && !stopped && q.service.AdmitCall() {
		return takeFirst(&q.phoneCalls)
	}
	q.promoteFurther()
	if stopped || q.readyLen() == 0 && len(q.prepared) == 0 {
		if q.idle() {
			q.idleSince = e.now()
		}
		return nil
	}
	if len(q.prepared) == 0 && q.inHooks >= q.service.limit() {
		return nil
	}
	if !e.admit(q) {
		return nil
	}
	if len(q.prepared) > 0 {
		return takeFirst(&q.prepared)
	}
	return &attempt{ref: q.takeReady()}
}

// admit takes a slot of the push service, and reports whether one was free. If
// the service is broken, admit sets the timer for the next try. q.mu must be
// held.
func (e *Engine) admit(q *serviceQueue) bool {
	var now time.Time // it is only needed if the service is broken
	if q.service.Broken() {
		now = e.now()
	}
	ok, at := q.service.AdmitFairly(now, q.repeats())
	if !at.IsZero() {
		setTimer(&q.retryTimer, at.Sub(now), func() { e.lockAndStartAdmitted(q) })
	}
	return ok
}

// lockAndStartAdmitted locks q.mu and calls startAdmitted.
func (e *Engine) lockAndStartAdmitted(q *serviceQueue) {
	if e.closed.Load() {
		return
	}
	e.ops.add()
	q.mu.Lock()
	e.startAdmitted(q)
	q.mu.Unlock()
	e.ops.done()
}

// retryNow sends the next notification to a broken service now, without waiting
// for the scheduled time.
func (e *Engine) retryNow(q *serviceQueue) {
	q.mu.Lock()
	q.service.endPause()
	q.mu.Unlock()
	e.lockAndStartAdmitted(q)
}
