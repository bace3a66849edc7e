package pushhost_test

import (
	"encoding/xml"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests streams as other programs write them.

func TestBodyDeclaresItsNamespace(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		for i, ns := range []string{``, ` xmlns="jabber:server"`} {
			w.Message(
				juliet, fmt.Sprint(i), el(`<message%s from="romeo@example.net"><body xmlns="jabber:client">Hi</body></message>`, ns))
			w.want("phone")
		}
	})
}

// Session.Send of mellium.im/xmpp removes attributes in place.
func TestReaderChangesTokens(t *testing.T) {
	all, err := xmlstream.ReadAll(xml.NewDecoder(strings.NewReader(string(benchMessage))))
	require.NoError(t, err)
	e := pushhost.Tokens(all)
	before := string(pushhost.XMLOf(e))
	for r := e.TokenReader(); err == nil; {
		var token xml.Token
		if token, err = r.Token(); token != nil {
			start, _ := token.(xml.StartElement)
			clear(start.Attr)
		}
	}
	require.Equal(t, before, string(pushhost.XMLOf(e)))
}

// Tigase sends the status 110 about each client of the account.
func TestSelfPresenceOfOtherClients(t *testing.T) {
	for _, order := range [][]string{{"capulet", "jules"}, {"jules", "capulet"}} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			s.FromClient(el(`<presence to="%s/capulet"/>`, room))
			for _, nick := range order {
				join(s, nick)
			}
			s.ToClient(el(`<presence type="unavailable" from="%s/jules"/>`, room))
			require.Contains(w, string(s.State()), `"nick":"capulet"`)
			s.FromClient(el(`<presence to="%s/juliet"/>`, room))
			join(s, "juliet")
			require.Contains(w, string(s.State()), `"nick":"juliet"`)
		})
	}
}

// The clients of MIX and MUC/Sub get a room's messages without joining it.
func TestRoomWritesToTheAccount(t *testing.T) {
	for _, m := range []pushhost.XML{
		el(`<message type="groupchat" from="%s/123" to="%s" id="1"><body>Hi</body>`+
			`<mix xmlns="urn:xmpp:mix:core:1"><nick>romeo</nick></mix></message>`, room, juliet),
		el(`<message from="%s" to="%s"><event xmlns="http://jabber.org/protocol/pubsub#event">`+
			`<items node="urn:xmpp:mucsub:nodes:messages"><item>%s</item></items></event></message>`,
			room, juliet, said("romeo", "1", "Hi")),
	} {
		inWorld(t, push.Config{}, func(w *world) {
			phone := w.phone("phone")
			w.phone("tablet") // its server does not pass the message on
			w.Message(juliet, "", m)
			phone.ToClient(m)
			phone.FromClient(ack(1))
			time.Sleep(30 * time.Second)
			w.want("tablet")
		})
	}
}

// Openfire names the sender in the <delay/> of a room's history.
func TestHistoryWithRealJID(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		join(w.login("laptop"), "juliet")
		delayed := func(id int) {
			w.Message(juliet, "",
				el(`<message type="groupchat" from="%s/romeo" to="%s/laptop" id="%d"><body>Hi</body>`+
					`<delay xmlns="urn:xmpp:delay" from="romeo@example.net/a" stamp="1999-01-01T00:00:00Z"/></message>`,
					room, juliet, id))
		}
		delayed(1)
		w.want()
		time.Sleep(time.Minute)
		delayed(2) // Romeo has written it without a connection
		w.want("phone")
	})
}

func TestOlderAddresses(t *testing.T) {
	for _, from := range []string{"Romeo♥@example.net/a", "romeo@my_host.example/a"} {
		inWorld(t, push.Config{}, func(w *world) {
			s := w.phone("phone")
			s.Disconnected()
			s.ToClient(el(`<message from="%s"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`, from))
			w.want()
			w.Message(juliet, "",
				pushhost.XML(strings.Replace(string(call()), "paris@example.net/a", from, 1)))
			require.True(w, w.rangForCall())
		})
	}
}
