package main

import (
	"fmt"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/pushhost"
)

// room returns the JID of the server's only room. It is open to all accounts,
// so Conversations and Monal take it for a channel, and show only mentions
// until the user changes that.
func (s *server) room() string { return "team@rooms." + s.options.Domain }

// nickname returns the nickname that the room gives an account.
func (s *server) nickname(account string) string {
	return strings.TrimSuffix(account, "@"+s.options.Domain)
}

// setInRoom lets a client join or leave the room. The library learns that from
// the presence with the status 110. A join makes the user a member, and she
// stays one when her client leaves, because apps also do that when they quit.
// A guest stays a guest, because apps join by themselves after each login.
func (s *server) setInRoom(x *session, inRoom bool) error {
	a := s.Accounts[x.Account]
	isMember := a.IsMember || inRoom && !a.IsGuest
	if err := s.setMember(x.Account, isMember, inRoom); err != nil {
		return err
	}
	x.InRoom = inRoom

	const format = `<x xmlns="http://jabber.org/protocol/muc#user">` +
		`<item affiliation="%s" role="%s"/><status code="110"/><status code="210"/></x>`
	occupant := s.room() + "/" + s.nickname(x.Account)
	affiliation := "none"
	if isMember {
		affiliation = "member"
	}
	if !inRoom {
		item := fmt.Sprintf(format, affiliation, "none")
		s.send(x, xmpp.Stanza("presence", "unavailable", occupant, x.JID, item))
		return nil
	}
	item := fmt.Sprintf(format, affiliation, "participant")
	s.send(x, xmpp.Stanza("presence", "", occupant, x.JID, item))
	s.send(x, xmpp.Stanza("message", "groupchat", s.room(), x.JID, "<subject/>")) // ends the join
	return nil
}

// register handles a request for the room's registration. Snikket and Gajim
// remove the registration when their user leaves the group permanently. Snikket
// and Siskin also have a switch for the room's alerts, which removes it while
// she stays. In Siskin 7.4.1, she must turn that switch off before she leaves.
//
// Limit: after any of her clients has left the room, the next join turns the
// switch on again.
func (s *server) register(x *session, iq xmpp.Element) error {
	if iq.Type == "get" {
		s.send(x, iq.RoomForm(s.nickname(x.Account), s.Accounts[x.Account].IsMember))
		return nil
	}
	if err := s.setMember(x.Account, iq.Request().Remove == nil, x.InRoom); err != nil {
		return err
	}
	s.send(x, iq.Result(""))
	return nil
}

// setMember begins or ends a membership. The room rings only its members. A
// user who is no member is a guest if her client stays in the room.
func (s *server) setMember(address string, isMember, stays bool) error {
	err := s.update(address, func(a *account) {
		a.IsMember = isMember
		a.IsGuest = !isMember && stays
	})
	if err != nil {
		return err
	}
	s.host.Raise(push.ChatChanged{Account: address, Chat: s.room()})
	return nil
}

// say sends an occupant's message to the room's members and occupants.
func (s *server) say(nick string, e xmpp.Element) error {
	e.From = s.room() + "/" + nick
	_, withID, err := s.archive(s.room(), e)
	if err != nil {
		return err
	}
	line := xmpp.Parse(withID)
	for account, a := range s.Accounts {
		if a.IsMember {
			line.To = account // this copy is only for her devices outside the room
			s.host.Message(account, "", pushhost.XML(line.XML()))
		}
		for _, x := range a.Sessions {
			if x.InRoom {
				line.To = x.JID
				s.host.Message(account, "", pushhost.XML(line.XML()))
				s.send(x, line.XML())
			}
		}
	}
	return nil
}
