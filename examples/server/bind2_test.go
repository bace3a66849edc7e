package main

import (
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestClientID tests rule R14. If a client has sent its ID, the server
// recognises it after a new login, without another request to enable push.
func TestClientID(t *testing.T) {
	bubble(t, func(w *world) {
		romeo := w.connect("romeo", "balcony")
		inline := func(client string) *peer.Client {
			t.Helper()
			l := w.login("juliet", "Phone")
			l.Client = client
			c, err := peer.Connect(pipe(w.srv.ServeClient), l)
			w.ok(err)
			w.ok(c.Available())
			return c
		}
		phone := inline("d4565fa7-4d72-4749-b3d3-740edbf87770")
		if !strings.HasPrefix(phone.JID, "juliet@localhost/Phone~") {
			t.Errorf("bound JID %s, want one that begins with juliet@localhost/Phone~", phone.JID)
		}
		first := phone.JID
		w.ok(phone.EnablePush(w.ctx(), pushDomain, "n1", ""))
		phone.Close()
		romeo.Chat("juliet@localhost", "one")
		w.published(time.Second, "n1 alert")

		// The client logs in again without enabling push. The device counts as
		// connected, and later as hibernated.
		phone = inline("d4565fa7-4d72-4749-b3d3-740edbf87770")
		if phone.JID != first {
			t.Errorf("bound JID %s, want %s as before", phone.JID, first)
		}
		// It has not queried the archive yet, so it gets the offline message.
		w.ok(phone.Body(w.ctx(), "one"))
		if got := archive(w.t, phone); len(got) != 1 {
			t.Errorf("the archive contains %q, want one message", got)
		}
		romeo.Chat("juliet@localhost", "two")
		w.ok(phone.Body(w.ctx(), "two"))
		w.published(time.Minute)
		w.drop(phone)
		romeo.Chat("juliet@localhost", "three")
		w.published(2*time.Second, "n1 alert")
		phone = w.resume(phone)
		w.ok(phone.Body(w.ctx(), "three"))
		romeo.Chat("juliet@localhost", "four")
		w.ok(phone.Body(w.ctx(), "four"))
		w.published(time.Minute)

		// Carbon copies are enabled, so the client receives what the account
		// sends from other devices.
		other := inline("0f3a2f4e-5b66-4f0e-9f04-9a0f6e0c2a11")
		other.Chat("romeo@localhost", "mine")
		w.ok(phone.Body(w.ctx(), "mine"))

		// Another client has connected. Messages that only this one receives
		// must still notify the phone.
		phone.Close()
		romeo.Chat("juliet@localhost", "five")
		w.ok(other.Body(w.ctx(), "five"))
		w.published(time.Second, "n1 alert")

		// If the same client connects again, its new session replaces the older
		// one.
		again := inline("0f3a2f4e-5b66-4f0e-9f04-9a0f6e0c2a11")
		if _, err := other.Receive(w.ctx(), func(*element.Element) bool {
			return false
		}); err != peer.ErrGone {
			t.Errorf("the older session: got %v, want ErrGone", err)
		}
		again.Close()
		romeo.Close()
	})
}
