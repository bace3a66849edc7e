package main

import (
	"maps"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/element"
)

// This file decides who is notified of the nodes of pep.go: the account itself,
// its contacts, and subscribers. A client lists the nodes that interest it in
// its capabilities (XEP-0115; XEP-0163 §4.2). It gets the events of other nodes
// only if its account has subscribed to them.

const (
	nsCaps = "http://jabber.org/protocol/caps"
	nsSHIM = "http://jabber.org/protocol/shim"
	// subID is the ID of each subscription. An account has one for a node.
	subID = "1"
	// maxLatestItem limits the size of an item that a client gets without a
	// change or a request. Clients fetch larger items, such as pictures and
	// OMEMO bundles, when they need them.
	maxLatestItem = 8 << 10
	// maxLatestBytes limits the total size of these items from one account.
	maxLatestBytes = 64 << 10
)

// pepSubscribers is a step of the schema. It adds pepNode.subscribers as JSON.
const pepSubscribers = `ALTER TABLE pep_node ADD COLUMN subscribers TEXT NOT NULL DEFAULT 'null'`

// interests contains the nodes whose events a session wants. The server does
// not store or move them.
type interests struct {
	// version identifies the capabilities in the session's latest presence.
	version string
	// request is the ID of the unanswered request for these capabilities.
	request string
	// nodes is nil if the capabilities are unknown. The session then gets all
	// events.
	nodes map[string]bool
}

// askInterests asks the client for its capabilities, if its presence announces
// new ones. The server asks each session, so it need not trust the hash.
func (x *session) askInterests() {
	caps := x.presence.Child(nsCaps, "c")
	version := caps.Get("node") + "#" + caps.Get("ver")
	if caps == nil || version == x.interests.version {
		return
	}
	x.interests.version = version
	x.interests.request = newID()
	if x.interests.nodes == nil {
		x.interests.nodes = map[string]bool{} // setInterests sends the latest items
	}
	iq := element.New("", "iq",
		"type", "get", "id", x.interests.request, "from", x.acct.jid, "to", x.jid.String())
	x.sendNew(iq.Add(element.New(nsDiscoInfo, "query", "node", version)))
}

// setInterests handles a client's reply, if it answers askInterests. It then
// sends the latest items of the account and its contacts to the client.
func (x *session) setInterests(reply *element.Element) {
	a := x.acct
	a.mu.Lock()
	if x.interests.request == "" || reply.Get("id") != x.interests.request {
		a.mu.Unlock()
		return
	}
	x.interests.request = ""
	x.interests.nodes = nil
	if reply.Get("type") == "result" {
		x.interests.nodes = make(map[string]bool)
		for _, f := range reply.First().Children() {
			if node, ok := strings.CutSuffix(f.Get("var"), "+notify"); ok {
				x.interests.nodes[node] = true
			}
		}
	}
	owners := append(a.contacts(func(c *contact) bool { return c.To }), a.jid)
	a.mu.Unlock()
	for _, bare := range owners {
		if owner := a.srv.owner(bare); owner != nil {
			owner.mu.Lock()
			items := owner.latestItems(a.jid, x.jid.String())
			owner.mu.Unlock()
			a.srv.route(items...)
		}
	}
}

// wants reports whether the session gets a headline. It returns false only for
// the events of this server's accounts.
func (x *session) wants(st *element.Element) bool {
	event := st.Child(nsPubsubEvent, "event")
	if event == nil || x.interests.nodes == nil || x.acct.srv.owner(st.Get("from")) == nil {
		return true
	}
	return x.interests.nodes[event.First().Get("node")] || st.Child(nsSHIM, "headers") != nil
}

// subscribeIQ subscribes the sender's account to a node, or unsubscribes it
// (XEP-0060 §6.1, §6.2). Monal subscribes to the OMEMO devices of people who
// are not contacts (MLOMEMO.m). subscribeIQ also returns stanzas to route.
func (a *account) subscribeIQ(iq *element.Element) (*element.Element, []*element.Element) {
	action := iq.First().First()
	reader, _, _ := strings.Cut(iq.Get("from"), "/")
	named, err := a.srv.addresses.parse(action.Get("jid"))
	if err != nil || named.bare != reader {
		invalid := element.New(nsPubsubErrors, "invalid-jid")
		return element.Error(iq, "modify", "bad-request", invalid), nil
	}
	name := action.Get("node")
	n := a.pep[name]
	if n == nil {
		return element.Error(iq, "cancel", "item-not-found"), nil
	}
	subscribes := action.Name.Local == "subscribe"
	// Only accounts can subscribe. A component could invent any number of
	// subscribers.
	if subscribes && (a.srv.owner(reader) == nil || !a.mayRead(n, reader)) {
		return element.Error(iq, "auth", "not-authorized"), nil
	}

	subscription := element.New(nsPubsub, "subscription",
		"node", name, "jid", named.String(), "subid", subID, "subscription", "none")
	var latest []*element.Element
	n.subscribers = slices.DeleteFunc(n.subscribers, func(s string) bool { return s == reader })
	if subscribes {
		n.subscribers = append(n.subscribers, reader)
		subscription.Set("subscription", "subscribed")
		latest = a.latestItem(name, reader, named.String())
	}
	a.saveNode(name)
	return element.Result(iq, element.New(nsPubsub, "pubsub").Add(subscription)), latest
}

// notifyPEP notifies the account's connected clients of a change. It returns
// the notifications for others, which the caller must route.
func (a *account) notifyPEP(n *pepNode, change *element.Element) (out []*element.Element) {
	for _, x := range a.sessions {
		event := a.pepEvent(n, a.jid, x.jid.String(), change)
		if x.presence != nil && x.wants(event) {
			x.sendNew(event)
		}
	}
	readers := append(a.contacts(func(c *contact) bool { return c.From }), n.subscribers...)
	slices.Sort(readers)
	for _, bare := range slices.Compact(readers) {
		if bare != a.jid && a.mayRead(n, bare) {
			out = append(out, a.pepEvent(n, bare, bare, change))
		}
	}
	return out
}

// pepEvent returns the notification of a change for the address to, whose bare
// JID is reader. For a subscriber, it names the subscription (XEP-0060 §7.1.2).
func (a *account) pepEvent(
	n *pepNode, reader, to string, change *element.Element,
) *element.Element {
	event := element.New("", "message", "type", "headline", "from", a.jid, "to", to).Add(
		element.New(nsPubsubEvent, "event").Add(change))
	if slices.Contains(n.subscribers, reader) {
		header := element.New(nsSHIM, "header", "name", "SubID").Add(subID)
		event.Add(element.New(nsSHIM, "headers").Add(header))
	}
	return event
}

// latestItem returns a notification with the latest item of a node, if the bare
// JID reader gets one.
func (a *account) latestItem(name, reader, to string) []*element.Element {
	n := a.pep[name]
	if n.silent || len(n.items) == 0 || !a.mayRead(n, reader) {
		return nil
	}
	return []*element.Element{a.pepEvent(n, reader, to, n.items[len(n.items)-1].change(name))}
}

// latestItems returns the latestItem of each node. New contacts and clients
// that log in get these (XEP-0163 §4.3.4). Clients learn from them which
// devices can use OMEMO.
func (a *account) latestItems(reader, to string) (out []*element.Element) {
	room := maxLatestBytes
	for _, name := range slices.Sorted(maps.Keys(a.pep)) {
		for _, event := range a.latestItem(name, reader, to) {
			if size := event.Size(); size <= min(maxLatestItem, room) {
				out = append(out, event)
				room -= size
			}
		}
	}
	return out
}
