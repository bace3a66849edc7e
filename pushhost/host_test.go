package pushhost_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the events, errors and log lines of the methods of Host.

func TestOff(t *testing.T) {
	for _, h := range []*pushhost.Host{nil, {}} {
		require.Nil(t, h.Open(pushhost.Client{JID: juliet + "/phone"}))
		h.Message(juliet, "1", nil)
		h.Offline(juliet, nil)
		h.Raise(push.Ping{Account: juliet})
		_, err := h.Handle(t.Context(), push.Ping{Account: juliet})
		require.ErrorIs(t, err, push.ErrClosed)
		require.NoError(t, h.Wait(t.Context(), juliet))
		require.Empty(t, h.Misuses())
		require.NoError(t, h.Close(t.Context()))
	}
	for _, s := range []*pushhost.Session{nil, {}} {
		require.Nil(t, s.FromClient(enable("phone")))
		s.ToClient(nil)
		s.Disconnected()
		s.Resumed(1)
		require.Nil(t, s.State())
		require.Nil(t, s.Move())
		require.Zero(t, s.ID())
		s.Close()
	}
	_, _, err := pushhost.New(push.Config{}, push.New)
	require.ErrorContains(t, err, "Config.Host")
	_, _, err = pushhost.New[*push.Engine](push.Config{}, nil)
	require.ErrorContains(t, err, "pass push.New")
}

func TestWaitReturnsRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusal := errors.New("no majority")
		tries := 0
		h := hostOf(t, func(context.Context, push.Event) error { tries++; return refusal })
		defer h.Close(t.Context())
		for try := range 2 {
			h.Message(juliet, "", said("romeo", "1", "Hi"))
			synctest.Wait()
			require.Equal(t, refusal, h.Wait(t.Context(), juliet))
			require.Equal(t, try+1, tries)
		}
		require.NoError(t, h.Wait(t.Context(), "nurse@example.com"))
		time.Sleep(2 * time.Second)
		require.NoError(t, h.Wait(t.Context(), juliet))
	})
}

// TestTwoGoroutines makes each call from several goroutines at once. That is a
// mistake only for ToClient, whose order matters.
func TestTwoGoroutines(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		twice := func(f func(id string)) {
			var wg sync.WaitGroup
			for g := range 2 {
				wg.Go(func() {
					for i := range 100 {
						f(fmt.Sprint(g, "-", i))
					}
				})
			}
			wg.Wait()
		}
		twice(func(id string) {
			other := w.Open(pushhost.Client{JID: juliet + "/" + id})
			s.FromClient(el(`<message to="romeo@example.net" id="%s"/>`, id))
			w.Offline(juliet, w.chat(id, other))
			s.State()
			other.Close()
		})
		require.Empty(w, w.Misuses())
		twice(func(id string) { s.ToClient(slowElement{said("romeo", id, "Hi")}) })
		twice(func(string) { s.Disconnected() })
		twice(func(string) { s.Resumed(0) })
		twice(func(string) { s.Close() })
		twice(func(string) { _ = w.Close(w.Context()) })
		var kinds []string
		for _, m := range w.Misuses() {
			kinds = append(kinds, m.Kind)
		}
		require.Equal(w, []string{"Disconnected-twice", "Resumed-twice", "ToClient-concurrent"},
			slices.Compact(kinds))
		w.start()
	})
}

// slowElement takes time to read, so that simultaneous calls always overlap.
type slowElement struct{ pushhost.Element }

func (e slowElement) TokenReader() xml.TokenReader {
	time.Sleep(time.Millisecond)
	return e.Element.TokenReader()
}

func TestNewRefusesNilHook(t *testing.T) {
	cfg := push.Config{Host: "example.com", Publisher: new(double.Publisher), Chats: chatsFunc(nil)}
	cfg.Store = push.NewMemoryStore()
	_, _, err := pushhost.New(cfg, push.New)
	require.ErrorContains(t, err, "Config.Chats holds a nil")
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

func TestUnusableEventIsRefused(t *testing.T) {
	inCluster(t, func(w *world) {
		w.Raise(push.Ping{})
		require.Contains(w, w.log.String(), "the event is unusable")
		_, err := w.Handle(w.Context(), push.Ping{})
		require.ErrorIs(w, err, push.ErrEvent)
		require.Empty(w, w.takeTried())
	})
}

// Handle and Wait wait for earlier events, until their context ends. A nil
// context never ends.
func TestContextLimitsWaiting(t *testing.T) {
	inCluster(t, func(w *world) {
		w.slowDown()
		w.chat("1")
		ctx, cancel := context.WithTimeout(w.Context(), time.Millisecond)
		defer cancel()
		_, err := w.Handle(ctx, push.Ping{Account: juliet})
		require.ErrorIs(w, err, context.DeadlineExceeded)
		require.ErrorIs(w, w.Wait(ctx, juliet), context.DeadlineExceeded)

		var endless context.Context
		require.NoError(w, w.Wait(endless, juliet))
		require.Len(w, raised[push.Event](w), 1)
		w.failWith(push.ErrStore)
		w.chat("2")
		w.answerWith(nil)
		require.NoError(w, w.Close(endless))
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

// The log names the first calls after Close. A further Close sums up the rest.
func TestCallsAfterCloseAreLogged(t *testing.T) {
	inCluster(t, func(w *world) {
		require.NoError(w, w.Close(w.Context()))
		for i := range 5 {
			w.Offline(juliet, w.chat(fmt.Sprint(i)))
		}
		w.Raise(push.Ping{Account: juliet})
		const warning = "the Host is closed, so an event is lost"
		require.Equal(w, 3, strings.Count(w.log.String(), warning))
		require.NoError(w, w.Close(w.Context()))
		require.Contains(w, w.log.String(), `an event is lost (summary)" times=8 `)
		require.Empty(w, w.takeTried())
	})
}
