// Package storehealth judges from the results of its calls whether a Store
// works, and says when to repeat a failed call. It never calls the Store, and
// has no clock.
package storehealth

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
)

// A Monitor summarises the calls for all accounts. The zero Monitor describes a
// Store that works. A Monitor is safe for simultaneous use, and never blocks.
type Monitor struct {
	// Each successful call resets these three fields.
	awaitedSince, failingSince atomicTime
	failures                   atomic.Int64

	lastFailure    atomicTime
	lastMethod     atomic.Value // a string
	lastUnreadable atomic.Pointer[string]
}

// Returned records the result of a call. A cancelled call does not count,
// because its caller no longer needed it.
func (m *Monitor) Returned(method string, began, now time.Time, err error) {
	switch {
	case errors.Is(err, context.Canceled):
	case err == nil:
		m.awaitedSince.Store(0)
		m.failingSince.Store(0)
		m.failures.Store(0)
	default:
		m.failures.Add(1)
		m.lastFailure.set(now)
		m.MarkFailing(method, began)
	}
}

// MarkFailing makes IsFailing true, for example for a call that hangs.
func (m *Monitor) MarkFailing(method string, began time.Time) {
	m.lastMethod.Store(method)
	m.failingSince.setIfZero(began)
}

// IsFailing reports whether a call has failed or hung since the last success.
func (m *Monitor) IsFailing() bool { return m.failingSince.Load() != 0 }

// Failing returns when the first such call began, how many calls have failed,
// and the method of the latest one. All are zero while the Store works.
func (m *Monitor) Failing() (since time.Time, failures int, method string) {
	since = m.failingSince.get()
	if !since.IsZero() {
		method, _ = m.lastMethod.Load().(string)
	}
	return since, int(m.failures.Load()), method
}

// LastFailure returns when the latest failed call returned, or zero.
func (m *Monitor) LastFailure() time.Time { return m.lastFailure.get() }

// BeginWait records that somebody waits for the Store. The wait lasts until any
// call succeeds, or until EndWait is called.
func (m *Monitor) BeginWait(now time.Time) { m.awaitedSince.setIfZero(now) }

// EndWait records that nobody waits any more.
func (m *Monitor) EndWait() { m.awaitedSince.Store(0) }

// IsSilent reports whether a wait has lasted for at least limit.
func (m *Monitor) IsSilent(now time.Time, limit time.Duration) bool {
	since := m.awaitedSince.get()
	return !since.IsZero() && now.Sub(since) >= limit
}

// SetUnreadable records whether the Store has devices of an account that it
// cannot read.
func (m *Monitor) SetUnreadable(account string, unreadable bool) {
	if unreadable {
		m.lastUnreadable.Store(new(account))
	} else if last := m.lastUnreadable.Load(); last != nil && *last == account {
		m.lastUnreadable.CompareAndSwap(last, nil)
	}
}

// LastUnreadable returns the latest such account, or "" if it is readable now.
func (m *Monitor) LastUnreadable() string {
	if account := m.lastUnreadable.Load(); account != nil {
		return *account
	}
	return ""
}

// atomicTime contains a unixtime.Instant.
type atomicTime struct{ atomic.Int64 }

func (a *atomicTime) get() time.Time        { return unixtime.Instant(a.Load()).Time() }
func (a *atomicTime) set(t time.Time)       { a.Store(int64(unixtime.ToInstant(t))) }
func (a *atomicTime) setIfZero(t time.Time) { a.CompareAndSwap(0, int64(unixtime.ToInstant(t))) }

// A Backoff plans the retries of one kind of call for one account. A pause
// follows each failure. The caller has to guard a Backoff with a lock.
type Backoff struct {
	Failures int       // consecutive failures
	RetryAt  time.Time // the end of the pause, or zero
}

// Pause returns how long to wait before the next try, after n failed ones.
func Pause(n int) time.Duration { return min(time.Second<<min(n-1, 5), 30*time.Second) }

// BeginPause counts a failure, and plans the next try.
func (b *Backoff) BeginPause(now time.Time) {
	b.Failures++
	b.RetryAt = now.Add(Pause(b.Failures))
}

// IsPausing reports whether a try is planned, even if it is due.
func (b *Backoff) IsPausing() bool { return !b.RetryAt.IsZero() }

// IsDue reports whether there is a pause whose time is over.
func (b *Backoff) IsDue(now time.Time) bool { return b.IsPausing() && !now.Before(b.RetryAt) }

// ShortenPause makes the next try due, if one is planned.
func (b *Backoff) ShortenPause(now time.Time) {
	if b.IsPausing() {
		b.RetryAt = now
	}
}

// EndPause ends the pause, but remembers the failures.
func (b *Backoff) EndPause() { b.RetryAt = time.Time{} }

// Hurry ends the pause, and makes the next ones short again.
func (b *Backoff) Hurry() {
	b.EndPause()
	b.Failures = min(b.Failures, 1)
}

// Reset ends the pause, and forgets the failures.
func (b *Backoff) Reset() { *b = Backoff{} }
