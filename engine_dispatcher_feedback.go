package push

import "time"

// This file makes an attempt the feedback.Listener of its publish.

// RFC 6120 §8.2.3 demands an answer to a ping. But if a service gave none, each
// of its notifications would be repeated until it expires.
const (
	// expectPingsFor is how long a push service is expected to answer pings
	// after it has answered one.
	expectPingsFor = 24 * time.Hour
	// missPingsFor is how long that lasts after an answer was missing. Linux
	// gives up a dead connection within that time (tcp_retries2 in tcp(7)). So a
	// longer silence means that the service now ignores pings.
	missPingsFor = 16 * time.Minute
)

// expectPings is called when a publish has succeeded, and its ping was
// answered. The answer alone is not enough, because a server answers in place
// of a push service that is down. dispatcher.mu must be held.
func (q *serviceQueue) expectPings(now time.Time) {
	q.expectsPingsUntil = toInstant(now.Add(expectPingsFor))
	q.keepUntil = max(q.keepUntil, q.expectsPingsUntil)
}

// doubtPings is called when a publish of Push 2.0 has ended without any answer.
// dispatcher.mu must be held.
func (q *serviceQueue) doubtPings(now time.Time) {
	q.expectsPingsUntil = min(q.expectsPingsUntil, toInstant(now.Add(missPingsFor)))
}

// WantsPing implements feedback.Listener.
func (a *attempt) WantsPing() bool {
	a.d.mu.Lock()
	defer a.d.mu.Unlock()
	return a.queue.WantsPing(a.Publish, a.d.now())
}

// AnswersPings implements feedback.Listener.
func (a *attempt) AnswersPings() bool {
	a.d.mu.Lock()
	defer a.d.mu.Unlock()
	return toInstant(a.d.now()) < a.queue.expectsPingsUntil
}

// Arrived implements feedback.Listener.
func (a *attempt) Arrived() {
	a.d.mu.Lock()
	defer a.d.mu.Unlock()
	a.hasArrived = true
}

// Crowded implements feedback.Listener.
func (a *attempt) Crowded() {
	a.d.mu.Lock()
	defer a.d.mu.Unlock()
	a.queue.Narrow()
}
