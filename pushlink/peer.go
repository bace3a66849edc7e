package pushlink

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file keeps one outgoing stream for each domain, and limits their number.

const (
	// maxPeers limits the domains to which the Link has a stream.
	maxPeers = 256
	// maxQueued limits the stanzas that wait to be written to a stream.
	maxQueued = 64
	// After a failed attempt to open a stream, the Link waits before the next
	// attempt. The time doubles from minBackoff to maxBackoff.
	minBackoff, maxBackoff = time.Second, 16 * time.Second

	// usagePeriod is the time for which the limits of an account apply.
	usagePeriod = 10 * time.Minute
	// maxNewDomains limits the peers that an account creates.
	maxNewDomains = 16
	// maxForwarded limits the bytes that an account forwards. All accounts
	// share a stream, and Prosody reads only 30 kB a second from it.
	maxForwarded = 64 << 10
)

var (
	errLimit = errors.New("the account has sent too much, or to too many domains; try again later")
	errSlow  = errors.New("DNS or the other server is slow; check the way to the service")
)

// A peer is another domain to which the Link sends stanzas.
type peer struct {
	domain string
	// router matches publishes with their replies. Each peer has its own, so
	// that a silent service cannot use up Router.Limit for the others.
	router push.Router
	ctx    context.Context // done when the peer is removed
	remove context.CancelCauseFunc

	// Link.mu guards the fields below.

	out     *outgoing           // the latest attempt to open a stream
	awaited map[string]*request // by the ID of the IQ
	used    time.Time           // when a stanza was last sent
	backoff time.Duration
	retryAt time.Time // no attempt starts before this time
}

// An outgoing is an attempt to open a stream, and then that stream.
type outgoing struct {
	peer  *peer
	ready chan struct{} // closed when stream or err is set
	queue chan []byte   // stanzas to write
	// previous is the error of the attempt before this one, or errSlow.
	previous error

	// Link.mu guards the fields below. stream and err do not change once ready
	// is closed.

	stream *stream
	err    error
	heard  time.Time // when the peer last replied, or zero
	// refused is the reason why the latest stream from the peer failed before
	// it was authenticated, or nil.
	refused error
}

// A usageKey identifies a limit of an account. Publishes and requests have
// separate limits for domains, so that a client that queries many domains
// cannot silence its account.
type usageKey struct{ account, limit string }

// use records that an account uses n units of a resource. It reports whether
// the account stays within limit. l.mu must be held.
func (l *Link) use(key usageKey, n, limit int) bool {
	if now := time.Now(); now.Sub(l.usageFrom) >= usagePeriod {
		l.usage, l.usageFrom = make(map[usageKey]int), now
	}
	if l.usage[key]+n > limit {
		return false
	}
	l.usage[key] += n
	return true
}

// streamTo returns the stream to a domain, and opens it if necessary. A new
// domain counts against user. If user is nil, the operator asks, and neither
// that limit nor the backoff applies.
func (l *Link) streamTo(ctx context.Context, domain string, user *usageKey) (*outgoing, error) {
	if domain == "" || !isASCII(domain) || domain == l.cfg.Domain {
		return nil, errors.New("the address is not a JID on another domain, in ASCII")
	} else if !l.allows(domain) {
		return nil, errors.New("the domain is not among the allowed services (Config.Services)")
	}
	o, err := l.attempt(domain, user)
	if err != nil {
		return nil, err
	}
	select {
	case <-o.ready:
		return o, o.err
	case <-ctx.Done():
		return nil, fmt.Errorf("still connecting: %w", o.previous)
	}
}

// attempt returns the current attempt to open a stream, or starts one. The
// attempt does not depend on the caller, so a later publish can use its result.
func (l *Link) attempt(domain string, user *usageKey) (*outgoing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return nil, errClosed
	}
	p := l.peers[domain]
	if p == nil {
		if user != nil && !l.use(*user, 1, maxNewDomains) {
			return nil, errLimit
		}
		p = l.addPeer(domain)
	}
	p.used = time.Now()
	failed, ended := p.out.err != nil, p.out.stream != nil && p.out.stream.ctx.Err() != nil
	if ended || failed && (user == nil || !p.used.Before(p.retryAt)) {
		o := &outgoing{peer: p, ready: make(chan struct{}), queue: make(chan []byte, maxQueued)}
		o.previous, p.out = cmp.Or(p.out.err, errSlow), o
		l.running.Go(func() { l.run(o) })
	}
	return p.out, nil
}

// addPeer adds a peer. If there are too many, it removes the one that was used
// longest ago. l.mu must be held.
func (l *Link) addPeer(domain string) *peer {
	if len(l.peers) >= maxPeers {
		old := slices.MinFunc(slices.Collect(maps.Values(l.peers)),
			func(a, b *peer) int { return a.used.Compare(b.used) })
		old.remove(errors.New("there are streams to too many domains; list the allowed services"))
		delete(l.peers, old.domain)
	}
	p := &peer{domain: domain, out: &outgoing{err: errSlow}, awaited: make(map[string]*request)}
	p.router.Host, p.router.Send = l.cfg.Domain, sendPublish
	p.ctx, p.remove = context.WithCancelCause(l.ctx)
	l.peers[domain] = p
	return p
}

// run opens the stream of o, and serves it until it ends.
func (l *Link) run(o *outgoing) {
	p := o.peer
	s, err := l.open(p)
	err = cmp.Or(context.Cause(p.ctx), err)
	l.mu.Lock()
	if o.stream, o.err = s, err; err == nil {
		p.backoff, p.retryAt = 0, time.Time{}
	} else {
		p.backoff = min(max(2*p.backoff, minBackoff), maxBackoff)
		p.retryAt = time.Now().Add(p.backoff)
	}
	l.mu.Unlock()
	close(o.ready)
	if err != nil {
		return
	}
	l.running.Go(o.write)
	for err == nil { // the other server sends nothing here but errors
		_, err = s.read()
		s.charge(0)
	}
	s.end(err)
	l.log.Debug("pushlink: an outgoing stream has ended", "domain", p.domain, "cause", err)
}

// write writes the queued stanzas until the stream ends.
func (o *outgoing) write() {
	w := bufio.NewWriterSize(o.stream, 16<<10) // the size of a TLS record
	for {
		select {
		case stanza := <-o.queue:
			_, _ = w.Write(stanza) // an error ends the stream
			if len(o.queue) == 0 {
				_ = w.Flush()
			}
		case <-o.stream.ctx.Done():
			return
		}
	}
}
