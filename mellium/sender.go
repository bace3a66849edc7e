package mellium

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"io"
	"iter"
	"net"
	"slices"
	"sync"
	"time"

	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push/pushhost"
)

// This file lets the functions of mellium send through a Session. They use a
// second xmpp.Session, whose connection leads to the queue.
//
// That relies on four behaviours of mellium's session.go, which its comments do
// not promise. TestMelliumBehaviours checks them.
//
//   - Close writes streamEnd.
//   - Serve reads no further until it has handled an element.
//   - A context interrupts a write with SetWriteDeadline only.
//   - The state of TLS comes from the connection's method ConnectionState.

// Sender returns a replacement for Stream, for code that needs an xmpp.Session.
// Its methods such as Send, Encode, SendIQ and Close work as those of Stream
// did, and so do functions such as ping.Send. Each call returns the same
// stream. It cannot be read, so call [Session.Serve] instead of its own Serve.
//
// What is written to it is queued like the replies of a handler. A write does
// not wait for the client, so its context and a write deadline have no effect.
// It calls Reply, so hold no lock that Reply needs while you write. The limit
// of [Session.Send] applies. The connection is also closed after an element of
// more than 16 MiB, or one that is not valid in XMPP. If the source of a write
// fails inside an element, close the connection, as with mellium alone.
//
// Close and Conn().Close wait up to five seconds until the queue is written,
// and writes wait meanwhile. Package crypto/tls can take five more to close a
// connection. If you close the connection in another way, call Close first.
// After the stream has ended, a write fails, and reaches neither Reply nor
// Push. So use Session.Send for the stanzas that wait for a resumption.
//
// Session.Serve passes an awaited reply to the waiting call instead of the
// handler. As with mellium alone, it pauses until that reply is closed, and a
// handler cannot wait for a reply.
//
// mellium adds a new attribute "id" to each stanza that has none. So give such
// a message an ID before you pass it to [pushhost.Host.Message]. Otherwise that
// package cannot recognise its copies.
//
// Sender almost doubles the memory of a connection without TLS, and routes
// more slowly than Session.Send.
func (s *Session) Sender() *xmpp.Session {
	if s.sender.Load() == nil {
		s.sender.CompareAndSwap(nil, newSender(s))
	}
	return s.sender.Load().stream
}

// A sender is the connection of the stream that Sender returns.
type sender struct {
	net.Conn // the client's connection
	session  *Session
	stream   *xmpp.Session

	mu     sync.Mutex // guards cutter
	cutter cutter

	// Only the stream's own Serve knows which replies are awaited. It runs as a
	// coroutine of Session.Serve, which alone uses the fields below.
	resume  func() (struct{}, bool) // runs the coroutine until input is empty
	stop    func()                  // ends it
	pause   func(struct{}) bool     // returns from resume; false after stop
	input   bytes.Reader
	ignored bool // set if nobody has awaited the last reply
}

func newSender(s *Session) *sender {
	c := &sender{Conn: s.Stream.Conn(), session: s}
	out := s.Stream.Out()
	out.Name = xml.Name{} // Close then writes streamEnd over WebSocket too
	c.stream = readyStream(c, s.Stream.State(), s.Stream.In(), out)
	return c
}

// readyStream returns a stream over rw that needs no negotiation. The other
// arguments are the results of its methods State, In and Out.
func readyStream(rw io.ReadWriter, state xmpp.SessionState, in, out stream.Info) *xmpp.Session {
	ready := func(_ context.Context, newIn, newOut *stream.Info, _ *xmpp.Session,
		_ any) (xmpp.SessionState, io.ReadWriter, any, error) {
		*newIn = in
		*newOut = out
		return state | xmpp.Ready, nil, nil, nil
	}
	x, _ := xmpp.ReceiveSession(context.Background(), rw, 0, ready) // ready cannot fail
	return x
}

// ConnectionState provides the stream's method of the same name.
func (c *sender) ConnectionState() tls.ConnectionState {
	return c.session.Stream.ConnectionState()
}

// SetWriteDeadline does nothing. mellium calls it when the context of a write
// is done. That must not interrupt the queue, which has other stanzas too.
func (c *sender) SetWriteDeadline(time.Time) error { return nil }

// Close closes the client's connection when the queue is written.
func (c *sender) Close() error {
	limit := time.AfterFunc(closeTimeout, func() { cutOff(c.session.Stream) })
	defer limit.Stop()
	c.session.output().flush()
	return c.Conn.Close()
}

// Write queues each element that p completes. Bad text fails the output,
// because mellium's encoder writes nothing more after an error. The session
// would then only seem to be alive.
func (c *sender) Write(p []byte) (int, error) {
	s := c.session
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cutter.isBetweenElements() && len(bytes.TrimSpace(p)) == 0 {
		return len(p), s.output().sendSpace()
	}
	for rest := p; len(rest) > 0; {
		text, after, err := c.cutter.cut(rest)
		if err != nil {
			return len(p) - len(rest), s.output().fail(err)
		}
		if text == nil {
			break
		}
		if err := s.sendText(text); err != nil {
			return len(p) - len(rest), err
		}
		rest = after
	}
	return len(p), nil
}

// sendText sends the text of an element, or ends the stream.
func (s *Session) sendText(text []byte) error {
	if bytes.HasSuffix(text, []byte(streamEnd)) {
		return s.output().close()
	}
	if err := s.output().refusal(); err != nil {
		return err
	}
	e, err := decodeElement(text)
	if err != nil {
		return s.output().fail(err)
	}
	s.reply(e)
	return nil
}

// flushSender queues what waits in the encoder of Sender's stream. Its method
// Encode leaves an xmlstream.WriterTo there. With mellium alone, the next
// reply of a handler takes that along.
func (s *Session) flushSender() {
	if c := s.sender.Load(); c != nil {
		c.stream.TokenWriter().Close()
	}
}

// passToSender passes an element of the client to the call of Sender's stream
// that awaits it, and reports whether there was such a call.
func (s *Session) passToSender(e pushhost.Tokens) bool {
	c := s.sender.Load()
	if c == nil || !slices.ContainsFunc(e[0].(xml.StartElement).Attr, marksReply) {
		return false
	}
	c.start()
	c.input.Reset(encodeTokens(e))
	c.ignored = false
	c.resume()
	wasRead := c.input.Len() == 0 // false if the coroutine has ended earlier
	c.input.Reset(nil)
	return wasRead && !c.ignored
}

// marksReply reports whether a is the attribute "type" of a reply.
func marksReply(a xml.Attr) bool {
	return a.Name == xml.Name{Local: "type"} && (a.Value == "result" || a.Value == "error")
}

// stopSender lets the Serve of Sender's stream return, which marks that stream
// as closed.
func (s *Session) stopSender() {
	if c := s.sender.Load(); c != nil {
		c.start()
		c.stop()
	}
}

// start starts the coroutine, unless it has been started.
func (c *sender) start() {
	if c.resume != nil {
		return
	}
	ignore := func(xmlstream.TokenReadEncoder, *xml.StartElement) error {
		c.ignored = true
		return nil
	}
	c.resume, c.stop = iter.Pull(func(pause func(struct{}) bool) {
		c.pause = pause
		defer func() { c.pause = nil }()
		_ = c.stream.Serve(xmpp.HandlerFunc(ignore)) // it closes the stream after an error
	})
	c.resume()
}

var errSenderReads = errors.New("mellium: Sender cannot read; call Session.Serve")

// Read reads the replies of passToSender.
func (c *sender) Read(p []byte) (int, error) {
	if c.pause == nil {
		return 0, errSenderReads
	}
	if c.input.Len() == 0 && !c.pause(struct{}{}) {
		return 0, io.EOF
	}
	return c.input.Read(p)
}
