package main

import (
	"context"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// overTCP runs the server and a push service until the test ends. It returns a
// function that logs a client in.
func overTCP(t *testing.T, dir string) (*world, func(user, resource string) *peer.Client) {
	t.Helper()
	told, stop := started(t, "-data", dir, "-user", "juliet:pw", "-user", "romeo:pw", "-user",
		"nurse:pw", "-component-secret", "s")
	service, err := peer.ConnectService(dialTCP(t, told["components"]), pushDomain, "s")
	w := &world{t: t, svc: service}
	w.ok(err)
	var clients []*peer.Client
	t.Cleanup(func() {
		for _, c := range clients {
			c.Close()
		}
		service.Close()
		stop()
	})
	return w, func(user, resource string) *peer.Client {
		t.Helper()
		c, err := peer.Connect(dialTCP(t, told["clients"]), w.login(user, resource))
		w.ok(err)
		w.ok(c.Available())
		clients = append(clients, c)
		return c
	}
}

// TestChatOpenElsewhere opens a chat on the laptop, while the phone has no
// session. The laptop only reports this by a chat state, which is not archived.
// The next notification must not count the messages of that chat.
func TestChatOpenElsewhere(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	w, login := overTCP(t, t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	laptop, phone, romeo, nurse := login("juliet", "laptop"), login("juliet", "phone"),
		login("romeo", "balcony"), login("nurse", "kitchen")
	w.ok(phone.EnablePush(ctx, pushDomain, "n1", ""))
	phone.Close()
	say := func(c *peer.Client, text, count string) {
		t.Helper()
		_, err := c.Chat("juliet@localhost", text)
		w.ok(err)
		p, err := w.svc.Next(ctx)
		w.ok(err)
		if !p.Alert || p.Count != count {
			t.Errorf("%q: message-count %q, alert %v, want %s and true", text, p.Count,
				p.Alert, count)
		}
		w.ok(laptop.Body(ctx, text))
	}
	say(romeo, "one", "1")
	say(romeo, "two", "2")
	w.ok(laptop.Send(element.New("", "message", "to", "romeo@localhost", "type",
		"chat").Add(element.New("http://jabber.org/protocol/chatstates", "active"))))
	_, err := romeo.Receive(ctx, func(e *element.Element) bool {
		return e.Child("http://jabber.org/protocol/chatstates", "active") != nil
	})
	w.ok(err)
	say(nurse, "three", "1")
}

// TestReactionsByPush2 sends a reaction to a message of the user, whose phone
// uses Push 2.0 and wants the content of important messages. The phone must
// receive the reaction. When the reaction is removed, the phone must not be
// notified.
func TestReactionsByPush2(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	t.Parallel()
	w, login := overTCP(t, t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	phone, romeo := login("juliet", "phone"), login("romeo", "balcony")
	d := w.enable2(phone, "important")
	id, err := phone.Chat("romeo@localhost", "good night")
	w.ok(err)
	w.ok(romeo.Body(ctx, "good night"))
	phone.Close()

	react := func(emoji ...string) {
		reactions := element.New("urn:xmpp:reactions:0", "reactions", "id", id)
		for _, e := range emoji {
			reactions.Add(element.New("urn:xmpp:reactions:0", "reaction").Add(e))
		}
		w.ok(romeo.Send(element.New("", "message", "to", "juliet@localhost", "type", "chat", "id",
			"r"+id).Add(reactions, element.New(nsHints, "store"))))
	}
	receive := func() *element.Element {
		m, err := w.svc.Message(ctx)
		w.ok(err)
		if got := m.Child(nsPush2Enable, "notification").Child(nsPush2Enable,
			"priority").Text(); got != "normal" {
			t.Errorf("priority %q, want normal", got)
		}
		return d.open(w, m)
	}
	react("🌹")
	if m := receive(); m.Child("urn:xmpp:reactions:0", "reactions").Get("id") != id ||
		m.Child("urn:xmpp:reactions:0", "reactions").First().Text() != "🌹" {
		t.Errorf("the device received %s, want the reaction", m)
	}
	react()
	_, err = romeo.Chat("juliet@localhost", "sweet sorrow")
	w.ok(err)
	if m := receive(); m.Child("", "body").Text() != "sweet sorrow" {
		t.Errorf("the device received %s, want the next message", m)
	}
}

// TestReplyFromStrangerAfterRestart uses a phone that only wants notifications
// of contacts. Its user writes to somebody who is not a contact. The reply must
// notify the phone, even if it arrives after a restart of the server.
func TestReplyFromStrangerAfterRestart(t *testing.T) {
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	t.Run("before", func(t *testing.T) {
		w, login := overTCP(t, dir)
		phone, nurse := login("juliet", "phone"), login("nurse", "kitchen")
		w.ignoreUnknown(phone)
		_, err := phone.Chat("nurse@localhost", "are you there?")
		w.ok(err)
		w.ok(nurse.Body(ctx, "are you there?"))
	})
	t.Run("after", func(t *testing.T) {
		w, login := overTCP(t, dir)
		romeo, nurse := login("romeo", "balcony"), login("nurse", "kitchen")
		_, err := romeo.Chat("juliet@localhost", "a stranger's")
		w.ok(err)
		_, err = nurse.Chat("juliet@localhost", "madam!")
		w.ok(err)
		p, err := w.svc.Next(ctx)
		w.ok(err)
		if !p.Alert || p.Count != "1" {
			t.Errorf("message-count %q, alert %v; want 1 and true, for the reply only",
				p.Count, p.Alert)
		}
	})
}

// ignoreUnknown enables push for contacts only, as Siskin does.
func (w *world) ignoreUnknown(phone *peer.Client) {
	w.t.Helper()
	_, err := phone.Request(w.ctx(), "set", "",
		element.New("urn:xmpp:push:0", "enable", "jid", pushDomain, "node", "n1").Add(
			element.New("tigase:push:filter:ignore-unknown:0", "ignore-unknown")))
	w.ok(err)
}

// TestReplyFromStrangerAfterMonth is like TestReplyFromStrangerAfterRestart,
// but the reply arrives after a month. By then, the Engine has forgotten that
// the user wrote, but the server has not.
func TestReplyFromStrangerAfterMonth(t *testing.T) {
	bubble(t, func(w *world) {
		phone, romeo, nurse := w.connect("juliet", "phone"), w.connect("romeo", "balcony"),
			w.connect("nurse", "kitchen")
		w.ignoreUnknown(phone)
		_, err := phone.Chat("nurse@localhost", "are you there?")
		w.ok(err)
		phone.Close()
		time.Sleep(31 * 24 * time.Hour)
		_, err = romeo.Chat("juliet@localhost", "a stranger's")
		w.ok(err)
		w.published(time.Minute)
		_, err = nurse.Chat("juliet@localhost", "madam!")
		w.ok(err)
		w.published(time.Minute, "n1 alert")
	})
}
