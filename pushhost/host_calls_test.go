package pushhost_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// This file tests the events, errors and log lines of the methods of Host.

func TestNewRefusesNilHook(t *testing.T) {
	cfg := push.Config{Host: "example.com", Publisher: new(world), Chats: chatsFunc(nil)}
	_, _, err := pushhost.New(cfg, push.New)
	require.ErrorContains(t, err, "Config.Chats holds a nil")
}

type noStrangers struct{}

func (noStrangers) Contact(context.Context, string, string) (bool, error) { return true, nil }

// The Engine calls no hook for a stanza with Info. So if the server has only
// the hook Contacts, the nicknames must reach the Engine in another way.
func TestNicknamesWithHookForContacts(t *testing.T) {
	inWorld(t, push.Config{Contacts: noStrangers{}}, func(w *world) {
		w.phone("phone").Close()
		join(w.login("laptop"), "capulet")
		w.Message(juliet, "", said("capulet", "1", "Hi"))
		w.want()
		require.Nil(w, raised[push.RoomMessage](w)[0].Stanza.Info)
	})
}

// A cluster can have no hooks, so each event contains the nicknames.
func TestEventsContainNicknames(t *testing.T) {
	inCluster(t, func(w *world) {
		join(w.login("laptop"), "capulet")
		m := el(`<message type="chat" from="%s/romeo"><body>Hi</body></message>`, room)
		w.Message(juliet, "1", m)
		require.Equal(w, "capulet", raised[push.ArchiveAdded](w)[0].Stanza.Info.Nick)
	})
}

func TestMessageCompletesTheStanza(t *testing.T) {
	const romeo = "romeo@example.net"
	inCluster(t, func(w *world) {
		w.Message(juliet, "in", el(`<message from="%s"><body>Hi</body></message>`, romeo))
		w.Message(juliet, "out", el(`<message to="%s"><body>Hi</body></message>`, romeo))
		w.Message(juliet, "", el(`<message from="%s"><body>Hi</body></message>`, romeo))
		w.Message(juliet, "room", said("romeo", "1", "Hi"))
		added := raised[push.ArchiveAdded](w)
		in, out, unarchived := added[0].Stanza, added[1].Stanza, added[2].Stanza
		require.Equal(w, []string{"in", romeo, juliet}, []string{in.ID, in.From, in.To})
		require.Equal(w, []string{"out", juliet, romeo}, []string{out.ID, out.From, out.To})
		require.True(w, in.Archived)
		require.False(w, unarchived.Archived)
		require.NotEmpty(w, unarchived.ID)
		require.False(w, raised[push.RoomMessage](w)[0].Stanza.Archived)
	})
}

// Only an empty message to the account itself removes a registration.
func TestWhichNoticesRemoveARegistration(t *testing.T) {
	for _, c := range []struct {
		typ, to, more string
		removes       bool
	}{
		{"normal", juliet, "", true},
		{"headline", juliet, "", true},
		{"chat", juliet, "", false},
		{"normal", "nurse@example.com", "", false},
		{"headline", juliet, `<body>Hi</body>`, false},
		{"normal", juliet, `<x xmlns="jabber:x:conference" jid="` + room + `"/>`, false},
	} {
		inCluster(t, func(w *world) {
			w.Message(juliet, "", el(`<message type="%s" from="push.example.net" to="%s">`+
				`<pubsub xmlns="http://jabber.org/protocol/pubsub" node="phone">`+
				`<affiliation jid="%[2]s" affiliation="none"/></pubsub>%s</message>`,
				c.typ, c.to, c.more))
			require.Equal(w, c.removes, len(raised[push.AffiliationNone](w)) == 1, c)
		})
	}
}

// A message that is not archived needs an event only if it can alert the user,
// or can withdraw a notification. A call also concerns devices without a
// session.
func TestWhichMessagesNeedAnEvent(t *testing.T) {
	const none, sessions, all = "no devices", "devices with a session", "all devices"
	for _, c := range []struct{ archiveID, payload, want string }{
		{"", `<composing xmlns="http://jabber.org/protocol/chatstates"/>`, none},
		{"1", `<composing xmlns="http://jabber.org/protocol/chatstates"/>`, all},
		{"", `<body>Hi</body>`, sessions},
		{"", `<retract xmlns="urn:xmpp:message-retract:1" id="m"/>`, sessions},
		{"", `<retract xmlns="urn:xmpp:jingle-message:0" id="c"/>`, all},
		{"", `<propose xmlns="urn:xmpp:jingle-message:0" id="c">` +
			`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`, all},
	} {
		inCluster(t, func(w *world) {
			w.Message(juliet, c.archiveID,
				el(`<message type="chat" from="romeo@example.net/a">%s</message>`, c.payload))
			got := none
			for _, ev := range raised[push.ArchiveAdded](w) {
				got = all
				if ev.NotArchived {
					got = sessions
				}
			}
			require.Equal(w, c.want, got, c.payload)
		})
	}
}

// A session waits for a copy of each archived message to the user, once.
func TestWhichMessagesASessionWaitsFor(t *testing.T) {
	inCluster(t, func(w *world) {
		w.login("phone")
		w.chat("twice")
		w.chat("twice")
		w.Message(juliet, "own", el(`<message to="romeo@example.net"><body>Hi</body></message>`))
		w.Message(juliet, "", el(`<message from="romeo@example.net"><body>Hi</body></message>`))
		time.Sleep(time.Minute)
		w.wantReports("AckDelayed twice")
	})
}

// An offline message has the ID of its call of Message, so that it notifies
// only once. Each other stanza gets an ID of its own.
func TestIDsOfOfflineStanzas(t *testing.T) {
	inCluster(t, func(w *world) {
		m := el(`<message from="romeo@example.net"><body>Hi</body></message>`)
		w.Message(juliet, "", m)
		w.Offline("Juliet@Example.com/phone", m)
		w.Offline(juliet, w.chat("archived"))
		for range 2 {
			w.Offline(juliet, el(`<presence type="subscribe" from="paris@example.net"/>`))
		}
		var ids []string
		for _, ev := range raised[push.Offline](w) {
			require.Equal(w, juliet, ev.Account)
			ids = append(ids, ev.Stanza.ID)
		}
		require.Equal(w, []string{raised[push.ArchiveAdded](w)[0].Stanza.ID, "archived"}, ids[:2])
		require.NotEqual(w, ids[2], ids[3])
	})
}

// The server stores a message offline that a session has or had in its queue.
// That is silent only if the session has ended, and another client has the
// message.
func TestOfflineCopyOfAReceivedMessage(t *testing.T) {
	for _, c := range []struct{ ended, received, raises bool }{
		{true, true, false}, {true, false, true}, {false, true, true},
	} {
		inCluster(t, func(w *world) {
			phone, laptop := w.login("phone"), w.login("laptop")
			m := w.chat("1", phone, laptop)
			if c.received {
				laptop.FromClient(ack(1))
			}
			if c.ended {
				phone.Close()
			}
			w.Offline(juliet, m)
			require.Equal(w, c.raises, len(raised[push.Offline](w)) == 1, c)
		})
	}
}

// The offline message has notified the device, so the session does not report
// it as missed.
func TestSessionDoesNotWaitForOfflineMessage(t *testing.T) {
	inCluster(t, func(w *world) {
		w.login("phone")
		w.Offline(juliet, w.chat("1"))
		time.Sleep(time.Minute)
		require.Empty(w, raised[push.AckDelayed](w))
	})
}

func TestUnusableEventIsRefused(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.Raise(push.Ping{})
		require.Contains(c, c.logged(), "the event is unusable")
		_, err := c.Handle(c.Context(), push.Ping{})
		require.ErrorIs(c, err, push.ErrEvent)
		require.Empty(c, c.takeTried())
	})
}

// Handle and Wait wait for earlier events, until their context ends. A nil
// context never ends.
func TestContextLimitsWaiting(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		c.answerWith(func(context.Context, push.Event) error {
			time.Sleep(time.Second)
			return nil
		})
		c.chat("1")
		ctx, cancel := context.WithTimeout(c.Context(), time.Millisecond)
		defer cancel()
		_, err := c.Handle(ctx, push.Ping{Account: juliet})
		require.ErrorIs(c, err, context.DeadlineExceeded)
		require.ErrorIs(c, c.Wait(ctx, juliet), context.DeadlineExceeded)

		var endless context.Context
		require.NoError(c, c.Wait(endless, juliet))
		require.Len(c, raised[push.Event](c.world), 1)
		c.failWith(push.ErrStore)
		c.chat("2")
		c.answerWith(nil)
		require.NoError(c, c.Close(endless))
	})
}

func TestCloseReportsPendingEvents(t *testing.T) {
	inStuckCluster(t, func(t *testing.T, c *stuckCluster) {
		c.logIn(2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.EqualError(t, c.Close(ctx),
			"pushhost: closed with pending events: context deadline exceeded")
	})
}

// A test of package pushtest looks for mistakes, but Close returns them only
// with Config.Strict.
func TestCloseReturnsMistakesOnlyIfStrict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *server
		pushtest.Integration(&failures{TB: t},
			func(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
				s = newServer(t, build{mistake: "Disconnected twice"}, false, service)
				return s.suite()
			})
		require.NoError(t, s.host.Close(t.Context()))
		require.NotEmpty(t, s.host.Misuses())
	})
}

// The log names the first calls after Close. A further Close sums up the rest.
func TestCallsAfterCloseAreLogged(t *testing.T) {
	inFlakyCluster(t, func(c *flakyCluster) {
		require.NoError(c, c.Close(c.Context()))
		for i := range 5 {
			c.Offline(juliet, c.chat(fmt.Sprint(i)))
		}
		c.Raise(push.Ping{Account: juliet})
		require.Equal(c, 3, strings.Count(c.logged(), "the Host is closed, so an event is lost"))
		require.NoError(c, c.Close(c.Context()))
		require.Contains(c, c.logged(), `an event is lost (summary)" times=8 `)
		require.Empty(c, c.takeTried())
	})
}
