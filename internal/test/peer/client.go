// Package peer provides an XMPP client, a push service and a room. They connect
// to the servers in tests, in package pushtest, and in the demo and the load
// measurement of the example server.
package peer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/wire/element"
)

const (
	nsSM      = "urn:xmpp:sm:3"
	nsPush    = "urn:xmpp:push:0"
	nsCarbons = "urn:xmpp:carbons:2"
)

// Client is a client with stream management. It is safe for simultaneous use,
// except that only one goroutine at a time may call Receive.
type Client struct {
	// JID is the full JID of the session.
	JID string
	// Features contains the stream's features after the login. It is nil if the
	// client has resumed its session together with the login.
	Features *element.Element
	// SASL2 is the server's offer of XEP-0388. It is nil if there is none, or
	// if the client knows none of its mechanisms.
	SASL2 *element.Element
	// UsesSASL2 is set if the client has logged in with XEP-0388.
	UsesSASL2 bool
	// Token is the latest token that the server has issued in this session
	// (XEP-0484), or empty.
	Token string
	// ResumedAt is the server's h in <resumed/>, or zero for a new session.
	ResumedAt uint32

	login     Login
	raw, conn net.Conn // conn is raw, or TLS on raw
	writing   writeLock
	in        *element.Reader
	readEnded chan struct{} // closed when reading has ended

	received     chan struct{}         // receives a value for new stanzas and acknowledgements
	ackRequested chan struct{}         // receives a value when the server sends <r/>
	nonzas       chan *element.Element // receives the answer for Exchange

	// mu guards the fields below.
	mu sync.Mutex
	sessionState
	acksReceived int  // number of acknowledgements from the server
	owesAck      bool // see the method OwesAck
	deaf         bool // see the method Deaf
	stalled      bool // see the method Stall
	abandoned    bool // see the method Abandon
}

// sessionState is what a Client takes over when it resumes a session.
type sessionState struct {
	managed    bool               // stream management is enabled
	resumeID   string             // empty if the session cannot be resumed
	resumeTime time.Duration      // see the method ResumeTime
	handled    uint32             // number of received stanzas
	inbox      []*element.Element // received stanzas that Receive has not returned
	sent       []*element.Element // sent stanzas that the server has not acknowledged
	acked      uint32             // number of sent stanzas that the server has acknowledged
}

// ErrGone is returned after the connection has ended.
var ErrGone = errors.New("connection is gone")

// manage begins stream management with the server's element <enabled/>.
func (s *sessionState) manage(enabled *element.Element) {
	s.managed = true
	s.handled = 0
	if resume := enabled.Get("resume"); resume == "true" || resume == "1" {
		s.resumeID = enabled.Get("id")
		seconds, _ := strconv.ParseUint(enabled.Get("max"), 10, 32) // the attribute is optional
		s.resumeTime = time.Duration(seconds) * time.Second
	}
}

// run starts the goroutines of a client that has a session.
func (c *Client) run() {
	c.conn.SetDeadline(time.Time{})
	go c.read()
	go c.acknowledge()
}

// User returns the name of the account.
func (c *Client) User() string { return c.login.User }

func newClient(conn net.Conn, l Login) *Client {
	conn.SetDeadline(time.Now().Add(30 * time.Second))
	c := &Client{
		login:        l,
		raw:          conn,
		writing:      newWriteLock(),
		readEnded:    make(chan struct{}),
		received:     make(chan struct{}, 1),
		ackRequested: make(chan struct{}, 1),
		nonzas:       make(chan *element.Element, 1),
		deaf:         l.Deaf,
	}
	c.use(conn)
	return c
}

// use makes the client write to conn and read from it.
func (c *Client) use(conn net.Conn) {
	c.conn = conn
	c.in = element.NewReader(conn)
	c.in.Trust()
}

// Resume continues the session of c on the new connection conn. c must have
// lost its own connection. The new Client takes over two lists from c: the
// received stanzas that Receive has not returned, and the sent stanzas that the
// server has not acknowledged. If the session has ended, Resume returns an
// error.
func (c *Client) Resume(conn net.Conn) (*Client, error) {
	<-c.readEnded
	return c.ResumeAs(conn, c.login)
}

// ResumeAs is like Resume, but logs in with l.
func (c *Client) ResumeAs(conn net.Conn, l Login) (*Client, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := newClient(conn, l)
	n.JID = c.JID
	n.Token = c.Token
	n.sessionState = c.sessionState
	resumed, err := n.requestResumption()
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("not resumed: %w", err)
	}
	h, _ := strconv.ParseUint(resumed.Get("h"), 10, 32)
	n.ResumedAt = uint32(h)
	n.acknowledged(resumed.Get("h"))
	for _, st := range n.sent {
		n.write(st)
	}
	n.signalReceived()
	n.run()
	return n, nil
}

func (c *Client) write(e *element.Element) error { return c.Raw(e.Append(nil)) }

func (c *Client) read() {
	defer c.raw.Close()
	for {
		e, err := c.in.Next()
		select {
		case <-c.readEnded:
			// The connection is abandoned. Resume may hold c.mu, and virtual
			// time stands still while a goroutine waits for a mutex.
			if err != nil {
				return
			}
			continue
		default:
		}
		c.mu.Lock()
		if err != nil {
			if !c.abandoned {
				close(c.readEnded)
			}
			c.mu.Unlock()
			return
		}
		if !c.abandoned {
			c.handle(e)
		}
		c.mu.Unlock()
	}
}

// handle processes an element from the server. c.mu must be held.
func (c *Client) handle(e *element.Element) {
	switch {
	case e.Name.Space == "":
		if !c.stalled {
			c.handled++
			c.owesAck = true
		}
		if c.login.Got != nil {
			c.login.Got(e)
		}
		if reply := replyTo(e); reply != nil && c.login.Answers && !c.deaf {
			go c.write(reply) // reading must not wait for the server
		}
		c.inbox = append(c.inbox, e)
		c.signalReceived()
	case e.Is(nsSM, "r"):
		if !c.deaf {
			select {
			case c.ackRequested <- struct{}{}:
			default:
			}
		}
	case e.Is(element.NSStream, "features"): // see logInWithSASL2
	case e.Is(nsSM, "a"):
		c.acknowledged(e.Get("h"))
		c.acksReceived++
		c.signalReceived()
	default:
		if e.Is(nsSM, "enabled") {
			c.manage(e)
		}
		if e.Is(element.NSStream, "error") && c.login.Got != nil {
			c.login.Got(e)
		}
		select {
		case c.nonzas <- e:
		default:
		}
	}
}

// replyTo returns the reply to a stanza, or nil if it needs none (RFC 6120
// §8.2.3).
func replyTo(e *element.Element) *element.Element {
	typ := e.Get("type")
	if e.Name.Local != "iq" || typ != "get" && typ != "set" {
		return nil
	}
	if typ == "set" || e.Child("urn:xmpp:ping", "ping") != nil {
		return element.New("", "iq", "type", "result", "id", e.Get("id"), "to", e.Get("from"))
	}
	condition := element.New("urn:ietf:params:xml:ns:xmpp-stanzas", "service-unavailable")
	return element.New("", "iq", "type", "error", "id", e.Get("id"), "to", e.Get("from")).Add(
		element.New("", "error", "type", "cancel").Add(condition),
	)
}

// acknowledge answers the server's requests in its own goroutine, so that
// reading never waits for the server.
func (c *Client) acknowledge() {
	for {
		select {
		case <-c.ackRequested:
			c.sendAck()
		case <-c.readEnded:
			return
		}
	}
}

// Ack acknowledges the received stanzas without a request from the server. It
// does nothing if the client is deaf or has no stream management.
func (c *Client) Ack() error { return c.sendAck() }

// OwesAck reports whether the client has counted a stanza on this connection
// since its latest acknowledgement.
func (c *Client) OwesAck() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.owesAck
}

// sendAck sends the number of received stanzas, followed by the elements in
// more.
func (c *Client) sendAck(more ...*element.Element) error {
	// The lock is taken first, so that the numbers are written in order.
	c.writing.lock()
	defer c.writing.unlock()
	c.mu.Lock()
	h := strconv.FormatUint(uint64(c.handled), 10)
	silent := c.deaf || !c.managed
	if silent && len(more) == 0 {
		c.mu.Unlock()
		return nil
	}
	c.owesAck = false
	c.mu.Unlock()
	b := element.New(nsSM, "a", "h", h).Append(nil)
	for _, e := range more {
		b = e.Append(b)
	}
	_, err := c.conn.Write(b)
	return err
}

func (c *Client) signalReceived() {
	select {
	case c.received <- struct{}{}:
	default:
	}
}

func (c *Client) acknowledged(h string) {
	n, _ := strconv.ParseUint(h, 10, 32)
	done := uint32(n) - c.acked
	if int(done) <= len(c.sent) {
		c.sent = c.sent[done:]
		c.acked += done
	}
}

// Send sends a stanza. With stream management, it is sent again after a
// resumption if necessary.
func (c *Client) Send(st *element.Element) error {
	c.mu.Lock()
	if c.resumeID != "" {
		c.sent = append(c.sent, st)
	}
	c.mu.Unlock()
	return c.write(st)
}

// Available sends available presence.
func (c *Client) Available() error { return c.Send(element.New("", "presence")) }

// Chat sends a message and returns its ID.
func (c *Client) Chat(to, body string) (string, error) {
	id := rand.Text()[:10]
	return id, c.Send(element.New("", "message", "type", "chat", "id", id, "to", to).Add(
		element.New("", "body").Add(body),
	))
}

// Receive returns the first received stanza for which ok returns true. If
// necessary, it waits for one.
func (c *Client) Receive(
	ctx context.Context, ok func(*element.Element) bool,
) (*element.Element, error) {
	seen := 0
	for {
		c.mu.Lock()
		for ; seen < len(c.inbox); seen++ {
			if e := c.inbox[seen]; ok(e) {
				c.inbox = append(c.inbox[:seen:seen], c.inbox[seen+1:]...)
				c.mu.Unlock()
				return e, nil
			}
		}
		c.mu.Unlock()
		select {
		case <-c.received:
		case <-c.readEnded:
			c.mu.Lock()
			more := seen < len(c.inbox)
			c.mu.Unlock()
			if !more {
				return nil, ErrGone
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Body waits for a message with the given text. The message can be in a carbon
// copy or in a result from the archive.
func (c *Client) Body(ctx context.Context, body string) error {
	_, err := c.Receive(ctx, func(e *element.Element) bool { return BodyOf(e) == body })
	return err
}

// BodyOf returns the text of a message, or of the message inside it.
func BodyOf(e *element.Element) string {
	if b := e.Child("", "body"); b != nil {
		return b.Text()
	}
	for _, c := range e.Children() {
		if c.Name.Space != "" || c.Name.Local == "message" {
			if b := BodyOf(c); b != "" {
				return b
			}
		}
	}
	return ""
}

// Request sends an IQ and returns the reply. If the reply has the type error,
// Request also returns an error.
func (c *Client) Request(
	ctx context.Context, typ, to string, payload *element.Element,
) (*element.Element, error) {
	id := rand.Text()[:10]
	iq := element.New("", "iq", "type", typ, "id", id, "to", to).Add(payload)
	if err := c.Send(iq); err != nil {
		return nil, err
	}
	reply, err := c.reply(ctx, id)
	if err == nil && reply.Get("type") == "error" {
		err = fmt.Errorf("refused: %s", reply.Child("", "error"))
	}
	return reply, err
}

// Ask sends the XML of an IQ as Raw does, and returns the reply of either type.
func (c *Client) Ask(ctx context.Context, iq string) (*element.Element, error) {
	request, err := element.Parse([]byte(iq))
	if err != nil {
		return nil, err
	}
	if err := c.Raw([]byte(iq)); err != nil {
		return nil, err
	}
	return c.reply(ctx, request.Get("id"))
}

// reply waits for the IQ with an ID.
func (c *Client) reply(ctx context.Context, id string) (*element.Element, error) {
	return c.Receive(ctx, func(e *element.Element) bool {
		return e.Name.Local == "iq" && e.Get("id") == id
	})
}

// Exchange sends an element that is not a stanza, and returns the next such
// element from the server, apart from acknowledgements.
func (c *Client) Exchange(ctx context.Context, e *element.Element) (*element.Element, error) {
	if err := c.write(e); err != nil {
		return nil, err
	}
	select {
	case answer := <-c.nonzas:
		return answer, nil
	case <-c.readEnded:
		return nil, ErrGone
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// EnableSM enables stream management after the login. The server decides
// whether the session can be resumed; see ResumeID.
func (c *Client) EnableSM(ctx context.Context) error {
	answer, err := c.Exchange(ctx, enableSM())
	if err == nil && !answer.Is(nsSM, "enabled") {
		return fmt.Errorf("the server sent %s", answer)
	}
	return err
}

// IsManaged reports whether stream management is enabled.
func (c *Client) IsManaged() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.managed
}

// ResumeID returns the ID with which the session can be resumed, or "".
func (c *Client) ResumeID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.resumeID
}

// ResumeTime returns how long the server has offered to keep the session
// without a connection. It returns zero if the server has not said that.
func (c *Client) ResumeTime() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.resumeTime
}

// Settle waits until all stanzas in both directions are received and
// acknowledged.
func (c *Client) Settle(ctx context.Context) error {
	ping := element.New("urn:xmpp:ping", "ping")
	if _, err := c.Request(ctx, "get", c.login.Domain, ping); err != nil {
		return err
	}
	c.mu.Lock()
	before := c.acksReceived
	c.mu.Unlock()
	if err := c.sendAck(element.New(nsSM, "r")); err != nil {
		return err
	}
	for {
		c.mu.Lock()
		after := c.acksReceived
		c.mu.Unlock()
		if after > before {
			return nil
		}
		select {
		case <-c.received:
		case <-c.readEnded:
			return ErrGone
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// EnablePush enables push notifications through a push service.
func (c *Client) EnablePush(ctx context.Context, service, node, secret string) error {
	enable := element.New(nsPush, "enable", "jid", service, "node", node)
	if secret != "" {
		enable.Add(element.Form(
			"submit", "http://jabber.org/protocol/pubsub#publish-options", "secret", secret,
		))
	}
	_, err := c.Request(ctx, "set", "", enable)
	return err
}

// DisablePush disables push notifications that EnablePush has enabled.
func (c *Client) DisablePush(ctx context.Context, service, node string) error {
	disable := element.New(nsPush, "disable", "jid", service, "node", node)
	_, err := c.Request(ctx, "set", "", disable)
	return err
}

// EnableCarbons requests copies of the messages that the account's other
// clients send and receive.
func (c *Client) EnableCarbons(ctx context.Context) error {
	_, err := c.Request(ctx, "set", "", element.New(nsCarbons, "enable"))
	return err
}

// Deaf makes the client stop sending acknowledgements, as if its network had
// failed.
func (c *Client) Deaf() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deaf = true
}

// Hear ends the effect of Deaf.
func (c *Client) Hear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deaf = false
}

// Stall is like Deaf, but the client also stops counting stanzas. So the server
// has to send them again after a resumption.
func (c *Client) Stall() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deaf = true
	c.stalled = true
}

// Abandon makes the client ignore its connection. The connection stays open, so
// the server does not notice.
func (c *Client) Abandon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.IsGone() {
		return
	}
	c.abandoned = true
	close(c.readEnded)
}

// Raw sends bytes unchanged. They are not sent again after a resumption.
func (c *Client) Raw(b []byte) error {
	c.writing.lock()
	defer c.writing.unlock()
	_, err := c.conn.Write(b)
	return err
}

// Nonza sends an element that is not a stanza.
func (c *Client) Nonza(e *element.Element) error { return c.write(e) }

// IsGone reports whether the connection has ended.
func (c *Client) IsGone() bool {
	select {
	case <-c.readEnded:
		return true
	default:
		return false
	}
}

// Drop closes the connection without closing the stream.
func (c *Client) Drop() {
	c.raw.Close()
	<-c.readEnded
}

// Close ends the session.
func (c *Client) Close() {
	c.Raw([]byte("</stream:stream>"))
	select {
	case <-c.readEnded:
	case <-time.After(5 * time.Second):
		c.raw.Close()
	}
}
