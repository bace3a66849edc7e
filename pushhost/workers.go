package pushhost

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file gives goroutines to the accounts that have steps, and slows down a
// server that adds steps faster than they run.
//
// A server can send a message to a million accounts in some seconds. A
// goroutine for each of them would need many gigabytes. So the number of
// goroutines, called workers, is limited, and further accounts wait in line.
//
// But a worker can also be stuck for seconds, in a hook or in a cluster that
// does not answer. That must not hold up other accounts. So while accounts
// wait, a new round begins regularly, in which the earlier workers do not
// count. When such a worker has finished its account, it ends, unless the new
// round has room for it.

const (
	// maxWorkers limits the workers of a round.
	maxWorkers = 256
	// maxAllWorkers limits the workers of all rounds. It is reached if the
	// processor is overloaded, and then more workers would only make it worse.
	maxAllWorkers = 2048
	// maxClusterWorkers is that limit for a cluster. Each event for a part that
	// does not answer occupies a worker for eventTimeout.
	maxClusterWorkers = 1 << 16
	// roundTime is the time after which a new round begins.
	roundTime = 100 * time.Millisecond
	// maxWaiting is the number of waiting accounts at which Message and Offline
	// begin to wait.
	maxWaiting = 1024
	// maxThrottle limits the wait of one call.
	maxThrottle = 100 * time.Millisecond
)

// workers contains the workers of a Host, and the accounts that wait for one.
type workers struct {
	limit     int // maxAllWorkers or maxClusterWorkers
	brake     *brake
	isCrowded atomic.Bool // set while maxWaiting accounts wait

	mu       sync.Mutex      // guards the fields below
	waiting  []*accountState // oldest first
	round    int             // the number of the current round
	running  int             // the workers of the current round
	all      int             // the workers of all rounds
	timerSet bool            // a timer will call nextRound
}

// init must be called first. The argument isLocal is set unless the Engine is
// the node of a cluster.
func (w *workers) init(isLocal bool) {
	w.brake = newBrake()
	w.limit = maxClusterWorkers
	if isLocal {
		w.limit = maxAllWorkers
	}
}

// add makes a worker run the steps of an account.
func (w *workers) add(a *accountState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasRoom() { // then no account waits
		w.start(a)
		return
	}
	w.waiting = append(w.waiting, a)
	w.isCrowded.Store(len(w.waiting) >= maxWaiting)
	if !w.timerSet {
		w.timerSet = true
		time.AfterFunc(roundTime, w.nextRound)
	}
}

// nextRound begins a new round if accounts wait.
func (w *workers) nextRound() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.waiting) == 0 {
		w.timerSet = false
		return
	}
	w.round++
	w.running = 0
	for len(w.waiting) > 0 && w.hasRoom() {
		w.start(w.takeWaiting())
	}
	time.AfterFunc(roundTime, w.nextRound)
}

// hasRoom reports whether a further worker may start. w.mu must be held.
func (w *workers) hasRoom() bool { return w.running < maxWorkers && w.all < w.limit }

// start starts a worker for an account. w.mu must be held.
func (w *workers) start(a *accountState) {
	w.running++
	w.all++
	go w.work(a, w.round)
}

// takeWaiting removes the oldest waiting account. w.mu must be held.
func (w *workers) takeWaiting() *accountState {
	a := w.waiting[0]
	w.waiting[0] = nil
	w.waiting = w.waiting[1:]
	if len(w.waiting) == 0 {
		w.waiting = nil // a burst must not keep its memory
	}
	w.isCrowded.Store(len(w.waiting) >= maxWaiting)
	return a
}

// work is a worker of the given round. It runs the steps of a, and then those
// of waiting accounts.
func (w *workers) work(a *accountState, round int) {
	hostcall.GrowStack()
	defer func() {
		if a != nil { // the server's code has called runtime.Goexit
			go w.work(a, round)
		}
	}()
	for a != nil {
		a.runSteps()
		w.brake.release()
		a, round = w.next(round)
	}
}

// next returns the next account for a worker of the given round, and the
// current round. If the account is nil, the worker must end.
func (w *workers) next(round int) (*accountState, int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if round == w.round {
		w.running--
	}
	if len(w.waiting) == 0 || w.running == maxWorkers {
		w.all--
		return nil, w.round
	}
	w.running++
	return w.takeWaiting(), w.round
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
