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
