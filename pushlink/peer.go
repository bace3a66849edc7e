package pushlink

import (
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

	// After a failed attempt to open a stream, the Link waits before the next
	// attempt. The time doubles from minBackoff to maxBackoff.
	minBackoff = time.Second
	maxBackoff = 16 * time.Second
)

var (
	errSlow         = errors.New("DNS or the other server is slow; check the way to the service")
	errTooManyPeers = errors.New("there are streams to too many domains; list the allowed services")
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
	wayBack wayBack

	failure error // of the latest attempt that has ended, or nil
	backoff time.Duration
	retryAt time.Time // after a failure, no attempt starts before this time
}

// streamTo returns the stream to a domain, and opens it if necessary. A new
// domain counts against u. If u is nil, the operator asks, and neither that
// limit nor the backoff applies.
//
// The error wraps push.ErrUnsendable or push.ErrNotReached.
func (l *Link) streamTo(ctx context.Context, domain string, u *user) (*outgoing, error) {
	if err := l.checkDomain(domain); err != nil {
		return nil, notReached(err)
	}
	o, err := l.attempt(domain, u)
	if err != nil {
		return nil, err
	}
	select {
	case <-o.ready:
	case <-ctx.Done():
		return nil, notReached(l.stillConnecting(o.peer))
	}
	if o.err != nil {
		return nil, notReached(o.err)
	}
	return o, nil
}

func notReached(cause error) error {
	return fmt.Errorf("%w: %w", push.ErrNotReached, cause)
}

// stillConnecting returns the error for a caller that cannot wait for the
// attempt. The attempt will probably fail as the one before it did.
func (l *Link) stillConnecting(p *peer) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	cause := p.failure
	if cause == nil {
		cause = errSlow
	}
	return fmt.Errorf("still connecting: %w", cause)
}

// attempt returns the current attempt to open a stream, or starts one. The
// attempt does not depend on the caller, so a later publish can use its result.
func (l *Link) attempt(domain string, u *user) (*outgoing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return nil, notReached(errClosed)
	}
	p := l.peers[domain]
	if p == nil {
		if u != nil && !spend(&l.usageOf(*u).domains, 1, maxNewDomains) {
			return nil, errDomains
		}
		p = l.addPeer(domain)
	}
	p.used = time.Now()
	if p.needsAttempt(u == nil) {
		o := newOutgoing(p)
		p.out = o
		l.running.Go(func() { l.run(o) })
	}
	return p.out, nil
}

// needsAttempt reports whether a new attempt has to start. Link.mu must be
// held.
func (p *peer) needsAttempt(skipBackoff bool) bool {
	switch o := p.out; {
	case o == nil:
		return true
	case o.err != nil:
		return skipBackoff || !time.Now().Before(p.retryAt)
	case o.stream != nil:
		return o.stream.ctx.Err() != nil
	}
	return false // the attempt is still running
}

// recordAttempt records the result of an attempt. Link.mu must be held.
func (p *peer) recordAttempt(err error) {
	p.failure = err
	if err == nil {
		p.backoff = 0
		return
	}
	p.backoff = min(max(2*p.backoff, minBackoff), maxBackoff)
	p.retryAt = time.Now().Add(p.backoff)
}

// addPeer adds a peer. If there are too many, it removes the one that was used
// longest ago. l.mu must be held.
func (l *Link) addPeer(domain string) *peer {
	if len(l.peers) == maxPeers {
		byUse := func(a, b *peer) int { return a.used.Compare(b.used) }
		old := slices.MinFunc(slices.Collect(maps.Values(l.peers)), byUse)
		old.remove(errTooManyPeers)
		delete(l.peers, old.domain)
	}
	p := &peer{
		domain:  domain,
		router:  push.Router{Host: l.cfg.Domain, Send: sendPublish},
		awaited: make(map[string]*request),
	}
	p.ctx, p.remove = context.WithCancelCause(l.ctx)
	l.peers[domain] = p
	return p
}
