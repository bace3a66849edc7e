package mellium

import (
	"cmp"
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
// place of those of Stream, because pushhost does not see what those write. A
// Session is safe for simultaneous use.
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
	written chan struct{} // closed when the queue is empty; nil unless write runs
	err     error         // why nothing more is written
}

const (
	// maxQueue limits the elements that wait for a client to read them.
	maxQueue = 1 << 14
	// closeTimeout limits how long Serve writes after the end of the input.
	closeTimeout = 5 * time.Second
)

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
	if _, err := xmlstream.Copy(w, r); err != nil || w.depth > 0 {
		return cmp.Or(err, io.ErrUnexpectedEOF)
	}
	return sendErr
}

func (s *Session) enqueue(e pushhost.Tokens) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Push.ToClient(e)
	if s.err == nil && len(s.queue) >= maxQueue {
		s.queue, s.err = nil, errors.New("mellium: the client does not read its stream")
		go s.Stream.Conn().Close()
	}
	if s.err != nil {
		return s.err
	}
	if s.queue = append(s.queue, e); s.written == nil {
		s.written = make(chan struct{})
		go s.write()
	}
	return nil
}

// write writes the queue until it is empty.
func (s *Session) write() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) > 0 {
		batch := s.queue
		s.queue = nil
		s.mu.Unlock()
		var err error
		w := s.Stream.TokenWriter()
		for _, t := range slices.Concat(batch...) {
			err = cmp.Or(err, w.EncodeToken(xml.CopyToken(t))) // mellium changes attributes in place
		}
		err = cmp.Or(err, w.Close())
		s.mu.Lock()
		if err != nil {
			s.queue, s.err = nil, cmp.Or(s.err, err)
			go s.Stream.Conn().Close()
		}
	}
	close(s.written)
	s.written = nil
}

// flush waits until the queue is written. If end is not nil, Send returns that
// error from now on.
func (s *Session) flush(end error) {
	s.mu.Lock()
	written := s.written
	s.err = cmp.Or(s.err, end)
	s.mu.Unlock()
	if written != nil {
		<-written
	}
}

// Serve is like [xmpp.Session.Serve]. It reports each element of the client to
// Push, answers the requests to enable and disable push, and passes the other
// elements to h. What h writes is queued as by Send.
//
// If h writes no reply to an IQ for the server or for one of its accounts,
// Serve answers with service-unavailable. h can route other IQs without a
// reply. An element that [Read] refuses ends the stream.
//
// Serve returns nil if the client has closed its stream. It ends the server's
// stream. The caller must close the connection and Push.
func (s *Session) Serve(h xmpp.Handler) (err error) {
	r := s.Stream.TokenReader()
	defer r.Close()
	var t xml.Token
	for t, err = r.Token(); err == nil; t, err = r.Token() {
		if start, ok := t.(xml.StartElement); ok {
			if err = s.handle(h, r, start); err != nil {
				break
			}
		}
	}
	s.Stream.Conn().SetWriteDeadline(time.Now().Add(closeTimeout))
	if streamErr := stream.UndefinedCondition; err == io.EOF {
		err = nil
		s.Push.FromClient(pushhost.XML("</stream:stream>"))
	} else {
		errors.As(err, &streamErr)
		s.Send(streamErr.TokenReader())
	}
	s.flush(xmpp.ErrOutputStreamClosed)
	s.Stream.Close()
	return err
}

// handle handles the element that begins with start.
func (s *Session) handle(h xmpp.Handler, r xml.TokenReader, start xml.StartElement) error {
	if stanza.Is(start.Name, "") {
		start.Attr = slices.DeleteFunc(start.Attr, func(a xml.Attr) bool { return a.Name.Local == "from" })
		start.Attr = append(start.Attr, xml.Attr{Name: xml.Name{Local: "from"}, Value: s.JID.String()})
	}
	e, err := Read(r, &start)
	if err != nil {
		return err
	}
	if s.Received != nil {
		s.Received(e)
	}
	iq, _ := stanza.NewIQ(start)
	unanswered := start.Name.Local == "iq" && (iq.Type == stanza.GetIQ || iq.Type == stanza.SetIQ)
	w := &splitter{TokenReader: e[1:].TokenReader(), emit: func(e pushhost.Tokens) {
		reply, _ := stanza.NewIQ(e[0].(xml.StartElement))
		unanswered = unanswered && (reply.XMLName.Local != "iq" || reply.ID != iq.ID)
		if s.Reply != nil {
			s.Reply(e)
		} else {
			s.enqueue(e)
		}
	}}
	if answer := s.Push.FromClient(e); answer != nil {
		_, err = answer.WriteXML(w)
	} else if h != nil {
		err = h.HandleXMPP(w, &start)
	}
	if to := iq.To; err == nil && unanswered && to.Resourcepart() == "" &&
		(to.Domainpart() == "" || to.Domainpart() == s.JID.Domainpart()) { // RFC 6120 §10.3.3, §10.5
		err = w.Encode(iq.Error(stanza.Error{Type: stanza.Cancel, Condition: stanza.ServiceUnavailable}))
	}
	if w.emitted { // a client that does not read must not fill the queue
		s.flush(nil)
	}
	return err
}

// Features returns an option that adds the features of an offer to a mux, so
// that disco.Handle announces them. Use that mux for the IQs that a client
// sends to its own account (XEP-0357 §4.1).
func Features(offer push.Offer) mux.Option { return mux.Feature(RequestHandler{Offer: offer}) }
