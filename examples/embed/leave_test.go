package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/internal/test/peer"
	tree "github.com/xmpp-push/push/internal/wire/element"
)

const nsRegister = "jabber:iq:register"

var (
	unregister = `<iq type="set" id="u" to="` + room + `">` +
		`<query xmlns="` + nsRegister + `"><remove/></query></iq>`
	mention = `<message type="groupchat" to="` + room + `"><body>juliet, come</body></message>`
	// enableForRoom asks for all of the room's messages, as Snikket does.
	enableForRoom = `<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="token">` +
		`<groupchat xmlns="tigase:push:filter:groupchat:0">` +
		`<room jid="` + room + `" allow="always"/></groupchat></enable>`
)

// setSwitch does what Siskin and Snikket do when their user joins the room,
// leaves it, or moves its switch. It returns the switch's previous state.
func (s *story) setSwitch(c *peer.Client, on bool) (wasOn bool) {
	reply, err := c.Request(s.Context(), "get", room, tree.New(nsRegister, "query"))
	require.NoError(s, err)
	const offline = "{http://tigase.org/protocol/muc}offline"
	form := reply.String()
	require.Contains(s, form, `var='muc#register_roomnick' type='text-single'`)
	require.Contains(s, form, `var='`+offline+`' type='boolean'`)
	wasOn = strings.Contains(form, `type='boolean'><value>true<`)
	request := tree.New(nsRegister, "query")
	switch {
	case on == wasOn:
		return wasOn
	case on:
		request.Add(tree.Form("submit", xmpp.NSRoom+"#register",
			"muc#register_roomnick", "juliet", offline, "true"))
	default:
		request.Add(tree.New(nsRegister, "remove"))
	}
	_, err = c.Request(s.Context(), "set", room, request)
	require.NoError(s, err)
	return wasOn
}

func TestSwitchOfRoom(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		phone, nurse := s.phone(), s.connect("nurse", "laptop")
		info, err := phone.Request(t.Context(), "get", room, tree.New(xmpp.NSInfo, "query"))
		require.NoError(t, err)
		assert.Contains(t, info.String(), nsRegister, "Siskin disables the switch otherwise")
		s.write(nurse, join)
		s.write(phone, join)
		assert.True(t, s.setSwitch(phone, false), "she has joined")
		s.write(nurse, line)
		assert.True(t, s.receives(phone, "Hi all"), "her app is still in the room")
		phone.Drop()
		s.write(nurse, line)
		assert.Zero(t, s.rings())

		phone, err = phone.Resume(s.dial())
		require.NoError(t, err)
		assert.False(t, s.setSwitch(phone, true))
		phone.Drop()
		s.write(nurse, line)
		assert.Equal(t, 1, s.rings())
	})
}

// Each story begins with Juliet's phone in the room.
func TestLeaveRoom(t *testing.T) {
	laptop := func(s *story, stanzas string) { s.write(s.connect("juliet", "laptop"), stanzas) }
	for name, c := range map[string]struct {
		play  func(s *story, phone *peer.Client)
		rings int
	}{
		"as Snikket does": {func(s *story, phone *peer.Client) {
			s.write(phone, leave)
			s.setSwitch(phone, false)
			phone.Close()
		}, 0},
		"before a crash": {func(s *story, phone *peer.Client) {
			s.write(phone, unregister+leave)
			s.crash()
		}, 0},
		"while her phone sleeps in the room": {func(s *story, phone *peer.Client) {
			phone.Drop()
			laptop(s, join+unregister+leave)
			s.restart()
		}, 0},
		"while her laptop stays, and goes away": {func(s *story, phone *peer.Client) {
			other := s.connect("juliet", "laptop")
			s.write(other, join)
			s.write(phone, leave+unregister)
			phone.Close()
			s.write(other, `<presence to="`+room+`/juliet"><show>away</show></presence>`)
		}, 0},
		"while her laptop stays, and her app still lists the room": {
			func(s *story, phone *peer.Client) {
				require.Equal(s, "result", s.set(phone, juliet, enableForRoom))
				s.write(s.connect("juliet", "laptop"), join)
				s.write(phone, leave+unregister)
				phone.Close()
			}, 0},
		"and she joins again": {func(s *story, phone *peer.Client) {
			s.write(phone, leave+unregister)
			phone.Close()
			laptop(s, join+leave)
		}, 1},
		"and her app renews its join": {func(s *story, phone *peer.Client) {
			s.write(phone, unregister+`<presence to="`+room+`/juliet">`+
				`<x xmlns="`+xmpp.NSRoom+`"/></presence>`)
			phone.Drop()
		}, 0},
		"as Gajim does, and she joins again": {func(s *story, phone *peer.Client) {
			s.write(phone, unregister+leave)
			assert.Equal(s, "error", s.set(phone, room, query), "she has left")
			s.write(phone, join)
			phone.Close()
		}, 1},
		"only with a presence": {func(s *story, phone *peer.Client) {
			s.write(phone, leave)
			phone.Close()
			s.restart()
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(t *testing.T, s *story) {
				phone := s.phone()
				s.write(phone, join+line)
				c.play(s, phone)
				require.Zero(t, s.rings())
				nurse := s.connect("nurse", "laptop")
				s.write(nurse, join+line)
				assert.Equal(t, c.rings, s.rings(), "a line")
				s.write(nurse, mention)
				assert.Equal(t, c.rings, s.rings(), "a mention")

				s.write(nurse, `<message to="`+juliet+`">`+
					`<x xmlns="jabber:x:conference" jid="`+room+`"/></message>`)
				assert.Equal(t, 1, s.rings(), "an invitation")
				s.fromRemote([]byte(`<message from="` + room + `" to="` + juliet + `">` +
					`<x xmlns="` + xmpp.NSRoom + `#user">` +
					`<invite from="romeo@example.net"/></x></message>`))
				assert.Equal(t, 1, s.rings(), "an invitation through the room")
			})
		})
	}
}
