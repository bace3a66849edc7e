package mellium

import (
	"bytes"
	"encoding/xml"
	"errors"
	"slices"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push/pushhost"
)

// This file cuts the text that a server writes into elements. The text arrives
// in pieces, and both an xml.Decoder and package stanzaxml need all of it.

const (
	streamStart = `<stream:stream xmlns:stream="` + stream.NS + `">`
	streamEnd   = `</stream:stream>`

	// maxElement limits the text of an element, in bytes. If a write fails
	// inside an element, all later text would otherwise be added to it.
	maxElement = 16 << 20
)

var errLargeElement = errors.New("mellium: an element has no end, or more than 16 MiB")

// A cutter finds the ends of elements. It does not check the XML.
type cutter struct {
	text   []byte // the current element so far
	depth  int    // the number of open elements in text
	markup int    // the index of the last "<" that has begun a tag or a section
	inside bool   // set until that tag or section has ended
	quote  byte   // the quote that ends the current attribute, or zero
}

// isBetweenElements reports whether no element has begun.
func (c *cutter) isBetweenElements() bool { return len(c.text) == 0 }

// cut reads p up to the end of an element, and returns the element's text and
// the rest of p. If no element ends in p, the text is nil. The end tag of the
// stream ends each element. Text between elements is dropped.
func (c *cutter) cut(p []byte) (text, rest []byte, err error) {
	for i, b := range p {
		if c.isBetweenElements() && b != '<' {
			continue
		}
		if len(c.text) == maxElement {
			return nil, nil, errLargeElement
		}
		if c.add(b) {
			text = c.text
			*c = cutter{}
			return text, p[i+1:], nil
		}
	}
	return nil, nil, nil
}

// add adds a byte to the current element, and reports whether that has ended.
func (c *cutter) add(b byte) bool {
	c.text = append(c.text, b)
	switch {
	case !c.inside:
		if b == '<' {
			c.inside = true
			c.markup = len(c.text) - 1
		}
	case c.quote != 0:
		if b == c.quote {
			c.quote = 0
		}
	case bytes.HasPrefix(c.text[c.markup:], []byte("<![CDATA[")):
		if bytes.HasSuffix(c.text, []byte("]]>")) {
			return c.endMarkup()
		}
	case isForbidden(c.text[c.markup:]):
		return true // decodeElement refuses the text
	case b == '"' || b == '\'':
		c.quote = b
	case b == '>':
		c.depth += depthChange(c.text[c.markup:])
		return c.endMarkup()
	}
	return false
}

// endMarkup ends a tag or a CDATA section, and reports whether the current
// element has ended with it.
func (c *cutter) endMarkup() bool {
	c.inside = false
	return c.depth <= 0 || string(c.text[c.markup:]) == streamEnd
}

// isForbidden reports whether markup begins a comment, a directive or a
// processing instruction, which XMPP forbids (RFC 6120 §11.1).
func isForbidden(markup []byte) bool {
	mayBeCDATA := bytes.HasPrefix([]byte("<![CDATA["), markup)
	return markup[1] == '?' || markup[1] == '!' && !mayBeCDATA
}

// depthChange returns what a tag adds to the number of open elements.
func depthChange(tag []byte) int {
	switch {
	case bytes.HasPrefix(tag, []byte("</")):
		return -1
	case bytes.HasSuffix(tag, []byte("/>")):
		return 0
	}
	return 1
}

// decodeElement returns the tokens of a text that a cutter has returned.
func decodeElement(text []byte) (pushhost.Tokens, error) {
	// The stream's tags declare the prefix "stream" for the text.
	text = slices.Concat([]byte(streamStart), text, []byte(streamEnd))
	d := xml.NewDecoder(bytes.NewReader(text))
	all, err := xmlstream.ReadAll(xmlstream.Map(withoutDeclarations)(d))
	if err != nil {
		return nil, err
	}
	if _, ok := all[1].(xml.StartElement); !ok {
		return nil, errors.New("mellium: text outside of an element")
	}
	return all[1 : len(all)-1], nil
}
