package screen

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file is a server that follows docs/hosts.md. It has an archive, offline
// storage, carbon copies and stream management.

// A world is the state of one story. Only the story's goroutine changes it.
type world struct {
	t     *testing.T
	log   *slog.Logger
	story story    // so far
	kinds []string // of the faults so far

	host    *pushhost.Host
	store   push.MemoryStore
	laptop  *client
	phones  []*client
	clients []*client // the phones and the laptop
	archive []archived
	offline []stanza
	lastID  int

	mood        mood
	recoveredAt time.Time // when the push service last became fine
	publishes   chan *publish
	tamper      func(*notification) // see player
	rewrite     *strings.Replacer   // see player

	news        []*news
	days        int       // the number of steps "day"
	restartedAt time.Time // when the server last began to stop
	forgotAt    time.Time // when the last long time without a session began
}

// A link is the state of a client's connection.
type link string

const (
	open   link = "open"   // connected
	dead   link = "dead"   // the server still believes in the connection
	asleep link = "asleep" // the session is hibernated
	out    link = "out"    // there is no session
)

func (l link) isAway() bool { return l == asleep || l == out }

type client struct {
	name       string
	screen     *screen // nil for the laptop
	inactive   bool    // it tells the server that it is inactive (XEP-0352)
	noAcks     bool    // it receives stanzas, but does not acknowledge them
	hasEnabled bool    // it has enabled push

	link    link
	session *pushhost.Session
	held    []stanza // not sent yet
	queue   []stanza // sent, but not acknowledged
	acked   uint32
}

func (c *client) jid() string { return juliet + "/" + c.name }

type stanza struct {
	xml      string
	facts    []*fact // what its reader learns
	dull     bool    // it is held back from an inactive client
	storable bool    // it can be stored offline

	isCopiedReject bool // it is the carbon copy of a <reject/>
}

// archived is a stanza in the archive of Juliet or of the room.
type archived struct {
	stanza
	owner string
	id    string
}

func (w *world) start() {
	cfg := push.Config{Host: domain, Publisher: w, Store: &w.store, Logger: w.log}
	// If no reply ever arrives, Strict blames the server.
	cfg.Strict = !w.story.mayLackReplies()
	if w.story.has("grace") {
		cfg.Policy.Grace = 3 * time.Minute
	}
	host, engine, err := pushhost.New(cfg, push.New)
	require.NoError(w.t, err)
	host.Resending = pushhost.ResendWithoutToClient
	w.host = host
	engine.Resumed()
	w.settle()
}

const stopTime = 8 * time.Second

// stop closes the Host. It fails the test if Config.Strict has found a mistake.
func (w *world) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), stopTime)
	defer cancel()
	var err error
	closed := make(chan time.Time)
	go func() {
		err = w.host.Close(ctx)
		close(closed)
	}()
	w.serveUntil(closed)
	if unsent, ok := errors.AsType[*push.UnsentError](err); ok && w.story.mayLackReplies() {
		w.log.Info("STOP", "error", unsent) // the oracle sees what this does to the phones
		return
	}
	require.NoError(w.t, err, "%v", w.story)
}

// restart restarts the server, which keeps the sessions of the given clients.
func (w *world) restart(kept []*client) {
	w.restartedAt = time.Now()
	for _, c := range w.clients {
		switch {
		case c.link == out:
		case !slices.Contains(kept, c):
			w.end(c)
		default:
			w.hibernate(c)
			c.session.State() // tells the Host that the session is kept
		}
	}
	w.stop()
	w.start()
	for _, c := range kept {
		if c.link == out {
			continue
		}
		restored := pushhost.Client{JID: c.jid(), State: c.session.State(), Acked: c.acked}
		for _, s := range c.queue {
			restored.Queue = append(restored.Queue, pushhost.XML(s.xml))
		}
		c.session = w.host.Open(restored)
		w.settle()
	}
}

// settle follows each call of the library, and lets its goroutines finish. They
// would otherwise race with the next call, and the counts would vary. Some time
// passes, so that the timers of two calls do not race either.
func (w *world) settle() { w.wait(time.Microsecond) }

func (w *world) newID() string {
	w.lastID++
	return "i" + strconv.Itoa(w.lastID)
}

// This part contains the sessions.

func (w *world) hasSession() bool {
	return slices.ContainsFunc(w.clients, func(c *client) bool { return c.link != out })
}

// login opens a session, which joins the room. If it replaces another session,
// the queue of that one is dropped, because the archive has its messages.
func (w *world) login(c *client) {
	replaced := c.session
	c.dropSession()
	c.setLink(open)
	c.session = w.host.Open(pushhost.Client{JID: c.jid()})
	w.settle()
	if replaced != nil {
		replaced.Close()
		w.settle()
	}
	w.fromClient(c, `<enable xmlns='urn:xmpp:sm:3' resume='true'/>`)
	w.toClient(c, `<enabled xmlns='urn:xmpp:sm:3' resume='true' id='`+w.newID()+`'/>`)
	if c.screen != nil && (!c.hasEnabled || !c.screen.app.enablesOnce) {
		w.fromClient(c, iq("set", w.newID(), fmt.Sprintf(c.screen.app.enable, c.name)))
		c.hasEnabled = true
	}
	w.fromClient(c, `<presence/>`)
	c.held = append(c.held, w.offline...)
	w.offline = nil
	w.fromClient(c, join)
	w.send(c, stanza{xml: joined(c.jid())})
	if c.inactive {
		w.fromClient(c, `<inactive xmlns='urn:xmpp:csi:0'/>`)
	}
}

func (w *world) hibernate(c *client) {
	if c.link == asleep {
		return
	}
	c.setLink(asleep)
	c.session.Disconnected()
	w.settle()
	w.flush(c)
}

func (w *world) resume(c *client) {
	c.setLink(open)
	c.session.Resumed(c.acked)
	w.settle()
	w.toClient(c, `<resumed xmlns='urn:xmpp:sm:3' h='0' previd='s'/>`)
	w.flush(c)
}

func (w *world) logout(c *client) {
	w.fromClient(c, `</stream:stream>`)
	w.end(c)
}

// end closes a session, and stores its queue if no other session has a copy.
func (w *world) end(c *client) {
	c.setLink(out)
	c.session.Close()
	w.settle()
	for len(c.queue) > 0 {
		s := c.queue[0]
		c.queue = c.queue[1:]
		w.storeIfUndelivered(s)
	}
	c.dropSession()
}

func (c *client) dropSession() {
	c.session = nil
	c.held = nil
	c.queue = nil
	c.acked = 0
}

// setLink ends the client's connection, if it has one. With the link open, a
// new connection begins.
func (c *client) setLink(l link) {
	c.link = l
	if c.screen != nil {
		c.screen.linkChanged()
	}
}

func (w *world) fromClient(c *client, xml string) {
	if answer := c.session.FromClient(pushhost.XML(xml)); answer != nil {
		c.held = append(c.held, stanza{xml: string(answer.AppendXML(nil))})
	}
	w.settle()
}

func (w *world) toClient(c *client, xml string) {
	c.session.ToClient(pushhost.XML(xml))
	w.settle()
}

// send passes a stanza to the client's session, if it has one.
func (w *world) send(c *client, s stanza) {
	if c.link == out {
		return
	}
	c.held = append(c.held, s)
	canWait := s.dull && c.inactive && c.link != asleep
	if !canWait {
		w.flush(c)
	}
}

// flush sends the held stanzas, and asks for an acknowledgement.
func (w *world) flush(c *client) {
	for len(c.held) > 0 {
		s := c.held[0]
		c.held = c.held[1:]
		c.queue = append(c.queue, s)
		w.toClient(c, s.xml)
	}
	if c.link == asleep || len(c.queue) == 0 {
		return
	}
	w.toClient(c, `<r xmlns='urn:xmpp:sm:3'/>`)
	if c.link == dead {
		return
	}
	if c.screen != nil {
		c.screen.receive(c.queue)
	}
	if c.noAcks {
		return
	}
	c.acked += uint32(len(c.queue))
	c.queue = nil
	w.fromClient(c, fmt.Sprintf(`<a xmlns='urn:xmpp:sm:3' h='%d'/>`, c.acked))
}

// This part routes and stores messages.

// routeIn routes a contact's message to Juliet.
func (w *world) routeIn(contact, id, payload string, f *fact) {
	xml := message(contact+"/home", juliet, "chat", id, payload)
	a := w.addToArchive(juliet, stanza{xml: xml, facts: []*fact{f}, storable: true})
	w.reportMessage(a.id, a.xml)
	for _, c := range w.clients {
		w.send(c, a.stanza)
	}
	w.storeIfUndelivered(a.stanza)
}

// routeOut routes a message to Romeo, and copies it to the other clients. s.xml
// is only the message's payload.
func (w *world) routeOut(sender *client, s stanza) {
	s.xml = message(sender.jid(), romeo, "chat", w.newID(), s.xml)
	w.fromClient(sender, s.xml)
	a := w.addToArchive(juliet, s)
	w.reportMessage(a.id, a.xml)
	for _, c := range w.clients {
		if c == sender {
			continue
		}
		copied := stanza{xml: carbon(c.jid(), a.xml), facts: s.facts, dull: s.dull}
		copied.isCopiedReject = strings.Contains(s.xml, "<reject ")
		w.send(c, copied)
	}
}

// routeToSelf routes a message to her own account. s.xml is only its payload.
func (w *world) routeToSelf(sender *client, s stanza) {
	s.xml = message(sender.jid(), juliet, "chat", w.newID(), s.xml)
	w.fromClient(sender, s.xml)
	a := w.addToArchive(juliet, s)
	w.reportMessage(a.id, a.xml)
	for _, c := range w.clients {
		w.send(c, a.stanza)
	}
}

// routeLine routes the room's copies of a line. The room is on another server.
func (w *world) routeLine(nick, id string, facts ...*fact) {
	copyFor := func(to string) string {
		return message(room+"/"+nick, to, "groupchat", id, body(id))
	}
	a := w.addToArchive(room, stanza{xml: copyFor(juliet), facts: facts})
	for _, c := range w.clients {
		if c.link != out {
			xml := string(pushhost.AddStanzaID([]byte(copyFor(c.jid())), room, a.id))
			w.reportMessage("", xml)
			w.send(c, stanza{xml: xml, facts: facts, dull: true})
		}
	}
}

func (w *world) routeOwnLine(sender *client, facts []*fact) {
	id := w.newID()
	xml := message(sender.jid(), room, "groupchat", id, body(id))
	w.fromClient(sender, xml)
	w.reportMessage("", xml)
	w.routeLine("J", id, facts...)
}

func (w *world) routeTyping() {
	xml := message(romeo+"/home", juliet, "chat", w.newID(), composing)
	w.reportMessage("", xml)
	for _, c := range w.clients {
		w.send(c, stanza{xml: xml, dull: true})
	}
}

func (w *world) reportMessage(archiveID, xml string) {
	w.host.Message(juliet, archiveID, pushhost.XML(xml))
	w.settle()
}

func (w *world) storeIfUndelivered(s stanza) {
	if !s.storable || w.hasSession() {
		return
	}
	s.facts[0].wasOffline = true
	w.host.Offline(juliet, pushhost.XML(s.xml))
	w.settle()
	s.xml = withDelay(s.xml, s.facts[0].at)
	w.offline = append(w.offline, s)
}

func (w *world) addToArchive(owner string, s stanza) archived {
	a := archived{stanza: s, owner: owner, id: "a" + strconv.Itoa(len(w.archive))}
	a.xml = string(pushhost.AddStanzaID([]byte(s.xml), owner, a.id))
	w.archive = append(w.archive, a)
	return a
}

// unfetched returns the archived stanzas that a phone has not received.
func (w *world) unfetched(c *client) []archived {
	isNew := func(f *fact) bool { return !c.screen.view(f).delivered }
	var list []archived
	for _, a := range w.archive {
		if slices.ContainsFunc(a.facts, isNew) {
			list = append(list, a)
		}
	}
	return list
}

// fetch lets a phone query the archives (XEP-0313).
func (w *world) fetch(c *client) {
	id := w.newID()
	w.fromClient(c, iq("set", id, `<query xmlns='urn:xmpp:mam:2'/>`))
	for _, a := range w.unfetched(c) {
		c.held = append(c.held, stanza{xml: archiveResult(c.jid(), a), facts: a.facts})
	}
	w.send(c, stanza{xml: iq("result", id, `<fin xmlns='urn:xmpp:mam:2' complete='true'/>`)})
}
