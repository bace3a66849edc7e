package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	tree "github.com/xmpp-push/push/internal/wire/element"
)

// This file sends to the room and about it what real apps send.

// get sends an IQ, and returns its reply.
func (s *story) get(c *peer.Client, to, payload string) *tree.Element {
	reply, err := c.Ask(s.Context(), `<iq type="get" id="1" to="`+to+`">`+payload+`</iq>`)
	require.NoError(s, err)
	return reply
}

// Borogove pings its nickname first, and takes service-unavailable to mean that
// it is in the room (XEP-0410 §3.2).
func TestBorogoveJoinsRoom(t *testing.T) {
	const ping = `<ping xmlns="urn:xmpp:ping"/>`
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		require.NotNil(t, s.get(phone, room+"/juliet", ping).Find("not-acceptable"))
		s.write(phone, join)
		phone.Drop()
		s.write(s.connect("nurse", "laptop"), join+mention)
		assert.Equal(t, 1, s.rings())

		s.restart()
		phone, err := phone.Resume(s.dial())
		require.NoError(t, err)
		assert.NotNil(t, s.get(phone, room+"/juliet", ping).Find("service-unavailable"))
	})
}

// Fluux reads a bookmark before it writes one, and gives up after an error.
// After a start, it joins the rooms in its bookmarks.
func TestFluuxMutesRoom(t *testing.T) {
	const mute = `<publish node="urn:xmpp:bookmarks:1"><item id="` + room + `">` +
		`<conference xmlns="urn:xmpp:bookmarks:1" name="team" autojoin="true"><nick>juliet</nick>` +
		`<extensions><notify xmlns="urn:xmpp:fluux:0">none</notify></extensions>` +
		`</conference></item></publish>`
	const retract = `<retract node="urn:xmpp:bookmarks:1" notify="true">` +
		`<item id="` + room + `"/></retract>`
	pubsub := func(action string) string {
		return `<pubsub xmlns="http://jabber.org/protocol/pubsub">` + action + `</pubsub>`
	}
	read := func(item string) string {
		return pubsub(`<items node="urn:xmpp:bookmarks:1">` + item + `</items>`)
	}
	readRoom := read(`<item id="` + room + `"/>`)
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		s.write(phone, join)
		require.NotNil(t, s.get(phone, juliet, readRoom).Find("items"))
		require.Equal(t, "result", s.set(phone, juliet, pubsub(mute)))
		require.Equal(t, "result", s.set(phone, juliet, muteRomeo))
		s.crash()
		nurse := s.connect("nurse", "laptop")
		s.write(nurse, join+line)
		assert.Zero(t, s.rings())

		phone = s.phone()
		for _, request := range []string{read(""), readRoom} {
			item := s.get(phone, juliet, request).Find("item")
			assert.Equal(t, room, item.Get("id"))
			assert.Equal(t, "true", item.Find("conference").Get("autojoin"))
			assert.Equal(t, "none", item.Find("notify").Text())
		}
		assert.Nil(t, s.get(phone, juliet, read(`<item id="other@example.net"/>`)).Find("item"))
		assert.Nil(t, s.get(nurse, juliet, read("")).Find("item"), "bookmarks are private")

		require.Equal(t, "result", s.set(phone, juliet, pubsub(retract)))
		assert.Nil(t, s.get(phone, juliet, read("")).Find("item"))
		phone.Close()
		s.write(nurse, line)
		assert.Zero(t, s.rings(), "she is still a member, so the room stays muted")
	})
}

// Siskin logs out in the background, and joins its rooms when it is opened.
func TestSiskinKeepsAlertsOff(t *testing.T) {
	const rejoin = `<presence to="` + room + `/juliet">` +
		`<x xmlns="http://jabber.org/protocol/muc"/></presence>`
	play(t, func(t *testing.T, s *story) {
		phone := s.phone()
		s.write(phone, rejoin)
		require.True(t, s.setSwitch(phone, false))
		phone.Close()
		s.crash()
		nurse := s.connect("nurse", "laptop")
		s.write(nurse, join+line)

		phone = s.phone()
		s.write(phone, rejoin)
		assert.Equal(t, []string{"Hi all"}, s.fetch(phone, room, "").texts, "she still reads it")
		phone.Close()
		s.write(nurse, line)
		assert.Zero(t, s.rings())

		phone = s.phone()
		s.write(phone, rejoin)
		assert.False(t, s.setSwitch(phone, true))
		phone.Close()
		s.write(nurse, line)
		assert.Equal(t, 1, s.rings())
	})
}
