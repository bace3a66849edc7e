package pushlink

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"slices"
	"strings"
)

// This file decodes and formats the elements of a stream.

const (
	nsServer       = "jabber:server"
	nsStream       = "http://etherx.jabber.org/streams"
	nsTLS          = "urn:ietf:params:xml:ns:xmpp-tls"
	nsSASL         = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsStreamErrors = "urn:ietf:params:xml:ns:xmpp-streams"
	nsStanzaErrors = "urn:ietf:params:xml:ns:xmpp-stanzas"
	nsDialback     = "jabber:server:dialback"
	nsPing         = "urn:xmpp:ping"
)

// These constants limit element.inner and element.text.
const (
	maxInner = 32
	maxText  = 512
)

// An element is a child of the stream, or the stream's header.
type element struct {
	xml.Name
	from, to, id, typ string
	// declaresDialback is set if the start tag declares nsDialback.
	declaresDialback bool

	inner []string // the local names of the first descendants
	text  string   // the first bytes of the text, with that of the descendants
	// data is the element's XML. It is valid until the next read.
	data []byte
}

// elementOf returns an element with the name and the attributes of t.
func elementOf(t xml.StartElement) element {
	e := element{Name: t.Name}
	for _, a := range t.Attr {
		switch a.Name {
		case xml.Name{Local: "from"}:
			e.from = a.Value
		case xml.Name{Local: "to"}:
			e.to = a.Value
		case xml.Name{Local: "id"}:
			e.id = a.Value
		case xml.Name{Local: "type"}:
			e.typ = a.Value
		}
		if a.Name.Space == "xmlns" && a.Value == nsDialback {
			e.declaresDialback = true
		}
	}
	return e
}

// decodeElement decodes the next child of a stream. It returns io.EOF for the
// tag that closes the stream.
func decodeElement(d *xml.Decoder) (element, error) {
	token, err := nextToken(d)
	if err != nil {
		return element{}, err
	}
	switch t := token.(type) {
	case xml.StartElement:
		e := elementOf(t)
		err := e.decodeContent(d)
		return e, err
	case xml.EndElement:
		return element{}, io.EOF
	}
	return element{}, errNotXMPP
}

// decodeContent reads the element to its end, and sets e.inner and e.text.
func (e *element) decodeContent(d *xml.Decoder) error {
	var text []byte
	for depth := 1; depth > 0; {
		token, err := nextToken(d)
		if err != nil {
			return err
		}
		switch t := token.(type) {
		case xml.StartElement:
			depth++
			if len(e.inner) < maxInner {
				e.inner = append(e.inner, t.Name.Local)
			}
		case xml.EndElement:
			depth--
		case xml.CharData:
			room := maxText - len(text)
			text = append(text, t[:min(len(t), room)]...)
		}
	}
	e.text = string(bytes.TrimSpace(text))
	return nil
}

// nextToken returns a start tag, an end tag or text. RFC 6120 §11.1 forbids the
// other tokens.
func nextToken(d *xml.Decoder) (xml.Token, error) {
	token, err := d.Token()
	if err != nil {
		return nil, errNotXMPP
	}
	switch token.(type) {
	case xml.StartElement, xml.EndElement, xml.CharData:
		return token, nil
	}
	return nil, errRestricted
}

func (e *element) is(space, local string) bool {
	return e.Space == space && e.Local == local
}

// has reports whether e has a descendant with the local name.
func (e *element) has(local string) bool {
	return slices.Contains(e.inner, local)
}

// isRequest reports whether e is an IQ that needs a reply.
func (e *element) isRequest() bool {
	return e.Local == "iq" && (e.typ == "get" || e.typ == "set")
}

// isReply reports whether e has the type of a reply.
func (e *element) isReply() bool {
	return e.typ == "result" || e.typ == "error"
}

// A remoteError is a stream error or a failure that the other server has sent.
type remoteError struct {
	conditions []string
	text       string
}

// asError returns the conditions and the text of an error that e contains.
func (e *element) asError() error {
	err := &remoteError{text: e.text}
	for _, name := range e.inner {
		if name != "error" && name != "text" {
			err.conditions = append(err.conditions, name)
		}
	}
	return err
}

func (e *remoteError) Error() string {
	words := strings.Join(e.conditions, " ") + " " + e.text
	return fmt.Sprintf("it says %.160q", strings.TrimSpace(words))
}

// format replaces each %s in layout by an argument, which it escapes.
func format(layout string, args ...string) []byte {
	var b bytes.Buffer
	for _, arg := range args {
		before, after, _ := strings.Cut(layout, "%s")
		b.WriteString(before)
		_ = xml.EscapeText(&b, []byte(arg)) // a Buffer does not fail
		layout = after
	}
	b.WriteString(layout)
	return b.Bytes()
}

// formatStanza returns a stanza with the given name, such as "iq".
func formatStanza(name, typ, from, to, id string, payload []byte) []byte {
	start := format(`<%s type="%s" from="%s" to="%s" id="%s">`, name, typ, from, to, id)
	return slices.Concat(start, payload, format(`</%s>`, name))
}

func formatIQ(typ, from, to, id string, payload []byte) []byte {
	return formatStanza("iq", typ, from, to, id, payload)
}

// formatCondition returns the payload of a stanza of type error.
func formatCondition(typ, condition string) []byte {
	return format(`<error type="%s"><%s xmlns="%s"/></error>`, typ, condition, nsStanzaErrors)
}

// formatError returns an IQ of type error.
func formatError(from, to, id, typ, condition string) []byte {
	return formatIQ("error", from, to, id, formatCondition(typ, condition))
}
