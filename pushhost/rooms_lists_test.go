package pushhost_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the lists of rooms that Snikket for iOS and Siskin send.

const (
	snikketService = "push-ios.snikket.net"
	siskinService  = "push.tigase.im"
	choir          = "choir@rooms.example.net"

	textLine    = `<body>Dinner</body>`
	mentionLine = `<body>Jule, dinner</body>`
	omemoLine   = `<encrypted xmlns="eu.siacs.conversations.axolotl">` +
		`<payload>AAAA</payload></encrypted>`
	mixLine = textLine +
		`<mix xmlns="urn:xmpp:mix:core:1"><jid>nurse@example.net</jid></mix>`
)

// enableCounter counts the calls of Enable, and can let one of them fail.
type enableCounter struct {
	push.MemoryStore
	calls, failAt atomic.Int32
}

func (s *enableCounter) Enable(
	ctx context.Context, r push.Registration, limit int,
) ([]push.Registration, error) {
	if s.calls.Add(1) == s.failAt.Load() {
		return nil, errors.New("down")
	}
	return s.MemoryStore.Enable(ctx, r, limit)
}

// listingApp is an app that lists the rooms that are open and not muted.
type listingApp struct {
	*world
	s     *pushhost.Session
	key   push.Key
	store *enableCounter
}

type listStories map[string]func(a *listingApp)

func playLists(t *testing.T, service string, stories listStories) {
	for name, story := range stories {
		t.Run(name, func(t *testing.T) {
			store := new(enableCounter)
			inWorld(t, push.Config{Store: store}, func(w *world) {
				key := push.Key{Service: service, Node: "phone"}
				story(&listingApp{world: w, s: w.login("phone"), key: key, store: store})
			})
		})
	}
}

func (a *listingApp) list(rooms ...string) { a.listAs("always", rooms...) }

func (a *listingApp) listAs(allow string, rooms ...string) {
	var list strings.Builder
	for _, r := range rooms {
		fmt.Fprintf(&list, `<room jid=%q allow=%q nick="Jule"/>`, r, allow)
	}
	time.Sleep(time.Second)
	answer := a.s.FromClient(el(`<iq type="set" id="e%d">`+
		`<enable xmlns="urn:xmpp:push:0" jid=%q node="phone">`+
		`<priority xmlns="tigase:push:priority:0"/>`+
		`<groupchat xmlns="tigase:push:filter:groupchat:0">%s</groupchat></enable></iq>`,
		time.Now().Unix(), a.key.Service, &list))
	require.Nil(a, answer.Refusal)
	require.NoError(a, answer.Err)
}

func joinAs(s *pushhost.Session, affiliation string, rooms ...string) {
	for _, r := range rooms {
		s.FromClient(el(`<presence to="%s/Jule"><x xmlns="http://jabber.org/protocol/muc"/>`+
			`</presence>`, r))
		s.ToClient(el(`<presence from="%s/Jule"><x xmlns="http://jabber.org/protocol/muc#user">`+
			`<item affiliation=%q/><status code="110"/></x></presence>`, r, affiliation))
	}
}

func (a *listingApp) join(rooms ...string) { joinAs(a.s, "member", rooms...) }

// leave closes a group in the app, which then sends a list without it. The user
// remains a member.
func (a *listingApp) leave(room string) {
	a.s.FromClient(el(`<presence type="unavailable" to="%s/Jule"/>`, room))
	a.list()
}

func (a *listingApp) relogin() {
	a.s.Close()
	a.s = a.login("phone")
}

func (a *listingApp) restart() {
	require.NoError(a, a.Close(a.Context()))
	a.start()
}

// registerAgain is the login of Siskin that follows each change of a setting.
func (a *listingApp) registerAgain(rooms ...string) {
	a.relogin()
	a.s.FromClient(el(`<iq type="set" id="d">`+
		`<disable xmlns="urn:xmpp:push:0" jid=%q node="phone"/></iq>`, a.key.Service))
	a.list(rooms...)
}

// storeWishes writes the app's registration directly to the Store.
func (a *listingApp) storeWishes(w *wishes.Wishes) {
	r := push.Registration{Account: juliet, Key: a.key, Enabled: time.Now(), Wishes: w}
	_, err := a.store.Enable(a.Context(), r, 10)
	require.NoError(a, err)
}

// enableByHand enables push without Session.FromClient.
func (a *listingApp) enableByHand(w *wishes.Wishes) error {
	time.Sleep(time.Second)
	_, err := a.Handle(a.Context(), push.PushEnable{Session: a.s.ID(), Key: a.key, Wishes: w})
	return err
}

// line sends a room's message to the account, or to a resource and its session.
func (a *listingApp) line(from, content, resource string, s *pushhost.Session) {
	m := el(`<message type="groupchat" from="%s/nurse" to=%q id="g%d">%s</message>`,
		from, juliet+resource, time.Now().Unix(), content)
	a.Message(juliet, "", m)
	if s != nil {
		s.ToClient(m)
	}
}

// asleep checks whom a line for the phone's session alerts.
func (a *listingApp) asleep(from, content string, nodes ...string) {
	a.Helper()
	a.line(from, content, "/phone", a.s)
	a.want(nodes...)
}

// absent checks whom a line for the bare JID alerts.
func (a *listingApp) absent(from, content string, nodes ...string) {
	a.Helper()
	a.line(from, content, "", nil)
	a.want(nodes...)
}

func inNewRoom(content string, nodes ...string) func(*listingApp) {
	return func(a *listingApp) {
		a.list()
		a.join(room)
		a.s.Disconnected()
		a.asleep(room, content, nodes...)
	}
}

func TestNewRoomOnSnikket(t *testing.T) {
	playLists(t, snikketService, listStories{
		"text":    inNewRoom(textLine, "phone"),
		"mention": inNewRoom(mentionLine, "phone"),
		"OMEMO":   inNewRoom(omemoLine, "phone"),
		"logged out and restarted": func(a *listingApp) {
			a.list()
			a.join(room)
			a.s.Close()
			a.restart()
			a.absent(room, omemoLine, "phone")
		},
		"after muting another": func(a *listingApp) {
			a.join(choir)
			a.list()
			a.join(room)
			a.s.Disconnected()
			a.asleep(room, omemoLine, "phone")
		},
		"after a list before joining": func(a *listingApp) {
			a.list(choir)
			a.join(choir, room)
			a.s.Disconnected()
			a.asleep(room, omemoLine, "phone")
		},
		"new MIX channel": func(a *listingApp) {
			a.list()
			a.s.Close()
			a.absent(room, mixLine, "phone")
		},
		"joined first on the desktop": func(a *listingApp) {
			joinAs(a.login("desktop"), "member", room)
			inNewRoom(omemoLine, "phone")(a)
		},
	})
}

func TestMutedRoomOnSnikket(t *testing.T) {
	playLists(t, snikketService, listStories{
		"only group muted": func(a *listingApp) {
			a.list()
			a.join(room)
			a.list()
			a.s.Disconnected()
			for _, content := range []string{textLine, mentionLine, omemoLine} {
				a.asleep(room, content)
			}
		},
		"muted and restarted": func(a *listingApp) {
			a.join(room, "Choir@rooms.example.net")
			a.list(room)
			a.s.Close()
			a.restart()
			a.absent(choir, omemoLine)
			a.absent(room, omemoLine, "phone")
		},
		"muted in a continued session": func(a *listingApp) {
			a.join(room)
			a.list(room)
			a.s.FromClient(ack(1))
			a.s.Disconnected()
			state := a.s.State()
			a.restart()
			a.s = a.continuePhone(state, 1)
			a.s.Resumed(1)
			a.list()
			a.s.Close()
			a.absent(room, omemoLine)
		},
		"unmuted": func(a *listingApp) {
			a.join(room)
			a.list()
			a.list(room)
			a.s.Disconnected()
			a.asleep(room, textLine, "phone")
		},
		"only mentions": func(a *listingApp) {
			a.join(room)
			a.listAs("mentioned", room)
			a.s.Disconnected()
			a.asleep(room, textLine)
			a.asleep(room, mentionLine, "phone")
		},
		"muted MIX channel": func(a *listingApp) {
			a.list(room)
			a.list()
			a.s.Close()
			a.absent(room, mixLine)
		},
		"channel of the desktop": func(a *listingApp) {
			a.list()
			a.s.Close()
			desktop := a.login("desktop")
			joinAs(desktop, "none", room)
			a.line(room, textLine, "/desktop", desktop)
			a.want()
		},
		"logins store nothing": func(a *listingApp) {
			a.join(room, choir)
			a.list(room)
			for range 3 {
				a.relogin()
				a.join(room, choir, "new@rooms.example.net")
			}
			a.want()
			require.EqualValues(a, 1, a.store.calls.Load())
		},
		"too many rooms": inManyRooms(wishes.MaxListed, 3),
		"too many bytes": inManyRooms(100, 400),
	})
}

func inManyRooms(count, digits int) func(*listingApp) {
	return func(a *listingApp) {
		for i := range count {
			a.join(fmt.Sprintf("%0*d@rooms.example.net", digits, i))
		}
		a.join(room)
		a.list(room)
		require.Len(a, raised[push.PushEnable](a.world)[0].Wishes.Rooms, 1)
		a.s.Close()
		a.absent(room, textLine, "phone")
	}
}

func TestOmittedRoomOnSnikket(t *testing.T) {
	playLists(t, snikketService, listStories{
		"muted and listed before joining": func(a *listingApp) {
			a.join(room, choir)
			a.list(choir)
			a.relogin()
			a.list(choir)
			a.join(room, choir)
			a.s.Disconnected()
			a.asleep(room, omemoLine)
		},
		"muted in a stored list": func(a *listingApp) {
			a.s.Close()
			listed := []wishes.Room{{Room: choir, Allow: wishes.RoomAlways}}
			a.storeWishes(&wishes.Wishes{Groupchat: true, Rooms: listed})
			a.restart()
			a.absent(room, omemoLine)
		},
		"left": func(a *listingApp) {
			a.list()
			a.join(room)
			a.leave(room)
			a.s.Close()
			a.absent(room, textLine)
		},
		"left before restarts and another list": func(a *listingApp) {
			a.join(room)
			a.leave(room)
			a.s.Close()
			a.restart()
			a.s = a.login("phone")
			a.join(choir)
			a.list(choir)
			a.s.Close()
			a.restart()
			a.absent(room, textLine)
			a.absent(choir, textLine, "phone")
		},
		"left and listed again": func(a *listingApp) {
			a.join(room)
			a.leave(room)
			a.join(room)
			a.list(room)
			a.s.Close()
			a.absent(room, textLine, "phone")
		},
		"enabled again without options": enableWithoutList(""),
		"enabled again without a list":  enableWithoutList(`away="true"`),
		"thrown out but still listed": func(a *listingApp) {
			a.join(room)
			a.s.ToClient(selfPresence(room+"/Jule", ` type="unavailable"`, ""))
			a.list(room)
			a.s.Close()
			a.absent(room, textLine, "phone")
		},
		"more left rooms than a list holds": func(a *listingApp) {
			a.join(choir)
			const visits = wishes.MaxListed + 5
			for i := range visits {
				party := fmt.Sprintf("party%d@rooms.example.net", i)
				a.join(party)
				a.leave(party)
			}
			a.s.Close()
			a.absent(room, textLine, "phone")
			a.absent(choir, textLine)
			require.EqualValues(a, visits, a.store.calls.Load())
		},
		"muted by another process": func(a *listingApp) {
			a.list(room)
			a.storeWishes(&wishes.Wishes{Rooms: []wishes.Room{{Room: choir}}})
			a.list(room)
			a.s.Close()
			a.restart()
			a.absent(choir, textLine)
		},
		"storing the other process's room fails": func(a *listingApp) {
			a.list(room)
			a.storeWishes(&wishes.Wishes{Rooms: []wishes.Room{{Room: choir}}})
			a.store.failAt.Store(a.store.calls.Load() + 2)
			listed := []wishes.Room{{Room: room, Allow: wishes.RoomAlways}}
			require.ErrorIs(a, a.enableByHand(&wishes.Wishes{Rooms: listed}), push.ErrStore)
			a.s.Close()
			a.absent(room, textLine, "phone")
		},
		"muted by hand or on an older node": func(a *listingApp) {
			a.join(room)
			require.NoError(a, a.enableByHand(&wishes.Wishes{Groupchat: true}))
			a.s.Disconnected()
			a.asleep(room, textLine)
		},
	})
}

// enableWithoutList is the request of an app that does not know the features of
// its server.
func enableWithoutList(attributes string) func(*listingApp) {
	return func(a *listingApp) {
		a.list(room)
		a.s.FromClient(el(`<iq type="set" id="p"><enable xmlns="urn:xmpp:push:0" `+
			`jid=%q node="phone" %s/></iq>`, a.key.Service, attributes))
		a.s.Close()
		a.absent(room, textLine, "phone")
	}
}

func TestUnlistedRoomOnSiskin(t *testing.T) {
	playLists(t, siskinService, listStories{
		"new busy channel": func(a *listingApp) { // its setting is "mention"
			a.list()
			joinAs(a.s, "none", room)
			a.s.Disconnected()
			a.asleep(room, textLine)
		},
		"only group muted": func(a *listingApp) {
			a.join(room)
			a.list()
			a.registerAgain()
			a.join(room)
			a.s.Disconnected()
			a.asleep(room, omemoLine)
		},
		"one of two muted": func(a *listingApp) {
			a.join(room, choir)
			a.list(choir)
			a.registerAgain(choir)
			a.join(room, choir)
			a.s.Disconnected()
			a.asleep(room, omemoLine)
			a.asleep(room, mentionLine)
		},
	})
}

func TestListOfOtherApp(t *testing.T) {
	playLists(t, "push.example.net", listStories{
		"wants no rooms": inNewRoom(mentionLine),
		"lists only a nickname": func(a *listingApp) {
			listed := []wishes.Room{{Room: room, Nick: "Jule"}}
			require.NoError(a, a.enableByHand(&wishes.Wishes{Rooms: listed}))
			a.s.Close()
			a.absent(room, textLine, "phone")
		},
	})
}
