package sendqueue

import "time"

// This file says when a ping follows a silent publish.
//
// A silent publish keeps its slot while it waits two seconds for an error, so
// 64 slots allow 32 a second. The answer to its ping cannot free the slot,
// because a service can answer pings at once, and queue the publishes. Nothing
// shows how long that queue is. A call would wait behind it, and an error that
// came too late would lose its notification.

// overloadPause is how long a service counts as overloaded after it has refused
// a silent publish.
const overloadPause = time.Minute

// WantsPing reports whether a ping should follow a silent publish. Pings double
// the stanzas. So while the service is overloaded, a crowd goes without them,
// and so do the publishes that the service has refused.
func (q *Queue) WantsPing(p *Publish, now time.Time) bool {
	addsToLoad := p.inCrowd && p.Lane != Ignored || p.Lane == Retry
	return !addsToLoad || !now.Before(q.overloadEnd)
}
