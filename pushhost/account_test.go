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

// This file tests when the Host keeps an account, and the timer of all
// accounts.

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
	inCluster(t, func(w *world) {
		w.AckTimeout = 2 * time.Second
		late := make(chan time.Time, 10)
		w.answerWith(func(_ context.Context, ev push.Event) error {
			if _, ok := ev.(push.AckDelayed); ok {
				late <- time.Now()
			}
			return nil
		})
		for round := range 2 { // the timer has stopped before the second time
			var want []time.Time
			for i := range 3 {
				s := w.Open(pushhost.Client{JID: fmt.Sprintf("u%d@example.com/%d", i, round)})
				s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				s.ToClient(said("romeo", "1", "Hi"))
				want = append(want, time.Now().Add(w.AckTimeout))
				time.Sleep(300 * time.Millisecond)
			}
			time.Sleep(time.Hour)
			require.Len(w, late, len(want))
			for _, at := range want {
				require.WithinDuration(w, at, <-late, 0)
			}
		}
	})
}

func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hostOf(t, func(context.Context, push.Event) error { return nil })
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		for i := range 20_000 { // the server reports no acknowledgements, and strangers play rooms
			s.ToClient(el(`<presence from="%d@evil.example/x">`+
				`<x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x>`+
				`</presence>`, i))
		}
		all := []*pushhost.Session{s}
		for i := range 200 { // the server closes no session
			all = append(all, h.Open(pushhost.Client{JID: fmt.Sprint("nurse@example.com/", i)}))
			h.Message(fmt.Sprint(i, "@example.com"), "1", pushhost.XML(benchMessage))
		}
		synctest.Wait()
		require.Equal(t, map[string]int{
			"accounts": 2, "sessions": 129, "entries": 1 << 14, "rooms": 1000,
		}, h.Sizes())
		for _, s := range all {
			s.Close()
		}
		time.Sleep(2 * time.Minute)
		require.Empty(t, h.Sizes())
	})
}
