package test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestRestoredWithoutBound checks that a host need not store which registration
// belongs to a session. If it restores the sessions in the order in which they
// began, each of them is bound to the same registration as before.
func TestRestoredWithoutBound(t *testing.T) {
	restored := 0
	for seed := range uint64(1000) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		now := time.Unix(1e9, 0)
		before := NewAccount(juliet, nil, nil)
		raise := func(ev Event) {
			now = now.Add(time.Second)
			before.Handle(ev, Facts{Now: now}, nil)
		}
		var open []*SessionRestored      // all sessions, oldest first
		current := [3]*SessionRestored{} // the newest session of each device
		for n := range 20 {
			device := rnd.IntN(len(current))
			s := current[device]
			k := Key{Service: "push.example.net", Node: fmt.Sprintf("n%d-%d", device, rnd.IntN(2))}
			switch what := rnd.IntN(6); {
			case s == nil || what == 0:
				if s != nil && !s.Hibernated {
					s.Hibernated = true
					raise(HibernationStart{Session: s.Session})
				}
				s = &SessionRestored{Session: SessionID{Account: juliet, ID: fmt.Sprint("s", n)},
					JID: fmt.Sprint(juliet, "/r", device)}
				if device > 0 { // the first device has no client ID
					s.Client = fmt.Sprint("c", device)
				}
				open, current[device] = append(open, s), s
				raise(SessionOpen{Session: s.Session, JID: s.JID, Client: s.Client})
			case s.Hibernated:
				s.Hibernated = false
				raise(HibernationEnd{Session: s.Session})
			case what < 3:
				raise(PushEnable{Session: s.Session, Key: k})
			case what < 4:
				raise(PushDisable{Session: s.Session, Key: k})
			default:
				s.Hibernated = true
				raise(HibernationStart{Session: s.Session})
			}
		}
		after := NewAccount(juliet, nil, before.Registrations())
		late := OpenAccount(juliet, nil) // its registrations are read later
		for _, s := range open {
			after.Handle(*s, Facts{Now: now}, nil)
			late.Handle(*s, Facts{Now: now}, nil)
		}
		late.Load(before.Registrations(), now, nil)
		for i, s := range before.Status(now).Sessions {
			if s.IsBound {
				restored++
				require.Equal(t, s.Bound, after.Status(now).Sessions[i].Bound,
					"seed %d, session %s", seed, s.ID)
				require.Equal(t, s.Bound, late.Status(now).Sessions[i].Bound, "seed %d, session %s",
					seed, s.ID)
				require.True(t, after.Status(now).Sessions[i].IsBound &&
					late.Status(now).Sessions[i].IsBound)
			}
		}
	}
	require.Greater(t, restored, 1000)
}
