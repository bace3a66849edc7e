package main

import (
	"context"
	"crypto/subtle"
	"fmt"
	"html"
	"log"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

type account struct {
	Password string
	Sessions []*session
	Archive  archive
	Settings map[string][]wishes.ChatSetting // by chat
	IsMember bool                            // of the room

	isSigningOut bool
}

func newAccount(password string) *account {
	return &account{Password: password, Settings: make(map[string][]wishes.ChatSetting)}
}

// admits reports whether the login of c is still valid.
func (s *server) admits(c *connection) bool {
	a := s.Accounts[c.account]
	isRight := subtle.ConstantTimeCompare([]byte(c.password), []byte(a.Password)) == 1
	return isRight && s.isRunning && !a.isSigningOut
}

// Chat implements push.Chats.
func (s *server) Chat(_ context.Context, account, chat string) (push.ChatInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var info push.ChatInfo
	if a := s.Accounts[account]; a != nil {
		info.Settings = a.Settings[chat]
		if chat == room && a.IsMember {
			info.Nick = nickname(account)
		}
	}
	return info, nil
}

// handleIQ handles an IQ for the client's account, the domain or the room.
func (s *server) handleIQ(x *session, iq element) {
	if iq.Type != "get" && iq.Type != "set" {
		return
	}
	account := bare(x.JID)
	a := s.Accounts[account]
	r := iq.request()
	reply := iq.reply("result", "")
	switch space := r.XMLName.Space; {
	case space == "http://jabber.org/protocol/disco#info":
		reply.Inner = `<query xmlns="` + space + `"><feature var="urn:xmpp:mam:2"/>`
		for _, feature := range (push.Offer{Presence: true}).Features() {
			reply.Inner += `<feature var="` + feature + `"/>`
		}
		reply.Inner += `</query>`
	case space == "urn:xmpp:mam:2" && iq.To == account:
		reply.Inner = s.sendArchive(x, iq, a.Archive)
	case space == "urn:xmpp:mam:2" && iq.To == room && a.IsMember:
		reply.Inner = s.sendArchive(x, iq, s.Room)
	case r.Item.ID != "": // a bookmark (XEP-0402), of which only the settings are kept
		settings, err := wishes.ParseChatSettings(iq.XML())
		if err != nil {
			reply = iq.refusal("bad-request")
			break
		}
		a.Settings[r.Item.ID] = settings
		s.host.Raise(push.ChatChanged{Account: account, Chat: r.Item.ID})
	case space == "jabber:iq:register" && r.Password != "" && s.admits(x.conn): // XEP-0077 §3.3
		a.Password = r.Password
		a.isSigningOut = true
		go s.signOut(x, iq)
		return
	default:
		reply = iq.refusal("service-unavailable")
	}
	s.send(x, reply.XML())
}

// sendArchive sends a whole archive, and returns the payload of the IQ's result.
func (s *server) sendArchive(x *session, iq element, messages archive) string {
	const format = `<result xmlns="urn:xmpp:mam:2" queryid="%s" id="%s">` +
		`<forwarded xmlns="urn:xmpp:forward:0"><delay xmlns="urn:xmpp:delay" stamp="%s"/>` +
		`%s</forwarded></result>`
	queryID := html.EscapeString(iq.request().QueryID)
	for _, m := range messages {
		result := fmt.Sprintf(format, queryID, m.ID, m.Time.UTC().Format(time.RFC3339), m.Message)
		s.send(x, newStanza("message", "", iq.To, x.JID, result))
	}
	return `<fin xmlns="urn:xmpp:mam:2" complete="true"/>`
}

// signOut removes the devices and the sessions of an account whose password x
// has changed with iq. Otherwise a stolen phone would still be notified.
func (s *server) signOut(x *session, iq element) {
	account := bare(x.JID)
	reply := iq.reply("result", "")
	if err := s.host.SignOut(context.Background(), account); err != nil { // without the lock
		log.Print(err)
		reply = iq.refusal("internal-server-error") // the user must try again
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.send(x, reply.XML())
	a := s.Accounts[account]
	for _, other := range slices.Clone(a.Sessions) {
		s.end(other)
	}
	a.isSigningOut = false
}
