package main

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// This file compares the server with package pushhost.

const (
	romeo     = "romeo@example.net/orchard"
	laptopJID = juliet + "/laptop"

	text     = `<body>Hi</body>`
	private  = `<private xmlns="urn:xmpp:carbons:2"/>`
	marker   = `<displayed xmlns="urn:xmpp:chat-markers:0" id=%q/>`
	reaction = `<reactions xmlns="urn:xmpp:reactions:0" id=%q><reaction>x</reaction></reactions>`
	presence = `<presence from="romeo@example.net/orchard" to="juliet@example.com"/>`
	request  = `<presence type="subscribe" from="romeo@example.net" to="juliet@example.com"/>`
	notice   = `<message from="push.example.net" to="juliet@example.com">
		<pubsub xmlns="http://jabber.org/protocol/pubsub" node="phone">
		<affiliation jid="juliet@example.com" affiliation="none"/></pubsub></message>`
	displayed = `<iq type="set" id="2"><pubsub xmlns="http://jabber.org/protocol/pubsub">
		<publish node="urn:xmpp:mds:displayed:0"><item id="romeo@example.net">
		<displayed xmlns="urn:xmpp:mds:displayed:0">
		<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id=%q/>
		</displayed></item></publish></pubsub></iq>`
)

// silence is the result of a story without notifications.
const silence = ""

// Each story begins with a phone that is connected and has enabled push. The
// stories with a difference are at the end.
var stories = []struct {
	name string
	play func(s *story)
	want string // the phone's notifications
	// If reason is set, the server sends byHand instead of want.
	byHand, reason string
	misuses        []string // the kinds that the server's Engine reports
}{{
	name: "the app is open",
	play: func(s *story) {
		s.romeoWrites()
	},
	want: silence,
}, {
	name: "no <r/> follows a presence",
	play: func(s *story) {
		s.phone.hangs = true
		for range 2 {
			s.romeoWrites()
			s.phone.deliverUnasked(newStanza(presence))
			s.wait(5 * time.Second)
			s.phone.acknowledge(s.phone.written - 1)
			s.wait(time.Minute)
		}
	},
	want: silence,
}, {
	name: "the app gets a stanza before it enables stream management",
	play: func(s *story) {
		s.phone.end()
		again := s.bind("phone")
		again.deliver(newStanza(presence))
		again.enableManagement()
		s.romeoWrites()
	},
	want: silence,
}, {
	name: "the phone resumes before the server has noticed the loss",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.phone.hangs = false
		s.phone.resume()
	},
	want: silence,
}, {
	name: "the phone sleeps",
	play: func(s *story) {
		s.phone.cut()
		s.romeoWrites()
	},
	want: "important at 0s",
}, {
	name: "the phone has logged out",
	play: func(s *story) {
		s.phone.end()
		s.romeoWrites()
	},
	want: "important at 0s",
}, {
	name: "she writes to herself",
	play: func(s *story) {
		s.phone.end()
		s.archive(chat(laptopJID, juliet, text), s.logIn("laptop"))
	},
	want: "important at 0s",
}, {
	name: "the phone gets a carbon copy",
	play: func(s *story) {
		s.phone.cut()
		m := s.archive(chat(romeo, laptopJID, text), s.logIn("laptop"))
		s.phone.deliver(m.wrapped("received", `xmlns="urn:xmpp:carbons:2"`))
	},
	want: "important at 0s",
}, {
	name: "the phone hangs during a chat",
	play: func(s *story) {
		s.wait(time.Minute)
		s.phone.hangs = true
		s.romeoWrites()
		s.wait(20 * time.Second)
		s.romeoWrites()
		s.wait(time.Minute)
		s.romeoWrites()
	},
	want: "important at 1m30s, important at 2m20s",
}, {
	name: "the phone acknowledges one of two messages",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.romeoWrites()
		s.wait(20 * time.Second)
		s.phone.acknowledge(s.phone.written - 1)
	},
	want: "important at 50s",
}, {
	name: "the phone repeats an old acknowledgement",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.wait(20 * time.Second)
		s.phone.acknowledge(s.phone.written - 1)
	},
	want: "important at 30s",
}, {
	name: "the phone resumes, and hangs again",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.wait(time.Minute)
		s.phone.cut()
		s.phone.resume()
		s.romeoWrites()
	},
	want: "important at 30s, important at 1m30s",
}, {
	name: "the session ends with a message on its way",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.phone.end()
	},
	want: "important at 0s",
}, {
	name: "the server stops while the phone's connection is dead",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.wait(10 * time.Second)
		s.stop()
	},
	want: "important at 10s",
}, {
	name: "the server stops while the app is open",
	play: func(s *story) {
		s.romeoWrites()
		s.stop()
	},
	want: silence,
}, {
	name: "the server stops after the phone has rung",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.wait(time.Minute)
		s.stop()
	},
	want: "important at 30s",
}, {
	name: "a new session replaces the old one, and gets its message",
	play: func(s *story) {
		s.phone.hangs = true
		m := s.romeoWrites()
		again := s.logIn("phone")
		s.phone.end()
		again.deliver(m)
	},
	want: silence,
}, {
	name: "the phone fetches a message whose alert waits",
	play: func(s *story) {
		s.phone.end()
		s.interruptService()
		m := s.romeoWrites()
		s.logIn("phone").deliver(m.wrapped("result", `xmlns="urn:xmpp:mam:2" id="`+m.id+`"`))
	},
	want: silence,
}, {
	name: "a logout without stream management",
	play: func(s *story) {
		s.phone.end()
		again := s.bind("phone")
		s.romeoWrites()
		again.send(`</stream:stream>`)
		again.end()
	},
	want: silence,
}, {
	name: "a lost connection without stream management",
	play: func(s *story) {
		s.phone.end()
		again := s.bind("phone")
		s.romeoWrites()
		s.wait(time.Minute)
		again.end()
	},
	want: "important at 1m0s",
}, {
	name: "the laptop's queue is stored",
	play: func(s *story) {
		s.phone.cut()
		laptop := s.logIn("laptop")
		laptop.cut()
		m := s.archive(chat(romeo, laptopJID, text+private), laptop)
		s.wait(time.Minute)
		laptop.end()
		s.store(m)
	},
	want: "important at 1m0s",
}, {
	name: "a subscription request",
	play: func(s *story) {
		s.phone.end()
		s.store(newStanza(request))
	},
	want: "important at 0s",
}, {
	name: "she answers on the laptop",
	play: func(s *story) {
		laptop := s.logIn("laptop")
		s.phone.hangs = true
		s.romeoWrites()
		laptop.answer(text)
	},
	want: silence,
}, {
	name: "she answers on the laptop, and that is not archived",
	play: func(s *story) {
		laptop := s.logIn("laptop")
		s.phone.hangs = true
		s.romeoWrites()
		laptop.answerUnarchived(text)
	},
	want: silence,
}, {
	name: "she reads on the laptop, which sends a marker",
	play: func(s *story) {
		laptop := s.logIn("laptop")
		s.phone.hangs = true
		m := s.romeoWrites()
		laptop.answer(fmt.Sprintf(marker, m.parsed().MessageID))
	},
	want: silence,
}, {
	name: "she reads on the laptop, which uses XEP-0490",
	play: func(s *story) {
		laptop := s.logIn("laptop")
		s.phone.hangs = true
		m := s.romeoWrites()
		laptop.sendIQ(fmt.Sprintf(displayed, m.id))
	},
	want: silence,
}, {
	name: "an unarchived text goes to the laptop",
	play: func(s *story) {
		s.phone.end()
		s.logIn("laptop")
		s.pass(chat(romeo, juliet, text))
	},
	want: silence,
}, {
	name: "an unarchived text is stored",
	play: func(s *story) {
		s.phone.end()
		s.store(s.pass(chat(romeo, juliet, text)))
	},
	want: "important at 0s",
}, {
	name: "an unarchived call begins and ends",
	play: func(s *story) {
		s.phone.end()
		s.logIn("laptop")
		s.pass(chat(romeo, juliet, `<propose xmlns="urn:xmpp:jingle-message:0" id="1"/>`))
		s.wait(20 * time.Second)
		s.pass(chat(romeo, juliet, `<retract xmlns="urn:xmpp:jingle-message:0" id="1"/>`))
	},
	want: "urgent at 0s, plain at 20s",
}, {
	name: "Romeo writes in her room while only the laptop is in it",
	play: func(s *story) {
		s.phone.end()
		laptop := s.logIn("laptop")
		laptop.join()
		laptop.hear("jul", text)
		s.wait(time.Minute)
		laptop.hear("romeo", text)
	},
	want: "important at 1m0s",
}, {
	name: "Romeo reacts to her line in a room",
	play: func(s *story) {
		s.phone.join()
		id := s.phone.hear("jul", text)
		s.phone.cut()
		s.wait(time.Minute)
		s.phone.hear("romeo", fmt.Sprintf(reaction, id))
	},
	want: "important at 1m0s",
}, {
	name: "the push service gives up the phone",
	play: func(s *story) {
		s.phone.end()
		s.pass(newStanza(notice))
		s.wait(time.Minute)
		s.romeoWrites()
	},
	want:   silence,
	byHand: "important at 1m0s",
	reason: "The code raises no AffiliationNone.",
}, {
	name: "she does not want to be disturbed",
	play: func(s *story) {
		s.phone.send(`<presence><show>dnd</show></presence>`)
		s.phone.cut()
		s.romeoWrites()
	},
	want:   silence,
	byHand: "important at 0s",
	reason: "The code raises no SessionPresence.",
}, {
	name: "she refuses a request while its alert waits for the push service",
	play: func(s *story) {
		laptop := s.logIn("laptop")
		s.phone.end()
		s.interruptService()
		s.store(newStanza(request))
		laptop.send(`<presence type="unsubscribed" to="romeo@example.net"/>`)
	},
	want:   silence,
	byHand: "important at 10s",
	reason: "The code raises no ChatChanged.",
}, {
	name: "an open app gets no carbon copy",
	play: func(s *story) {
		s.archive(chat(romeo, laptopJID, text), s.logIn("laptop"))
	},
	want:   "important at 30s",
	byHand: silence,
	reason: "The code raises no AckDelayed with Stanza.NotQueued.",
}, {
	name: "a sleeping phone gets no carbon copy",
	play: func(s *story) {
		s.phone.cut()
		s.archive(chat(romeo, laptopJID, text), s.logIn("laptop"))
	},
	want:    "important at 2s",
	byHand:  "important at 2s",
	misuses: []string{"missing-event"},
	reason:  "The code raises no StanzaQueued with Stanza.NotQueued, so the Engine does.",
}, {
	name: "a new session replaces the old one, and never gets its message",
	play: func(s *story) {
		s.phone.hangs = true
		s.romeoWrites()
		s.logIn("phone")
		s.phone.end()
	},
	want:   "important at 30s",
	byHand: silence,
	reason: "The code expects that the app fetches the message, or that the server stores it.",
}, {
	name: "a connection without stream management is lost after a silent hour",
	play: func(s *story) {
		s.phone.end()
		again := s.bind("phone")
		s.romeoWrites()
		s.wait(time.Hour)
		again.end()
	},
	want:   silence,
	byHand: "important at 1h0m0s",
	reason: "Only pushhost concludes from a lasting connection that a message has arrived.",
}}

func TestRingsLikePushhost(t *testing.T) {
	for _, c := range stories {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStory(t)
				c.play(s)
				s.wait(5 * time.Minute)
				want := c.want
				assert.Equal(t, want, s.hostService.String(), "with pushhost")
				if c.reason != "" {
					want = c.byHand
				}
				assert.Equal(t, want, s.serverService.String(), "by hand")
				var kinds []string
				for _, m := range s.server.engine.Misuses() {
					kinds = append(kinds, m.Kind)
				}
				assert.Equal(t, c.misuses, kinds, s.server.engine.Misuses())
			})
		})
	}
}
