package pushhost_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/wishes"
)

// alerts counts the alerts of a phone, by its state before a situation.
type alerts struct{ connected, hibernated, loggedOut int }

// A situation is something that happens to Juliet on an ordinary day. Her
// desktop is connected, and has no push.
type situation struct {
	name string
	// desk and phone are the affiliations with which the two clients have
	// joined the room. They are empty for a client outside the room.
	desk, phone string
	info        *push.ChatInfo // what the server knows about the room
	options     string         // what the app asks for when it enables push
	play        func(d *day)
	want        alerts
}

var ordinaryDay = []situation{
	// Romeo chats with Juliet.
	{
		name: "a message to her account",
		play: func(d *day) { d.write(juliet, hello, d.desk, d.phone) },
		want: alerts{0, 1, 1},
	},
	{
		name: "a message to the desktop, of which the phone gets no carbon copy",
		play: func(d *day) { d.write(d.desk.jid, hello, d.desk) },
		want: alerts{1, 1, 1},
	},
	{
		name: "a contact types",
		play: func(d *day) { d.write(juliet, composing, d.desk, d.phone) },
		want: alerts{0, 0, 0},
	},

	// Only the desktop is in a room.
	{
		name: "three lines in a channel",
		desk: "none",
		play: (*day).threeLines,
		want: alerts{0, 0, 0},
	},
	{
		name: "three lines in a channel, while the desktop sleeps",
		desk: "none",
		play: func(d *day) {
			d.desk.hibernate()
			d.threeLines()
		},
		want: alerts{0, 0, 0},
	},
	{
		name: "three lines in a room of which she is a member",
		desk: "member",
		play: (*day).threeLines,
		want: alerts{0, 0, 3},
	},
	{
		name: "a mention in a channel",
		desk: "none",
		play: func(d *day) { d.say("<body>Jul, look!</body>") },
		want: alerts{1, 1, 1},
	},
	{
		name: "a private message in a channel",
		desk: "none",
		play: func(d *day) {
			const format = `<message type="chat" from="%s/romeo" to="%s">%s</message>`
			d.archive(el(format, room, d.desk.jid, hello+noCopy), d.desk)
		},
		want: alerts{1, 1, 1},
	},
	{
		name: "a file in a room that clients do not join",
		play: func(d *day) {
			d.desk.isInRoom = true
			d.say(`<file-sharing xmlns="urn:xmpp:sfs:0"/>`)
		},
		want: alerts{1, 1, 1},
	},
	{
		name: "a group call",
		desk: "none",
		play: func(d *day) { d.say(groupCall) },
		want: alerts{1, 1, 1},
	},
	{
		name: "an encrypted line",
		desk: "none",
		play: func(d *day) { d.say(omemo) },
		want: alerts{1, 1, 1},
	},
	{
		name: "a line that the room also sends to her bare JID",
		desk: "member",
		play: func(d *day) { d.say(hello, juliet) },
		want: alerts{1, 1, 1},
	},
	{
		name: "three lines in a room that the server calls private",
		desk: "none",
		info: &push.ChatInfo{Public: push.FactNo},
		play: (*day).threeLines,
		want: alerts{3, 3, 3},
	},
	{
		name: "three lines in a channel that she has set to always",
		desk: "none",
		info: &push.ChatInfo{Settings: []wishes.ChatSetting{{Notify: wishes.NotifyAlways}}},
		play: (*day).threeLines,
		want: alerts{3, 3, 3},
	},
	{
		name: "three lines in a channel that her app has listed",
		desk: "none",
		options: `<groupchat xmlns="tigase:push:filter:groupchat:0">` +
			`<room jid="` + room + `" allow="always"/></groupchat>`,
		play: (*day).threeLines,
		want: alerts{3, 3, 3},
	},

	// Both clients have joined a room.
	{
		name: "three lines in the family's group",
		desk: "member", phone: "member",
		play: (*day).threeLines,
		want: alerts{0, 3, 3},
	},
	{
		name: "a line that the group also sends to her bare JID",
		desk: "member", phone: "member",
		play: func(d *day) { d.say(hello, juliet) },
		want: alerts{0, 1, 1},
	},
	{
		name: "three lines in a room without members",
		desk: "none", phone: "none",
		play: (*day).threeLines,
		want: alerts{0, 3, 0},
	},
	{
		name: "three lines after she was made a member",
		desk: "none", phone: "none",
		play: func(d *day) {
			d.desk.join("member")
			d.threeLines()
		},
		want: alerts{0, 3, 3},
	},
	{
		name: "three lines after the phone has left the group",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.phone.leave()
			d.threeLines()
		},
		want: alerts{0, 0, 3},
	},
	{
		name: "a line after the app has logged in anew, and has not joined yet",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.restartApp()
			d.say(hello)
		},
		want: alerts{1, 1, 0}, // only an older session in the room shows that it is wanted
	},

	// The gateway slidge bridges a group, and adds a <delay/> to each line.
	{
		name:  "three lines in a bridged group that the desktop has just joined",
		phone: "member",
		play: func(d *day) {
			d.joinBridgedGroup(d.desk)
			for range 3 {
				d.say(hello + stampOfGateway)
			}
		},
		want: alerts{0, 3, 3},
	},
	{
		name:  "the history of that group",
		phone: "member",
		play:  func(d *day) { d.joinBridgedGroup(d.desk) },
		want:  alerts{0, 0, 0},
	},
	{
		name: "the history after the desktop has joined again",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.desk.FromClient(joinRequest)
			d.joinBridgedGroup(d.desk)
		},
		want: alerts{0, 0, 0},
	},
	{
		name: "a delayed line after that history",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.desk.FromClient(joinRequest)
			d.joinBridgedGroup(d.desk)
			d.say(hello + serverDelay)
		},
		want: alerts{0, 1, 1},
	},
	{
		name: "a line after the group has taken a second join for a status",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.desk.FromClient(joinRequest)
			d.desk.join("member")
			d.say(hello + stampOfGateway)
		},
		want: alerts{0, 1, 1},
	},
	{
		name: "a delayed line after a status, long after an unanswered join",
		desk: "member", phone: "member",
		play: func(d *day) {
			d.desk.FromClient(joinRequest)
			time.Sleep(time.Hour)
			d.desk.join("member")
			d.say(hello + serverDelay)
		},
		want: alerts{0, 1, 1},
	},

	// A bot changes a placeholder with drafts, and then with its answer.
	{
		name: "a bot's placeholder and its answer",
		play: func(d *day) { d.askBot(juliet, d.desk, d.phone) },
		want: alerts{0, 2, 2},
	},
	{
		name: "the same for the desktop, while the phone gets no carbon copies",
		play: func(d *day) { d.askBot(d.desk.jid, d.desk) },
		want: alerts{2, 2, 2},
	},

	// An IRC gateway writes to single clients, and forbids copies.
	{
		name: "the gateway greets the desktop",
		play: func(d *day) { d.write(d.desk.jid, hello+noCopy, d.desk) },
		want: alerts{0, 0, 1},
	},
	{
		name: "the gateway greets the desktop, which then logs out",
		play: func(d *day) {
			d.write(d.desk.jid, hello+`<private xmlns="urn:xmpp:carbons:2"/>`, d.desk)
			d.desk.close()
		},
		want: alerts{0, 0, 1},
	},
	{
		name: "the gateway greets the desktop, and the server restarts",
		play: func(d *day) {
			d.write(d.desk.jid, hello+noCopy, d.desk)
			d.restart()
		},
		want: alerts{0, 0, 1},
	},
	{
		name: "the gateway sends a message to each client",
		play: func(d *day) {
			for _, c := range d.loggedIn() {
				d.write(c.jid, hello+noCopy, c)
			}
		},
		want: alerts{0, 1, 1},
	},
	{
		name: "the gateway writes to a session that has ended",
		play: func(d *day) { d.write(juliet+"/gone", hello+noCopy) },
		want: alerts{1, 1, 1},
	},
	{
		name: "the gateway writes to the app's older session",
		play: func(d *day) {
			d.restartApp()
			d.write(d.phone.jid, hello+noCopy, d.phone)
		},
		want: alerts{1, 1, 1},
	},
	{
		name: "the desktop loses a message, and the server stores it",
		play: func(d *day) { d.Offline(juliet, d.loseOnDesk()) },
		want: alerts{1, 1, 1},
	},
	{
		name: "the desktop loses a message, and the server passes it on",
		play: func(d *day) { d.phone.get(d.loseOnDesk()) },
		want: alerts{0, 1, 1},
	},
	{
		name: "the server passes it on to an app that is just restarting",
		play: func(d *day) {
			d.phone.isFrozen = true
			d.phone.get(d.loseOnDesk())
			d.restartApp()
		},
		want: alerts{1, 1, 1},
	},
}

// TestOrdinaryDay counts the alerts of a phone whose user also has a desktop.
// Too many are as wrong as too few.
func TestOrdinaryDay(t *testing.T) {
	for _, s := range ordinaryDay {
		t.Run(s.name, func(t *testing.T) {
			for _, server := range []dayServer{{}, {hasHook: true}, {hasRestarted: true}} {
				got := alerts{
					connected:  s.count(t, server, func(*dayClient) {}),
					hibernated: s.count(t, server, (*dayClient).hibernate),
					loggedOut:  s.count(t, server, (*dayClient).close),
				}
				require.Equal(t, s.want, got, "%+v", server)
			}
		})
	}
}

const (
	hello     = `<body>Hello</body>`
	noCopy    = `<no-copy xmlns="urn:xmpp:hints"/>`
	composing = `<composing xmlns="http://jabber.org/protocol/chatstates"/>`
	groupCall = hello + `<invite xmlns="urn:xmpp:call-invites:0">` +
		`<external uri="https://meet.example.net/a"/></invite>`
	omemo = `<encrypted xmlns="eu.siacs.conversations.axolotl"><payload>AAAA</payload></encrypted>`

	stampOfGateway = `<delay xmlns="urn:xmpp:delay" from="rooms.example.net" ` +
		`stamp="2000-01-01T00:00:00Z"/>`
)

var joinRequest = el(`<presence to="%s/Jul"><x xmlns="http://jabber.org/protocol/muc"/></presence>`,
	room)

// dayServer contains differences between servers that must change no alert.
type dayServer struct{ hasHook, hasRestarted bool }

// count plays s, and returns the number of alerts. The function prepare puts
// the phone into its state.
func (s *situation) count(t *testing.T, server dayServer, prepare func(*dayClient)) (n int) {
	var cfg push.Config
	if s.info != nil {
		cfg.Chats = chatsFunc(func(string) push.ChatInfo { return *s.info })
	} else if server.hasHook {
		cfg.Chats = chatsFunc(func(string) push.ChatInfo { return push.ChatInfo{} })
	}
	inWorld(t, cfg, func(w *world) {
		d := &day{world: w}
		d.desk = d.connect("desk")
		d.phone = d.connect("phone")
		d.phone.enable(s.options)
		d.desk.join(s.desk)
		d.phone.join(s.phone)
		prepare(d.phone)
		if server.hasRestarted {
			d.restart()
		}
		time.Sleep(5 * time.Minute)
		s.play(d)
		time.Sleep(5 * time.Minute)
		for _, sent := range w.service.Take() {
			require.NotEqual(w, push.ClassPlain, sent.Class, "a needless wake-up")
			n++
		}
	})
	return n
}

// day is a server that follows docs/hosts.md.
type day struct {
	*world
	desk, phone *dayClient
	messages    int
}

func (d *day) connect(resource string) *dayClient {
	c := &dayClient{Session: d.login(resource), jid: juliet + "/" + resource}
	c.FromClient(el(`<presence/>`))
	return c
}

// loggedIn returns the clients that have a session.
func (d *day) loggedIn() []*dayClient {
	if d.phone.isClosed {
		return []*dayClient{d.desk}
	}
	return []*dayClient{d.desk, d.phone}
}

func (d *day) newID() string {
	d.messages++
	return fmt.Sprint("m", d.messages)
}

// write handles a chat message to an address, and delivers it to some clients.
func (d *day) write(to, content string, clients ...*dayClient) pushhost.XML {
	const format = `<message type="chat" from="romeo@example.net/a" to="%s">%s</message>`
	return d.archive(el(format, to, content), clients...)
}

func (d *day) archive(m pushhost.XML, clients ...*dayClient) pushhost.XML {
	id := d.newID()
	m = pushhost.AddStanzaID(m, juliet, id)
	d.Message(juliet, id, m)
	for _, c := range clients {
		c.get(m)
	}
	return m
}

// say handles the copies of a room's message: one for each client in the room,
// and one for each further address.
func (d *day) say(content string, further ...string) {
	id := d.newID()
	report := func(to string) pushhost.XML {
		m := roomCopy(to, id, content)
		d.Message(juliet, "", m)
		return m
	}
	for _, c := range d.loggedIn() {
		if c.isInRoom {
			c.get(report(c.jid))
		}
	}
	for _, to := range further {
		report(to)
	}
	time.Sleep(10 * time.Second)
}

// roomCopy returns the copy of Romeo's message that the room sends to an
// address.
func roomCopy(to, id, content string) pushhost.XML {
	const format = `<message type="groupchat" from="%s/romeo" to="%s" id="%s">%s</message>`
	return pushhost.AddStanzaID(el(format, room, to, id, content), room, id)
}

func (d *day) threeLines() {
	for range 3 {
		d.say(hello)
	}
}

// joinBridgedGroup lets c join, and get a line of history and the subject.
func (d *day) joinBridgedGroup(c *dayClient) {
	const old = hello + `<delay xmlns="urn:xmpp:delay" stamp="1999-01-01T00:00:00Z"/>`
	c.join("member")
	for _, content := range []string{old, `<subject>Family</subject>`} {
		m := roomCopy(c.jid, d.newID(), content)
		d.Message(juliet, "", m)
		c.get(m)
	}
}

// askBot handles a bot's placeholder, two drafts and the answer. They are sent
// to an address, and delivered to some clients.
func (d *day) askBot(to string, clients ...*dayClient) {
	const (
		format  = `<message type="chat" from="bot@example.net/a" to="%s" id="%s">%s</message>`
		replace = hello + `<replace xmlns="urn:xmpp:message-correct:0" id="first"/>`
	)
	d.archive(el(format, to, "first", hello), clients...)
	for range 2 {
		time.Sleep(time.Minute)
		draft := el(format, to, d.newID(), replace+`<no-store xmlns="urn:xmpp:hints"/>`)
		d.Message(juliet, "", draft)
		for _, c := range clients {
			c.get(draft)
		}
	}
	time.Sleep(time.Minute)
	d.archive(el(format, to, "last", replace), clients...)
}

// loseOnDesk ends the desktop's session with a message in its queue, which must
// not be copied. It returns that message.
func (d *day) loseOnDesk() pushhost.XML {
	d.desk.hibernate()
	m := d.write(d.desk.jid, hello+noCopy, d.desk)
	time.Sleep(5 * time.Minute)
	d.desk.close()
	return withChild(m, serverDelay)
}

// restartApp lets the phone log in with another resource. d.phone stays the
// older session.
func (d *day) restartApp() {
	d.connect("phone2").enable("")
	d.phone.hibernate()
}

// restart continues the sessions, whose queues must be empty, in a new Host.
func (d *day) restart() {
	states := make(map[*dayClient][]byte)
	for _, c := range d.loggedIn() {
		states[c] = c.State()
	}
	require.NoError(d, d.Close(d.Context()))
	d.start()
	for _, c := range d.loggedIn() {
		c.Session = d.Open(pushhost.Client{JID: c.jid, State: states[c], Acked: c.received})
		if !c.isHibernated {
			c.Resumed(c.received)
		}
	}
}

// dayClient is a client that acknowledges each stanza while it can.
type dayClient struct {
	*pushhost.Session
	jid      string
	received uint32

	isInRoom, isFrozen, isHibernated, isClosed bool
}

func (c *dayClient) get(stanza pushhost.XML) {
	if c.isClosed {
		return
	}
	c.ToClient(stanza)
	if c.isHibernated {
		return
	}
	c.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))
	if !c.isFrozen {
		c.received++
		c.FromClient(ack(c.received))
	}
}

func (c *dayClient) enable(options string) {
	request := strings.Replace(string(enable("phone")), "/>", ">"+options+"</enable>", 1)
	c.get(c.FromClient(pushhost.XML(request)).AppendXML(nil))
}

// join does nothing if the affiliation is empty.
func (c *dayClient) join(affiliation string) {
	if affiliation == "" {
		return
	}
	c.isInRoom = true
	c.get(el(`<presence from="%s/Jul"><x xmlns="http://jabber.org/protocol/muc#user">`+
		`<item affiliation="%s"/><status code="110"/></x></presence>`, room, affiliation))
}

func (c *dayClient) leave() {
	c.isInRoom = false
	c.get(selfPresence(room+"/Jul", ` type="unavailable"`, ""))
}

func (c *dayClient) hibernate() {
	if !c.isClosed && !c.isHibernated {
		c.isHibernated = true
		c.Disconnected()
	}
}

func (c *dayClient) close() {
	c.isClosed = true
	c.Close()
}
