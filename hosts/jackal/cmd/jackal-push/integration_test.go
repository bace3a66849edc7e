package main

import (
	"bytes"
	"encoding/xml"
	"net"
	"testing"
	"time"

	adminpb "github.com/ortuman/jackal/pkg/admin/pb"
	jackalserver "github.com/ortuman/jackal/pkg/jackal"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/jid"

	pushjackal "github.com/xmpp-push/push/hosts/jackal"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushtest"
)

// TestIntegration runs the integration test of package pushtest, which takes
// three minutes.
func TestIntegration(t *testing.T) {
	if !testenv.Full {
		t.Skip("set PUSH_TEST_FULL=1")
	}
	new(srv).resolve(t) // jackal must not look for the test's domains
	pushtest.Integration(t, func(_ testing.TB, service func([]byte) [][]byte) pushtest.Server {
		ts := startWith(t, t.TempDir(), pushjackal.Config{AckRequest: 20 * time.Millisecond},
			func(c *jackalserver.Config) { c.Hosts[0].Domain = pushtest.Host })
		link, err := component.NewSession(t.Context(), jid.MustParse(pushtest.Service), nil,
			ts.dial(ts.components))
		require.NoError(t, err)
		go link.Serve(xmpp.HandlerFunc(func(r xmlstream.TokenReadEncoder,
			start *xml.StartElement) error {
			var text bytes.Buffer
			e := xml.NewEncoder(&text)
			xmlstream.Copy(e, xmlstream.RemoveAttr(func(_ xml.StartElement, a xml.Attr) bool {
				return a.Name.Local == "xmlns"
			})(
				xmlstream.MultiReader(xmlstream.Token(*start), r)))
			e.Flush()
			for _, reply := range service(text.Bytes()) {
				link.Conn().Write(reply)
			}
			return nil
		}))
		users := ts.users()
		return pushtest.Clients(t, pushtest.ClientConfig{
			Dial: func() (net.Conn, error) { return net.Dial("tcp", ts.clients) },
			AddAccount: func(name, password string) error {
				_, err := users.CreateUser(t.Context(),
					&adminpb.CreateUserRequest{Username: name, Password: password})
				return err
			},
		})
	})
}
