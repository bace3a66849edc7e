package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/element"
	"github.com/xmpp-push/push/examples/server/internal/peer"
	"github.com/xmpp-push/push/wishes"
)

const nsDisplayed = "urn:xmpp:mds:displayed:0"

// demoConfig returns a configuration with short times for the demo. All times
// are multiplied by slowdown.
func demoConfig(slowdown time.Duration) Config {
	cfg := Config{
		Domain: "localhost", ComponentSecret: "demo",
		AckDelay: slowdown * 400 * time.Millisecond, ResumeTimeout: slowdown * 800 * time.Millisecond,
		MaxResume: 72 * time.Hour, MaxErrors: 16,
	}
	cfg.Policy.Delay, cfg.Policy.MinInterval = slowdown*300*time.Millisecond, slowdown*300*time.Millisecond
	cfg.Policy.RetryMin = slowdown * 500 * time.Millisecond
	return cfg
}

// dialers returns functions that connect to a server as a client and as a
// component.
type dialers func(*Server) (client, component func() (net.Conn, error), err error)

// sockets implements dialers with real sockets.
func sockets(s *Server) (client, component func() (net.Conn, error), err error) {
	clients, err := s.ListenClients("127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	components, err := s.ListenComponents("127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	dial := func(a net.Addr) func() (net.Conn, error) {
		return func() (net.Conn, error) { return net.Dial("tcp", a.String()) }
	}
	return dial(clients), dial(components), nil
}

// demo shows how push notifications work. It connects two scripted users and a
// push service to a server, over real sockets. Instead of the usual seconds and
// minutes, the server uses short times. If the script fails, the machine may be
// too slow for them, so demo runs the script again with longer times. If the
// longest times fail too, demo returns an error.
func demo(ctx context.Context, w io.Writer, observer *push.Observer) error {
	t := newTimeline(w)
	for _, slowdown := range []time.Duration{1, 4, 16} {
		err := runScript(ctx, t, observer, sockets, slowdown)
		if err == nil || ctx.Err() != nil {
			return err
		}
		t.print(t.paint(red, "\nUnexpected result: ") + err.Error())
		if slowdown == 16 {
			return err
		}
		t.print("This machine may be busy. The demo starts again, with waiting times that are four times as long.")
	}
	return nil
}

// runScript runs the script of the demo once. observer can be nil.
func runScript(
	ctx context.Context, t *timeline, observer *push.Observer, connect dialers, slowdown time.Duration,
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, slowdown*30*time.Second)
	defer cancel()
	// The buffer is larger than the number of events in the demo.
	d := &story{ctx: ctx, t: t, slowdown: slowdown, events: make(chan string, 1000)}
	cfg := demoConfig(slowdown)
	cfg.Observer = push.Observers(t.observer(), d.observer(), observer)
	s, err := NewServer(cfg)
	if err != nil {
		return err
	}
	for _, name := range []string{"juliet", "romeo"} {
		if err := s.AddAccount(name, "demo"); err != nil {
			return err
		}
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		s.Close(ctx)
	}()
	var component func() (net.Conn, error)
	if d.client, component, err = connect(s); err != nil {
		return err
	}
	// A step that fails panics with a failure.
	defer func() {
		if r := recover(); r != nil {
			f, ok := r.(failure)
			if !ok {
				panic(r)
			}
			err = f.error
		}
	}()
	conn, err := component()
	if err != nil {
		return err
	}
	rooms, err := component()
	if err != nil {
		return err
	}
	if d.room, err = peer.ConnectRoom(rooms, "verona", "rooms.localhost", "demo"); err != nil {
		return err
	}
	defer d.room.Close()
	if d.service, err = peer.ConnectService(conn, "push.localhost", "demo"); err != nil {
		return err
	}
	defer d.service.Close()
	d.script()
	return nil
}

// story is a run of the demo's script.
type story struct {
	ctx      context.Context
	t        *timeline
	client   func() (net.Conn, error)
	slowdown time.Duration
	service  *peer.PushService
	room     *peer.Room
	// events receives the names of juliet's events, and "reply" for each reply
	// to a publish.
	events chan string
}

// observer returns the Observer that sends events.
func (d *story) observer() *push.Observer {
	return &push.Observer{
		Decided: func(_ uint64, _ time.Time, ev push.Event, _ *push.Decision, _ time.Duration) {
			if ev.Subject().Account == "juliet@localhost" {
				d.events <- ev.Name()
			}
		},
		Replied: func(time.Time, *push.Notification, push.Reply, push.Result, time.Duration) {
			d.events <- "reply"
		},
	}
}

// failure is an unexpected result.
type failure struct{ error }

func (d *story) must(err error) {
	if err != nil {
		panic(failure{err})
	}
}

func (d *story) dial() net.Conn {
	conn, err := d.client()
	d.must(err)
	return conn
}

func (d *story) connect(user, resource string) *peer.Client {
	d.t.say(user, "connects as "+resource)
	c, err := peer.Connect(
		d.dial(),
		peer.Login{
			Domain: "localhost", User: user, Password: "demo", Resource: resource, Resumable: true,
		},
	)
	d.must(err)
	d.must(c.EnableCarbons(d.ctx))
	d.must(c.Available())
	d.must(c.Settle(d.ctx))
	return c
}

func (d *story) resume(c *peer.Client) *peer.Client {
	d.t.say("phone", "connects again, and resumes its session")
	n, err := c.Resume(d.dial())
	d.must(err)
	return n
}

// dropConnection breaks a client's connection, and waits until the server has
// noticed that.
func (d *story) dropConnection(c *peer.Client) {
	c.Drop()
	d.waitFor("hibernation-start")
}

// closeSession ends a client's session, and waits until the server has noticed
// that.
func (d *story) closeSession(c *peer.Client) {
	c.Close()
	d.waitFor("session-close")
}

// waitFor waits for an event of juliet's account. name is the name of the
// event.
func (d *story) waitFor(name string) {
	for {
		select {
		case n := <-d.events:
			if n == name {
				return
			}
		case <-d.ctx.Done():
			d.must(fmt.Errorf("the event %s did not occur", name))
		}
	}
}

func (d *story) chat(from *peer.Client, who, to, text string) {
	d.t.say(who, fmt.Sprintf("to %s: %q", to, text))
	_, err := from.Chat(to+"@localhost", text)
	d.must(err)
}

// say sends a message to the room as the occupant nick.
func (d *story) say(nick, text string) {
	d.t.say(nick, fmt.Sprintf("in the room: %q", text))
	_, err := d.room.Say(nick, text, "juliet@localhost")
	d.must(err)
}

// expectPublish waits for the next publish and its reply, and checks the
// publish.
func (d *story) expectPublish(node string, alert bool) {
	p, err := d.service.Next(d.ctx)
	if err != nil {
		d.must(fmt.Errorf("no publish to %s: %w", node, err))
	}
	if p.Node != node || p.Alert != alert {
		d.must(fmt.Errorf(
			"published to %s (alert: %v), not to %s (alert: %v)", p.Node, p.Alert, node, alert,
		))
	}
	if p.From != "localhost" || p.Secret != "s3cret" {
		d.must(fmt.Errorf("the publish came from %q with secret %q", p.From, p.Secret))
	}
	d.waitFor("reply")
}

// expectNoPublish checks that nothing is published for the given duration.
func (d *story) expectNoPublish(duration time.Duration) {
	ctx, cancel := context.WithTimeout(d.ctx, d.slowdown*duration)
	defer cancel()
	if p, err := d.service.Next(ctx); err == nil {
		d.must(fmt.Errorf("unexpected publish to %s", p.Node))
	}
	d.must(d.ctx.Err())
}

func (d *story) enable(c *peer.Client, node string) {
	d.t.say(node, "enables push with push.localhost")
	d.must(c.EnablePush(d.ctx, "push.localhost", node, "s3cret"))
	d.must(c.Settle(d.ctx))
}

func (d *story) script() {
	t, ctx := d.t, d.ctx

	t.chapter("1. Juliet's phone enables push. While it is connected, it is not notified.")
	romeo := d.connect("romeo", "balcony")
	phone := d.connect("juliet", "phone")
	d.enable(phone, "phone")
	d.chat(romeo, "romeo", "juliet", "Good morrow!")
	d.must(phone.Body(ctx, "Good morrow!"))
	d.expectNoPublish(200 * time.Millisecond)

	t.chapter("2. The phone stops answering. It does not acknowledge a message, so it is notified.")
	phone.Deaf()
	d.chat(romeo, "romeo", "juliet", "Art thou there?")
	d.expectPublish("phone", true)

	t.chapter(
		"3. The phone loses its connection. It is not notified of the same message again.\n   The next message notifies it at once. The two after that share one notification.",
	)
	d.dropConnection(phone)
	d.expectNoPublish(300 * time.Millisecond)
	d.chat(romeo, "romeo", "juliet", "Speak again,")
	d.expectPublish("phone", true)
	d.chat(romeo, "romeo", "juliet", "bright angel!")
	d.chat(romeo, "romeo", "juliet", "for thou art")
	d.expectPublish("phone", true)

	t.chapter("4. The phone resumes its session, and receives all messages. A waiting notification is dropped.")
	d.chat(romeo, "romeo", "juliet", "What light through yonder window breaks?")
	phone = d.resume(phone)
	for _, body := range []string{"Art thou there?", "Speak again,", "bright angel!",
		"for thou art", "What light through yonder window breaks?"} {
		d.must(phone.Body(ctx, body))
	}
	d.expectNoPublish(400 * time.Millisecond)

	t.chapter(
		"5. The phone sleeps. The server keeps its session for days, until a message has alerted the user.\n   Then the session ends, and the message is stored offline. The phone is not notified of it again.",
	)
	d.dropConnection(phone)
	d.expectNoPublish(1200 * time.Millisecond) // longer than the normal time
	d.chat(romeo, "romeo", "juliet", "Wilt thou not answer?")
	d.expectPublish("phone", true)
	d.expectNoPublish(time.Second)

	t.chapter("6. The phone has no session. A message is archived and stored offline, and the phone is notified once.")
	d.chat(romeo, "romeo", "juliet", "Good night, good night!")
	d.expectPublish("phone", true)
	d.expectNoPublish(300 * time.Millisecond)
	t.say("phone", "connects again, and fetches the missed messages from the archive")
	phone = d.connect("juliet", "phone")
	d.enable(phone, "phone")
	page := element.New(nsMAM, "query").Add(element.New(nsRSM, "set").Add(
		element.New(nsRSM, "max").Add("2"), element.New(nsRSM, "before"),
	))
	d.must(phone.Send(element.New("", "iq", "type", "set", "id", "q1").Add(page)))
	d.must(phone.Body(ctx, "Wilt thou not answer?"))
	d.must(phone.Body(ctx, "Good night, good night!"))
	d.must(phone.Settle(ctx))

	t.chapter(
		"7. Juliet has a second device. The laptop receives a message on its connection, and the sleeping phone is notified.\n   When Juliet writes on the laptop, the phone is woken silently.",
	)
	laptop := d.connect("juliet", "laptop")
	d.must(phone.Settle(ctx))
	d.dropConnection(phone)
	d.chat(romeo, "romeo", "juliet", "Sleep dwell upon thine eyes")
	d.must(laptop.Body(ctx, "Sleep dwell upon thine eyes"))
	d.expectPublish("phone", true)
	d.chat(laptop, "juliet's laptop", "romeo", "Three words, dear Romeo")
	d.must(romeo.Body(ctx, "Three words, dear Romeo"))
	d.expectPublish("phone", false)
	phone = d.resume(phone)
	d.must(phone.Body(ctx, "Three words, dear Romeo"))
	d.must(phone.Settle(ctx))

	t.chapter(
		"8. Romeo calls. All devices are notified at once, even connected ones, because their connection may be dead.",
	)
	d.enable(laptop, "laptop")
	t.say("romeo", "calls juliet")
	d.must(romeo.Send(element.New("", "message", "type", "chat", "id", "c1", "to", "juliet@localhost").Add(
		element.New("urn:xmpp:jingle-message:0", "propose", "id", "c1").Add(element.New(
			"urn:xmpp:jingle:apps:rtp:1", "description", "media", "audio",
		)),
		element.New(nsHints, "store"))))
	rung := map[string]bool{}
	for range 2 {
		p, err := d.service.Next(ctx)
		d.must(err)
		rung[p.Node] = true
		d.waitFor("reply")
	}
	if !rung["phone"] || !rung["laptop"] {
		d.must(fmt.Errorf("only %v rang", rung))
	}

	t.chapter("9. Juliet takes the call on the laptop. A silent notification makes the phone stop ringing.")
	t.say("juliet's laptop", "takes the call")
	d.must(laptop.Send(element.New("", "message", "type", "chat", "id", "c2", "to",
		"romeo@localhost/balcony").Add(
		element.New("urn:xmpp:jingle-message:0", "proceed", "id", "c1"), element.New(nsHints, "store"))))
	d.expectPublish("phone", false)
	d.must(laptop.DisablePush(ctx, "push.localhost", "laptop"))

	t.chapter("10. Juliet wants to be notified of a room's messages only if they mention her (XEP-0492).")
	d.closeSession(phone)
	t.say("juliet's laptop", "bookmarks the room, with the nickname Juliet and notifications for mentions")
	_, err := laptop.Request(ctx, "set", "", element.New(nsPubsub,
		"pubsub").Add(element.New(nsPubsub, "publish", "node", nsBookmarks).Add(
		element.New(nsPubsub, "item", "id", d.room.JID).Add(element.New(nsBookmarks, "conference").Add(
			element.New(nsBookmarks, "nick").Add("Juliet"),
			element.New(nsBookmarks, "extensions").Add(element.New(wishes.NSChatSettings,
				"notify").Add(element.New(wishes.NSChatSettings, "on-mention"))))))))
	d.must(err)
	t.say("verona", "already has a Juliet, and gives the laptop the nickname Juliet_")
	d.must(d.room.Seat(laptop.JID, "Juliet_", false))
	_, err = laptop.Receive(ctx, func(e *element.Element) bool {
		return e.Name.Local == "presence" && e.Get("from") == d.room.JID+"/Juliet_"
	})
	d.must(err)
	d.say("Juliet_", "I am Juliet, too")
	d.say("nurse", "Where is this girl?")
	d.expectNoPublish(300 * time.Millisecond)
	d.say("nurse", "Juliet_! come quickly")
	d.expectPublish("phone", true)

	t.chapter(
		"11. The push service is busy, so a notification waits. Meanwhile, Juliet reads the message on the laptop.\n    The notification is not sent again.",
	)
	d.service.Answer(func(peer.Publish) (string, string) { return "wait", "resource-constraint" })
	d.chat(romeo, "romeo", "juliet", "Hist! Juliet, hist!")
	d.expectPublish("phone", true)
	said, err := laptop.Receive(ctx, func(e *element.Element) bool {
		return peer.BodyOf(e) == "Hist! Juliet, hist!"
	})
	d.must(err)
	t.say("juliet's laptop", "displays the message, and reports that to the server (XEP-0490)")
	_, err = laptop.Request(ctx, "set", "", element.New(nsPubsub,
		"pubsub").Add(element.New(nsPubsub, "publish", "node", nsDisplayed).Add(
		element.New(nsPubsub, "item", "id", "romeo@localhost").Add(element.New(nsDisplayed, "displayed").Add(
			element.New(nsStanID, "stanza-id", "id", said.Child(nsStanID, "stanza-id").Get("id"),
				"by", "juliet@localhost"))))))
	d.must(err)
	d.service.Answer(nil)
	d.expectNoPublish(800 * time.Millisecond)
	d.closeSession(laptop)
	phone = d.connect("juliet", "phone")
	d.enable(phone, "phone")

	t.chapter(
		"12. The push service is busy, and the notification is sent again. Then the push service does not know the phone any more.\n    The phone is not notified until it enables push again.",
	)
	d.closeSession(phone)
	tries := 0
	d.service.Answer(func(peer.Publish) (string, string) {
		if tries++; tries == 1 {
			return "wait", "resource-constraint"
		}
		return "", ""
	})
	d.chat(romeo, "romeo", "juliet", "Parting is such sweet sorrow")
	d.expectPublish("phone", true)
	d.expectPublish("phone", true)
	d.service.Answer(func(peer.Publish) (string, string) { return "cancel", "item-not-found" })
	d.chat(romeo, "romeo", "juliet", "that I shall say good night")
	d.expectPublish("phone", true)
	d.chat(romeo, "romeo", "juliet", "till it be morrow.")
	d.expectNoPublish(300 * time.Millisecond)
	d.service.Answer(nil)
	phone = d.connect("juliet", "phone")
	d.enable(phone, "phone")
	d.must(phone.Body(ctx, "till it be morrow."))
	d.must(phone.Settle(ctx))

	t.chapter("13. The phone disables push. It is not notified any more.")
	t.say("phone", "disables push")
	d.must(phone.DisablePush(ctx, "push.localhost", "phone"))
	d.closeSession(phone)
	d.chat(romeo, "romeo", "juliet", "Farewell!")
	romeo.Close()
	d.expectNoPublish(300 * time.Millisecond)
	t.print("\n" + t.paint(
		green,
		fmt.Sprintf(
			"Everything went as expected, in %.1f s. The push service received %d notifications.",
			time.Since(t.start).Seconds(), len(d.service.Seen()),
		),
	))
}
