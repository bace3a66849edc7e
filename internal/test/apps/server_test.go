package apps

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/pushhost"
)

// This file is Juliet's server, with carbon copies and stream management.

const (
	juliet    = "juliet@example.com"
	romeo     = "romeo@example.net"
	romeoFull = romeo + "/orchard"
)

// A setup is the situation in which a story begins.
type setup struct {
	kind        *kind
	state       state
	archivesAll bool // otherwise a message needs a store hint
}

func (s setup) String() string {
	return fmt.Sprintf("%s, %s, archives all: %v", s.kind.name, s.state, s.archivesAll)
}

// A state describes the phone's connection.
type state string

const (
	open    state = "open"
	dead    state = "dead" // the server still believes in the connection
	asleep  state = "asleep"
	out     state = "logged out"
	resumes state = "resumes when it rings"
	logsIn  state = "logs in when it rings"
)

func (s state) connects() bool { return s == resumes || s == logsIn }

func allSetups(archivesAll bool) (list []setup) {
	for _, kind := range kinds {
		for _, state := range []state{open, dead, asleep, out, resumes, logsIn} {
			list = append(list, setup{kind: kind, state: state, archivesAll: archivesAll})
		}
	}
	return list
}

// A world is the state of one story. Only the story's goroutine changes it.
type world struct {
	*testing.T
	setup
	host    *pushhost.Host
	phone   *client // nil while it is logged out
	desk    *client
	stanzas int // the number of routed stanzas
	packets chan packet

	isCalling  bool   // a call is proposed, and nobody has ended or answered it
	isAnswered bool   // she has answered the call
	afterwards func() // happens two minutes after the story, if it is set

	phoneRings bool
	phoneTalks bool
	badge      int
	outcome    outcome
}

type client struct {
	*pushhost.Session
	jid       string
	connected bool
	acked     uint32
	queue     []queued
}

// queued is a stanza that a client has not received yet.
type queued struct {
	step   string
	isCopy bool
}

// play plays a story in virtual time.
func play(t *testing.T, s setup, story func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, setup: s, packets: make(chan packet, 100)}
		w.start()
		defer w.host.Close(context.Background())
		w.desk = w.login("desk")
		w.wait(time.Minute)
		w.phone.connected = s.state == open
		switch s.state {
		case asleep, resumes:
			w.phone.Disconnected()
		case out, logsIn:
			w.phone.Close()
			w.phone = nil
		}
		w.wait(30 * time.Second)
		story(w)
	})
}

// finish waits for the last push, and returns the story's outcome.
func (w *world) finish() outcome {
	w.wait(5 * time.Second)
	w.outcome.ringsOn = w.phoneRings
	w.wait(2 * time.Minute)
	w.phoneRings = false // no app rings for so long
	if w.afterwards != nil {
		w.afterwards()
	}
	w.wait(10 * time.Minute)
	return w.outcome
}

// wait lets time pass, in which the phone gets its pushes.
func (w *world) wait(d time.Duration) {
	end := time.After(d)
	for {
		select {
		case <-end:
			return
		case p := <-w.packets:
			n := w.kind.read(w, p)
			time.Sleep(300 * time.Millisecond)
			w.react(n)
		}
	}
}

func (w *world) login(resource string) *client {
	c := pushhost.Client{JID: juliet + "/" + resource}
	if w.kind.request == "" {
		c.ID = resource // package ownapp knows a device by this ID
	}
	return w.open(c)
}

func (w *world) open(c pushhost.Client) *client {
	s := w.host.Open(c)
	s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	return &client{Session: s, jid: c.JID, connected: true}
}

func (w *world) enable(c *client, request string) {
	answer := c.FromClient(pushhost.XML(`<iq type="set" id="e">` + request + `</iq>`))
	require.Nil(w, answer.Refusal)
}

// connect lets the phone log in, or resume its session.
func (w *world) connect() {
	if w.phone == nil {
		w.phone = w.login("phone")
		return
	}
	w.phone.Resumed(w.phone.acked)
	w.phone.connected = true
	w.acknowledge(w.phone)
}

// call lets Romeo call for the time d, while the desk runs the given app.
func (w *world) call(caller, desk sender, d time.Duration) {
	if desk.hasPush {
		w.enable(w.desk, enable(otherService, ""))
	}
	w.romeoSends(caller, propose)
	w.deskSends(desk, desk.ring)
	w.wait(d)
}

func (w *world) romeoSends(app sender, steps string) { w.send(app, romeoFull, w.desk.jid, steps) }
func (w *world) deskSends(app sender, steps string)  { w.send(app, w.desk.jid, romeoFull, steps) }

// send routes a sequence of the full JID from, whose partner is peer.
func (w *world) send(app sender, from, peer, steps string) {
	recipients := map[string]string{"own": addr.Bare(from), "bare": addr.Bare(peer), "full": peer}
	for word := range strings.FieldsSeq(steps) {
		step, recipient, _ := strings.Cut(word, ">")
		to := recipients[recipient]
		if addr.Bare(from) == juliet || addr.Bare(to) == juliet {
			w.route(app, from, to, step)
		}
		time.Sleep(time.Millisecond)
	}
	time.Sleep(50 * time.Millisecond)
	for _, c := range w.clients() {
		w.acknowledge(c)
	}
}

func (w *world) clients() []*client {
	return slices.DeleteFunc([]*client{w.phone, w.desk}, func(c *client) bool { return c == nil })
}

func (w *world) route(app sender, from, to, step string) {
	w.isCalling = step == "propose" || w.isCalling && !endsRinging(step)
	w.isAnswered = w.isAnswered || step == "proceed"
	w.stanzas++
	xml := app.stanza(w.stanzas, from, to, step)
	for _, c := range w.clients() {
		if c.jid == from {
			c.FromClient(pushhost.XML(xml))
		}
	}
	_, isIQ := requests[step]
	if !isIQ {
		xml = w.archive(xml)
	}
	for _, c := range w.clients() {
		switch {
		case step == "mds":
			c.deliver(queued{step: step}, syncedEvent(c.jid))
		case to == juliet, to == c.jid:
			c.deliver(queued{step: step}, xml)
		case !isIQ && c.jid != from:
			c.deliver(queued{step: step, isCopy: true}, carbon(from, c.jid, xml))
		}
	}
}

// archive reports a message, and returns it with its ID if it is archived.
func (w *world) archive(xml string) string {
	id := ""
	if w.archivesAll || strings.Contains(xml, storeHint) {
		id = fmt.Sprint("a", w.stanzas)
	}
	message := pushhost.AddStanzaID([]byte(xml), juliet, id)
	w.host.Message(juliet, id, pushhost.XML(message))
	return string(message)
}

func syncedEvent(to string) string {
	return `<message from="` + juliet + `" to="` + to + `" type="headline">` +
		`<event xmlns="http://jabber.org/protocol/pubsub#event">` +
		`<items node="urn:xmpp:mds:displayed:0">` + syncedItem + `</items></event></message>`
}

func carbon(author, to, xml string) string {
	side := "received"
	if addr.Bare(author) == juliet {
		side = "sent"
	}
	return `<message from="` + juliet + `" to="` + to + `" type="chat">` +
		`<` + side + ` xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
		xml + `</forwarded></` + side + `></message>`
}

func (c *client) deliver(q queued, xml string) {
	c.queue = append(c.queue, q)
	c.ToClient(pushhost.XML(xml))
}

// acknowledge lets a connected client receive and acknowledge its queue.
func (w *world) acknowledge(c *client) {
	if !c.connected {
		return
	}
	if c == w.phone {
		for _, q := range c.queue {
			w.receive(q)
		}
	}
	c.acked += uint32(len(c.queue))
	c.queue = nil
	c.FromClient(pushhost.XML(fmt.Sprintf(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, c.acked)))
}
