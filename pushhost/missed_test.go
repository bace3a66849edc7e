package pushhost_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the messages that a session never gets, or fetches later.

// The phone catches up with the archive before it sends presence.
func TestArchiveResultCountsWhenAcknowledged(t *testing.T) {
	type ending func(*world, *pushhost.Session)
	for name, c := range map[string]struct {
		end   ending
		rings bool
	}{
		"acknowledged":       {func(_ *world, s *pushhost.Session) { s.FromClient(ack(1)) }, false},
		"connection is lost": {func(_ *world, s *pushhost.Session) { s.Disconnected() }, true},
		"session ends":       {func(_ *world, s *pushhost.Session) { s.Close() }, true},
		"session moves":      {func(_ *world, s *pushhost.Session) { s.Move() }, true},
		"time passes":        {func(*world, *pushhost.Session) {}, true},
		"server stops": {func(w *world, s *pushhost.Session) {
			s.State()
			require.NoError(w, w.Close(w.Context()))
		}, true},
	} {
		for kind, wrap := range map[string]func(pushhost.XML) pushhost.Element{
			"text":   func(m pushhost.XML) pushhost.Element { return m },
			"parsed": func(m pushhost.XML) pushhost.Element { return parsed{tokens: tokens(m)} },
		} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				inWorld(t, push.Config{}, func(w *world) {
					s := w.phone("phone")
					m := w.chat("1")
					time.Sleep(29 * time.Second)
					s.ToClient(wrap(result("", "1", m)))
					w.want()
					c.end(w, s)
					time.Sleep(time.Hour)
					w.want(map[bool][]string{true: {"phone"}}[c.rings]...)
				})
			})
		}
	}
}

func TestResultOfAnotherArchive(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(result("tybalt@example.net", "1", w.chat("1")))
		s.FromClient(ack(1))
		time.Sleep(time.Minute)
		w.want("phone")

		join(s, "juliet")
		fetched, inHistory := archivedInRoom("2", "Hi"), archivedInRoom("3", "Ho")
		w.Message(juliet, "", fetched)
		w.Message(juliet, "", inHistory)
		s.ToClient(result(room, "2", fetched))
		delay := `<delay xmlns="urn:xmpp:delay" from="` + room + `" stamp="2000-01-01T00:00:00Z"/>`
		s.ToClient(el("%s", strings.Replace(string(inHistory), "<body>", delay+"<body>", 1)))
		s.FromClient(ack(4))
		w.Message(juliet, "", archivedInRoom("4", "Ha"))
		s.ToClient(result("padua@rooms.example.net", "4", fetched))
		s.FromClient(ack(5))
		s.Close()
		w.want("phone")
		require.Equal(w, []string{"1", room + "#4"}, w.notified)
	})
}

// The notification of a missed message waits, because the user does not want to
// be disturbed. Then the phone gets the message and acknowledges it.
func TestMissedMessageArrivesLate(t *testing.T) {
	for name, send := range map[string]func(*world, *pushhost.Session, pushhost.XML){
		"copy": func(_ *world, s *pushhost.Session, m pushhost.XML) { s.ToClient(m) },
		"result": func(_ *world, s *pushhost.Session, m pushhost.XML) {
			s.ToClient(result("", "1", m))
		},
	} {
		for _, stored := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " stored=", stored), func(t *testing.T) {
				cfg := push.Config{Policy: push.Policy{DoNotDisturbAllDevices: true}}
				inWorld(t, cfg, func(w *world) {
					s, laptop := w.phone("phone"), w.login("laptop")
					laptop.FromClient(el(`<presence><show>dnd</show></presence>`))
					m := w.chat("1")
					if stored {
						w.Offline(juliet, m)
					}
					time.Sleep(time.Hour)
					send(w, s, m)
					s.FromClient(ack(1))
					laptop.Close()
					w.want()
					require.Equal(w, []string{"1"}, w.notified)
				})
			})
		}
	}
}

// The server holds a room's message back for the inactive phone. Much later it
// becomes unnecessary to notify of it.
func TestHeldMessageBecomesObsolete(t *testing.T) {
	for name, play := range map[string]func(*world, *pushhost.Session){
		"marker": func(_ *world, laptop *pushhost.Session) {
			laptop.FromClient(el(`<message type="groupchat" to="%s">`+
				`<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/></message>`, room))
		},
		"event": func(w *world, _ *pushhost.Session) {
			_, err := w.Handle(w.Context(), push.Displayed{Account: juliet, Chat: room})
			require.NoError(w, err)
		},
		"answer": func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "", el(`<message type="groupchat" from="%s/laptop" to="%s">`+
				`<body>Ho</body></message>`, juliet, room))
		},
		"private marker": func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "", el(`<message type="chat" from="%s/juliet" to="%s/phone">`+
				`<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>`+
				`<x xmlns="http://jabber.org/protocol/muc#user"/></message>`, room, juliet))
		},
		"moderation": func(w *world, _ *pushhost.Session) {
			w.Message(juliet, "", el(`<message type="groupchat" from="%s">`+
				`<retract xmlns="urn:xmpp:message-retract:1" id="1">`+
				`<moderated xmlns="urn:xmpp:message-moderate:1"/></retract></message>`, room))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				phone, laptop := w.phone("phone"), w.login("laptop")
				join(phone, "juliet")
				w.Message(juliet, "", archivedInRoom("1", "Hi"))
				time.Sleep(5 * time.Hour)
				play(w, laptop)
				time.Sleep(5 * time.Hour)
				phone.Close()
				w.want()
			})
		})
	}
}

// Without stream management, chat states do not displace a message.
func TestUnimportantEntriesGoFirst(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone"})
		s.FromClient(enable("phone"))
		w.chat("1", s)
		for range 1030 {
			s.ToClient(el(`<message type="chat" from="nurse@example.net/a">` +
				`<composing xmlns="http://jabber.org/protocol/chatstates"/></message>`))
		}
		w.want()
		require.Equal(w, 1024, w.Sizes()["entries"])
		s.Close()
		w.want("phone")
	})
}

// The account enables push for the first time after it has received a message.
func TestFirstEnableAfterAMessage(t *testing.T) {
	inWorld(t, push.Config{Store: double.NewStore(nil)}, func(w *world) {
		s := w.login("phone")
		join(s, "juliet")
		m := said("romeo", "1", "Hi")
		w.Message(juliet, "", m)
		s.ToClient(m)
		w.chat("1", s)
		s.FromClient(ack(3))
		s.FromClient(enable("phone"))
		time.Sleep(time.Minute)
		s.Disconnected()
		w.want()
	})
}

// idRange returns the numbers from first to last as wantReports writes them.
func idRange(first, last int) string {
	var ids []string
	for i := first; i <= last; i++ {
		ids = append(ids, fmt.Sprint(i))
	}
	return strings.Join(ids, " ")
}

// The phone is in a room, and gets no copy of a message. It is reported after
// AckTimeout, when the session ends, or never.
func TestWhenAMissingCopyIsReported(t *testing.T) {
	inRoom := archivedInRoom("1", "Hi")
	otherRoom := el(`<message type="groupchat" from="padua@rooms.example.net/a" to="%s/phone">`+
		`<body>Hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="padua@rooms.example.net" id="1"/>`+
		`</message>`, juliet)
	reported := []string{"AckDelayed 1"}
	for name, c := range map[string]struct {
		message      pushhost.XML
		soon, atLast []string
	}{
		"chat":       {message: alertOfBot("Hi"), soon: reported},
		"private":    {message: whispered("phone", "p1"), soon: reported},
		"room":       {message: inRoom, atLast: reported},
		"other room": {message: otherRoom, soon: []string{"AckDelayed padua@rooms.example.net#1"}},
		"not stored": {message: withChild(inRoom, `<no-store xmlns="urn:xmpp:hints"/>`)},
		"history": {message: withChild(inRoom,
			`<delay xmlns="urn:xmpp:delay" from="`+room+`" stamp="1999-01-01T00:00:00Z"/>`)},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				w.AckTimeout = time.Second
				s := w.login("phone")
				join(s, "juliet")
				w.Message(juliet, "1", c.message)
				time.Sleep(time.Second)
				w.wantReports(c.soon...)
				s.Close()
				w.wantReports(c.atLast...)
			})
		})
	}
}

// A copy without the archive's ID has to be recognized by its content.
func TestWhatCountsAsTheExpectedCopy(t *testing.T) {
	m := `<message type="chat" from="romeo@example.net/a" id="r1"><body>Hi</body></message>`
	stamp := `<stanza-id xmlns="urn:xmpp:sid:0" by="` + juliet + `" id="2"/></message>`
	correction := `<replace xmlns="urn:xmpp:message-correct:0" id="r0"/></message>`
	for name, c := range map[string]struct {
		old, new string // the difference
		want     []string
	}{
		"equal":              {},
		"other sender":       {"romeo@", "paris@", []string{"AckDelayed 1"}},
		"other attribute id": {"r1", "r2", []string{"AckDelayed 1"}},
		"other text":         {"Hi", "Ho", []string{"AckDelayed 1"}},
		"correction":         {"</message>", correction, []string{"AckDelayed 1"}},
		"other archive ID":   {"</message>", stamp, []string{"AckDelayed 1"}},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				s := w.login("phone")
				w.Message(juliet, "1", pushhost.XML(m))
				s.ToClient(pushhost.XML(strings.Replace(m, c.old, c.new, 1)))
				s.FromClient(ack(1))
				s.Close()
				w.wantReports(c.want...)
			})
		})
	}
}

// The room's ID identifies a copy, even if a filter has changed its text.
func TestCopiesArriveInAnyOrder(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		join(s, "juliet")
		alert := func(id, text string) pushhost.XML {
			return pushhost.AddStanzaID(said("bot", "same", text), room, id)
		}
		for i := range 5 {
			w.Message(juliet, "", alert(fmt.Sprint(i), "Damn"))
		}
		s.ToClient(alert("0", "D***"))
		s.ToClient(alert("3", "Damn"))
		s.FromClient(ack(3))
		s.Disconnected()
		s.Close()
		w.wantReports("HibernationStart 1 2 4")
	})
}

// Each missed message has its own time, however many came before it.
func TestMissedMessagesAreReportedInTurn(t *testing.T) {
	for _, burst := range []int{1, 20} {
		inCluster(t, func(w *world) {
			w.login("phone")
			for i := range burst {
				w.chat(fmt.Sprint(i + 1))
			}
			time.Sleep(10 * time.Second)
			w.Offline(juliet, w.chat("stored")) // that notifies by itself
			w.chat("last")
			time.Sleep(20 * time.Second)
			w.wantReports("AckDelayed " + idRange(1, burst))
			time.Sleep(10 * time.Second)
			w.wantReports("AckDelayed last")
		})
	}
}

func TestTooManyMissedMessages(t *testing.T) {
	inCluster(t, func(w *world) {
		w.login("phone")
		for i := range 1025 {
			w.chat(fmt.Sprint(i))
		}
		w.wantReports("AckDelayed 0")
		time.Sleep(30 * time.Second)
		w.wantReports("AckDelayed " + idRange(1, 1024))
	})
}

// Two messages with the same content are archived. The phone gets only the one
// that is addressed to it. That is enough if the other is a room's copy of the
// same private message.
func TestEqualMessageForAnotherClient(t *testing.T) {
	for name, c := range map[string]struct {
		typ, from, to, text string // of the other message
		pause               time.Duration
		isCopy              bool
	}{
		"private":       {"chat", room + "/romeo", "laptop", "Psst", 0, true},
		"other text":    {"chat", room + "/romeo", "laptop", "Hush", 0, false},
		"same client":   {"chat", room + "/romeo", "phone", "Psst", 0, false},
		"later":         {"chat", room + "/romeo", "laptop", "Psst", 2 * time.Second, false},
		"contact":       {"chat", "romeo@example.net/a", "laptop", "Psst", 0, false},
		"room itself":   {"chat", room, "laptop", "Psst", 0, false},
		"for everybody": {"groupchat", room + "/romeo", "laptop", "Psst", 0, false},
	} {
		for _, otherFirst := range []bool{false, true} {
			if otherFirst && c.pause > 0 {
				continue // the server may have held the phone's copy back
			}
			t.Run(fmt.Sprint(name, " first=", otherFirst), func(t *testing.T) {
				inCluster(t, func(w *world) {
					s := w.login("phone")
					join(s, "juliet")
					archive := func(id, to, text string) pushhost.XML {
						m := el(`<message type="%s" from="%s" to="%s/%s"><body>%s</body></message>`,
							c.typ, c.from, juliet, to, text)
						m = pushhost.AddStanzaID(pushhost.AddStanzaID(m, room, id), juliet, id)
						w.Message(juliet, id, m)
						return m
					}
					if otherFirst {
						archive("other", c.to, c.text)
					}
					s.ToClient(archive("own", "phone", "Psst"))
					s.FromClient(ack(2))
					time.Sleep(c.pause)
					if !otherFirst {
						archive("other", c.to, c.text)
					}
					s.Close()
					received := raised[push.SessionClose](w)[0].Received.IDs
					if c.isCopy {
						require.ElementsMatch(w, []string{"own", "other"}, received)
						w.wantReports()
					} else {
						require.Len(w, received, 1)
						w.wantReports("AckDelayed other")
					}
				})
			})
		}
	}
}

// A resumption does not end the wait for a message. An overdue one is reported
// before the resumption, so that it notifies the device only once.
func TestMissedMessageOutlastsAResumption(t *testing.T) {
	for name, c := range map[string]struct {
		asleep bool
		pause  time.Duration
		want   []string
	}{
		"connected":    {false, 10 * time.Second, []string{"AckDelayed 1"}},
		"just arrived": {true, time.Second, []string{"AckDelayed 1"}},
		"overdue":      {true, 2 * time.Second, []string{"AckDelayed 1"}},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				s := w.login("phone")
				if c.asleep {
					s.Disconnected()
				}
				w.chat("1")
				time.Sleep(c.pause)
				s.Resumed(0)
				time.Sleep(time.Minute)
				w.wantReports(c.want...)
			})
		})
	}
}

// The server holds a room's message back, and the client fetches a message from
// an archive. The held message still notifies, unless it is that one.
func TestWhichMessageAResultContains(t *testing.T) {
	held := archivedInRoom("1", "Hi")
	withoutID := el(`<message type="groupchat" from="%s/romeo"><body>Hi</body>%s</message>`,
		room, occupantID("o1"))
	for name, c := range map[string]struct {
		held, fetched pushhost.XML
		want          []string
	}{
		"the same":          {held, result(room, "1", held), nil},
		"another message":   {held, result(room, "2", archivedInRoom("2", "Ho")), []string{"phone"}},
		"another archive":   {held, result("padua@example.net", "1", held), []string{"phone"}},
		"own archive":       {held, result("", "1", said("romeo", "2", "Ho")), []string{"phone"}},
		"held without ID":   {said("romeo", "1", "Hi"), result(room, "1", held), []string{"phone"}},
		"result without ID": {withoutID, result(room, "", withoutID), []string{"phone"}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				join(s, "juliet")
				w.Message(juliet, "", c.held)
				s.ToClient(c.fetched)
				s.FromClient(ack(2))
				s.Close()
				w.want(c.want...)
			})
		})
	}
}

// The Engine may have notified the device of a message that the client then
// fetches, so it learns the ID of that message.
func TestIDOfAnAcknowledgedResult(t *testing.T) {
	withDetails := func(m pushhost.XML) pushhost.Element {
		return parsed{tokens(m), func(st *push.Stanza) { st.Details = new(push.Details) }}
	}
	inCluster(t, func(w *world) {
		s := w.login("phone")
		m := said("romeo", "g", "Hi")
		s.ToClient(result("", "a", m))
		s.ToClient(result(room, "b", m))
		s.ToClient(withDetails(result("", "c", m)))
		s.ToClient(withChild(archivedInRoom("d", "Hi"), // of the room's history
			`<delay xmlns="urn:xmpp:delay" from="`+room+`" stamp="1999-01-01T00:00:00Z"/>`))
		s.FromClient(ack(4))
		require.Equal(w, []string{"a", room + "#b", "c", room + "#d"},
			raised[push.Acknowledged](w)[0].IDs)
	})
}

// The phone's session misses a bot's answer. A marker that follows the draft is
// no further draft, so the answer still alerts.
func TestMissedAnswerAfterMarker(t *testing.T) {
	const (
		replace = `<replace xmlns="urn:xmpp:message-correct:0" id="p"/>`
		noStore = `<no-store xmlns="urn:xmpp:hints"/>`
	)
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		draft := withChild(alertOfBot("It"), replace+noStore)
		w.Message(juliet, "", draft)
		w.Message(juliet, "", el(`<message from="romeo@example.net/a">`+
			`<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>%s</message>`, noStore))
		w.Message(juliet, "a1", withChild(alertOfBot("It rains"), replace))
		s.Close()
		w.want("phone")
	})
}

// The phone's connection dies before its <a/>. It logs in again, and sends a
// marker. That shows how far the old connection has got.
func TestMarkerAfterLostAck(t *testing.T) {
	for _, c := range []struct {
		name, to, marked string
		notified         []string
	}{
		{"last message", "romeo@example.net", "r3", nil},
		{"earlier message", "romeo@example.net", "r2", []string{"3"}},
		{"message of the new session", "romeo@example.net", "r4", []string{"1", "2", "3"}},
		{"other chat", "tybalt@example.net", "r3", []string{"1", "2", "3"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				old := w.phone("phone")
				for _, id := range []string{"1", "2", "3"} {
					w.chat(id, old)
				}
				s := w.login("phone")
				old.Close()
				w.chat("4", s)
				s.FromClient(ack(1))
				s.FromClient(el(`<message type="chat" to=%q>`+
					`<displayed xmlns="urn:xmpp:chat-markers:0" id=%q/></message>`, c.to, c.marked))
				time.Sleep(time.Hour)
				w.want(map[bool][]string{true: {"phone"}}[c.notified != nil]...)
				require.Equal(w, c.notified, w.notified)
			})
		})
	}
}

// The phone gets a room's message from the history, before it is recognised.
// Its marker says nothing about a private message in the old connection.
func TestRoomMarkerLeavesPrivateMessage(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		old := w.phone("phone")
		join(old, "juliet")
		private := el(`<message type="chat" from="%s/romeo" to="%s/phone" id="p"><body>Psst</body>`+
			`<x xmlns="http://jabber.org/protocol/muc#user"/></message>`, room, juliet)
		for _, m := range []pushhost.XML{private, said("romeo", "g", "Hi")} {
			w.Message(juliet, "", m)
			old.ToClient(m)
		}
		time.Sleep(10 * time.Second)

		s := w.login("other")
		join(s, "juliet")
		s.ToClient(el(`<message type="groupchat" from="%s/romeo" id="g"><body>Hi</body>`+
			`<delay xmlns="urn:xmpp:delay" from=%[1]q stamp="2000-01-01T00:00:00Z"/></message>`, room))
		s.FromClient(ack(2))
		s.FromClient(enable("phone"))
		w.want()
		s.FromClient(el(`<message type="groupchat" to=%q>`+
			`<displayed xmlns="urn:xmpp:chat-markers:0" id="g"/></message>`, room))
		time.Sleep(time.Minute)
		w.want("phone")
	})
}
