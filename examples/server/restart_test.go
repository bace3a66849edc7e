package main

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestCallAcrossRestart restarts the server while a call waits for an
// unavailable push service. When the service is available, the phone must ring
// within seconds. For a call that began minutes ago, it must show a missed call
// instead.
func TestCallAcrossRestart(t *testing.T) {
	for _, c := range []struct {
		down, within time.Duration
		rings        bool
	}{{10 * time.Second, 10 * time.Second, true}, {5 * time.Minute, time.Hour, false}} {
		t.Run(c.down.String(), func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := &world{t: t}
				var last atomic.Int32 // class of the last publish
				start := func() (stop func()) {
					o := &options{Config: Config{Domain: "localhost", ComponentSecret: "secret",
						Data: dir, Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
						AckDelay: 3 * time.Second, ResumeTimeout: 10 * time.Minute,
						Observer: &push.Observer{Sent: func(_ time.Time, n *push.Notification) {
							last.Store(int32(n.Class))
						}}}}
					db, err := openStore(t.Context(), o)
					w.ok(err)
					w.srv, err = NewServer(o.Config)
					w.ok(err)
					for i := range 2 {
						w.ok(w.srv.AddAccount(user(i), "pw"))
					}
					w.ok(w.srv.restore())
					return func() {
						w.ok(w.srv.Close(t.Context()))
						w.ok(db.Close())
					}
				}
				stop := start()
				phone := w.connect("juliet", "phone")
				w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
				phone.Close()
				romeo := w.connect("romeo", "balcony")
				w.ok(romeo.Send(element.New("", "message", "type", "chat", "to",
					"juliet@localhost").Add(
					element.New("urn:xmpp:jingle-message:0", "propose", "id",
						"c1").Add(element.New("urn:xmpp:jingle:apps:rtp:1", "description", "media",
						"audio")))))
				w.ok(romeo.Settle(w.ctx()))
				time.Sleep(5 * time.Second)
				stop()
				time.Sleep(c.down)
				stop = start()
				defer stop()
				var err error
				w.svc, err = peer.ConnectService(pipe(w.srv.ServeComponent), pushDomain, "secret")
				w.ok(err)
				ctx, cancel := context.WithTimeout(t.Context(), c.within)
				defer cancel()
				if _, err := w.svc.Next(ctx); err != nil {
					t.Fatal(err)
				}
				if rings := push.Class(last.Load()) == push.ClassUrgent; rings != c.rings {
					t.Errorf("published as a call: %t", rings)
				}
			})
		})
	}
}

// An orderly restart does not notify a phone of the last messages again.
func TestOrderlyRestartRingsNothing(t *testing.T) {
	onDisk(t, func(w *world, dir string) {
		start := func() {
			w.restart(dir, "juliet:pw", "romeo:pw")
			var err error
			w.svc, err = peer.ConnectService(pipe(w.srv.ServeComponent), pushDomain, "secret")
			w.ok(err)
		}
		start()
		phone := w.connect("juliet", "phone")
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "phone", ""))
		phone.Close()
		_, err := w.connect("romeo", "balcony").Chat("juliet@localhost", "hi")
		w.ok(err)
		w.published(time.Hour, "phone alert")
		start()
		w.published(time.Hour)
	})
}

// A component can deliver a message while the Engine closes. The Engine refuses
// the event, so the server must report the message again after the restart.
func TestMessageDuringStopRingsAfterRestart(t *testing.T) {
	onDisk(t, func(w *world, dir string) {
		start := func() {
			w.restart(dir, "juliet:pw", "romeo:pw")
			var err error
			w.svc, err = peer.ConnectService(pipe(w.srv.ServeComponent), pushDomain, "secret")
			w.ok(err)
		}
		start()
		for _, name := range []string{"juliet", "romeo"} {
			phone := w.connect(name, "phone")
			w.ok(phone.EnablePush(w.ctx(), pushDomain, name, ""))
			phone.Close()
		}
		time.Sleep(time.Second)
		first := w.srv
		write := func(to string) {
			first.accept(element.New("", "message", "type", "chat", "from", "bot@"+pushDomain,
				"to", to).Add(element.New("", "body").Add("hi")))
		}
		w.svc.Answer(func(peer.Publish) (errorType, condition string) {
			time.Sleep(time.Second) // the Engine is closing, and waits for this answer
			write("juliet@localhost")
			time.Sleep(time.Second)
			return "", ""
		})
		write("romeo@localhost")
		synctest.Wait()
		start()
		w.published(time.Hour, "juliet alert")
	})
}

// A client that resumes with a lower count than it has acknowledged is refused.
func TestResumptionWithALowerCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		phone := w.connect("juliet", "phone")
		w.drop(phone)
		synctest.Wait()
		a := w.srv.accountNamed("juliet")
		a.mu.Lock()
		a.sessions[0].sm.acked += 10 // the client has forgotten these
		a.mu.Unlock()
		if _, err := phone.Resume(pipe(w.srv.ServeClient)); err == nil {
			t.Error("the session was resumed")
		}
	})
}
