package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"slices"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/stanza"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// This file starts push, and connects the server to other domains. A server
// needs only one of startLink and startComponent.

// startLink starts push with package pushlink. The servers of push services
// connect to listener with their replies.
func (s *server) startLink(listener net.Listener, p push.Policy, networks []netip.Prefix) error {
	link, err := pushlink.New(pushlink.Config{
		Domain:      s.domain.String(),
		Certificate: func() (*tls.Certificate, error) { return &s.certificate, nil },
		Notice:      func(n push.AffiliationNone) { s.push.Raise(n) },
		Policy:      p,
		Networks:    networks,
		Logger:      slog.Default(),
	})
	if err != nil {
		return err
	}
	s.link = link
	if err := s.startPush(link, p); err != nil {
		return err
	}
	go func() {
		if err := link.Serve(listener); err != nil {
			s.fail(err)
		}
	}()
	return nil
}

// check tests the way to a push service and back, and logs the result.
func (s *server) check(ctx context.Context, service string) {
	if err := s.link.Check(ctx, service); err != nil {
		log.Printf("check failed: %v", err)
		return
	}
	log.Printf("check passed: %s has replied, but a ping cannot show that it is a push service",
		service)
}

func (s *server) startPush(publisher push.Publisher, p push.Policy) error {
	host, _, err := pushhost.New(push.Config{
		Host:      s.domain.String(),
		Store:     push.NewMemoryStore(),
		Publisher: publisher,
		Policy:    p,
		Logger:    slog.Default(),
	}, push.New)
	s.push = host
	return err
}

// close stops push. The Host still sends pending notifications, so the way to
// other domains is closed after it.
func (s *server) close(ctx context.Context) error {
	if s.link != nil {
		defer s.link.Close()
	}
	if s.stopVia != nil {
		defer s.stopVia()
	}
	return s.push.Close(ctx)
}

// maxRemote limits a stanza on the component's stream, in bytes. Prosody ends
// that stream, which all users share, at 512 KiB (mod_component.lua).
const maxRemote = 500 << 10

// sendRemote sends a stanza of the client c to another domain.
func (s *server) sendRemote(c *mellium.Session, e pushhost.Tokens) error {
	if s.link != nil {
		// The Link carries only the requests with which apps register.
		c.Forward(s.link, e)
		return nil
	}
	// A stanza can be much longer when it is written than when it was read.
	out := inNamespace(e, component.NSAccept)
	size, err := writtenSize(out)
	if err != nil {
		return err
	}
	if size > maxRemote {
		return refuse(c, e, stanza.Error{Type: stanza.Modify, Condition: stanza.PolicyViolation})
	}
	if err := s.via.Load().Send(context.Background(), out.TokenReader()); err != nil {
		// The component has no stream, which is no reason to end the client's.
		return refuse(c, e, stanza.Error{Type: stanza.Wait, Condition: stanza.RemoteServerTimeout})
	}
	return nil
}

// writtenSize returns the number of bytes that mellium writes for e.
func writtenSize(e pushhost.Tokens) (int, error) {
	// Unlike mellium, package xml would write these declarations twice.
	once := xmlstream.RemoveAttr(func(start xml.StartElement, a xml.Attr) bool {
		return a.Name.Local == "xmlns" && start.Name.Space != ""
	})
	var text bytes.Buffer
	w := xml.NewEncoder(&text)
	if _, err := xmlstream.Copy(w, once(e.TokenReader())); err != nil {
		return 0, err
	}
	err := w.Flush()
	return text.Len(), err
}

// refuse tells the client c why its stanza e was not sent.
func refuse(c *mellium.Session, e pushhost.Tokens, reason stanza.Error) error {
	start := e[0].(xml.StartElement)
	if typ := attribute(&start, "type"); typ == "error" || typ == "result" {
		return nil // a reply gets no reply
	}
	reply := xml.StartElement{Name: start.Name, Attr: []xml.Attr{
		{Name: xml.Name{Local: "type"}, Value: "error"},
		{Name: xml.Name{Local: "id"}, Value: attribute(&start, "id")},
		{Name: xml.Name{Local: "from"}, Value: attribute(&start, "to")},
	}}
	return c.Send(xmlstream.Wrap(reason.TokenReader(), reply))
}

// handleRemote handles a stanza from another domain to the component.
func (s *server) handleRemote(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
	st, ok, err := readStanza(t, start)
	if errors.Is(err, stream.NotWellFormed) || errors.Is(err, stream.PolicyViolation) {
		return nil // one bad stanza must not end the stream that all users share
	}
	if ok && st.to.Domain().Equal(s.domain) {
		s.deliver(st)
	}
	return err
}

// inNamespace returns a stanza in the namespace of another stream (RFC 6120
// §4.8.3). A stanza inside a payload keeps its namespace.
func inNamespace(e pushhost.Tokens, space string) pushhost.Tokens {
	old := e[0].(xml.StartElement).Name.Space
	result := slices.Clone(e)
	payloadDepth := 0
	for i, token := range result {
		switch t := token.(type) {
		case xml.StartElement:
			if payloadDepth > 0 || t.Name.Space != old {
				payloadDepth++
				continue
			}
			t.Name.Space = space
			result[i] = t
		case xml.EndElement:
			if payloadDepth > 0 {
				payloadDepth--
				continue
			}
			t.Name.Space = space
			result[i] = t
		}
	}
	return result
}
