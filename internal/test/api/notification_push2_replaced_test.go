package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests an app of Push 2.0 that enables its endpoint again.

// TestPush2AppReturns lets an app enable its endpoint with new keys, and log
// out before it has fetched a message. The message must notify it once.
func TestPush2AppReturns(t *testing.T) {
	busy := &ReplyError{Type: "wait", Condition: "resource-constraint"}
	for _, c := range []struct {
		name      string
		resources []string
		takes     time.Duration // until the first publish has its reply
		reply     error
		retries   int
	}{
		{"same resource", []string{"a"}, 0, busy, 1},
		{"waiting", []string{"b"}, 0, busy, 1},
		{"in flight and failed", []string{"b"}, 5 * time.Second, busy, 1},
		{"in flight and accepted", []string{"b"}, 5 * time.Second, nil, 0},
		{"in flight and refused", []string{"b"}, 5 * time.Second, &ReplyError{Type: "cancel"}, 0},
		{"twice", []string{"b", "c"}, 5 * time.Second, busy, 1},
		{"back to the first resource", []string{"b", "a"}, 5 * time.Second, busy, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				retries := make(chan []Carried, 10)
				start := time.Now()
				publish := func(_ context.Context, n *Notification) error {
					if time.Since(start) < time.Millisecond {
						time.Sleep(c.takes)
						return c.reply
					}
					retries <- n.Carried
					return nil
				}
				e, err := New(Config{
					Host:      "example.com",
					Store:     NewMemoryStore(),
					Publisher: PublisherFunc(publish),
				})
				require.NoError(t, err)
				defer e.Close(t.Context())

				keys := visitWithNewKeys(t, e, "a")
				handle(t, e, Offline{Account: juliet, Stanza: carriedOf(t, wherefore, "").Stanza})
				time.Sleep(time.Millisecond)
				for _, resource := range c.resources {
					keys = visitWithNewKeys(t, e, resource)
				}
				time.Sleep(time.Hour)
				require.Len(t, retries, c.retries)
				for range c.retries {
					carried := <-retries
					require.Len(t, carried, 1)
					assert.Equal(t, keys.Public, carried[0].Send.Public)
				}
			})
		})
	}
}

// TestPush2ReturnedAppMissesEndedCall lets a page reload while the publish of a
// call awaits its reply. The caller hangs up, and then that publish fails. The
// browser must be told of a missed call, and must not ring.
func TestPush2ReturnedAppMissesEndedCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		later := make(chan Class, 10)
		start := time.Now()
		publish := func(_ context.Context, n *Notification) error {
			if time.Since(start) < time.Second {
				time.Sleep(3 * time.Second)
				return &ReplyError{Type: "wait", Condition: "resource-constraint"}
			}
			later <- n.Class
			return nil
		}
		e, err := New(Config{
			Host:      "example.com",
			Store:     NewMemoryStore(),
			Publisher: PublisherFunc(publish),
		})
		require.NoError(t, err)
		defer e.Close(t.Context())
		fromCaller := func(action string) {
			st := carriedOf(t, `<message from="romeo@example.net/a" type="chat"><`+action+
				` xmlns="urn:xmpp:jingle-message:0" id="c"/></message>`, "").Stanza
			st.ID = action
			handle(t, e, ArchiveAdded{Account: juliet, Stanza: st})
		}

		visitWithNewKeys(t, e, "a")
		fromCaller("propose")
		time.Sleep(time.Second)
		visitWithNewKeys(t, e, "b")
		fromCaller("retract")
		time.Sleep(time.Hour)
		require.Len(t, later, 2)
		assert.Equal(t, ClassPlain, <-later, "the end of the call")
		assert.Equal(t, ClassImportant, <-later, "the missed call")
	})
}

// visitWithNewKeys logs an app in, enables Push 2.0, and logs the app out.
func visitWithNewKeys(t *testing.T, e *Engine, resource string) *wishes.WebPush {
	keys := newWebKeys(t).webPush()
	s := SessionID{Account: juliet, ID: resource}
	key := Key{Service: phone2.Service, Node: Push2Node}
	handle(t, e, SessionOpen{Session: s, JID: juliet + "/" + resource})
	handle(t, e, PushEnable{Session: s, Key: key, Wishes: notification2(keys).Wishes})
	handle(t, e, SessionClose{Session: s})
	return keys
}

// replacedInFlight returns an account whose app has come back in the session
// "b", while the publish for the message "m" is in flight under the given key.
func replacedInFlight(t *testing.T, now time.Time) (inside.Account, Key) {
	a := inside.OpenAccount(juliet, nil)
	a.Load(nil, now, nil)
	w := notification2(newWebKeys(t).webPush()).Wishes
	facts := Facts{Now: now}
	login := func(resource string) SessionID {
		s := SessionID{Account: juliet, ID: resource}
		key := Key{Service: phone2.Service, Node: Push2Node}
		a.Handle(SessionOpen{Session: s, JID: juliet + "/" + resource}, facts, nil)
		a.Handle(PushEnable{Session: s, Key: key, Wishes: w}, facts, nil)
		return s
	}
	a.Handle(SessionClose{Session: login("a")}, facts, nil)
	st := carriedOf(t, wherefore, "").Stanza
	st.ID = "m"
	st.From = "romeo@example.net/orchard"
	a.Handle(Offline{Account: juliet, Stanza: st}, facts, nil)
	keys := a.Due(now, nil, nil)
	require.Len(t, keys, 1)
	_, ok := a.Begin(keys[0], now, nil)
	require.True(t, ok)
	login("b")
	return a, keys[0]
}

// TestPush2ReturnedAppHasMessage checks that the publish of a replaced
// registration is not repeated for a message that the user no longer needs.
func TestPush2ReturnedAppHasMessage(t *testing.T) {
	now := time.Unix(1e9, 0)
	for _, ev := range []Event{
		Acknowledged{Session: SessionID{Account: juliet, ID: "b"}, IDs: []string{"m"}},
		Displayed{Account: juliet, Chat: "romeo@example.net", UpTo: "m"},
	} {
		a, key := replacedInFlight(t, now)
		a.Handle(ev, Facts{Now: now}, nil)
		var e Effects
		a.End(key, Reply{Missing: true}, now, &e)
		assert.Len(t, e.Drops, 1, "%T", ev)
		assert.Empty(t, a.Due(now.Add(time.Minute), nil, nil), "%T", ev)
	}
}

// TestPush2ReplacedAndInterrupted checks that the publish of a replaced
// registration is repeated if the process that sent it has ended.
func TestPush2ReplacedAndInterrupted(t *testing.T) {
	now := time.Unix(1e9, 0)
	a, _ := replacedInFlight(t, now)
	var e Effects
	a.Interrupted(now, &e)
	assert.Empty(t, e.Drops)
	assert.Len(t, a.Due(now, nil, nil), 1)
}

// TestPush2ReplacedInSnapshot checks that a restored account does the same as
// the original when the publish of a replaced registration fails.
func TestPush2ReplacedInSnapshot(t *testing.T) {
	now := time.Unix(1e9, 0)
	a, key := replacedInFlight(t, now)
	data, _ := a.MarshalBinary()
	restored, err := inside.RestoreAccount(juliet, nil, data)
	require.NoError(t, err)
	restored.Load(a.Registrations(), now, nil)
	a.End(key, Reply{Missing: true}, now, nil)
	restored.End(key, Reply{Missing: true}, now, nil)
	want, _ := a.MarshalBinary()
	got, _ := restored.MarshalBinary()
	assert.Equal(t, want, got)
}
