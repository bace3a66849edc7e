package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"github.com/xmpp-push/push/internal/element"
)

// This file takes a client from its connection to its session.
//
// The server does not use the streams of mellium.im/xmpp. A Session of that
// package belongs to one connection, and as a server it only supports SASL
// PLAIN. For stream management, this server must store all outgoing stanzas,
// and move sessions from one connection to another.

const (
	nsTLS  = "urn:ietf:params:xml:ns:xmpp-tls"
	nsBind = "urn:ietf:params:xml:ns:xmpp-bind"
)

// maxConnections limits the connections of an account, including those that
// have no session yet, or no longer.
const maxConnections = 2 * maxSessions

// ServeClient serves the connection of a client until it ends.
func (s *Server) ServeClient(conn net.Conn) {
	s.serveStream(conn, element.NSClient, s.serveClient)
}

func (s *Server) serveClient(t *stream, loggedIn func()) {
	var in *login
	err := s.callSafely("login", func() (err error) {
		in, err = s.login(t)
		return err
	})
	if err != nil {
		s.log.Debug("login failed", "remote", t.conn.RemoteAddr(), "err", err)
		t.closeWithError(err)
		t.flush()
		t.conn.Close()
		return
	}

	go t.writeLoop()
	defer in.acct.connections.Add(-1)
	if in.acct.connections.Add(1) > maxConnections {
		t.close("policy-violation")
	} else {
		err := s.serveSession(t, in, loggedIn)
		t.closeWithError(err)
	}
	<-t.writeEnded
}

// serveSession lets an authenticated client begin or resume a session, calls
// loggedIn, and handles the client's elements. It returns why the stream ended.
func (s *Server) serveSession(t *stream, in *login, loggedIn func()) error {
	var x *session
	err := s.callSafely("binding", func() (err error) {
		x, err = s.enter(t, in)
		return err
	})
	if err != nil {
		s.log.Debug("no session", "account", in.acct.jid, "err", err)
		return err
	}
	loggedIn()

	err = s.callSafely("a client's stream", func() error { return x.read(t) })
	if errors.Is(err, element.ErrXML) || errors.Is(err, errBroken) {
		t.closeWithError(err) // before the end of the session closes it without an error
	}
	closed := errors.Is(err, element.ErrClosed)
	s.runSafely("the end of a client's stream", func() { s.route(x.disconnected(t, closed)...) })
	return err
}

// login is an authenticated client.
type login struct {
	acct *account
	// additionalData is the SASL mechanism's data for the success element.
	additionalData string
	// request is the client's request of XEP-0388, which can contain further
	// requests. The success element has to answer those, so it is not sent yet.
	// request is nil if the client has logged in as in RFC 6120.
	request *element.Element
	// client is the ID that the client sent with XEP-0388, or empty.
	client string
}

// maxLoginTries limits the SASL exchanges on a stream (RFC 6120 §6.4.5).
const maxLoginTries = 3

// login performs STARTTLS and SASL.
func (s *Server) login(t *stream) (*login, error) {
	request, err := s.offerLogin(t)
	if err != nil {
		return nil, err
	}
	for tries := 0; ; tries++ {
		if request.Is(nsTLS, "starttls") && s.canStartTLS(t) {
			if err := t.startTLS(s.tls); err != nil {
				return nil, err
			}
			return s.login(t) // a new stream begins
		}
		isSASL := request.Is(nsSASL, "auth") || request.Is(nsSASL2, "authenticate")
		if !isSASL || !t.isPrivate() || tries == maxLoginTries {
			t.close("not-authorized")
			return nil, fmt.Errorf("<%s/> before logging in", request.Name.Local)
		}

		in, err := s.authenticate(t, request)
		if err == nil {
			return in, s.confirmLogin(t, in)
		}
		failure, ok := errors.AsType[saslFailure](err)
		if !ok {
			return nil, err
		}
		condition := element.New(nsSASL, string(failure))
		t.send(element.New(request.Name.Space, "failure").Add(condition))
		request, err = t.flushAndRead()
		if err != nil {
			return nil, err
		}
	}
}

// offerLogin begins a stream, offers STARTTLS and SASL as far as the stream
// allows them, and returns the client's first element.
func (s *Server) offerLogin(t *stream) (*element.Element, error) {
	if err := s.greet(t); err != nil {
		return nil, err
	}
	var features []*element.Element
	if s.canStartTLS(t) {
		start := element.New(nsTLS, "starttls")
		if !t.isPrivate() {
			start.Add(element.New(nsTLS, "required"))
		}
		features = append(features, start)
	}
	if t.isPrivate() {
		features = append(features, saslFeatures(t)...)
	}
	t.sendStreamElement("features", features...)
	return t.flushAndRead()
}

// canStartTLS reports whether the client may request STARTTLS.
func (s *Server) canStartTLS(t *stream) bool {
	return s.tls != nil && !t.hasTLS() && !t.framed
}

// confirmLogin sends the success element of RFC 6120, and begins a new stream.
// It does nothing for a client of XEP-0388, whose stream continues.
func (s *Server) confirmLogin(t *stream, in *login) error {
	if in.request != nil {
		return nil
	}
	t.send(saslElement(nsSASL, "success", in.additionalData))
	if err := t.flush(); err != nil {
		return err
	}
	return s.greet(t)
}

// greet exchanges stream headers.
func (s *Server) greet(t *stream) error {
	head, err := t.readHeader(s.domain)
	if err != nil {
		return err
	}
	t.sendHeader(s.domain, newID())
	if to := head.Get("to"); to != "" && to != s.domain {
		t.close("host-unknown")
		return fmt.Errorf("a stream to %q", to)
	}
	return nil
}

// onThisMachine reports whether both ends of a connection are on this machine.
// Such a connection needs no encryption.
func onThisMachine(c net.Conn) bool {
	a, ok := c.RemoteAddr().(*net.TCPAddr)
	return !ok || a.IP.IsLoopback()
}

// maxBindTries limits the tries to bind or resume (RFC 6120 §7.7.3).
const maxBindTries = 6

// enter returns the session of an authenticated client. It waits until the
// client binds a resource, which creates a session, or resumes an old session
// (XEP-0198 §5).
func (s *Server) enter(t *stream, in *login) (*session, error) {
	if in.request != nil {
		x, err := s.enterInline(t, in)
		if x != nil || err != nil {
			return x, err
		}
	}
	t.sendStreamElement("features",
		element.New(nsBind, "bind"),
		element.New(nsLegacy, "session").Add(element.New(nsLegacy, "optional")),
		element.New(nsSM, "sm"),
		element.New(nsCSI, "csi"))
	for range maxBindTries {
		e, err := t.in.Next()
		if err != nil {
			return nil, err
		}
		switch {
		case e.Is("", "iq") && e.Get("type") == "set" && e.Child(nsBind, "bind") != nil:
			if x := s.bindResource(t, in, e); x != nil {
				return x, nil
			}
			t.send(element.Error(e, "modify", "bad-request"))
		case e.Is(nsSM, "resume"):
			sendAnswer := func(_ *session, resumed *element.Element) { t.send(resumed) }
			x, failed := in.acct.resume(t, e, sendAnswer)
			if x != nil {
				return x, nil
			}
			t.send(failed)
		default:
			t.close("not-authorized")
			return nil, fmt.Errorf("<%s/> before binding", e.Name.Local)
		}
	}
	t.close("policy-violation")
	return nil, errors.New("too many tries to bind")
}

// bindResource creates the session that an IQ requests (RFC 6120 §7), and sends
// the result. It returns nil if the resource is invalid.
func (s *Server) bindResource(t *stream, in *login, iq *element.Element) *session {
	resource := iq.Child(nsBind, "bind").Child(nsBind, "resource").Text()
	x, out := in.acct.bind(t, cmp.Or(resource, newID()), in.client, func(x *session) {
		address := element.New(nsBind, "jid").Add(x.jid.String())
		t.send(element.Result(iq, element.New(nsBind, "bind").Add(address)))
	})
	s.route(out...)
	return x
}
