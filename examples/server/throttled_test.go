package main

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestCallAfterReadMarker checks a call right after a read marker. Romeo reads
// a message of Juliet, whose phone sleeps, and calls her. fpush delays a
// publish if there was another one in the last 20 seconds. So the call must be
// the first publish.
func TestCallAfterReadMarker(t *testing.T) {
	for name, c := range map[string]struct {
		policy push.Policy
		woken  bool // whether the marker causes a silent wake-up, which would delay the call
	}{
		"by default":                         {},
		"WakeForAll":                         {policy: push.Policy{WakeForAll: true}, woken: true},
		"WakeForAll except for this service": {policy: push.Policy{WakeForAll: true, Services: &push.ServiceTable{pushDomain: {Interval: 20 * time.Second, Loud: true}}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.policy.Delay = -1 // otherwise the wake-up and the call would be one publish
			c.policy.MaxResume, c.policy.MaxErrors = time.Hour, 3
			s, err := NewServer(Config{
				Domain: "localhost", ComponentSecret: "secret", Policy: c.policy,
				AckDelay: time.Hour, ResumeTimeout: time.Hour,
			})
			if err != nil {
				t.Fatal(err)
			}
			w := &world{t: t, srv: s}
			defer func() { w.ok(s.Close(t.Context())) }()
			for _, u := range []string{"juliet", "romeo"} {
				w.ok(s.AddAccount(u, "pw"))
			}
			dial := func(at net.Addr, err error) net.Conn {
				w.ok(err)
				return dialTCP(t, at.String())
			}
			clients, err := s.ListenClients("127.0.0.1:0")
			w.ok(err)
			w.svc, err = peer.ConnectService(dial(s.ListenComponents("127.0.0.1:0")),
				pushDomain, "secret")
			w.ok(err)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			phone, err := peer.Connect(dialTCP(t, clients.String()), w.login("juliet", "phone"))
			w.ok(err)
			w.ok(phone.Available())
			w.ok(phone.EnablePush(ctx, pushDomain, "phone", ""))
			romeo, err := peer.Connect(dialTCP(t, clients.String()), w.login("romeo", "orchard"))
			w.ok(err)
			send := func(payload *element.Element) {
				t.Helper()
				w.ok(romeo.Send(element.New("", "message", "type", "chat", "to", "juliet@localhost",
					"id", payload.Name.Local).Add(payload)))
				w.ok(romeo.Settle(ctx))
			}
			next := func(alert bool) {
				t.Helper()
				p, err := w.svc.Next(ctx)
				w.ok(err)
				if p.Alert != alert {
					t.Fatalf("published %+v, want alert %v", p, alert)
				}
			}
			phone.Drop()
			send(element.New("urn:xmpp:chat-markers:0", "displayed", "id", "m1"))
			if c.woken {
				next(false)
			} else {
				time.Sleep(200 * time.Millisecond) // so that an unwanted wake-up would be noticed
			}
			send(element.New("urn:xmpp:jingle-message:0", "propose", "id",
				"c1").Add(element.New("urn:xmpp:jingle:apps:rtp:1", "description", "media",
				"audio")))
			next(true)
		})
	}
}
