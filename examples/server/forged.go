package main

import (
	"strings"

	"github.com/xmpp-push/push/internal/element"
)

// Some elements mean something only if the recipient's own server has created
// them. Clients have to check that, but many have failed to (XEP-0280 §11,
// XEP-0313 §8, RFC 6121 §2.1.6). The server passes its own stanzas directly to
// sessions. So these elements are forged in each stanza that it routes.

// withoutForgeries returns a stanza for the account without forged elements. It
// returns nil for a forged request. direct is the session to which the stanza
// is addressed, or nil.
func (a *account) withoutForgeries(st *element.Element, direct *session) *element.Element {
	isLocal := func(address string) bool {
		j, err := a.srv.addresses.parse(address)
		return err == nil && j.Domainpart() == a.srv.domain
	}
	forged := func(c *element.Element) bool {
		switch space := c.Name.Space; {
		case space == nsRoster, space == "urn:xmpp:blocking":
			return st.Name.Local != "iq" || st.Get("type") == "set"
		case strings.HasPrefix(space, "urn:xmpp:carbons:"):
			return c.Name.Local == "received" || c.Name.Local == "sent"
		case strings.HasPrefix(space, "urn:xmpp:mam:") && c.Name.Local == "result":
			return direct == nil || !direct.queried[st.Get("from")]
		case c.Is(nsStanID, "stanza-id"): // XEP-0359 §3
			return isLocal(c.Get("by"))
		case c.Is("urn:xmpp:delay", "delay"):
			return strings.EqualFold(c.Get("from"), a.srv.domain)
		case space == nsRoomUser: // users are not rooms
			return st.Name.Local == "presence" && isLocal(st.Get("from"))
		}
		return false
	}
	for _, n := range st.Nodes {
		if c, ok := n.(*element.Element); ok && forged(c) {
			if st.Name.Local == "iq" {
				return nil
			}
			return st.Copy().Without(forged)
		}
	}
	return st
}

// maxQueried is the number of archives at which session.queried is cleared.
const maxQueried = 500

// expectResults records a client's query of another archive, such as a room's.
// That archive may then send results to the client.
func (x *session) expectResults(iq *element.Element, to address) {
	if p := iq.First(); p == nil || !strings.HasPrefix(p.Name.Space, "urn:xmpp:mam:") {
		return
	}
	x.acct.mu.Lock()
	defer x.acct.mu.Unlock()
	if x.queried == nil || len(x.queried) == maxQueried {
		x.queried = make(map[string]bool)
	}
	x.queried[to.String()] = true
}
