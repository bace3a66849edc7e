package main

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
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

// TestSameResource lets one of two clients die, and log in with its old
// resource, as profanity does. That ends the old session. The client must get
// its messages, although the other client has them too.
func TestSameResource(t *testing.T) {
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
		w.drop(dead)
		romeo.Chat("juliet@localhost", "to both")
		romeo.Chat(dead.JID, "to the dead one")
		romeo.Send(element.New("", "message", "type", "chat", "to", "juliet@localhost").Add(
			element.New("", "body").Add("not archived"),
			element.New(nsHints, "no-permanent-store")))
		time.Sleep(time.Second)
		again, got := connect("first")
		time.Sleep(time.Second)
		got.check(t, "the new session", 3)
		w.ok(again.Settle(w.ctx()))
		again.Close()
		_, got = connect("first")
		time.Sleep(time.Hour)
		got.check(t, "the third session", 0)
		other.check(t, "the other client", 3)
	})
}
