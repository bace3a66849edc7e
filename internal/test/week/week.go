// Package week plays the traffic with which tests let accounts age. It is a
// model, and was not recorded on a real server. docs/figures.md describes it.
package week

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

const day = 24 * time.Hour

// A Person is an account with a phone, and perhaps a laptop.
type Person struct {
	host *pushhost.Host
	rand *rand.Rand
	jid  string

	service   string
	hasLaptop bool
	perDay    float64 // messages
	rooms     int     // so many of the eight chats are rooms
	logsOut   bool    // the phone leaves no session behind
	awayFrom  int     // the first of four hours in which the phone is out of reach

	phone, laptop app
	received      int
	woken         chan struct{}
	// owed has a bit for each chat for which the phone has yet to ring.
	owed atomic.Uint32
}

// An app is a client with stream management.
type app struct {
	session   *pushhost.Session // nil if the app is logged out
	jid       string
	connected bool
	acked     uint32
	queue     []pushhost.Element
}

// Name returns an account's JID. All of them have the same length.
func Name(i int) string { return fmt.Sprintf("u%07d@example.com", i) }

func xmlf(format string, args ...any) pushhost.XML { return fmt.Appendf(nil, format, args...) }

// NewPerson returns person number i, whose habits depend only on that number.
func NewPerson(host *pushhost.Host, i int) *Person {
	p := &Person{host: host, jid: Name(i), woken: make(chan struct{}, 1)}
	p.rand = rand.New(rand.NewPCG(2, uint64(i)))
	p.perDay = min(40*math.Exp(p.rand.NormFloat64()), 600)
	p.logsOut = p.rand.IntN(10) == 0
	p.awayFrom = p.rand.IntN(24)
	p.service = "push.example.net"
	if p.rand.IntN(4) == 0 {
		p.service = "eu.prod.push.monal-im.org" // only a name, which selects its traits
	}
	if i%50 == 0 {
		p.perDay = 1500
		p.rooms = 7
		p.logsOut = false
	}
	p.hasLaptop = i%3 == 0
	return p
}

// Live plays the person's days until ctx ends.
func (p *Person) Live(ctx context.Context) {
	if p.hasLaptop {
		p.laptop = p.logIn("laptop")
	}
	began := time.Now()
	phone := time.NewTimer(time.Millisecond)
	message := time.NewTimer(time.Minute + p.pause())
	chat := 0
	left := 1 // messages in the current burst
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.woken:
			if hour := int(time.Since(began).Hours()); (hour+24-p.awayFrom)%24 < 4 {
				phone.Reset(day) // then the user opens the app
			} else {
				phone.Reset(2500 * time.Millisecond)
			}
		case <-phone.C:
			if p.phone.connected {
				p.disconnect()
			} else {
				p.connect()
				phone.Reset(30 * time.Second)
			}
		case <-message.C:
			if left > 0 {
				left--
				p.receive(chat)
				message.Reset(time.Duration(1 + p.rand.Int64N(int64(30*time.Second))))
				continue
			}
			if p.laptop.connected && p.rand.IntN(2) == 0 {
				p.readOnLaptop(chat)
			}
			chat = p.rand.IntN(8)
			left = 1 + p.rand.IntN(5)
			message.Reset(p.pause())
		}
	}
}

// pause returns the time between two bursts. On average, a burst has three
// messages and takes 45 seconds.
func (p *Person) pause() time.Duration {
	mean := 3*float64(day)/p.perDay - float64(45*time.Second)
	return time.Duration(p.rand.ExpFloat64() * mean)
}

func chatName(chat int) string { return fmt.Sprintf("c%d@example.net", chat) }

func (p *Person) logIn(resource string) app {
	a := app{jid: p.jid + "/" + resource, connected: true}
	a.session = p.host.Open(pushhost.Client{JID: a.jid})
	a.session.ToClient(xmlf(`<enabled xmlns="urn:xmpp:sm:3" resume="true"/>`))
	for room := range p.rooms {
		a.deliver(xmlf(`<presence from="%s/me" to=%q>`+
			`<x xmlns="http://jabber.org/protocol/muc#user">`+
			`<item affiliation="member" role="participant"/><status code="110"/></x></presence>`,
			chatName(room), a.jid))
	}
	return a
}

func (p *Person) connect() {
	p.owed.Store(0)
	if a := &p.phone; a.session != nil {
		a.session.Resumed(a.acked)
		a.connected = true
		a.acknowledge()
		return
	}
	p.phone = p.logIn("phone")
	answer := p.phone.session.FromClient(xmlf(`<iq type="set" id="1">`+
		`<enable xmlns="urn:xmpp:push:0" jid=%q node="phone"/></iq>`, p.service))
	p.phone.deliver(answer.AppendXML(nil))
}

func (p *Person) disconnect() {
	if p.logsOut {
		p.phone.session.Close()
		p.phone = app{}
		return
	}
	p.phone.connected = false
	p.phone.session.Disconnected()
}

// apps returns the person's apps that have a session.
func (p *Person) apps() (list []*app) {
	for _, a := range []*app{&p.phone, &p.laptop} {
		if a.session != nil {
			list = append(list, a)
		}
	}
	return list
}

func (p *Person) receive(chat int) {
	const format = `<message from="%s/x" to=%q type=%q id="m%d"><body>Hi</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" id="a%[4]d" by=%q/></message>`
	p.received++
	if !p.phone.connected {
		p.owed.Or(1 << chat)
	}
	from := chatName(chat)
	if chat < p.rooms {
		for _, a := range p.apps() {
			m := xmlf(format, from, a.jid, "groupchat", p.received, from)
			p.host.Message(p.jid, "", m)
			a.deliver(m)
		}
		return
	}
	m := xmlf(format, from, p.jid, "chat", p.received, p.jid)
	p.host.Message(p.jid, fmt.Sprint("a", p.received), m)
	for _, a := range p.apps() {
		a.deliver(m)
	}
	if len(p.apps()) == 0 {
		p.host.Offline(p.jid, m)
	}
}

func (p *Person) readOnLaptop(chat int) {
	p.host.Raise(push.Displayed{
		Account: p.jid, Session: p.laptop.session.ID().ID,
		Chat: chatName(chat), UpTo: fmt.Sprint("a", p.received),
	})
	p.owed.And(^uint32(1 << chat))
}

// Ring is called for each publish.
func (p *Person) Ring() {
	p.owed.Store(0)
	select {
	case p.woken <- struct{}{}:
	default:
	}
}

// IsOwedRing reports whether the phone has yet to ring for a message.
func (p *Person) IsOwedRing() bool { return p.owed.Load() != 0 }

// HasQueue reports whether the phone has unacknowledged messages.
func (p *Person) HasQueue() bool { return len(p.phone.queue) > 0 }

// Clients returns what a server stores to restore the person's sessions.
func (p *Person) Clients() (list []pushhost.Client) {
	for _, a := range p.apps() {
		c := pushhost.Client{JID: a.jid, State: a.session.State(), Acked: a.acked, Queue: a.queue}
		list = append(list, c)
	}
	return list
}

func (a *app) deliver(stanza pushhost.XML) {
	a.session.ToClient(stanza)
	a.queue = append(a.queue, stanza)
	if a.connected {
		a.acknowledge()
	}
}

func (a *app) acknowledge() {
	a.acked += uint32(len(a.queue))
	a.queue = nil
	a.session.FromClient(xmlf(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, a.acked))
}
