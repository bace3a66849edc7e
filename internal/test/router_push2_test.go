package test

import (
	"context"
	"encoding/xml"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
)

// TestRouterPush2 checks that a publish of Push 2.0 succeeds if there is no
// error in time. An error only counts if it has the right ID and comes from the
// push service.
func TestRouterPush2(t *testing.T) {
	const unavailable = `<error type='cancel'><service-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>`
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan string, 8)
		r := &push.Router{Host: "example.com", Limit: 4, Send: func(_ context.Context, to string,
			stanza []byte) error {
			assert.Equal(t, "push.example.net", to)
			var m push2Message
			assert.NoError(t, xml.Unmarshal(stanza, &m))
			sent <- m.ID
			return nil
		}}
		k := newWebKeys(t)
		publish := func(n *push.Notification) (chan error, string) {
			done := make(chan error, 1)
			go func() { done <- r.Publish(t.Context(), n) }()
			return done, <-sent
		}
		begin := time.Now()
		done, id := publish(notification2(nil))
		for _, stranger := range []string{
			`<iq type='result' from='push.example.net' id='` + id + `'/>`,
			`<iq type='error' from='push.example.net' id='` + id + `'>` + unavailable + `</iq>`,
			`<message from='push.example.net' id='` + id + `'><body>hi</body></message>`,
			`<message type='error' from='evil.example' id='` + id + `'>` + unavailable + `</message>`,
			`<message type='error' from='push.example.net' id='x'>` + unavailable + `</message>`,
			`<presence type='error' from='push.example.net' id='` + id + `'/>`,
		} {
			ours, err := r.HandleReply([]byte(stranger))
			assert.NoError(t, err)
			assert.False(t, ours, stranger)
		}
		assert.False(t, r.Reply("push.example.net", id, nil))
		require.NoError(t, <-done)
		assert.Equal(t, 2*time.Second, time.Since(begin))
		late, err := r.HandleReply([]byte(`<message type='error' from='push.example.net' id='` +
			id + `'>` + unavailable + `</message>`))
		require.NoError(t, err)
		assert.False(t, late)

		for name, reply := range map[string]func(id string) (bool, error){
			"bytes": func(id string) (bool, error) {
				return r.HandleReply([]byte(`<message xmlns='jabber:server' type='error' from='Push.example.net' to='example.com' id='` +
					id + `'><notification xmlns='urn:xmpp:push2:0'/>` + unavailable + `</message>`))
			},
			"parsed": func(id string) (bool, error) {
				return r.Reply("push.example.net", id,
					&push.ReplyError{Type: "cancel", Condition: "service-unavailable"}), nil
			},
		} {
			done, id := publish(notification2(nil))
			ours, err := reply(id)
			require.NoError(t, err)
			assert.True(t, ours, name)
			assert.Equal(t, &push.ReplyError{Type: "cancel", Condition: "service-unavailable"},
				<-done, name)
		}

		// Each stanza has its own message. An error for one of them counts as
		// an error for all.
		done, _ = publish(notification2(k.webPush(), carriedOf(t, wherefore, "a1"),
			carriedOf(t, wherefore, "a2")))
		second := <-sent
		assert.True(t, r.Reply("push.example.net", second,
			&push.ReplyError{Type: "wait", Condition: "resource-constraint"}))
		assert.Equal(t, &push.ReplyError{Type: "wait", Condition: "resource-constraint"}, <-done)

		// Nothing remains in memory, so there is space for four publishes each
		// time.
		for range 3 {
			four := notification2(k.webPush(), carriedOf(t, wherefore, ""), carriedOf(t, wherefore,
				""), carriedOf(t, wherefore, ""), carriedOf(t, wherefore, ""))
			done, _ := publish(four)
			for range 3 {
				<-sent
			}
			require.NoError(t, <-done)
			five := *four
			five.Carried = append(five.Carried, four.Carried[0])
			done, _ = publish(&five)
			assert.ErrorIs(t, <-done, push.ErrTooManyOpen)
			for range 3 {
				<-sent
			}
		}
		r.Send = func(context.Context, string, []byte) error { return errors.New("queue full") }
		assert.ErrorContains(t, r.Publish(t.Context(), notification2(nil)), "queue full")
	})
}

func TestMelliumPush2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer atomic.Value // type of the error in the reply, as a string
		answer.Store("")
		seen := make(chan push2Message, 8)
		near, _ := serverPair(t, "example.com", "push.example.net",
			xmpp.HandlerFunc(func(rw xmlstream.TokenReadEncoder, start *xml.StartElement) error {
				var m push2Message
				if err := xml.NewTokenDecoder(xmlstream.MultiReader(xmlstream.Token(*start),
					rw)).Decode(&m); err != nil {
					return err
				}
				seen <- m
				typ := answer.Load().(string)
				if typ == "" {
					return nil
				}
				msg, err := stanza.NewMessage(*start)
				if err != nil {
					return err
				}
				_, err = xmlstream.Copy(rw,
					msg.Error(stanza.Error{
						Type: stanza.ErrorType(typ), Condition: stanza.ResourceConstraint,
					}))
				return err
			}))
		p := mellium.Publisher{Session: near}
		k := newWebKeys(t)
		begin := time.Now()
		require.NoError(t,
			p.Publish(t.Context(), notification2(k.webPush(), carriedOf(t, wherefore, "a1"),
				carriedOf(t, wherefore, "a2"))))
		assert.Equal(t, 2*time.Second, time.Since(begin))
		for range 2 {
			m := <-seen
			assert.Equal(t, "Wherefore art thou?",
				sceStanza(t, k.open(t, m.Notification.Encrypted.Payload)).Body)
		}
		answer.Store("wait")
		var re *push.ReplyError
		require.ErrorAs(t, p.Publish(t.Context(), notification2(nil)), &re)
		assert.Equal(t, push.ReplyError{Type: "wait", Condition: "resource-constraint"}, *re)
		assert.Equal(t, "https://push.example.net/abc", (<-seen).Notification.Client)
		time.Sleep(time.Second) // until the background goroutine has ended
	})
}
