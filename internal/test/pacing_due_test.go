package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestDue checks that RegistrationStatus.Due and Notification.Due leave out the
// delays that are wanted, and no others.
func TestDue(t *testing.T) {
	start := time.Unix(1e9, 0)
	now := start
	laptop := SessionID{Account: juliet, ID: "laptop"}
	regs := []Registration{{Account: juliet, Key: phone}}
	a := NewAccount(juliet, &Policy{MinInterval: time.Minute}, regs)
	raise := func(ev Event) {
		a.Handle(ev, Facts{Now: now}, nil)
		a.Due(now, nil, nil)
	}
	due := func() time.Time { return a.Status(now).Registrations[0].Due }
	// publish waits in the push service's queue, and then sends.
	publish := func(wantDue time.Time, reply Reply) {
		t.Helper()
		a.Due(now, nil, nil)
		now = now.Add(time.Second)
		n, ok := a.Begin(phone, now, nil)
		require.True(t, ok)
		assert.Equal(t, wantDue, n.Due)
		assert.Equal(t, wantDue, due(), "in flight")
		a.End(phone, reply, now, nil)
		a.Due(now, nil, nil)
	}

	raise(SessionOpen{Session: laptop})
	raise(SessionPresence{Session: laptop, DoNotDisturb: true})
	raise(Offline{Account: juliet, Stanza: message("m1")})
	now = now.Add(3 * time.Hour)
	assert.True(t, due().After(now), "while the user does not want to be disturbed")

	raise(SessionPresence{Session: laptop})
	end := now
	for range 3 {
		publish(end, Reply{Missing: true})
		assert.Equal(t, end, due(), "before a retry")
		now = a.Next()
	}
	publish(end, Reply{})
	assert.Zero(t, due())

	raise(Offline{Account: juliet, Stanza: message("m2")})
	now = now.Add(time.Minute)
	assert.Equal(t, now, due(), "after Policy.MinInterval")
	publish(now, Reply{})

	now = now.Add(time.Hour)
	raise(Offline{Account: juliet, Stanza: message("m3")})
	publish(now, Reply{})
}

// TestDueAfterFailure checks that a pause after a failed publish is not a
// wanted delay. The notification has been due since its stanza arrived.
func TestDueAfterFailure(t *testing.T) {
	due := func(a *toldAccount) time.Time {
		require.Empty(a.t, a.Due(a.now, nil, nil))
		return a.Status(a.now).Registrations[0].Due
	}
	t.Run("no reply", func(t *testing.T) {
		a := newTold(t, nil, registered("phone")...)
		a.message()
		a.begin()
		a.end(Reply{Missing: true})
		assert.WithinDuration(t, a.now, due(a), 0)
	})
	t.Run("the previous notification was rejected", func(t *testing.T) {
		a := newTold(t, nil, registered("phone")...)
		a.message()
		a.begin()
		a.end(Reply{Type: "cancel", Condition: "feature-not-implemented"})
		require.Len(t, a.e.Drops, 1)
		a.now = a.now.Add(time.Second)
		a.message()
		assert.WithinDuration(t, a.now, due(a), 0)
	})
}
