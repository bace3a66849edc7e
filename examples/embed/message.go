package main

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"log"
	"slices"
	"strings"
	"time"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// room is the server's only room (XEP-0045). Whoever joins it becomes a member.
const room = "team@rooms." + domain

// An archive has the latest messages of an account or of the room (XEP-0313).
type archive []archived

type archived struct {
	ID      string
	Time    time.Time
	Message pushhost.XML
}

const maxArchive = 100

// add archives a message, unless it is only for connected clients. by is the
// bare JID of the archive. add returns the message's ID or "", and the message
// with that ID instead of forged ones.
func (a *archive) add(by string, e element) (string, pushhost.XML) {
	st, err := push.ParseStanza("", e.XML())
	isOfOtherRoom := e.Type == "groupchat" && by != room
	if err != nil || st.NoContent || st.NoStore || e.Type == "error" || isOfOtherRoom {
		return "", pushhost.AddStanzaID(e.XML(), by, "")
	}
	id := rand.Text()
	message := pushhost.AddStanzaID(e.XML(), by, id)
	*a = append(*a, archived{id, time.Now(), message})
	*a = (*a)[max(0, len(*a)-maxArchive):]
	return id, message
}

// fromRemote handles a stanza of another domain, whose sender has been verified.
func (s *server) fromRemote(stanza []byte) {
	e := parse(stanza)
	if e.To == domain {
		if _, err := s.router.HandleReply(stanza); err != nil {
			log.Print(err)
		}
		return
	}
	e.XMLName.Space = "jabber:client"
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isRunning {
		s.deliver(e)
	}
}

// fromClient handles a stanza of a client.
func (s *server) fromClient(x *session, e element) {
	e.From = x.JID // otherwise a client could pose as a push service
	account := bare(x.JID)
	to, err := jid.Parse(cmp.Or(e.To, account))
	if err != nil {
		return
	}
	e.To = to.String()
	name := e.XMLName.Local
	switch {
	case name == "iq" && (e.To == account || e.To == domain || e.To == room):
		s.handleIQ(x, e)
	case name == "presence" && bare(e.To) == room:
		s.setInRoom(x, e.Type == "")
	case name == "message" && e.To == room && e.Type == "groupchat" && x.InRoom:
		s.say(nickname(account), e)
	case bare(e.To) == account:
		s.deliver(e)
	default:
		if name == "message" { // it shows that the sender has read the chat
			id, message := s.Accounts[account].Archive.add(account, e)
			s.host.Message(account, id, message)
		}
		if to.Domainpart() == domain {
			s.deliver(e)
		} else {
			s.toRemote(e.To, e.XML())
		}
	}
}

// deliver delivers a stanza to an account of this server.
func (s *server) deliver(e element) {
	account := bare(e.To)
	a := s.Accounts[account]
	if a == nil {
		return
	}
	var id string
	stanza := e.XML()
	if e.XMLName.Local == "message" {
		id, stanza = a.Archive.add(account, e)
		s.host.Message(account, id, stanza)
	}
	// The server has no carbon copies, so each session gets an archived message.
	for _, x := range slices.Clone(a.Sessions) {
		if id != "" || e.To == x.JID || e.To == account {
			s.send(x, stanza)
		}
	}
}

// nickname returns the nickname that the room gives an account.
func nickname(account string) string { return strings.TrimSuffix(account, "@"+domain) }

// setInRoom lets a client join or leave the room. The library learns that from
// the presence with the status 110.
func (s *server) setInRoom(x *session, inRoom bool) {
	const format = `<x xmlns="http://jabber.org/protocol/muc#user">` +
		`<item affiliation="member" role="%s"/><status code="110"/><status code="210"/></x>`
	account := bare(x.JID)
	occupant := room + "/" + nickname(account)
	x.InRoom = inRoom
	if !inRoom {
		item := fmt.Sprintf(format, "none")
		s.send(x, newStanza("presence", "unavailable", occupant, x.JID, item))
		return
	}
	s.Accounts[account].IsMember = true
	s.send(x, newStanza("presence", "", occupant, x.JID, fmt.Sprintf(format, "participant")))
	s.send(x, newStanza("message", "groupchat", room, x.JID, "<subject/>")) // ends the join
}

// say sends an occupant's message to the room's members.
func (s *server) say(nick string, e element) {
	e.From = room + "/" + nick
	_, withID := s.Room.add(room, e)
	line := parse(withID)
	for account, a := range s.Accounts {
		if !a.IsMember {
			continue
		}
		line.To = account // this copy is only for her devices outside the room
		s.host.Message(account, "", line.XML())
		for _, x := range slices.Clone(a.Sessions) {
			if x.InRoom {
				line.To = x.JID
				s.host.Message(account, "", line.XML())
				s.send(x, line.XML())
			}
		}
	}
}
