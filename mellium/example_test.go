package mellium_test

import (
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"net"

	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
)

// A Publisher sends over a session, such as that of a component (XEP-0114), and
// receives the replies there.
func ExamplePublisher() {
	near, far := net.Pipe()
	// This session skips the negotiation. A real one comes from a function such
	// as component.NewSession.
	session, err := xmpp.NewSession(context.Background(), jid.MustParse("push.example.net"),
		jid.MustParse("example.com"), near, 0,
		func(_ context.Context, in, out *stream.Info, _ *xmpp.Session,
			_ any) (xmpp.SessionState, io.ReadWriter, any, error) {
			in.XMLNS, out.XMLNS = stanza.NSServer, stanza.NSServer
			return xmpp.Ready | xmpp.Authn | xmpp.Secure, nil, nil, nil
		})
	if err != nil {
		panic(err)
	}
	go session.Serve(nil)
	go func() { // the push service
		d := xml.NewDecoder(far)
		tok, _ := d.Token()
		iq, _ := stanza.NewIQ(tok.(xml.StartElement))
		xmlstream.Copy(xmlstream.Discard(), xmlstream.InnerElement(d))
		fmt.Fprintf(far, `<iq xmlns="jabber:server" type="result" id="%s" from="push.example.net" to="example.com"/>`, iq.ID)
	}()

	publisher := mellium.Publisher{Session: session}
	err = publisher.Publish(context.Background(),
		&push.Notification{Key: push.Key{Service: "push.example.net", Node: "n1"}})
	fmt.Println(push.ReplyOf(err).Classify())
	near.Close()
	far.Close()
	// Output: accepted
}
