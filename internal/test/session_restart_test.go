package test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestRestartDelaysOnlyDelayed restarts a server while the user does not want
// to be disturbed. A notification that has waited for that reason gives the
// user's laptop a minute to come back. No other notification waits.
func TestRestartDelaysOnlyDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tablet := Key{Service: phone.Service, Node: "tablet"}
		laptop := SessionID{Account: juliet, ID: "laptop"}
		store := NewMemoryStore()
		var svc service
		e := newEngine(t, Config{Publisher: &svc, Store: store})
		handle(t, e,
			PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			SessionOpen{Session: laptop},
			SessionPresence{Session: laptop, DoNotDisturb: true},
			Offline{Account: juliet, Stanza: message("before")},
			PushEnable{Session: SessionID{Account: juliet}, Key: tablet},
		)
		require.NoError(t, e.Close(t.Context()))

		e = newEngine(t, Config{Publisher: &svc, Store: store})
		e.Resumed()
		pass(time.Second)
		handle(t, e, Offline{Account: juliet, Stanza: message("after")})
		pass(time.Second)
		require.Len(t, svc.published(), 1)
		assert.Equal(t, tablet, svc.published()[0].Key)
		pass(time.Minute)
		require.Len(t, svc.published(), 2)
		assert.Equal(t, 2, svc.published()[1].Count)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestRestartAtEndOfGrace checks that a notification waits for the clients only
// if its grace period has not ended at the time of the restart.
func TestRestartAtEndOfGrace(t *testing.T) {
	const grace = time.Minute
	for down, want := range map[time.Duration]int{grace - time.Second: 0, grace: 1} {
		synctest.Test(t, func(t *testing.T) {
			laptop := SessionID{Account: juliet, ID: "laptop"}
			var svc service
			config := Config{Publisher: &svc, Store: NewMemoryStore(), Policy: Policy{Grace: grace}}
			e := newEngine(t, config)
			handle(t, e,
				PushEnable{Session: SessionID{Account: juliet}, Key: phone},
				SessionOpen{Session: laptop},
				SessionActive{Session: laptop},
				Offline{Account: juliet, Stanza: message("m1")},
			)
			require.NoError(t, e.Close(t.Context()))
			pass(down)

			e = newEngine(t, config)
			e.Resumed()
			pass(5 * time.Second)
			assert.Len(t, svc.published(), want, "restart after %v", down)
			require.NoError(t, e.Close(t.Context()))
		})
	}
}

// TestLoginBeforeLoadNotifiesAgain lets a device log in after a restart, before
// its registration has been read. If it leaves without a message, it is
// notified again (rule R11). A restored session is no login.
func TestLoginBeforeLoadNotifiesAgain(t *testing.T) {
	stored := []Registration{{Account: juliet, Key: phone, Client: "c1"}}
	before := NewAccount(juliet, nil, stored)
	before.Notified(phone, newYear, "m1")
	snapshot, err := before.MarshalBinary()
	require.NoError(t, err)

	s := SessionID{Account: juliet, ID: "s1"}
	for ev, again := range map[Event]bool{
		SessionOpen{Session: s, Client: "c1"}:     true,
		SessionRestored{Session: s, Client: "c1"}: false,
	} {
		a, err := RestoreAccount(juliet, nil, snapshot)
		require.NoError(t, err)
		f := Facts{Now: newYear}
		a.Handle(ev, f, nil)
		a.Load(stored, newYear, nil)
		var d Decision
		a.Handle(HibernationStart{Session: s, Stanzas: []Stanza{message("m1")}}, f, &d)
		assert.Equal(t, again, d.Notifies(), "after %T", ev)
	}
}

// TestRestartSendsRetryAtOnce checks that a notification that has only waited
// for its push service does not wait for the clients after a restart.
func TestRestartSendsRetryAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		e := newEngine(t, Config{Publisher: &svc, Store: kept(t)})
		e.Resumed()
		pass(time.Second)
		assert.Len(t, svc.published(), 1)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestWakeOfSessionRestoredBeforeLoad restores a sleeping session before the
// registrations have been read, as is usual after a restart. Its device must
// still be woken before the session expires.
func TestWakeOfSessionRestoredBeforeLoad(t *testing.T) {
	now := time.Unix(1e9, 0)
	a := OpenAccount(juliet, &Policy{MaxResume: 10 * time.Hour, WakeBefore: time.Hour})
	restored := SessionRestored{
		Session:    SessionID{Account: juliet, ID: "s1"},
		Bound:      phone,
		IsBound:    true,
		Hibernated: true,
		Extended:   true,
	}
	a.Handle(restored, Facts{Now: now}, nil)
	assert.Zero(t, a.Next(), "no device can be woken yet")
	a.Load([]Registration{{Account: juliet, Key: phone}}, now, nil)
	wake := now.Add(9 * time.Hour)
	assert.Equal(t, wake, a.Next())
	assert.Equal(t, []Key{phone}, a.Due(wake, nil, nil))
}
