package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/pushlink"
)

// This file connects the server to push services on other domains, with package
// pushlink. The push services of real apps are there.

const nsCommands = "http://jabber.org/protocol/commands"

// newLink creates s.link and its listener. It must be called before the push
// Engine starts, which may publish at once.
func (s *Server) newLink() error {
	cfg := s.cfg.Link
	cfg.Domain = s.domain
	cfg.Certificate = s.certificate.get
	cfg.Policy = s.cfg.Policy
	cfg.Logger = s.log
	cfg.Notice = func(ev push.AffiliationNone) {
		if s.account(ev.Account) != nil {
			s.push.Raise(ev)
		}
	}
	cfg.Secret = cmp.Or(s.cfg.Cluster.Secret, cfg.Secret) // the same on all nodes
	link, err := pushlink.New(cfg)
	if err != nil {
		return err
	}
	s.link = link
	s.linkListener, err = net.Listen("tcp", s.cfg.S2S)
	return err
}

// serveLink accepts other servers. The push Engine and the cluster must exist.
func (s *Server) serveLink() {
	s.serving.Go(func() { s.link.Serve(s.linkListener) })
}

// isRemote reports whether a domain is neither the server's own nor that of a
// component. Only the link leads to such a domain.
func (s *Server) isRemote(domain string) bool {
	if domain == s.domain || s.cfg.ServiceSecrets[domain] != "" {
		return false
	}
	return s.component(domain) == nil && s.cluster.findNode(hasComponent(domain)) == ""
}

// Publish implements push.Publisher, for a server with a link. It chooses the
// link or the Router.
func (p *pushHost) Publish(ctx context.Context, n *push.Notification) error {
	if to, err := p.srv.addresses.parse(n.Service); err == nil && p.srv.isRemote(to.Domainpart()) {
		return p.srv.link.Publish(ctx, n)
	}
	return p.router.Publish(ctx, n)
}

// forwardIQ passes a client's IQ to a remote domain, and routes the reply. Apps
// register at their push service in this way. The link limits the requests of
// each account, and logs a warning if a registration fails.
func (sess *session) forwardIQ(iq *element.Element) {
	a := sess.acct
	s := a.srv
	if s.link == nil {
		if iq.Child(nsCommands, "command") != nil {
			s.warnOfCommand(a, iq.Get("to"))
		}
		sess.sendReply(element.Error(iq, "cancel", "remote-server-not-found"))
		return
	}
	forward := func() {
		reply, err := s.link.Forward(context.Background(), sess.jid.String(), iq.AppendAlone(nil))
		if err != nil {
			s.log.Debug("a request to another domain failed", "account", a.jid, "err", err)
		}
		if reply == nil { // the IQ is no request
			return
		}
		st, err := element.Parse(reply)
		if err != nil {
			s.log.Warn("unusable reply", "from", iq.Get("to"), "err", err)
			return
		}
		s.route(st)
	}
	s.serving.Go(func() { s.runSafely("a request to another domain", forward) })
}

// errNoLink is why a server without a link refuses commands.
var errNoLink = errors.New("this server cannot reach other domains; start it with -s2s")

// warnOfCommand tells the operator that a client's command to another domain
// was refused, because the server has no link.
func (s *Server) warnOfCommand(a *account, to string) {
	if report := s.cfg.Link.CommandFailed; report != nil {
		report(a.jid, to, errNoLink)
	}
	if !a.warnedOfLink.Swap(true) {
		s.log.Warn("a command was refused, so an app may be unable to register for push",
			"cause", errNoLink, "account", a.jid, "to", to)
	}
}

// checkLink tests the way to push services and back, and writes the results.
func (s *Server) checkLink(ctx context.Context, w io.Writer, services []string) error {
	var failed error
	for _, service := range services {
		if err := s.link.Check(ctx, service); err != nil {
			fmt.Fprintf(w, "check failed: %v\n", err)
			failed = errors.New("a check has failed")
			continue
		}
		fmt.Fprintf(w, "check passed: %s has replied, "+
			"but a ping cannot show that it is a push service\n", service)
	}
	return failed
}
