package api

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
)

// This file checks when a new alert is tried after others have failed.

// failFor lets a new message fail for the given time. It returns at the last
// try within that time, with the waits that have followed the tries.
func (a *toldAccount) failFor(d time.Duration, reply Reply) (waits []time.Duration) {
	end := a.now.Add(d)
	a.message()
	for {
		a.begin()
		next := a.end(reply).RetryAt
		waits = append(waits, next.Sub(a.now))
		if next.After(end) {
			return waits
		}
		a.now = next
	}
}

// An alert that arrives late in an outage is repeated sooner than the old one.
// That also holds for a device that the push service has blocked before.
func TestWaitsOfNewAlert(t *testing.T) {
	for _, reply := range []Reply{
		{Type: "wait", Condition: "resource-constraint"},
		{Missing: true, Failure: ErrNotReached}, // such a try cannot have rung
	} {
		a := inFlightAfterError(t, time.Minute)
		a.now = a.end(Reply{Type: "cancel", Condition: "policy-violation"}).RetryAt
		a.failFor(6*time.Hour, reply)
		a.now = a.now.Add(10 * time.Minute)
		want := []time.Duration{150 * time.Second, 5 * time.Minute, 15 * time.Minute}
		assert.Equal(t, want, a.failFor(10*time.Minute, reply), "%+v", reply)
	}
}

// A new alert shortens the wait after a refusal, unless its try could do harm.
func TestNewAlertAfterRefusals(t *testing.T) {
	for name, c := range map[string]struct {
		policy Policy
		isRead bool
		want   time.Duration // zero if the planned wait remains
	}{
		"usual case":      {want: 150 * time.Second},
		"longer pause":    {policy: Policy{MinInterval: 4 * time.Minute}, want: 4 * time.Minute},
		"nearly disabled": {policy: Policy{MaxRefusals: 2}},
		"old one is read": {isRead: true, want: 150 * time.Second},
	} {
		a := newTold(t, &c.policy, registered("n1")...)
		waits := a.failFor(50*time.Minute, Reply{Type: "auth", Condition: "forbidden"})
		if c.isRead {
			a.Handle(Displayed{Account: juliet, Chat: "romeo@example.net"}, Facts{Now: a.now}, nil)
		}
		a.message()
		assert.Equal(t, cmp.Or(c.want, waits[len(waits)-1]), a.Next().Sub(a.now), name)
	}
}
