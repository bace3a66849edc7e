package pushlink

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"
)

// This file reads and writes the elements of an XML stream (RFC 6120 §4).

const (
	nsServer   = "jabber:server"
	nsStream   = "http://etherx.jabber.org/streams"
	nsTLS      = "urn:ietf:params:xml:ns:xmpp-tls"
	nsSASL     = "urn:ietf:params:xml:ns:xmpp-sasl"
	nsDialback = "jabber:server:dialback"
)

// These constants limit an element. maxAttrs also counts each "=" in its text.
const maxElement, maxDepth, maxAttrs = 64 << 10, 32, 1024

// ioTimeout limits the time to read an element, and the time of a write.
const ioTimeout = 30 * time.Second

var (
	errNotXMPP = errors.New("the other side does not speak XMPP")
	errTooBig  = errors.New("the other side sent too large an element")
)

// A stream is a connection to another server. One goroutine can read while
// another writes.
type stream struct {
	// ctx is done when the stream has ended. Its cause is the argument of end.
	ctx context.Context
	// end ends the stream, and closes the connection.
	end context.CancelCauseFunc

	conn net.Conn
	r    *bufio.Reader
	d    *xml.Decoder // reads from the method ReadByte

	data  []byte // the element that is being read
	attrs int    // the number of "=" in data

	busyUntil time.Time // see charge
}

// newStream returns a stream that ends with ctx at the latest.
func newStream(ctx context.Context, conn net.Conn) *stream {
	s := &stream{conn: conn, r: bufio.NewReader(conn)}
	s.ctx, s.end = context.WithCancelCause(ctx)
	context.AfterFunc(s.ctx, func() { _ = conn.Close() })
	return s
}

// endAfter ends the stream after d, unless the returned function is called.
func (s *stream) endAfter(d time.Duration) (stop func() bool) {
	end := s.end // a stopped timer can linger, and must not keep the buffers
	return time.AfterFunc(d, func() { end(fmt.Errorf("timeout after %v", d)) }).Stop
}

// secure continues the stream with TLS. It discards bytes that were received
// before the handshake, because nothing protects them (RFC 6120 §5.4.3.3).
func (s *stream) secure(conn *tls.Conn) error {
	s.conn, s.r = conn, bufio.NewReader(conn)
	err := conn.Handshake()
	return cmp.Or(context.Cause(s.ctx), err)
}

// Write writes to the connection. An error ends the stream.
func (s *stream) Write(b []byte) (int, error) {
	_ = s.conn.SetWriteDeadline(time.Now().Add(ioTimeout))
	n, err := s.conn.Write(b)
	if err != nil {
		s.end(err)
	}
	return n, err
}

// send writes XML as format does. The next read reports an error.
func (s *stream) send(layout string, args ...string) { _, _ = s.Write(format(layout, args...)) }

// sendHeader opens the stream. It omits attributes that are empty.
func (s *stream) sendHeader(from, to, id string) {
	header := format(`<?xml version="1.0"?><stream:stream xmlns="%s" xmlns:stream="%s" `+
		`xmlns:db="%s" version="1.0" from="%s" to="%s" id="%s">`,
		nsServer, nsStream, nsDialback, from, to, id)
	s.send(strings.NewReplacer(` to=""`, "", ` id=""`, "").Replace(string(header)))
}

// format replaces each %s in layout by an argument, which it escapes.
func format(layout string, args ...string) []byte {
	var b bytes.Buffer
	for _, arg := range args {
		var text string
		text, layout, _ = strings.Cut(layout, "%s")
		b.WriteString(text)
		_ = xml.EscapeText(&b, []byte(arg))
	}
	b.WriteString(layout)
	return b.Bytes()
}

// An element is a child of the stream, or the stream's header.
type element struct {
	xml.Name
	from, to, id, typ string
	// inner contains the local names of the first descendants, and text the
	// first bytes of all text.
	inner []string
	text  string
	// data is the element's XML. It is valid until the next read.
	data []byte
}

func (e *element) is(space, local string) bool { return e.Space == space && e.Local == local }

// has reports whether e has a descendant with the local name.
func (e *element) has(local string) bool { return slices.Contains(e.inner, local) }

// asError returns the condition and the text of an error that e contains.
func (e *element) asError() error {
	names := slices.DeleteFunc(e.inner, func(s string) bool { return s == "text" || s == "error" })
	return fmt.Errorf("it says %.160q", strings.TrimSpace(strings.Join(names, " ")+" "+e.text))
}

// readHeader reads the header of a new XML stream.
func (s *stream) readHeader() (element, error) {
	s.d = xml.NewDecoder(struct { // the Decoder only calls ReadByte
		io.Reader
		io.ByteReader
	}{nil, s})
	return s.readElement(true)
}

// read reads the next element. It returns a stream error as an error, and the
// end of the stream as io.EOF.
func (s *stream) read() (element, error) { return s.readElement(false) }

func (s *stream) readElement(header bool) (e element, err error) {
	s.data, s.attrs = s.data[:0], 0
	_ = s.conn.SetReadDeadline(time.Time{})
	for depth := 0; ; {
		token, _ := s.d.Token()
		switch t := token.(type) {
		case xml.StartElement:
			if depth++; depth > maxDepth {
				return element{}, errTooBig
			} else if depth == 1 {
				e = elementOf(t)
			} else if len(e.inner) < 32 {
				e.inner = append(e.inner, t.Name.Local)
			}
			if header && !e.is(nsStream, "stream") {
				return element{}, errNotXMPP
			} else if header {
				return e, nil
			}
		case xml.EndElement:
			if depth--; depth < 0 {
				return element{}, io.EOF
			} else if depth == 0 && e.is(nsStream, "error") {
				return element{}, e.asError()
			} else if depth == 0 {
				e.data, e.text = s.data, strings.TrimSpace(e.text)
				return e, nil
			}
		case xml.CharData:
			e.text += string(t[:min(len(t), 512-len(e.text))])
		default: // an error, or XML that RFC 6120 §11.1 forbids
			if _, declaration := t.(xml.ProcInst); !declaration || !header {
				return element{}, cmp.Or(context.Cause(s.ctx), errNotXMPP)
			}
		}
	}
}

// charge limits the work that a stream causes. It adds the cost of the element
// that was read last, and extra, to the stream's debt. The debt shrinks with
// time. charge waits while it exceeds a second.
func (s *stream) charge(extra time.Duration) {
	const byteCost, minBytes = time.Second / (1 << 20), 256
	cost := byteCost * time.Duration(max(len(s.data), minBytes))
	debt := max(time.Until(s.busyUntil), 0) + cost + extra
	s.busyUntil = time.Now().Add(debt)
	select {
	case <-time.After(debt - time.Second):
	case <-s.ctx.Done():
	}
}

// elementOf returns an element with the name and the attributes of t.
func elementOf(t xml.StartElement) element {
	m := make(map[string]string)
	for _, a := range t.Attr {
		m[a.Name.Space+" "+a.Name.Local] = a.Value
	}
	return element{Name: t.Name, from: m[" from"], to: m[" to"], id: m[" id"], typ: m[" type"]}
}

// ReadByte reads a byte of an element, and enforces the limits. It skips white
// space between elements. An error ends the stream.
func (s *stream) ReadByte() (byte, error) {
	b, err := s.r.ReadByte()
	if len(s.data) == 0 {
		for n := 0; err == nil && b <= ' ' && n < maxElement; n++ {
			b, err = s.r.ReadByte()
		}
		_ = s.conn.SetReadDeadline(time.Now().Add(ioTimeout))
	}
	if s.data = append(s.data, b); b == '=' {
		s.attrs++
	}
	switch {
	case err != nil:
		s.end(err)
	case s.data[0] != '<':
		err = errNotXMPP
	case len(s.data) > maxElement || s.attrs > maxAttrs:
		err = errTooBig
		s.end(err)
	}
	return b, err
}
