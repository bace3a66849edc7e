package element

import (
	"bufio"
	"math"
)

// This file limits the bytes of an element, and follows its tags. A Decoder
// cannot do that, because it keeps a whole tag in memory, and cannot continue
// after an error.

// input passes the bytes of an element to a Decoder. The Decoder does not read
// ahead, because input is an io.ByteReader.
type input struct {
	*bufio.Reader
	left   int     // number of bytes until the element exceeds its maximum size
	err    error   // the error that ended the input
	replay []byte  // bytes to return before those of the Reader
	copied *[]byte // if not nil, receives a copy of each byte
	at     position
}

func (in *input) ReadByte() (c byte, err error) {
	if len(in.replay) > 0 {
		c = in.replay[0]
		in.replay = in.replay[1:]
		return c, nil
	}
	in.left--
	if in.left < 0 {
		in.err = ErrTooMuch
		return 0, in.err
	}
	c, in.err = in.Reader.ReadByte()
	if in.copied != nil {
		*in.copied = append(*in.copied, c)
	}
	in.at.advance(c)
	if in.at.values > maxValues && in.left < math.MaxInt/2 { // see Reader.Trust
		in.err = ErrTooMuch
	}
	return c, in.err
}

// skip discards the rest of the current element.
func (in *input) skip() error {
	for in.at.depth > 0 || in.at.part != inText {
		if in.at.part == inForbidden {
			return errNotAllowed
		}
		c, err := in.Reader.ReadByte()
		if err != nil {
			return err
		}
		in.at.advance(c)
	}
	in.err = nil
	return nil
}

// A position is a place in the text of an element. It does not check the XML.
type position struct {
	part   part
	depth  int     // the number of open elements
	values int     // the number of attributes of the latest tag
	quote  byte    // the character that ends the current value
	last   [2]byte // the previous two bytes
}

// A part is a kind of place in XML.
type part uint8

const (
	inText    part = iota
	afterLess      // after "<"
	afterBang      // after "<!"
	inStartTag
	inValue
	inEndTag
	inCDATA
	inForbidden // in a comment, a directive or a processing instruction
)

// advance moves p past the byte c.
func (p *position) advance(c byte) {
	switch p.part {
	case inText, inForbidden: // a stream's header can follow an instruction
		if c == '<' {
			p.part = afterLess
			p.values = 0
		}
	case afterLess:
		p.part = partAfterLess(c)
	case afterBang:
		p.part = inForbidden
		if c == '[' {
			p.part = inCDATA
		}
	case inStartTag:
		p.advanceInStartTag(c)
	case inValue:
		if c == p.quote {
			p.part = inStartTag
		}
	case inEndTag:
		if c == '>' {
			p.part = inText
			p.depth--
		}
	case inCDATA:
		if c == '>' && string(p.last[:]) == "]]" {
			p.part = inText
		}
	}
	p.last = [2]byte{p.last[1], c}
}

// partAfterLess returns the part that begins with "<" and c.
func partAfterLess(c byte) part {
	switch c {
	case '/':
		return inEndTag
	case '!':
		return afterBang
	case '?':
		return inForbidden
	}
	return inStartTag
}

func (p *position) advanceInStartTag(c byte) {
	switch c {
	case '"', '\'':
		p.part = inValue
		p.quote = c
		p.values++
	case '>':
		p.part = inText
		if p.last[1] != '/' {
			p.depth++
		}
	}
}
