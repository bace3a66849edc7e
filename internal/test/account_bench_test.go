package test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	. "github.com/xmpp-push/push"
	random "github.com/xmpp-push/push/internal/test/prosody"
	"github.com/xmpp-push/push/trace"
	"github.com/xmpp-push/push/wishes"
)

// benchAccount returns an account with three registrations. The first one has a
// connected session.
func benchAccount(b *testing.B) *Account {
	a := NewAccount(juliet, nil, registered("n1", "n2", "n3"))
	var d Decision
	a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: newYear}, &d)
	a.Handle(PushEnable{Session: phoneSession, Key: Key{Service: "push.example.net", Node: "n1"}},
		Facts{Now: newYear}, &d)
	if len(d.Changes) != 1 {
		b.Fatal("PushEnable did not enable the registration")
	}
	return a
}

// BenchmarkWho measures a Decision about an archived message. With ids=new,
// each message has a new ID, and notifications are sent and answered after
// every hundred messages. With ids=new/answers=none, the push service never
// answers, so all notifications wait. With ids=seen, the devices were already
// notified of the message. With event=queued, each message is queued for a
// hibernated session instead.
func BenchmarkWho(b *testing.B) {
	ids := make([]string, 1<<16) // an ID is forgotten before it is used again
	for i := range ids {
		ids[i] = fmt.Sprintf("%016x", rand.Uint64())
	}
	st := Stanza{From: "romeo@example.net/orchard", To: juliet, Class: ClassImportant}

	b.Run("registrations=0", func(b *testing.B) {
		a := NewAccount(juliet, nil, nil)
		var d Decision
		var ev Event = ArchiveAdded{Account: juliet, Stanza: st}
		b.ReportAllocs()
		for b.Loop() {
			a.Handle(ev, Facts{Now: newYear}, &d)
		}
		if d.Reason != ReasonNoRegistration {
			b.Fatal(d.Reason)
		}
	})
	for _, answers := range []bool{true, false} {
		b.Run(fmt.Sprintf("registrations=3/ids=new/answers=%v", answers), func(b *testing.B) {
			a := benchAccount(b)
			var d Decision
			var e Effects
			var keys []Key
			evs := make([]Event, len(ids))
			for i, id := range ids {
				st.ID = id
				evs[i] = ArchiveAdded{Account: juliet, Stanza: st}
			}
			i := 0
			notified := 0
			one := func() {
				i++
				a.Handle(evs[i%len(evs)], Facts{Now: newYear, Number: uint64(i)}, &d)
				for j := range d.Verdicts {
					if d.Verdicts[j].Notify {
						notified++
					}
				}
				if answers && i%100 == 0 {
					keys = a.Due(newYear, keys[:0], &e)
					for _, k := range keys {
						a.Begin(k, newYear, &e)
						a.End(k, Reply{}, newYear, &e)
					}
				}
			}
			for range 1 << 12 {
				one()
			}
			i, notified = 0, 0
			b.ReportAllocs()
			for b.Loop() {
				one()
			}
			if notified != 2*i {
				b.Fatalf("%d notifications for %d stanzas, want 2 for each", notified, i)
			}
		})
	}
	b.Run("registrations=3/event=queued", func(b *testing.B) {
		a := benchAccount(b)
		var d Decision
		a.Handle(HibernationStart{Session: phoneSession}, Facts{Now: newYear}, &d)
		evs := make([]Event, len(ids))
		for i, id := range ids {
			st.ID = id
			evs[i] = StanzaQueued{Session: phoneSession, Stanza: st}
		}
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			a.Handle(evs[i%len(evs)], Facts{Now: newYear, Number: uint64(i)}, &d)
		}
		if !d.Notifies() {
			b.Fatal(d.Verdicts)
		}
	})
	b.Run("registrations=3/ids=seen", func(b *testing.B) {
		a := benchAccount(b)
		var d Decision
		st.ID = "m1"
		var ev Event = ArchiveAdded{Account: juliet, Stanza: st}
		a.Handle(ev, Facts{Now: newYear}, &d)
		b.ReportAllocs()
		for b.Loop() {
			a.Handle(ev, Facts{Now: newYear}, &d)
		}
		if d.Notifies() || d.Verdicts[0].Reason != ReasonLive ||
			d.Verdicts[2].Reason != ReasonSeen {
			b.Fatal(d.Verdicts)
		}
	})
}

// BenchmarkWhoWishes measures a Decision about a room's message for three
// registrations. With wishes=filters, their clients have muted ten contacts,
// and have settings for twenty rooms. For this room, they only want mentions.
// With chat=true, the host has also passed the user's nickname and settings.
func BenchmarkWhoWishes(b *testing.B) {
	const room = "verona@rooms.example.net"
	w := &wishes.Wishes{Groupchat: true}
	for i := range 10 {
		w.Muted = append(w.Muted, fmt.Sprintf("contact%d@example.net", i))
	}
	for i := range 19 {
		w.Rooms = append(w.Rooms, wishes.Room{
			Room: fmt.Sprintf("room%02d@rooms.example.net", i), Allow: wishes.RoomAlways,
		})
	}
	w.Rooms = append(w.Rooms, wishes.Room{Room: room, Allow: wishes.RoomMentioned, Nick: "juliet"})
	st := Stanza{
		ID: "m1", From: room + "/romeo", To: juliet, Type: MessageGroupchat, Content: ContentText,
		Class: ClassImportant,
		Body:  "But soft, what light through yonder window breaks? It is the east, and somebody is the sun.",
	}
	info := &ChatInfo{
		Nick: "juliet", Public: FactYes,
		Settings: []wishes.ChatSetting{{Notify: wishes.NotifyOnMention}},
	}
	for _, c := range []struct {
		name   string
		wishes *wishes.Wishes
		info   *ChatInfo
		want   Reason
	}{
		{"wishes=none/chat=false", nil, nil, ReasonSeen},
		{"wishes=filters/chat=false", w, nil, ReasonNotMentioned},
		{"wishes=none/chat=true", nil, info, ReasonNotMentioned},
		{"wishes=filters/chat=true", w, info, ReasonNotMentioned},
	} {
		b.Run("registrations=3/"+c.name, func(b *testing.B) {
			rs := registered("n1", "n2", "n3")
			for i := range rs {
				rs[i].Wishes = c.wishes
			}
			a := NewAccount(juliet, nil, rs)
			var d Decision
			st := st
			st.Info = c.info
			var ev Event = Groupchat{Account: juliet, Stanza: st}
			a.Handle(ev, Facts{Now: newYear}, &d)
			b.ReportAllocs()
			for b.Loop() {
				a.Handle(ev, Facts{Now: newYear}, &d)
			}
			if d.Notifies() || d.Verdicts[2].Reason != c.want {
				b.Fatal(d.Verdicts)
			}
		})
	}
}

const message500 = `<message from="romeo@montague.example/orchard" to="juliet@capulet.example" type="chat" id="ef5a5a3c-4b5e-4c1b" xml:lang="en">` +
	`<body>BODY</body><origin-id xmlns="urn:xmpp:sid:0" id="ef5a5a3c-4b5e-4c1b"/><request xmlns="urn:xmpp:receipts"/>` +
	`<markable xmlns="urn:xmpp:chat-markers:0"/><active xmlns="http://jabber.org/protocol/chatstates"/></message>`

// BenchmarkParseStanza parses a chat message of 500 bytes.
func BenchmarkParseStanza(b *testing.B) {
	data := []byte(strings.Replace(message500, "BODY",
		strings.Repeat("But soft, what light ", 30)[:500-len(message500)+len("BODY")], 1))
	if len(data) != 500 {
		b.Fatal(len(data))
	}
	b.ReportAllocs()
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		st, err := ParseStanza("m1", data)
		if err != nil || st.Class != ClassImportant || st.To != "juliet@capulet.example" {
			b.Fatal(st, err)
		}
	}
}

// BenchmarkWhoAndWhen measures a random trace of many accounts. Each event is
// decided, all notifications are sent and accepted at once, and each Decision
// is explained as by pushreplay. The trace is parsed before. ns/event is the
// time for one of its 200,000 events.
func BenchmarkWhoAndWhen(b *testing.B) {
	const events, accounts = 200_000, 2000
	var data bytes.Buffer
	if err := random.Generate(&data, 1,
		random.Options{Events: events, Accounts: accounts}); err != nil {
		b.Fatal(err)
	}
	var recs []*trace.Record
	for r := trace.NewReader(&data); ; {
		rec, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			b.Fatal(err)
		}
		if rec.Event != nil {
			recs = append(recs, rec)
		}
	}
	b.Run(fmt.Sprintf("accounts=%d/events=%d", accounts, events), func(b *testing.B) {
		decisions, publishes := 0, 0
		b.ReportAllocs()
		for b.Loop() {
			r := trace.NewReplay(func(l *trace.Line) {
				switch l.Kind {
				case "decision":
					decisions++
				case "publish":
					publishes++
				}
			})
			for _, rec := range recs {
				if err := r.Step(rec); err != nil {
					b.Fatal(err)
				}
			}
		}
		if decisions < b.N*events/2 || publishes < b.N*events/20 {
			b.Fatal(decisions, publishes)
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(recs)), "ns/event")
	})
	// This measures the accounts without package trace. The difference is the
	// time that the replay itself takes.
	b.Run("accounts-alone", func(b *testing.B) {
		decisions, publishes := 0, 0
		var d Decision
		var due []Key
		b.ReportAllocs()
		for b.Loop() {
			all := make(map[string]*Account, accounts)
			for i, rec := range recs {
				name, now := rec.Event.Subject().Account, rec.Time()
				a := all[name]
				if a == nil {
					a = OpenAccount(name, nil)
					all[name] = a
				}
				a.Handle(rec.Event, Facts{Now: now, Number: uint64(i + 1)}, &d)
				decisions++
				due = a.Due(now, due[:0], nil)
				for _, k := range due {
					if _, ok := a.Begin(k, now, nil); ok {
						publishes++
						a.End(k, Reply{}, now, nil)
					}
				}
			}
		}
		if decisions < b.N*events/2 || publishes < b.N*events/20 {
			b.Fatal(decisions, publishes)
		}
		b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(recs)), "ns/event")
	})
}

// BenchmarkPrune prunes an account that remembers two messages from each of
// 1,024 chats. The host has vetoed the second one.
func BenchmarkPrune(b *testing.B) {
	a := NewAccount(juliet, nil, registered("n1"))
	var d Decision
	veto := ""
	f := Facts{Now: newYear, Veto: func(*Registration, Stanza) string { return veto }}
	for _, veto = range []string{"", "muted"} {
		for i := range 1024 {
			st := Stanza{
				ID: fmt.Sprint("m", i, veto), From: fmt.Sprint("u", i, "@example.net"), To: juliet,
				Kind: KindMessage, Type: MessageChat, Class: ClassImportant,
			}
			a.Handle(Offline{Account: juliet, Stanza: st}, f, &d)
		}
	}
	for b.Loop() {
		a.Prune(newYear)
	}
	a.Handle(Displayed{Account: juliet, Chat: "u0@example.net", UpTo: "m0muted"}, f, &d)
	if d.Reason != ReasonNone {
		b.Fatal(d.Reason)
	}
}
