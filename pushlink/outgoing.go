package pushlink

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file runs the streams that the Link opens, one for each domain. It
// authenticates this server on them, and limits their number.

const (
	// batchSize is the size of a TLS record. The Link collects stanzas up to
	// about this size for one write.
	batchSize = 16 << 10

	// Replies come over another connection, so they can arrive after the stream
	// has ended. lateReply is how long calls then wait. slowReply replaces it
	// if the Link has ended the stream because the service is slow.
	lateReply = 2 * time.Second
	slowReply = time.Minute
)

// An outgoing is an attempt to open a stream, and then that stream.
type outgoing struct {
	peer  *peer
	ready chan struct{} // closed when stream or err is set
	wake  chan struct{} // tells the method write that queue has changed

	// ctx is done when no more replies to the stream's stanzas are expected.
	ctx   context.Context
	abort context.CancelCauseFunc

	// Link.mu guards the fields below. stream and err do not change once ready
	// is closed.

	stream *stream
	err    error
	queue  queue

	// replies counts the peer's replies since the attempt began.
	replies int
	// isQuiet is set if a stanza has been written since the latest reply.
	isQuiet bool
	// probeTimer fires when isQuiet has been set for probeAfter.
	probeTimer *time.Timer
}

func newOutgoing(p *peer) *outgoing {
	o := &outgoing{
		peer:       p,
		ready:      make(chan struct{}),
		wake:       make(chan struct{}, 1),
		probeTimer: time.NewTimer(probeAfter),
	}
	o.probeTimer.Stop()
	o.ctx, o.abort = context.WithCancelCause(p.ctx)
	return o
}

// run opens the stream of o, and serves it until it ends.
func (l *Link) run(o *outgoing) {
	p := o.peer
	s, err := l.open(p)
	l.mu.Lock()
	o.stream = s
	o.err = err
	p.recordAttempt(err)
	l.mu.Unlock()
	close(o.ready)
	if err != nil {
		o.abort(err)
		return
	}

	l.running.Go(func() { l.write(o) })
	l.running.Go(func() { l.watch(o) })
	s.close(l.readErrors(o))
	cause := context.Cause(s.ctx)
	l.log.Debug("pushlink: an outgoing stream has ended", "domain", p.domain, "cause", cause)

	wait := lateReply
	if cause == errSilent && !l.isWayBackClosed(p) {
		wait = slowReply
	}
	sleep(p.ctx, wait)
	o.abort(fmt.Errorf("the stream ended before the reply: %w", cause))
}

// readErrors reads the stream until it ends, and returns the cause.
//
// Stanzas should flow only towards the other server (RFC 6120 §4.5). But if
// ejabberd cannot parse a stanza, it writes the error to the stream on which
// the stanza came. Such an error does not show that the way back works.
func (l *Link) readErrors(o *outgoing) error {
	for {
		e, err := o.stream.read()
		if err != nil {
			return err
		}
		if e.typ == "error" {
			l.deliverError(o.peer, e.data)
		}
		o.stream.charge(0)
	}
}

// enqueue adds a stanza of an account to the queue. It returns nil if too many
// of the account's stanzas are waiting. Link.mu must be held.
func (o *outgoing) enqueue(account string, stanza []byte) *parcel {
	defer o.wakeWriter()
	return o.queue.add(account, stanza)
}

func (o *outgoing) wakeWriter() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// write writes the queued stanzas until the stream ends.
func (l *Link) write(o *outgoing) {
	var batch []byte
	for o.stream.ctx.Err() == nil {
		l.mu.Lock()
		batch = o.queue.takeInto(batch[:0], batchSize, time.Now())
		if len(batch) > 0 {
			o.expectReply()
		}
		retryAt, isWaiting := o.queue.nextChance()
		l.mu.Unlock()

		if len(batch) > 0 {
			_, _ = o.stream.Write(batch) // an error ends the stream
			continue
		}
		var retry <-chan time.Time
		if isWaiting {
			retry = time.After(time.Until(retryAt))
		}
		select {
		case <-o.wake:
		case <-retry:
		case <-o.stream.ctx.Done():
		}
	}
}

// expectReply records that a stanza is being written. Link.mu must be held.
func (o *outgoing) expectReply() {
	if !o.isQuiet {
		o.isQuiet = true
		o.probeTimer.Reset(probeAfter)
	}
}

// recordReply records that the peer has replied. Link.mu must be held.
func (o *outgoing) recordReply() {
	o.replies++
	o.isQuiet = false
	o.probeTimer.Stop()
}

// loginTimeout limits the time to authenticate. Together with portTimeout, it
// is shorter than the default of Policy.ReplyTimeout, so that a publish can
// return the error.
const loginTimeout = 20 * time.Second

var errNoExternal = errors.New("it does not offer EXTERNAL")

// login authenticates this server with SASL EXTERNAL (XEP-0178 §3), or else
// with dialback (XEP-0220 §2.1).
func (l *Link) login(s *stream, domain string) error {
	stop := s.endAfter(loginTimeout)
	defer stop()
	g, err := l.restart(s, domain)
	if isUnknownHost(err) {
		return refusedStream(err)
	}
	if err != nil {
		return l.refusedLogin(err)
	}

	refusal := errNoExternal
	if strings.Contains(g.features.text, "EXTERNAL") {
		answer, err := l.tryExternal(s, domain)
		if err != nil {
			return l.refusedLogin(err)
		}
		if answer.is(nsSASL, "success") {
			return nil
		}
		// ejabberd before 25.07 offers EXTERNAL, and then refuses a certificate
		// without clientAuth (ejabberd#4392). The stream stays open.
		refusal = answer.asError()
	}

	// MongooseIM offers dialback only in its header (XEP-0220 §2.4.1).
	isOffered := g.features.has("dialback")
	if !isOffered && !g.header.declaresDialback {
		return l.refusedExternal(refusal)
	}
	key := l.dialbackKey(domain, g.header.id)
	s.send(`<db:result from="%s" to="%s">%s</db:result>`, l.cfg.Domain, domain, key)
	answer, err := s.read()
	triedExternal := refusal != errNoExternal
	switch {
	case answer.is(nsDialback, "result") && answer.typ == "valid":
		return nil
	case triedExternal && err == io.EOF:
		// Some servers end the stream with their refusal of EXTERNAL.
		return l.refusedLogin(refusal)
	case triedExternal && !isOffered:
		// ejabberd's header declares dialback even if it is turned off.
		return l.refusedExternal(refusal)
	case err == io.EOF:
		return l.refusedDialback(errors.New("it has closed the stream"))
	case err != nil:
		return l.refusedDialback(err)
	case answer.typ == "invalid":
		return l.refusedDialback(errors.New("the key was not confirmed"))
	}
	return l.refusedDialback(answer.asError())
}

// tryExternal tries SASL EXTERNAL, and returns the other server's answer.
func (l *Link) tryExternal(s *stream, domain string) (element, error) {
	name := base64.StdEncoding.EncodeToString([]byte(l.cfg.Domain))
	s.send(`<auth xmlns="%s" mechanism="EXTERNAL">%s</auth>`, nsSASL, name)
	answer, err := s.read()
	if answer.is(nsSASL, "success") {
		_, err = l.restart(s, domain)
	}
	return answer, err
}

// refusedLogin returns the error for a login that the other server has refused.
func (l *Link) refusedLogin(cause error) error {
	return l.refusedOurs(fmt.Errorf("login: refused; ask the other server's operator: %w", cause))
}

// refusedExternal is like refusedLogin for a server without dialback.
func (l *Link) refusedExternal(cause error) error {
	own, err := l.checkCertificate()
	if err != nil || allowsClientAuth(own) {
		return l.refusedLogin(cause)
	}
	return fmt.Errorf("login: this server's certificate lacks clientAuth and was refused; "+
		"the other server needs dialback or an update: %w", cause)
}

// refusedDialback returns the error for a key that the other server has not
// accepted. To verify a key, that server has to connect back.
func (l *Link) refusedDialback(cause error) error {
	advice := l.checkPort(l.ctx).advice()
	return l.refusedOurs(fmt.Errorf("dialback: %w: %w", advice, cause))
}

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
	awaited map[string]*request // by the ID of the stanza
	used    time.Time           // when a stanza was last sent
	account string              // the only account that has used the peer, or ""
	wayBack wayBack

	failure error // the latest error of the current or the previous attempt
	backoff time.Duration
	retryAt time.Time // after a failure, no attempt starts before this time
}

// streamTo returns the stream to a domain, and opens it if necessary. A new
// domain counts against u. For the operator, neither that limit nor the backoff
// applies.
//
// The error wraps push.ErrUnsendable or push.ErrNotReached.
func (l *Link) streamTo(ctx context.Context, domain string, u user) (*outgoing, error) {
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
	return fmt.Errorf("still connecting: %w", cmp.Or(p.failure, errSlow))
}

// attempt returns the current attempt to open a stream, or starts one. The
// attempt does not depend on the caller, so a later publish can use its result.
func (l *Link) attempt(domain string, u user) (*outgoing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return nil, notReached(errClosed)
	}
	p := l.peers[domain]
	if p == nil {
		if u != operator && !spend(&l.usageOf(u).domains, 1, maxNewDomains) {
			return nil, errDomains
		}
		p = l.addPeer(domain, u.account)
	}
	if p.account != u.account {
		p.account = ""
	}
	p.used = time.Now()
	if p.needsAttempt(u == operator) {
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

// shortenBackoff cuts the backoff of a domain to minBackoff, because a phone
// call cannot wait longer. It returns the time that is left.
func (l *Link) shortenBackoff(domain string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[domain]
	if p == nil || p.backoff == 0 {
		return 0
	}
	p.retryAt = p.retryAt.Add(minBackoff - p.backoff)
	p.backoff = minBackoff
	return time.Until(p.retryAt)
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
