package test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestDeferredCallsAge lets a call wait for the Store for longer than it can
// ring. Whichever event contains it, the device is notified of a missed call.
func TestDeferredCallsAge(t *testing.T) {
	call := callStanza("m1", ContentCall, CallPropose)
	for _, ev := range []Event{
		ArchiveAdded{Account: juliet, Stanza: call},
		Offline{Account: juliet, Stanza: call},
		StanzaQueued{Session: phoneSession, Stanza: call},
		AckDelayed{Session: phoneSession, Stanzas: []Stanza{call}},
		HibernationStart{Session: phoneSession, Stanzas: []Stanza{call}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var svc service
			down := on()
			memory := NewMemoryStore()
			keep(t, memory, juliet, phone)
			store := &hookedStore{Store: memory, before: failing("List", down)}
			e := newEngine(t, Config{Publisher: &svc, Store: store})
			handle(t, e, SessionRestored{
				Session: phoneSession, Bound: phone, IsBound: true, Hibernated: true,
			}, ev)
			pass(2 * time.Minute)
			down.Store(false)
			pass(2 * time.Minute)
			require.NoError(t, e.Close(t.Context()))
			require.Len(t, svc.published(), 1, ev.Name())
			assert.Equal(t, ClassImportant, svc.published()[0].Class, ev.Name())
		})
	}
}

// TestDeferredRoomMessages checks what the Engine keeps of a room's messages
// while they wait for the Store. It has its own list of the occupants, and no
// XML that is too large for a notification.
func TestDeferredRoomMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &hookedStore{Store: NewMemoryStore(), before: failing("List", on())}
		e := newEngine(t, Config{Publisher: &service{}, Store: store})
		st := message("m1")
		st.From = "verona@rooms.example.net/romeo"
		st.Type = MessageGroupchat
		large := st
		large.XML = "<message>" + strings.Repeat("<x/>", 5000) + "</message>"
		joined := []string{"s1"}
		handle(t, e,
			RoomMessage{Account: juliet, Joined: joined, Stanza: large},
			Groupchat{Account: juliet, Stanza: large})
		joined[0] = "s2"

		var unsent *UnsentError
		require.ErrorAs(t, e.Close(t.Context()), &unsent)
		assert.Equal(t, []Event{
			RoomMessage{Account: juliet, Joined: []string{"s1"}, Stanza: st},
			Groupchat{Account: juliet, Stanza: st},
		}, unsent.Undecided)
	})
}
