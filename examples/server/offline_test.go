package main

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestOfflineMessageWithCarbon stores a message for Juliet offline. Her tablet,
// which is not available, has received a carbon copy and does not acknowledge
// it. When the tablet's session ends, the message must still be stored exactly
// once.
func TestOfflineMessageWithCarbon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2)
		tablet, err := peer.Connect(pipe(w.srv.ServeClient), w.login("juliet", "tablet"))
		w.ok(err)
		w.ok(tablet.EnableCarbons(w.ctx()))
		romeo := w.connect("romeo", "balcony")
		synctest.Wait()
		tablet.Deaf()
		_, err = romeo.Chat("juliet@localhost", "hello")
		w.ok(err)
		w.ok(tablet.Body(w.ctx(), "hello"))
		w.drop(tablet)
		time.Sleep(time.Hour) // so that the session ends

		phone := w.connect("juliet", "phone")
		w.ok(phone.Body(w.ctx(), "hello"))
		w.nothing(phone, "the same message again", func(e *element.Element) bool {
			return peer.BodyOf(e) == "hello"
		})
		phone.Close()
		romeo.Close()
	})
}

// TestOfflineAndRestart delivers an offline message that is not archived, and
// kills the server before the phone has acknowledged it. After that, the
// message must not be stored offline any more.
func TestOfflineAndRestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	login := func(user string) peer.Login {
		return peer.Login{
			Domain: "localhost", User: user, Password: "pw", Resource: "r", Resumable: true,
		}
	}
	args := []string{"-user", "juliet:pw", "-user", "romeo:pw"}
	p := start(t, dir, args...)
	romeo, err := peer.Connect(p.dial(), login("romeo"))
	ok(err)
	ok(romeo.Send(element.New("", "message", "type", "chat", "to", "juliet@localhost").Add(
		element.New("", "body").Add("hello"), element.New(nsHints, "no-permanent-store"))))
	ok(romeo.Settle(t.Context()))
	phone, err := peer.Connect(p.dial(), login("juliet"))
	ok(err)
	phone.Deaf()
	ok(phone.Available())
	ok(phone.Body(t.Context(), "hello"))
	p.end(syscall.SIGKILL)

	p = start(t, dir, args...)
	defer p.end(syscall.SIGTERM)
	again := &bodies{seen: make(map[string]int)}
	l := login("juliet")
	l.Got = again.got
	phone, err = phone.ResumeAs(p.dial(), l)
	ok(err)
	ok(phone.Available())
	ok(phone.Settle(t.Context()))
	again.check(t, "juliet", 0)
}
