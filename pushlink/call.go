package pushlink

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/xmpp-push/push"
)

// This file sends a stanza for a caller that waits for the reply.

// These constants limit a stanza that the Link writes. If a stanza exceeds the
// other server's limits, that server ends the stream, which all accounts share.
const (
	// maxStanza limits the bytes. Prosody and ejabberd accept 512 KiB, but the
	// stanzas of other accounts wait while Prosody reads them.
	maxStanza = 32 << 10
	// maxElements limits the elements. Tigase accepts 1,000
	// (ConnectionManager.java).
	maxElements = 900
	// maxTag limits the bytes of a tag. Tigase accepts 10 KiB in the value of
	// an attribute (SimpleParser.java in tigase-xmltools).
	maxTag = 8 << 10
)

var errTooLarge = errors.New("it is too large")

// checkStanza returns an error if XML that the Link has formatted exceeds a
// limit. In such XML, angle brackets occur only around tags.
func checkStanza(stanza []byte) error {
	if len(stanza) > maxStanza {
		return fmt.Errorf("%w: it has more than %d bytes", errTooLarge, maxStanza)
	}
	elements := bytes.Count(stanza, []byte("<")) - bytes.Count(stanza, []byte("</"))
	if elements > maxElements {
		return fmt.Errorf("%w: it has more than %d elements", errTooLarge, maxElements)
	}
	for tagAndText := range bytes.SplitSeq(stanza, []byte("<")) {
		if bytes.IndexByte(tagAndText, '>') > maxTag {
			return fmt.Errorf("%w: it has a tag of more than %d bytes", errTooLarge, maxTag)
		}
	}
	return nil
}

// A call is a publish or a request in progress. One goroutine uses it.
type call struct {
	user
	link *Link
	out  *outgoing

	last   *parcel   // the latest stanza that was written, or nil
	sentAt time.Time // when the first stanza was written
	// onSent, if not nil, is called when the first stanza has been written.
	onSent func()
}

// exchange opens the stream to a service, and calls f, which sends a stanza and
// awaits the reply. If there is no reply, the error says why.
func (l *Link) exchange(
	ctx context.Context, u user, service string, f func(context.Context, *call) error,
) error {
	err := l.makeCall(ctx, u, domainOf(service), f)
	if push.ReplyOf(err).Missing {
		return fmt.Errorf("pushlink: %.100s: %w", service, err)
	}
	return err
}

func (l *Link) makeCall(
	ctx context.Context, u user, domain string, f func(context.Context, *call) error,
) error {
	limited := &u
	if u.purpose == forPing {
		limited = nil
	}
	o, err := l.streamTo(ctx, domain, limited)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(o.ctx, func() { cancel(context.Cause(o.ctx)) })
	defer stop()

	c := &call{user: u, link: l, out: o}
	if u.purpose == forPublish && l.isWayBackClosed(o.peer) {
		// A publish that waits occupies a slot of the Engine, and so delays
		// other devices. So it waits just long enough to notice that the way
		// back has opened.
		c.onSent = func() {
			time.AfterFunc(minSilence, func() {
				if l.isWayBackClosed(o.peer) {
					cancel(errSilent)
				}
			})
		}
	}
	err = f(ctx, c)
	switch {
	case !push.ReplyOf(err).Missing:
		c.confirm()
		return err
	case c.last == nil || ctx.Err() == nil:
		return err
	case ctx.Err() == context.DeadlineExceeded:
		return fmt.Errorf("%w: %w", l.whyNoReply(c), ctx.Err())
	case errors.Is(context.Cause(ctx), errSilent):
		return l.whyNoReply(c)
	}
	return context.Cause(ctx)
}

// send waits for the account's turn, and writes a stanza. It does not keep the
// slice. An error means that the stanza was not sent, and wraps
// push.ErrUnsendable or push.ErrNotReached.
func (c *call) send(ctx context.Context, stanza []byte) error {
	if err := checkStanza(stanza); err != nil {
		return fmt.Errorf("%w: %w", push.ErrUnsendable, err)
	}
	c.link.mu.Lock()
	p := c.out.enqueue(c.account, stanza)
	c.link.mu.Unlock()
	if p == nil {
		return errWaiting
	}
	var err error
	select {
	case <-p.taken:
	case <-ctx.Done():
		err = c.withdraw(p, context.Cause(ctx))
	case <-c.out.stream.ctx.Done():
		err = c.withdraw(p, context.Cause(c.out.stream.ctx))
	}
	if err != nil {
		return err
	}
	if c.last == nil {
		c.sentAt = time.Now()
		if c.onSent != nil {
			c.onSent()
		}
	}
	c.last = p
	return nil
}

// withdraw takes a parcel out of the queue, and returns why it was not sent. It
// returns nil if the parcel has just been sent.
func (c *call) withdraw(p *parcel, cause error) error {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	defer c.out.wakeWriter() // the account's next stanza may be smaller
	wasHeldBack := p.lane.unreadBytes+p.lane.waitingBytes > share
	switch {
	case !c.out.queue.withdraw(p):
		return nil
	case wasHeldBack && c.out.stream.ctx.Err() == nil:
		return errWaiting
	}
	return notReached(fmt.Errorf("the %s was still waiting for the stream: %w", c.purpose, cause))
}

// confirm records that the other server has read the call's stanzas.
func (c *call) confirm() {
	if c.last == nil {
		return
	}
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	c.out.queue.confirm(c.last, time.Now())
	c.out.wakeWriter()
}

// ping sends a ping (XEP-0199), and returns the reply.
func (c *call) ping(ctx context.Context, to string) ([]byte, error) {
	return c.ask(ctx, "get", c.link.cfg.Domain, to, format(`<ping xmlns="%s"/>`, nsPing))
}

// ask sends an IQ with an ID that cannot be guessed, and returns the reply.
func (c *call) ask(ctx context.Context, typ, from, to string, payload []byte) ([]byte, error) {
	id := rand.Text()
	r := c.link.await(c.out.peer, id, to)
	defer c.link.forget(c.out.peer, id)
	if err := c.send(ctx, formatIQ(typ, from, to, id, payload)); err != nil {
		return nil, err
	}
	select {
	case reply := <-r.reply:
		c.confirm()
		return reply, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
