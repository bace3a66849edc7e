package api

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/pubsub"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/daemon"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/mellium"
)

// This file sends our publishes to a real Prosody.

// prosodyConfig configures a pubsub service and three components. The tests
// connect as server.localhost, which is an administrator of the service and so
// can create nodes, and as stranger.localhost, which cannot even publish.
// asleep.localhost is never connected.
const prosodyConfig = `
local_interfaces = { "127.0.0.1" }
component_ports = { %d }
c2s_ports = {}
c2s_direct_tls_ports = {}
legacy_ssl_ports = {}
s2s_ports = {}
modules_enabled = { "disco" }
modules_disabled = { "c2s", "tls", "offline", "http" }
storage = "memory"
VirtualHost "localhost"
Component "pubsub.localhost" "pubsub"
	admins = { "server.localhost" }
Component "server.localhost"
	component_secret = "one"
Component "stranger.localhost"
	component_secret = "two"
Component "asleep.localhost"
	component_secret = "three"
`

// prosody runs Prosody until the test ends, and returns its port for
// components.
func prosody(t *testing.T) int {
	addr := freeport.Addr()
	p, err := daemon.Prosody(t.TempDir(), fmt.Sprintf(prosodyConfig, addr.Port), addr.String())
	if errors.Is(err, daemon.ErrMissing) {
		testenv.Missing(t, "%v", err)
	}
	require.NoError(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("output of Prosody:\n%s", p.Log())
		}
	})
	return addr.Port
}

// connect returns a session as a component, served by handler.
func connect(t *testing.T, port int, domain, secret string, handler xmpp.Handler) *xmpp.Session {
	conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	require.NoError(t, err)
	s, err := component.NewSession(t.Context(), jid.MustParse(domain), []byte(secret), conn)
	require.NoError(t, err)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = s.Serve(handler)
	}()
	t.Cleanup(func() {
		conn.Close()
		<-served
	})
	return s
}

// routed returns a Router that sends over a component's session. The session's
// handler passes the replies to the Router.
func routed(t *testing.T, port int, domain, secret string) *push.Router {
	r := &push.Router{Host: domain}
	s := connect(t, port, domain, secret, xmpp.HandlerFunc(func(rw xmlstream.TokenReadEncoder,
		start *xml.StartElement) error {
		_, err := r.ReadReply(xmlstream.MultiReader(xmlstream.Token(*start), rw))
		return err
	}))
	var mu sync.Mutex
	r.Send = func(_ context.Context, _ string, iq []byte) error {
		mu.Lock()
		defer mu.Unlock()
		_, err := s.Conn().Write(iq)
		return err
	}
	return r
}

// TestPublishToProsody publishes to a pubsub service (XEP-0060) of a real
// server, as a component (XEP-0114).
func TestPublishToProsody(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a server")
	}
	port := prosody(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	session := connect(t, port, "server.localhost", "one", nil)
	service := jid.MustParse("pubsub.localhost")
	var created struct{}
	require.NoError(t, session.UnmarshalIQElement(ctx,
		xmlstream.Wrap(xmlstream.Wrap(nil, xml.StartElement{
			Name: xml.Name{Local: "create"},
			Attr: []xml.Attr{{Name: xml.Name{Local: "node"}, Value: "n1"}},
		}),
			xml.StartElement{Name: xml.Name{Space: pubsub.NS, Local: "pubsub"}}),
		stanza.IQ{Type: stanza.SetIQ, To: service, From: session.LocalAddr()}, &created))

	note := func(service, node string, options ...push.Field) *push.Notification {
		n := full()
		n.Service, n.Node = service, node
		if options != nil {
			n.Options = append(n.Options, options...)
		}
		return n
	}
	tests := []struct {
		name     string
		n        *push.Notification
		stranger bool
		want     []push.ReplyError // one of them; none is success
	}{
		{name: "accepted", n: note("pubsub.localhost", "n1")},
		{name: "accepted with matching options", n: note("pubsub.localhost", "n1", push.Field{Var: "pubsub#persist_items", Type: "boolean", Values: []string{"1"}})},
		{name: "options that do not match",
			n:    note("pubsub.localhost", "n1", push.Field{Var: "pubsub#access_model", Type: "list-single", Values: []string{"whitelist"}}),
			want: []push.ReplyError{{Type: "cancel", Condition: "conflict"}}},
		{name: "unknown node", n: note("pubsub.localhost", "no such node"), want: []push.ReplyError{{Type: "cancel", Condition: "item-not-found"}}},
		{name: "no node", n: note("pubsub.localhost", ""), want: []push.ReplyError{{Type: "modify", Condition: "bad-request"}}},
		{name: "forbidden", n: note("pubsub.localhost", "n1"), stranger: true, want: []push.ReplyError{{Type: "auth", Condition: "forbidden"}}},
		{name: "service not connected", n: note("asleep.localhost", "n1"), want: []push.ReplyError{{Type: "wait", Condition: "remote-server-timeout"}}},
		{name: "not a push service", n: note("localhost", "n1"), want: []push.ReplyError{{Type: "cancel", Condition: "service-unavailable"}}},
		{name: "server gone", n: note("127.0.0.2", "n1"), want: []push.ReplyError{
			{Type: "cancel", Condition: "remote-server-not-found"},
			{Type: "wait", Condition: "remote-server-timeout"}}},
	}
	check := func(t *testing.T, own, stranger push.Publisher) {
		for _, tt := range tests {
			p := own
			if tt.stranger {
				p = stranger
			}
			err := p.Publish(ctx, tt.n)
			var re *push.ReplyError
			switch {
			case len(tt.want) == 0:
				assert.NoError(t, err, tt.name)
			case assert.ErrorAs(t, err, &re, tt.name):
				assert.Contains(t, tt.want,
					push.ReplyError{Type: re.Type, Condition: re.Condition}, tt.name)
			}
		}
	}
	t.Run("publisher=session", func(t *testing.T) {
		stranger := connect(t, port, "stranger.localhost", "two", nil)
		check(t, mellium.Publisher{Session: session}, mellium.Publisher{Session: stranger})

		// The service has stored the notification in the format of XEP-0357.
		var items struct {
			Items []struct {
				Notifications []struct {
					Fields []struct {
						Var   string `xml:"var,attr"`
						Value string `xml:"value"`
					} `xml:"jabber:x:data x>field"`
				} `xml:"urn:xmpp:push:0 notification"`
			} `xml:"items>item"`
		}
		require.NoError(t, session.UnmarshalIQElement(ctx,
			xmlstream.Wrap(xmlstream.Wrap(nil, xml.StartElement{
				Name: xml.Name{Local: "items"},
				Attr: []xml.Attr{{Name: xml.Name{Local: "node"}, Value: "n1"}},
			}),
				xml.StartElement{Name: xml.Name{Space: pubsub.NS, Local: "pubsub"}}),
			stanza.IQ{Type: stanza.GetIQ, To: service, From: session.LocalAddr()}, &items))
		require.NotEmpty(t, items.Items)
		require.Len(t, items.Items[0].Notifications, 1)
		got := map[string]string{}
		for _, f := range items.Items[0].Notifications[0].Fields {
			got[f.Var] = f.Value
		}
		assert.Equal(t,
			map[string]string{"FORM_TYPE": "urn:xmpp:push:summary", "message-count": "3",
				"last-message-sender": "romeo@example.org/orchard",
				"last-message-body":   "Wherefore art thou?"}, got)
	})
	require.NoError(t, session.Close())
	t.Run("publisher=router", func(t *testing.T) {
		var own *push.Router
		require.Eventually(t, func() bool { // until the server has closed the previous session
			own = routed(t, port, "server.localhost", "one")
			return own.Publish(ctx, note("pubsub.localhost", "n1")) == nil
		}, time.Minute, 50*time.Millisecond)
		check(t, own, routed(t, port, "stranger.localhost", "two"))
	})
}
