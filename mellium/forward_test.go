package mellium_test

import (
	"crypto/tls"
	"encoding/xml"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// TestForward uses a service that is not allowed, and so needs no network. The
// Link says so only if it has understood the request. TestMelliumExample in
// package pushlink goes the whole way.
func TestForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link, err := pushlink.New(pushlink.Config{
			Domain: "example.com",
			Certificate: func() (*tls.Certificate, error) {
				return &tls.Certificate{Certificate: [][]byte{nil}, PrivateKey: "unused"}, nil
			},
			Policy: push.Policy{AllowedServices: "other.example.net"},
		})
		require.NoError(t, err)
		defer link.Close()
		replies := make(chan pushhost.Tokens, 2)
		s := &mellium.Session{
			JID:   jid.MustParse("juliet@example.com/phone"),
			Reply: func(e pushhost.Tokens) { replies <- e },
		}
		for _, text := range []string{
			`<message xmlns="jabber:client" to="push.example.net"/>`,
			`<iq xmlns="jabber:client" xml:lang="en" type="set" id="1" to="push.example.net">` +
				`<c:command xmlns:c="http://jabber.org/protocol/commands" node="register">` +
				`<x xmlns="jabber:x:data"/></c:command></iq>`,
		} {
			tokens, err := xmlstream.ReadAll(pushhost.XML(text).TokenReader())
			require.NoError(t, err)
			s.Forward(link, tokens)
		}
		synctest.Wait()

		require.Len(t, replies, 1)
		var reply struct {
			stanza.IQ
			Error stanza.Error `xml:"error"`
		}
		require.NoError(t, xml.NewTokenDecoder((<-replies).TokenReader()).Decode(&reply))
		assert.Equal(t, "1", reply.ID)
		assert.Equal(t, s.JID.String(), reply.To.String())
		assert.Equal(t, stanza.NotAllowed, reply.Error.Condition)
	})
}
