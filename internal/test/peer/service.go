package peer

import (
	"bytes"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/wire/element"
)

const (
	nsPubsub    = "http://jabber.org/protocol/pubsub"
	nsDiscoInfo = "http://jabber.org/protocol/disco#info"
	nsPush2     = "urn:xmpp:push2:0"
)

// Publish is a publish that a push service received.
type Publish struct {
	At                                            time.Time
	From, Node, Count, Requests, Body, Secret, ID string
	// Alert is set if the user sees the notification. Like real push services,
	// PushService shows a notification if it has a body.
	Alert bool
}

// PushService is a component that answers publishes, like the app servers of
// XEP-0357 §3.
type PushService struct {
	Domain    string
	conn      net.Conn
	writing   writeLock
	in        *element.Reader
	readEnded chan struct{}

	recorded chan struct{} // receives a value when seen has changed
	// messages contains the notifications of Push 2.0 that Message has not
	// returned yet.
	messages chan *element.Element

	// mu guards the fields below.
	mu   sync.Mutex
	seen []Publish // all received publishes
	next int       // index in seen of the publish that Next returns next
	// errorType and condition are the error for notifications of Push 2.0. The
	// condition is empty if they are accepted.
	errorType, condition string

	reply func(p Publish) (errorType, condition string) // see Answer; can be nil
}

// ConnectService connects a push service to a server's component port.
func ConnectService(conn net.Conn, domain, secret string) (*PushService, error) {
	return connect(conn, domain, secret, (*PushService).read)
}

// connect authenticates a component, and calls read in a new goroutine.
func connect(conn net.Conn, domain, secret string, read func(*PushService)) (*PushService, error) {
	s := &PushService{
		Domain:    domain,
		conn:      conn,
		writing:   newWriteLock(),
		in:        element.NewReader(conn),
		readEnded: make(chan struct{}),
		recorded:  make(chan struct{}, 1),
		messages:  make(chan *element.Element, 1024),
	}
	if err := s.shakeHands(secret); err != nil {
		conn.Close()
		return nil, err
	}
	go read(s)
	return s, nil
}

// shakeHands authenticates the component.
func (s *PushService) shakeHands(secret string) error {
	s.conn.SetDeadline(time.Now().Add(30 * time.Second))
	fmt.Fprintf(
		s.conn, "<?xml version='1.0'?><stream:stream xmlns='%s' xmlns:stream='%s' to='%s'>",
		element.NSComponent, element.NSStream, s.Domain,
	)
	head, err := s.in.Header()
	if err != nil {
		return err
	}
	sum := sha1.Sum([]byte(head.Get("id") + secret))
	fmt.Fprintf(s.conn, "<handshake>%s</handshake>", hex.EncodeToString(sum[:]))
	e, err := s.in.Next()
	if err != nil {
		return err
	}
	if !e.Is("", "handshake") {
		return fmt.Errorf("handshake refused: %s", e)
	}
	s.conn.SetDeadline(time.Time{})
	return nil
}

// Answer sets a function that chooses the answer to each publish from now on.
// If the function returns an empty condition, the publish is accepted. If reply
// is nil, all publishes are accepted.
func (s *PushService) Answer(reply func(p Publish) (errorType, condition string)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reply = reply
}

// Refuse sets the error with which all notifications of Push 2.0 are answered
// from now on. If condition is empty, they are accepted.
func (s *PushService) Refuse(errorType, condition string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.errorType = errorType
	s.condition = condition
}

// Message waits for the next notification of Push 2.0 (urn:xmpp:push2:0), and
// returns it.
func (s *PushService) Message(ctx context.Context) (*element.Element, error) {
	select {
	case m := <-s.messages:
		return m, nil
	case <-s.readEnded:
		return nil, ErrGone
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// storeMessage stores a notification of Push 2.0 for Message. If too many are
// already stored, it discards the notification.
func (s *PushService) storeMessage(m *element.Element) error {
	s.mu.Lock()
	errorType := s.errorType
	condition := s.condition
	s.mu.Unlock()
	var err error
	if condition != "" {
		err = s.Send(element.Error(m, errorType, condition))
	}
	select {
	case s.messages <- m:
	default:
	}
	return err
}

// read answers publishes and notifications of Push 2.0. It sends each answer
// before Next or Message returns the publish or notification. So their callers
// can immediately change the next answer or close the service.
//
// Publishes that arrive together are answered together. If the answers cannot
// be sent, Next still returns the publishes.
func (s *PushService) read() {
	defer close(s.readEnded)
	defer s.conn.Close()
	var answers []byte
	var answered []Publish
	defer func() { s.record(answered...) }()
	for {
		if len(answered) > 0 && s.in.Buffered() == 0 {
			if err := s.write(answers); err != nil {
				return
			}
			s.record(answered...)
			answers = answers[:0]
			answered = answered[:0]
		}
		st, err := s.in.Next()
		if err != nil {
			return
		}
		switch {
		case st.Name.Local == "message" && st.Child(nsPush2, "notification") != nil:
			err = s.storeMessage(st)
		case st.Get("type") == "get" && st.Child(nsDiscoInfo, "query") != nil:
			err = s.describe(st)
		case st.Get("type") == "get" && st.Child("urn:xmpp:ping", "ping") != nil:
			err = s.Send(element.Result(st))
		case st.Get("type") == "set" && st.Child(nsPubsub, "pubsub") != nil:
			p := readPublish(st)
			answers = s.answer(st, p).Append(answers)
			answered = append(answered, p)
		}
		if err != nil {
			return
		}
	}
}

// describe answers a disco#info request. Clients ask each service of their
// server when they log in. profanity publishes its keys only after the last
// answer.
func (s *PushService) describe(iq *element.Element) error {
	return s.Send(element.Result(iq, element.New(nsDiscoInfo, "query").Add(
		element.New(nsDiscoInfo, "identity", "category", "pubsub", "type", "push"),
		element.New(nsDiscoInfo, "feature", "var", nsPush),
	)))
}

// readPublish returns the content of an IQ with a publish.
func readPublish(iq *element.Element) Publish {
	pubsub := iq.Child(nsPubsub, "pubsub")
	publish := pubsub.Child(nsPubsub, "publish")
	notification := publish.Child(nsPubsub, "item").Child(nsPush, "notification")
	summary := notification.Child(element.NSForm, "x")
	options := pubsub.Child(nsPubsub, "publish-options").Child(element.NSForm, "x")
	body := summary.Field("last-message-body")
	return Publish{
		At:       time.Now(),
		From:     iq.Get("from"),
		ID:       iq.Get("id"),
		Node:     publish.Get("node"),
		Count:    summary.Field("message-count"),
		Requests: summary.Field("pending-subscription-count"),
		Secret:   options.Field("secret"),
		Body:     body,
		Alert:    body != "",
	}
}

// answer returns the reply to a publish; see Answer.
func (s *PushService) answer(iq *element.Element, p Publish) *element.Element {
	s.mu.Lock()
	reply := s.reply
	s.mu.Unlock()
	if reply != nil {
		if typ, condition := reply(p); condition != "" {
			return element.Error(iq, typ, condition)
		}
	}
	return element.Result(iq)
}

func (s *PushService) record(ps ...Publish) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = append(s.seen, ps...)
	select {
	case s.recorded <- struct{}{}:
	default:
	}
}

// Seen returns all publishes so far.
func (s *PushService) Seen() []Publish {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]Publish(nil), s.seen...)
}

// Next waits for the next publish and returns it.
func (s *PushService) Next(ctx context.Context) (Publish, error) {
	for {
		s.mu.Lock()
		if s.next < len(s.seen) {
			p := s.seen[s.next]
			s.next++
			s.mu.Unlock()
			return p, nil
		}
		s.mu.Unlock()
		select {
		case <-s.recorded:
		case <-s.readEnded:
			if len(s.recorded) == 0 {
				return Publish{}, ErrGone
			}
		case <-ctx.Done():
			return Publish{}, ctx.Err()
		}
	}
}

// Send sends a stanza.
func (s *PushService) Send(st *element.Element) error { return s.write(st.Append(nil)) }

func (s *PushService) write(b []byte) error {
	s.writing.lock()
	defer s.writing.unlock()
	_, err := s.conn.Write(b)
	return err
}

// Done returns a channel that is closed when the connection has ended.
func (s *PushService) Done() <-chan struct{} { return s.readEnded }

// Close ends the connection.
func (s *PushService) Close() {
	s.conn.Close()
	<-s.readEnded
}

// ConnectComponent connects a component to a server's component port. The
// component calls got for each received stanza.
func ConnectComponent(
	conn net.Conn, domain, secret string, got func(*element.Element),
) (*PushService, error) {
	return connect(conn, domain, secret, func(s *PushService) {
		defer close(s.readEnded)
		for {
			e, err := s.in.Next()
			if err != nil {
				return
			}
			got(e)
		}
	})
}

// ConnectSink connects a push service that calls got with the node of each
// publish, and accepts the publish after the given delay. It reads as little
// XML as it can, because it shares the processors with the server that it
// measures.
func ConnectSink(
	conn net.Conn, domain, secret string, delay time.Duration, got func(node string),
) (*PushService, error) {
	return connect(conn, domain, secret, func(s *PushService) {
		defer close(s.readEnded)
		var input []byte
		chunk := make([]byte, 64<<10)
		for {
			n, err := conn.Read(chunk)
			if err != nil {
				return
			}
			iqs := bytes.Split(append(input, chunk[:n]...), []byte("</iq>"))
			last := len(iqs) - 1 // this one is not complete
			input = iqs[last]
			var answers []byte
			for _, iq := range iqs[:last] {
				id := attr(iq, "<iq", "id")
				sender := attr(iq, "<iq", "from")
				result := element.New("", "iq",
					"type", "result", "id", id, "from", domain, "to", sender)
				answers = result.Append(answers)
				got(attr(iq, "<publish", "node"))
			}
			// If a write fails, so does the next read.
			if delay == 0 {
				_ = s.write(answers)
			} else {
				time.AfterFunc(delay, func() { _ = s.write(answers) })
			}
		}
	})
}

// attr returns the first attribute with a name after the beginning of a tag.
// The value must not contain quotes or references.
func attr(xml []byte, tag, name string) string {
	_, rest, _ := bytes.Cut(xml, []byte(tag))
	_, rest, _ = bytes.Cut(rest, []byte(" "+name+"="))
	value := bytes.TrimLeft(rest, `"'`)
	end := bytes.IndexAny(value, `"'`)
	if end < 0 {
		return ""
	}
	return string(value[:end])
}
