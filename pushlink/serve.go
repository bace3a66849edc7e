package pushlink

import (
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file accepts the streams of other servers.

const (
	// maxIncoming limits the incoming connections.
	maxIncoming = 512
	// maxDomains limits the domains that share an incoming stream (XEP-0220
	// §2.6).
	maxDomains = 16
	// acceptTimeout limits the time until a stream is authenticated.
	acceptTimeout = 30 * time.Second

	// These costs are for stream.charge.
	proofCost  = 100 * time.Millisecond // of verifying a certificate
	noticeCost = 10 * time.Millisecond  // a notice can make the Engine read the Store
)

// An incoming is a stream from another server.
type incoming struct {
	*stream
	source netip.Prefix // the other server's address, or for IPv6 its network
	// domains contains the authenticated domains. Link.mu must be held to
	// change it, and to read it from other goroutines.
	domains []string

	claimed string              // the domain in the header, which is not proven
	chain   []*x509.Certificate // the other server's certificates
	keep    func() bool         // cancels acceptTimeout
}

// Serve accepts the streams of other servers, with STARTTLS or direct TLS. The
// listener must not do TLS itself. Serve blocks, and closes the listener when
// it returns. It returns nil after Close, and an error if something else closes
// the listener. Serve can be called for several listeners.
func (l *Link) Serve(listener net.Listener) error {
	defer listener.Close()
	l.mu.Lock()
	l.listeners = append(l.listeners, listener)
	l.mu.Unlock()
	for l.ctx.Err() == nil {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			l.accept(conn)
		case l.ctx.Err() != nil:
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("pushlink: %w", err)
		default: // for example, too many files are open
			l.log.Debug("pushlink: the listener has failed", "cause", err)
			time.Sleep(100 * time.Millisecond)
		}
	}
	return nil
}

// accept serves a connection in a new goroutine.
func (l *Link) accept(conn net.Conn) {
	in := &incoming{stream: newStream(l.ctx, conn)}
	a, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	in.source, _ = a.Addr().Prefix(min(a.Addr().BitLen(), 48))
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return
	} else if len(l.incoming) >= maxIncoming {
		l.evict()
	}
	l.incoming = append(l.incoming, in)
	l.running.Go(func() {
		err := l.serve(in)
		in.end(err)
		l.log.Debug("pushlink: an incoming stream has ended",
			"address", conn.RemoteAddr(), "domain", in.claimed, "cause", err)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.incoming = slices.DeleteFunc(l.incoming, func(o *incoming) bool { return o == in })
		if p := l.peers[in.claimed]; p != nil && len(in.domains) == 0 {
			p.out.refused = err
		}
	})
}

// evict ends the oldest connection from the address that has the most. It
// prefers connections that are not authenticated, since all have the same
// address behind a proxy. l.mu must be held.
func (l *Link) evict() {
	count := make(map[netip.Prefix]int)
	for _, in := range l.incoming {
		count[in.source]++
	}
	old := slices.MaxFunc(l.incoming, func(a, b *incoming) int {
		unproven := min(len(b.domains), 1) - min(len(a.domains), 1)
		return cmp.Or(count[a.source]-count[b.source], unproven)
	})
	old.end(errors.New("there are too many connections"))
	l.incoming = slices.DeleteFunc(l.incoming, func(in *incoming) bool { return in == old })
}

// serve reads a stream until it ends, and returns the cause.
func (l *Link) serve(in *incoming) error {
	in.keep = in.endAfter(acceptTimeout)
	defer in.keep()
	err := l.acceptTLS(in)
	if err == nil {
		err = l.greet(in, `<mechanisms xmlns="`+nsSASL+`"><mechanism>EXTERNAL</mechanism>`+
			`</mechanisms><dialback xmlns="urn:xmpp:features:dialback"><errors/></dialback>`)
	}
	for err == nil {
		var e element
		if e, err = in.read(); err == nil {
			err = l.handle(in, e)
		}
	}
	if err == io.EOF {
		in.send(`</stream:stream>`)
	}
	return err
}

// refuse sends a stream error (RFC 6120 §4.9), and returns cause.
func (in *incoming) refuse(condition string, cause error) error {
	const ns = "urn:ietf:params:xml:ns:xmpp-streams"
	in.send(`<stream:error><%s xmlns="%s"/></stream:error></stream:stream>`, condition, ns)
	return cause
}

// greet answers the other server's header, and offers features.
func (l *Link) greet(in *incoming, features string) error {
	header, err := in.readHeader()
	if err != nil {
		return err
	}
	in.claimed = domainOf(header.from)
	in.sendHeader(l.cfg.Domain, in.claimed, rand.Text())
	if header.to != "" && domainOf(header.to) != l.cfg.Domain {
		return in.refuse("host-unknown", fmt.Errorf("the stream is for %.100q", header.to))
	}
	in.send(`<stream:features>` + features + `</stream:features>`)
	return nil
}

// peeked is a connection whose first bytes have been read into a buffer.
type peeked struct {
	net.Conn
	r io.Reader
}

func (c peeked) Read(b []byte) (int, error) { return c.r.Read(b) }

// acceptTLS negotiates TLS.
func (l *Link) acceptTLS(in *incoming) error {
	const handshake = 22 // the type of the first TLS record (RFC 8446 §5.1)
	conn := in.conn
	if first, _ := in.r.Peek(1); len(first) == 1 && first[0] == handshake {
		conn = peeked{conn, in.r}
	} else {
		if err := l.greet(in, `<starttls xmlns="`+nsTLS+`"><required/></starttls>`); err != nil {
			return err
		}
		if e, err := in.read(); !e.is(nsTLS, "starttls") {
			return in.refuse("policy-violation", cmp.Or(err, errors.New("it does not use TLS")))
		}
		in.send(`<proceed xmlns="` + nsTLS + `"/>`)
	}
	secured := tls.Server(conn, l.tlsConfig(""))
	if err := in.secure(secured); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}
	in.chain = secured.ConnectionState().PeerCertificates
	return nil
}

// authenticate adds a domain to those of the stream, if the other server's
// certificate is valid for it.
func (l *Link) authenticate(in *incoming, domain string) error {
	in.charge(proofCost)
	if !l.allows(domain) || len(in.domains) == maxDomains {
		return fmt.Errorf("%.100q is not an allowed service", domain)
	} else if err := l.verify(in.chain, domain); err != nil {
		return refusedTheirs(err)
	}
	in.keep()
	l.mu.Lock()
	defer l.mu.Unlock()
	in.domains = append(in.domains, domain)
	return nil
}

// handle handles an element after TLS. An error ends the stream.
func (l *Link) handle(in *incoming, e element) error {
	from, toHere := domainOf(e.from), domainOf(e.to) == l.cfg.Domain
	switch {
	case e.is(nsSASL, "auth") && len(in.domains) == 0:
		// "=" stands for the domain in the header (XEP-0178 §3).
		name, _ := base64.StdEncoding.DecodeString(e.text)
		if err := l.authenticate(in, cmp.Or(domainOf(string(name)), in.claimed)); err != nil {
			in.send(`<failure xmlns="` + nsSASL + `"><not-authorized/></failure></stream:stream>`)
			return err
		}
		in.send(`<success xmlns="` + nsSASL + `"/>`)
		return l.greet(in, "")

	case e.is(nsDialback, "result") && toHere:
		// The certificate replaces the call back (XEP-0344 §2.4), so strangers
		// cannot make the Link connect anywhere.
		err := l.authenticate(in, from)
		in.send(`<db:result from="%s" to="%s" type="%s"/>`, e.to, e.from, validity[err == nil])
		if len(in.domains) == 0 {
			return err
		}

	case e.is(nsDialback, "verify") && toHere:
		// Servers ask before or after they authenticate themselves.
		valid := hmac.Equal([]byte(e.text), []byte(l.dialbackKey(from, e.id)))
		in.send(`<db:verify from="%s" to="%s" id="%s" type="%s"/>`,
			e.to, e.from, e.id, validity[valid])

	case len(in.domains) == 0:
		return in.refuse("not-authorized", errors.New("it does not authenticate itself"))

	case e.Space != nsServer || !toHere || !slices.Contains(in.domains, from):
		// The element is ignored. The stream can still carry replies.

	case e.typ != "result" && e.typ != "error":
		l.handleUnasked(in, e, from)

	case l.deliver(e.data):
		return nil

	case l.cfg.Broadcast != nil:
		reply := slices.Clone(e.data)
		broadcast := func() error { l.cfg.Broadcast(reply); return nil }
		_ = l.broadcastFunc.Call(from, hostTimeout, broadcast)
	}
	in.charge(0)
	return nil
}

// validity contains the values of the attribute type in dialback.
var validity = map[bool]string{true: "valid", false: "invalid"}

// handleUnasked handles an authenticated stanza that is not a reply.
func (l *Link) handleUnasked(in *incoming, e element, from string) {
	if e.Local == "iq" && (e.typ == "get" || e.typ == "set") {
		// A request needs an answer (RFC 6120 §8.2.3), but no stream is opened
		// for that.
		answer := formatError(e.to, e.from, e.id, "cancel", "service-unavailable")
		l.mu.Lock()
		defer l.mu.Unlock()
		if p := l.peers[from]; p != nil && len(answer) < minRequest && len(p.out.queue) == 0 {
			select {
			case p.out.queue <- answer:
			default:
			}
		}
	} else if ev, err := push.ParseAffiliation(e.data); err == nil && l.cfg.Notice != nil {
		_ = l.noticeFunc.Call(from, hostTimeout, func() error { l.cfg.Notice(ev); return nil })
		in.charge(noticeCost)
	}
}
