package main

import (
	"crypto/hmac"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file serves the connections of components (XEP-0114). Push services and
// rooms connect in this way.

// ServeComponent serves the connection of an external component (XEP-0114),
// such as a push service.
func (s *Server) ServeComponent(conn net.Conn) {
	s.serveStream(conn, element.NSComponent, func(stream *stream, loggedIn func()) {
		go stream.writeLoop()
		err := s.serveComponent(stream, loggedIn)
		stream.closeWithError(err)
		<-stream.writeEnded
	})
}

// serveComponent authenticates a component, calls loggedIn, and routes the
// component's stanzas. It returns why the stream ended.
func (s *Server) serveComponent(stream *stream, loggedIn func()) error {
	var name string
	err := s.callSafely("a component's login", func() (err error) {
		name, err = s.shakeHands(stream)
		return err
	})
	if err != nil {
		return err
	}
	loggedIn()
	s.log.Info("component connected", "domain", name)
	read := func() error { return s.readComponent(stream, name) }
	err = s.callSafely("a component's stream", read)
	s.mu.Lock()
	if s.components[name] == stream {
		delete(s.components, name)
	}
	s.mu.Unlock()
	s.log.Info("component disconnected", "domain", name, "err", err)
	return err
}

var (
	errHandshake     = errors.New("the component could not log in")
	errComponentFrom = errors.New("a stanza has no attribute from in the component's domain")
)

// shakeHands authenticates a component and returns its domain. A component with
// its own secret replaces an older connection, which is probably dead. A
// component with the common secret cannot replace one, because it could be
// another service.
func (s *Server) shakeHands(stream *stream) (name string, err error) {
	head, err := stream.readHeader(s.domain)
	if err != nil {
		return "", err
	}
	to, err := jid.Parse(head.Get("to"))
	id := newID()
	stream.sendHeader(to.String(), id)
	if err != nil || to.Domain().String() != to.String() || to.String() == s.domain {
		stream.close("host-unknown")
		return "", errHandshake
	}
	shake, err := stream.in.Next()
	if err != nil {
		return "", err
	}
	name = to.String()
	secret, own := s.cfg.ServiceSecrets[name]
	account := "@" + name // no user has such a name
	if !own {
		secret = s.cfg.ComponentSecret
		account = "@"
	}
	sum := sha1.Sum([]byte(id + secret))
	want := hex.EncodeToString(sum[:])
	right := shake.Is("", "handshake") && hmac.Equal([]byte(shake.Text()), []byte(want))
	if !s.delayLogin(stream.conn, account, !right) || !right {
		stream.close("not-authorized")
		return "", errHandshake
	}
	if old := s.component(name); old != nil && !own {
		old.sendBytes([]byte(" ")) // fails if the other side has forgotten the connection
		select {
		case <-old.readEnded:
		case <-time.After(2 * time.Second):
		}
	}
	s.mu.Lock()
	old := s.components[name]
	if old != nil && !own {
		s.mu.Unlock()
		s.log.Warn("component refused, because its name is in use", "domain", name)
		stream.close("conflict")
		return "", errHandshake
	}
	s.components[name] = stream
	stream.send(element.New("", "handshake")) // before other goroutines can send stanzas
	s.mu.Unlock()
	if old != nil {
		old.close("conflict")
	}
	return name, nil
}

// readComponent routes the stanzas of a component until its stream ends.
func (s *Server) readComponent(stream *stream, name string) error {
	for {
		s.db.Room()
		st, err := s.nextOfComponent(stream, name)
		if err != nil {
			return err
		}
		from, err := s.addresses.parse(st.Get("from"))
		if err != nil || from.Domainpart() != name {
			stream.close("invalid-from")
			return errComponentFrom
		}
		if st.Name.Space == "" {
			s.routeIncoming(st.Set("from", from.String()))
		}
	}
}

// component returns the stream of the component for a domain, or nil.
func (s *Server) component(domain string) *stream {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.components[domain]
}

// componentNames returns the domains of the connected components.
func (s *Server) componentNames() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.components))
}
