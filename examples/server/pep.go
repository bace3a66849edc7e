package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file implements personal eventing (XEP-0163) for bookmarks (XEP-0402),
// displayed markers (XEP-0490), key lists and other data. Private XML storage
// (XEP-0049) is a node too.

const (
	nsPubsub       = "http://jabber.org/protocol/pubsub"
	nsPubsubOwner  = nsPubsub + "#owner"
	nsPubsubEvent  = nsPubsub + "#event"
	nsPubsubOpts   = nsPubsub + "#publish-options"
	nsPubsubErrors = nsPubsub + "#errors"
	nsPrivate      = "jabber:iq:private"
	// maxNodes limits the nodes of an account.
	maxNodes = 200
	// maxItems limits the items of a node.
	maxItems = 1000
	// maxPEPBytes limits the total size of an account's items.
	maxPEPBytes = 8 << 20
	// maxPrivate limits the different elements in a request for private XML.
	maxPrivate = 16
)

// pepFeatures contains the features of XEP-0060 that accounts announce. Monal
// turns PEP and OMEMO off if certain ones are missing (MLIQProcessor.m).
var pepFeatures = []string{
	"access-open", "access-presence", "access-whitelist", "auto-create", "auto-subscribe",
	"config-node", "config-node-max", "create-and-configure", "create-nodes", "delete-items",
	"delete-nodes", "filtered-notifications", "item-ids", "last-published", "multi-items",
	"persistent-items", "publish", "publish-options", "purge-nodes", "retract-items",
	"retrieve-items", "subscribe",
}

// pepIQ answers requests about nodes from the account's own clients. It also
// returns stanzas to route.
func (sess *session) pepIQ(iq *element.Element) (reply *element.Element, out []*element.Element) {
	a := sess.acct
	a.mu.Lock()
	defer a.mu.Unlock()
	action := iq.First().First()
	if action == nil {
		return element.Error(iq, "modify", "bad-request"), nil
	}
	name := action.Get("node")
	switch {
	case action.Is(nsPubsubOwner, "configure"):
		return a.configureNode(iq, name), nil
	case iq.Get("type") == "get":
		return a.itemsIQ(iq, a.jid), nil
	case name == "" || len(name) > maxName:
		return element.Error(iq, "modify", "not-acceptable"), nil
	case isSubscription(action):
		return a.subscribeIQ(iq)
	case action.Is(nsPubsub, "create"):
		return a.createNode(iq, name), nil
	case action.Is(nsPubsub, "publish"):
		return a.publish(iq, name)
	case action.Is(nsPubsub, "retract"):
		return a.retract(iq, name)
	case action.Is(nsPubsubOwner, "delete"), action.Is(nsPubsubOwner, "purge"):
		return a.clearNode(iq, name)
	}
	return element.Error(iq, "cancel", "feature-not-implemented"), nil
}

// pepNode is a node of an account. The items are in the order in which they
// were published.
type pepNode struct {
	nodeConfig
	items []pepItem
	// subscribers contains the bare JIDs of the accounts that have subscribed.
	subscribers []string
}

// nodeConfig contains the settings of a node that clients can change.
type nodeConfig struct {
	// access says who may read the node, besides the account itself: everybody
	// ("open"), nobody ("whitelist"), or contacts that receive the account's
	// presence ("presence").
	access string
	// max is the maximum number of items. The oldest ones are removed.
	max int
	// silent is set if clients that log in do not get the latest item.
	silent bool
}

// defaultConfig contains the settings of a node that is created without any
// (XEP-0163 §5).
var defaultConfig = nodeConfig{access: "presence", max: 1}

// with returns the settings after a form was applied to them. The form can be a
// node's configuration (XEP-0060 §8.2) or contain publish options. with returns
// false if the server does not know a field, or does not support its value.
func (c nodeConfig) with(form *element.Element) (nodeConfig, bool) {
	for _, f := range form.Children() {
		if !f.Is(element.NSForm, "field") {
			continue
		}
		if !c.set(f.Get("var"), f.Child(element.NSForm, "value").Text()) {
			return c, false
		}
	}
	return c, true
}

// set applies a field of a form, and reports whether the server supports it.
func (c *nodeConfig) set(field, value string) bool {
	switch field {
	case "FORM_TYPE":
		return true
	case "pubsub#access_model":
		c.access = value
		return value == "open" || value == "presence" || value == "whitelist"
	case "pubsub#max_items":
		if value == "max" {
			c.max = maxItems
			return true
		}
		n, err := strconv.Atoi(value)
		c.max = min(n, maxItems)
		return err == nil && n > 0
	case "pubsub#send_last_published_item":
		c.silent = value == "never"
		return value == "never" || value == "on_sub_and_presence"
	case "pubsub#persist_items", "pubsub#deliver_payloads", "pubsub#deliver_notifications",
		"pubsub#notify_retract", "pubsub#notify_delete":
		return value == "1" || value == "true"
	}
	return false
}

// form returns the settings as a form that with understands.
func (c nodeConfig) form() *element.Element {
	latest := "on_sub_and_presence"
	if c.silent {
		latest = "never"
	}
	form := element.Form("form", nsPubsub+"#node_config", "pubsub#access_model", c.access,
		"pubsub#max_items", strconv.Itoa(c.max), "pubsub#send_last_published_item", latest,
		"pubsub#persist_items", "true", "pubsub#deliver_payloads", "true",
		"pubsub#notify_retract", "true", "pubsub#notify_delete", "true")
	for _, f := range form.Children()[1:] {
		// This is the default, but Dino 0.4 skips fields without a type
		// (0004_data_forms.vala).
		f.Set("type", "text-single")
	}
	return form
}

type pepItem struct {
	id   string
	el   *element.Element // the whole <item/>
	size int
}

// change returns the content of a notification about the item.
func (i pepItem) change(node string) *element.Element {
	return element.New(nsPubsubEvent, "items", "node", node).Add(
		element.New(nsPubsubEvent, "item", "id", i.id).Add(i.el.First()))
}

// pepBytes returns the total size of the account's items.
func (a *account) pepBytes() (size int) {
	for _, n := range a.pep {
		for _, i := range n.items {
			size += i.size
		}
	}
	return size
}

// index returns the position of an item, or -1.
func (n *pepNode) index(id string) int {
	if n == nil {
		return -1
	}
	return slices.IndexFunc(n.items, func(i pepItem) bool { return i.id == id })
}

// published returns the content of an item that the account has published, or
// nil.
func (a *account) published(node, id string) *element.Element {
	if i := a.pep[node].index(id); i >= 0 {
		return a.pep[node].items[i].el.First()
	}
	return nil
}

// mayRead reports whether the bare JID reader may read a node.
func (a *account) mayRead(n *pepNode, reader string) bool {
	if reader == a.jid || n.access == "open" {
		return true
	}
	c := a.roster[reader]
	return n.access == "presence" && c != nil && c.From
}

// createNode answers a client that creates a node (XEP-0060 §8.1).
func (a *account) createNode(iq *element.Element, name string) *element.Element {
	if a.pep[name] != nil {
		return element.Error(iq, "cancel", "conflict")
	}
	form := iq.First().Child(nsPubsub, "configure").Child(element.NSForm, "x")
	if refusal := a.ensureNode(iq, name, form); refusal != nil {
		return refusal
	}
	return element.Result(iq)
}

// retract answers a client that removes an item (XEP-0060 §7.2).
func (a *account) retract(iq *element.Element, name string) (*element.Element, []*element.Element) {
	n := a.pep[name]
	id := iq.First().First().Child(nsPubsub, "item").Get("id")
	i := n.index(id)
	if i < 0 {
		return element.Error(iq, "cancel", "item-not-found"), nil
	}
	a.itemsChanged(name, a.removeItems(name, i, 1)...)
	change := element.New(nsPubsubEvent, "items", "node", name)
	change.Add(element.New(nsPubsubEvent, "retract", "id", id))
	return element.Result(iq), a.notifyPEP(n, change)
}

// clearNode answers a client that deletes a node, or purges its items (XEP-0060
// §8.4, §8.5).
func (a *account) clearNode(
	iq *element.Element, name string,
) (*element.Element, []*element.Element) {
	n := a.pep[name]
	if n == nil {
		return element.Error(iq, "cancel", "item-not-found"), nil
	}
	gone := a.removeItems(name, 0, len(n.items))
	action := iq.First().First().Name.Local
	if action == "delete" {
		delete(a.pep, name)
		a.srv.db.Do("DELETE FROM pep_node WHERE account = ? AND node = ?", a.jid, name)
	}
	a.itemsChanged(name, gone...)
	return element.Result(iq), a.notifyPEP(n, element.New(nsPubsubEvent, action, "node", name))
}

func isSubscription(action *element.Element) bool {
	return action != nil && (action.Is(nsPubsub, "subscribe") || action.Is(nsPubsub, "unsubscribe"))
}

// configureNode answers a client that reads or changes the settings of a node
// (XEP-0060 §8.2).
func (a *account) configureNode(iq *element.Element, name string) *element.Element {
	n := a.pep[name]
	if n == nil {
		return element.Error(iq, "cancel", "item-not-found")
	}
	if iq.Get("type") == "get" {
		return element.Result(iq, element.New(nsPubsubOwner, "pubsub").Add(
			element.New(nsPubsubOwner, "configure", "node", name).Add(n.form())))
	}
	form := iq.First().First().Child(element.NSForm, "x")
	if form.Get("type") == "cancel" {
		return element.Result(iq)
	}
	config, ok := n.with(form)
	if !ok {
		return element.Error(iq, "modify", "not-acceptable")
	}
	n.nodeConfig = config
	a.saveNode(name)
	a.itemsChanged(name, a.removeItems(name, 0, len(n.items)-n.max)...)
	return element.Result(iq)
}

// removeItems removes count items of a node, from the position start on. It
// returns their IDs. If count is negative, it removes none.
func (a *account) removeItems(name string, start, count int) (ids []string) {
	n := a.pep[name]
	end := start + max(count, 0)
	for _, i := range n.items[start:end] {
		a.srv.db.Do("DELETE FROM pep_item WHERE account = ? AND node = ? AND id = ?",
			a.jid, name, i.id)
		ids = append(ids, i.id)
	}
	n.items = slices.Delete(n.items, start, end)
	return ids
}

// saveNode writes the settings of a node to the database.
func (a *account) saveNode(name string) {
	n := a.pep[name]
	a.srv.db.Do("INSERT OR REPLACE INTO pep_node VALUES (?, ?, ?, ?, ?, ?)",
		a.jid, name, n.access, n.max, n.silent, toJSON(n.subscribers))
}

// ensureNode creates a node with the settings in form, which may be nil. An
// existing node must already have these settings (XEP-0060 §7.1.5). ensureNode
// returns an error reply to iq, or nil.
func (a *account) ensureNode(
	iq *element.Element, name string, form *element.Element,
) *element.Element {
	n := a.pep[name]
	current := defaultConfig
	if n != nil {
		current = n.nodeConfig
	}
	wanted, ok := current.with(form)
	switch {
	case !ok:
		return element.Error(iq, "modify", "not-acceptable")
	case n == nil && len(a.pep) >= maxNodes:
		return element.Error(iq, "wait", "resource-constraint")
	case n == nil:
		a.pep[name] = &pepNode{nodeConfig: wanted}
		a.saveNode(name)
	case wanted != current:
		notMet := element.New(nsPubsubErrors, "precondition-not-met")
		return element.Error(iq, "cancel", "conflict", notMet)
	}
	return nil
}

// storeItem adds an <item/> to a node, or replaces one. It returns an error
// reply to iq, or nil.
func (a *account) storeItem(
	iq *element.Element, name string, item, options *element.Element,
) *element.Element {
	id := item.Get("id")
	size := a.pepBytes() + item.Size()
	old := a.pep[name].index(id)
	if old >= 0 {
		size -= a.pep[name].items[old].size
	}
	if size > maxPEPBytes {
		return element.Error(iq, "wait", "resource-constraint")
	}
	if refusal := a.ensureNode(iq, name, options); refusal != nil {
		return refusal
	}

	n := a.pep[name]
	if old >= 0 {
		n.items = slices.Delete(n.items, old, old+1)
	}
	n.items = append(n.items, pepItem{id: id, el: item, size: item.Size()})
	a.srv.db.Do("INSERT OR REPLACE INTO pep_item (account, node, id, xml) VALUES (?, ?, ?, ?)",
		a.jid, name, id, xmlOrNil(item))
	removed := a.removeItems(name, 0, len(n.items)-n.max)
	a.itemsChanged(name, append(removed, id)...)
	return nil
}

// publish answers a client that publishes an item (XEP-0060 §7.1).
func (a *account) publish(iq *element.Element, name string) (*element.Element, []*element.Element) {
	item := iq.First().First().Child(nsPubsub, "item")
	if item == nil || item.First() == nil {
		return element.Error(iq, "modify", "bad-request"), nil
	}
	id := cmp.Or(item.Get("id"), newID())
	item = element.New(nsPubsub, "item", "id", id).Add(item.First())
	options := iq.First().Child(nsPubsub, "publish-options").Child(element.NSForm, "x")
	if refusal := a.storeItem(iq, name, item, options); refusal != nil {
		return refusal, nil
	}
	out := a.notifyPEP(a.pep[name], pepItem{id: id, el: item}.change(name))
	published := element.New(nsPubsub, "publish", "node", name)
	published.Add(element.New(nsPubsub, "item", "id", id))
	return element.Result(iq, element.New(nsPubsub, "pubsub").Add(published)), out
}

// privateIQ answers a client that reads or writes private XML (XEP-0049). The
// elements with one name are an item of a private node, so the limits of nodes
// apply. An account with maxItems names loses the oldest one. If one element is
// refused, those before it stay stored.
func (a *account) privateIQ(iq *element.Element) *element.Element {
	a.mu.Lock()
	defer a.mu.Unlock()
	var named pepNode // the elements of the request
	for _, data := range iq.First().Children() {
		id := data.Name.Local + " " + data.Name.Space
		if named.index(id) < 0 {
			item := element.New(nsPubsub, "item", "id", id)
			named.items = append(named.items, pepItem{id: id, el: item})
		}
		named.items[named.index(id)].el.Add(data)
		if data.Name.Space == nsPrivate || len(named.items) > maxPrivate {
			return element.Error(iq, "modify", "not-acceptable")
		}
	}
	if named.items == nil {
		return element.Error(iq, "modify", "not-acceptable")
	}
	if iq.Get("type") == "set" {
		for _, item := range named.items {
			if refusal := a.storeItem(iq, nsPrivate, item.el, privateOptions); refusal != nil {
				return refusal
			}
		}
		return element.Result(iq)
	}
	query := element.New(nsPrivate, "query")
	for _, item := range named.items {
		if i := a.pep[nsPrivate].index(item.id); i >= 0 {
			item = a.pep[nsPrivate].items[i]
		}
		query.Add(item.el.Nodes...)
	}
	return element.Result(iq, query)
}

// privateOptions contains the settings of the node for private XML.
var privateOptions = nodeConfig{access: "whitelist", max: maxItems, silent: true}.form()

// itemsIQ answers a request for items of a node (XEP-0060 §6.5). requester is
// the bare JID of the user who has sent the request.
func (a *account) itemsIQ(iq *element.Element, requester string) *element.Element {
	get := iq.First().Child(nsPubsub, "items")
	if get == nil {
		return element.Error(iq, "cancel", "feature-not-implemented")
	}
	n := a.pep[get.Get("node")]
	if n == nil {
		// profanity 0.13 creates its list of OMEMO devices only after an error
		// with the old code (XEP-0086; src/xmpp/omemo.c).
		reply := element.Error(iq, "cancel", "item-not-found")
		reply.Child("", "error").Set("code", "404")
		return reply
	}
	if !a.mayRead(n, requester) {
		return element.Error(iq, "auth", "not-authorized")
	}
	found := n.items
	if asked := get.Children(); len(asked) > 0 {
		found = nil
		wanted := make(map[string]bool)
		for _, item := range asked {
			wanted[item.Get("id")] = true
		}
		for _, i := range n.items {
			if wanted[i.id] {
				found = append(found, i)
			}
		}
	} else if limit, err := strconv.Atoi(get.Get("max_items")); err == nil && limit >= 0 {
		found = found[max(0, len(found)-limit):]
	}
	items := element.New(nsPubsub, "items", "node", get.Get("node"))
	for _, i := range found {
		items.Add(i.el)
	}
	return element.Result(iq, element.New(nsPubsub, "pubsub").Add(items))
}

func (s *Server) restorePEP() error {
	var name, id string
	var config nodeConfig
	var subscribers, xml []byte
	columns := []any{&name, &config.access, &config.max, &config.silent, &subscribers}
	err := s.readOwned(columns, func(a *account) error {
		n := &pepNode{nodeConfig: config}
		switch n.access {
		case "open", "presence", "whitelist":
		case "":
			n.access = "presence"
		default: // earlier versions accepted any access model
			n.access = "whitelist"
		}
		a.pep[name] = n
		return json.Unmarshal(subscribers, &n.subscribers)
	}, "SELECT account, node, access, max, silent, subscribers FROM pep_node")
	if err != nil {
		return err
	}
	return s.readOwned([]any{&name, &id, &xml}, func(a *account) error {
		n := a.pep[name]
		if n == nil {
			return nil
		}
		el, err := element.Parse(xml)
		if err != nil {
			return fmt.Errorf("item %s at %s of %s: %w", id, name, a.jid, err)
		}
		n.items = append(n.items, pepItem{id: id, el: el, size: el.Size()})
		if name == nsBookmarks {
			a.updateChatInfo(id)
		}
		return nil
	}, "SELECT account, node, id, xml FROM pep_item ORDER BY n")
}

// A change of a node is announced to the account itself, its contacts, and
// subscribers. A client lists the nodes that interest it in its capabilities
// (XEP-0115; XEP-0163 §4.2). It gets the events of other nodes only if its
// account has subscribed to them.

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
func (sess *session) askInterests() {
	caps := sess.presence.Child(nsCaps, "c")
	version := caps.Get("node") + "#" + caps.Get("ver")
	if caps == nil || version == sess.interests.version {
		return
	}
	sess.interests.version = version
	sess.interests.request = newID()
	if sess.interests.nodes == nil {
		sess.interests.nodes = map[string]bool{} // setInterests sends the latest items
	}
	iq := element.New("", "iq",
		"type", "get", "id", sess.interests.request, "from", sess.acct.jid, "to", sess.jid.String())
	sess.sendNew(iq.Add(element.New(nsDiscoInfo, "query", "node", version)))
}

// setInterests handles a client's reply, if it answers askInterests. It then
// sends the latest items of the account and its contacts to the client.
func (sess *session) setInterests(reply *element.Element) {
	a := sess.acct
	a.mu.Lock()
	if sess.interests.request == "" || reply.Get("id") != sess.interests.request {
		a.mu.Unlock()
		return
	}
	sess.interests.request = ""
	sess.interests.nodes = nil
	if reply.Get("type") == "result" {
		sess.interests.nodes = make(map[string]bool)
		for _, f := range reply.First().Children() {
			if node, ok := strings.CutSuffix(f.Get("var"), "+notify"); ok {
				sess.interests.nodes[node] = true
			}
		}
	}
	owners := append(a.contacts(func(c *contact) bool { return c.To }), a.jid)
	a.mu.Unlock()
	for _, bare := range owners {
		if owner := a.srv.account(bare); owner != nil {
			owner.mu.Lock()
			items := owner.latestItems(a.jid, sess.jid.String())
			owner.mu.Unlock()
			a.srv.route(items...)
		}
	}
}

// wants reports whether the session gets a headline. It returns false only for
// the events of this server's accounts.
func (sess *session) wants(st *element.Element) bool {
	event := st.Child(nsPubsubEvent, "event")
	if event == nil || sess.interests.nodes == nil || sess.acct.srv.account(st.Get("from")) == nil {
		return true
	}
	return sess.interests.nodes[event.First().Get("node")] || st.Child(nsSHIM, "headers") != nil
}

// subscribeIQ subscribes the sender's account to a node, or unsubscribes it
// (XEP-0060 §6.1, §6.2). Monal subscribes to the OMEMO devices of people who
// are not contacts (MLOMEMO.m). subscribeIQ also returns stanzas to route.
func (a *account) subscribeIQ(iq *element.Element) (*element.Element, []*element.Element) {
	action := iq.First().First()
	reader := addr.Bare(iq.Get("from"))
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
	if subscribes && (a.srv.account(reader) == nil || !a.mayRead(n, reader)) {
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
	for _, sess := range a.sessions {
		event := a.pepEvent(n, a.jid, sess.jid.String(), change)
		if sess.presence != nil && sess.wants(event) {
			sess.sendNew(event)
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
