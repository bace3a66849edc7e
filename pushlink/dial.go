package pushlink

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/netguard"
)

// This file opens a stream to another server, and authenticates this server.
// Errors name the step and the remedy first, because the Engine keeps only the
// first 200 bytes.

const (
	// stepTimeout limits each of these steps: to look up SRV records, to look
	// up addresses, to connect, and to negotiate TLS.
	stepTimeout = 10 * time.Second
	// loginTimeout limits the time to authenticate. It is shorter than the
	// default of Policy.ReplyTimeout, so that a publish can return the error.
	loginTimeout = 20 * time.Second
	// maxTargets limits how many SRV records of a domain are tried.
	maxTargets = 6

	// noWayBack and openPort are the fault and the remedy if the other server
	// cannot reach the listener.
	noWayBack = "the other server cannot connect back to port 5269"
	openPort  = "open that port, or correct this domain's _xmpp-server record"
)

// A target is a host that accepts streams for a domain.
type target struct {
	net.SRV
	directTLS bool // TLS starts at once (XEP-0368)
}

// open returns an authenticated stream to p.
func (l *Link) open(p *peer) (*stream, error) {
	err := errors.New("DNS: its SRV record refuses servers; check the name")
	reached := false // whether err is from a target that accepted a connection
	for i, t := range l.lookUp(p) {
		conn, failed := l.connect(p.ctx, t)
		if failed == nil {
			s := newStream(p.ctx, conn)
			if failed = l.startTLS(s, p.domain, t.directTLS); failed == nil {
				failed = l.login(s, p.domain)
			}
			if failed == nil {
				return s, nil
			}
			s.end(failed)
		}
		if i == 0 || conn != nil && !reached {
			err, reached = failed, conn != nil
		}
	}
	return nil, err
}

// lookUp returns the targets of p in the order to try them (RFC 6120 §3.2,
// XEP-0368 §3).
func (l *Link) lookUp(p *peer) []target {
	ctx, cancel := context.WithTimeout(p.ctx, stepTimeout)
	defer cancel()
	// The final dot turns off the search domains of this machine. After an
	// error, the domain's own address is tried.
	find := func(service string) []*net.SRV {
		_, records, _ := l.cfg.Resolver.LookupSRV(ctx, service, "tcp", p.domain+".")
		return records
	}
	direct := make(chan []*net.SRV, 1)
	go func() { direct <- find("xmpps-server") }()
	plain := find("xmpp-server")
	var targets []target
	for i, records := range [][]*net.SRV{<-direct, plain} {
		for _, r := range records {
			if r.Target != "." {
				targets = append(targets, target{*r, i == 0})
			}
		}
	}
	if len(targets) == 0 && len(plain) == 0 {
		return []target{{SRV: net.SRV{Target: p.domain + ".", Port: 5269}}}
	}
	byPriority := func(a, b target) int { return cmp.Compare(a.Priority, b.Priority) }
	slices.SortStableFunc(targets, byPriority)
	return targets[:min(len(targets), maxTargets)]
}

// connect connects to one of the allowed addresses of t.
func (l *Link) connect(ctx context.Context, t target) (net.Conn, error) {
	host := strings.TrimSuffix(t.Target, ".")
	lookup, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	addrs, err := l.cfg.Resolver.LookupNetIP(lookup, "ip", t.Target)
	if e, ok := errors.AsType[*net.DNSError](err); ok && e.IsNotFound {
		return nil, fmt.Errorf("DNS: no record for %s; check the name", host)
	} else if err != nil {
		return nil, fmt.Errorf("DNS: no answer; check this machine's resolver: %w", err)
	}
	allowed := netguard.Select(addrs, t.Port, func(a netip.Addr) bool {
		return netguard.Allows(l.cfg.Networks, a)
	})
	if len(allowed) == 0 {
		return nil, fmt.Errorf("connect: %s has only private addresses; "+
			"if the service is yours, allow its network (Config.Networks): %v", host, addrs)
	}
	ctx, cancel = context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	conn, err := netguard.ConnectFirst(ctx, allowed, l.dial)
	if err != nil {
		return nil, fmt.Errorf(
			"connect: the other server is down, or a firewall blocks port %d: %w", t.Port, err)
	}
	return conn, nil
}

// restart opens a new XML stream on s. It returns the features, with the ID of
// the stream.
func (l *Link) restart(s *stream, domain string) (element, error) {
	s.sendHeader(l.cfg.Domain, domain, "")
	header, err := s.readHeader()
	if err != nil {
		return element{}, err
	}
	features, err := s.read()
	if !features.is(nsStream, "features") {
		return element{}, cmp.Or(err, errNotXMPP)
	}
	features.id = header.id
	return features, nil
}

// startTLS negotiates TLS, and verifies the other server's certificate.
func (l *Link) startTLS(s *stream, domain string, direct bool) error {
	defer s.endAfter(stepTimeout)()
	config := l.tlsConfig(domain)
	if direct {
		config.NextProtos = []string{"xmpp-server"}
	} else {
		if _, err := l.restart(s, domain); err != nil {
			return fmt.Errorf("stream: the other server refuses it; check the name: %w", err)
		}
		s.send(`<starttls xmlns="` + nsTLS + `"/>`)
		if e, _ := s.read(); !e.is(nsTLS, "proceed") {
			return errors.New("TLS: the other server does not start it; tell its operator")
		}
	}
	err := s.secure(tls.Client(s.conn, config))
	if e, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return refusedTheirs(e.Err)
	} else if err != nil {
		return l.refusedOurs(fmt.Errorf("TLS: the handshake failed; tell its operator: %w", err))
	}
	return nil
}

// refusedTheirs returns the error for an invalid certificate of another server.
func refusedTheirs(why error) error {
	return fmt.Errorf("TLS: the other server's certificate was refused; "+
		"tell its operator, or trust its issuer: %.200q", why)
}

// refusedOurs adds the fault of this server's certificate to err, if it has
// one. Other servers seldom say why they refuse a certificate.
func (l *Link) refusedOurs(err error) error {
	if _, fault := l.checkOwn(); fault != nil {
		return fmt.Errorf("%w (%w)", fault, err)
	}
	return err
}

// login authenticates this server with SASL EXTERNAL (XEP-0178 §3), or else
// with dialback (XEP-0220 §2.1).
func (l *Link) login(s *stream, domain string) error {
	defer s.endAfter(loginTimeout)()
	refused := func(why error) error {
		return l.refusedOurs(fmt.Errorf("login: refused; ask the other server's operator: %w", why))
	}
	features, err := l.restart(s, domain)
	if err != nil {
		return refused(err)
	}
	why := errors.New("it does not offer EXTERNAL")
	if strings.Contains(features.text, "EXTERNAL") {
		s.send(`<auth xmlns="`+nsSASL+`" mechanism="EXTERNAL">%s</auth>`,
			base64.StdEncoding.EncodeToString([]byte(l.cfg.Domain)))
		e, err := s.read()
		if e.is(nsSASL, "success") {
			if _, err = l.restart(s, domain); err == nil {
				return nil
			}
		}
		if err != nil {
			return refused(err)
		}
		// ejabberd before 25.07 offers EXTERNAL, and then refuses a certificate
		// without clientAuth (ejabberd#4392). The stream stays open.
		why = e.asError()
	}
	if !features.has("dialback") {
		if clientAuth, fault := l.checkOwn(); fault == nil && !clientAuth {
			return fmt.Errorf("login: this server's certificate lacks clientAuth and was refused; "+
				"the other server needs dialback or an update: %w", why)
		}
		return refused(why)
	}
	key := l.dialbackKey(domain, features.id)
	s.send(`<db:result from="%s" to="%s">%s</db:result>`, l.cfg.Domain, domain, key)
	e, err := s.read()
	switch {
	case e.is(nsDialback, "result") && e.typ == "valid":
		return nil
	case err == io.EOF:
		return refused(why)
	case e.typ == "invalid":
		return errors.New("dialback: the key was not confirmed; " +
			"port 5269 leads to another server, or to a node with another secret")
	}
	why = cmp.Or(err, e.asError())
	return l.refusedOurs(fmt.Errorf("dialback: %s; %s: %w", noWayBack, openPort, why))
}
