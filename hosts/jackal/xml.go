package jackal

import (
	"encoding/xml"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/jackal-xmpp/stravaganza"

	"github.com/xmpp-push/push"
)

// This file converts jackal's elements to XML tokens.

// element implements pushhost.Element for one of jackal's elements.
type element struct{ stravaganza.Element }

func (e element) TokenReader() xml.TokenReader { return newTokens(e.Element) }

// node is one of jackal's elements with its expanded name. jackal itself does
// not resolve namespaces, and stores their declarations as attributes. A
// node is a view of jackal's tree, so that no stanza has to be copied.
type node struct {
	*stravaganza.PBElement
	parent *node
	name   xml.Name
	// space is the default namespace, and prefixes contains the other ones
	// that the element declares. Without these fields, each descendant would
	// have to search all attributes of the element.
	space    string
	prefixes map[string]string
	// stamped contains the accounts and rooms whose <stanza-id/> was read.
	stamped map[string]bool
}

// root returns an element as the root of its tree.
func root(e stravaganza.Element) *node { return newNode(nil, e.Proto()) }

func newNode(parent *node, pb *stravaganza.PBElement) *node {
	n := &node{PBElement: pb, parent: parent}
	if parent != nil {
		n.space = parent.space
	}
	// If a declaration is repeated, the first one counts.
	for _, a := range slices.Backward(pb.GetAttributes()) {
		n.declare(a.GetLabel(), a.GetValue())
	}
	n.name = n.resolve(pb.GetName(), true)
	return n
}

// declare records an attribute if it declares a namespace.
func (n *node) declare(label, value string) {
	if label == "xmlns" {
		n.space = value
		return
	}
	prefix, ok := strings.CutPrefix(label, "xmlns:")
	if !ok {
		return
	}
	if n.prefixes == nil {
		n.prefixes = make(map[string]string)
	}
	n.prefixes[prefix] = value
}

// resolve returns the expanded name of an element or attribute. The default
// namespace does not apply to attributes.
func (n *node) resolve(name string, element bool) xml.Name {
	prefix, local, ok := strings.Cut(name, ":")
	switch {
	case !ok && !element:
		return xml.Name{Local: name}
	case !ok:
		return xml.Name{Space: n.space, Local: name}
	case prefix == "xml":
		return xml.Name{Space: "http://www.w3.org/XML/1998/namespace", Local: local}
	case prefix == "xmlns":
		return xml.Name{Space: prefix, Local: local}
	}
	return xml.Name{Space: n.lookup(prefix), Local: local}
}

// lookup returns the namespace of a prefix. It searches the element and then
// its ancestors.
func (n *node) lookup(prefix string) string {
	for ; n != nil; n = n.parent {
		if space, ok := n.prefixes[prefix]; ok {
			return space
		}
	}
	return ""
}

// isNamed reports whether the element has the given name.
func (n *node) isNamed(space, local string) bool {
	return n.name.Local == local && n.name.Space == space
}

// attr returns the value of an attribute without a prefix.
func (n *node) attr(name string) string {
	for _, a := range n.Attributes {
		if a.GetLabel() == name {
			return a.GetValue()
		}
	}
	return ""
}

// children returns the child elements.
func (n *node) children() iter.Seq[*node] {
	return func(yield func(*node) bool) {
		for _, c := range n.Elements {
			if !yield(newNode(n, c)) {
				return
			}
		}
	}
}

// child returns the first child element of that name, or nil.
func (n *node) child(space, local string) *node {
	for c := range n.children() {
		if c.isNamed(space, local) {
			return c
		}
	}
	return nil
}

// nsStanzaID is the namespace of the IDs that archives assign (XEP-0359).
const nsStanzaID = "urn:xmpp:sid:0"

// stanzaID returns the first ID that a message has from an account's archive.
func (n *node) stanzaID(account string) string {
	for c := range n.children() {
		if c.isNamed(nsStanzaID, "stanza-id") && c.attr("by") == account {
			return c.attr("id")
		}
	}
	return ""
}

// isExtraID reports whether n is a <stanza-id/> that differs between the copies
// of a message. It must be called for the children of a message in their order.
//
// jackal adds a second ID to a carbon copy, and the sender can choose that one.
// It also adds an ID to each copy of a room's message, which it never archives.
func (n *node) isExtraID() bool {
	if !n.isNamed(nsStanzaID, "stanza-id") || n.parent == nil {
		return false
	}
	msg := n.parent
	by := n.attr("by")
	if msg.stamped == nil {
		to, _, _ := strings.Cut(msg.attr("to"), "/")
		msg.stamped = map[string]bool{to: msg.attr("type") == "groupchat"}
	}
	extra := msg.stamped[by]
	msg.stamped[by] = true
	return extra
}

// tokens reads an element as XML tokens. It omits extra IDs, because package
// pushhost uses the last ID of a message.
type tokens struct {
	root *node         // nil after its start tag was read
	open []openElement // the elements whose end tags are still to be read
}

// openElement says how much of an element's content was read. The text comes
// before the children.
type openElement struct {
	*node
	textRead     bool
	childrenRead int
}

// newTokens returns a tokens that reads an element.
func newTokens(e stravaganza.Element) *tokens { return &tokens{root: root(e)} }

// Token implements xml.TokenReader.
func (t *tokens) Token() (xml.Token, error) {
	if n := t.root; n != nil {
		t.root = nil
		return t.enter(n), nil
	}
	if len(t.open) == 0 {
		return nil, io.EOF
	}
	// Each level makes lookup slower, and the library reads no deeper anyway.
	if len(t.open) > push.MaxStanzaDepth {
		return nil, push.ErrStanza
	}
	e := &t.open[len(t.open)-1]
	if !e.textRead && e.GetText() != "" {
		e.textRead = true
		return xml.CharData(e.GetText()), nil
	}
	for e.childrenRead < len(e.Elements) {
		child := newNode(e.node, e.Elements[e.childrenRead])
		e.childrenRead++
		if !child.isExtraID() {
			return t.enter(child), nil
		}
	}
	t.open = t.open[:len(t.open)-1]
	return xml.EndElement{Name: e.name}, nil
}

// enter returns the start tag of n, whose content is read next.
func (t *tokens) enter(n *node) xml.StartElement {
	t.open = append(t.open, openElement{node: n})
	return n.start()
}

func (n *node) start() xml.StartElement {
	s := xml.StartElement{Name: n.name, Attr: make([]xml.Attr, 0, len(n.Attributes))}
	for _, a := range n.Attributes {
		s.Attr = append(s.Attr, xml.Attr{Name: n.resolve(a.GetLabel(), false), Value: a.GetValue()})
	}
	return s
}
