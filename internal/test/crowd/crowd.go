// Package crowd lets many sleeping phones get a message at once, and records
// when they ring. It must be used in the virtual time of package synctest.
package crowd

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/pushhost"
)

// These are the addresses of the server, the push service and the room.
const (
	Domain  = "example.com"
	Service = "push.example.net"
	Room    = "room@muc.example.com"
)

// User returns the account of a phone.
func User(phone int) string { return fmt.Sprintf("u%d@%s", phone, Domain) }

// Token returns a phone's name at the push service.
func Token(phone int) string { return fmt.Sprintf("phone_%d_", phone) }

// PhoneIn returns the phone whose Token occurs in data.
func PhoneIn(data []byte) (phone int, ok bool) {
	_, rest, _ := bytes.Cut(data, []byte("phone_"))
	number, _, _ := bytes.Cut(rest, []byte("_"))
	phone, err := strconv.Atoi(string(number))
	return phone, err == nil
}

// Enable returns the payload with which a phone enables XEP-0357.
func Enable(phone int) string {
	return fmt.Sprintf(`<enable xmlns="urn:xmpp:push:0" jid=%q node=%q/>`, Service, Token(phone))
}

// EnablePush2 returns the payload with which a phone enables Push 2.0.
func EnablePush2(phone int) string {
	return fmt.Sprintf(`<enable xmlns="urn:xmpp:push2:0"><service>%s</service><client>%s</client>
		<match profile="urn:xmpp:push2:match:important">
		<send xmlns="urn:xmpp:push2:send:notify-only:0"/></match></enable>`, Service, Token(phone))
}

// Phones are the sleeping phones of a server. Each has its own account, and is
// in the Room. Call Start before the other methods.
type Phones struct {
	host     *pushhost.Host
	sessions []*pushhost.Session
	messages int

	mu    sync.Mutex
	rings map[int][]time.Time
}

func xmlf(format string, args ...any) pushhost.XML { return fmt.Appendf(nil, format, args...) }

// Start lets n phones enable push, join the Room and fall asleep. It closes the
// Host at the end of the test.
func (p *Phones) Start(t testing.TB, h *pushhost.Host, n int, enable func(phone int) string) {
	p.host = h
	p.rings = make(map[int][]time.Time)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = h.Close(ctx) // the test may have closed it
		time.Sleep(time.Hour)
	})
	for phone := range n {
		jid := User(phone) + "/phone"
		s := h.Open(pushhost.Client{JID: jid})
		s.ToClient(xmlf(`<enabled xmlns="urn:xmpp:sm:3" resume="true"/>`))
		answer := s.FromClient(xmlf(`<iq xmlns="jabber:client" type="set" id="1">%s</iq>`,
			enable(phone)))
		require.Contains(t, string(answer.AppendXML(nil)), "result")
		s.ToClient(answer)
		s.ToClient(xmlf(`<presence from="%s/nick%dx" to=%q>
			<x xmlns="http://jabber.org/protocol/muc#user"><item role="participant"/>
			<status code="110"/></x></presence>`, Room, phone, jid))
		s.FromClient(xmlf(`<a xmlns="urn:xmpp:sm:3" h="2"/>`))
		s.Disconnected()
		p.sessions = append(p.sessions, s)
	}
	time.Sleep(10 * time.Minute)
}

// Write sends a message with the given XML to a phone, and returns the time.
func (p *Phones) Write(phone int, typ, from, content string) time.Time {
	p.messages++
	id := strconv.Itoa(p.messages)
	to := User(phone)
	archive := User(phone)
	archiveID := id
	if typ == "groupchat" {
		to += "/phone"
		archive = Room
		archiveID = ""
	}
	m := xmlf(`<message type=%q from=%q to=%q id=%q>%s`+
		`<stanza-id xmlns="urn:xmpp:sid:0" id=%[4]q by=%[6]q/></message>`,
		typ, from, to, id, content, archive)
	p.host.Message(User(phone), archiveID, m)
	p.sessions[phone].ToClient(m)
	return time.Now()
}

// Announce sends a message to the first n phones, and returns the time.
func (p *Phones) Announce(n int) time.Time {
	for phone := range n {
		p.Write(phone, "chat", "news@example.com/desk", "<body>Maintenance tonight</body>")
	}
	synctest.Wait()
	return time.Now()
}

// Say sends a line of the Room to the first n phones, and returns the time.
func (p *Phones) Say(n int, text string) time.Time {
	for phone := range n {
		p.Write(phone, "groupchat", Room+"/romeo", "<body>"+text+"</body>")
	}
	synctest.Wait()
	return time.Now()
}

// Stream sends private messages at the given rate, each to another phone from
// first to end-1. It returns the time of each.
func (p *Phones) Stream(first, end, perSecond int) []time.Time {
	const step = 10 * time.Millisecond
	var sent []time.Time
	for began := time.Now(); first+len(sent) < end; {
		if len(sent) > int(time.Since(began)*time.Duration(perSecond)/time.Second) {
			time.Sleep(step)
			continue
		}
		phone := first + len(sent)
		sent = append(sent, p.Write(phone, "chat", "friend-of-"+User(phone), "<body>Hi</body>"))
	}
	return sent
}

// Ring records that a phone rings at the given time.
func (p *Phones) Ring(phone int, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rings[phone] = append(p.rings[phone], at)
}

// Never is the result of Wait for a phone that has not rung.
const Never = 24 * time.Hour

// Wait returns how long after the given time a phone has rung, or Never.
func (p *Phones) Wait(phone int, since time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, at := range p.rings[phone] {
		if !at.Before(since) {
			return at.Sub(since)
		}
	}
	return Never
}

// A Tally describes the rings after one message to many phones.
type Tally struct {
	Last          time.Duration // until the last phone has rung for the first time
	Silent, Twice int           // phones
}

// Tally describes the first n phones, which got a message at the given time.
func (p *Phones) Tally(n int, since time.Time) (t Tally) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for phone := range n {
		rings := p.rings[phone]
		if len(rings) == 0 {
			t.Silent++
			continue
		}
		t.Last = max(t.Last, rings[0].Sub(since))
		if len(rings) > 1 {
			t.Twice++
		}
	}
	return t
}
