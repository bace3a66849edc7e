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
