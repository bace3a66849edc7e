package rules

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests that Tybalt cannot keep Romeo from alerting Juliet.

// These are parts of stanzas. Romeo uses "x" for each ID that he can choose,
// and Tybalt knows that.
const (
	withText     = `<body>hi</body><origin-id xmlns="urn:xmpp:sid:0" id="x"/>`
	withProposal = `<propose xmlns="urn:xmpp:jingle-message:0" id="x"/>`
	withCall     = `<invite xmlns="urn:xmpp:call-invites:0"/>`
	withRoom     = `<x xmlns="jabber:x:conference" jid="ROOM"/>`
	withInviter  = `<x xmlns="http://jabber.org/protocol/muc#user"><invite from="%s"/></x>`
	withOccupant = `<occupant-id xmlns="urn:xmpp:occupant-id:0" id="%s"/>`
)

// These are the ways in which NAME can reach Juliet. They contain what servers
// and rooms add, and the sender cannot forge.
const (
	directly  = `<message from="NAME@example.net/a" to="USER" type="chat" id="x">PARTS</message>`
	asOwnRoom = `<message from="NAME@example.net" to="USER" type="groupchat" id="x">PARTS</message>`
	publicly  = `<message from="ROOM/NAME" to="USER" type="groupchat" id="x">PARTS` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="ROOM" id="STANZA"/>OCCUPANT</message>`
	privately = `<message from="ROOM/NAME" to="USER" type="chat" id="x">PARTS` +
		`<x xmlns="http://jabber.org/protocol/muc#user"/>OCCUPANT</message>`
	asRequest    = `<presence from="NAME@example.net" to="USER" type="subscribe" id="x"/>`
	asInvitation = `<message from="ROOM" to="USER" id="x">` +
		`<x xmlns="http://jabber.org/protocol/muc#user"><invite from="NAME@example.net"/></x>` +
		`</message>`
)

var (
	senderWays = []string{directly, directly, publicly, publicly, privately, asRequest, asInvitation}
	senderNews = []string{withText, withText, withProposal, withCall, withRoom}
	// senderUndos refer to the message or the call TARGET.
	senderUndos = []string{
		`<retract xmlns="urn:xmpp:message-retract:1" id="TARGET"/>`,
		`<retract xmlns="urn:xmpp:message-retract:1" id="TARGET">` +
			`<moderated xmlns="urn:xmpp:message-moderate:1"/></retract>`,
		`<retract xmlns="urn:xmpp:jingle-message:0" id="TARGET"/>`,
		`<accept xmlns="urn:xmpp:jingle-message:0" id="TARGET"/>`,
		`<retract xmlns="urn:xmpp:call-invites:0" id="TARGET"/>`,
		`<replace xmlns="urn:xmpp:message-correct:0" id="TARGET"/><body>ho</body>`,
		`<reactions xmlns="urn:xmpp:reactions:0" id="TARGET"/>`,
		`<displayed xmlns="urn:xmpp:chat-markers:0" id="TARGET"/>`,
		`<composing xmlns="http://jabber.org/protocol/chatstates"/>`,
	}
	// senderMasks claim that somebody else has sent a message.
	senderMasks = []string{
		"", "", "",
		fmt.Sprintf(withOccupant, "ROOM/romeo"),
		fmt.Sprintf(withOccupant, "of-romeo"),
		fmt.Sprintf(withInviter, "romeo@example.net"),
		fmt.Sprintf(withInviter, "ROOM") + fmt.Sprintf(withOccupant, "own"),
		`<mix xmlns="urn:xmpp:mix:core:1"><jid>USER</jid></mix>`,
		`<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
			`<message xmlns="jabber:client" from="USER/laptop" to="romeo@example.net">` +
			`<body>hi</body></message></forwarded></sent>`,
	}
	phoneWishes = []*wishes.Wishes{
		nil,
		{Jingle: true, Encryption: new(wishes.Encryption)},
		{Push2: &wishes.Push2{Matches: []wishes.Match{
			{Profile: wishes.MatchAll, Send: new(wishes.WebPush)},
		}}},
	}
)

const (
	feudUser = "juliet@example.com"
	feudRoom = "verona@rooms.example.net"
)

// feud is one random story of TestSendersCannotSilenceOthers.
type feud struct {
	t       *testing.T
	rand    *rand.Rand
	account inside.Account
	now     time.Time
	log     []string

	phone       push.SessionID
	state       string // of the phone's session
	occupantIDs bool   // the room supports XEP-0421
	unacked     []push.Stanza
	downUntil   time.Time // the push service refuses publishes until then
	accepted    []push.Notification
}

func oneOf[T any](f *feud, list ...T) T { return list[f.rand.IntN(len(list))] }

func newFeud(t *testing.T, seed uint64) *feud {
	f := &feud{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0)}
	f.phone = push.SessionID{Account: feudUser, ID: "phone"}
	f.state = oneOf(f, "closed", "hibernated", "frozen")
	f.occupantIDs = oneOf(f, true, false)
	f.downUntil = f.now.Add(oneOf(f, 0, 10*time.Second))
	// With the small memory, a short flood displaces everything.
	policy := oneOf(f, push.Policy{}, push.Policy{Remember: 4, WakeForAll: true})
	f.account = inside.NewAccount(feudUser, &policy, nil)
	f.handle(push.SessionOpen{Session: push.SessionID{Account: feudUser, ID: "laptop"}})
	f.handle(push.SessionOpen{Session: f.phone})
	f.handle(push.PushEnable{
		Session: f.phone,
		Service: "push.example.net", Node: "n1",
		Wishes: oneOf(f, phoneWishes...),
	})
	switch f.state {
	case "closed":
		f.handle(push.SessionClose{Session: f.phone})
	case "hibernated":
		f.handle(push.HibernationStart{Session: f.phone})
	}
	return f
}

func (f *feud) handle(ev push.Event) { f.account.Handle(ev, push.Facts{Now: f.now}, nil) }

// wait lets time pass, and answers the publishes.
func (f *feud) wait(seconds int) {
	for range seconds {
		for ev, _ := f.account.Overdue(f.now); ev != nil; ev, _ = f.account.Overdue(f.now) {
			f.handle(ev)
		}
		for _, k := range f.account.Due(f.now, nil, nil) {
			n, ok := f.account.Begin(k, f.now, nil)
			require.True(f.t, ok)
			var reply push.Reply
			if f.now.Before(f.downUntil) {
				reply = push.Reply{Type: "wait", Condition: "resource-constraint"}
			} else {
				f.accepted = append(f.accepted, n)
			}
			f.account.End(k, reply, f.now, nil)
		}
		f.now = f.now.Add(time.Second)
	}
}

// send raises the events for a stanza, and returns the stanza.
func (f *feud) send(id, name, way, parts string) push.Stanza {
	info := &push.ChatInfo{Nick: "jule"}
	occupant := ""
	if f.occupantIDs {
		info.OccupantID = "own"
		occupant = fmt.Sprintf(withOccupant, "of-"+name)
	}
	text := strings.Replace(way, "PARTS", parts, 1)
	for _, r := range [][2]string{
		{"NAME", name}, {"USER", feudUser}, {"ROOM", feudRoom}, {"STANZA", id},
		{"OCCUPANT", occupant}, {"TARGET", oneOf(f, "x", "x", "news")},
	} {
		text = strings.ReplaceAll(text, r[0], r[1])
	}
	f.log = append(f.log, f.now.Format(time.TimeOnly)+" "+text)
	st, err := push.ParseStanza(id, []byte(text))
	require.NoError(f.t, err)
	if st.Chat(feudUser) == feudRoom {
		st.Info = info
	}
	f.handle(push.ArchiveAdded{Account: feudUser, Stanza: st})
	// Some servers do not queue every message.
	if f.state == "hibernated" && oneOf(f, true, true, false) {
		f.handle(push.StanzaQueued{Session: f.phone, Stanza: st})
	}
	f.unacked = append(f.unacked, st)
	return st
}

// disturb lets Tybalt send some stanzas. In the room, he has the given nick.
func (f *feud) disturb(nick string) {
	way := oneOf(f, append(senderWays, asOwnRoom)...)
	name := "tybalt"
	if way == publicly || way == privately {
		name = nick
	}
	for range f.rand.IntN(4) {
		parts := oneOf(f, oneOf(f, senderNews, senderUndos)...) + oneOf(f, senderMasks...)
		for range oneOf(f, 1, 1, 1, 10) {
			f.send(fmt.Sprint("t", len(f.log)), name, way, parts)
		}
		f.wait(oneOf(f, 0, 0, 1))
	}
}

// TestSendersCannotSilenceOthers checks that Romeo's message alerts, and that
// his call rings, whatever Tybalt sends before and after it. A client that
// receives content must receive Romeo's.
func TestSendersCannotSilenceOthers(t *testing.T) {
	testenv.Slow(t)
	seeds := uint64(2000)
	if testenv.Full {
		seeds = 30_000
	}
	for seed := range seeds {
		f := newFeud(t, seed)
		nick := oneOf(f, "tybalt", "juliet", feudUser)
		f.disturb(nick)
		f.accepted = nil
		news := f.send("news", "romeo", oneOf(f, senderWays...), oneOf(f, senderNews...))
		f.disturb(nick)
		f.disturb(nick)
		if f.state == "frozen" {
			f.handle(push.AckDelayed{Session: f.phone, Stanzas: f.unacked})
		}
		f.wait(45)
		isNews := func(c push.Carried) bool {
			return c.Stanza.From == news.From && c.Stanza.Class == news.Class
		}
		alerts := func(n push.Notification) bool {
			return n.Class >= news.Class &&
				(n.Wishes == nil || slices.ContainsFunc(n.Carried, isNews))
		}
		if !slices.ContainsFunc(f.accepted, alerts) {
			t.Fatalf("seed %d: Romeo does not alert a %s session:\n%s",
				seed, f.state, strings.Join(slices.Compact(f.log), "\n"))
		}
	}
}
