package main

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// stalling is a connection whose reads can be stopped.
type stalling struct {
	net.Conn
	gate chan struct{} // Read waits while it contains a value
}

func (c *stalling) Read(b []byte) (int, error) {
	c.gate <- struct{}{}
	<-c.gate
	return c.Conn.Read(b)
}

// expectTooMuch checks that a client has received the error for a full backlog.
func (w *world) expectTooMuch(c *peer.Client) {
	w.t.Helper()
	w.ok(c.Settle(w.ctx()))
	e, err := c.Receive(w.soon(), isError("policy-violation"))
	if err != nil || !strings.Contains(e.String(), "too much") {
		w.t.Errorf("%s got no error that says that it has sent too much", c.JID)
	}
}

// TestBacklogHitsSender has a stranger send too much to an account. The
// stranger must get an error. The account must keep its session, and receive
// the next message of a friend.
func TestBacklogHitsSender(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("moves megabytes")
	}
	large := strings.Repeat("x", 250_000)
	for _, c := range []struct {
		name, state, stanza string
		n                   int
	}{
		{"short messages", "asleep", "<message type='chat' to='juliet@localhost'><body>x</body></message>", 3000},
		{"large messages", "offline", "<message type='chat' to='juliet@localhost'><body>" + large + "</body></message>", 12},
		{"requests", "asleep", "<iq type='get' id='q' to='juliet@localhost/phone'><x xmlns='urn:x'>" + large + "</x></iq>", 12},
		{"headlines", "not reading", "<message type='headline' to='juliet@localhost'><body>" + large + "</body></message>", 12},
		{"chat states", "inactive", "<message type='chat' id='" + large +
			"' to='juliet@localhost'><x xmlns='http://jabber.org/protocol/chatstates'>" +
			"</x></message>", 12},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(w *world) {
				conn, login := &stalling{pipe(w.srv.ServeClient), make(chan struct{}, 1)},
					w.login("juliet", "phone")
				login.Resumable = c.state != "not reading"
				phone, err := peer.Connect(conn, login)
				w.ok(err)
				w.ok(phone.Available())
				romeo, nurse := w.connect("romeo", "balcony"), w.connect("nurse", "n")
				synctest.Wait()
				var back func()
				switch c.state {
				case "asleep":
					phone.Drop()
					back = func() { phone = w.resume(phone) }
				case "offline":
					phone.Close()
					back = func() { phone = w.connect("juliet", "phone") }
				case "not reading":
					conn.gate <- struct{}{}
					back = func() { <-conn.gate }
				case "inactive":
					w.ok(phone.Nonza(element.New(nsCSI, "inactive")))
					back = func() { w.ok(phone.Nonza(element.New(nsCSI, "active"))) }
				}
				for i := range c.n {
					if c.state == "inactive" { // only the latest of each resource is kept
						w.ok(nurse.Settle(w.ctx()))
						nurse = w.connect("nurse", fmt.Sprint(i))
					}
					w.ok(nurse.Raw([]byte(c.stanza)))
				}
				w.expectTooMuch(nurse)
				w.ok(romeo.Send(element.New("", "message", "type", "chat", "to",
					"juliet@localhost").Add(
					element.New("", "body").Add("from a friend"),
					element.New(nsHints, "no-permanent-store"))))
				w.ok(romeo.Settle(w.ctx()))
				back()
				w.ok(phone.Body(w.soon(), "from a friend"))

				// After the delivery, the stranger has a share again.
				time.Sleep(time.Second)
				nurse.Chat("juliet@localhost", large)
				w.ok(phone.Body(w.soon(), large))
				w.expectNoBacklog()
			})
		})
	}
}

// TestBacklogOfDomain has a component invent senders and a room write a lot,
// while a phone sleeps. Users of this server must still reach the phone, and
// the room must still reach a connected client.
func TestBacklogOfDomain(t *testing.T) {
	skipHeavy(t, "sends megabytes")
	t.Parallel()
	bubble(t, func(w *world) {
		phone, laptop, romeo := w.connect("juliet", "phone"), w.connect("juliet", "laptop"),
			w.connect("romeo", "balcony")
		w.drop(phone)
		large := strings.Repeat("x", 100_000)
		say := func(room int, to, body string) {
			w.ok(w.svc.Send(element.New("", "message", "type", "groupchat", "to", to,
				"from", fmt.Sprint("room", room, "@", pushDomain, "/tybalt")).Add(element.New("",
				"body").Add(body))))
		}
		for i := range 100 {
			say(i, phone.JID, large)
		}
		say(0, laptop.JID, large)
		w.ok(laptop.Body(w.soon(), large))
		romeo.Chat(phone.JID, large+"from a friend")
		w.ok(romeo.Settle(w.ctx()))
		phone = w.resume(phone)
		w.ok(phone.Body(w.soon(), large+"from a friend"))
		w.expectNoBacklog()
	})
}

// TestBacklogOfComponent has a user send too much to a push service that reads
// slowly. The service must keep its connection.
func TestBacklogOfComponent(t *testing.T) {
	if testing.Short() {
		t.Skip("sends megabytes")
	}
	bubble(t, func(w *world) {
		conn := &stalling{pipe(w.srv.ServeComponent), make(chan struct{}, 1)}
		_, err := peer.ConnectService(conn, "slow.localhost", "secret")
		w.ok(err)
		nurse := w.connect("nurse", "n")
		conn.gate <- struct{}{}
		for range 12 {
			w.ok(nurse.Raw([]byte("<message type='headline' to='slow.localhost'>" +
				strings.Repeat("x", 250_000) + "</message>")))
		}
		w.expectTooMuch(nurse)
		<-conn.gate
		w.expectNoBacklog()
		if w.srv.component("slow.localhost") == nil {
			t.Error("the service has lost its connection")
		}
	})
}

// TestBacklogOfSender has a user write to many accounts, and little to each.
func TestBacklogOfSender(t *testing.T) {
	skipHeavy(t, "sends megabytes")
	t.Parallel()
	bubble(t, func(w *world) {
		nurse, juliet := w.connect("nurse", "n"), w.connect("juliet", "phone")
		for i := range 36 {
			w.ok(w.srv.AddAccount(fmt.Sprint("u", i), "pw"))
			nurse.Chat(fmt.Sprint("u", i, "@localhost"), strings.Repeat("x", 250_000))
		}
		w.expectTooMuch(nurse)
		nurse.Chat("juliet@localhost", "a short message still arrives")
		w.ok(juliet.Body(w.soon(), "a short message still arrives"))
	})
}

// TestBacklogOfOwnRequests has a client acknowledge none of its answers. Its
// session must end, and the account's sleeping phone must keep its own.
func TestBacklogOfOwnRequests(t *testing.T) {
	skipHeavy(t, "sends megabytes")
	t.Parallel()
	bubble(t, func(w *world) {
		phone, greedy := w.connect("juliet", "phone"), w.connect("juliet", "greedy")
		w.drop(phone)
		greedy.Deaf()
		for i := 0; i < 60 &&
			greedy.Raw([]byte("<iq type='get' id='"+strings.Repeat("x", 250_000)+
				"'/>")) == nil; i++ {
		}
		if _, err := greedy.Receive(w.soon(), withID("never")); err != peer.ErrGone {
			t.Errorf("got %v, want ErrGone", err)
		}
		w.resume(phone)
		w.expectNoBacklog()
	})
}

// TestConnectionsOfAccount logs in many times without binding a resource.
func TestConnectionsOfAccount(t *testing.T) {
	bubble(t, func(w *world) {
		for range 100 {
			conn := pipe(w.srv.ServeClient)
			go io.Copy(io.Discard, conn)
			go conn.Write([]byte(streamHeader + "<auth xmlns='" + nsSASL +
				"' mechanism='PLAIN'>AG51cnNlAHB3</auth>" + streamHeader))
		}
		time.Sleep(5 * time.Second)
		w.srv.mu.Lock()
		defer w.srv.mu.Unlock()
		if n := len(w.srv.streams) - 1; n != 2*maxSessions {
			t.Errorf("the account has %d connections", n)
		}
	})
}

// expectNoBacklog checks that nothing counts as waiting any more.
func (w *world) expectNoBacklog() {
	w.t.Helper()
	time.Sleep(time.Second)
	for a := range w.srv.allAccounts() {
		a.backlog.mu.Lock()
		if a.backlog.total.Load() != 0 || a.sent.Load() != 0 || len(a.backlog.by) > 0 {
			w.t.Errorf("%s: %d bytes are sent, and waiting are %v", a.jid, a.sent.Load(),
				a.backlog.by)
		}
		a.backlog.mu.Unlock()
	}
}
