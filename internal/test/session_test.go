package test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestSessionsThatNeverEnd uses a host that never raises SessionClose. The
// account's memory must be limited, the notifications must not change, and the
// host must be told about the mistake.
func TestSessionsThatNeverEnd(t *testing.T) {
	const most = 128
	open := func(i int) SessionOpen {
		return SessionOpen{
			Session: SessionID{Account: juliet, ID: fmt.Sprint("s", i)},
			JID:     fmt.Sprint(juliet, "/r", i),
		}
	}
	now := time.Date(2026, 11, 26, 0, 0, 0, 0, time.UTC)
	tell := func(t *testing.T, a *Account, ev Event) (d Decision) {
		t.Helper()
		now = now.Add(time.Second)
		a.Handle(ev, Facts{Now: now}, &d)
		return d
	}
	has := func(a *Account, id string) bool {
		for _, s := range a.Status(now).Sessions {
			if s.ID == id {
				return true
			}
		}
		return false
	}

	t.Run("oldest unbound session is closed", func(t *testing.T) {
		a := NewAccount(juliet, nil, nil)
		tell(t, a, open(0))
		tell(t, a, PushEnable{Session: open(0).Session, Key: phone})
		for i := 1; i < most; i++ {
			assert.Equal(t, ReasonNone, tell(t, a, open(i)).Reason)
		}
		assert.Len(t, a.Status(now).Sessions, most)
		assert.Equal(t, ReasonNone, tell(t, a, open(1)).Reason, "SessionOpen of a known session")
		assert.Equal(t, ReasonTooManySessions, tell(t, a, open(most)).Reason)
		assert.Len(t, a.Status(now).Sessions, most)
		assert.True(t, has(a, "s0"), "a bound session was closed")
		assert.False(t, has(a, "s1"))
		assert.Equal(t, ReasonUnknownSession,
			tell(t, a, SessionActive{Session: open(1).Session}).Reason)
		assert.Equal(t, ReasonTooManySessions,
			tell(t, a, SessionRestored{Session: open(most + 1).Session, JID: open(0).JID}).Reason)
		assert.False(t, has(a, "s2"))
		assert.Equal(t, ReasonLive,
			tell(t, a, ArchiveAdded{Account: juliet, Stanza: message("m1")}).Verdicts[0].Reason)
		tell(t, a, SessionClose{Session: open(3).Session})
		assert.Equal(t, ReasonNone, tell(t, a, open(most+2)).Reason,
			"want no session closed below the limit")
	})
	t.Run("more bound sessions than the limit", func(t *testing.T) {
		a := NewAccount(juliet, &Policy{MaxRegistrations: 2 * most}, nil)
		for i := range most + 20 {
			tell(t, a, open(i))
			tell(t, a, PushEnable{Session: open(i).Session, Key: node(fmt.Sprint(i))})
		}
		assert.Len(t, a.Status(now).Sessions, most+20)
	})
	t.Run("before the registrations are read", func(t *testing.T) {
		a := OpenAccount(juliet, nil)
		tell(t, a, SessionRestored{
			Session: open(0).Session, JID: open(0).JID, Bound: phone, IsBound: true,
			Hibernated: true, Extended: true,
		})
		var d Decision
		for i := range most {
			d = tell(t, a, open(i+1))
		}
		assert.Equal(t, []Advice{
			{Session: open(0).Session, Timeout: 0, Reason: ReasonTooManySessions},
		}, d.Advice, "want Advice to keep the closed session for the normal time")
	})
	t.Run("Strict", func(t *testing.T) {
		e := newEngine(t, Config{Publisher: &service{}, Strict: true})
		for i := range most {
			handle(t, e, open(i))
		}
		_, err := e.Handle(t.Context(), open(most))
		require.ErrorIs(t, err, ErrMisuse)
		require.ErrorContains(t, err, "SessionClose")
		assert.Equal(t, "sessions", e.Misuses()[0].Kind)
	})
}

// TestSharedClientIDAfterRestart checks that an Engine stores that two devices
// have the same client ID, and that the next Engine keeps this knowledge.
func TestSharedClientIDAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// No method Cached.
		config := Config{Publisher: &service{}, Store: struct{ Store }{NewMemoryStore()}}
		for i, node := range []string{"n1", "n2", "n1", "n1", "n2", "n2"} {
			e := newEngine(t, config)
			s := SessionID{Account: juliet, ID: "s" + node}
			handle(t, e, SessionOpen{Session: s, Client: "c1"},
				PushEnable{Session: s, Key: key(node)})
			d, err := e.Handle(t.Context(),
				ArchiveAdded{Account: juliet, Stanza: message(fmt.Sprint("m", i))})
			require.NoError(t, err)
			assert.Equal(t, i >= 2, d.Notifies(),
				"login %d: whether the other device is notified", i)
			require.NoError(t, e.Close(t.Context()))
			pass(7 * 24 * time.Hour)
		}
	})
}

// key returns the key of a registration at push.example.net.
func key(node string) Key { return Key{Service: "push.example.net", Node: node} }
