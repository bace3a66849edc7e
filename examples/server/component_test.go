package main

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestHandshakeFirst checks that a component gets the reply to its handshake
// before any other stanza.
func TestHandshakeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 0)
		for range 50 {
			var in atomic.Bool
			go func() {
				for !in.Load() {
					if s := w.srv.component("late.localhost"); s != nil {
						s.sendBytes([]byte("<message/>"))
						return
					}
				}
			}()
			late, err := peer.ConnectService(pipe(w.srv.ServeComponent), "late.localhost", "secret")
			in.Store(true)
			w.ok(err)
			late.Close()
		}
	})
}

// TestComponentMessageIsAtomic checks that a message from a component is
// written to the archive and to the queue of its recipient in one transaction.
// Otherwise the recipient would miss it if the server were killed in between.
func TestComponentMessageIsAtomic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		phone := w.connect("juliet", "phone")
		w.drop(phone)
		synctest.Wait()
		for i := range 200 {
			w.ok(w.svc.Send(element.New("", "message", "type", "chat", "from", pushDomain, "to",
				"juliet@localhost").Add(element.New("", "body").Add("x"))))
			for archived, queued, looked := 0, 0, 0; archived <= i; looked++ {
				w.ok(w.srv.db.Read(func(scan func(...any) error) error {
					return scan(&archived, &queued)
				},
					"SELECT (SELECT count(*) FROM message), (SELECT count(*) FROM queue WHERE message)"))
				if archived != queued {
					t.Fatalf("%d messages are archived, but %d are queued", archived, queued)
				}
				if looked > 100 {
					// Virtual time passes when all goroutines are waiting.
					time.Sleep(time.Millisecond)
				}
			}
		}
	})
}

// TestServiceSecret checks that a name with its own secret belongs to one
// component, whether that is connected or not.
func TestServiceSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 0)
		w.srv.cfg.ServiceSecrets = map[string]string{"a.localhost": "a", "b.localhost": "b"}
		connect := func(domain, secret string) (*peer.PushService, error) {
			return peer.ConnectService(pipe(w.srv.ServeComponent), domain, secret)
		}
		for _, c := range [][2]string{
			{"a.localhost", "b"}, {"A.localhost", "secret"}, {"c.localhost", "a"},
		} {
			if _, err := connect(c[0], c[1]); err == nil {
				t.Errorf("%s was accepted with the secret %q", c[0], c[1])
			}
		}
		lost, err := connect("a.localhost", "a")
		w.ok(err)
		_, err = connect("a.localhost", "a")
		w.ok(err)
		if _, err := lost.Next(w.ctx()); err != peer.ErrGone {
			t.Errorf("the older connection: got %v, want ErrGone", err)
		}
	})
}
