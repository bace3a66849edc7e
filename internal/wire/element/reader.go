package element

import (
	"bufio"
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// Limits on the XML from the other side. If an element exceeds a limit, the
// Reader returns ErrTooMuch.
const (
	maxBytes = 256 << 10 // maximum size of an element, if Limit is not called
	maxDepth = 48        // levels of nested elements
	maxAttr  = 64        // attributes of an element; see countAttrs
	// maxGrowth limits the Size of an element, as a multiple of the limit for
	// received bytes. The XML that Append writes can be longer than the
	// received XML, which can declare a namespace once and use it in many
	// elements.
	maxGrowth = 4
	// maxValues limits the attributes and declarations of a tag. A Decoder
	// collects them all before maxAttr can be checked.
	maxValues = 2000
)

// maxIdleBuffer is the size in bytes of the largest element after which a
// Reader keeps its Decoder. The Decoder has a buffer that never shrinks.
const maxIdleBuffer = 16 << 10

// Errors of a Reader. It returns io.EOF if the connection has ended, but the
// other side has not closed its stream.
var (
	// ErrClosed is returned if the other side closed its stream.
	ErrClosed = errors.New("stream closed")
	// ErrXML is returned for XML that XMPP does not allow, and for elements
	// that exceed a limit.
	ErrXML = errors.New("unusable XML")
	// ErrTooMuch is returned for an element that exceeds a limit. It wraps
	// ErrXML.
	ErrTooMuch = fmt.Errorf("%w: the element is too large", ErrXML)

	errName       = fmt.Errorf("%w: names", ErrXML)
	errNotAllowed = fmt.Errorf("%w: only elements and text are allowed", ErrXML) // RFC 6120 §11.1
)

// Reader reads the elements of a stream. It returns each element as soon as the
// element's last byte has arrived.
type Reader struct {
	in      input
	dec     *xml.Decoder // nil if the next element needs a new one
	header  []byte       // the stream's header, which each new Decoder reads first
	space   string       // the stream's own namespace
	maxSize int          // maximum size of an element in bytes
	size    int          // Size of the element that is being read
	trusted bool         // the XML was written by this program

	// The fields below describe the element that is being read.
	growth    stanzaxml.Growth
	root      *Element // nil until its start tag is accepted
	isRefused bool     // see Refused
}

// Limit sets the maximum size of an element in bytes, for all elements that
// follow.
func (r *Reader) Limit(bytes int) { r.maxSize = bytes }

// NewReader returns a Reader that reads a stream from r.
func NewReader(r io.Reader) *Reader { return newReader(r, 4096) }

func newReader(r io.Reader, buffer int) *Reader {
	return &Reader{in: input{Reader: bufio.NewReaderSize(r, buffer)}, maxSize: maxBytes}
}

// Buffered returns the number of bytes that were read from the connection, but
// do not belong to an element that Next has returned.
func (r *Reader) Buffered() int { return r.in.Buffered() }

// Restart prepares the Reader for the header of a new stream on the same
// connection.
func (r *Reader) Restart() {
	r.space = ""
	r.header = nil
	r.dec = nil
}

// Trust removes the limits, for XML that this program has written. Such XML can
// exceed them, even if the XML from which it was created did not.
func (r *Reader) Trust() {
	r.trusted = true
	r.Limit(math.MaxInt)
}

// Parse returns the element in b, which Append or AppendAlone must have
// written. There are no limits, because a Reader has already accepted the
// content.
//
// Elements that earlier versions have stored can contain names and namespaces
// that other parsers reject. Parse omits attributes with such names, and
// replaces such namespaces by the empty one.
func Parse(b []byte) (*Element, error) {
	r := newReader(bytes.NewReader(b), min(len(b), 4096))
	r.Trust()
	return r.Next()
}

// Header reads the stream's header and returns it as an element without
// children.
func (r *Reader) Header() (*Element, error) {
	r.Restart()
	var header []byte
	r.in.copied = &header
	defer func() { r.in.copied = nil }()
	r.begin()
	t, err := r.startOfStream()
	if err != nil {
		return nil, err
	}
	e, err := r.element(t)
	switch {
	case err != nil:
		return nil, err
	case e.Is(NSFraming, "open"): // RFC 7395
		r.space = NSClient
		return e, r.dec.Skip()
	case !e.Is(NSStream, "stream"):
		return nil, fmt.Errorf("%w: it starts with <%s/>", ErrXML, e.Name.Local)
	}
	for _, a := range t.Attr {
		if a.Name == (xml.Name{Local: "xmlns"}) {
			r.space = a.Value
		}
	}
	r.header = header
	return e, nil
}

// startOfStream returns the start tag of the stream.
func (r *Reader) startOfStream() (xml.StartElement, error) {
	for {
		t, err := r.token()
		if err != nil {
			return xml.StartElement{}, err
		}
		switch t := t.(type) {
		case xml.StartElement:
			return t, nil
		case xml.CharData:
		case xml.ProcInst:
			if t.Target != "xml" {
				return xml.StartElement{}, errNotAllowed
			}
		default:
			return xml.StartElement{}, errNotAllowed
		}
	}
}

// begin prepares the Reader for the next element.
func (r *Reader) begin() {
	r.in.left = r.maxSize
	r.in.at = position{}
	r.size = 0
	r.growth = stanzaxml.Growth{}
	if r.dec != nil {
		return
	}
	r.dec = xml.NewDecoder(&r.in)
	r.in.replay = r.header
	if r.header != nil {
		_, _ = r.startOfStream() // the header was valid when it arrived
	}
}

// Next reads the next element. It ignores white space, which clients send to
// keep the connection alive.
//
// Next omits the descendants of a stanza that have the namespace of a stream,
// because they would end the stream of some recipients.
func (r *Reader) Next() (*Element, error) {
	r.root = nil
	r.isRefused = false
	if err := r.skipSpace(); err != nil {
		return nil, err
	}
	r.begin()
	start := r.dec.InputOffset()
	e, err := r.readTree()
	if err != nil {
		r.isRefused = errors.Is(err, ErrTooMuch) || err == errName
		return nil, err
	}
	if r.dec.InputOffset()-start > maxIdleBuffer {
		r.dec = nil
	}
	if e.Is(NSFraming, "close") {
		return nil, ErrClosed
	}
	return e, nil
}

// Refused reports whether the latest call of Next has refused an element for
// its names or because of a limit. It returns that element without its
// children, or nil if the start tag itself was refused.
func (r *Reader) Refused() (start *Element, ok bool) {
	if !r.isRefused || r.root == nil {
		return nil, r.isRefused
	}
	return &Element{Name: r.root.Name, Attr: r.root.Attr}, true
}

// Skip discards the rest of a refused element, whatever its size. Next can then
// read the following element.
func (r *Reader) Skip() error {
	r.root = nil
	r.dec = nil
	return r.in.skip()
}

// skipSpace waits for a byte that is not white space.
func (r *Reader) skipSpace() error {
	for {
		c, err := r.in.Reader.ReadByte()
		if err != nil {
			return err
		}
		if strings.IndexByte(" \t\r\n", c) < 0 {
			return r.in.UnreadByte()
		}
	}
}

// readTree reads the tokens of an element and its descendants.
func (r *Reader) readTree() (*Element, error) {
	var open []*Element // without an end tag so far
	for {
		t, err := r.token()
		if err != nil {
			return nil, err
		}
		switch t := t.(type) {
		case xml.StartElement:
			e, err := r.element(t)
			if err != nil {
				return nil, err
			}
			r.countSpaces(e, open)
			r.attach(e, open)
			open = append(open, e)
		case xml.EndElement:
			switch len(open) {
			case 0:
				return nil, ErrClosed
			case 1:
				return open[0], nil
			}
			open = open[:len(open)-1]
		case xml.CharData:
			if len(open) > 0 && len(t) > 0 {
				open[len(open)-1].Add(string(t))
				r.size += textSize(string(t))
			}
		default:
			return nil, errNotAllowed
		}
		if err := r.checkLimits(len(open)); err != nil {
			return nil, err
		}
	}
}

// attach adds e to the tree that is being read.
func (r *Reader) attach(e *Element, ancestors []*Element) {
	if len(ancestors) == 0 {
		if r.checkLimits(1) == nil {
			r.root = e
		}
		if r.mayHaveGrown(e) {
			r.in.left += (maxGrowth - 1) * maxBytes
		}
		return
	}
	isInStanza := ancestors[0].Name.Space == ""
	if !isInStanza || !stanzaxml.IsStreamSpace(e.Name.Space) {
		ancestors[len(ancestors)-1].Add(e)
	}
}

// mayHaveGrown reports whether a stanza can contain what Append has written for
// another sender. An error can return a payload (RFC 6120 §8.3.1), and a room
// repeats each message. Such a stanza may be as long as Append can make it,
// unless Limit has set another size, as a server does before the login.
func (r *Reader) mayHaveGrown(stanza *Element) bool {
	return r.maxSize == maxBytes && (r.space == NSComponent || stanza.Get("type") == "error")
}

// countSpaces counts the namespaces that Append declares in the start tag of e.
func (r *Reader) countSpaces(e *Element, ancestors []*Element) {
	if len(ancestors) == 0 || ancestors[len(ancestors)-1].Name.Space != e.Name.Space {
		r.growth.Add(escapedLen(e.Name.Space))
	}
	for _, a := range e.Attr {
		r.growth.Add(escapedLen(a.Name.Space))
	}
}

// checkLimits returns an error if the element that is being read is too large.
// depth is the number of its open tags.
func (r *Reader) checkLimits(depth int) error {
	switch {
	case r.trusted:
		return nil
	case depth > maxDepth:
		return fmt.Errorf("%w: elements are nested deeper than %d", ErrTooMuch, maxDepth)
	case r.size/maxGrowth > r.maxSize:
		return fmt.Errorf("%w: it would become longer than it was", ErrTooMuch)
	case r.growth.TooLarge():
		return fmt.Errorf("%w: it uses long namespaces too often", ErrTooMuch)
	}
	return nil
}

// token returns the next token. If the input has ended, token returns the
// reason.
func (r *Reader) token() (xml.Token, error) {
	t, err := r.dec.Token()
	switch {
	case err == nil:
		return t, nil
	case r.in.err != nil:
		return nil, r.in.err
	}
	return nil, fmt.Errorf("%w: %w", ErrXML, err)
}

// element returns the element of a start tag, without its children.
// Encoding/xml accepts names, namespaces and repeated attributes that other
// parsers reject. They would end the streams of the recipients.
func (r *Reader) element(t xml.StartElement) (*Element, error) {
	count := r.countAttrs(t)
	if count > maxAttr && !r.trusted {
		return nil, fmt.Errorf("%w: more than %d attributes", ErrTooMuch, maxAttr)
	}
	// Most callers set one more attribute.
	e := &Element{Name: t.Name, Attr: make([]xml.Attr, 0, count+1)}
	valid := stanzaxml.IsLocalName(t.Name.Local) && isNamespace(t.Name.Space)
	for _, a := range t.Attr {
		if isDeclaration(a) {
			valid = valid && (a.Name.Local == "xml" || isNamespace(a.Value))
			continue
		}
		if a.Name.Space != nsXML && !isNamespace(a.Name.Space) {
			a.Name.Space = ""
			valid = false
		}
		repeated := slices.ContainsFunc(e.Attr, func(b xml.Attr) bool { return a.Name == b.Name })
		if stanzaxml.IsLocalName(a.Name.Local) && !repeated {
			e.Attr = append(e.Attr, a)
		} else {
			valid = false
		}
	}
	if !valid && !r.trusted {
		return nil, errName
	}
	e.Name.Local = strings.TrimSuffix(e.Name.Local, ":")
	if e.Name.Space == r.space || e.Name.Space == NSClient || !isNamespace(e.Name.Space) {
		e.Name.Space = ""
	}
	r.size += e.tagSize()
	return e, nil
}

// countAttrs returns the number of attributes that count towards maxAttr.
// Append can add a declaration for each attribute, and a client can return such
// a tag. So declarations count only before the login, and in a stream's header,
// whose declarations stay in memory.
func (r *Reader) countAttrs(t xml.StartElement) int {
	count := len(t.Attr)
	if r.maxSize < maxBytes || t.Name.Space == NSStream {
		return count
	}
	for _, a := range t.Attr {
		if isDeclaration(a) {
			count--
		}
	}
	return count
}

func isDeclaration(a xml.Attr) bool {
	return a.Name.Space == "xmlns" || a.Name == xml.Name{Local: "xmlns"}
}

// isNamespace reports whether other XML parsers accept s as a namespace
// (Namespaces in XML 1.0 §3, RFC 3986 §2). Expat refuses a few characters (see
// stanzaxml.HasSeparator), and libxml2 reports an error for the others here.
func isNamespace(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || strings.IndexByte("\"<>\\^`{|}\x7f", s[i]) >= 0 {
			return false
		}
	}
	return s != nsXML && s != "http://www.w3.org/2000/xmlns/"
}
