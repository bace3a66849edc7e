package hostcall

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/shell/line"
	"github.com/xmpp-push/push/internal/shell/namemap"
)

const (
	// maxPending limits the pending calls of a Queue. Beyond it, a new call
	// displaces the oldest one of its account, unless the account has fewer
	// calls than the average.
	maxPending = 1 << 16
	// maxBarrierWait limits how long a barrier waits for earlier calls, because
	// all accounts wait behind it.
	maxBarrierWait = time.Second
)

// A Queue makes the calls of a function without a result, such as an Observer.
// The calls for one account are made one after another, in the order in which
// they were added. While one of them hangs, the others are left out.
//
// A call can have a key, if it replaces the earlier calls with that key. Such a
// call outlasts a hang, unless a newer one replaces it.
//
// The exported fields must be set before the first use.
type Queue struct {
	Func
	// Context ends the Queue. No call starts after that.
	Context context.Context
	// Limit is the time limit of a call.
	Limit time.Duration
	// Quick lets Wait make the calls in its own goroutine.
	Quick bool
	// Busy is called with 1 when calls for an account become pending. It is
	// called with -1 when they are done, or when one hangs.
	Busy func(delta int)

	mu       sync.Mutex // guards the fields below, and each accountQueue
	accounts namemap.Map[*accountQueue]
	pending  int // the pending calls of all accounts
	// barrier is queuedCall.after for new calls.
	barrier <-chan struct{}
}

// accountQueue exists while an account has pending or running calls.
type accountQueue struct {
	name    string
	pending []queuedCall // oldest first
	running bool         // a goroutine makes the calls
	hangs   bool         // the running call has exceeded its time limit

	// To wait for the calls that are pending now, a waiter copies added, and
	// waits until finished has reached that number.
	added, finished int
	waiters         []waiter
}

type queuedCall struct {
	key   string
	do    func()
	after <-chan struct{} // if not nil, the call waits until it is closed
}

type waiter struct {
	number int
	done   chan struct{}
}

// Add adds a call for an account. It never blocks, so the caller can hold the
// lock that orders the account's events. Start or Wait must follow.
func (q *Queue) Add(account, key string, do func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.add(account, queuedCall{key, do, q.barrier})
}

// AddBarrier adds a call for the account "", and starts it. The call follows
// the pending calls of all accounts, and precedes all later ones. Calls that
// hang hold nobody up. AddBarrier never blocks.
func (q *Queue) AddBarrier(key string, do func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	var earlier []<-chan struct{}
	for _, a := range q.accounts.All() {
		if !a.hangs && a.finished < a.added {
			earlier = append(earlier, q.watch(a))
		}
	}
	ready := make(chan struct{})
	go func() {
		defer close(ready)
		limit := time.After(maxBarrierWait)
		for _, done := range earlier {
			select {
			case <-done:
			case <-limit:
				return
			}
		}
	}()
	q.add("", queuedCall{key, do, ready})
	if a := q.accounts.Get(""); !a.hangs {
		q.barrier = q.watch(a)
	}
}

// add implements Add. q.mu must be held.
func (q *Queue) add(account string, c queuedCall) {
	a := q.accounts.Get(account)
	if a == nil {
		a = &accountQueue{name: account}
		q.accounts.Set(account, a)
		q.Busy(1)
	}
	if a.hangs && c.key == "" {
		q.Skip()
		return
	}
	isFull := q.pending >= maxPending && len(a.pending) >= max(q.pending/q.accounts.Len(), 1)
	if a.hangs || isFull {
		if replaced := q.skipFirst(a, c.key); isFull && !replaced {
			q.skipFirst(a, a.pending[0].key)
		}
	}
	a.pending = append(a.pending, c)
	a.added++
	q.pending++
}

// skipFirst leaves out the oldest pending call with the given key, and reports
// whether there was one. q.mu must be held.
func (q *Queue) skipFirst(a *accountQueue, key string) bool {
	i := slices.IndexFunc(a.pending, func(c queuedCall) bool { return c.key == key })
	if i < 0 {
		return false
	}
	q.remove(a, i)
	q.Skip()
	a.countFinished()
	return true
}

// remove removes a pending call. It moves the older calls, because i is nearly
// always zero. q.mu must be held.
func (q *Queue) remove(a *accountQueue, i int) {
	copy(a.pending[1:], a.pending[:i])
	a.pending[0] = queuedCall{}
	a.pending = a.pending[1:]
	q.pending--
}

// Start makes the pending calls of an account in the background.
func (q *Queue) Start(account string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if a := q.accounts.Get(account); a != nil {
		q.start(a)
	}
}

// start implements Start. q.mu must be held.
func (q *Queue) start(a *accountQueue) {
	if !a.running {
		a.running = true
		go q.run(a, -1)
	}
}

// Wait is like Start, but waits until the pending calls have returned, or until
// one of them hangs. It also returns when ctx ends, or when a phone call waits
// for the [line.Work] of ctx. It reports whether a call of the account hangs.
func (q *Queue) Wait(ctx context.Context, account string) (hangs bool) {
	hurry := line.WorkOf(ctx).CallWaits()
	q.mu.Lock()
	a := q.accounts.Get(account)
	switch {
	case a == nil || a.hangs:
		q.mu.Unlock()
		return a != nil
	case q.Quick && !a.running && q.Hanging() == 0:
		a.running = true
		n := len(a.pending)
		q.mu.Unlock()
		q.run(a, n)
		return false
	}
	done := q.watch(a)
	q.mu.Unlock()
	select {
	case <-done:
	case <-hurry.C():
	case <-ctx.Done():
	case <-q.Context.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return a.hangs
}

// watch starts the pending calls of an account. The result is closed when they
// have returned, or when one of them hangs. q.mu must be held.
func (q *Queue) watch(a *accountQueue) <-chan struct{} {
	q.start(a)
	done := make(chan struct{})
	a.waiters = append(a.waiters, waiter{a.added, done})
	return done
}

// run makes up to n calls of an account, or all of them if n is negative. It
// leaves further calls to a new goroutine.
func (q *Queue) run(a *accountQueue, n int) {
	defer q.retire(a) // also if a call ends the goroutine
	for ; n != 0; n-- {
		c, ok := q.take(a)
		if !ok {
			return
		}
		q.makeCall(a, c)
	}
}

// take removes the oldest pending call of an account.
func (q *Queue) take(a *accountQueue) (c queuedCall, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(a.pending) == 0 {
		return c, false
	}
	c = a.pending[0]
	q.remove(a, 0)
	return c, true
}

// makeCall makes a call or leaves it out.
func (q *Queue) makeCall(a *accountQueue, c queuedCall) {
	defer q.finishCall(a)
	if c.after != nil {
		select {
		case <-c.after:
		case <-q.Context.Done():
		}
	}
	if q.Context.Err() != nil {
		q.Skip()
		return
	}
	var giveUp *line.Signal
	if c.key == "" {
		if q.Barred(a.name) {
			return
		}
		giveUp = &q.down
	}
	call := new(Call)
	overran := watcherFunc(func() { q.overran(a) })
	if q.begin(q.Context, call, a.name, q.Limit, giveUp, overran) != nil {
		return
	}
	_ = call.run(func(context.Context) error {
		c.do()
		return nil
	})
}

// overran is called when the running call of an account hangs.
func (q *Queue) overran(a *accountQueue) {
	// If the function is stuck for all accounts, the reports of the calls that
	// still hang have said so.
	isStuck := q.down.IsSet() && q.Hanging() > q.Line.Slots
	if q.ReportHang != nil && !isStuck {
		q.ReportHang(q.Name, a.name)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	a.hangs = true
	q.Busy(-1)
	for q.skipFirst(a, "") {
	}
	for _, w := range a.waiters {
		close(w.done)
	}
	a.waiters = nil
}

// finishCall records that a call has returned or was left out.
func (q *Queue) finishCall(a *accountQueue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if a.hangs {
		a.hangs = false
		q.Busy(1)
	}
	a.countFinished()
}

// countFinished counts a call as finished, and wakes the waiters for which it
// was the last one. The Queue's mu must be held.
func (a *accountQueue) countFinished() {
	a.finished++
	for len(a.waiters) > 0 && a.waiters[0].number <= a.finished {
		close(a.waiters[0].done)
		a.waiters = a.waiters[1:]
	}
}

// retire is called when a goroutine makes no more calls for an account.
func (q *Queue) retire(a *accountQueue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	a.running = false
	if len(a.pending) > 0 {
		q.start(a)
		return
	}
	for _, w := range a.waiters { // they came after the last call
		close(w.done)
	}
	q.accounts.Delete(a.name)
	q.Busy(-1)
}

// Len returns the number of accounts with pending or running calls.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.accounts.Len()
}
