package test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestUntil tests HibernationStart.Until. The host does not notice when a
// hibernated session ends, so the Engine closes the session itself.
func TestUntil(t *testing.T) {
	for _, c := range []struct {
		name string
		evs  func(until time.Time) []Event
		over bool
	}{
		{"hibernated", func(until time.Time) []Event {
			return []Event{HibernationStart{Session: phoneSession, Until: until}}
		}, true},
		{"resumed in time", func(until time.Time) []Event {
			return []Event{
				HibernationStart{Session: phoneSession, Until: until},
				HibernationEnd{Session: phoneSession},
			}
		}, false},
		{"restored", func(until time.Time) []Event {
			return []Event{
				SessionRestored{
					Session: phoneSession, JID: juliet + "/phone", Bound: phone, IsBound: true,
					Hibernated: true, Until: until,
				},
			}
		}, true},
		{"without Until", func(time.Time) []Event {
			return []Event{HibernationStart{Session: phoneSession}}
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var told []string
				e := newEngine(t, Config{
					Publisher: &service{}, Observer: &Observer{
						Decided: func(_ uint64, at time.Time, ev Event, _ *Decision,
							_ time.Duration) {
							told = append(told, ev.Name())
						},
					},
				})
				handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"})
				handle(t, e, PushEnable{Session: phoneSession, Key: phone})
				for _, ev := range c.evs(time.Now().Add(10 * time.Minute)) {
					d := handle(t, e, ev)
					assert.Equal(t, c.name == "without Until", len(d.Advice) > 0,
						"want Advice only without Until")
				}
				sessions := func() int {
					st, err := e.Inspect(t.Context(), juliet)
					require.NoError(t, err)
					return len(st.Sessions)
				}
				pass(10*time.Minute - time.Second)
				assert.Equal(t, 1, sessions())
				pass(2 * time.Second)
				if c.over {
					assert.Zero(t, sessions())
					assert.Equal(t, "session-close", told[len(told)-1],
						"want a SessionClose event for the Observer")
				} else {
					assert.Equal(t, 1, sessions())
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestSnapshotUntil checks the same for an account that is restored from a
// snapshot.
func TestSnapshotUntil(t *testing.T) {
	now := time.Unix(1e9, 0)
	a := NewAccount(juliet, nil, nil)
	a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: now}, nil)
	a.Handle(HibernationStart{Session: phoneSession, Until: now.Add(time.Minute)},
		Facts{Now: now}, nil)
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	b, err := RestoreAccount(juliet, nil, data)
	require.NoError(t, err)
	id, next := b.Over(now)
	assert.Empty(t, id)
	assert.Equal(t, now.Add(time.Minute).UTC(), next.UTC())
	id, _ = b.Over(next)
	assert.Equal(t, phoneSession.ID, id)
}
