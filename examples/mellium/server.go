package main

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"log"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"mellium.im/sasl"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/disco"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/ping"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// This file serves clients, and routes their stanzas.

// maxOffline limits the offline messages of an account. The oldest are dropped.
const maxOffline = 100

// pingTimeout is how long a client may take to answer a ping.
const pingTimeout = 30 * time.Second

type server struct {
	domain      jid.JID
	certificate tls.Certificate
	own         *mux.ServeMux // answers the IQs for the server itself
	failed      chan error    // receives the first error that stops the server
	pingEvery   time.Duration // the pause between two pings to a client

	push *pushhost.Host
	// One of link and via leads to other domains.
	link *pushlink.Link
	via  atomic.Pointer[componentStream] // the component's latest stream

	dialVia func(context.Context) (net.Conn, error) // connects for a new via
	stopVia func()                                  // ends via, and the attempts to replace it

	// mu guards the fields below.
	mu        sync.Mutex
	passwords map[string]string            // by name
	sessions  map[*mellium.Session]bool    // true if the client is available
	offline   map[string][]pushhost.Tokens // by name
}

// newServer returns a server without accounts. Call startLink or startComponent
// before it serves clients.
func newServer(domain jid.JID, certificate tls.Certificate) *server {
	// Push: announce the feature, so that clients enable it.
	features := mellium.Features(push.Offer{Presence: true})
	roster := mux.IQFunc(stanza.GetIQ, rosterQuery.Name, sendRoster)
	return &server{
		domain:      domain,
		certificate: certificate,
		own:         mux.New(stanza.NSClient, disco.Handle(), features, roster),
		failed:      make(chan error, 1),
		pingEvery:   time.Minute,
		passwords:   make(map[string]string),
		sessions:    make(map[*mellium.Session]bool),
		offline:     make(map[string][]pushhost.Tokens),
	}
}

var rosterQuery = xml.StartElement{Name: xml.Name{Space: "jabber:iq:roster", Local: "query"}}

// sendRoster sends an empty roster (RFC 6121 §2.1.4). After an error, Fluux
// would stop its login.
func sendRoster(iq stanza.IQ, t xmlstream.TokenReadEncoder, _ *xml.StartElement) error {
	_, err := xmlstream.Copy(t, iq.Result(xmlstream.Wrap(nil, rosterQuery)))
	return err
}

// fail stops the server, unless it has already failed.
func (s *server) fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}

func (s *server) addAccount(name, password string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.passwords[name] = password
}

func (s *server) isPassword(name string, password []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	want, ok := s.passwords[name]
	return ok && subtle.ConstantTimeCompare(password, []byte(want)) == 1
}

// accept serves the clients that connect to listener, until that is closed.
func (s *server) accept(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // for example, the process has too many open files
			log.Print(err)
			time.Sleep(time.Second)
			continue
		}
		go func() {
			if err := s.serve(conn); err != nil {
				log.Printf("client at %v: %.200v", conn.RemoteAddr(), err)
			}
		}()
	}
}

// serve serves a client until its connection ends.
func (s *server) serve(conn net.Conn) error {
	defer conn.Close()
	limited := &limitedConn{Conn: conn, left: maxLogin}
	session, addr, err := s.logIn(limited)
	if err != nil {
		return err
	}

	// Push: a mellium.Session reports what the client sends and receives. It
	// also answers the requests to enable and disable push. From here on, the
	// server writes with c.Send, which never waits for a slow client.
	c := &mellium.Session{Stream: session, JID: addr}
	c.Push = s.push.Open(pushhost.Client{JID: addr.String()})
	defer c.Push.Close()
	var heard atomic.Int64
	limited.left = maxElement
	c.Received = func(pushhost.Tokens) {
		heard.Add(1)
		limited.left = maxElement
	}

	s.addSession(c)
	defer s.removeSession(c)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go s.keepAlive(ctx, c, &heard)
	handle := func(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
		return s.handleClient(c, t, start)
	}
	return c.Serve(xmpp.HandlerFunc(handle))
}

// These limits are in bytes. The component's stream needs none, because the
// other server limits the stanzas that it passes on.
const (
	// maxLogin limits all that a client sends until it has logged in, including
	// the handshake of TLS. Reading nested tags takes 45 times their size.
	maxLogin = 8 << 10
	// maxElement limits each element of a client after the login. A stanza that
	// mellium.Read accepts can have 16 MiB when it is written, and a client can
	// return it in an error (RFC 6120 §8.3.1). With a lower limit, the stanza's
	// sender could end that client's stream. The price is that a client which
	// has logged in can make the server use 1.3 GB, with a tag of 19 MiB.
	maxElement = 20 << 20
)

// A limitedConn fails after a number of bytes. mellium.im/xmpp has no such
// limit, and keeps a text in memory until it ends.
type limitedConn struct {
	net.Conn
	left int // only the goroutine that reads may change it
}

func (c *limitedConn) Read(p []byte) (int, error) {
	if c.left <= 0 {
		return 0, stream.PolicyViolation
	}
	n, err := c.Conn.Read(p[:min(len(p), c.left)])
	c.left -= n
	return n, err
}

// keepAlive pings a client until ctx is done. heard counts the elements of the
// client.
//
// Push: a phone stays silent while the server believes in its connection. So
// the server ends the stream of a client that does not answer. That includes
// clients without push: while a hanging laptop takes the messages, they are not
// stored, and notify no phone.
func (s *server) keepAlive(ctx context.Context, c *mellium.Session, heard *atomic.Int64) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.pingEvery):
		}
		// On a slow link, the ping can wait behind other stanzas. So any
		// element of the client counts as an answer.
		before := heard.Load()
		iq := stanza.IQ{Type: stanza.GetIQ, ID: rand.Text(), To: c.JID}
		c.Send(ping.IQ{IQ: iq}.TokenReader()) // after an error, the timeout follows
		time.AfterFunc(pingTimeout, func() {
			if heard.Load() == before && ctx.Err() == nil {
				endStream(c, stream.ConnectionTimeout)
			}
		})
	}
}

// endStream ends a stream with an error. The client then has five seconds to
// end its own stream (RFC 6120 §4.4).
func endStream(c *mellium.Session, reason stream.Error) {
	// If the connection is already lost, these calls fail and do no harm.
	c.Send(reason.TokenReader())
	c.Sender().Close() // a Sender needs much memory, but only for these seconds
	c.Stream.Conn().SetReadDeadline(time.Now().Add(5 * time.Second))
}

// logIn negotiates a client's stream, and returns it with the client's JID.
func (s *server) logIn(conn net.Conn) (*xmpp.Session, jid.JID, error) {
	var addr jid.JID
	authenticate := func(n *sasl.Negotiator) bool {
		name, password, _ := n.Credentials()
		account, err := s.domain.WithLocal(string(name))
		if err != nil || !s.isPassword(account.Localpart(), password) {
			return false
		}
		addr = account
		return true
	}
	bind := func(_ jid.JID, resource string) (jid.JID, error) {
		if resource == "" {
			resource = rand.Text()
		}
		full, err := addr.WithResource(resource)
		if err != nil {
			return jid.JID{}, err
		}
		addr = full
		return full, nil
	}

	// A deadline limits the login. A context would be unsafe: if it is canceled
	// just after the login, mellium can still interrupt the connection (see
	// setDeadline in mellium.im/xmpp v0.23.0).
	conn.SetDeadline(time.Now().Add(time.Minute))
	defer conn.SetDeadline(time.Time{})
	session, err := xmpp.ReceiveClientSession(context.Background(), jid.JID{}, conn,
		xmpp.StartTLS(&tls.Config{Certificates: []tls.Certificate{s.certificate}}),
		xmpp.SASLServer(authenticate, sasl.Plain),
		xmpp.BindCustom(bind),
	)
	return session, addr, err
}

// addSession adds a session, and disconnects an older one with the same JID.
func (s *server) addSession(c *mellium.Session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for old := range s.sessions {
		if old.JID.Equal(c.JID) {
			go endStream(old, stream.Conflict) // it can wait for the client
		}
	}
	s.sessions[c] = false
}

func (s *server) removeSession(c *mellium.Session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sessions, c)
}

// handleClient handles an element of the client c.
func (s *server) handleClient(
	c *mellium.Session, t xmlstream.TokenReadEncoder, start *xml.StartElement,
) error {
	to := attribute(start, "to")
	typ := attribute(start, "type")
	isForServer := to == "" || to == s.domain.String()
	switch {
	case start.Name.Local == "presence" && isForServer:
		s.setAvailable(c, typ == "")
		return nil
	case start.Name.Local == "iq" && (isForServer || to == c.JID.Bare().String()):
		if typ == "result" || typ == "error" {
			return nil // the answer to a ping
		}
		return s.own.HandleXMPP(t, start)
	}

	st, ok, err := readStanza(t, start)
	if !ok {
		return err
	}
	if st.isMessage && !st.to.Bare().Equal(c.JID.Bare()) {
		// Push: report a sent message too. It shows that the sender has read
		// the chat.
		s.push.Message(c.JID.String(), "", st.tokens)
	}
	if !st.to.Domain().Equal(s.domain) {
		return s.sendRemote(c, st.tokens)
	}
	s.deliver(st)
	return nil
}

// setAvailable handles a client's presence, and sends it the offline messages.
func (s *server) setAvailable(c *mellium.Session, available bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sessions[c] = available
	if !available {
		return
	}
	name := c.JID.Localpart()
	for len(s.offline[name]) > 0 {
		if err := c.Send(s.offline[name][0].TokenReader()); err != nil {
			return // the rest waits for the next login
		}
		s.offline[name] = s.offline[name][1:]
	}
	delete(s.offline, name)
}

// deliver delivers a stanza to an account of this server.
func (s *server) deliver(st routedStanza) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := st.to.Localpart()
	if _, exists := s.passwords[name]; !exists {
		return
	}
	if st.isMessage {
		// Push: remove forged stanza IDs, and report the message before it is
		// delivered. A server with an archive passes its ID instead of "".
		st.tokens = mellium.AddStanzaID(st.tokens, st.to, "")
		s.push.Message(st.to.String(), "", st.tokens)
	}

	delivered := false
	for c, available := range s.sessions {
		getsChats := available && c.JID.Localpart() == name
		if c.JID.Equal(st.to) || st.isChat && getsChats {
			if err := c.Send(st.tokens.TokenReader()); err == nil {
				delivered = true
			}
		}
	}
	if delivered || !st.isChat || isTyping(st.tokens) {
		return
	}
	if len(s.offline[name]) == maxOffline {
		s.offline[name] = s.offline[name][1:]
	}
	s.offline[name] = append(s.offline[name], st.tokens)
	// Push: report that the message was stored.
	s.push.Offline(st.to.String(), st.tokens)
}

// isTyping reports whether a chat state (XEP-0085) is a message's only content.
// Such a message is not stored (XEP-0160 §3), because it would displace a text.
func isTyping(message pushhost.Tokens) bool {
	hasState := false
	for _, token := range message[1:] {
		start, ok := token.(xml.StartElement)
		if !ok || start.Name == (xml.Name{Space: stanza.NSClient, Local: "thread"}) {
			continue
		}
		switch start.Name.Space {
		case "http://jabber.org/protocol/chatstates":
			hasState = true
		case "urn:xmpp:hints", "urn:xmpp:sid:0", "urn:xmpp:delay": // any message can have these
		default:
			return false
		}
	}
	return hasState
}

// A routedStanza is a stanza, with the facts that the server needs to route it.
type routedStanza struct {
	tokens    pushhost.Tokens // in the namespace of clients
	to        jid.JID
	isMessage bool
	isChat    bool // a message for all clients of the account
}

// readStanza reads the element that begins with start. ok is false if there is
// an error, or if the element is not a stanza with a valid recipient.
func readStanza(r xml.TokenReader, start *xml.StartElement) (st routedStanza, ok bool, err error) {
	tokens, err := mellium.Read(r, start)
	if err != nil {
		return routedStanza{}, false, err
	}
	to, invalid := jid.Parse(attribute(start, "to"))
	if invalid != nil || !stanza.Is(start.Name, "") {
		return routedStanza{}, false, nil
	}
	typ := attribute(start, "type")
	isMessage := start.Name.Local == "message"
	return routedStanza{
		tokens:    inNamespace(tokens, stanza.NSClient),
		to:        to,
		isMessage: isMessage,
		isChat:    isMessage && (typ == "" || typ == "normal" || typ == "chat"),
	}, true, nil
}

// attribute returns the value of an attribute, or "".
func attribute(start *xml.StartElement, name string) string {
	for _, a := range start.Attr {
		if a.Name == (xml.Name{Local: name}) {
			return a.Value
		}
	}
	return ""
}
