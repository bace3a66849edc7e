package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/element"
	"github.com/xmpp-push/push/pushlink"
)

// This file connects the server to push services on other domains, with package
// pushlink. The push services of real apps are there.

// maxForwards limits the requests of an account that wait for other domains.
const maxForwards = 16

// newLink creates s.link and its listener. It must be called before the push
// Engine starts, which may publish at once.
func (s *Server) newLink() (err error) {
	cfg := s.cfg.Link
	cfg.Domain, cfg.Certificate, cfg.Logger = s.domain, s.certificate.get, s.log
	cfg.Policy = s.cfg.Policy
	cfg.Notice = func(ev push.AffiliationNone) {
		if s.owner(ev.Account) != nil {
			s.push.Raise(ev)
		}
	}
	if cc := s.cfg.Cluster; cc.Node != "" && cc.Secret != "" {
		cfg.Secret = cc.Secret
		cfg.Broadcast = func(reply []byte) { _ = s.cluster.nats.Conn().Publish("server.link", reply) }
	}
	if s.link, err = pushlink.New(cfg); err == nil {
		s.linkListener, err = net.Listen("tcp", s.cfg.S2S)
	}
	return err
}

// serveLink accepts other servers. The push Engine and the cluster must exist.
func (s *Server) serveLink() (err error) {
	if s.cluster != nil {
		_, err = s.cluster.nats.Conn().Subscribe("server.link", func(m *nats.Msg) { s.link.Receive(m.Data) })
	}
	s.serving.Go(func() { _ = s.link.Serve(s.linkListener) })
	return err
}

// isRemote reports whether the link leads to a domain, because that is neither
// the server's own nor that of a component.
func (s *Server) isRemote(domain string) bool {
	return s.link != nil && domain != s.domain && s.cfg.ServiceSecrets[domain] == "" &&
		s.component(domain) == nil && s.cluster.findNode(hasComponent(domain)) == ""
}

// Publish implements push.Publisher. It chooses the link or the Router.
func (p *pushHost) Publish(ctx context.Context, n *push.Notification) error {
	if to, err := p.srv.addresses.parse(n.Service); err == nil && p.srv.isRemote(to.Domainpart()) {
		return p.srv.link.Publish(ctx, n)
	}
	return p.router.Publish(ctx, n)
}

// forward passes a client's request to another domain, and routes the reply.
// Apps register at their push service in this way.
func (x *session) forward(iq *element.Element) {
	a, s := x.acct, x.acct.srv
	if a.forwards.Add(1) > maxForwards {
		a.forwards.Add(-1)
		x.sendReply(element.Error(iq, "wait", "resource-constraint"))
		return
	}
	s.serving.Go(func() {
		defer a.forwards.Add(-1)
		s.runSafely("a request to another domain", func() {
			reply, err := s.link.Forward(context.Background(), x.jid.String(), iq.AppendAlone(nil))
			if err != nil && !errors.Is(err, push.ErrNotPush) {
				s.log.Info("a request to another domain failed", "account", a.jid, "err", err)
			}
			if st, err := element.Parse(reply); err == nil {
				s.route(st)
			}
		})
	})
}

// checkLink tests the way to push services and back, and writes the results.
func (s *Server) checkLink(ctx context.Context, w io.Writer, services []string) (failed error) {
	for _, service := range services {
		if err := s.link.Check(ctx, service); err != nil {
			fmt.Fprintf(w, "check       failed: %v\n", err)
			failed = errors.New("a check has failed")
		} else {
			fmt.Fprintf(w, "check       passed: %s is reachable, and its reply has arrived\n", service)
		}
	}
	return failed
}
