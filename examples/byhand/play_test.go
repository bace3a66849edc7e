package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file plays the stories of stories_test.go. Each step makes the calls of
// docs/hosts.md on a Host, and those of docs/events.md on the server.

// story is Juliet's account on both servers.
type story struct {
	t      *testing.T
	ctx    context.Context
	host   *pushhost.Host
	server server
	apps   []*app // those with a session
	phone  *app   // it has enabled push

	hostService, serverService pushService
}

// pushService records notifications, as in "important at 30s".
type pushService struct {
	began time.Time

	mu        sync.Mutex // guards the fields below
	downUntil time.Time
	got       []string
}

func (p *pushService) Publish(_ context.Context, n *push.Notification) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.downUntil) {
		return push.ErrNotReached
	}
	p.got = append(p.got, fmt.Sprint(n.Class, " at ", time.Since(p.began).Truncate(time.Second)))
	return nil
}

func (p *pushService) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.got, ", ")
}

// start returns the configuration of a server that publishes to p.
func (p *pushService) start() push.Config {
	p.began = time.Now()
	return push.Config{
		Store: push.NewMemoryStore(),
		Host:  "example.com", Publisher: p, Strict: true, Policy: push.Policy{AlertReactions: true},
	}
}

// newStory starts both servers, and lets the phone enable push.
func newStory(t *testing.T) *story {
	s := &story{t: t, ctx: t.Context()}
	var err error
	s.host, _, err = pushhost.New(s.hostService.start(), push.New)
	require.NoError(t, err)
	s.host.Resending = pushhost.ResendWithoutToClient
	s.server.engine, err = push.New(s.serverService.start())
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, s.server.engine.Close(context.Background()))
		assert.NoError(t, s.host.Close(context.Background()))
	})
	s.phone = s.logIn("phone")
	s.phone.sendIQ(enable)
	return s
}

// wait lets time pass.
func (s *story) wait(d time.Duration) {
	for range d / time.Second {
		time.Sleep(time.Second)
		for _, a := range s.apps {
			s.server.tick(s.ctx, a.byHand)
		}
	}
	synctest.Wait()
}

// stop stops both servers, which restore no session.
func (s *story) stop() {
	var sessions []*session
	for _, a := range s.apps {
		sessions = append(sessions, a.byHand)
	}
	s.apps = nil
	var wg sync.WaitGroup
	wg.Go(func() { assert.NoError(s.t, s.host.Close(s.ctx)) })
	assert.NoError(s.t, s.server.stop(sessions, func(push.Stanza) {}))
	wg.Wait()
}

// interruptService lets the publishes of the next ten seconds fail.
func (s *story) interruptService() {
	for _, p := range []*pushService{&s.hostService, &s.serverService} {
		p.mu.Lock()
		p.downUntil = time.Now().Add(10 * time.Second)
		p.mu.Unlock()
	}
}

// stanza is a stanza with the ID that docs/events.md prescribes.
type stanza struct{ id, xml string }

func newStanza(xml string) stanza { return stanza{id: rand.Text(), xml: xml} }

func (m stanza) parsed() push.Stanza { return parse(m.id, "", "", []byte(m.xml)) }

// chat returns a chat message.
func chat(from, to, payload string) stanza {
	const format = `<message xmlns="jabber:client" type="chat" from=%q to=%q id=%q>%s</message>`
	return newStanza(fmt.Sprintf(format, from, to, rand.Text(), payload))
}

// wrapped returns m inside an element such as that of a carbon copy.
func (m stanza) wrapped(name, attrs string) stanza {
	const format = `<message><%s %s>` +
		`<forwarded xmlns="urn:xmpp:forward:0">%s</forwarded></%[1]s></message>`
	return stanza{id: m.id, xml: fmt.Sprintf(format, name, attrs, m.xml)}
}

// romeoWrites archives a text, and delivers it to all sessions.
func (s *story) romeoWrites() stanza { return s.archive(chat(romeo, juliet, text), s.apps...) }

// archive archives a message. It delivers it to some apps, or stores it.
func (s *story) archive(m stanza, to ...*app) stanza {
	m.xml = string(pushhost.AddStanzaID([]byte(m.xml), juliet, m.id))
	s.host.Message(juliet, m.id, pushhost.XML(m.xml))
	if len(to) == 0 {
		s.host.Offline(juliet, pushhost.XML(m.xml))
	}
	var sessions []*session
	for _, a := range to {
		sessions = append(sessions, a.byHand)
	}
	s.server.message(s.ctx, juliet, m.parsed(), sessions)
	for _, a := range to {
		a.write(m)
	}
	synctest.Wait()
	return m
}

// pass delivers a message to all sessions, and does not archive it.
func (s *story) pass(m stanza) stanza {
	s.host.Message(juliet, "", pushhost.XML(m.xml))
	s.server.unarchived(s.ctx, juliet, m.parsed())
	for _, a := range s.apps {
		a.deliver(m)
	}
	synctest.Wait()
	return m
}

// store puts a stanza into offline storage.
func (s *story) store(m stanza) {
	s.host.Offline(juliet, pushhost.XML(m.xml))
	s.server.stored(s.ctx, juliet, m.parsed())
	synctest.Wait()
}

// app is a client with a session on both servers.
type app struct {
	*story
	byHand    *session
	onHost    *pushhost.Session
	isManaged bool   // set if it has stream management
	hangs     bool   // set while it answers no <r/>
	written   uint32 // the number of stanzas for it
}

// bind logs an app in without stream management.
func (s *story) bind(resource string) *app {
	jid := juliet + "/" + resource
	a := &app{
		story:  s,
		byHand: &session{id: push.SessionID{Account: juliet, ID: rand.Text()}, jid: jid},
		onHost: s.host.Open(pushhost.Client{JID: jid}),
	}
	s.server.bound(s.ctx, a.byHand)
	s.apps = append(s.apps, a)
	a.send(`<presence/>`)
	return a
}

func (s *story) logIn(resource string) *app {
	a := s.bind(resource)
	a.enableManagement()
	return a
}

func (a *app) enableManagement() {
	a.send(`<enable xmlns="urn:xmpp:sm:3" resume="true"/>`)
	a.isManaged = true
	a.written = 0
	a.onHost.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="1"/>`))
}

// send makes the calls that all elements of a client need.
func (a *app) send(xml string) {
	a.onHost.FromClient(pushhost.XML(xml))
	if !a.isManaged {
		require.NoError(a.t, a.server.heard(a.ctx, a.byHand))
	}
	synctest.Wait()
}

func (a *app) sendIQ(xml string) {
	a.send(xml)
	reply, err := a.server.clientIQ(a.ctx, a.byHand, []byte(xml))
	require.NoError(a.t, err)
	if reply != nil {
		a.deliver(newStanza(string(reply)))
	}
}

// answer sends Romeo a message.
func (a *app) answer(payload string) {
	m := chat(a.byHand.jid, romeo, payload)
	a.send(m.xml)
	a.host.Message(juliet, m.id, pushhost.XML(m.xml))
	a.server.sent(a.ctx, juliet, m.parsed())
}

// answerUnarchived is like answer, but the server does not archive the message.
func (a *app) answerUnarchived(payload string) {
	m := chat(a.byHand.jid, romeo, payload)
	a.send(m.xml)
	a.host.Message(juliet, "", pushhost.XML(m.xml))
	a.server.unarchived(a.ctx, juliet, m.parsed())
}

func (a *app) deliver(m stanza) {
	a.server.deliver(a.ctx, a.byHand, m.parsed())
	a.write(m)
}

// deliverUnasked is like deliver, but no <r/> follows.
func (a *app) deliverUnasked(m stanza) {
	a.server.deliver(a.ctx, a.byHand, m.parsed())
	a.written++
	a.onHost.ToClient(pushhost.XML(m.xml))
}

// write sends or queues a stanza that the server has already reported.
func (a *app) write(m stanza) {
	a.written++
	a.onHost.ToClient(pushhost.XML(m.xml))
	a.requestAck()
	synctest.Wait()
}

func (a *app) requestAck() {
	if !a.isManaged || a.byHand.hibernated {
		return
	}
	a.onHost.ToClient(pushhost.XML(`<r xmlns="urn:xmpp:sm:3"/>`))
	a.server.requested(a.byHand)
	if !a.hangs {
		a.acknowledge(a.written)
	}
}

func (a *app) acknowledge(h uint32) {
	a.send(fmt.Sprintf(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, h))
	require.NoError(a.t, a.server.acknowledged(a.ctx, a.byHand, h))
}

func (a *app) cut() {
	a.onHost.Disconnected()
	a.server.connectionLost(a.ctx, a.byHand)
	synctest.Wait()
}

// resume resumes the session of an app that has received nothing of its queue.
func (a *app) resume() {
	a.onHost.Resumed(a.byHand.acked)
	require.NoError(a.t, a.server.resumed(a.ctx, a.byHand, a.byHand.acked))
	a.requestAck()
}

func (a *app) end() {
	a.apps = slices.DeleteFunc(a.apps, func(other *app) bool { return other == a })
	a.onHost.Close()
	a.server.ended(a.ctx, a.byHand)
	synctest.Wait()
}

const room = "ball@rooms.example.net"

// join lets the app join the room as "jul".
func (a *app) join() {
	const format = `<presence from="%s/jul" to=%q><x xmlns="http://jabber.org/protocol/muc#user">` +
		`<item affiliation="member"/><status code="110"/></x></presence>`
	a.send(`<presence to="` + room + `/jul"><x xmlns="http://jabber.org/protocol/muc"/></presence>`)
	a.byHand.inRoom = true
	a.deliver(newStanza(fmt.Sprintf(format, room, a.byHand.jid)))
}

// hear lets the room send the app an occupant's message, and returns its ID.
func (a *app) hear(nick, payload string) string {
	const format = `<message type="groupchat" from="%s/%s" to=%q id="m%s">%s` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by=%[1]q id=%[4]q/></message>`
	m := stanza{id: rand.Text()}
	m.xml = fmt.Sprintf(format, room, nick, a.byHand.jid, m.id, payload)
	a.host.Message(juliet, "", pushhost.XML(m.xml))
	parsed := m.parsed()
	parsed.Info = &push.ChatInfo{Nick: "jul"} // the server tracks no nicknames
	a.server.roomMessage(a.ctx, juliet, parsed, []*session{a.byHand})
	a.write(m)
	return m.id
}
