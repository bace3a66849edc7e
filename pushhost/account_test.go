package pushhost_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

func TestIdleAccountsLeaveMemory(t *testing.T) {
	typing := tokens(`<message type="chat" from="romeo@example.net/a"/>`)
	for name, calls := range map[string]func(*world){
		"logout": func(w *world) { w.login("phone").Close() },
		"no event": func(w *world) {
			w.Message(juliet, "", parsed{typing, func(st *push.Stanza) { st.ID = "1" }})
		},
		"archived without a session": func(w *world) { w.chat("1") },
		"forgotten message": func(w *world) {
			w.Message(juliet, "", typing)
			time.Sleep(5 * time.Second)
		},
		"closed": func(w *world) {
			w.Message(juliet, "", typing)
			require.NoError(w, w.Close(w.Context()))
		},
		"call after Close": func(w *world) {
			require.NoError(w, w.Close(w.Context()))
			w.chat("1")
		},
	} {
		inCluster(t, func(w *world) {
			calls(w)
			synctest.Wait()
			require.Empty(w, w.Sizes(), name)
		})
	}
}

// Two clients log in just as their account leaves memory.
func TestLoginWhileAccountIsRemoved(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // Gosched lets the logins begin
	inCluster(t, func(w *world) {
		w.WhileRemoving(juliet, func() {
			go w.login("phone")
			go w.login("laptop")
			runtime.Gosched()
		})
		synctest.Wait()
		require.NoError(w, w.Close(w.Context()))
		require.Len(w, raised[push.SessionClose](w), 2)
	})
}

// All accounts share a timer. Each timeout is on time, whether it comes before
// or after those that are already planned.
func TestTimeoutsOfSeveralAccounts(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.AckTimeout = 2 * time.Second
		late := make(chan time.Time, 10)
		c.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.AckDelayed); ok {
				late <- time.Now()
			}
			return nil
		})
		for range 2 { // the timer has stopped before the second time
			var want []time.Time
			for i := range 3 {
				s := c.Open(pushhost.Client{JID: fmt.Sprintf("u%d@example.com/phone", i)})
				s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				s.ToClient(said("romeo", "1", "Hi"))
				want = append(want, time.Now().Add(c.AckTimeout))
				time.Sleep(300 * time.Millisecond)
			}
			time.Sleep(time.Hour)
			require.Len(c, late, len(want))
			for _, at := range want {
				require.WithinDuration(c, at, <-late, 0)
			}
		}
	})
}

// A session that continues after a restart does not end with the Host. But only
// this process knows which messages the session has missed.
func TestCloseLeavesStoredSession(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		s.State()
		w.chat("missed")
		require.NoError(w, w.Close(w.Context()))
		s.Close()
		require.Equal(w, "missed", raised[push.AckDelayed](w)[0].Stanzas[0].ID)
		require.Empty(w, raised[push.SessionClose](w))
	})
}
