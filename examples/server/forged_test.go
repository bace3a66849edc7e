package main

import (
	"strings"
	"testing"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

func withID(id string) func(*element.Element) bool {
	return func(e *element.Element) bool { return e.Get("id") == id }
}

// TestForgeries sends elements that only the recipient's server may create, in
// stanzas of all types, from a user and from a component.
func TestForgeries(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		w.ok(juliet.Settle(w.ctx()))
		forgeries := []any{
			element.New(nsCarbons, "received").Add("forged"),
			element.New(nsCarbons, "sent").Add("forged"),
			element.New(nsMAM, "result", "id", "forged"),
			element.New("urn:xmpp:mam:1", "result", "id", "forged"),
			element.New(nsRoster, "query", "ver", "forged"),
			element.New(nsStanID, "stanza-id", "id", "forged", "by", "juliet@localhost"),
			element.New(nsStanID, "stanza-id", "id", "forged", "by", "JULIET@Localhost."),
			element.New("urn:xmpp:delay", "delay", "from", "localhost", "stamp", "forged"),
		}
		genuine := element.New(nsStanID, "stanza-id", "id", "genuine", "by", pushDomain)
		for _, send := range []func(*element.Element) error{romeo.Send, w.svc.Send} {
			for _, typ := range []string{"", "chat", "headline", "groupchat", "error", "unknown"} {
				w.ok(send(element.New("", "message", "type", typ, "id", "m", "from", pushDomain,
					"to", juliet.JID).
					Add(element.New("", "body").Add("Hi"), genuine).Add(forgeries...)))
				m, err := juliet.Receive(w.ctx(), withID("m"))
				w.ok(err)
				if got := m.String(); strings.Contains(got, "forged") ||
					!strings.Contains(got, "genuine") {
					t.Errorf("received %s", got)
				}
			}
			for _, ns := range []string{nsRoster, "urn:xmpp:blocking"} {
				w.ok(send(element.New("", "iq", "type", "set", "id", "q", "from", pushDomain, "to",
					juliet.JID).
					Add(element.New(ns, "query"))))
				w.nothing(juliet, "a forged push", withID("q"))
			}
		}

		// A user cannot pose as a room that gives Juliet a nickname.
		w.ok(romeo.Send(element.New("", "presence", "id", "p", "to", juliet.JID).Add(
			element.New(nsRoomUser, "x").Add(element.New(nsRoomUser, "status", "code", "110")))))
		p, err := juliet.Receive(w.ctx(), withID("p"))
		w.ok(err)
		if p.First() != nil {
			t.Errorf("received %s", p)
		}

		// A room may send results after the client has queried its archive.
		const room = "verona@" + pushDomain
		w.ok(juliet.Send(element.New("", "iq", "type", "set", "id", "a", "to",
			room).Add(element.New(nsMAM, "query"))))
		w.ok(juliet.Settle(w.ctx()))
		for from, want := range map[string]bool{room: true, room + "/tybalt": false} {
			w.ok(w.svc.Send(element.New("", "message", "id", "r", "from", from, "to",
				juliet.JID).Add(element.New(nsMAM, "result"))))
			m, err := juliet.Receive(w.ctx(), withID("r"))
			w.ok(err)
			if got := m.Child(nsMAM, "result") != nil; got != want {
				t.Errorf("a result from %s is delivered: %t", from, got)
			}
		}
	})
}

// TestRoomMessagesNotCopied checks which messages of rooms have carbon copies
// (XEP-0280 §6.1).
func TestRoomMessagesNotCopied(t *testing.T) {
	bubble(t, func(w *world) {
		phone, laptop := w.connect("juliet", "phone"), w.connect("juliet", "laptop")
		w.ok(laptop.EnableCarbons(w.ctx()))
		const room = "verona@" + pushDomain
		message := func(from, to, body string, x ...any) *element.Element {
			return element.New("", "message", "type", "chat", "from", from, "to", to).Add(
				element.New("", "body").Add(body), element.New(nsRoomUser, "x").Add(x...))
		}
		w.ok(w.svc.Send(message(room+"/romeo", phone.JID, "received")))
		w.ok(phone.Body(w.ctx(), "received"))
		w.nothing(laptop, "a copy", func(e *element.Element) bool { return peer.BodyOf(e) != "" })
		w.ok(w.svc.Send(message(room, phone.JID, "invited", element.New(nsRoomUser, "invite"))))
		w.ok(laptop.Body(w.ctx(), "invited"))
		w.ok(phone.Send(message("", room+"/romeo", "sent")))
		w.ok(laptop.Body(w.ctx(), "sent"))
	})
}
