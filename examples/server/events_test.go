package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestMonalFeatures checks the features without which Monal turns PEP off
// (handleAccountDiscoInfo in MLIQProcessor.m).
func TestMonalFeatures(t *testing.T) {
	bubble(t, func(w *world) {
		info, err := w.connect("juliet", "phone").Request(w.ctx(), "get", "juliet@localhost",
			element.New(nsDiscoInfo, "query"))
		w.ok(err)
		for f := range strings.FieldsSeq(
			`filtered-notifications publish-options publish subscribe create-nodes
			delete-items delete-nodes persistent-items retrieve-items auto-create item-ids multi-items`) {
			if !strings.Contains(info.String(), "'"+nsPubsub+"#"+f+"'") {
				t.Errorf("the account lacks #%s", f)
			}
		}
	})
}

// interested sends presence with capabilities, and answers the server's request
// for them. Without nodes, it answers with an error.
func (w *world) interested(c *peer.Client, nodes ...string) {
	w.t.Helper()
	ver := strings.Join(nodes, ",")
	w.ok(c.Send(element.New("", "presence").Add(element.New(nsCaps, "c", "node", "urn:client",
		"ver", ver))))
	iq, err := c.Receive(w.soon(), func(e *element.Element) bool {
		return e.Child(nsDiscoInfo, "query").Get("node") == "urn:client#"+ver
	})
	w.ok(err)
	features := element.New(nsDiscoInfo, "query")
	for _, node := range nodes {
		features.Add(element.New(nsDiscoInfo, "feature", "var", node+"+notify"))
	}
	if nodes == nil {
		w.ok(c.Send(element.Error(iq, "cancel", "item-not-found")))
	} else {
		w.ok(c.Send(element.Result(iq, features)))
	}
	w.ping(c)
}

// ping waits until the server has handled the client's stanzas.
func (w *world) ping(c *peer.Client) {
	w.t.Helper()
	_, err := c.Request(w.ctx(), "get", "", element.New(nsPing, "ping"))
	w.ok(err)
}

// silently logs in without sending presence.
func (w *world) silently(user, resource string) *peer.Client {
	w.t.Helper()
	c, err := peer.Connect(pipe(w.srv.ServeClient),
		peer.Login{Domain: "localhost", User: user, Password: "pw", Resource: resource})
	w.ok(err)
	return c
}

func (w *world) publishItem(c *peer.Client, node, text string, options ...string) {
	w.t.Helper()
	_, err := c.Request(w.ctx(), "set", "", publishing(node, "1", text, options...))
	w.ok(err)
}

func (w *world) expectEvents(c *peer.Client, want ...string) {
	w.t.Helper()
	if got := strings.ReplaceAll(strings.Join(w.events(c), ","), "juliet@localhost ",
		""); got != strings.Join(want, ",") {
		w.t.Errorf("%s got %q, want %q", c.JID, got, want)
	}
}

// TestFilteredNotifications checks that a client gets the events of the nodes
// in its capabilities, each once.
func TestFilteredNotifications(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		befriend(w, juliet, "juliet", romeo, "romeo")
		w.publishItem(juliet, "avatar", "a1")
		w.publishItem(juliet, "tune", "t1")
		own, contact := w.silently("juliet", "laptop"), w.silently("romeo", "tablet")
		for _, c := range []*peer.Client{own, contact} {
			w.interested(c, "avatar")
			w.expectEvents(c, "avatar a1")
		}
		w.publishItem(juliet, "avatar", "a2")
		w.publishItem(juliet, "tune", "t2")
		// It has no capabilities.
		w.expectEvents(romeo, "avatar a1", "tune t1", "avatar a2", "tune t2")
		for _, c := range []*peer.Client{own, contact} {
			w.expectEvents(c, "avatar a2")
			w.interested(c, "tune")
			w.expectEvents(c, "tune t2")
			w.interested(c)
			w.expectEvents(c, "avatar a2", "tune t2")
		}

		// The events of other services are not filtered.
		w.interested(contact, "nothing")
		w.ok(w.svc.Send(element.New("", "message", "type", "headline", "from", pushDomain, "to",
			"romeo@localhost").Add(
			element.New(nsPubsubEvent, "event").Add(pepItem{
				"1", publishing("", "", "n").First().First(), 0,
			}.change("news")))))
		w.expectEvents(contact, pushDomain+" news n")
	})
}

func subscribing(action, node, jid string) *element.Element {
	return element.New(nsPubsub, "pubsub").Add(element.New(nsPubsub, action, "node", node,
		"jid", jid))
}

// TestSubscribe subscribes to the devices of somebody who is not a contact, as
// Monal does.
func TestSubscribe(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, nurse := w.connect("juliet", "phone"), w.silently("nurse", "n")
		w.interested(nurse, "other")
		w.publishItem(juliet, "devices", "d1", "pubsub#access_model", "open")
		w.publishItem(juliet, "avatar", "a1")
		ask := func(action, node, jid, want string) {
			t.Helper()
			reply, _ := nurse.Request(w.ctx(), "set", "juliet@localhost",
				subscribing(action, node, jid))
			if !strings.Contains(reply.String(), want) {
				t.Errorf("%s %s for %s: %s, want %s", action, node, jid, reply, want)
			}
		}
		ask("subscribe", "avatar", "nurse@localhost", "<not-authorized")
		ask("subscribe", "missing", "nurse@localhost", "<item-not-found")
		ask("subscribe", "devices", "romeo@localhost", "<invalid-jid")
		for range 2 {
			ask("subscribe", "devices", "nurse@localhost",
				"node='devices' jid='nurse@localhost' subid='1' subscription='subscribed'")
			w.expectEvents(nurse, "devices d1")
		}
		w.publishItem(juliet, "devices", "d2")
		w.expectEvents(nurse, "devices d2")

		// A subscriber who may no longer read the node gets nothing.
		for _, c := range [][]string{{"whitelist"}, {"open", "devices d3"}} {
			_, err := juliet.Request(w.ctx(), "set", "",
				configuring("devices", "pubsub#access_model", c[0]))
			w.ok(err)
			w.publishItem(juliet, "devices", "d3")
			w.expectEvents(nurse, c[1:]...)
		}
		ask("unsubscribe", "devices", "nurse@localhost", "subscription='none'")
		w.publishItem(juliet, "devices", "d4")
		w.expectEvents(nurse)
	})
}

// TestSubscriptionSurvives restarts the server after a subscription.
func TestSubscriptionSurvives(t *testing.T) {
	args := []string{"-data", t.TempDir(), "-user", "juliet:pw", "-user", "nurse:pw"}
	w := &world{t: t}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, text := range []string{"before", "after"} {
		told, stop := started(t, args...)
		var clients []*peer.Client
		for _, user := range []string{"juliet", "nurse"} {
			c, err := peer.Connect(dialTCP(t, told["clients"]),
				peer.Login{Domain: "localhost", User: user, Password: "pw"})
			w.ok(err)
			w.ok(c.Available())
			w.ping(c)
			clients = append(clients, c)
		}
		w.publishItem(clients[0], "devices", text, "pubsub#access_model", "open")
		if text == "before" {
			_, err := clients[1].Request(w.ctx(), "set", "juliet@localhost",
				subscribing("subscribe", "devices", "nurse@localhost"))
			w.ok(err)
		}
		_, err := clients[1].Receive(ctx, func(e *element.Element) bool {
			return strings.Contains(e.String(), ">"+text+"<")
		})
		w.ok(err)
		stop()
	}
}
