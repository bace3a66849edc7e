package stanzaxml

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
)

// This file contains a tree of elements, for code that changes a stanza and
// writes it again. Code that only reads a stanza uses the faster Reader.

// NSClient is the namespace of the stanzas in a tree. It does not depend on the
// stream from which a stanza came.
const NSClient = "jabber:client"

// errTree does not contain any part of the stanza.
var errTree = errors.New("not one well-formed element")

// Element is an element of a stanza.
type Element struct {
	Name  xml.Name
	Attrs []xml.Attr // without the declarations of namespaces
	Nodes []Node     // the children and the text between them, in their order
}

// Node is a child element, or text if Element is nil.
type Node struct {
	*Element
	Chars string
}

// NewElement returns an element with the given name and children.
func NewElement(space, local string, children ...*Element) *Element {
	e := &Element{Name: xml.Name{Space: space, Local: local}}
	for _, child := range children {
		e.Add(child)
	}
	return e
}

// ParseElement parses a stanza. It replaces an empty namespace, and the
// namespaces of streams of servers and components, by NSClient. It omits the
// descendants with a reserved namespace, which Append could not write.
func ParseElement(data []byte) (*Element, error) {
	d := xml.NewDecoder(bytes.NewReader(data))
	var open []*Element
	var root *Element
	// hasValidNames reads the namespace of each attribute. A stanza in which
	// they take more room than this is far beyond the limit of Growth.
	room := usualSpace*int64(len(data)) + maxExcess
	for {
		tok, err := d.Token()
		if err == io.EOF && root != nil && len(open) == 0 {
			return root, nil
		}
		if err != nil {
			return nil, errTree
		}
		switch t := tok.(type) {
		case xml.StartElement:
			e := elementOf(t)
			room -= e.attrSpaces()
			switch {
			case room < 0:
				return nil, ErrGrowth
			case len(open) >= MaxDepth, root != nil && len(open) == 0, !e.hasValidNames():
				return nil, errTree
			case root == nil && IsReserved(e.Name.Space):
				return nil, errTree
			case root == nil:
				root = e
			case !IsReserved(e.Name.Space):
				open[len(open)-1].Add(e)
			}
			open = append(open, e)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			if len(open) > 0 {
				in := open[len(open)-1]
				in.Nodes = append(in.Nodes, Node{Chars: string(t)})
			} else if len(bytes.TrimSpace(t)) > 0 {
				return nil, errTree
			}
		default:
			return nil, errTree
		}
	}
}

// elementOf returns an element without children.
func elementOf(start xml.StartElement) *Element {
	e := &Element{Name: start.Name}
	switch e.Name.Space {
	case "", "jabber:server", "jabber:component:accept":
		e.Name.Space = NSClient
	}
	for _, a := range start.Attr {
		if a.Name.Space != "xmlns" && a.Name.Space != xmlnsNS && a.Name.Local != "xmlns" {
			e.Attrs = append(e.Attrs, a)
		}
	}
	return e
}

// hasValidNames reports whether the names of the element and its attributes
// stay valid if they are written with other prefixes. The decoder does not
// check that.
func (e *Element) hasValidNames() bool {
	if !IsLocalName(e.Name.Local) {
		return false
	}
	for _, a := range e.Attrs {
		if !IsLocalName(a.Name.Local) {
			return false
		}
	}
	return !RepeatsAttribute(e.Attrs)
}

// attrSpaces returns the total length of the namespaces of e's attributes.
func (e *Element) attrSpaces() (total int64) {
	for _, a := range e.Attrs {
		total += int64(len(a.Name.Space))
	}
	return total
}

// Attr returns the value of an attribute without a namespace, or "".
func (e *Element) Attr(name string) string {
	for _, a := range e.Attrs {
		if a.Name == (xml.Name{Local: name}) {
			return a.Value
		}
	}
	return ""
}

// SetAttr sets an attribute without a namespace.
func (e *Element) SetAttr(name, value string) {
	a := xml.Attr{Name: xml.Name{Local: name}, Value: value}
	if i := slices.IndexFunc(e.Attrs, func(b xml.Attr) bool { return b.Name == a.Name }); i >= 0 {
		e.Attrs[i] = a
		return
	}
	e.Attrs = append(e.Attrs, a)
}

// Add appends a child.
func (e *Element) Add(child *Element) { e.Nodes = append(e.Nodes, Node{Element: child}) }

// Children returns the child elements.
func (e *Element) Children() []*Element {
	var children []*Element
	for _, n := range e.Nodes {
		if n.Element == nil {
			continue
		}
		if children == nil {
			children = make([]*Element, 0, len(e.Nodes))
		}
		children = append(children, n.Element)
	}
	return children
}

// Child returns the first child with the given name, or nil. e can be nil.
func (e *Element) Child(space, local string) *Element {
	if e == nil {
		return nil
	}
	for _, n := range e.Nodes {
		if n.Element != nil && n.Name == (xml.Name{Space: space, Local: local}) {
			return n.Element
		}
	}
	return nil
}

// Text returns the text of e, without that of its children.
func (e *Element) Text() string {
	var text strings.Builder
	for _, n := range e.Nodes {
		text.WriteString(n.Chars)
	}
	return text.String()
}

// SetText replaces the content of e by a text.
func (e *Element) SetText(text string) { e.Nodes = []Node{{Chars: text}} }

// Append appends the XML of e. An element declares its namespace if it differs
// from that of its parent. So a small stanza that uses a long namespace in many
// elements would take gigabytes. Once dst exceeds MaxBytes, Append omits
// further attributes and content. A Reader refuses such a result.
func (e *Element) Append(dst []byte) []byte { return e.AppendUpTo(dst, MaxBytes) }

// AppendUpTo is like Append, for a caller that needs the XML only if the result
// has at most limit bytes. A longer result can be incomplete.
func (e *Element) AppendUpTo(dst []byte, limit int) []byte { return e.append(dst, "", limit) }

func (e *Element) append(dst []byte, outer string, limit int) []byte {
	dst = append(dst, "<"+e.Name.Local...)
	if e.Name.Space != outer {
		dst = AppendAttr(dst, "xmlns", EncodeSeparators(e.Name.Space))
	}
	dst = e.appendAttrs(dst, limit)
	if len(e.Nodes) == 0 {
		return append(dst, "/>"...)
	}
	dst = append(dst, '>')
	for _, n := range e.Nodes {
		if len(dst) > limit {
			break
		}
		if n.Element != nil {
			dst = n.append(dst, e.Name.Space, limit)
		} else {
			dst = AppendEscaped(dst, n.Chars)
		}
	}
	return append(dst, "</"+e.Name.Local+">"...)
}

func (e *Element) appendAttrs(dst []byte, limit int) []byte {
	prefixes := 0
	for _, a := range e.Attrs {
		if len(dst) > limit {
			break
		}
		if HasSeparator(a.Name.Space) {
			continue // encoding it could repeat the name of another attribute
		}
		switch a.Name.Space {
		case "":
			dst = AppendAttr(dst, a.Name.Local, a.Value)
		case xmlNS:
			dst = AppendAttr(dst, "xml:"+a.Name.Local, a.Value)
		default: // declare a new prefix for each attribute
			prefixes++
			prefix := "n" + strconv.Itoa(prefixes)
			dst = AppendAttr(dst, "xmlns:"+prefix, a.Name.Space)
			dst = AppendAttr(dst, prefix+":"+a.Name.Local, a.Value)
		}
	}
	return dst
}
