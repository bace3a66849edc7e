package mellium

import (
	"bytes"
	"context"
	"encoding/xml"
	"slices"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// This file passes the requests of a client to package pushlink.

// Forward passes a stanza that the client has sent to another domain to
// [pushlink.Link.Forward], and sends the reply to the client. Most apps
// register at their push service in this way. Forward drops a stanza that is
// not an IQ of type get or set.
//
// Forward does not wait for the reply, so a handler can call it. If s.Reply is
// set, another goroutine calls it with the reply. The Link logs a registration
// that fails.
func (s *Session) Forward(link *pushlink.Link, e pushhost.Tokens) {
	request := encodeTokens(e)
	go func() {
		text, _ := link.Forward(context.Background(), s.JID.String(), request)
		reply := decodeTokens(text)
		switch {
		case len(reply) == 0: // e was not a request
		case s.Reply != nil:
			s.Reply(reply)
		default:
			_ = s.Send(reply.TokenReader()) // the client may have gone
		}
	}()
}

// encodeTokens returns the XML of an element. If the tokens are not
// well-formed, the result is incomplete, and the Link refuses it.
func encodeTokens(e pushhost.Tokens) []byte {
	var text bytes.Buffer
	w := xml.NewEncoder(&text)
	_, _ = xmlstream.Copy(w, xmlstream.Map(withoutDeclarations)(e.TokenReader()))
	_ = w.Flush()
	return text.Bytes()
}

// withoutDeclarations removes the namespace declarations from a start tag. A
// decoder reports a namespace both in the name and as an attribute, and an
// encoder would write it twice.
func withoutDeclarations(t xml.Token) xml.Token {
	start, ok := t.(xml.StartElement)
	if !ok {
		return t
	}
	start.Attr = slices.DeleteFunc(start.Attr, func(a xml.Attr) bool {
		repeatsName := a.Name.Local == "xmlns" && start.Name.Space != ""
		return repeatsName || a.Name.Space == "xmlns"
	})
	return start
}

// decodeTokens returns the tokens of a stanza that the Link has written.
func decodeTokens(text []byte) pushhost.Tokens {
	d := xml.NewDecoder(bytes.NewReader(text))
	d.DefaultSpace = stanza.NSClient
	tokens, _ := xmlstream.ReadAll(d) // the Link writes only well-formed XML
	return tokens
}
