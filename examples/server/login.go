package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/xmpp-push/push/examples/server/internal/element"
)

// This server does not use the streams of mellium.im/xmpp, only its JIDs and
// its SASL package. A Session of mellium.im/xmpp belongs to one connection, and
// as a server it only supports SASL PLAIN. For stream management, this server
// must store all outgoing stanzas, and move sessions from one connection to
// another.

const (
	nsTLS  = "urn:ietf:params:xml:ns:xmpp-tls"
	nsBind = "urn:ietf:params:xml:ns:xmpp-bind"
)

// maxConnections limits the connections of an account, including those that
// have no session yet, or no longer.
const maxConnections = 2 * maxSessions

// ServeClient serves the connection of a client until it ends.
func (s *Server) ServeClient(conn net.Conn) {
	uncount, ok := s.countStranger(conn)
	if !ok {
		conn.Close()
		return
	}
	defer uncount()
	t := newStream(conn, element.NSClient)
	if !s.addStream(t) {
		conn.Close()
		return
	}
	defer s.removeStream(t)
	defer close(t.readEnded)
	conn.SetDeadline(time.Now().Add(negotiateTimeout))
	t.in.Limit(maxLoginElement)
	var in *login
	err := s.callSafely("login", func() (err error) { in, err = s.login(t); return err })
	if err != nil {
		s.log.Debug("login failed", "remote", conn.RemoteAddr(), "err", err)
		t.closeWithError(err)
		t.flush()
		t.conn.Close()
		return
	}
	go t.writeLoop()
	defer in.acct.connections.Add(-1)
	if in.acct.connections.Add(1) > maxConnections {
		t.close("policy-violation")
		<-t.writeEnded
		return
	}
	var x *session
	err = s.callSafely("binding", func() (err error) { x, err = s.enter(t, in); return err })
	if err != nil {
		s.log.Debug("no session", "account", in.acct.jid, "err", err)
		t.closeWithError(err)
		<-t.writeEnded
		return
	}
	uncount()
	t.in.Limit(maxStanza)
	t.conn.SetReadDeadline(time.Time{})
	err = s.callSafely("a client's stream", func() error { return x.read(t) })
	if errors.Is(err, element.ErrXML) || errors.Is(err, errBroken) {
		t.closeWithError(err)
	}
	s.runSafely("the end of a client's stream",
		func() { s.route(x.disconnected(t, errors.Is(err, element.ErrClosed))...) })
	t.closeWithError(err)
	<-t.writeEnded
}

// login is an authenticated client.
type login struct {
	acct *account
	// sasl2 is set if the client uses XEP-0388. The server then still has to
	// send the success element.
	sasl2 bool
	// additionalData is the SASL mechanism's data for the success element.
	additionalData []byte
	// request is the client's XEP-0388 request, which can contain further
	// requests.
	request *element.Element
	// client is the ID that the client sent with XEP-0388, or empty.
	client string
}

// login performs STARTTLS and SASL.
func (s *Server) login(t *stream) (*login, error) {
	secure := false
	for {
		if err := s.greet(t); err != nil {
			return nil, err
		}
		trusted := secure || onThisMachine(t.conn)
		var features []*element.Element
		if !secure && s.tls != nil && !t.framed {
			start := element.New(nsTLS, "starttls")
			if !trusted {
				start.Add(element.New(nsTLS, "required"))
			}
			features = append(features, start)
		}
		if trusted {
			features = append(
				features, mechanisms(nsSASL, "mechanisms"),
				mechanisms(nsSASL2, "authentication").Add(inlineFeatures()),
			)
		}
		t.sendStreamElement("features", features...)
		if err := t.flush(); err != nil {
			return nil, err
		}
		for tries := 0; ; tries++ {
			e, err := t.in.Next()
			if err != nil {
				return nil, err
			}
			switch {
			case e.Is(nsTLS, "starttls") && s.tls != nil && !secure && !t.framed:
				t.send(element.New(nsTLS, "proceed"))
				if err := t.flush(); err != nil {
					return nil, err
				}
				if err := t.startTLS(s.tls); err != nil {
					return nil, err
				}
				secure = true
			case (e.Is(nsSASL, "auth") || e.Is(nsSASL2, "authenticate")) && trusted && tries < 3:
				in, err := s.authenticate(t, e)
				if err != nil {
					return nil, err
				}
				if in == nil {
					continue
				}
				if in.sasl2 {
					return in, nil // the client continues on the same stream
				}
				return in, s.greet(t)
			default:
				t.close("not-authorized")
				return nil, fmt.Errorf("<%s/> before logging in", e.Name.Local)
			}
			break
		}
	}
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
	if in.sasl2 {
		if x, done, err := s.enterInline(t, in); done || err != nil {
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
			resource := e.Child(nsBind, "bind").Child(nsBind, "resource").Text()
			x, out := in.acct.bind(t, cmp.Or(resource, newID()), in.client, func(x *session) {
				t.send(element.Result(
					e,
					element.New(nsBind, "bind").Add(element.New(nsBind, "jid").Add(x.jid.String())),
				))
			})
			s.route(out...)
			if x != nil {
				return x, nil
			}
			t.send(element.Error(e, "modify", "bad-request"))
		case e.Is(nsSM, "resume"):
			x, answer := in.acct.resume(t, e, func(_ *session, resumed *element.Element) { t.send(resumed) })
			if x != nil {
				return x, nil
			}
			t.send(answer)
		default:
			t.close("not-authorized")
			return nil, fmt.Errorf("<%s/> before binding", e.Name.Local)
		}
	}
	t.close("policy-violation")
	return nil, errors.New("too many tries to bind")
}
