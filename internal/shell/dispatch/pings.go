package dispatch

import (
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/sendqueue"
)

// This file receives the feedback of a Publisher, which is mostly about pings.
// A service of Push 2.0 replies only with errors, so a lost publish looks like
// a success. A ping therefore follows the publish, and its answer shows that
// the publish has arrived.

// RFC 6120 §8.2.3 demands an answer to a ping. But if a service gave none, each
// of its notifications would be repeated until it expires.
const (
	// expectPingsFor is how long a push service is expected to answer pings
	// after it has answered one.
	expectPingsFor = 24 * time.Hour
	// missPingsFor is how long that lasts after an answer was missing. Linux
	// gives up a dead connection within that time (tcp_retries2 in tcp(7)). So
	// a longer silence means that the service now ignores pings.
	missPingsFor = 16 * time.Minute
)

// notePing records what the end of an attempt shows about the service's answers
// to pings. An answer counts only if the publish has succeeded, because a
// server answers in place of a push service that is down.
func (v *service) notePing(a *Attempt, r sendqueue.Result, now time.Time) {
	switch {
	case a.hasArrived && r == sendqueue.Accepted:
		v.expectsPingsUntil = unixtime.ToInstant(now.Add(expectPingsFor))
		v.keepUntil = max(v.keepUntil, v.expectsPingsUntil)
	case a.publish.IsSilent && r == sendqueue.Missing:
		v.expectsPingsUntil = min(v.expectsPingsUntil, unixtime.ToInstant(now.Add(missPingsFor)))
	}
}

// A listener is the feedback.Listener for an attempt's publish.
type listener struct{ *Attempt }

// WantsPing implements feedback.Listener.
func (l listener) WantsPing() bool {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	return l.service.queue.WantsPing(l.publish, l.s.source.Now())
}

// AnswersPings implements feedback.Listener.
func (l listener) AnswersPings() bool {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	return unixtime.ToInstant(l.s.source.Now()) < l.service.expectsPingsUntil
}

// Arrived implements feedback.Listener.
func (l listener) Arrived() {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	l.hasArrived = true
}

// Crowded implements feedback.Listener.
func (l listener) Crowded() {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	l.service.queue.Narrow()
}
