package pushlink

import (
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
	account string              // the only account that has used the peer, or ""
	wayBack wayBack

	failure error // the latest error of the current or the previous attempt
	backoff time.Duration
	retryAt time.Time // after a failure, no attempt starts before this time
}

// streamTo returns the stream to a domain, and opens it if necessary. A new
// domain counts against u. For the operator's calls, u is nil, and neither that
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
// attempt. It names the latest known failure, which probably still applies.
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
	account := ""
	if u != nil {
		account = u.account
	}
	p := l.peers[domain]
	if p == nil {
		if u != nil && !spend(&l.usageOf(*u).domains, 1, maxNewDomains) {
			return nil, errDomains
		}
		p = l.addPeer(domain, account)
	}
	if p.account != account {
		p.account = ""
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

// addPeer adds a peer for an account. If there are too many, it removes another
// one. l.mu must be held.
func (l *Link) addPeer(domain, account string) *peer {
	if len(l.peers) == maxPeers {
		old := l.peerToReplace(account)
		old.remove(errTooManyPeers)
		delete(l.peers, old.domain)
	}
	p := &peer{
		domain:  domain,
		account: account,
		router:  push.Router{Host: l.cfg.Domain, Send: sendPublish},
		awaited: make(map[string]*request),
	}
	p.ctx, p.remove = context.WithCancelCause(l.ctx)
	l.peers[domain] = p
	return p
}

// fewPeers is the number of peers that an ordinary account can have.
const fewPeers = 4

// peerToReplace returns the peer that has to make room for a new one of the
// account. Usually that is the peer that was used longest ago. But if accounts
// have more than fewPeers, it is a peer of the account that would have the
// most. So an account with many domains displaces only its own. l.mu must be
// held.
func (l *Link) peerToReplace(account string) *peer {
	count := map[string]int{account: 1}
	for _, p := range l.peers {
		count[p.account]++
	}
	count[""] = 1 // each peer of several accounts counts by itself
	weight := func(p *peer) int { return max(count[p.account], fewPeers) }
	return slices.MinFunc(slices.Collect(maps.Values(l.peers)), func(a, b *peer) int {
		return cmp.Or(weight(b)-weight(a), a.used.Compare(b.used))
	})
}
