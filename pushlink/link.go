// Package pushlink connects a server without federation to push services on
// other domains. It implements as much of the streams between servers as push
// needs (RFC 6120, XEP-0220, XEP-0368). A server that has such streams uses
// push.Router instead.
//
// A [Link] sends publishes, and forwards the commands with which apps register
// at their push service. It accepts only the replies to these, and the notices
// of XEP-0357 §8. Nobody can send a stanza to a user through it.
//
// Other servers send their replies over a connection of their own. So port 5269
// of the domain, or its DNS record _xmpp-server, must lead to [Link.Serve].
// Both servers need a certificate for their domain. [Link.Check] tests all this
// without a phone. A Link serves one domain, and needs a port of its own.
//
// # Limits
//
// Users can name any domain as their push service, and anybody can connect to
// the listener. So a Link has these limits:
//
//   - It connects only to public addresses and to Config.Networks.
//   - It has at most 256 outgoing and 512 incoming connections. A further
//     outgoing connection replaces the least recently used one. A further
//     incoming connection replaces one from the address that has the most.
//   - In 10 minutes, the publishes of an account can lead to 16 new domains,
//     and so can its forwarded requests. An account can forward 64 KiB in that
//     time, and each request counts as at least 1 KiB.
//   - An element of more than 64 KiB, 32 levels, 1,024 attributes or 30 seconds
//     ends its stream.
//   - It reads 1 MiB, 4,096 elements or 100 notices a second from each stream.
//     Replies that this Link awaits do not count.
package pushlink

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/netguard"
)

// This file contains the configuration, and starts and stops a Link.

// Config configures a Link.
//
// The Link calls the functions in Config from several goroutines at once. A
// call that panics or takes more than 5 seconds counts as failed.
type Config struct {
	// Domain is the server's domain. Required.
	Domain string
	// Certificate returns the certificate for Domain, with its chain. The Link
	// calls it for each new connection, so a renewed certificate needs no
	// restart. The certificate need not have the usage clientAuth. Required.
	Certificate func() (*tls.Certificate, error)
	// Notice is called when a push service ends a registration (XEP-0357 §8).
	// The Link has authenticated the sender. The account is on Domain, but need
	// not exist. Pass the event to pushhost.Host.Raise. If nil, notices are
	// ignored.
	Notice func(push.AffiliationNone)

	// Services lists the domains with which the Link exchanges stanzas, such as
	// "p2.siacs.eu". If empty, all domains are allowed.
	Services []string
	// Networks lists networks to which the Link may connect although they are
	// not public. Set Networks if you run your own push service in such a
	// network.
	Networks []netip.Prefix
	// Roots are the trusted certificate authorities. If nil, the system's
	// certificate authorities are used.
	Roots *x509.CertPool
	// Resolver looks up other domains. If nil, net.DefaultResolver is used.
	Resolver *net.Resolver
	// Logger receives a record at LevelDebug when a connection ends, and one at
	// LevelError when a function in Config panics. If nil, only panics are
	// logged, to slog.Default.
	Logger *slog.Logger

	// Broadcast is for clusters, where a reply can arrive at another node than
	// the one that awaits it. The Link calls Broadcast with each reply that it
	// does not await. Broadcast must pass the reply to [Link.Receive] on all
	// other nodes. It may keep the slice. If nil, such replies are dropped.
	Broadcast func(reply []byte)
	// Secret lets each node of a cluster confirm the dialback keys of the other
	// nodes (XEP-0185). It must be the same on all nodes. Whoever can guess it
	// can pose as Domain. Secret is required with Broadcast. If empty, a random
	// secret is used.
	Secret string
}

// Link exchanges stanzas with the push services of other domains. It implements
// push.Publisher. It is safe for simultaneous use.
type Link struct {
	cfg Config
	log *slog.Logger
	// These fields guard the calls of the functions in cfg.
	certificateFunc, noticeFunc, broadcastFunc *hostcall.Func
	// dial connects to an address. Tests replace it.
	dial func(context.Context, netip.AddrPort) (net.Conn, error)

	ctx     context.Context // done when Close is called
	stop    context.CancelCauseFunc
	running sync.WaitGroup // goroutines are added only with mu held, before Close

	// mu guards the fields below, and fields of peer, outgoing and incoming.
	mu        sync.Mutex
	listeners []net.Listener
	peers     map[string]*peer // by domain
	incoming  []*incoming      // oldest first
	usage     map[usageKey]int // what accounts have used since usageFrom
	usageFrom time.Time
}

// hostTimeout limits each call of a function in Config.
const hostTimeout = 5 * time.Second

var errClosed = errors.New("the Link is closed")

// New returns a Link. It returns an error if cfg is not valid, or if
// cfg.Certificate fails.
//
// Create the listener for [Link.Serve] before the first publish. If ejabberd
// cannot connect back once, it does not try again for up to five minutes.
func New(cfg Config) (*Link, error) {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("pushlink: Config."+format, args...))
	}
	prepare := func(field, s string) string {
		domain := domainOf(s)
		if domain == "" || strings.ContainsAny(s, "@/") {
			bad("%s: %.80q is not a domain; give one like example.com", field, s)
		}
		return domain
	}
	cfg.Domain = prepare("Domain", cfg.Domain)
	cfg.Services, cfg.Networks = slices.Clone(cfg.Services), slices.Clone(cfg.Networks)
	for i, s := range cfg.Services {
		cfg.Services[i] = prepare("Services", s)
	}
	if slices.ContainsFunc(cfg.Networks, func(n netip.Prefix) bool { return !n.IsValid() }) {
		bad("Networks has a prefix that is not valid")
	}
	if cfg.Broadcast != nil && cfg.Secret == "" {
		bad("Secret is empty; give all nodes of the cluster the same random text")
	}
	cfg.Secret = cmp.Or(cfg.Secret, rand.Text())
	l := &Link{
		cfg: cfg, log: hostcall.Logger(cfg.Logger), dial: netguard.Dial,
		certificateFunc: hostcall.New("pushlink.Config.Certificate", cfg.Logger),
		noticeFunc:      hostcall.New("pushlink.Config.Notice", cfg.Logger),
		broadcastFunc:   hostcall.New("pushlink.Config.Broadcast", cfg.Logger),
		peers:           make(map[string]*peer),
	}
	if cfg.Certificate == nil {
		bad("Certificate is nil; set it to a function that returns the domain's certificate")
	} else if _, err := l.certificate(); err != nil {
		errs = append(errs, fmt.Errorf("pushlink: %w", err))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	l.ctx, l.stop = context.WithCancelCause(context.Background())
	return l, nil
}

// Close closes all listeners and connections. Calls that wait for a reply then
// fail, so close the pushhost.Host or the Engine first. Close returns nil.
func (l *Link) Close() error {
	l.mu.Lock()
	l.stop(errClosed)
	listeners := l.listeners
	l.mu.Unlock()
	for _, listener := range listeners {
		_ = listener.Close()
	}
	l.running.Wait()
	return nil
}

// domainOf returns the domain of a JID in prepared form, or "" if the JID is
// not valid.
func domainOf(jid string) string {
	jid, _ = addr.Prepared(jid)
	domain := addr.Domain(addr.Bare(jid))
	if len(domain) > 253 || strings.ContainsAny(domain, " \"&'*:<>\\") {
		return "" // package jid accepts more than DNS does
	}
	return domain
}

// allows reports whether the Link may exchange stanzas with a domain.
func (l *Link) allows(domain string) bool {
	return domain != "" && domain != l.cfg.Domain &&
		(len(l.cfg.Services) == 0 || slices.Contains(l.cfg.Services, domain))
}
