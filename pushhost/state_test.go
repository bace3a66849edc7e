package pushhost_test

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests sessions that continue after a restart or on another node.

// Servers store states, so this one must stay readable.
func TestStoredState(t *testing.T) {
	const state = `{"id":"s1","connected":true,"away":true,"dnd":true,"rooms":{"` + room +
		`":{"nick":"capulet","id":"o1"}}}`
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte(state)})
		s.Resumed(0)
		require.JSONEq(w, state, string(s.State()))
		require.Equal(w, []push.SessionPresence{
			{Session: push.SessionID{Account: juliet, ID: "s1"}, Away: true, DoNotDisturb: true},
		},
			raised[push.SessionPresence](w))
	})
}

// keptByState has a test for each field of Client that a server need not pass
// again. Its session s has continued from only a JID and the State of old,
// whose client has the ID "agent", and has acknowledged one stanza.
var keptByState = map[string]func(w *world, old, s *pushhost.Session){
	"State": func(w *world, old, s *pushhost.Session) { require.Equal(w, old.ID(), s.ID()) },
	"ID": func(w *world, _, s *pushhost.Session) {
		require.Equal(w, "agent", raised[push.SessionRestored](w)[0].Client)
		s.Resumed(1)
		w.chat("acknowledged", s)
		s.FromClient(ack(2))
		w.want() // the open app does not ring
	},
	"Acked": func(w *world, _, s *pushhost.Session) {
		w.chat("received", s)
		w.chat("missed", s)
		s.Resumed(2)
		require.Equal(w, []string{"received"}, raised[push.Acknowledged](w)[0].IDs)
	},
}

// A field that a continued session silently lacks would break a server at each
// restart.
func TestContinuedSessionHasEachFieldOfClient(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "session.go", nil, parser.ParseComments)
	require.NoError(t, err)
	var fields []*ast.Field
	for node := range ast.Preorder(file) {
		if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.Name == "Client" {
			fields = spec.Type.(*ast.StructType).Fields.List
		}
	}
	require.Len(t, fields, reflect.TypeFor[pushhost.Client]().NumField())
	for _, field := range fields {
		name := field.Names[0].Name
		t.Run(name, func(t *testing.T) {
			check := keptByState[name]
			if check == nil {
				require.Regexp(t, `pass\s+\w+\s+again`, field.Doc.Text(),
					"keep the field in State, or let its comment say to pass it again")
				return
			}
			inWorld(t, push.Config{}, func(w *world) {
				old := w.Open(pushhost.Client{JID: juliet + "/phone", ID: "agent"})
				old.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				old.ToClient(old.FromClient(enable("phone")))
				old.FromClient(ack(1))
				old.Disconnected()
				state := old.State()
				require.NoError(w, w.Close(w.Context()))
				w.start()
				check(w, old, w.continuePhone(state, 0))
			})
		})
	}
}

// The server's own Client.ID wins. The first state is from before State had it.
func TestClientIDOfContinuedSession(t *testing.T) {
	long := strings.Repeat("x", 5000)
	for _, c := range []struct{ state, given, want string }{
		{`{"id":"s1"}`, "", ""},
		{`{"id":"s1"}`, "given", "given"},
		{`{"id":"s1","client":"saved"}`, "", "saved"},
		{`{"id":"s1","client":"saved"}`, "given", "given"},
		{`{"id":"s1","client":"` + long + `"}`, "", words.Cut(long, 4096)},
	} {
		inCluster(t, func(w *world) {
			s := w.Open(pushhost.Client{JID: juliet + "/phone", ID: c.given, State: []byte(c.state)})
			w.continuePhone(s.Move(), 0)
			events := raised[push.SessionRestored](w)
			require.Len(w, events, 2)
			for _, ev := range events {
				require.Equal(w, c.want, ev.Client)
			}
		})
	}
}

// TestMove uses two Engines that share only their registrations.
func TestMove(t *testing.T) {
	inWorld(t, push.Config{Store: double.NewStore(nil)}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		s.FromClient(ack(1))
		s.Disconnected()
		queue := []pushhost.Element{w.chat("1", s)}
		w.want("phone")
		first, state := w.Host, s.Move()
		defer first.Close(context.Background())
		status, err := w.engine.Inspect(w.Context(), juliet)
		require.NoError(w, err)
		require.Empty(w, status.Sessions)
		require.Nil(w, s.Move())

		w.start()
		moved := w.Open(pushhost.Client{
			JID: juliet + "/phone", State: state, Acked: 1, Queue: queue,
		})
		require.Equal(w, s.ID(), moved.ID())
		w.want()
		moved.Resumed(1)
		moved.FromClient(ack(2))
		time.Sleep(time.Hour)
		moved.Disconnected()
		moved.ToClient(said("capulet", "g", "Hi"))
		w.want()
		w.chat("2", moved)
		w.want("phone")
	})
}

// The server is killed twice. The client's number can have any value.
func TestIDsSurviveTwoKills(t *testing.T) {
	for _, acked := range []uint32{7, 3 << 30, 1<<32 - 1} {
		inCluster(t, func(w *world) {
			m, state := alertOfBot("Hi"), w.login("phone").State()
			w.restartRecorder()
			w.continuePhone(state, acked, m, m)
			ids := w.takeIDs()
			w.restartRecorder()
			w.continuePhone(state, acked+1, m)
			require.Equal(w, ids[1:], w.takeIDs())
		})
	}
}

// A message waits for two devices, and the state is stored after it. An equal
// message, or one that has taken its place in the queue, is a new one.
func TestStateContainsChosenIDs(t *testing.T) {
	inCluster(t, func(w *world) {
		m := alertOfBot("Hi")
		laptop, phone := w.login("laptop"), w.login("phone")
		phone.ToClient(el(`<presence/>`))
		w.Message(juliet, "", m)
		laptop.ToClient(m)
		phone.ToClient(m)
		id := w.takeIDs()[0]
		w.chat("archived", phone)
		phone.State()
		w.restartRecorder()
		state := phone.State()
		require.NotContains(w, string(state), "archived")

		w.continuePhone(state, 1, m, m)
		w.Open(pushhost.Client{
			JID: juliet + "/laptop", State: []byte{}, Queue: []pushhost.Element{m},
		})
		w.Message(juliet, "", m)
		ids := w.takeIDs()
		require.Equal(w, id, ids[0])
		require.NotEqual(w, id, ids[1])
		require.Equal(w, id, ids[2])
		require.NotContains(w, ids[:3], ids[3])

		w.restartRecorder()
		w.continuePhone(state, 1, alertOfBot("Ho"))
		require.NotEqual(w, id, w.takeIDs()[0])
	})
}

// Servers store states, so the hash at the end of an ID must not change.
func TestStoredID(t *testing.T) {
	const id = "~#s0#4#14hf8ut"
	inCluster(t, func(w *world) {
		w.continuePhone([]byte(`{"id":"s1","ids":{"1":"`+id+`"}}`), 0, alertOfBot("Hi"))
		w.wantReports("StanzaQueued " + id)
	})
}

// The state is older than the queue, and has a message's ID for the number of a
// subscription request. With that ID, the request would count as notified.
func TestRestoredRequestTakesNoOtherID(t *testing.T) {
	const id = "~#s0#4#14hf8ut"
	inCluster(t, func(w *world) {
		w.continuePhone([]byte(`{"id":"s1","ids":{"1":"`+id+`"}}`), 0, el(parisRequest))
		ids := w.takeIDs()
		require.Len(w, ids, 1)
		require.NotEqual(w, id, ids[0])
	})
}

// The Engine learns of a restored queue once, and then of its acknowledgement.
func TestRestoredQueueIsReportedOnce(t *testing.T) {
	for state, want := range map[string][]string{
		`{"id":"s1"}`:                  {"StanzaQueued 1", "StanzaQueued 2"},
		`{"id":"s1","connected":true}`: {"HibernationStart 1 2"},
		`{"id":"s1","moved":true}`:     nil, // the other node has done that
	} {
		inCluster(t, func(w *world) {
			request := el(`<r xmlns="urn:xmpp:sm:3"/>`) // the client does not count it
			s := w.continuePhone([]byte(state), 5, w.chat("1"), request, w.chat("2"))
			w.wantReports(want...)
			s.FromClient(ack(6)) // the last element of the old connection
			require.Empty(w, raised[push.HibernationEnd](w))
			w.wantReports("Acknowledged 1")
			s.Resumed(7)
			w.wantReports("Acknowledged 2")
		})
	}
}

// The server passes the restored queue to ToClient, and not to Open.
func TestRestoredQueueThroughToClient(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.continuePhone([]byte(`{"id":"s1"}`), 5)
		w.chat("1", s)
		w.chat("2", s)
		s.Resumed(6)
		w.wantReports("StanzaQueued 1", "StanzaQueued 2", "Acknowledged 1")
	})
}

// A damaged state is not used at all, and Strict names the mistake.
func TestDamagedState(t *testing.T) {
	long := strings.Repeat("x", 64)
	for state, usable := range map[string]bool{
		`{"away":true,"id":"` + long + `"}`:  true,
		`{"away":true,"id":"` + long + `x"}`: false,
		`{"away":true,"id":"s1","dnd":1}`:    false,
		`{"away":true}`:                      false,
	} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.continuePhone([]byte(state), 0)
			require.NotEmpty(w, s.ID().ID)
			require.Equal(w, usable, len(raised[push.SessionPresence](w)) > 0, state)
			mistakes := fmt.Sprint(w.Close(w.Context()))
			require.Equal(w, !usable, strings.Contains(mistakes, "Open-state"))
			w.start()
		})
	}
}

// The other node's events must come after those of this one.
func TestMoveWaitsForTheEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last push.Event
		h := hostOf(t, func(_ context.Context, ev push.Event) error {
			time.Sleep(time.Second)
			last = ev
			return nil
		})
		defer h.Close(t.Context())
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(result("", "old", alertOfBot("Hi")))
		s.Move()
		require.IsType(t, push.SessionClose{}, last)
	})
}

// The Engine keeps the session of an occupant for longer; see
// push.HibernationStart.
func TestEngineLearnsWhetherClientIsInARoom(t *testing.T) {
	for _, joined := range []bool{false, true} {
		inCluster(t, func(w *world) {
			s := w.login("phone")
			if joined {
				join(s, "juliet")
			}
			s.Disconnected()
			w.continuePhone(s.Move(), 0)
			require.Equal(w, push.FactOf(joined), raised[push.HibernationStart](w)[0].InRoom)
			require.Equal(w, push.FactOf(joined), raised[push.SessionRestored](w)[0].InRoom)
		})
	}
}

// TestRandomStreams plays a client whose connection breaks, on a server that
// restarts and moves sessions. Its counter wraps at 2^32. A message must notify
// if, and only if, it was unacknowledged while the client was away or late.
func TestRandomStreams(t *testing.T) {
	for seed := range uint64(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				playStream(w, rand.New(rand.NewPCG(seed, 0)))
			})
		})
	}
}

func playStream(w *world, r *rand.Rand) {
	w.phone("phone").Close()
	client := pushhost.Client{JID: juliet + "/phone", State: []byte{}, Acked: 1<<32 - 20}
	s := w.Open(client)
	s.Resumed(client.Acked)
	s.FromClient(ack(client.Acked))
	var ids []string // of client.Queue; empty for other stanzas than messages
	sent := 0        // the part of the queue that may have reached the client
	away := false
	want := make(map[string]bool)
	missed := func() {
		for _, id := range ids {
			if id != "" {
				want[id] = true
			}
		}
	}
	acknowledge := func(n int) uint32 {
		client.Queue, ids, sent = client.Queue[n:], ids[n:], sent-n
		client.Acked += uint32(n)
		return client.Acked
	}
	resume := func() {
		s.Resumed(acknowledge(r.IntN(sent + 1)))
		s.ToClient(el(`<resumed xmlns="urn:xmpp:sm:3"/>`))
		if away, sent = false, len(ids); r.IntN(2) == 0 {
			for _, e := range client.Queue {
				s.ToClient(e)
			}
		}
		s.FromClient(ack(acknowledge(0)))
	}
	for step := range 150 {
		switch action := r.IntN(20); {
		case action < 9:
			id := fmt.Sprint("m", step)
			e := el(`<presence from="nurse@example.net/%d"/>`, step)
			if action < 5 {
				e = w.chat(id)
			} else if id = ""; action < 7 {
				e = el(`<iq type="result" id="%d"/>`, step)
			}
			s.ToClient(e)
			if client.Queue, ids = append(client.Queue, e), append(ids, id); away {
				missed()
			} else {
				sent++
			}
		case away && action < 14:
			resume()
		case away:
			time.Sleep(time.Minute)
		case action < 15:
			s.FromClient(ack(acknowledge(r.IntN(sent + 1))))
		case action == 15:
			time.Sleep(time.Minute)
			missed()
			s.FromClient(ack(acknowledge(sent)))
		case action < 18:
			s.Disconnected()
			away = true
			missed()
		case action == 18:
			client.State = s.Move()
			s = w.Open(client)
			resume()
		default:
			client.State = s.State()
			require.NoError(w, w.Close(context.Background()))
			w.start()
			s, away = w.Open(client), true
			missed()
		}
		synctest.Wait()
	}
	s.Close()
	missed()
	synctest.Wait()
	got := make(map[string]bool)
	for _, id := range w.notified {
		got[id] = true
	}
	require.Equal(w, want, got)
}

// A session that continues after a restart does not end with the Host. But only
// this process knows which messages the session has missed.
func TestCloseLeavesStoredSession(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		s.State()
		w.chat("missed")
		require.NoError(w, w.Close(w.Context()))
		s.Close()
		require.Equal(w, "missed", raised[push.HibernationStart](w)[0].Stanzas[0].ID)
		require.Empty(w, raised[push.SessionClose](w))
	})
}

// A server that was killed has not stored the last stanzas that the client has
// received.
func TestNumberAfterKill(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		s := w.Open(pushhost.Client{
			JID: juliet + "/phone", State: []byte{}, Queue: []pushhost.Element{},
		})
		w.chat("1", s)
		w.want("phone")
		s.Resumed(1)
		s.Disconnected()
		w.want("phone")
	})
}

// The number of stanzas begins at zero again after 2^32 (XEP-0198 §4). A server
// that was killed can also have a higher number than the client.
func TestNumberIsLowerAfterARestart(t *testing.T) {
	for acked, h := range map[uint32]uint32{1<<32 - 1: 1<<32 - 1, 7: 5} {
		withoutStrict(t, func(w *world) {
			w.phone("phone").Close()
			s := w.Open(pushhost.Client{
				JID: juliet + "/phone", State: []byte{}, Acked: acked, Queue: []pushhost.Element{},
			})
			s.Resumed(h)
			w.wantExactCount(s, h)
		})
	}
}

// The server restarts before the phone has acknowledged two messages. The phone
// stays silent if the user has read both of them on the laptop.
func TestReadMessageStaysReadAfterARestart(t *testing.T) {
	for read, want := range map[string][]string{"1": {"phone"}, "2": nil} {
		inWorld(t, push.Config{Store: push.NewMemoryStore()}, func(w *world) {
			s := w.phone("phone")
			state, queue := s.State(), []pushhost.Element{w.chat("1", s), w.chat("2", s)}
			w.login("laptop").FromClient(el(`<message type="chat" to="romeo@example.net">`+
				`<displayed xmlns="urn:xmpp:chat-markers:0" id="r%s"/></message>`, read))
			require.NoError(w, w.Close(w.Context()))
			w.start()
			w.Open(pushhost.Client{JID: juliet + "/phone", State: state, Queue: queue})
			time.Sleep(time.Minute)
			w.want(want...)
		})
	}
}

func TestMovedClientDoesNotResume(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		queue := []pushhost.Element{w.chat("1", s)}
		w.Open(pushhost.Client{JID: juliet + "/phone", State: s.Move(), Queue: queue})
		w.want("phone")
	})
}

// The server repeats the presence of a moved session, whose queue is empty and
// whose client never comes.
func TestMovedSessionFallsAsleep(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone", State: w.phone("phone").Move()})
		s.FromClient(el(`<presence/>`))
		w.want()
		w.chat("1", s)
		w.want("phone")
	})
}

// The server forgets Client.Acked, and the phone resumes without the message.
func TestRestoreWithoutAcked(t *testing.T) {
	for _, stateIsOld := range []bool{false, true} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			state := s.State()
			h := uint32(1)
			if stateIsOld {
				h = 20
			}
			for i := range h {
				w.chat(fmt.Sprint(i), s)
			}
			s.FromClient(ack(h))
			queue := []pushhost.Element{w.chat("queued", s)}
			s.Disconnected()
			if !stateIsOld {
				state = s.State()
			}
			require.NoError(w, w.Close(w.Context()))
			w.start()
			s = w.Open(pushhost.Client{JID: juliet + "/phone", State: state, Queue: queue})
			w.want("phone")
			s.Resumed(h)
			s.Disconnected()
			w.want("phone")
		})
	}
}

// The laptop's queue contains what the user has written before the message for
// which the phone is late.
func TestOldReplyInARestoredQueue(t *testing.T) {
	carbon := el(`<message from="%[1]s"><sent xmlns="urn:xmpp:carbons:2">`+
		`<forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" from="%[1]s/phone" `+
		`to="romeo@example.net"><body>Ho</body></message></forwarded></sent></message>`, juliet)
	for _, chat := range [][2]pushhost.XML{
		{carbon, el(`<message from="romeo@example.net/a"><body>Hi</body></message>`)},
		{said("juliet", "1", "Ho"), said("romeo", "2", "Hi")},
	} {
		inWorld(t, push.Config{Policy: push.Policy{DelayImportant: true}}, func(w *world) {
			phone, laptop := w.phone("phone"), w.login("laptop")
			join(laptop, "juliet")
			phone.Disconnected()
			laptop.Disconnected()
			states := [][]byte{phone.State(), laptop.State()}
			require.NoError(w, w.Close(w.Context()))
			w.start()
			w.continuePhone(states[0], 0, chat[1])
			w.Open(pushhost.Client{
				JID: juliet + "/laptop", State: states[1], Acked: 1, Queue: []pushhost.Element{chat[0]},
			})
			w.want("phone")
		})
	}
}

// The Engine has forgotten a message, but the queue shows that the message needs
// no notification. In the opposite order, the same stanzas show nothing.
func TestObsoleteMessageInARestoredQueue(t *testing.T) {
	const carbon = `<message from="%[1]s"><sent xmlns="urn:xmpp:carbons:2">` +
		`<forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" ` +
		`from="%[1]s/laptop" to="romeo@example.net">%s</message></forwarded></sent></message>`
	m := el(`<message from="romeo@example.net/a" id="1"><body>Hi</body></message>`)
	for name, queue := range map[string][2]pushhost.XML{
		"answer": {m, el(carbon, juliet, `<body>Ho</body>`)},
		"marker": {m, el(carbon, juliet, `<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>`)},
		"room":   {said("romeo", "1", "Hi"), said("juliet", "2", "Ho")},
		"retraction": {m, el(`<message from="romeo@example.net/a" id="2">` +
			`<retract xmlns="urn:xmpp:message-retract:1" id="1"/></message>`)},
	} {
		for first, want := range [][]string{nil, {"phone"}} {
			t.Run(name, func(t *testing.T) {
				inWorld(t, push.Config{}, func(w *world) {
					s := w.phone("phone")
					join(s, "juliet")
					s.Disconnected()
					state := s.State()
					require.NoError(w, w.Close(w.Context()))
					w.start()
					w.continuePhone(state, 1, queue[first], queue[1-first])
					w.want(want...)
				})
			})
		}
	}
}
