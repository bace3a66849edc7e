package test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// quietHours is a Vetoer that delays everything except calls until a given
// time.
type quietHours struct{ until atomic.Int64 }

func (*quietHours) VetoStanza(*Registration, Stanza) string { return "" }

func (q *quietHours) VetoPublish(_ context.Context, n *Notification) string {
	if n.Class < ClassUrgent {
		n.NotBefore = time.Unix(q.until.Load(), 0)
	}
	return ""
}

// TestNotBefore lets the host delay notifications in the evening. Messages must
// cause one publish in the morning, and a call must be sent at once. A restart
// in the night must neither send nor lose anything.
func TestNotBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		svc := &service{}
		host := new(quietHours)
		morning := time.Now().Add(9 * time.Hour)
		host.until.Store(morning.Unix())
		config := Config{
			Publisher: svc, Store: memory, Veto: host, Policy: Policy{Expire: 48 * time.Hour},
		}
		e := newEngine(t, config)
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		pass(time.Hour)
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		pass(time.Hour)
		assert.Empty(t, svc.published())
		handle(t, e, Offline{Account: juliet, Stanza: incoming("c1")})
		pass(time.Second)
		require.Len(t, svc.published(), 1)
		assert.Equal(t, ClassUrgent, svc.published()[0].Class)
		assert.Equal(t, 1, svc.published()[0].Count)

		began := time.Now()
		require.NoError(t, e.Close(t.Context()))
		assert.Less(t, time.Since(began), 2*time.Second, "Close waited for Notification.NotBefore")
		e = newEngine(t, config)
		pass(time.Hour)
		assert.Len(t, svc.published(), 1, "published before NotBefore after a restart")
		handle(t, e, Offline{Account: juliet, Stanza: message("m3")})
		pass(time.Until(morning) - time.Second)
		assert.Len(t, svc.published(), 1)
		pass(2 * time.Second)
		require.Len(t, svc.published(), 2)
		assert.Equal(t, 3, svc.published()[1].Count)
		pass(24 * time.Hour)
		assert.Len(t, svc.published(), 2)

		// The user ends the quiet hours early.
		host.until.Store(time.Now().Add(8 * time.Hour).Unix())
		handle(t, e, Offline{Account: juliet, Stanza: message("m4")})
		pass(time.Hour)
		assert.Len(t, svc.published(), 2)
		host.until.Store(0)
		handle(t, e, ChatChanged{Account: juliet})
		pass(time.Second)
		assert.Len(t, svc.published(), 3)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestRestartWithDoNotDisturb restarts a server while the user's laptop has the
// presence "dnd". The phone must remain quiet until the laptop is connected and
// has sent its presence again.
func TestRestartWithDoNotDisturb(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		svc := &service{}
		laptop := func(id string) SessionID { return SessionID{Account: juliet, ID: id} }
		e := newEngine(t,
			Config{Publisher: svc, Store: memory, Policy: Policy{Expire: 48 * time.Hour}})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			SessionOpen{Session: laptop("l1")},
			SessionPresence{Session: laptop("l1"), DoNotDisturb: true},
			ArchiveAdded{Account: juliet, Stanza: message("m1")})
		pass(time.Hour)
		require.NoError(t, e.Close(t.Context()))
		e = newEngine(t,
			Config{Publisher: svc, Store: memory, Policy: Policy{Expire: 48 * time.Hour}})
		pass(10 * time.Second)
		handle(t, e, SessionOpen{Session: laptop("l2")},
			SessionPresence{Session: laptop("l2"), DoNotDisturb: true})
		pass(time.Hour)
		assert.Empty(t, svc.published())
		handle(t, e, SessionPresence{Session: laptop("l2")})
		pass(time.Second)
		assert.Len(t, svc.published(), 1)
		require.NoError(t, e.Close(t.Context()))
	})
}
