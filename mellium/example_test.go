package mellium_test

import (
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"strings"

	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
)

// printer writes the reply of a handler to the standard output.
type printer struct {
	xml.TokenReader
	*xml.Encoder
}

// A server passes each element of a client to package pushhost, which answers
// the requests to enable and disable push.
func Example() {
	host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: &mellium.Publisher{}}, push.New)
	if err != nil {
		panic(err)
	}
	defer host.Close(context.Background())
	phone := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
	defer phone.Close()

	handler := xmpp.HandlerFunc(func(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
		tokens, err := xmlstream.ReadAll(xmlstream.MultiReader(xmlstream.Token(*start), t))
		if answer := phone.FromClient(pushhost.Tokens(tokens)); answer != nil {
			phone.ToClient(answer) // like all that the server sends
			_, err = answer.WriteXML(t)
		}
		return err // otherwise the server handles the tokens
	})

	// In a server, the session's Serve reads the stream.
	d := xml.NewDecoder(strings.NewReader(`<iq xmlns="jabber:client" type="set" id="e1"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n1"/></iq>`))
	tok, _ := d.Token()
	start := tok.(xml.StartElement)
	var out strings.Builder
	e := xml.NewEncoder(&out)
	if err := handler.HandleXMPP(printer{d, e}, &start); err != nil {
		fmt.Println(err)
	}
	e.Flush()
	fmt.Println(out.String())
	// Output: <iq type="result" id="e1"></iq>
}

// A Publisher sends over a session, such as that of a component (XEP-0114), and
// receives the replies there.
func ExamplePublisher() {
	near, far := net.Pipe()
	// This session skips the negotiation. A real one comes from a function such
	// as component.NewSession.
	session, err := xmpp.NewSession(context.Background(), jid.MustParse("push.example.net"), jid.MustParse("example.com"), near, 0,
		func(_ context.Context, in, out *stream.Info, _ *xmpp.Session, _ any) (xmpp.SessionState, io.ReadWriter, any, error) {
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
	err = publisher.Publish(context.Background(), &push.Notification{Key: push.Key{Service: "push.example.net", Node: "n1"}})
	fmt.Println(push.ReplyOf(err).Classify())
	near.Close()
	far.Close()
	// Output: accepted
}
