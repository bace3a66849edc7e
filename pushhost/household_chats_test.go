package pushhost_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file tests chats that begin or cease to be silent.

// timedMute mutes all chats until a time, and counts its queries.
type timedMute struct {
	end     time.Time
	tells   bool // it sets ChatInfo.Expires
	fails   atomic.Bool
	queries atomic.Int32
}

func (m *timedMute) Chat(context.Context, string, string) (info push.ChatInfo, _ error) {
	m.queries.Add(1)
	if m.fails.Load() {
		return info, errors.New("the database is down")
	}
	if !time.Now().Before(m.end) {
		return info, nil
	}
	info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
	if m.tells {
		info.Expires = m.end
	}
	return info, nil
}

// A direct chat alerts soon after the end of its mute, without an event. A
// failing hook does not end the mute, and a chat that alerts needs no renewal.
func TestTimedMuteEnds(t *testing.T) {
	mute := new(timedMute)
	inHousehold(t, push.Config{Chats: mute}, asPlainApp, func(h *household) {
		mute.end = time.Now().Add(time.Minute)
		h.phone.Disconnected()
		h.from("romeo", "1", "<body>Hi</body>")
		require.Empty(h, h.kinds(30*time.Second))

		mute.fails.Store(true)
		h.from("romeo", "2", "<body>Hi</body>")
		require.Empty(h, h.kinds(30*time.Second))
		require.EqualValues(h, 2, mute.queries.Load())

		mute.fails.Store(false)
		for _, id := range []string{"3", "4"} {
			h.from("romeo", id, "<body>Hi</body>")
			require.Equal(h, "important", h.kinds(30*time.Second))
		}
		assert.EqualValues(h, 3, mute.queries.Load())
	})
}

// A muted room costs no query for its lines. Its mute ends with
// ChatInfo.Expires.
func TestTimedMuteOfRoomEnds(t *testing.T) {
	mute := &timedMute{tells: true}
	inHousehold(t, push.Config{Chats: mute}, asPlainApp, func(h *household) {
		mute.end = time.Now().Add(time.Minute)
		h.fallAsleep(true)
		for _, id := range []string{"1", "2", "3"} {
			h.phone.get(h.line("romeo", id))
			require.Empty(h, h.kinds(20*time.Second))
		}
		require.EqualValues(h, 1, mute.queries.Load())
		h.phone.get(h.line("romeo", "4"))
		assert.Equal(h, "important", h.kinds(time.Second))
	})
}

type changingRoster struct{ hasRomeo atomic.Bool }

func (r *changingRoster) Contact(context.Context, string, string) (bool, error) {
	return r.hasRomeo.Load(), nil
}

// A stranger who has become a contact alerts, without an event.
func TestNewContactAlerts(t *testing.T) {
	const ignoresStrangers = `<enable xmlns="urn:xmpp:push:0" jid="push.example.net" ` +
		`node="phone"><ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/></enable>`
	roster := new(changingRoster)
	inHousehold(t, push.Config{Contacts: roster}, ignoresStrangers, func(h *household) {
		h.phone.Disconnected()
		h.from("romeo", "1", "<body>Hi</body>")
		require.Empty(h, h.kinds(10*time.Second))
		roster.hasRomeo.Store(true)
		h.from("romeo", "2", "<body>Hi</body>")
		assert.Equal(h, "important", h.kinds(time.Second))
	})
}

// The user blocks a sender while the push service fails. His message, his call
// and his request then never reach her phone, but those of others do.
func TestBlockedSenderStaysSilent(t *testing.T) {
	for blocked, want := range map[string]string{
		"Romeo@example.net":   "",
		"example.net":         "",
		"rooms.example.net":   "urgent",
		"example.net/a":       "urgent",
		"tybalt@example.net":  "urgent",
		"romeo@example.net/b": "urgent",
	} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			h.phone.Disconnected()
			h.beginOutage()
			h.from("romeo", "1", "<body>Hi</body>")
			request := el(`<presence type="subscribe" from="romeo@example.net" to=%q/>`, juliet)
			h.Offline(juliet, request)
			h.phone.get(request)
			h.from("romeo", "2", `<propose xmlns="urn:xmpp:jingle-message:0" id="c"/>`)
			h.desk.FromClient(el(`<iq type="set" id="b"><block xmlns="urn:xmpp:blocking">`+
				`<item jid=%q/></block></iq>`, blocked))
			h.endOutage()
			assert.Equal(h, want, h.kinds(time.Hour), blocked)
		})
	}
}

// A message of a blocked domain or occupant does not alert, wherever it waits.
func TestBlockedDomainStaysSilent(t *testing.T) {
	const private = `<x xmlns="http://jabber.org/protocol/muc#user"/>`
	for name, prepare := range map[string]func(h *household){
		"a dead connection": func(*household) {},
		"no session":        func(h *household) { h.phone.Close() },
	} {
		for blocked, want := range map[string]string{
			"example.net": "", "romeo@example.net/a": "", "example.org": "important",
		} {
			inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
				prepare(h)
				h.beginOutage()
				h.from("romeo", "1", "<body>Hi</body>"+private)
				h.desk.FromClient(el(`<iq type="set" id="b"><block xmlns="urn:xmpp:blocking">`+
					`<item jid=%q/></block></iq>`, blocked))
				h.endOutage()
				assert.Equal(h, want, h.kinds(time.Hour), "%s, %s", name, blocked)
			})
		}
	}
}

// Juliet blocks a list of domains while her phone has a long queue. Each reading
// of the queue allocates.
func TestBlockingManyDomainsReadsTheQueueOnce(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		for i := range 300 {
			h.toPhone("romeo", fmt.Sprint(i), `<body>Hi</body>`)
		}
		h.after(time.Minute)
		requests := 0
		allocations := func(domains int) float64 {
			var items strings.Builder
			for i := range domains {
				fmt.Fprintf(&items, `<item jid="spam%d.example"/>`, i)
			}
			return testing.AllocsPerRun(1, func() {
				requests++
				h.desk.FromClient(el(`<iq type="set" id="b%d"><block xmlns="urn:xmpp:blocking">`+
					`%s</block></iq>`, requests, items.String()))
				synctest.Wait()
			})
		}
		assert.Less(h, allocations(64), 10*allocations(1))
	})
}

// An open app alerts for a subscription request only if it does not acknowledge
// it, whichever of the server's two calls comes first.
func TestRequestToOpenApp(t *testing.T) {
	request := el(`<presence type="subscribe" from="romeo@example.net" to=%q/>`, juliet)
	store := func(h *household) { h.Offline(juliet, request) }
	deliver := func(h *household) { h.phone.get(request) }
	acknowledge := func(h *household) {
		time.Sleep(300 * time.Millisecond)
		h.phone.ackAll()
	}
	for name, c := range map[string]struct {
		steps []func(*household)
		want  string
	}{
		"stored first":    {[]func(*household){store, deliver, acknowledge}, ""},
		"delivered first": {[]func(*household){deliver, store, acknowledge}, ""},
		"dead connection": {[]func(*household){store, deliver}, "important"},
		"not delivered":   {[]func(*household){store, acknowledge}, "important"},
	} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			for _, step := range c.steps {
				step(h)
			}
			assert.Equal(h, c.want, h.kinds(2*time.Second), name)
			assert.Empty(h, h.kinds(time.Hour), name)
		})
	}
}

// A room sends a private message to two clients. The logged-out phone rings
// once, although slow queries for muted chats hold the second copy up.
func TestPrivateCopiesWhileEngineLags(t *testing.T) {
	slow := chatsFunc(func(chat string) (info push.ChatInfo) {
		if chat != room {
			time.Sleep(4 * time.Second)
			info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
		}
		return info
	})
	inWorld(t, push.Config{Chats: slow}, func(w *world) {
		w.phone("phone").Close()
		join(w.login("desk"), "juliet")
		join(w.login("laptop"), "juliet")
		w.Message(juliet, "a1", whispered("desk", "p"))
		for _, name := range []string{"paris", "tybalt", "nurse", "peter"} {
			w.Message(juliet, name, el(`<message type="chat" from="%s@example.net/a" to=%q>`+
				`<body>Hi</body></message>`, name, juliet))
		}
		w.Message(juliet, "a2", whispered("laptop", "p"))
		time.Sleep(time.Minute)
		w.want("phone")

		// Romeo's client uses the same id for his next message.
		w.Message(juliet, "a3", whispered("desk", "p"))
		w.want("phone")
		require.NoError(w, w.Close(w.Context())) // the clients have got no copies
		w.start()
	})
}
