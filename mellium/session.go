package mellium

import (
	"encoding/xml"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file contains Session, which connects a client's stream to pushhost.

// Session reads and writes the stream of a client, and reports both directions
// to package pushhost. Set its fields before the first use. Use its methods in
// place of those of Stream, because pushhost does not see what is written to
// Stream directly. A Session is safe for simultaneous use.
//
// All elements pass one queue, so an answer never overtakes a stanza that was
// sent before it.
//
// A server with stream management (XEP-0198) sets Received and Reply, to count
// and keep stanzas. When the connection is lost, it calls Push.Disconnected and
// keeps calling Send. After Push.Resumed, it creates a new Session with the
// same Push, and passes the unacknowledged stanzas to Send again. It should
// declare that with [pushhost.ResendWithToClient].
type Session struct {
	// Stream is the client's stream, after a resource is bound. Required.
	Stream *xmpp.Session
	// JID is the client's full JID. Serve writes it into the attribute "from"
	// of each stanza, so that the client cannot forge that. Required.
	JID jid.JID
	// Push is the result of [pushhost.Host.Open]. If nil, push is turned off.
	Push *pushhost.Session

	// Received, if not nil, is called by Serve with each element of the client,
	// even with those that the handler does not get.
	Received func(pushhost.Tokens)
	// Reply, if not nil, is called with each element that Serve or its handler
	// writes. It must pass the element to Send.
	Reply func(pushhost.Tokens)

	// mu guards the fields below.
	mu      sync.Mutex
	queue   []pushhost.Tokens
	answers int           // the size of the answers in queue, in bytes
	written chan struct{} // closed when the queue is empty; nil unless write runs
	err     error         // why nothing more is written
}

const (
	// maxQueue limits the elements that wait for a client to read them.
	maxQueue = 1 << 14
	// maxAnswers is the size of the waiting answers, in bytes, at which Serve
	// stops reading. Otherwise a client that sends requests and does not read
	// could fill the server's memory. Below this size Serve has to read on,
	// because the client's acknowledgements keep its phone from ringing.
	maxAnswers = 4 << 20
	// minAnswer is the least size that an answer counts for. It keeps the
	// number of waiting answers far below maxQueue.
	minAnswer = 1 << 10
	// closeTimeout limits how long Serve writes after the end of the input.
	closeTimeout = 5 * time.Second
)

var errNotReading = errors.New("mellium: the client does not read its stream")

// Send reports the elements in r to Push, and queues them for the client. It
// does not wait for the client, so a handler can call it, and the server can
// hold its own locks. Send keeps no tokens of r.
//
// Send returns an error if r fails or ends inside an element, or if the stream
// has ended. It closes the connection if more than 16,384 elements wait. When a
// connection breaks, the queue is lost, like the data in a socket's buffer.
func (s *Session) Send(r xml.TokenReader) error {
	var sendErr error
	w := &splitter{emit: func(e pushhost.Tokens) { sendErr = s.enqueue(e) }}
	if _, err := xmlstream.Copy(w, r); err != nil {
		return err
	}
	if w.depth > 0 {
		return io.ErrUnexpectedEOF
	}
	return sendErr
}

// enqueue reports an element to Push, and adds it to the queue.
func (s *Session) enqueue(e pushhost.Tokens) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Push.ToClient(e)
	if s.err == nil && len(s.queue) >= maxQueue {
		s.abort(errNotReading)
	}
	if s.err != nil {
		return s.err
	}
	s.queue = append(s.queue, e)
	if s.written == nil {
		s.written = make(chan struct{})
		go s.write()
	}
	return nil
}

// abort drops the queue and closes the connection. s.mu must be held.
func (s *Session) abort(err error) {
	s.queue = nil
	if s.err == nil {
		s.err = err
	}
	go s.Stream.Conn().Close()
}

// write writes the queue until it is empty.
func (s *Session) write() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) > 0 {
		batch := s.queue
		s.queue = nil
		s.answers = 0
		s.mu.Unlock()
		err := s.writeBatch(batch)
		s.mu.Lock()
		if err != nil {
			s.abort(err)
		}
	}
	close(s.written)
	s.written = nil
}

// writeBatch writes elements to the stream.
func (s *Session) writeBatch(batch []pushhost.Tokens) error {
	w := s.Stream.TokenWriter()
	for _, e := range batch {
		for _, t := range e {
			// The encoder of mellium changes attributes in place.
			if err := w.EncodeToken(xml.CopyToken(t)); err != nil {
				w.Close()
				return err
			}
		}
	}
	return w.Close()
}

// flush waits until the queue is written.
func (s *Session) flush() {
	s.mu.Lock()
	written := s.written
	s.mu.Unlock()
	if written != nil {
		<-written
	}
}

// limitAnswers records that answers of the given size were queued. If the
// client is too far behind with reading its answers, it waits for the client.
func (s *Session) limitAnswers(size int) {
	s.mu.Lock()
	s.answers += size
	full := s.answers >= maxAnswers
	s.mu.Unlock()
	if full {
		s.flush()
	}
}

// Serve is like [xmpp.Session.Serve]. It reports each element of the client to
// Push, answers the requests to enable and disable push, and passes the other
// elements to h. What h writes is queued as by Send.
//
// Serve keeps reading while the queue is written, so that Push sees the
// client's acknowledgements in time. It pauses only if the client has left
// 4 MiB of answers unread, or about 4,000 short ones.
//
// If h writes no reply to an IQ for the server or for one of its accounts,
// Serve answers with service-unavailable. h can route other IQs without a
// reply. An element that [Read] refuses ends the stream.
//
// Serve returns nil if the client has closed its stream. It ends the server's
// stream. The caller must close the connection and Push.
func (s *Session) Serve(h xmpp.Handler) error {
	r := s.Stream.TokenReader()
	defer r.Close()
	err := s.read(h, r)

	s.Stream.Conn().SetWriteDeadline(time.Now().Add(closeTimeout))
	defer s.closeOutput()
	if err == io.EOF {
		s.Push.FromClient(pushhost.XML("</stream:stream>"))
		return nil
	}
	streamErr, ok := errors.AsType[stream.Error](err)
	if !ok {
		streamErr = stream.UndefinedCondition
	}
	s.Send(streamErr.TokenReader())
	return err
}

// read handles the client's elements. It returns io.EOF at the end of the
// stream.
func (s *Session) read(h xmpp.Handler, r xml.TokenReader) error {
	for {
		t, err := r.Token()
		if err != nil {
			return err
		}
		if start, ok := t.(xml.StartElement); ok {
			if err := s.handle(h, r, start); err != nil {
				return err
			}
		}
	}
}

// closeOutput writes the rest of the queue, and ends the server's stream.
func (s *Session) closeOutput() {
	s.mu.Lock()
	if s.err == nil {
		s.err = xmpp.ErrOutputStreamClosed
	}
	s.mu.Unlock()
	s.flush()
	s.Stream.Close()
}

// handle handles the element that begins with start.
func (s *Session) handle(h xmpp.Handler, r xml.TokenReader, start xml.StartElement) error {
	if stanza.Is(start.Name, "") {
		setFrom(&start, s.JID)
	}
	e, err := Read(r, &start)
	if err != nil {
		return err
	}
	if s.Received != nil {
		s.Received(e)
	}

	// An invalid address is no reason to end the stream. NewIQ then returns
	// the attributes before that address.
	iq, _ := stanza.NewIQ(start)
	unanswered := s.mustAnswer(iq)
	size := 0
	w := &splitter{TokenReader: e[1:].TokenReader()}
	w.emit = func(answer pushhost.Tokens) {
		if isReply(answer, iq) {
			unanswered = false
		}
		size += max(w.size, minAnswer)
		s.reply(answer)
	}

	if answer := s.Push.FromClient(e); answer != nil {
		_, err = answer.WriteXML(w)
	} else if h != nil {
		err = h.HandleXMPP(w, &start)
	}
	if err != nil {
		return err
	}
	if unanswered {
		unavailable := stanza.Error{Type: stanza.Cancel, Condition: stanza.ServiceUnavailable}
		if err := w.Encode(iq.Error(unavailable)); err != nil {
			return err
		}
	}
	s.limitAnswers(size)
	return nil
}

// reply sends an element that Serve or its handler has written.
func (s *Session) reply(e pushhost.Tokens) {
	if s.Reply != nil {
		s.Reply(e)
		return
	}
	s.enqueue(e)
}

// mustAnswer reports whether iq is a request for the server or for one of its
// accounts, which nobody else can answer (RFC 6120 §10.3.3, §10.5).
func (s *Session) mustAnswer(iq stanza.IQ) bool {
	if iq.XMLName.Local != "iq" || !isRequest(iq) {
		return false
	}
	domain := iq.To.Domainpart()
	isLocal := domain == "" || domain == s.JID.Domainpart()
	return isLocal && iq.To.Resourcepart() == ""
}

// isRequest reports whether iq is of type get or set.
func isRequest(iq stanza.IQ) bool {
	return iq.Type == stanza.GetIQ || iq.Type == stanza.SetIQ
}

// isReply reports whether e is an IQ with the ID of request.
func isReply(e pushhost.Tokens, request stanza.IQ) bool {
	iq, _ := stanza.NewIQ(e[0].(xml.StartElement))
	return iq.XMLName.Local == "iq" && iq.ID == request.ID
}

// setFrom replaces the attributes "from" of a stanza, in any namespace.
func setFrom(start *xml.StartElement, from jid.JID) {
	start.Attr = slices.DeleteFunc(start.Attr, func(a xml.Attr) bool {
		return a.Name.Local == "from"
	})
	start.Attr = append(start.Attr, xml.Attr{Name: xml.Name{Local: "from"}, Value: from.String()})
}

// Features returns an option that adds the features of an offer to a mux, so
// that disco.Handle announces them. Use that mux for the IQs that a client
// sends to its own account (XEP-0357 §4.1).
func Features(offer push.Offer) mux.Option {
	return mux.Feature(RequestHandler{Offer: offer})
}
