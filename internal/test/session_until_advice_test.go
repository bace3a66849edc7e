package test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// lazyHost checks the end of a session only when it is asked, and follows the
// Advice for it.
type lazyHost struct{ until time.Time }

func (h *lazyHost) ResumeTimeout(_ SessionID, timeout time.Duration, _ Reason) {
	if timeout == 0 {
		timeout = 10 * time.Minute
	}
	h.until = time.Now().Add(timeout)
}

// TestUntilWithAdvice checks that a phone's session is kept for 72 hours if its
// user was shown nothing, and that the Engine and the host end it at the same
// time.
func TestUntilWithAdvice(t *testing.T) {
	for name, restart := range map[string]bool{"in one process": false, "from a snapshot": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				host := &lazyHost{}
				store := NewMemoryStore()
				start := func() *Engine {
					return newEngine(t,
						Config{Publisher: &service{}, Resumption: host, Store: store})
				}
				e := start()
				handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
					PushEnable{Session: phoneSession, Key: phone})
				host.until = time.Now().Add(10 * time.Minute)
				handle(t, e, HibernationStart{Session: phoneSession, Until: host.until})
				sleeps := func() bool {
					st, err := e.Inspect(t.Context(), juliet)
					require.NoError(t, err)
					return len(st.Sessions) == 1
				}
				assert.Equal(t, 72*time.Hour, time.Until(host.until))
				pass(time.Hour)
				if restart {
					require.NoError(t, e.Close(t.Context()))
					e = start()
					handle(t, e, SessionRestored{
						Session: phoneSession, JID: juliet + "/phone", Bound: phone, IsBound: true,
						Hibernated: true, Extended: true, Until: host.until,
					})
				}
				assert.True(t, sleeps())
				handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
				pass(2 * time.Second)
				assert.InDelta(t, 10*time.Minute, time.Until(host.until), float64(3*time.Second),
					"want the normal timeout after a message")
				if !restart { // otherwise the Engine does not know the host's normal time
					pass(9 * time.Minute)
					assert.True(t, sleeps())
					pass(2 * time.Minute)
					assert.False(t, sleeps())
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

func TestSnapshotUntilWithAdvice(t *testing.T) {
	now := time.Unix(1e9, 0)
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone}})
	for _, ev := range []Event{
		SessionOpen{Session: phoneSession}, PushEnable{Session: phoneSession, Key: phone},
		HibernationStart{Session: phoneSession, Until: now.Add(time.Minute), Extendable: true},
	} {
		a.Handle(ev, Facts{Now: now}, nil)
	}
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	b, err := RestoreAccount(juliet, nil, data)
	require.NoError(t, err)
	b.Load(a.Registrations(), now, nil)
	_, next := b.Over(now)
	assert.Equal(t, now.Add(72*time.Hour).UTC(), next.UTC())
	now = now.Add(time.Hour)
	b.Remove(phone, ReasonRemoved, nil) // ends the Advice
	_, next = b.Over(now)
	assert.Equal(t, now.Add(time.Minute).UTC(), next.UTC())
}
