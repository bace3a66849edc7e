// Package stanzaxml reads the XML of stanzas, from bytes or from tokens. It
// limits their size and depth, and refuses XML that RFC 6120 §11 forbids. It
// also has a tree of elements, and escapes the texts and attributes that other
// packages write.
package stanzaxml

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"strings"
)

// ErrStanza is wrapped by all errors of this package. It is push.ErrStanza.
var ErrStanza = errors.New("push: unusable stanza")

// ErrLimit is wrapped too if a stanza exceeds a limit, such as MaxBytes.
var ErrLimit = errors.New("too large")

const (
	// MaxBytes is push.MaxStanzaBytes.
	MaxBytes = 1 << 20
	// MaxDepth is push.MaxStanzaDepth.
	MaxDepth = 64
)

// A Reader reads one stanza from an untrusted source. After an error it finds
// no further elements or text, and Close returns the error:
//
//	r := stanzaxml.Parse(data)
//	if r.Open() {
//		for range r.Named(ns, "enable") {
//			service = r.Attr("jid")
//		}
//	}
//	return r.Close()
//
// The current element is the element whose start was read last. Its content can
// be read once, by Children, Named or Text. Read its name and its attributes
// before its content.
type Reader struct {
	// Limit limits the size of the stanza, in bytes. It can be lowered before
	// Open is called.
	Limit int

	scanner
	data      []byte // the stanza, until Open copies it to the scanner
	hasData   bool   // the source is data, and not tokens
	tokens    xml.TokenReader
	charData  xml.CharData // the current token, if it is text
	tokensErr error        // the error that was returned together with the last token
	err       error
}

// Parse returns a Reader for the bytes of one stanza. The Reader's results do
// not refer to data.
func Parse(data []byte) *Reader { return &Reader{Limit: MaxBytes, data: data, hasData: true} }

// ParseString is like Parse, but does not copy the text.
func ParseString(text string) *Reader {
	return &Reader{Limit: MaxBytes, src: text, hasData: true}
}

// New returns a Reader for tokens that begin with a stanza. The Reader does not
// read beyond the end of the stanza.
func New(tokens xml.TokenReader) *Reader { return &Reader{Limit: MaxBytes, tokens: tokens} }

// Open reads the start of the stanza, and reports whether it succeeded.
func (r *Reader) Open() bool {
	switch size := len(r.data) + len(r.src); {
	case size > MaxBytes:
		r.fail(fmt.Errorf("%w: %d bytes, more than %d", ErrLimit, size, MaxBytes))
	case r.hasData:
		if r.data != nil {
			r.src = string(r.data)
			r.data = nil
		}
		r.fail(CheckText(r.src))
		r.skipSpace()
	case r.tokens == nil:
		r.fail(errors.New("the reader is nil; give one that is positioned before the stanza's " +
			"start element, such as an *xml.Decoder"))
	}
	return r.next()
}

// Close reads the rest of the stanza, and returns the first error. In the bytes
// given to Parse, only white space may follow the stanza.
func (r *Reader) Close() error {
	for r.depth > 0 && r.next() {
	}
	r.skipSpace()
	if r.hasData && r.pos < len(r.src) && r.err == nil {
		r.fail(fmt.Errorf("%w: more than one element", errSyntax))
	}
	return r.err
}

// Source returns the bytes that were passed to Parse. Open must have been
// called.
func (r *Reader) Source() string { return r.src }

// Err returns the first error, without reading the rest of the stanza.
func (r *Reader) Err() error { return r.err }

// Is reports whether the current element has the given name. The fields Space
// and Local contain its name.
func (r *Reader) Is(space, local string) bool { return r.Local == local && r.Space == space }

// Attr returns the value of an attribute of the current element, or "". It does
// not find attributes with a prefix.
func (r *Reader) Attr(name string) string { return strings.Clone(r.SharedAttr(name)) }

// SharedAttr is like Attr, but does not allocate. Its result keeps the whole
// stanza in memory, as Space and Local do.
func (r *Reader) SharedAttr(name string) string {
	for i := range r.attrs[:r.numAttrs] {
		if a := &r.attrs[i]; a.name == name {
			return a.value
		}
	}
	return ""
}

// Children iterates over the children of the current element. Each child
// becomes the current element. Content that the loop does not read is skipped.
func (r *Reader) Children(yield func() bool) {
	for depth := r.depth; r.depth >= depth && r.next(); {
		if r.kind == startToken && r.depth == depth+1 && !yield() {
			return
		}
	}
}

// Named is like Children, but skips children with other names.
func (r *Reader) Named(space, local string) func(yield func() bool) {
	return func(yield func() bool) {
		r.Children(func() bool { return !r.Is(space, local) || yield() })
	}
}

// Text reads the current element to its end. It returns its text, without that
// of its children, and whether it has children. If the text is longer than
// limit bytes, Text may return only its beginning, but more than limit bytes.
func (r *Reader) Text(limit int) (text string, hasChildren bool) {
	var b strings.Builder
	for depth := r.depth; r.depth >= depth && r.next(); {
		if r.kind == textToken && r.depth == depth && b.Len() <= limit {
			b.WriteString(r.text())
		}
		hasChildren = hasChildren || r.kind == startToken
	}
	return b.String(), hasChildren
}

// fail records err, unless it is nil.
func (r *Reader) fail(err error) {
	if err != nil {
		r.err = fmt.Errorf("%w: %w", ErrStanza, err)
	}
}

// next reads the next token, and reports whether it succeeded.
func (r *Reader) next() bool {
	if r.err != nil {
		return false
	}
	if !r.hasData {
		r.fail(r.readToken())
	} else if err := r.scan(); err != nil {
		r.fail(fmt.Errorf("at byte %d: %w", r.pos, err))
	}
	if r.pos > r.Limit {
		r.fail(fmt.Errorf("%w: more than %d bytes", ErrLimit, r.Limit))
	}
	return r.err == nil
}

// readToken takes the next token from r.tokens. It sets the fields of the
// scanner as scan does, and counts the bytes of names, values and text in pos.
// An empty token counts as one byte, so that every source reaches the limit.
func (r *Reader) readToken() error {
	for range 101 { // a TokenReader may return no token and no error
		if errors.Is(r.tokensErr, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		if r.tokensErr != nil {
			return r.tokensErr
		}
		var token xml.Token
		token, r.tokensErr = r.tokens.Token()
		switch t := token.(type) {
		case nil:
		case xml.StartElement:
			return r.readStart(t)
		case xml.EndElement:
			if r.depth == 0 {
				return errNoStart
			}
			r.closeElement()
			return nil
		case xml.CharData:
			r.pos += max(len(t), 1)
			if r.depth > 0 {
				r.kind = textToken
				r.charData = t
				return nil
			}
			if len(bytes.TrimSpace(t)) > 0 {
				return errNoStart
			}
		default:
			return errForbidden
		}
	}
	return io.ErrNoProgress
}

// readStart makes t the current element.
func (r *Reader) readStart(t xml.StartElement) error {
	switch {
	case r.depth == MaxDepth:
		return errDepth
	case len(t.Attr) > maxAttrs:
		return errAttrs
	}
	r.kind = startToken
	r.Space = t.Name.Space
	r.Local = t.Name.Local
	r.numAttrs = 0
	r.depth++
	r.pos += max(len(r.Space)+len(r.Local), 1)
	for i, a := range t.Attr {
		// encoding/xml accepts duplicates, but programs do not agree on which
		// of the values counts.
		for _, earlier := range t.Attr[:i] {
			if earlier.Name.Local != a.Name.Local {
				continue
			}
			if earlier.Name.Space == a.Name.Space {
				return errDuplicate
			}
			// Two long namespaces could be compared for each of many elements.
			r.pos += min(len(earlier.Name.Space), len(a.Name.Space))
		}
		r.pos += len(a.Name.Local) + len(a.Value)
		if a.Name.Space == "" {
			r.attrs[r.numAttrs] = attr{a.Name.Local, a.Value}
			r.numAttrs++
		}
	}
	return nil
}

// text returns the text of the current token.
func (r *Reader) text() string {
	switch {
	case !r.hasData:
		return string(r.charData)
	case r.isCDATA:
		return normalizeNewlines(r.rawText)
	}
	text, _ := unescape(r.rawText, true) // scan has checked the text
	return text
}
