package pushhost_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests sessions that continue after a restart or on another node.

// continuePhone continues the phone's session.
func (w *world) continuePhone(state []byte, acked uint32,
	queue ...pushhost.Element) *pushhost.Session {
	return w.Open(pushhost.Client{JID: juliet + "/phone", State: state, Acked: acked, Queue: queue})
}

// The server has stored the state before some messages without IDs arrive, and
// is killed. They get the same IDs again, so they do not notify twice.
func TestIDsSurviveAKill(t *testing.T) {
	m := alertOfBot("Hi")
	for name, deliver := range map[string]func(*world, *pushhost.Session){
		"Message first": func(w *world, s *pushhost.Session) {
			s.Disconnected()
			w.Message(juliet, "", m)
			s.ToClient(m)
		},
		"ToClient first": func(w *world, s *pushhost.Session) {
			s.ToClient(m)
			w.Message(juliet, "", m)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				s := w.Open(pushhost.Client{JID: juliet + "/phone"})
				w.Message(juliet, "", alertOfBot("Before stream management"))
				s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				state := s.State()
				deliver(w, s)
				deliver(w, s)
				added := raised[push.ArchiveAdded](w)
				w.restartRecorder()
				w.continuePhone(state, 0, m, m)
				require.Equal(w, []string{added[1].Stanza.ID, added[2].Stanza.ID}, w.takeIDs())
			})
		})
	}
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

// The session has not got the last message before the restart.
func TestEqualMessageAfterARestart(t *testing.T) {
	inCluster(t, func(w *world) {
		state := w.login("phone").State()
		w.Message(juliet, "", alertOfBot("Hi"))
		before := w.takeIDs()[0]
		w.restartRecorder()
		w.continuePhone(state, 0)
		w.Message(juliet, "", alertOfBot("Hi"))
		require.NotEqual(w, before, w.takeIDs()[0])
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

// A session whose state the server has taken needs no Close.
func TestStrictAcceptsStateInPlaceOfClose(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.continuePhone(w.phone("phone").State(), 0).Close()
		require.NoError(w, w.Close(w.Context()))
	})
}

// Strict does not keep a moved session while it waits for a call of Close.
func TestMovedSessionIsFreed(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.login("phone")
		s.Move()
		moved := weak.Make(s)
		synctest.Wait()
		runtime.GC()
		require.Nil(w, moved.Value())
	})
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
		require.Equal(t, push.SessionClose{Session: s.ID()}, last)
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
