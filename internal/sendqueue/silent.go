package sendqueue

import "time"

// This file limits the rate of silent publishes.
//
// A silent publish waits two seconds for an error, so 64 slots allow only 32 a
// second. It can free its slot earlier, when the service has answered a ping
// that was sent after it. But a service can answer pings at once, and queue the
// publishes. Nothing shows how long that queue is, and a call waits behind it.
// So the Queue assumes a weak service, and keeps the backlog of that service
// short.

const (
	// silentCost is how long the weak service needs for a stanza.
	silentCost = time.Second / 100
	// maxBacklog is the backlog beyond which no slot is freed early. With the
	// publishes in the Gate's slots, the backlog stays under the two seconds in
	// which an error must arrive. A later error would lose its notification.
	maxBacklog = time.Second
	// overloadPause is how long no slot is freed early after a sign of
	// overload. Most errors lose a silent publish, because it is not repeated.
	overloadPause = time.Minute
)

// Arrive records that the stanzas of a silent publish have reached the service.
// If ok is true, the caller should pass the publish to End as Accepted at the
// time freeAt, and again when it really ends.
func (q *Queue) Arrive(p *Publish, stanzas int, now time.Time) (freeAt time.Time, ok bool) {
	q.extendBacklog(now)
	q.backlogEnd = q.backlogEnd.Add(time.Duration(stanzas) * silentCost)
	return q.backlogEnd.Add(-maxBacklog), q.adapts && p.slot != noSlot
}

// WantsPing reports whether a ping should follow a silent publish. Pings double
// the stanzas. So while the service is overloaded, a crowd goes without them,
// and so do the publishes that the service has refused.
func (q *Queue) WantsPing(p *Publish, now time.Time) bool {
	addsToLoad := p.inCrowd && p.Lane != Ignored || p.Lane == Retry
	return !addsToLoad || !now.Before(q.overloadEnd)
}

// noteOverload is called if the service has refused a silent publish.
func (q *Queue) noteOverload(now time.Time) {
	q.overloadEnd = now.Add(overloadPause)
	q.extendBacklog(q.overloadEnd.Add(maxBacklog))
}

// extendBacklog lets the backlog last at least until the given time.
func (q *Queue) extendBacklog(until time.Time) {
	if until.After(q.backlogEnd) {
		q.backlogEnd = until
	}
}
