package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

const (
	// maxBatchBytes limits the size of a batch. It is a quarter of the size
	// that NATS accepts by default.
	maxBatchBytes = 256 << 10
	// MaxEventBytes limits the size of a single event.
	MaxEventBytes = maxBatchBytes / 2
)

// Size returns the size of the encoding of an event in a batch.
func Size(ev push.Event) int { return len(AppendEvent(nil, ev)) }

// Queue contains the events that a node has to append to one partition. Only
// one batch is in flight at a time, so that the events keep their order. Events
// that are added in the meantime join the next batch. Queue is not safe for
// simultaneous use.
type Queue struct {
	me         Origin
	waiting    []*QueuedEvent // events that are not in flight yet
	flight     []*QueuedEvent // events in flight
	flightData []byte         // the batch that contains them
	lastNumber uint64         // Batch.Number of that batch
	// unverified contains the batches that the log has acknowledged since the
	// last successful check of its settings, oldest first. The log may have
	// lost them.
	unverified      []acknowledged
	unverifiedBytes int // total size of unverified
}

// acknowledged contains a batch and the time at which the log acknowledged it.
type acknowledged struct {
	data []byte
	at   time.Time
}

// maxUnverified limits the total size of the batches in Queue.unverified.
const maxUnverified = 1 << 20

// QueuedEvent is an event in a Queue.
type QueuedEvent struct {
	raw    []byte // the encoded event
	Wanted bool   // a caller waits for the Decision
	// announces is set if the event only repeats the state of a session.
	announces bool

	// The fields Origin, Batch and Index are set when the event is in flight.

	Origin Origin
	Batch  uint64 // number of the batch
	Index  int    // position in the batch

	Tag any // a value for use by the caller of Add
}

// Size returns the size of the event in bytes.
func (e *QueuedEvent) Size() int { return len(e.raw) }

// NewQueue returns an empty Queue.
func NewQueue(me Origin) *Queue { return &Queue{me: me} }

// BeginIncarnation begins another incarnation of the node. No batch may be in
// flight. The sessions and then their presences go to the front of the queue,
// with the given tag. No caller waits for their Decisions. They replace those
// of earlier incarnations, which would otherwise come later and undo them.
func (q *Queue) BeginIncarnation(me Origin, tag any, sessions []push.SessionRestored,
	presences ...push.Event) {
	q.me, q.lastNumber = me, 0
	others := slices.DeleteFunc(q.waiting, func(e *QueuedEvent) bool { return e.announces })
	q.waiting = make([]*QueuedEvent, 0, len(sessions)+len(presences)+len(others))
	for _, ev := range sessions {
		q.Announce(ev, tag)
	}
	for _, ev := range presences {
		q.Announce(ev, tag)
	}
	q.waiting = append(q.waiting, others...)
}

// Announce queues an event that repeats the state of a session. The next
// incarnation drops the event if it is still waiting.
func (q *Queue) Announce(ev push.Event, tag any) {
	e := q.Add(ev, false, tag)
	e.announces = true
}

// Add queues an event.
func (q *Queue) Add(ev push.Event, wanted bool, tag any) *QueuedEvent {
	e := &QueuedEvent{raw: AppendEvent(nil, ev), Wanted: wanted, Tag: tag}
	q.waiting = append(q.waiting, e)
	return e
}

// Idle reports whether no event is queued or in flight.
func (q *Queue) Idle() bool { return len(q.waiting) == 0 && q.flight == nil }

// Withdraw removes an event from the queue. It returns false if the event is in
// flight, because it may already be in the log.
func (q *Queue) Withdraw(e *QueuedEvent) bool {
	i := slices.Index(q.waiting, e)
	if i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
	return i >= 0
}

// Next returns the next batch to append, in the given format version. It
// returns nil if a batch is in flight or the queue is empty.
func (q *Queue) Next(version int) []byte {
	if q.flight != nil || len(q.waiting) == 0 {
		return nil
	}
	n, size := q.nextSize()
	q.lastNumber++
	q.flight = slices.Clone(q.waiting[:n])
	q.waiting = slices.Delete(q.waiting, 0, n)
	var wanted []int
	raw := make([]byte, 0, size)
	for i, e := range q.flight {
		e.Origin = q.me
		e.Batch = q.lastNumber
		e.Index = i
		if e.Wanted {
			wanted = append(wanted, i)
		}
		raw = append(raw, e.raw...)
	}
	buf := make([]byte, 0, size+len(q.me.Node)+24)
	q.flightData = AppendBatch(buf, version, q.me, q.lastNumber, wanted, n, raw)
	return q.flightData
}

// nextSize returns how many of the waiting events fit into the next batch, and
// their total size. The first event always fits.
func (q *Queue) nextSize() (n, size int) {
	for _, e := range q.waiting {
		fits := n == 0 || size+e.Size() <= maxBatchBytes
		if n == MaxEvents || !fits {
			break
		}
		n++
		size += e.Size()
	}
	return n, size
}

// InFlight returns the events in flight.
func (q *Queue) InFlight() []*QueuedEvent { return q.flight }

// Acknowledged records that the log has acknowledged the batch in flight.
func (q *Queue) Acknowledged(now time.Time) {
	q.unverified = append(q.unverified, acknowledged{q.flightData, now})
	q.unverifiedBytes += len(q.flightData)
	for q.unverifiedBytes > maxUnverified {
		q.dropOldestUnverified()
	}
}

// Verified records that the log has kept all batches that it acknowledged
// before checkedAt, because its settings were correct.
func (q *Queue) Verified(checkedAt time.Time) {
	for len(q.unverified) > 0 && q.unverified[0].at.Before(checkedAt) {
		q.dropOldestUnverified()
	}
}

// dropOldestUnverified removes the oldest batch from unverified.
func (q *Queue) dropOldestUnverified() {
	q.unverifiedBytes -= len(q.unverified[0].data)
	q.unverified[0] = acknowledged{}
	q.unverified = q.unverified[1:]
}

// Unverified returns, in order, the batches that the log has acknowledged but
// may have lost. They can be appended again, because a State ignores batches
// that it has already processed.
func (q *Queue) Unverified() (list [][]byte) {
	for _, b := range q.unverified {
		list = append(list, b.data)
	}
	return list
}

// Done removes the batch in flight and returns its events. It is called when
// the batch is in the log, or when the caller gives up.
func (q *Queue) Done() []*QueuedEvent {
	f := q.flight
	q.flight, q.flightData = nil, nil
	return f
}

// Waiting returns the queued events, without those in flight.
func (q *Queue) Waiting() []*QueuedEvent { return slices.Clone(q.waiting) }
