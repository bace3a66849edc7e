package main

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/element"
	"github.com/xmpp-push/push/examples/server/internal/peer"
	"github.com/xmpp-push/push/wishes"
)

// This file contains the story of the flag -demo.

const nsDisplayed = "urn:xmpp:mds:displayed:0"

// demoConfig returns a configuration with short times for the demo. All times
// are multiplied by slowdown.
func demoConfig(slowdown time.Duration) Config {
	cfg := Config{
		Domain: "localhost", ComponentSecret: "demo",
		AckDelay: slowdown * 400 * time.Millisecond, ResumeTimeout: slowdown * 800 * time.Millisecond,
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

// runDemo shows how push notifications work. It connects two scripted users and
// a push service to a server, over real sockets. Instead of the usual seconds
// and minutes, the server uses short times. If the script fails, the machine
// may be too slow for them, so runDemo runs the script again with longer times.
// If the longest times fail too, runDemo returns an error.
func runDemo(ctx context.Context, t *timeline, observer *push.Observer) error {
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
	d.room, err = peer.ConnectRoom(d.dial(component), "verona", "rooms.localhost", "demo")
	d.must(err)
	defer d.room.Close()
	d.service, err = peer.ConnectService(d.dial(component), "push.localhost", "demo")
	d.must(err)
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
	// events receives the names of Juliet's events, the tokens of the reasons
	// for her devices, and the token of the outcome of each publish.
	events chan string
}

// observer returns the Observer that fills d.events.
func (d *story) observer() *push.Observer {
	return &push.Observer{
		Decided: func(_ uint64, _ time.Time, ev push.Event, dec *push.Decision, _ time.Duration) {
			if dec.Account != "juliet@localhost" {
				return
			}
			d.events <- ev.Name()
			d.events <- dec.Reason.String()
			for _, v := range dec.Verdicts {
				d.events <- v.Reason.String()
			}
			for _, drop := range dec.Drops {
				d.events <- drop.Reason.String()
			}
		},
		Replied: func(_ time.Time, _ *push.Notification, _ push.Reply, res push.Result, _ time.Duration) {
			d.events <- res.Outcome.String()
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

func (d *story) dial(connect func() (net.Conn, error)) net.Conn {
	conn, err := connect()
	d.must(err)
	return conn
}

func (d *story) connect(user, resource string) *peer.Client {
	d.t.say(user, "connects as "+resource)
	c, err := peer.Connect(d.dial(d.client), peer.Login{
		Domain: "localhost", User: user, Password: "demo", Resource: resource, Resumable: true,
	})
	d.must(err)
	d.must(c.EnableCarbons(d.ctx))
	d.must(c.Available())
	d.must(c.Settle(d.ctx))
	return c
}

func (d *story) resume(c *peer.Client) *peer.Client {
	d.t.say("phone", "connects again, and resumes its session")
	n, err := c.Resume(d.dial(d.client))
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

// waitFor waits until d.events receives name.
func (d *story) waitFor(name string) {
	for {
		select {
		case n := <-d.events:
			if n == name {
				return
			}
		case <-d.ctx.Done():
			d.must(fmt.Errorf("the server did not report %q", name))
		}
	}
}

func (d *story) chat(from *peer.Client, to, text string) {
	user, _, _ := strings.Cut(from.JID, "@")
	d.t.say(user, fmt.Sprintf("to %s: %q", to, text))
	_, err := from.Chat(to+"@localhost", text)
	d.must(err)
}

// say sends a message to the room as the occupant nick.
func (d *story) say(nick, text string) {
	d.t.say(nick, fmt.Sprintf("in the room: %q", text))
	_, err := d.room.Say(nick, text, "juliet@localhost")
	d.must(err)
}

// These are the things that the phone can do.
const (
	phoneRings = "RINGS"
	phoneWakes = "wakes up" // silently
	phoneQuiet = "is quiet"
)

// see checks a step of the story, and prints it. The Engine must report token,
// which is a reason or the outcome of a publish that failed. The push service
// must then receive what makes the phone do as the story says.
func (d *story) see(token fmt.Stringer, what, phone, why string) {
	d.waitFor(token.String())
	if _, failed := token.(push.Outcome); failed {
		d.expectPublish(true)
	} else if phone == phoneQuiet {
		d.expectNoPublish(300 * time.Millisecond)
	} else {
		d.expectPublish(phone == phoneRings)
		d.waitFor(push.OutcomeAccepted.String())
	}
	d.t.row(what, phone, why)
}

// expectPublish waits for the next publish, and checks it.
func (d *story) expectPublish(alert bool) {
	p, err := d.service.Next(d.ctx)
	d.must(err)
	if p.Node != "phone" || p.Alert != alert || p.From != "localhost" || p.Secret != "s3cret" {
		d.must(fmt.Errorf("got the publish %+v, want one to the phone (alert: %v)", p, alert))
	}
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

// enable enables push for a client of Juliet, and returns the client.
func (d *story) enable(c *peer.Client, node string) *peer.Client {
	d.t.say(node, "enables push with push.localhost")
	d.must(c.EnablePush(d.ctx, "push.localhost", node, "s3cret"))
	d.must(c.Settle(d.ctx))
	return c
}

// publish publishes an item to a PEP node of the client's account.
func (d *story) publish(c *peer.Client, node, id string, payload *element.Element) {
	_, err := c.Request(d.ctx, "set", "", element.New(nsPubsub, "pubsub").Add(
		element.New(nsPubsub, "publish", "node", node).Add(
			element.New(nsPubsub, "item", "id", id).Add(payload))))
	d.must(err)
}

// script plays the story. Each of its rows fits into 80 columns.
func (d *story) script() {
	const nsCall = "urn:xmpp:jingle-message:0"
	const lost, closed = "the app has lost its connection", "the app is not connected"
	const busy, rang = "the push service is busy", "it has already rung for that"
	t, ctx := d.t, d.ctx
	t.print("Juliet has a chat app on her phone. If the app cannot get a message, the server\n" +
		"asks a push service to ring the phone, or to wake it up without a sound.\n" +
		"The flag -v adds each event and decision to this story.\n\n" +
		t.paint(bold, fmt.Sprintf(rowFormat, "What happens", "The phone", "Why")))

	t.chapter("The app is open.")
	romeo := d.connect("romeo", "balcony")
	phone := d.enable(d.connect("juliet", "phone"), "phone")
	d.chat(romeo, "juliet", "Good morrow!")
	d.must(phone.Body(ctx, "Good morrow!"))
	d.see(push.ReasonLive, "Romeo writes to Juliet.", phoneQuiet, "the app gets the message itself")
	phone.Deaf()
	d.chat(romeo, "juliet", "Art thou there?")
	d.see(push.ReasonUnacknowledged, "The app hangs. Romeo writes.", phoneRings,
		"the app does not confirm it")

	t.chapter("The connection breaks. The server keeps the messages until the app is back.")
	d.dropConnection(phone)
	d.see(push.ReasonSeen, "His last message has not arrived.", phoneQuiet, rang)
	d.chat(romeo, "juliet", "Speak again,")
	d.see(push.ReasonQueued, "Romeo writes.", phoneRings, lost)
	d.chat(romeo, "juliet", "bright angel!")
	d.chat(romeo, "juliet", "for thou art")
	d.see(push.ReasonQueued, "He adds two quick messages.", phoneRings, "one ring is enough for both")
	d.chat(romeo, "juliet", "What light through yonder window breaks?")
	d.waitFor(push.ReasonQueued.String())
	phone = d.resume(phone)
	for _, body := range []string{"Art thou there?", "Speak again,", "bright angel!",
		"for thou art", "What light through yonder window breaks?"} {
		d.must(phone.Body(ctx, body))
	}
	d.see(push.ReasonResumed, "He writes just as the app is back.", phoneQuiet,
		"the app has fetched the message")

	t.chapter("The connection breaks again, and the app stays away.")
	d.dropConnection(phone)
	d.expectNoPublish(1200 * time.Millisecond) // longer than a session without push is kept
	d.chat(romeo, "juliet", "Wilt thou not answer?")
	d.see(push.ReasonQueued, "Romeo writes.", phoneRings, lost)
	d.waitFor("offline")
	d.see(push.ReasonSeen, "The server stores it for later.", phoneQuiet, rang)
	d.chat(romeo, "juliet", "Good night, good night!")
	d.see(push.ReasonNoSession, "Romeo writes again.", phoneRings, closed)
	phone = d.enable(d.connect("juliet", "phone"), "phone")
	t.say("phone", "fetches the missed messages from the archive")
	page := element.New(nsMAM, "query").Add(element.New(nsRSM, "set").Add(
		element.New(nsRSM, "max").Add("2"), element.New(nsRSM, "before")))
	d.must(phone.Send(element.New("", "iq", "type", "set", "id", "q1").Add(page)))
	d.must(phone.Body(ctx, "Wilt thou not answer?"))
	d.must(phone.Body(ctx, "Good night, good night!"))
	d.must(phone.Settle(ctx))

	t.chapter("Juliet also has a laptop.")
	laptop := d.connect("juliet", "laptop")
	d.must(phone.Settle(ctx))
	d.dropConnection(phone)
	d.chat(romeo, "juliet", "Sleep dwell upon thine eyes")
	d.must(laptop.Body(ctx, "Sleep dwell upon thine eyes"))
	d.see(push.ReasonQueued, "Romeo writes. The laptop gets it.", phoneRings,
		"she may not be at the laptop")
	d.chat(laptop, "romeo", "Three words, dear Romeo")
	d.must(romeo.Body(ctx, "Three words, dear Romeo"))
	d.see(push.ReasonQueued, "She answers on the laptop.", phoneWakes, "the app must learn that she did")
	phone = d.resume(phone)
	d.must(phone.Body(ctx, "Three words, dear Romeo"))
	d.must(phone.Settle(ctx))
	d.enable(laptop, "laptop")
	t.say("romeo", "calls juliet")
	d.must(romeo.Send(element.New("", "message", "type", "chat", "id", "c1", "to", "juliet@localhost").Add(
		element.New(nsCall, "propose", "id", "c1").Add(
			element.New("urn:xmpp:jingle:apps:rtp:1", "description", "media", "audio")),
		element.New(nsHints, "store"))))
	rung := map[string]bool{}
	for range 2 {
		p, err := d.service.Next(ctx)
		d.must(err)
		rung[p.Node] = p.Alert
		d.waitFor(push.OutcomeAccepted.String())
	}
	if !rung["phone"] || !rung["laptop"] {
		d.must(fmt.Errorf("only %v rang", rung))
	}
	t.row("The app is back. Romeo calls.", phoneRings, "a call rings on every device")
	t.say("juliet's laptop", "takes the call")
	d.must(laptop.Send(element.New("", "message", "type", "chat", "id", "c2", "to", romeo.JID).Add(
		element.New(nsCall, "proceed", "id", "c1"), element.New(nsHints, "store"))))
	d.see(push.ReasonCallEnded, "She takes the call on the laptop.", phoneWakes, "it must stop ringing")
	d.must(laptop.DisablePush(ctx, "push.localhost", "laptop"))

	t.chapter("She closes the app. In a group chat, she only wants to hear her name.")
	d.closeSession(phone)
	t.say("juliet's laptop", "bookmarks the room, with notifications for mentions (XEP-0492)")
	d.publish(laptop, nsBookmarks, d.room.JID, element.New(nsBookmarks, "conference").Add(
		element.New(nsBookmarks, "nick").Add("Juliet"),
		element.New(nsBookmarks, "extensions").Add(element.New(wishes.NSChatSettings, "notify").Add(
			element.New(wishes.NSChatSettings, "on-mention")))))
	t.say("verona", "already has a Juliet, and gives the laptop the nickname Juliet_")
	d.must(d.room.Seat(laptop.JID, "Juliet_", false))
	_, err := laptop.Receive(ctx, func(e *element.Element) bool {
		return e.Name.Local == "presence" && e.Get("from") == d.room.JID+"/Juliet_"
	})
	d.must(err)
	d.say("Juliet_", "I am Juliet, too")
	d.see(push.ReasonReflection, "She writes there on the laptop.", phoneQuiet, "it is her own message")
	d.say("nurse", "Where is this girl?")
	d.see(push.ReasonNotMentioned, "The nurse writes there.", phoneQuiet, "her name is not in the message")
	d.say("nurse", "Juliet_! come quickly")
	d.see(push.ReasonGroupchat, "The nurse writes her name.", phoneRings, "she wants to hear of that")

	t.chapter("The push service has trouble.")
	d.service.Answer(func(peer.Publish) (string, string) { return "wait", "resource-constraint" })
	d.chat(romeo, "juliet", "Hist! Juliet, hist!")
	d.see(push.OutcomeTransient, "Romeo writes.", phoneQuiet, busy)
	said, err := laptop.Receive(ctx, func(e *element.Element) bool {
		return peer.BodyOf(e) == "Hist! Juliet, hist!"
	})
	d.must(err)
	t.say("juliet's laptop", "displays the message, and reports that to the server (XEP-0490)")
	d.publish(laptop, nsDisplayed, "romeo@localhost", element.New(nsDisplayed, "displayed").Add(
		said.Child(nsStanID, "stanza-id")))
	d.expectNoPublish(300 * time.Millisecond) // with the next step, longer than RetryMin
	d.see(push.ReasonRead, "She reads it on the laptop.", phoneQuiet, "there is no need to try again")
	d.closeSession(laptop)
	d.chat(romeo, "juliet", "Parting is such sweet sorrow")
	d.see(push.OutcomeTransient, "Romeo writes again.", phoneQuiet, busy)
	d.service.Answer(nil)
	d.expectPublish(true)
	d.waitFor(push.OutcomeAccepted.String())
	t.row("The server tries once more.", phoneRings, "the push service works again")

	t.chapter("The push service no longer knows the phone.")
	d.service.Answer(func(peer.Publish) (string, string) { return "cancel", "item-not-found" })
	d.chat(romeo, "juliet", "that I shall say good night")
	d.see(push.OutcomeFatal, "Romeo writes.", phoneQuiet, "the push service refuses")
	d.chat(romeo, "juliet", "till it be morrow.")
	d.see(push.ReasonDisabled, "Romeo writes again.", phoneQuiet, "the server has stopped asking")
	d.service.Answer(nil)
	phone = d.enable(d.connect("juliet", "phone"), "phone")
	d.must(phone.Body(ctx, "till it be morrow."))
	d.must(phone.Settle(ctx))

	t.chapter("Juliet opens the app, turns notifications off, and closes it.")
	t.say("phone", "disables push")
	d.must(phone.DisablePush(ctx, "push.localhost", "phone"))
	d.closeSession(phone)
	d.chat(romeo, "juliet", "Farewell!")
	romeo.Close()
	d.see(push.ReasonNoRegistration, "Romeo writes.", phoneQuiet, "she wants no notifications")
	t.print("\n" + t.paint(green, fmt.Sprintf(
		"Everything went as expected, in %.1f s. The server sent %d notifications.",
		time.Since(t.start).Seconds(), len(d.service.Seen()))))
}
