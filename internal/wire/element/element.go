// Package element provides XML elements for stanzas, and a reader and a writer
// for the elements of a stream. It serves the example server and the tests. The
// library does not use it, so that tests read the library's XML with code that
// has not written it.
//
// Stanzas have the namespace jabber:client on the streams of clients, and
// jabber:component:accept on those of components. A Reader replaces both by the
// empty namespace, so that a stanza from one stream can be written to another.
// When an Element is written to a stream, the empty namespace means the
// stream's own namespace.
package element

import (
	"encoding/xml"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Namespaces that more than one file needs.
const (
	NSClient    = "jabber:client"
	NSComponent = "jabber:component:accept"
	NSFraming   = "urn:ietf:params:xml:ns:xmpp-framing"
	NSStream    = "http://etherx.jabber.org/streams"
	NSStanzas   = "urn:ietf:params:xml:ns:xmpp-stanzas"
	NSStreams   = "urn:ietf:params:xml:ns:xmpp-streams"
	NSForm      = "jabber:x:data"
	nsXML       = "http://www.w3.org/XML/1998/namespace"
)

// Element is an XML element. Several goroutines can use the same Element, so
// change only elements that you have just created or copied; see Copy.
type Element struct {
	Name xml.Name
	Attr []xml.Attr
	// Nodes contains the child elements and the text. Each node is an *Element
	// or a string.
	Nodes []any
}

// New returns an element. pairs contains names and values of attributes.
// Attributes with an empty value are omitted.
func New(space, local string, pairs ...string) *Element {
	e := &Element{Name: xml.Name{Space: space, Local: local}}
	if len(pairs) > 0 {
		e.Attr = make([]xml.Attr, 0, len(pairs)/2)
	}
	for i := 0; i+1 < len(pairs); i += 2 {
		e.Set(pairs[i], pairs[i+1])
	}
	return e
}

// Add appends children and text (as strings), and returns e.
func (e *Element) Add(nodes ...any) *Element {
	for _, n := range nodes {
		if c, ok := n.(*Element); ok && c == nil {
			continue
		}
		e.Nodes = append(e.Nodes, n)
	}
	return e
}

// Size estimates the memory of the element, in bytes. The result is at least
// the length of its XML.
func (e *Element) Size() int {
	n := e.tagSize()
	for _, c := range e.Nodes {
		switch c := c.(type) {
		case *Element:
			n += c.Size()
		case string:
			n += textSize(c)
		}
	}
	return n
}

// tagSize returns the part of Size that belongs to the tags of e.
func (e *Element) tagSize() int {
	n := 100 + escapedLen(e.Name.Space) + 2*len(e.Name.Local)
	for _, a := range e.Attr {
		n += 50 + escapedLen(a.Name.Space) + len(a.Name.Local) + escapedLen(a.Value)
	}
	return n
}

func textSize(s string) int { return 16 + escapedLen(s) }

// Is reports whether the element has the given name.
func (e *Element) Is(space, local string) bool {
	return e.Name.Local == local && e.Name.Space == space
}

// Get returns the value of an attribute, or "". e may be nil.
func (e *Element) Get(name string) string {
	if e == nil {
		return ""
	}
	for _, a := range e.Attr {
		if a.Name.Local == name && a.Name.Space == "" {
			return a.Value
		}
	}
	return ""
}

// Set changes an attribute. An empty value removes it.
func (e *Element) Set(name, value string) *Element {
	for i, a := range e.Attr {
		if a.Name.Local == name && a.Name.Space == "" {
			if value == "" {
				e.Attr = append(e.Attr[:i:i], e.Attr[i+1:]...)
			} else {
				e.Attr[i].Value = value
			}
			return e
		}
	}
	if value != "" {
		e.Attr = append(e.Attr, xml.Attr{Name: xml.Name{Local: name}, Value: value})
	}
	return e
}

// Children returns the child elements. e may be nil.
func (e *Element) Children() []*Element {
	if e == nil {
		return nil
	}
	var cs []*Element
	for _, n := range e.Nodes {
		if c, ok := n.(*Element); ok {
			cs = append(cs, c)
		}
	}
	return cs
}

// Child returns the first child element with the given name, or nil. If local
// is empty, any name in the namespace space matches. e may be nil.
func (e *Element) Child(space, local string) *Element {
	if e == nil {
		return nil
	}
	for _, n := range e.Nodes {
		c, ok := n.(*Element)
		if ok && c.Name.Space == space && (local == "" || c.Name.Local == local) {
			return c
		}
	}
	return nil
}

// Find returns the first element with a local name: e itself, or a descendant.
// It returns nil if there is none. e may be nil.
func (e *Element) Find(local string) *Element {
	if e == nil || e.Name.Local == local {
		return e
	}
	for _, c := range e.Children() {
		if found := c.Find(local); found != nil {
			return found
		}
	}
	return nil
}

// First returns the first child element, or nil. In an IQ stanza, this is the
// payload.
func (e *Element) First() *Element {
	for _, n := range e.Nodes {
		if c, ok := n.(*Element); ok {
			return c
		}
	}
	return nil
}

// Text returns the text of e, without that of child elements. e may be nil.
func (e *Element) Text() string {
	if e == nil {
		return ""
	}
	var b strings.Builder
	for _, n := range e.Nodes {
		if s, ok := n.(string); ok {
			b.WriteString(s)
		}
	}
	return b.String()
}

// Copy returns a copy whose attributes and list of nodes can be changed. The
// children are shared.
func (e *Element) Copy() *Element {
	return &Element{
		Name:  e.Name,
		Attr:  append([]xml.Attr(nil), e.Attr...),
		Nodes: append(make([]any, 0, len(e.Nodes)+1), e.Nodes...), // most callers add one node
	}
}

// Without removes the child elements for which remove returns true, and returns
// e.
func (e *Element) Without(remove func(*Element) bool) *Element {
	e.Nodes = slices.DeleteFunc(e.Nodes, func(n any) bool {
		c, ok := n.(*Element)
		return ok && remove(c)
	})
	return e
}

// String returns the XML for a stream of clients.
func (e *Element) String() string { return string(e.Append(nil)) }

// Append appends the XML of e to dst, for a stream. The stream's own namespace
// is the default namespace there.
func (e *Element) Append(dst []byte) []byte { return e.append(slices.Grow(dst, initialSize), "") }

// AppendAlone appends the XML of e to dst, as a separate document.
func (e *Element) AppendAlone(dst []byte) []byte {
	// No element has the namespace "?", so e declares its own.
	return e.append(slices.Grow(dst, initialSize), "?")
}

// initialSize is the initial buffer size for the XML of an element, in bytes.
// Most stanzas are smaller.
const initialSize = 400

func (e *Element) append(dst []byte, outer string) []byte {
	dst = append(dst, '<')
	dst = append(dst, e.Name.Local...)
	if e.Name.Space != outer {
		dst = append(dst, ` xmlns='`...)
		if e.Name.Space == "" {
			dst = append(dst, NSClient...)
		} else {
			dst = Escape(dst, e.Name.Space)
		}
		dst = append(dst, '\'')
	}
	for i, a := range e.Attr {
		dst = append(dst, ' ')
		switch a.Name.Space {
		case "":
		case nsXML:
			dst = append(dst, "xml:"...)
		default:
			prefix := "a" + strconv.Itoa(i)
			dst = append(dst, "xmlns:"+prefix+"='"...)
			dst = Escape(dst, a.Name.Space)
			dst = append(dst, "' "+prefix+":"...)
		}
		dst = append(dst, a.Name.Local...)
		dst = append(dst, "='"...)
		dst = Escape(dst, a.Value)
		dst = append(dst, '\'')
	}
	if len(e.Nodes) == 0 {
		return append(dst, "/>"...)
	}
	dst = append(dst, '>')
	for _, n := range e.Nodes {
		switch n := n.(type) {
		case *Element:
			dst = n.append(dst, e.Name.Space)
		case string:
			dst = escape(dst, n, false)
		}
	}
	dst = append(dst, "</"...)
	dst = append(dst, e.Name.Local...)
	return append(dst, '>')
}

// MarshalText returns the XML of e as a separate document.
func (e *Element) MarshalText() ([]byte, error) { return e.AppendAlone(nil), nil }

// UnmarshalText reads the result of MarshalText.
func (e *Element) UnmarshalText(b []byte) error {
	p, err := Parse(b)
	if err == nil {
		*e = *p
	}
	return err
}

// Escape appends s to dst, escaped for the value of an attribute.
func Escape(dst []byte, s string) []byte { return escape(dst, s, true) }

// escape appends s to dst, escaped for text or for the value of an attribute.
// In a value, line ends and tabs must be written as references (XML 1.0
// §3.3.3).
func escape(dst []byte, s string, value bool) []byte {
	if escapedLen(s) == len(s) { // the usual case
		return append(dst, s...)
	}
	for _, c := range []byte(s) {
		if references[c] == "" || !value && (c == '\n' || c == '\t') {
			dst = append(dst, c)
		} else {
			dst = append(dst, references[c]...)
		}
	}
	return dst
}

// escapedLen returns the number of bytes that Escape appends. This is also the
// maximum length of s as text.
func escapedLen(s string) int {
	n := len(s)
	for i := range len(s) {
		n += max(len(references[s[i]])-1, 0)
	}
	return n
}

// references contains the replacement of each character that is escaped.
var references = [256]string{
	'&': "&amp;", '<': "&lt;", '>': "&gt;", '\'': "&apos;", '"': "&quot;",
	'\r': "&#xD;", '\n': "&#xA;", '\t': "&#x9;",
}

// Form returns a data form (XEP-0004) with the given FORM_TYPE. pairs contains
// the names and values of its other fields.
func Form(typ, formType string, pairs ...string) *Element {
	field := func(name, value string) *Element {
		return New(NSForm, "field", "var", name).Add(New(NSForm, "value").Add(value))
	}
	x := New(NSForm, "x", "type", typ).Add(field("FORM_TYPE", formType).Set("type", "hidden"))
	for i := 0; i+1 < len(pairs); i += 2 {
		x.Add(field(pairs[i], pairs[i+1]))
	}
	return x
}

// Field returns the first value of a field, or "". e must be a data form or
// nil.
func (e *Element) Field(name string) string {
	for _, f := range e.Children() {
		if f.Is(NSForm, "field") && f.Get("var") == name {
			return f.Child(NSForm, "value").Text()
		}
	}
	return ""
}

// Delay returns the element that marks a stanza as delayed (XEP-0203). server
// is the JID of the server that has delayed the stanza, and t the time at which
// the stanza arrived there.
func Delay(server string, t time.Time) *Element {
	stamp := t.UTC().Format("2006-01-02T15:04:05.000Z")
	return New("urn:xmpp:delay", "delay", "from", server, "stamp", stamp)
}

// reply returns a stanza without children that answers st.
func reply(st *Element, local, typ string) *Element {
	return New("", local,
		"type", typ, "id", st.Get("id"), "from", st.Get("to"), "to", st.Get("from"))
}

// Result returns the result stanza for an IQ request.
func Result(iq *Element, payload ...any) *Element {
	return reply(iq, "iq", "result").Add(payload...)
}

// Error returns the error reply to a stanza (RFC 6120 §8.3), or nil if the
// stanza must not be answered. details contains conditions that are specific to
// the application.
func Error(st *Element, typ, condition string, details ...any) *Element {
	switch t := st.Get("type"); {
	case t == "error":
		return nil
	case st.Name.Local == "iq" && t == "result":
		return nil
	case st.Name.Local == "presence" && t != "subscribe" && t != "probe":
		return nil
	}
	return Refusal(st, typ, condition, details...)
}

// Refusal is like Error, but returns a reply for any stanza.
func Refusal(st *Element, typ, condition string, details ...any) *Element {
	e := New("", "error", "type", typ).Add(New(NSStanzas, condition)).Add(details...)
	return reply(st, st.Name.Local, "error").Add(e)
}

// ErrorText returns a detail for Error that explains the error to a person.
func ErrorText(text string) *Element { return New(NSStanzas, "text").Add(text) }
