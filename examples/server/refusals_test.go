package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

const gatewayDomain = "gateway.localhost"

// connectGateway returns a component, and the stanzas that it receives.
func connectGateway(w *world) (*peer.PushService, chan *element.Element) {
	inbox := make(chan *element.Element, 10)
	gateway, err := peer.ConnectComponent(pipe(w.srv.ServeComponent), gatewayDomain, "secret",
		func(e *element.Element) { inbox <- e })
	w.ok(err)
	return gateway, inbox
}

func hasElement(local string) func(*element.Element) bool {
	return func(e *element.Element) bool { return e.Find(local) != nil }
}

func TestUnanswerableStanzaIsRefused(t *testing.T) {
	quotes := strings.Repeat(`"`, 44_000)
	bubble(t, func(w *world) {
		juliet := w.connect("juliet", "phone")
		romeo := w.connect("romeo", "laptop")
		for _, part := range []string{
			` id='` + quotes[:maxRepeated] + `'>`,
			` other='` + quotes + `'>`,
			`><thread>` + quotes + `</thread>`,
			`><origin-id xmlns='` + nsStanID + `' id='` + quotes + `'/>`,
		} {
			const rest = `<request xmlns='urn:xmpp:receipts'/></message>`
			w.ok(romeo.Raw([]byte(`<message to='` + juliet.JID + `'` + part + rest)))
			settle()
			w.nothing(juliet, "a request has arrived", hasElement("request"))
			_, err := romeo.Receive(w.soon(), isError("policy-violation"))
			require.NoError(w.t, err, "%.20s", part)
		}
		ping := `<iq type='get' id='1' to='` + juliet.JID + `'` + attributes(maxRepeatedAttrs) +
			`><ping xmlns='urn:xmpp:ping'/></iq>`
		reply, err := romeo.Ask(w.soon(), ping)
		w.ok(err)
		require.NotNil(w.t, reply.Find("policy-violation"))
	})
}

func TestAnswerWithLongestIDArrives(t *testing.T) {
	bubble(t, func(w *world) {
		juliet := w.connect("juliet", "phone")
		gateway, inbox := connectGateway(w)
		for _, c := range []string{`"`, "="} {
			id := strings.Repeat(c, maxRepeated-100)
			message := element.New("", "message", "from", gatewayDomain, "to", juliet.JID, "id", id)
			w.ok(gateway.Send(message.Add(element.New("urn:xmpp:receipts", "request"))))
			_, err := juliet.Receive(w.soon(), hasElement("request"))
			w.ok(err)
			receipt := element.New("", "message", "to", gatewayDomain, "id", id)
			w.ok(juliet.Send(receipt.Add(element.New("urn:xmpp:receipts", "received", "id", id))))
			require.NotNil(w.t, (<-inbox).Find("received"))
		}
	})
}

// tooManyChildren returns a short payload that exceeds the limit for memory.
func tooManyChildren() *element.Element {
	payload := element.New("urn:x", "x")
	for range 11_000 {
		payload.Add(element.New("urn:x", "a"))
	}
	return payload
}

func TestTooLargeReplyBecomesAnError(t *testing.T) {
	bubble(t, func(w *world) {
		juliet := w.connect("juliet", "phone")
		romeo := w.connect("romeo", "laptop")
		gateway, _ := connectGateway(w)
		for _, send := range []func(*element.Element) error{juliet.Send, gateway.Send} {
			for _, typ := range []string{"error", "result"} {
				reply := element.New("", "iq", "type", typ, "from", gatewayDomain, "to", romeo.JID)
				w.ok(send(reply.Add(tooManyChildren())))
				_, err := romeo.Receive(w.soon(), isError("undefined-condition"))
				w.ok(err)
			}
		}
		w.ok(juliet.Settle(w.soon()))
	})
}

func TestRefusalKeepsStreamOfComponent(t *testing.T) {
	message := func() *element.Element {
		m := element.New("", "message", "from", gatewayDomain, "to", "juliet@localhost/phone")
		return m.Add(element.New("urn:xmpp:receipts", "request"))
	}
	const policy = "policy-violation"
	for name, c := range map[string]struct {
		stanza    *element.Element
		condition string // empty if there is no answer
	}{
		"children":  {stanza: message().Add(tooManyChildren()), condition: policy},
		"size":      {stanza: message().Add(strings.Repeat("x", 5*maxStanza)), condition: policy},
		"namespace": {stanza: message().Add(element.New("a}b", "x")), condition: policy},
		"sender":    {stanza: message().Set("from", "a b@"+gatewayDomain), condition: "jid-malformed"},
		"slash":     {stanza: message().Set("from", "a/b@"+gatewayDomain), condition: "jid-malformed"},
		"ID":        {stanza: message().Set("id", strings.Repeat("x", maxRepeated))},
		"start tag": {stanza: message().Set("id", strings.Repeat("x", maxStanza))},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				juliet := w.connect("juliet", "phone")
				gateway, inbox := connectGateway(w)
				w.ok(gateway.Send(c.stanza))
				w.ok(gateway.Send(message().Add(element.New("", "body").Add("next"))))
				first, err := juliet.Receive(w.soon(), hasElement("message"))
				w.ok(err)
				require.Equal(w.t, "next", peer.BodyOf(first))
				settle()
				if c.condition != "" {
					require.NotNil(w.t, (<-inbox).Find(c.condition))
				}
				require.Empty(w.t, inbox)
			})
		})
	}
}
