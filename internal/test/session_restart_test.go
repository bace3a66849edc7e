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
	a.Load([]Registration{{Account: juliet, Key: phone}}, now, nil)
	wake := now.Add(9 * time.Hour)
	assert.Equal(t, wake, a.Next())
	assert.Equal(t, []Key{phone}, a.Due(wake, nil, nil))
}
