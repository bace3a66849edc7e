package docs

import (
	"context"
	"errors"
	"fmt"
	"log"
	"regexp"

	"github.com/xmpp-push/push"
)

// This file contains the code that README.md and events.md show.

type server struct {
	engine *push.Engine
	router *push.Router
}

type session struct {
	id         push.SessionID
	jid        string
	hibernated bool
	inRoom     bool
	overdue    bool
	unacked    []push.Stanza
}

func (c *session) send(xml []byte) { fmt.Printf("to the client: %s\n", xml) }

// route is a push service that accepts each publish.
func (s *server) route(_ context.Context, to string, iq []byte) error {
	fmt.Println("publish to", to)
	id := regexp.MustCompile(` id="[^"]*"`).Find(iq)
	s.iqReply(fmt.Appendf(nil, `<iq type="result" from="%s" to="example.com"%s/>`, to, id))
	return nil
}

func (s *server) start(store push.Store) (err error) {
	s.router = &push.Router{Host: "example.com", Send: s.route}
	s.engine, err = push.New(push.Config{
		Host:      "example.com",
		Publisher: s.router,
		Store:     store,
		Strict:    true, // while you develop
	})
	return err
}

// iqReply is called for each IQ result or error to the server's domain.
func (s *server) iqReply(xml []byte) {
	if _, err := s.router.HandleReply(xml); err != nil {
		log.Print(err)
	}
}

func (s *server) raise(ctx context.Context, event push.Event) {
	if _, err := s.engine.Handle(ctx, event); err != nil {
		log.Printf("%s: %v", event.Name(), err)
	}
}

func (s *server) bound(ctx context.Context, c *session) {
	s.raise(ctx, push.SessionOpen{Session: c.id, JID: c.jid})
}

func (s *server) ended(ctx context.Context, c *session) {
	if !c.hibernated && len(c.unacked) > 0 {
		s.raise(ctx, push.AckDelayed{Session: c.id, Stanzas: c.unacked})
	}
	s.raise(ctx, push.SessionClose{Session: c.id})
}

// clientIQ reports whether it has answered the IQ.
func (s *server) clientIQ(ctx context.Context, c *session, xml []byte) (bool, error) {
	request, err := push.ParseRequest(c.id, xml)
	if errors.Is(err, push.ErrNotPush) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	c.send(request.Answer(ctx, s.engine).AppendXML(nil))
	return true, nil
}

func parse(id, from, to string, xml []byte) push.Stanza {
	stanza, err := push.ParseStanza(id, xml)
	if err != nil {
		// A phone that rings once too often is better than a silent one.
		return push.Stanza{ID: id, From: from, To: to, Class: push.ClassImportant}
	}
	return stanza
}

func (s *server) message(ctx context.Context, account string, m push.Stanza, to []*session) {
	s.raise(ctx, push.ArchiveAdded{Account: account, Stanza: m})
	if len(to) == 0 {
		s.raise(ctx, push.Offline{Account: account, Stanza: m})
	}
	for _, c := range to {
		s.deliver(ctx, c, m)
	}
}

func (s *server) deliver(ctx context.Context, c *session, stanza push.Stanza) {
	c.unacked = append(c.unacked, stanza)
	switch {
	case c.hibernated:
		s.raise(ctx, push.StanzaQueued{Session: c.id, Stanza: stanza})
	case c.overdue:
		s.raise(ctx, push.AckDelayed{Session: c.id, Stanzas: []push.Stanza{stanza}})
	}
}

func (s *server) connectionLost(ctx context.Context, c *session) {
	c.hibernated = true
	inRoom := push.FactNo
	if c.inRoom {
		inRoom = push.FactYes
	}
	s.raise(ctx, push.HibernationStart{Session: c.id, Stanzas: c.unacked, InRoom: inRoom})
}

// resumed is called before the server sends the queue again.
func (s *server) resumed(ctx context.Context, c *session) {
	c.hibernated = false
	s.raise(ctx, push.HibernationEnd{Session: c.id})
}

// noAnswer is called if an <r/> has had no answer for 30 seconds.
func (s *server) noAnswer(ctx context.Context, c *session) {
	c.overdue = true
	s.raise(ctx, push.AckDelayed{Session: c.id, Stanzas: c.unacked})
}

// acknowledged is called if an <a/> confirms the n oldest stanzas.
func (s *server) acknowledged(ctx context.Context, c *session, n int) {
	var ids []string
	for _, stanza := range c.unacked[:n] {
		ids = append(ids, stanza.ID)
	}
	c.unacked = c.unacked[n:]
	c.overdue = false
	s.raise(ctx, push.Acknowledged{Session: c.id, IDs: ids})
}

func (s *server) roomMessage(ctx context.Context, account string, m push.Stanza, in []*session) {
	event := push.RoomMessage{Account: account, Stanza: m}
	for _, c := range in {
		event.Joined = append(event.Joined, c.id.ID)
	}
	s.raise(ctx, event)
	for _, c := range in {
		s.deliver(ctx, c, m)
	}
}

const juliet = "juliet@example.com"

// play starts a server at which Juliet's phone has enabled push, and tells a
// story.
func play(story func(ctx context.Context, s *server, phone *session)) {
	ctx := context.Background()
	s := new(server)
	if err := s.start(push.NewMemoryStore()); err != nil {
		log.Fatal(err)
	}
	phone := &session{id: push.SessionID{Account: juliet, ID: "c2s-17"}, jid: juliet + "/phone"}
	s.bound(ctx, phone)
	const enable = `<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`
	if _, err := s.clientIQ(ctx, phone, []byte(enable)); err != nil {
		log.Fatal(err)
	}
	story(ctx, s, phone)
	if err := s.engine.Close(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("misuses:", len(s.engine.Misuses()))
}

func hello(id string) push.Stanza {
	return parse(id, "romeo@example.net", juliet, []byte(
		`<message from="romeo@example.net" to="juliet@example.com"><body>Hi</body></message>`))
}

func Example_received() {
	play(func(ctx context.Context, s *server, phone *session) {
		s.connectionLost(ctx, phone)
		s.resumed(ctx, phone)
		s.message(ctx, juliet, hello("1"), []*session{phone})
		s.acknowledged(ctx, phone, 1)
		s.ended(ctx, phone)
	})
	// Output:
	// to the client: <iq type="result" id="1"/>
	// misuses: 0
}

func Example_notAcknowledged() {
	play(func(ctx context.Context, s *server, phone *session) {
		s.message(ctx, juliet, hello("1"), []*session{phone})
		s.noAnswer(ctx, phone)
	})
	// Output:
	// to the client: <iq type="result" id="1"/>
	// publish to push.example.net
	// misuses: 0
}

func Example_hibernatedInRoom() {
	play(func(ctx context.Context, s *server, phone *session) {
		phone.inRoom = true
		s.connectionLost(ctx, phone)
		m := parse("1", "", "", []byte(`<message type="groupchat" to="juliet@example.com"
			from="ball@rooms.example.com/Romeo"><body>Hi</body></message>`))
		s.roomMessage(ctx, juliet, m, []*session{phone})
	})
	// Output:
	// to the client: <iq type="result" id="1"/>
	// publish to push.example.net
	// misuses: 0
}

func Example_loggedOut() {
	play(func(ctx context.Context, s *server, phone *session) {
		s.ended(ctx, phone)
		s.message(ctx, juliet, hello("1"), nil)
	})
	// Output:
	// to the client: <iq type="result" id="1"/>
	// publish to push.example.net
	// misuses: 0
}

func Example_readme() {
	ctx := context.Background()
	accept := push.PublisherFunc(func(context.Context, *push.Notification) error { return nil })
	engine, err := push.New(push.Config{Host: "example.com", Publisher: accept})
	if err != nil {
		log.Fatal(err)
	}
	defer engine.Close(ctx)
	s := &server{engine: engine}
	for _, device := range []string{"phone", "tablet"} {
		id := push.SessionID{Account: juliet, ID: device}
		s.raise(ctx, push.SessionOpen{Session: id})
		key := push.Key{Service: "push.example.net", Node: device}
		s.raise(ctx, push.PushEnable{Session: id, Key: key})
	}
	s.raise(ctx, push.SessionClose{Session: push.SessionID{Account: juliet, ID: "phone"}})
	message := hello("1")

	// Juliet's phone has logged out. Her tablet is connected.
	event := push.ArchiveAdded{Account: "juliet@example.com", Stanza: message}
	decision, err := engine.Handle(ctx, event)
	if err != nil {
		log.Fatal(err)
	}
	for _, v := range decision.Verdicts {
		fmt.Printf("notify %s: %v (%s)\n", v.Node, v.Notify, v.Reason.Sentence())
	}
	// Output:
	// notify phone: true (message archived and device has no session)
	// notify tablet: false (session active)
}
