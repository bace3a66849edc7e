package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file tests personal eventing.

// publishing returns a request that publishes an item with a text.
func publishing(node, id, text string, options ...string) *element.Element {
	p := xmlf(`
		<pubsub xmlns="http://jabber.org/protocol/pubsub">
			<publish node="%s"><item id="%s"><x xmlns="urn:example">%s</x></item></publish>
		</pubsub>`, node, id, text)
	if options != nil {
		p.Add(element.New(nsPubsub, "publish-options").Add(element.Form("submit", nsPubsubOpts,
			options...)))
	}
	return p
}

// reading returns a request for the items of a node.
func reading(node string) *element.Element {
	return element.New(nsPubsub, "pubsub").Add(element.New(nsPubsub, "items", "node", node))
}

// configuring returns a request for the settings of a node, or one that changes
// them.
func configuring(node string, settings ...string) *element.Element {
	c := element.New(nsPubsubOwner, "configure", "node", node)
	if settings != nil {
		c.Add(element.Form("submit", nsPubsub+"#node_config", settings...))
	}
	return element.New(nsPubsubOwner, "pubsub").Add(c)
}

// TestPEP publishes items to nodes with different access models, and checks who
// is notified and who can read them.
func TestPEP(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, laptop := w.connect("juliet", "phone"), w.connect("juliet", "laptop")
		romeo, nurse := w.connect("romeo", "balcony"), w.connect("nurse", "n")
		// Romeo may see Juliet's presence, but the nurse may not.
		w.ok(romeo.Send(element.New("", "presence", "type", "subscribe", "to", "juliet@localhost")))
		_, err := juliet.Receive(w.ctx(), func(e *element.Element) bool {
			return e.Get("type") == "subscribe"
		})
		w.ok(err)
		w.ok(juliet.Send(element.New("", "presence", "type", "subscribed", "to",
			"romeo@localhost")))
		_, err = romeo.Receive(w.ctx(), func(e *element.Element) bool {
			return e.Get("type") == "subscribed"
		})
		w.ok(err)

		publish := func(node, id, text string, options ...string) {
			t.Helper()
			_, err := juliet.Request(w.ctx(), "set", "", publishing(node, id, text, options...))
			w.ok(err)
		}
		read := func(c *peer.Client, to, node string, ids ...string) (got string) {
			t.Helper()
			items := element.New(nsPubsub, "items", "node", node)
			for _, id := range ids {
				items.Add(element.New(nsPubsub, "item", "id", id))
			}
			reply, err := c.Request(w.ctx(), "get", to, element.New(nsPubsub, "pubsub").Add(items))
			if err != nil {
				return reply.Child("", "error").First().Name.Local
			}
			for _, i := range reply.First().First().Children() {
				got += fmt.Sprint(i.Get("id"), "=", i.First().Text(), " ")
			}
			return got
		}
		event := func(c *peer.Client, node string) *element.Element {
			t.Helper()
			e, err := c.Receive(w.ctx(), func(e *element.Element) bool {
				return e.Child(nsPubsubEvent, "event") != nil &&
					e.Child(nsPubsubEvent, "event").First().Get("node") == node
			})
			w.ok(err)
			return e.Child(nsPubsubEvent, "event").First()
		}
		anyEvent := func(e *element.Element) bool { return e.Child(nsPubsubEvent, "event") != nil }

		publish("a", "1", "one")
		publish("a", "2", "two")
		publish("many", "1", "one", "pubsub#max_items", "max", "pubsub#access_model", "open")
		publish("many", "2", "two")
		publish("many", "1", "again")
		publish("secret", "1", "s", "pubsub#access_model", "whitelist")
		for _, c := range []struct {
			who      *peer.Client
			to, node string
			ids      []string
			want     string
		}{
			{juliet, "", "a", nil, "2=two "}, // by default, only one item is returned
			{juliet, "", "many", nil, "2=two 1=again "},
			{juliet, "", "many", []string{"2", "9"}, "2=two "},
			{juliet, "", "none", nil, "item-not-found"},
			{romeo, "juliet@localhost", "a", nil, "2=two "},
			{nurse, "juliet@localhost", "a", nil, "not-authorized"},
			{nurse, "juliet@localhost", "many", nil, "2=two 1=again "},
			{juliet, "", "secret", nil, "1=s "},
			{romeo, "juliet@localhost", "secret", nil, "not-authorized"},
		} {
			if got := read(c.who, c.to, c.node, c.ids...); got != c.want {
				t.Errorf("%s reads %q at %s: %q, want %q", c.who.JID, c.ids, c.node, got, c.want)
			}
		}
		for _, c := range []*peer.Client{laptop, romeo} {
			if got := event(c, "a").First(); got.Get("id") != "1" || got.First().Text() != "one" {
				t.Errorf("the event contains %s", got)
			}
		}
		event(laptop, "secret")
		w.nothing(nurse, "an event", anyEvent)
		w.nothing(romeo, "a private event", func(e *element.Element) bool {
			return anyEvent(e) && e.Child(nsPubsubEvent, "event").First().Get("node") == "secret"
		})

		do := func(space, local, node string, item ...any) error {
			_, err := juliet.Request(w.ctx(), "set", "",
				element.New(space,
					"pubsub").Add(element.New(space, local, "node", node).Add(item...)))
			return err
		}
		w.ok(do(nsPubsub, "retract", "many", element.New(nsPubsub, "item", "id", "2")))
		w.ok(do(nsPubsubOwner, "purge", "secret"))
		w.ok(do(nsPubsubOwner, "delete", "a"))
		for node, want := range map[string]string{
			"many": "1=again ", "secret": "", "a": "item-not-found",
		} {
			if got := read(juliet, "", node); got != want {
				t.Errorf("at %s: %q, want %q", node, got, want)
			}
		}
		if do(nsPubsub, "retract", "many", element.New(nsPubsub, "item", "id", "2")) == nil ||
			do(nsPubsubOwner, "delete", "a") == nil || do(nsPubsub, "publish", "") == nil {
			t.Error("no error for retracting a missing item, deleting a missing node or publishing without a node")
		}
		// Other users cannot publish here.
		_, err = romeo.Request(w.ctx(), "set", "juliet@localhost", xmlf(`
			<pubsub xmlns="http://jabber.org/protocol/pubsub">
				<publish node="a"><item><x xmlns="urn:example"/></item></publish>
			</pubsub>`))
		assert.Error(t, err, "romeo published to juliet's node")
		for _, c := range []*peer.Client{juliet, laptop, romeo, nurse} {
			c.Close()
		}
	})
}

// TestPublishOptions checks that publish options are conditions for an existing
// node, and do not change its settings. Otherwise, a client that publishes
// without an access model would show a private node to all contacts.
func TestPublishOptions(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		befriend(w, juliet, "juliet", romeo, "romeo")
		const access, items, latest = "pubsub#access_model", "pubsub#max_items", "pubsub#send_last_published_item"
		for _, c := range []struct {
			node    string
			options []string
			want    string // the error
		}{
			{"private", []string{access, "whitelist", items, "max", latest, "never"}, ""},
			{"private", []string{access, "whitelist", items, "max", latest, "never"}, ""},
			{"private", []string{items, "max"}, ""},
			{"private", []string{"pubsub#persist_items", "true"}, ""},
			{"private", nil, ""},
			{"private", []string{access, "open"}, "precondition-not-met"},
			{"private", []string{access, "presence"}, "precondition-not-met"},
			{"private", []string{items, "1"}, "precondition-not-met"},
			{"private", []string{latest, "on_sub_and_presence"}, "precondition-not-met"},
			{"private", []string{access, "anybody"}, "not-acceptable"},
			{"new", []string{access, "authorize"}, "not-acceptable"},
			{"new", []string{access, "roster"}, "not-acceptable"},
			{"new", []string{access, ""}, "not-acceptable"},
			{"new", []string{items, "0"}, "not-acceptable"},
			{"new", []string{"pubsub#persist_items", "false"}, "not-acceptable"},
			{"new", []string{"pubsub#publish_model", "open"}, "not-acceptable"},
		} {
			if c.want != "" {
				w.refusedSet(juliet, publishing(c.node, "1", "refused", c.options...), c.want)
				continue
			}
			_, err := juliet.Request(w.ctx(), "set", "",
				publishing(c.node, "1", "secret", c.options...))
			w.ok(err)
		}
		w.refused(romeo, "juliet@localhost", reading("private"), "not-authorized")
		w.refused(juliet, "", reading("new"), "item-not-found")
		reply, err := juliet.Request(w.ctx(), "get", "", reading("private"))
		w.ok(err)
		if text := reply.First().First().First().First().Text(); text != "secret" {
			t.Errorf("the node contains %s", reply)
		}
		juliet.Close()
		romeo.Close()
	})
}

// TestConfigureNode reads and changes the settings of a node, as clients do
// when their publish options are refused.
func TestConfigureNode(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, nurse := w.connect("juliet", "phone"), w.connect("nurse", "n")
		w.refused(juliet, "", configuring("keys"), "item-not-found")
		for _, id := range []string{"1", "2", "3"} {
			_, err := juliet.Request(w.ctx(), "set", "",
				publishing("keys", id, id, "pubsub#max_items", "5"))
			w.ok(err)
		}
		w.refused(nurse, "juliet@localhost", reading("keys"), "not-authorized")
		w.refusedSet(juliet, publishing("keys", "4", "4", "pubsub#access_model", "open"),
			"precondition-not-met")
		settings := func() *element.Element {
			t.Helper()
			reply, err := juliet.Request(w.ctx(), "get", "", configuring("keys"))
			w.ok(err)
			return reply.First().First().Child(element.NSForm, "x")
		}
		form := settings()
		if form.Get("type") != "form" || form.Field("pubsub#access_model") != "presence" ||
			form.Field("pubsub#max_items") != "5" {
			t.Errorf("the form is %s", form)
		}
		for _, f := range form.Children() {
			if f.Get("type") == "" {
				t.Errorf("Dino skips a field without a type: %s", f)
			}
		}
		// Clients return the whole form with some changes.
		_, err := juliet.Request(w.ctx(), "set", "", element.New(nsPubsubOwner, "pubsub").Add(
			element.New(nsPubsubOwner, "configure", "node", "keys").Add(form.Copy().Set("type",
				"submit"))))
		w.ok(err)
		_, err = juliet.Request(w.ctx(), "set", "",
			configuring("keys", "pubsub#access_model", "open", "pubsub#max_items", "2"))
		w.ok(err)
		_, err = juliet.Request(w.ctx(), "set", "",
			publishing("keys", "4", "4", "pubsub#access_model", "open"))
		w.ok(err)
		reply, err := nurse.Request(w.ctx(), "get", "juliet@localhost", reading("keys"))
		w.ok(err)
		if got := reply.First().First().Children(); len(got) != 2 || got[0].Get("id") != "3" ||
			got[1].Get("id") != "4" {
			t.Errorf("the node contains %s, want items 3 and 4", reply)
		}
		w.refusedSet(juliet, configuring("keys", "pubsub#access_model", "roster"), "not-acceptable")
		w.refused(nurse, "juliet@localhost", configuring("keys"), "service-unavailable")
		cancel := configuring("keys", "pubsub#access_model", "whitelist")
		cancel.First().First().Set("type", "cancel")
		_, err = juliet.Request(w.ctx(), "set", "", cancel)
		w.ok(err)
		if got := settings().Field("pubsub#access_model"); got != "open" {
			t.Errorf("after a form was cancelled, the access model is %q", got)
		}
		juliet.Close()
		nurse.Close()
	})
}

// TestCreateNode saves bookmarks twice as Siskin does: it asks for the node,
// and creates it if it is missing.
func TestCreateNode(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		befriend(w, juliet, "juliet", romeo, "romeo")
		const node = "storage:bookmarks"
		creating := func(node, access string) *element.Element {
			return xmlf(`
				<pubsub xmlns="http://jabber.org/protocol/pubsub">
					<create node="%s"/>
					<configure>%s</configure>
				</pubsub>`,
				node, element.Form("submit", nsPubsub+"#node_config", "pubsub#persist_items", "1", "pubsub#access_model", access))
		}
		for _, text := range []string{"first", "second"} {
			_, err := juliet.Request(w.ctx(), "get", "juliet@localhost",
				element.New(nsDiscoInfo, "query", "node", node))
			if missing := err != nil; missing != (text == "first") {
				t.Fatal(text, err)
			} else if missing {
				_, err = juliet.Request(w.ctx(), "set", "juliet@localhost",
					creating(node, "whitelist"))
				w.ok(err)
			}
			_, err = juliet.Request(w.ctx(), "set", "", publishing(node, "", text))
			w.ok(err)
		}
		if got, want := w.events(w.connect("juliet", "laptop")),
			"juliet@localhost "+node+" second"; !slices.Equal(got, []string{want}) {
			t.Errorf("a new client got %q, want %q", got, want)
		}
		w.refused(romeo, "juliet@localhost", reading(node), "not-authorized")
		w.refusedSet(juliet, creating(node, "open"), "conflict")
		w.refusedSet(juliet, creating("other", "roster"), "not-acceptable")
		for i := range maxNodes - 1 {
			_, err := juliet.Request(w.ctx(), "set", "", creating(fmt.Sprint(i), "open"))
			w.ok(err)
		}
		w.refusedSet(juliet, creating("last", "open"), "resource-constraint")
	})
}

// TestStoredAccessModels starts a server with nodes that earlier versions have
// stored. These accepted any access model.
func TestStoredAccessModels(t *testing.T) {
	dir := t.TempDir()
	open := func() *Server {
		t.Helper()
		s, err := NewServer(Config{Domain: "localhost", Data: dir})
		require.NoError(t, err)
		require.NoError(t, s.AddAccount("juliet", "pw"))
		require.NoError(t, s.restore())
		return s
	}
	want := map[string]string{
		"": "presence", "presence": "presence", "open": "open", "whitelist": "whitelist",
		"authorize": "whitelist", "roster": "whitelist", "?": "whitelist",
	}
	s := open()
	for model := range want {
		s.db.Do("INSERT INTO pep_node (account, node, access, max) VALUES ('juliet@localhost', ?, ?, 1)",
			"node "+model, model)
	}
	require.NoError(t, s.Close(t.Context()))
	s = open()
	defer s.Close(t.Context())
	for model, want := range want {
		if n := s.accountNamed("juliet").pep["node "+model]; n == nil || n.access != want {
			t.Errorf("stored access model %q: got %+v, want %q", model, n, want)
		}
	}
}

// events returns the items that a client has received since the last call, as
// "sender node text".
func (w *world) events(c *peer.Client) (got []string) {
	for {
		ctx, cancel := context.WithTimeout(w.ctx(), time.Second)
		e, err := c.Receive(ctx, func(e *element.Element) bool {
			return e.Child(nsPubsubEvent, "event") != nil
		})
		cancel()
		if err != nil {
			return got
		}
		items := e.Child(nsPubsubEvent, "event").First()
		got = append(got, fmt.Sprintf("%s %s %.10s", e.Get("from"), items.Get("node"),
			items.First().First().Text()))
	}
}

// TestLatestItems checks which items new contacts and new clients get.
func TestLatestItems(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo, nurse := w.connect("juliet", "phone"), w.connect("romeo", "balcony"),
			w.connect("nurse", "n")
		publish := func(node, id, text string, options ...string) {
			t.Helper()
			_, err := juliet.Request(w.ctx(), "set", "", publishing(node, id, text, options...))
			w.ok(err)
		}
		expect := func(c *peer.Client, want ...string) {
			t.Helper()
			if got := w.events(c); !slices.Equal(got, want) {
				t.Errorf("%s got %q, want %q", c.JID, got, want)
			}
		}
		publish("devices", "1", "old", "pubsub#access_model", "open", "pubsub#max_items", "2")
		publish("devices", "2", "new")
		publish("private", "1", "secret", "pubsub#access_model", "whitelist")
		publish("silent", "1", "x", "pubsub#send_last_published_item", "never")
		publish("large", "1", strings.Repeat("x", maxLatestItem))
		befriend(w, juliet, "juliet", romeo, "romeo")
		expect(romeo, "juliet@localhost devices new")
		tablet := w.connect("romeo", "tablet")
		expect(tablet, "juliet@localhost devices new")
		w.ok(tablet.Available())
		expect(tablet)
		expect(romeo)
		expect(w.connect("juliet", "laptop"), "juliet@localhost devices new",
			"juliet@localhost private secret")
		w.ok(nurse.Send(element.New("", "presence", "type", "probe", "to", "juliet@localhost")))
		expect(nurse)

		// A contact with many nodes cannot fill the queue of a session.
		for i := range 50 {
			publish(fmt.Sprint("node", i), "1", strings.Repeat("x", maxLatestItem/2))
		}
		if n := len(w.events(w.connect("romeo", "watch"))); n < 2 ||
			n > 2*maxLatestBytes/maxLatestItem {
			t.Errorf("a client got %d items", n)
		}
	})
}

// TestPrivateXML stores bookmarks and notes as older clients do (XEP-0049).
func TestPrivateXML(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(w *world) {
		juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "balcony")
		befriend(w, juliet, "juliet", romeo, "romeo")
		query := func(space string, text ...any) *element.Element {
			return element.New(nsPrivate, "query").Add(element.New(space, "storage").Add(text...))
		}
		expect := func(c *peer.Client, space string, text ...any) {
			t.Helper()
			reply, err := c.Request(w.ctx(), "get", "", query(space))
			w.ok(err)
			if want := query(space, text...).String(); reply.First().String() != want {
				t.Errorf("%s reads %s, want %s", c.JID, reply, want)
			}
		}
		expect(juliet, "storage:bookmarks")
		for _, q := range []*element.Element{
			query("storage:bookmarks", "old"), query("storage:rosternotes", "note"),
			query("storage:bookmarks", "new"),
		} {
			reply, err := juliet.Request(w.ctx(), "set", "", q)
			require.NoError(t, err)
			require.Nil(t, reply.First())
		}
		expect(juliet, "storage:bookmarks", "new")
		expect(w.connect("juliet", "laptop"), "storage:rosternotes", "note")
		expect(romeo, "storage:bookmarks")
		w.refused(romeo, "juliet@localhost", query("storage:bookmarks"), "service-unavailable")
		w.refused(romeo, "juliet@localhost", reading(nsPrivate), "not-authorized")
		if got := w.events(romeo); got != nil {
			t.Errorf("a contact got %q", got)
		}
		w.refusedSet(juliet, element.New(nsPrivate, "query"), "not-acceptable")
		w.refusedSet(juliet, query(nsPrivate), "not-acceptable")
		if got := w.events(juliet); got != nil {
			t.Errorf("the account got %q", got)
		}

		// A request can have several elements, also with the same name.
		several := query("a", "1").Add(element.New("a", "storage").Add("2"),
			element.New("b", "other").Add("3"))
		_, err := juliet.Request(w.ctx(), "set", "", several)
		w.ok(err)
		reply, err := juliet.Request(w.ctx(), "get", "", query("a").Add(element.New("b", "other")))
		if assert.NoError(t, err) {
			assert.Equal(t, several.String(), reply.First().String())
		}
		for i := range maxPrivate {
			several.Add(element.New("c", fmt.Sprint("x", i)))
		}
		w.refusedSet(juliet, several, "not-acceptable")

		for i := 0; i < 100 && err == nil; i++ {
			_, err = juliet.Request(w.ctx(), "set", "",
				query(fmt.Sprint("urn:", i), strings.Repeat("x", 200<<10)))
		}
		assert.ErrorContains(t, err, "resource-constraint", "storing 20 MB")
	})
}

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
