package pushlink

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"
)

// This file reads, writes and ends an XML stream (RFC 6120 §4).

const (
	// ioTimeout limits the time to read an element, and the time of a write.
	ioTimeout = 30 * time.Second
	// closeTimeout limits the time to write the end of a stream.
	closeTimeout = time.Second
	// maxUnpaid is the number of bytes after which a stream is charged even if
	// no element has ended. It exceeds the largest stanza of other servers, so
	// that a large reply to one account does not delay the replies to others.
	maxUnpaid = 1 << 20
)

// A streamError ends a stream, and tells the other server why (RFC 6120 §4.9).
type streamError struct {
	condition string // for the other server
	text      string // for the operator
}

func (e *streamError) Error() string { return e.text }

var (
	errNotXMPP    = &streamError{"not-well-formed", "the other side does not speak XMPP"}
	errNotStream  = &streamError{"invalid-namespace", "the other side does not speak XMPP"}
	errRestricted = &streamError{"restricted-xml", "the other side sent XML that XMPP forbids"}
	errTooBig     = &streamError{"policy-violation", "the other side sent too large an element"}
	errUnfinished = &streamError{"connection-timeout", "the other side left an element open"}
)

// A stream is a connection to another server. One goroutine can read while
// others write.
type stream struct {
	// ctx is done when the stream has ended. Its cause is the argument of end.
	ctx context.Context
	// end ends the stream. Another goroutine then writes the closing tag, and
	// closes the connection.
	end context.CancelCauseFunc
	// closed is closed after the connection.
	closed chan struct{}

	// writing contains a value while a goroutine writes or changes the two
	// fields below. It is a lock for which a writer can stop waiting.
	writing chan struct{}
	conn    net.Conn
	isOpen  bool // the header has been written to conn, and no write has failed

	// Only the goroutine that reads uses the fields below.

	r         *bufio.Reader
	framer    framer       // reads from the method ReadByte
	frame     bytes.Reader // the latest result of framer
	decoder   *xml.Decoder // reads from frame, and knows the header's namespaces
	unpaid    int          // the bytes that were read since the last charge
	busyUntil time.Time    // see charge
}

// newStream returns a stream that ends with ctx at the latest.
func newStream(ctx context.Context, conn net.Conn) *stream {
	s := &stream{
		closed:  make(chan struct{}),
		writing: make(chan struct{}, 1),
		conn:    conn,
		r:       bufio.NewReader(conn),
	}
	s.framer.r = s
	s.ctx, s.end = context.WithCancelCause(ctx)
	context.AfterFunc(s.ctx, func() { s.finish(conn) })
	return s
}

// finish writes the end of the stream (RFC 6120 §4.4), and closes the
// connection. raw is the connection without TLS.
//
// finish does not wait for the other server's closing tag. A server that ends a
// stream because of a flood or a silence has no use for further input.
func (s *stream) finish(raw net.Conn) {
	defer close(s.closed)
	giveUp := time.AfterFunc(closeTimeout, func() { _ = raw.Close() })
	defer giveUp.Stop()
	s.writing <- struct{}{} // never released, so that nothing follows the end
	if s.isOpen {
		_ = s.conn.SetWriteDeadline(time.Time{})
		_, _ = s.conn.Write(formatEnd(context.Cause(s.ctx)))
	}
	_ = s.conn.Close()
}

// formatEnd returns the closing tag, after a stream error if cause is one.
func formatEnd(cause error) []byte {
	e, ok := errors.AsType[*streamError](cause)
	if !ok {
		return []byte(`</stream:stream>`)
	}
	const layout = `<stream:error><%s xmlns="%s"/></stream:error></stream:stream>`
	return format(layout, e.condition, nsStreamErrors)
}

// close ends the stream, and waits until the connection is closed.
func (s *stream) close(cause error) {
	s.end(cause)
	<-s.closed
}

// fail ends the stream because of err. It returns the cause of the end, which
// is another error if the stream had already ended.
func (s *stream) fail(err error) error {
	s.end(err)
	return context.Cause(s.ctx)
}

// endAfter ends the stream after d, unless the returned function is called.
func (s *stream) endAfter(d time.Duration) (stop func() bool) {
	end := s.end // a stopped timer can linger, and must not keep the buffers
	timer := time.AfterFunc(d, func() {
		end(&streamError{"connection-timeout", fmt.Sprint("timeout after ", d)})
	})
	return timer.Stop
}

// lock takes s.writing. It returns an error if the stream ends first.
func (s *stream) lock() error {
	select {
	case s.writing <- struct{}{}:
		return nil
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
}

func (s *stream) unlock() { <-s.writing }

// secure continues the stream with TLS. It discards bytes that were received
// before the handshake, because nothing protects them (RFC 6120 §5.4.3.3).
func (s *stream) secure(conn *tls.Conn) error {
	if err := s.lock(); err != nil {
		return err
	}
	s.conn = conn
	s.isOpen = false
	s.unlock()
	s.r = bufio.NewReader(conn)
	if err := conn.Handshake(); err != nil {
		return s.fail(err)
	}
	return nil
}

// Write writes to the connection. An error ends the stream.
func (s *stream) Write(b []byte) (int, error) {
	if err := s.lock(); err != nil {
		return 0, err
	}
	defer s.unlock()
	_ = s.conn.SetWriteDeadline(time.Now().Add(ioTimeout))
	n, err := s.conn.Write(b)
	s.isOpen = err == nil // the first write to a connection is the header
	if err != nil {
		return n, s.fail(err)
	}
	return n, nil
}

// send writes XML as format does. If that fails, the next read fails too.
func (s *stream) send(layout string, args ...string) {
	_, _ = s.Write(format(layout, args...))
}

// sendHeader opens the stream. It omits to and id if they are empty.
func (s *stream) sendHeader(from, to, id string) {
	const start = `<?xml version="1.0"?><stream:stream version="1.0" ` +
		`xmlns="%s" xmlns:stream="%s" xmlns:db="%s" from="%s"`
	header := format(start, nsServer, nsStream, nsDialback, from)
	if to != "" {
		header = append(header, format(` to="%s"`, to)...)
	}
	if id != "" {
		header = append(header, format(` id="%s"`, id)...)
	}
	_, _ = s.Write(append(header, '>'))
}

// readHeader reads the header of a new XML stream.
func (s *stream) readHeader() (element, error) {
	s.decoder = xml.NewDecoder(&s.frame)
	token, err := s.readTag()
	if _, isDeclaration := token.(xml.ProcInst); isDeclaration {
		token, err = s.readTag()
	}
	if err != nil {
		return element{}, err
	}
	start, _ := token.(xml.StartElement)
	header := elementOf(start)
	if !header.is(nsStream, "stream") {
		return element{}, errNotStream
	}
	return header, nil
}

func (s *stream) readTag() (xml.Token, error) {
	if err := s.awaitTag(); err != nil {
		return nil, err
	}
	data, err := s.framer.readTag()
	if err != nil {
		return nil, err
	}
	s.frame.Reset(data)
	token, err := s.decoder.Token()
	if err != nil {
		return nil, errNotXMPP
	}
	return token, nil
}

// trust records that the other server is authenticated. From now on, an element
// beyond the limits does not end the stream. The other server passes on the
// stanzas of its users, and quotes this server's stanzas in errors (RFC 6120
// §8.3.1). Such stanzas must not be able to end a stream that all accounts
// share.
func (s *stream) trust() { s.framer.skips = true }

func (s *stream) isTrusted() bool { return s.framer.skips }

// read reads the next element. It returns a stream error of the other server as
// an error, and the end of the stream as io.EOF. Each error ends the stream.
func (s *stream) read() (element, error) {
	e, err := s.readElement()
	if err != nil {
		return element{}, s.fail(err)
	}
	return e, nil
}

func (s *stream) readElement() (element, error) {
	if err := s.awaitTag(); err != nil {
		return element{}, err
	}
	data, err := s.framer.readElement()
	if err != nil || data == nil {
		return element{}, err
	}
	s.frame.Reset(data)
	e, err := decodeElement(s.decoder)
	switch {
	case err != nil:
		return element{}, err
	case e.is(nsStream, "error"):
		if s.isTrusted() {
			e.text = "" // it can quote a publish, with the secrets of any account
		}
		return element{}, e.asError()
	case s.framer.tooBig:
		return standIn(e), nil
	}
	e.data = data
	return e, nil
}

// standIn returns the element that replaces a skipped one. A reply becomes an
// error, so that its request does not count as unanswered. Anything else
// becomes the zero element, which is ignored.
func standIn(skipped element) element {
	if !skipped.isReply() {
		return element{}
	}
	e := skipped
	e.typ = "error"
	payload := formatCondition("cancel", "undefined-condition")
	e.data = formatStanza(e.Local, e.typ, e.from, e.to, e.id, payload)
	return e
}

// awaitTag skips white space until a tag begins, however long that takes. The
// rest of the element then has to arrive within ioTimeout.
func (s *stream) awaitTag() error {
	_ = s.conn.SetReadDeadline(time.Time{})
	for {
		b, err := s.ReadByte()
		if err != nil {
			return err
		}
		switch b {
		case ' ', '\t', '\r', '\n':
		case '<':
			_ = s.conn.SetReadDeadline(time.Now().Add(ioTimeout))
			return s.r.UnreadByte()
		default:
			return errNotXMPP
		}
	}
}

// ReadByte reads a byte from the connection. An error ends the stream.
func (s *stream) ReadByte() (byte, error) {
	s.unpaid++
	if s.unpaid > maxUnpaid {
		s.charge(0)
	}
	b, err := s.r.ReadByte()
	switch {
	case err == nil:
		return b, nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return 0, s.fail(errUnfinished)
	}
	return 0, s.fail(err)
}

// charge limits the work that a stream causes. It adds the cost of the bytes
// that were read, and extra, to the stream's debt. The debt shrinks with time.
// charge waits while it exceeds a second.
func (s *stream) charge(extra time.Duration) {
	const (
		byteCost = time.Second / (1 << 20)
		minBytes = 256 // the least that an element counts as
	)
	cost := byteCost*time.Duration(max(s.unpaid, minBytes)) + extra
	s.unpaid = 0
	debt := max(time.Until(s.busyUntil), 0) + cost
	s.busyUntil = time.Now().Add(debt)
	if debt > time.Second {
		sleep(s.ctx, debt-time.Second)
	}
}

// waive takes the place of charge for an element that the Link has asked for.
func (s *stream) waive() { s.unpaid = 0 }

// sleep waits for d, or until ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// The code below finds the end of each element in the bytes of a stream.
//
// Package xml cannot do that job, because it keeps a whole token in memory and
// cannot continue after an error. A framer can skip an element of any size.

// These constants limit an element that the Link reads.
const (
	maxElement = 64 << 10 // bytes
	maxDepth   = 32       // levels of elements
	maxAttrs   = 1024     // attributes of the element and of its descendants
)

// A framer reads one child of the stream at a time. It does not check that the
// XML is well-formed.
type framer struct {
	r io.ByteReader
	// skips is set if an element beyond the limits is skipped. Otherwise such
	// an element is an error.
	skips bool

	data   []byte // the element, or only its beginning if tooBig is set
	tooBig bool   // the element exceeds a limit
	attrs  int
	err    error
}

// readTag reads a single tag, such as the header of a stream. The result is
// valid until the next read.
func (f *framer) readTag() ([]byte, error) {
	f.reset()
	f.nextTag()
	if f.tooBig {
		return nil, errTooBig
	}
	return f.data, f.err
}

// readElement reads an element, or the tag that closes the stream. The result
// is valid until the next read.
//
// If the element is skipped, readElement sets f.tooBig and returns the element
// without its content. If even the start tag is too big, it returns no data.
func (f *framer) readElement() ([]byte, error) {
	f.reset()
	depth := f.nextTag()
	startTag := f.data
	startFits := !f.tooBig
	for depth > 0 && f.err == nil {
		depth += f.nextTag()
		if depth > maxDepth {
			f.exceed()
		}
	}
	switch {
	case f.err != nil:
		return nil, f.err
	case !f.tooBig:
		return f.data, nil
	case !startFits:
		return nil, nil
	}
	return append(startTag[:len(startTag)-1], "/>"...), nil
}

func (f *framer) reset() {
	f.data = f.data[:0]
	f.tooBig = false
	f.attrs = 0
}

// exceed records that the element is beyond a limit.
func (f *framer) exceed() {
	f.tooBig = true
	if !f.skips {
		f.fail(errTooBig)
	}
}

// fail records err, unless there is an earlier error.
func (f *framer) fail(err error) {
	if f.err == nil {
		f.err = err
	}
}

// nextTag reads any text and the tag that follows it. It returns by how much
// the tag changes the depth.
func (f *framer) nextTag() int {
	f.readThrough("<")
	switch f.readByte() {
	case '/':
		f.readThrough(">")
		return -1
	case '?':
		f.readThrough("?>")
		return 0
	case '!':
		if f.readByte() != '[' { // a comment or a document type
			f.fail(errRestricted)
		}
		f.readThrough("]]>")
		return 0
	}
	return f.finishStartTag()
}

// finishStartTag reads the rest of a start tag. It returns 0 if the tag also
// ends its element, and otherwise 1.
func (f *framer) finishStartTag() int {
	var previous byte
	for f.err == nil {
		b := f.readByte()
		switch {
		case b == '"' || b == '\'':
			f.attrs++
			f.readThrough(string(b))
		case b == '>' && previous == '/':
			return 0
		case b == '>':
			return 1
		}
		previous = b
	}
	return 0
}

// readThrough reads up to and including end, which has at most three bytes.
func (f *framer) readThrough(end string) {
	var last [3]byte
	for f.err == nil && !bytes.HasSuffix(last[:], []byte(end)) {
		last = [3]byte{last[1], last[2], f.readByte()}
	}
}

// readByte reads a byte, and keeps it while the element is within the limits.
func (f *framer) readByte() byte {
	if len(f.data) == maxElement || f.attrs > maxAttrs {
		f.exceed()
	}
	if f.err != nil {
		return 0
	}
	var b byte
	b, f.err = f.r.ReadByte()
	if !f.tooBig {
		f.data = append(f.data, b)
	}
	return b
}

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

// An element is a child of the stream, or the stream's header. It is a summary
// and not a tree, so that its memory does not depend on what a stranger sends.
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

// format replaces each %s in layout by an argument, which it escapes. The Link's
// own elements are so simple that they need no tree.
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
