package pushlink

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/netguard"
)

// This file checks that the DNS records of this server lead to its listener.

// portTimeout limits checkPort. It is shorter than probeTimeout.
const portTimeout = 5 * time.Second

// A portCheck is the result of checkPort. The zero portCheck means that nothing
// is known.
type portCheck struct {
	fault error  // what is wrong, and the remedy
	port  uint16 // without a fault, the port that leads to this server
}

// advice returns the likely reason why another server has not connected back,
// and the remedy.
func (c portCheck) advice() error {
	switch {
	case c.fault != nil:
		return fmt.Errorf("the other server cannot connect back: %w", c.fault)
	case c.port == 0:
		return errors.New("the other server has not connected back; " +
			"check this domain's DNS records and the firewall")
	}
	// Prosody connects back only when its component has answered.
	return fmt.Errorf("the other server has not connected back; this domain's DNS records "+
		"are right, so a firewall blocks port %d, or the service hangs", c.port)
}

// checkPort connects to this server's domain as another server would.
func (l *Link) checkPort(ctx context.Context) portCheck {
	domain := l.cfg.Domain
	if !isASCII(domain) {
		return portCheck{}
	}
	ctx, cancel := context.WithTimeout(ctx, portTimeout)
	defer cancel()
	targets := l.lookUp(ctx, domain)
	if len(targets) == 0 {
		const text = `the SRV record _xmpp-server._tcp.%s has the target ".", ` +
			`which refuses all servers; correct that record`
		return portCheck{fault: fmt.Errorf(text, domain)}
	}
	var faults []error
	for _, t := range targets {
		err := l.checkTarget(ctx, t)
		if err == nil {
			return portCheck{port: t.Port}
		}
		faults = append(faults, err)
	}
	return portCheck{fault: faults[0]}
}

// checkTarget returns nil if t leads to this server.
func (l *Link) checkTarget(ctx context.Context, t target) error {
	addrs, err := l.cfg.Resolver.LookupNetIP(ctx, "ip", t.Target)
	if isNotFound(err) {
		return fmt.Errorf("DNS has no address for %s; add an A or AAAA record", t.host())
	}
	if err != nil {
		return fmt.Errorf("DNS does not answer for %s: %w", t.host(), err)
	}
	// netguard.Allows refuses the public addresses of this machine, because
	// users must not reach them. These records are the operator's.
	allowed := netguard.Select(addrs, t.Port, func(a netip.Addr) bool {
		return netguard.IsPublic(a) || netguard.Allows(l.cfg.Networks, a)
	})
	if len(allowed) == 0 {
		return fmt.Errorf("on this machine, DNS has only private addresses for %s; "+
			"other servers need a public one: %v", t.host(), addrs)
	}
	conn, err := netguard.ConnectFirst(ctx, allowed, l.dial)
	if err != nil {
		return fmt.Errorf("DNS leads to port %d of %s, which this machine cannot reach; %s: %w",
			t.Port, t.host(), l.remedy(t), err)
	}
	if !l.isThisServer(ctx, conn, t) {
		return fmt.Errorf("DNS leads to port %d of %s, where another program answers, "+
			"or a node with another secret; %s", t.Port, t.host(), l.remedy(t))
	}
	return nil
}

// remedy says what to do if t does not lead to this server.
func (l *Link) remedy(t target) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var ports []string
	for _, listener := range l.listeners {
		if listener.port == t.Port {
			return "open that port, or correct the address record"
		}
		ports = append(ports, fmt.Sprint(listener.port))
	}
	if len(ports) == 0 {
		return "this server does not listen; run Link.Serve"
	}
	return "this server listens on port " + strings.Join(ports, " and ") +
		"; put that port into the SRV record _xmpp-server._tcp." + l.cfg.Domain
}

// isThisServer reports whether conn leads to this Link, or to another node with
// the same secret. It asks the other side to confirm a dialback key, and closes
// conn.
func (l *Link) isThisServer(ctx context.Context, conn net.Conn, t target) bool {
	s := newStream(ctx, conn)
	defer s.close(nil)
	domain := l.cfg.Domain
	config := l.tlsConfig(domain)
	config.InsecureSkipVerify = true // Config.Roots need not trust this server
	if err := l.negotiateTLS(s, config, t.directTLS); err != nil {
		return false
	}
	if _, err := l.restart(s, domain); err != nil {
		return false
	}
	id := rand.Text()
	key := l.dialbackKey(domain, id)
	s.send(`<db:verify from="%s" to="%s" id="%s">%s</db:verify>`, domain, domain, id, key)
	answer, _ := s.read()
	return answer.typ == "valid"
}
