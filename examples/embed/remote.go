package main

import (
	"context"
	"log"
	"log/slog"
	"net"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/pushlink"
)

// openLink connects the server to real push services. Call it before start,
// which can publish at once, and pass the listener to Link.Serve after start.
func (s *server) openLink(history *pushhttp.History) (net.Listener, error) {
	link, err := pushlink.New(pushlink.Config{
		Domain:        s.options.Domain,
		Certificate:   s.options.Certificate,
		Networks:      s.options.Networks,
		Notice:        func(n push.AffiliationNone) { s.host.Raise(n) },
		CommandFailed: history.CommandFailed,
		Logger:        slog.Default(),
	})
	if err != nil {
		return nil, err
	}
	s.link = link
	s.toRemote = s.forward
	return net.Listen("tcp", s.options.S2S)
}

// forward passes a client's request to another domain. Most apps get their
// device token in this way. A Link carries no other stanzas.
func (s *server) forward(_ string, stanza []byte) {
	e := xmpp.Parse(stanza)
	if !e.IsRequest() {
		s.refuse(e)
		return
	}
	go func() {
		// An error comes with a reply too, and the Link logs a failed command.
		// The session can end meanwhile, so the reply is routed anew.
		reply, _ := s.link.Forward(context.Background(), e.From, stanza)
		s.fromRemote(reply)
	}()
}

// playRemote stands in for a Link. It accepts each publish, so no phone rings.
func (s *server) playRemote(_ string, stanza []byte) {
	e := xmpp.Parse(stanza)
	if e.From != s.options.Domain {
		s.refuse(e)
		return
	}
	s.fromRemote(e.Result(""))
}

// logRing logs a publish that has succeeded. The Engine logs all others.
func logRing(_ time.Time, n *push.Notification, reply push.Reply, _ push.Result, _ time.Duration) {
	if reply.OK() {
		log.Printf("ring: %s has accepted a publish for %s", n.Service, n.Account)
	}
}

// refuse tells a client that its stanza cannot reach another domain.
func (s *server) refuse(e xmpp.Element) {
	if e.NeedsRefusal() {
		go s.fromRemote(e.Refusal("remote-server-not-found")) // s.mu can be held
	}
}
