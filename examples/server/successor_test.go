package main

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push/examples/server/internal/peer"
)

// TestSuccessor lets one of two clients die, and log in with a new resource. It
// must get its messages at once, and only once, whether the server has noticed
// its end or not. The other client must get no message twice.
func TestSuccessor(t *testing.T) {
	for _, noticed := range []bool{true, false} {
		t.Run(fmt.Sprint("noticed=", noticed), func(t *testing.T) {
			bubble(t, func(w *world) {
				connect := func(resource string) (*peer.Client, *bodies) {
					got, login := &bodies{seen: make(map[string]int)}, w.login("juliet", resource)
					login.Got = got.got
					c, err := peer.Connect(pipe(w.srv.ServeClient), login)
					w.ok(err)
					w.ok(c.Available())
					w.ok(c.Settle(w.ctx()))
					return c, got
				}
				_, other := connect("other")
				dead, _ := connect("first")
				romeo := w.connect("romeo", "balcony")
				if synctest.Wait(); noticed {
					dead.Drop()
				} else {
					dead.Abandon()
				}
				romeo.Chat("juliet@localhost", "to both")
				romeo.Chat(dead.JID, "to the dead one")
				time.Sleep(time.Second)

				again, got := connect("second")
				w.ok(again.Body(w.soon(), "to both"))
				w.ok(again.Body(w.soon(), "to the dead one"))
				for _, text := range []string{"still to the dead one", "and again"} {
					romeo.Chat(dead.JID, text)
					w.ok(again.Body(w.soon(), text))
				}
				dead.Drop()
				time.Sleep(time.Hour) // the old session ends
				got.check(w.t.(*testing.T), "the new session", 4)
				other.check(w.t.(*testing.T), "the other client", 1)
			})
		})
	}
}
