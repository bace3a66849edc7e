package main

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file contains the contacts of an account (RFC 6121 §2).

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
	// the contact is a room.
	Nicks map[string]string `json:",omitempty"`
	// Nick is a nickname that an earlier version has stored without the
	// resource.
	Nick string `json:",omitempty"`
	// Occupant is the account's occupant ID in the room. Only earlier versions
	// have stored it.
	Occupant string `json:",omitempty"`
}

// rosterIQ answers a client that reads or changes its roster. It also returns
// stanzas to route.
func (sess *session) rosterIQ(iq *element.Element) (*element.Element, []*element.Element) {
	a := sess.acct
	a.mu.Lock()
	defer a.mu.Unlock()
	if iq.Get("type") == "get" {
		sess.uses.roster = true
		sess.save()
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
		return element.Result(iq), a.removeContact(bare)
	}
	if len(item.Get("name")) > maxName { // RFC 6121 §2.3.3
		return element.Error(iq, "modify", "not-acceptable"), nil
	}
	if !a.canAddContact(bare) {
		return element.Error(iq, "wait", "resource-constraint"), nil
	}
	a.contact(bare).Name = cmp.Or(item.Get("name"), j.Localpart(), bare)
	a.contactChanged(bare)
	return element.Result(iq), nil
}

const (
	// maxContacts limits the entries of a roster.
	maxContacts = 1000
	// maxName limits the name of a contact or of a node, in bytes.
	maxName = 1023
	// maxRequests limits the subscription requests from one domain that wait
	// for an answer, so that one domain cannot fill the roster.
	maxRequests = 100
	// maxRequestSize limits the size of a stored request. If a request is
	// larger, only its sender is stored.
	maxRequestSize = 4 << 10
)

// canAddContact reports whether the roster has an entry for bare, or can
// contain another one.
func (a *account) canAddContact(bare string) bool {
	return a.roster[bare] != nil || len(a.roster) < maxContacts
}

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
	if c := a.contact(bare); reflect.ValueOf(*c).IsZero() {
		delete(a.roster, bare)
		a.srv.db.Do("DELETE FROM contact WHERE account = ? AND jid = ?", a.jid, bare)
	} else {
		a.srv.db.Do(`INSERT INTO contact VALUES (?, ?, ?)
			ON CONFLICT (account, jid) DO UPDATE SET json = excluded.json`, a.jid, bare, toJSON(c))
	}
	a.chatChanged(bare)
}

// markWrittenTo records that the account has written to the recipient of a
// message.
func (a *account) markWrittenTo(m *message) {
	inRoom := m.el.Get("type") == "groupchat" || m.el.Child(nsRoomUser, "x") != nil
	if inRoom || m.el.Child("", "body") == nil {
		return
	}
	to := a.peerOf(m)
	c := a.roster[to]
	isMarked := c != nil && c.Wrote
	if isMarked || !a.canAddContact(to) {
		return
	}
	a.contact(to).Wrote = true
	a.saveContact(to)
}

// stopReceiving records that the account does not get the contact's presence,
// and no longer asks for it.
func (c *contact) stopReceiving() {
	c.To = false
	c.Asked = false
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
	item := element.New(nsRoster, "item",
		"jid", bare, "name", c.Name, "subscription", c.subscription())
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
	for _, sess := range a.sessions {
		if sess.uses.roster {
			iq := element.New("", "iq", "type", "set", "id", newID(), "to", sess.jid.String())
			sess.sendNew(iq.Add(element.New(nsRoster, "query").Add(item)))
		}
	}
}

// contactChanged saves an entry of the roster, and notifies the account's
// clients.
func (a *account) contactChanged(bare string) {
	item := a.roster[bare].item(bare)
	a.saveContact(bare)
	a.rosterPush(item)
}

// removeContact removes a contact from the roster, and ends the subscriptions
// in both directions (RFC 6121 §2.5.2). It returns the stanzas for the contact.
func (a *account) removeContact(bare string) (out []*element.Element) {
	c := a.roster[bare]
	if c.From || c.Pending != nil {
		out = append(a.endSubscription(bare), newPresence("unsubscribed", a.jid, bare))
	}
	if c.To || c.Asked {
		out = append(out, newPresence("unsubscribe", a.jid, bare))
	}
	*c = contact{Nicks: c.Nicks, Nick: c.Nick, Occupant: c.Occupant}
	a.saveContact(bare)
	a.rosterPush(element.New(nsRoster, "item", "jid", bare, "subscription", "remove"))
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
