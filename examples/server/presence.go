package main

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/xmpp-push/push/examples/server/internal/element"
	"mellium.im/xmpp/jid"
)

// This file implements rosters and presence (RFC 6121 §2 to §4), as far as the
// accounts of a single server need them.

// contact is an entry of a roster.
type contact struct {
	Name string
	// To is set if the account receives the contact's presence.
	To bool
	// From is set if the contact receives the account's presence.
	From bool
	// Asked is set while the contact has not answered the account's
	// subscription request.
	Asked bool
	// Pending is the contact's subscription request, until the account answers
	// it.
	Pending *element.Element
	// Wrote is set if the account has written to the contact. For push
	// notifications, the contact then does not count as a stranger.
	Wrote bool `json:",omitempty"`
	// Nicks contains the nicknames of the account's clients, by resource, if
	// the contact is a room (rooms.go).
	Nicks map[string]string `json:",omitempty"`
	// Nick is a nickname that an earlier version has stored without the
	// resource.
	Nick string `json:",omitempty"`
	// Occupant is the account's occupant ID in the room. Only earlier versions
	// have stored it.
	Occupant string `json:",omitempty"`
}

const (
	// maxContacts limits the entries of a roster.
	maxContacts = 1000
	// maxName limits the name of a contact or of a node, in bytes.
	maxName = 1023
	// maxRequests limits the subscription requests from one domain that wait
	// for an answer, so that one domain cannot fill the roster.
	maxRequests = 100
	// maxRequestSize limits the size of a stored request. From a larger one,
	// only the sender is stored.
	maxRequestSize = 4 << 10
)

// canAddContact reports whether the roster has an entry for bare, or can
// contain another one.
func (a *account) canAddContact(bare string) bool {
	return a.roster[bare] != nil || len(a.roster) < maxContacts
}

// isZero reports whether the entry contains nothing.
func (c *contact) isZero() bool { return reflect.ValueOf(c).Elem().IsZero() }

// canStoreRequest reports whether the account can store a subscription request
// from somebody who is not in the roster.
func (a *account) canStoreRequest(from jid.JID) bool {
	requests := 0
	for bare, c := range a.roster {
		if c.Pending != nil && strings.HasSuffix(bare, "@"+from.Domainpart()) {
			requests++
		}
	}
	return requests < maxRequests && len(a.roster) < maxContacts
}

// saveContact writes an entry to the database. It deletes an entry that
// contains nothing.
func (a *account) saveContact(bare string) {
	if c := a.roster[bare]; c != nil && c.isZero() {
		delete(a.roster, bare)
	}
	if c := a.roster[bare]; c != nil {
		a.srv.db.Do(
			"INSERT INTO contact VALUES (?, ?, ?) ON CONFLICT (account, jid) DO UPDATE SET json = excluded.json",
			a.jid, bare, toJSON(c),
		)
	} else {
		a.srv.db.Do("DELETE FROM contact WHERE account = ? AND jid = ?", a.jid, bare)
	}
	a.chatChanged(bare)
}

// markWrittenTo records that the account has written to the recipient of a
// message.
func (a *account) markWrittenTo(m *message) {
	if m.el.Get("type") == "groupchat" || m.el.Child("", "body") == nil ||
		m.el.Child(nsRoomUser, "x") != nil {
		return
	}
	to := a.peerOf(m)
	if c := a.roster[to]; c != nil && c.Wrote || !a.canAddContact(to) {
		return
	}
	a.contact(to).Wrote = true
	a.saveContact(to)
}

func (c *contact) subscription() string {
	switch {
	case c.To && c.From:
		return "both"
	case c.To:
		return "to"
	case c.From:
		return "from"
	}
	return "none"
}

func (a *account) contact(bare string) *contact {
	c := a.roster[bare]
	if c == nil {
		c = &contact{}
		a.roster[bare] = c
	}
	return c
}

// item returns the contact as a roster item, or nil if the user has not added
// the contact to the roster.
func (c *contact) item(bare string) *element.Element {
	if !c.To && !c.From && !c.Asked && c.Name == "" {
		return nil
	}
	item := element.New(nsRoster, "item", "jid", bare, "name", c.Name, "subscription", c.subscription())
	if c.Asked {
		item.Set("ask", "subscribe")
	}
	return item
}

// rosterPush notifies the account's clients of a changed contact.
func (a *account) rosterPush(item *element.Element) {
	if item == nil {
		return
	}
	for _, x := range a.sessions {
		if x.interested {
			x.sendNew(element.New("", "iq", "type", "set", "id", newID(), "to", x.jid.String()).Add(
				element.New(nsRoster, "query").Add(item),
			))
		}
	}
}

// rosterIQ answers a client that reads or changes its roster. It also returns
// stanzas to route.
func (x *session) rosterIQ(iq *element.Element) (reply *element.Element, out []*element.Element) {
	a := x.acct
	a.mu.Lock()
	defer a.mu.Unlock()
	if iq.Get("type") == "get" {
		x.interested = true
		x.save()
		q := element.New(nsRoster, "query")
		for _, bare := range a.contacts(func(*contact) bool { return true }) {
			q.Add(a.roster[bare].item(bare))
		}
		return element.Result(iq, q), nil
	}
	item := iq.First().Child(nsRoster, "item")
	if item == nil {
		return element.Error(iq, "modify", "bad-request"), nil
	}
	j, err := jid.Parse(item.Get("jid"))
	if err != nil {
		return element.Error(iq, "modify", "jid-malformed"), nil
	}
	bare := j.Bare().String()
	if item.Get("subscription") == "remove" {
		c := a.roster[bare]
		if c == nil || c.item(bare) == nil {
			return element.Error(iq, "cancel", "item-not-found"), nil
		}
		out = a.removeContact(bare)
	} else if len(item.Get("name")) > maxName { // RFC 6121 §2.3.3
		return element.Error(iq, "modify", "not-acceptable"), nil
	} else if !a.canAddContact(bare) {
		return element.Error(iq, "wait", "resource-constraint"), nil
	} else {
		c := a.contact(bare)
		c.Name = cmp.Or(item.Get("name"), j.Localpart(), bare)
		a.saveContact(bare)
		a.rosterPush(c.item(bare))
	}
	return element.Result(iq), out
}

// removeContact removes a contact from the roster, and ends the subscriptions
// in both directions (RFC 6121 §2.5.2). It returns the stanzas for the contact.
func (a *account) removeContact(bare string) (out []*element.Element) {
	c := a.roster[bare]
	send := func(typ string) {
		out = append(out, element.New("", "presence", "type", typ, "from", a.jid, "to", bare))
	}
	if c.From || c.Pending != nil {
		out = a.endSubscription(bare)
		send("unsubscribed")
	}
	if c.To || c.Asked {
		send("unsubscribe")
	}
	*c = contact{Nicks: c.Nicks, Nick: c.Nick, Occupant: c.Occupant}
	a.saveContact(bare)
	a.rosterPush(element.New(nsRoster, "item", "jid", bare, "subscription", "remove"))
	return out
}

// endSubscription ends the contact's subscription to the account's presence. It
// returns the presence that tells the contact that the account's clients are
// unavailable. The contact must get it while it is still subscribed (RFC 6121
// §3.2.2, §3.3.3).
func (a *account) endSubscription(bare string) []*element.Element {
	c := a.roster[bare]
	subscribed := c.From
	c.From, c.Pending = false, nil
	if !subscribed {
		return nil
	}
	return a.presenceFor(bare, "unavailable")
}

// presenceFor returns the presence of the account's available clients, for the
// recipient to. If typ is not empty, it returns presence of that type instead.
func (a *account) presenceFor(to, typ string) (out []*element.Element) {
	for _, x := range a.sessions {
		if x.presence == nil {
			continue
		}
		p := x.presence.Copy()
		if typ != "" {
			p = element.New("", "presence", "type", typ, "from", x.jid.String())
		}
		out = append(out, p.Set("to", to))
	}
	return out
}

// contacts returns the sorted JIDs of the contacts for which match returns
// true.
func (a *account) contacts(match func(*contact) bool) []string {
	var bares []string
	for bare, c := range a.roster {
		if match(c) {
			bares = append(bares, bare)
		}
	}
	slices.Sort(bares)
	return bares
}

// presenceOut handles presence from a client. addressed is set if the client
// has sent it to a certain recipient. presenceOut returns stanzas to route.
func (x *session) presenceOut(st *element.Element, addressed bool) []*element.Element {
	a := x.acct
	a.mu.Lock()
	defer a.mu.Unlock()
	typ := st.Get("type")
	if !addressed {
		if typ != "" && typ != "unavailable" {
			return nil
		}
		return x.announce(st)
	}
	to, err := jid.Parse(st.Get("to"))
	if err != nil {
		return nil
	}
	bare := to.Bare().String()
	switch typ {
	case "subscribe", "subscribed", "unsubscribe", "unsubscribed":
		if !a.canAddContact(bare) {
			return []*element.Element{element.Error(st, "wait", "resource-constraint")}
		}
		c := a.contact(bare)
		var before, after []*element.Element
		switch typ {
		case "subscribe":
			c.Name = cmp.Or(c.Name, to.Localpart(), bare) // with a name, it stays in the roster if the contact refuses
			c.Asked = !c.To
		case "subscribed":
			if c.Pending == nil {
				return nil
			}
			c.From, c.Pending = true, nil
			after = append(a.presenceFor(bare, ""), a.latestItems(bare, bare)...)
		case "unsubscribe":
			c.To, c.Asked = false, false
		case "unsubscribed":
			before = a.endSubscription(bare)
		}
		a.saveContact(bare)
		a.rosterPush(c.item(bare))
		return slices.Concat(before, []*element.Element{st.Copy().Set("from", a.jid).Set("to", bare)}, after)
	}
	return []*element.Element{st}
}

// announce stores a session's presence and sends it to the account's other
// clients and to its contacts.
func (x *session) announce(st *element.Element) []*element.Element {
	a := x.acct
	st = st.Copy().Set("from", x.jid.String())
	first := x.presence == nil
	var out []*element.Element
	if st.Get("type") == "unavailable" {
		out = a.leaveRooms(x.jid.Resourcepart())
	}
	switch {
	case st.Get("type") == "":
		x.presence = st
		x.priority = priority(st)
	case first:
		return out
	default:
		x.presence = nil
	}
	x.save()
	for _, o := range a.sessions {
		if o.presence != nil || o == x && x.presence != nil {
			o.sendNew(st.Copy().Set("to", o.jid.String()))
		}
		if first && o != x && o.presence != nil {
			x.sendNew(o.presence.Copy().Set("to", x.jid.String()))
		}
	}
	for _, bare := range a.contacts(func(c *contact) bool { return c.From }) {
		out = append(out, st.Copy().Set("to", bare))
	}
	x.askInterests()
	if x.presence != nil && first {
		out = append(out, a.latestItems(a.jid, x.jid.String())...)
		for _, bare := range a.contacts(func(c *contact) bool { return c.To }) {
			out = append(
				out,
				element.New("", "presence", "type", "probe", "from", x.jid.String(), "to", bare),
			)
		}
		for _, bare := range a.contacts(func(c *contact) bool { return c.Pending != nil }) {
			x.sendNew(a.roster[bare].Pending)
		}
	}
	if x.presence != nil && x.priority >= 0 {
		x.deliverOffline()
	}
	return out
}

// priority returns the priority in a presence.
func priority(presence *element.Element) int {
	p, _ := strconv.Atoi(presence.Child("", "priority").Text())
	return max(-128, min(127, p))
}

// receivePresence handles presence from somebody else. It returns stanzas to
// route.
func (a *account) receivePresence(st *element.Element, direct *session) (out []*element.Element) {
	from, err := jid.Parse(st.Get("from"))
	if err != nil {
		return nil
	}
	bare := from.Bare().String()
	if direct != nil {
		direct.saveNick(st, from)
	}
	switch typ := st.Get("type"); typ {
	case "probe":
		c := a.roster[bare]
		if c == nil || !c.From {
			return []*element.Element{element.New(
				"", "presence", "type", "unsubscribed", "from", a.jid, "to", bare,
			)}
		}
		return append(a.presenceFor(st.Get("from"), ""), a.latestItems(bare, st.Get("from"))...)
	case "subscribe":
		c := a.roster[bare]
		if c != nil && c.From {
			return []*element.Element{element.New(
				"", "presence", "type", "subscribed", "from", a.jid, "to", bare,
			)}
		}
		if c == nil && !a.canStoreRequest(from) {
			return []*element.Element{element.Error(st, "wait", "resource-constraint")}
		}
		if st.Size() > maxRequestSize {
			st = element.New("", "presence", "type", typ, "from", bare, "to", a.jid)
		}
		a.contact(bare).Pending = st
		a.saveContact(bare)
		if len(a.available()) == 0 {
			a.srv.push.Offline(a.jid, a.pushElement(st.AppendAlone(nil)))
		}
	case "subscribed":
		c := a.roster[bare]
		if c == nil || !c.Asked {
			return nil
		}
		c.To, c.Asked = true, false
		a.saveContact(bare)
		a.rosterPush(c.item(bare))
	case "unsubscribe", "unsubscribed":
		c := a.roster[bare]
		if c == nil {
			return nil
		}
		if typ == "unsubscribe" {
			out = a.endSubscription(bare)
		} else {
			c.To, c.Asked = false, false
		}
		a.saveContact(bare)
		a.rosterPush(c.item(bare))
	}
	if direct != nil {
		direct.sendNew(st)
		return out
	}
	for _, x := range a.sessions {
		if x.presence != nil {
			x.sendNew(st)
		}
	}
	return out
}
