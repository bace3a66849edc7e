package jetstream

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// serviceQueues contains the notifications that this node can send. There is a
// queue for each push service. The publishes to each service are
// limited (see push.Service).
type serviceQueues struct {
	n      *Node
	mu     sync.Mutex
	byName map[string]*serviceQueue
	// admitted contains the registrations whose publish was admitted (see
	// push.Service) and has not started yet.
	admitted map[readyRegistration]*serviceQueue
	stopped  bool
}

// readyRegistration identifies a registration with a notification that can be
// sent.
type readyRegistration struct {
	partition *localPartition
	ref       partition.Ref
}

// serviceQueue contains the notifications for one push service.
type serviceQueue struct {
	name       string
	service    *push.Service
	ready      []readyRegistration
	inFlight   map[string]int // the number of admitted publishes, by account
	refilledAt time.Time      // when refill was last called
	timer      *time.Timer    // calls sendAdmitted when service admits more
}

// repeats returns the number of publishes in flight beyond the first of each
// account. It is the argument of push.Service.AdmitFairly.
func (q *serviceQueue) repeats() int { return q.service.InFlight() - len(q.inFlight) }

// release removes an admitted publish from q.inFlight.
func (q *serviceQueue) release(account string) {
	q.inFlight[account]--
	if q.inFlight[account] == 0 {
		delete(q.inFlight, account)
	}
}

func (qs *serviceQueues) init(n *Node) {
	qs.n = n
	qs.byName = make(map[string]*serviceQueue)
	qs.admitted = make(map[readyRegistration]*serviceQueue)
}

// enqueue adds a registration to the queue of its push service.
func (qs *serviceQueues) enqueue(l *localPartition, ref partition.Ref) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	name := ref.Key.Service
	q := qs.byName[name]
	if q == nil {
		if len(qs.byName) >= 256 {
			qs.sweep()
		}
		q = &serviceQueue{
			name:     name,
			service:  push.NewService(qs.n.policy),
			inFlight: make(map[string]int),
		}
		qs.byName[name] = q
	}
	q.ready = append(q.ready, readyRegistration{l, ref})
	qs.sendAdmitted(q)
	if len(q.ready) > longQueue && time.Since(q.refilledAt) > refillEvery {
		qs.refill(q)
	}
}

const (
	// longQueue is the length from which a queue is refilled regularly.
	longQueue = 1024
	// refillEvery is the interval at which a long queue is refilled.
	refillEvery = 10 * time.Second
)

// refill empties a queue and asks the owners which notifications can still be
// sent. Otherwise a client that enables and disables push in a loop could fill
// the queue of a service that does not reply. qs.mu must be held.
func (qs *serviceQueues) refill(q *serviceQueue) {
	q.ready = nil
	q.refilledAt = time.Now()
	for _, l := range qs.n.partitions {
		l.enqueue(func() {
			s := l.owner.State()
			if s == nil {
				return
			}
			for _, ref := range s.Waiting() {
				if ref.Key.Service == q.name {
					qs.enqueue(l, ref)
				}
			}
		})
	}
}

// sweep removes empty queues without publishes in flight. qs.mu must be held.
func (qs *serviceQueues) sweep() {
	for name, q := range qs.byName {
		if len(q.ready) == 0 && q.service.InFlight() == 0 {
			delete(qs.byName, name)
		}
	}
}

// sendAdmitted starts publishes until the service admits no more. qs.mu must be
// held.
func (qs *serviceQueues) sendAdmitted(q *serviceQueue) {
	for len(q.ready) > 0 && !qs.stopped {
		now := time.Now()
		ok, at := q.service.AdmitFairly(now, q.repeats())
		if !ok {
			if !at.IsZero() {
				qs.sendAfter(q, at.Sub(now))
			}
			return
		}
		h := q.ready[0]
		q.ready[0] = readyRegistration{}
		q.ready = q.ready[1:]
		if qs.admitted[h] != nil { // the registration is already admitted
			q.service.Cancel()
			continue
		}
		qs.admitted[h] = q
		q.inFlight[h.ref.Account]++
		h.partition.enqueue(func() {
			if !h.partition.owner.Begin(time.Now(), h.ref) {
				qs.cancel(h)
			}
		})
	}
}

// sendAfter calls sendAdmitted after some time. qs.mu must be held.
func (qs *serviceQueues) sendAfter(q *serviceQueue, wait time.Duration) {
	if q.timer != nil {
		q.timer.Reset(wait)
		return
	}
	q.timer = time.AfterFunc(wait, func() {
		qs.mu.Lock()
		defer qs.mu.Unlock()
		qs.sendAdmitted(q)
	})
}

// cancel withdraws the admission of a registration that has nothing to publish
// after all.
func (qs *serviceQueues) cancel(h readyRegistration) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if q := qs.admitted[h]; q != nil {
		delete(qs.admitted, h)
		q.release(h.ref.Account)
		q.service.Cancel()
		qs.sendAdmitted(q)
	}
}

// sent records that an admitted publish has started. It returns the queue of
// the push service.
func (qs *serviceQueues) sent(l *localPartition, ref partition.Ref) *serviceQueue {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	h := readyRegistration{l, ref}
	q := qs.admitted[h]
	delete(qs.admitted, h)
	return q
}

// done records the reply to a publish. The parameter q is the result of sent.
func (qs *serviceQueues) done(q *serviceQueue, account string, reply push.Reply) {
	if q == nil {
		return
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q.release(account)
	q.service.End(account, reply, time.Now())
	qs.sendAdmitted(q)
}

// forget removes the registrations of a partition that this node no longer
// owns.
func (qs *serviceQueues) forget(l *localPartition) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for h, q := range qs.admitted {
		if h.partition == l {
			delete(qs.admitted, h)
			q.release(h.ref.Account)
			q.service.Cancel()
		}
	}
	for _, q := range qs.byName {
		q.ready = slices.DeleteFunc(q.ready, func(h readyRegistration) bool {
			return h.partition == l
		})
		qs.sendAdmitted(q)
	}
}

func (qs *serviceQueues) status() []push.ServiceStatus {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	list := make([]push.ServiceStatus, 0, len(qs.byName))
	for _, q := range qs.byName {
		list = append(list, push.ServiceStatus{Service: q.name, InFlight: q.service.InFlight(),
			Waiting: len(q.ready), Broken: q.service.Broken()})
	}
	slices.SortFunc(list, func(a, b push.ServiceStatus) int {
		return strings.Compare(a.Service, b.Service)
	})
	return list
}

func (qs *serviceQueues) stop() {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.stopped = true
	for _, q := range qs.byName {
		if q.timer != nil {
			q.timer.Stop()
		}
	}
}
