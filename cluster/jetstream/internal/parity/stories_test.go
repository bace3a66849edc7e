package parity_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file plays stories of rooms, badges and calls through package pushhost.

const verona = "verona@rooms.example.net"

// story is a server with Juliet's desktop, which is in a channel. Her phone has
// logged out.
type story struct {
	*world
	host *pushhost.Host
	desk *pushhost.Session
}

func inStory(t *testing.T, cfg push.Config, body func(story)) {
	bothForHours(t, func(w *world) {
		s := story{world: w, host: w.startHost(cfg)}
		w.enable(juliet)
		s.desk = s.host.Open(pushhost.Client{JID: juliet + "/desk"})
		s.desk.ToClient(pushhost.XML(`<presence from="` + verona + `/Jul">` +
			`<x xmlns="http://jabber.org/protocol/muc#user">` +
			`<item affiliation="none"/><status code="110"/></x></presence>`))
		body(s)
	})
}

// say delivers a line of the channel to the desktop.
func (s story) say(id, content string) {
	const format = `<message type="groupchat" from="%s/romeo" to="%s/desk" id="%s">%s</message>`
	m := pushhost.XML(fmt.Appendf(nil, format, verona, juliet, id, content))
	s.host.Message(juliet, "", m)
	s.desk.ToClient(m)
}

// news returns the notifications since the last call.
func (s story) news() []push.Notification {
	require.NoError(s, s.host.Wait(s.limited(), juliet))
	s.settle()
	return s.service.Take()
}

// next returns the only notification since the last call.
func (s story) next() push.Notification {
	s.Helper()
	sent := s.news()
	require.Len(s, sent, 1)
	return sent[0]
}

func TestRetractedMention(t *testing.T) {
	inStory(t, push.Config{}, func(s story) {
		s.say("1", `<body>Jul, buy this</body>`)
		require.Equal(s, push.ClassImportant, s.next().Class)
		s.host.Raise(push.Displayed{Account: juliet, Chat: verona})
		s.say("2", `<body>Rain</body>`)
		s.say("3", `<retract xmlns="urn:xmpp:message-retract:1" id="2"/>`)
		require.Empty(s, s.news())
		s.say("4", `<retract xmlns="urn:xmpp:message-retract:1" id="1"/>`)
		require.Equal(s, push.ClassPlain, s.next().Class)
	})
}

func TestSubjectOfThread(t *testing.T) {
	inStory(t, push.Config{}, func(s story) {
		s.say("1", `<subject>Dinner, Jul?</subject><thread>t</thread>`)
		require.Equal(s, push.ClassImportant, s.next().Class)
	})
}

func TestBadgeOfAnswer(t *testing.T) {
	const replace = `<body>Jul, at six</body><replace xmlns="urn:xmpp:message-correct:0" id="1"/>`
	inStory(t, push.Config{}, func(s story) {
		s.say("1", `<body>Jul, one moment</body>`)
		s.next()
		s.say("2", replace+`<no-store xmlns="urn:xmpp:hints"/>`)
		s.say("3", replace)
		s.next()
		s.host.Raise(push.Displayed{Account: juliet, Chat: verona, UpTo: "1"})
		s.say("4", `<body>Jul?</body>`)
		require.Equal(s, 1, s.next().Unread)
	})
}

// ownCall is a message that only its server recognises as a call.
type ownCall struct{ pushhost.XML }

func (c ownCall) Stanza(account string) push.Stanza {
	st := pushhost.Read(account, c.XML)
	st.Class = push.ClassUrgent
	return st
}

func TestOwnCallWithoutArchive(t *testing.T) {
	inStory(t, push.Config{}, func(s story) {
		s.host.Message(juliet, "", ownCall{chat(romeo, juliet, `<ring xmlns="urn:example:ring"/>`)})
		require.Equal(s, push.ClassUrgent, s.next().Class)
	})
}

// The alert of a subscription request waits, and the open app acknowledges the
// request meanwhile.
func TestAcknowledgedRequest(t *testing.T) {
	request := pushhost.XML(`<presence type="subscribe" from="paris@example.net"/>`)
	cfg := push.Config{Veto: publishVeto(func(n *push.Notification) string {
		n.NotBefore = time.Now().Add(time.Hour)
		return ""
	})}
	for _, order := range []string{"stored first", "sent first"} {
		t.Run(order, func(t *testing.T) {
			inStory(t, cfg, func(s story) {
				app := s.host.Open(pushhost.Client{JID: juliet + "/phone"})
				_, err := s.host.Handle(s.limited(), push.PushEnable{Session: app.ID(), Key: phone})
				require.NoError(s, err)
				app.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				if order == "sent first" {
					app.ToClient(request)
				}
				s.host.Offline(juliet, request)
				if order == "stored first" {
					app.ToClient(request)
				}
				s.until("the alert waits", func() bool { return len(s.Waiting()) == 1 })
				app.FromClient(pushhost.XML(`<a xmlns="urn:xmpp:sm:3" h="1"/>`))
				require.Empty(s, s.news())
			})
		})
	}
}

// The list of Policy.CarryStanzas survives a partial failure and a restart.
func TestCarryStanzas(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{CarryStanzas: true, IncludeBody: true}}
	inStory(t, cfg, func(s story) {
		s.service.SetReply(func(_ context.Context, n *push.Notification) error {
			if len(n.Carried) == 3 {
				return &push.PartialError{Accepted: n.Carried[:1], Err: errLater}
			}
			return errLater
		})
		s.raise(spam(juliet, "1"), message(juliet, "2"), call(juliet))
		s.until("a part is accepted", func() bool {
			return !s.inspect(juliet).Registrations[0].Health.Succeeded.IsZero()
		})
		s.stop()
		s.service.Take()
		s.service.SetReply(nil)
		s.start(cfg)

		list := s.awaitSent(1)[0].Carried
		require.Len(s, list, 2)
		require.Equal(s, "2", list[0].Archive)
		require.Equal(s, "Hi", list[0].Stanza.Body)
		require.Equal(s, romeo, list[1].Stanza.From)
		ringing := list[1].Stanza.Details.Call
		require.Equal(s, "c1", ringing.ID)
		require.Equal(s, []string{"audio"}, ringing.Media)
		require.WithinDuration(s, time.Now(), ringing.Sent, 2*patience)
	})
}
