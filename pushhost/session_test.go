package pushhost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests how a session begins, loses its connection, and ends.

// If the server forgets Resumed, an acknowledgement shows that the client is
// back.
func TestForgottenResumed(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1", s)
		w.want("phone")
		s.FromClient(ack(1))
		w.chat("2", s)
		w.want()
		require.ErrorContains(w, w.Close(w.Context()), "Resumed-missing")
		w.start()
	})
}

func TestNewSessionReplacesOld(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		old := w.phone("phone")
		m := w.chat("1", old)
		s := w.login("phone")
		require.NotNil(w, old.FromClient(enable("other")).Refusal)
		old.Close()
		old.Disconnected()
		s.ToClient(m)
		w.chat("2", s)
		s.FromClient(ack(2))
		time.Sleep(time.Hour)
		w.want()
		require.Equal(w, []push.SessionClose{{Session: old.ID()}}, raised[push.SessionClose](w))
		w.login("phone")
		events := w.takeEvents()
		require.Equal(w, push.SessionClose{Session: s.ID()}, events[len(events)-1])
	})
}

// The server has changed the resource of a session that continues.
func TestContinuedSessionReplacesItself(t *testing.T) {
	inCluster(t, func(w *world) {
		old := w.login("before")
		w.continuePhone(old.State(), 0)
		require.Nil(w, old.State())
		require.Len(w, raised[push.SessionClose](w), 1)
	})
}

// The server never closes a session. A connected client is spared.
func TestDisconnectedSessionMakesRoom(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone")
		lost := w.login("tablet")
		lost.Disconnected()
		for i := range 127 {
			w.login(fmt.Sprint(i))
		}
		require.Equal(w, []push.SessionClose{{Session: lost.ID()}}, raised[push.SessionClose](w))
		require.ErrorContains(w, w.Close(w.Context()), "Close-missing")
		w.start()
	})
}

// ToClient has not seen <enabled/>, so the client's number says nothing about
// the messages that were queued after the loss.
func TestDisconnectedWithoutEnabled(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone"})
		s.Disconnected()
		w.chat("1", s)
		s.Resumed(5)
		w.wantReports("StanzaQueued 1")
		s.FromClient(ack(6))
		w.wantReports("Acknowledged 1")
	})
}

// The Engine learns once of a lost connection and its queue. An acknowledgement
// that was still on its way does not bring the client back.
func TestLossIsReportedOnce(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		w.chat("1", s)
		w.chat("2", s)
		s.Disconnected()
		time.Sleep(time.Minute)
		s.FromClient(ack(1))
		require.Empty(w, raised[push.HibernationEnd](w))
		s.Close()
		w.wantReports("HibernationStart 1 2", "Acknowledged 1")
	})
}

// A resumption shows that the client is alive, as the answer to a ping would.
func TestResumptionAnswersAPing(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<iq type="get" id="1"><ping xmlns="urn:xmpp:ping"/></iq>`))
		s.Resumed(1)
		time.Sleep(time.Minute)
		w.chat("1", s)
		w.want()
	})
}

// Only the messages that may not have arrived notify when a session ends.
func TestWhatCloseReports(t *testing.T) {
	for sm, want := range map[bool]string{false: "AckDelayed 2", true: "AckDelayed 1 2"} {
		inCluster(t, func(w *world) {
			w.AckTimeout = -1
			s := w.Open(pushhost.Client{JID: juliet + "/phone"})
			if sm {
				s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
			}
			w.chat("1", s)
			time.Sleep(10 * time.Minute)
			w.chat("2", s)
			s.ToClient(el(parisRequest))
			time.Sleep(10 * time.Minute)
			s.Close()
			w.wantReports(want)
		})
	}
}

// A server can hold on to a Session that has ended.
func TestEndedSessionKeepsNoStanzas(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		w.chat("received", s)
		w.chat("queued", s)
		w.chat("missed")
		s.Resumed(1)
		s.State()
		require.NotZero(w, s.KeptStanzas())
		w.login("phone")
		require.Zero(w, s.KeptStanzas())
	})
}

// The server closes no session, so the package ends the oldest one.
func TestOldestSessionEnds(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		for i := range 128 {
			w.login(fmt.Sprint(i))
		}
		w.want("phone")
		s.Close()
	})
}

// A message has not reached the phone, whose next connection is short. The
// phone must ring, unless that connection has brought it the message.
func TestShortLogin(t *testing.T) {
	troubles := map[string]func(w *world, s *pushhost.Session) pushhost.XML{
		"not acknowledged": func(w *world, s *pushhost.Session) pushhost.XML {
			return w.chat("1", s)
		},
		"not delivered": func(w *world, _ *pushhost.Session) pushhost.XML { return w.chat("1") },
		"not published": func(w *world, s *pushhost.Session) pushhost.XML {
			s.Disconnected()
			return w.chat("1", s)
		},
	}
	logins := map[string]pushhost.Client{
		"resource":  {JID: juliet + "/phone"},
		"client ID": {JID: juliet + "/other", ID: "c"},
		"node":      {JID: juliet + "/other"},
	}
	cfg := push.Config{Policy: push.Policy{DelayImportant: true}}
	for name, trouble := range troubles {
		for same, client := range logins {
			test := func(w *world, fetches bool, want ...string) {
				old := w.Open(pushhost.Client{JID: juliet + "/phone", ID: client.ID})
				old.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				old.FromClient(enable("phone"))
				m := trouble(w, old)
				s := w.Open(client)
				s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				s.FromClient(enable("phone"))
				old.Close()
				if fetches {
					s.ToClient(result("", "1", m))
					s.FromClient(ack(1))
				}
				s.Close()
				w.want(want...)
			}
			t.Run(name+", same "+same, func(t *testing.T) {
				inWorld(t, cfg, func(w *world) { test(w, false, "phone") })
				inWorld(t, cfg, func(w *world) { test(w, true) })
			})
		}
	}
}

// The phone's first connection is dead, but the server does not close it. A
// message in its queue rings unless a later session has fetched it.
func TestLoginBesideDeadSession(t *testing.T) {
	login := func(w *world, resource, id string) *pushhost.Session {
		s := w.Open(pushhost.Client{JID: juliet + "/" + resource, ID: id})
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		return s
	}
	for name, c := range map[string]struct {
		id      string // of the client
		answers []pushhost.XML
		want    []string
	}{
		"acknowledges, then enables": {"", []pushhost.XML{ack(1), enable("phone")}, nil},
		"enables, then acknowledges": {"", []pushhost.XML{enable("phone"), ack(1)}, nil},
		"only enables":               {"", []pushhost.XML{enable("phone")}, []string{"phone"}},
		"client ID, acknowledges":    {"c", []pushhost.XML{ack(1)}, nil},
		"client ID, no answer":       {"c", nil, []string{"phone"}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				dead := login(w, "first", c.id)
				dead.FromClient(enable("phone"))
				laptop := w.login("laptop")
				m := w.chat("1", dead, laptop)
				laptop.FromClient(ack(1))
				time.Sleep(15 * time.Second)
				laptop.Close() // the next session gets its tag

				s := login(w, "second", c.id)
				s.ToClient(result("", "1", m))
				for _, answer := range c.answers {
					s.FromClient(answer)
				}
				s.Disconnected()
				w.want(c.want...)
				login(w, "third", c.id).Disconnected()
				w.want()
			})
		})
	}
}

// A resumption does not deliver a message that is not in the queue.
func TestResumptionWithoutMessage(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{DelayImportant: true, Delay: time.Minute}}
	for _, isAsleep := range []bool{false, true} {
		inWorld(t, cfg, func(w *world) {
			s := w.phone("phone")
			if isAsleep {
				s.Disconnected()
			}
			w.chat("1", w.login("laptop"))
			time.Sleep(40 * time.Second)
			s.Resumed(0)
			time.Sleep(time.Minute)
			w.want("phone")
		})
	}
}

// A new message is no copy of an equal one that the older session has lacked.
func TestEqualMessageAfterLogin(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		for range 2 {
			s := w.phone("phone")
			m := alertOfBot("Door open")
			w.Message(juliet, "", m)
			s.ToClient(m)
			s.FromClient(ack(0))
			time.Sleep(time.Minute)
			w.want("phone")
		}
	})
}

// The app logs in anew before the server passes on its old session's queue. It
// rings only if it does not acknowledge that queue.
func TestQueueGoesToNewSession(t *testing.T) {
	for h, want := range [][]string{{"phone"}, nil} {
		inWorld(t, push.Config{}, func(w *world) {
			old := w.phone("phone")
			m := alertOfBot("Door open")
			w.Message(juliet, "", m)
			old.ToClient(m)
			time.Sleep(10 * time.Second)
			next := w.login("phone")
			old.Close()
			next.ToClient(withChild(m, serverDelay))
			next.FromClient(ack(uint32(h)))
			time.Sleep(time.Minute)
			w.want(want...)
			next.Close()
		})
	}
}

// The laptop gets a message from offline storage, and its queue is stored
// again. Only an ID of the server shows that the phone has rung for it.
func TestQueueGoesBackOffline(t *testing.T) {
	for id, want := range map[string][]string{"": {"phone"}, "stored": nil} {
		inWorld(t, push.Config{}, func(w *world) {
			withID := func(m pushhost.XML) pushhost.Element {
				return parsed{tokens(m), func(st *push.Stanza) { st.ID = id }}
			}
			w.phone("phone").Close()
			m := alertOfBot("Door open")
			w.Message(juliet, "", withID(m))
			w.Offline(juliet, withID(m))
			w.want("phone")
			time.Sleep(5 * time.Minute)
			laptop := w.login("laptop")
			delayed := withID(withChild(m, serverDelay))
			laptop.ToClient(delayed)
			laptop.Close()
			w.Offline(juliet, delayed)
			w.want(want...)
		})
	}
}
