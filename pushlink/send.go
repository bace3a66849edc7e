package pushlink

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/xml"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file sends publishes and requests, and matches their replies.

const (
	// requestTimeout limits Check and Forward.
	requestTimeout = 30 * time.Second
	// minSilence is the least time without any reply after which a timeout ends
	// the stream.
	minSilence = time.Second
	// maxStanza limits the size of a publish. Prosody and ejabberd end the
	// stream, which all accounts share, at 512 KiB.
	maxStanza = 256 << 10
)

// A request is an IQ that awaits its reply, but is not a publish.
type request struct {
	to    string
	reply chan []byte // has room for the reply
}

// Publish implements push.Publisher. All publishes to a domain share one
// stream, and do not wait for each other.
//
// Only an error reply of the push service is returned as a *push.ReplyError.
// All other errors count as a missing reply, so they never disable a
// registration. Their text names the step that failed, and the remedy.
//
// Push services do not confirm a publish of Push 2.0. So Publish sends a ping
// after it. Any reply to the ping shows that the publish has arrived. Publish
// then waits 2 seconds for an error, as push.Router does.
func (l *Link) Publish(ctx context.Context, n *push.Notification) error {
	if n == nil {
		return errors.New("pushlink: the notification is nil")
	} else if n.IsWebPush() {
		return push.ErrWebPush
	}
	publish := func(ctx context.Context, o *outgoing) error {
		send := func(stanza []byte) error {
			err := o.send(ctx, slices.Clone(stanza))
			if err == nil && n.IsPush2() {
				_, err = l.ping(ctx, o, n.Service)
			}
			return err
		}
		return o.peer.router.Publish(context.WithValue(ctx, sendKey{}, send), n)
	}
	return l.exchange(ctx, n.Service, &usageKey{n.Account, "publish domains"}, "publish", publish)
}

// Check tests the way to a push service and back, without a phone. It sends a
// ping to the service's JID, and returns nil if the service replies. Otherwise
// the error names the step that failed, and the remedy. [Link.Serve] must be
// running. Check takes at most 30 seconds.
//
// Check is for operators. The limits of accounts do not apply to it, and it
// tries at once even if an attempt has just failed.
func (l *Link) Check(ctx context.Context, service string) error {
	ctx, cancel := context.WithTimeout(cmp.Or(ctx, context.Background()), requestTimeout)
	defer cancel()
	return l.exchange(ctx, service, nil, "ping", func(ctx context.Context, o *outgoing) error {
		reply, err := l.ping(ctx, o, addr.Spelled(service))
		// A service need not support pings. But its server answers with one of
		// these errors while the service is not connected.
		_, e, _ := push.ReadReply(xml.NewDecoder(bytes.NewReader(reply)))
		if r := push.ReplyOf(e); r.Type == "wait" || !r.Answered() {
			return fmt.Errorf("the way works, but the service is down; tell its operator: %v", e)
		}
		return err
	})
}

// exchange calls f with the stream to a service. f sends a stanza and awaits
// the reply. what names the stanza in errors. For user, see streamTo.
func (l *Link) exchange(
	ctx context.Context, service string, user *usageKey, what string,
	f func(context.Context, *outgoing) error,
) error {
	ctx = cmp.Or(ctx, context.Background())
	o, err := l.streamTo(ctx, domainOf(service), user)
	if err == nil {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		defer context.AfterFunc(o.stream.ctx, func() {
			cancel(fmt.Errorf("the stream ended before the reply: %w", context.Cause(o.stream.ctx)))
		})()
		start := time.Now()
		switch err = f(ctx, o); {
		case !push.ReplyOf(err).Missing:
			return err
		case ctx.Err() == context.DeadlineExceeded:
			err = fmt.Errorf("%w: %w", l.timedOut(o, what, start), ctx.Err())
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		return fmt.Errorf("pushlink: %.100s: %w", service, err)
	}
	return nil
}

// timedOut returns the likely reason why a stanza got no reply. It ends the
// stream if nothing has got a reply since the stanza was sent.
func (l *Link) timedOut(o *outgoing, what string, sent time.Time) error {
	l.mu.Lock()
	heard, refused := o.heard, o.refused
	connected := !heard.IsZero() || slices.ContainsFunc(l.incoming, func(in *incoming) bool {
		return slices.Contains(in.domains, o.peer.domain)
	})
	l.mu.Unlock()
	if !heard.After(sent) && time.Since(sent) >= minSilence {
		o.stream.end(errors.New("the other server has stopped answering"))
	}
	switch {
	case connected:
		return fmt.Errorf("the service does not answer the %s; tell its operator", what)
	case refused != nil:
		refused = l.refusedOurs(refused)
		return fmt.Errorf("the %s was sent, but the connection back failed: %w", what, refused)
	}
	// Prosody also stays away while its component does not answer.
	return fmt.Errorf("the %s was sent, but %s, or has no answer; %s", what, noWayBack, openPort)
}

// sendKey is the key of a context value: the function that sends one publish
// over the stream that Publish has chosen.
type sendKey struct{}

// sendPublish implements Router.Send.
func sendPublish(ctx context.Context, _ string, stanza []byte) error {
	return ctx.Value(sendKey{}).(func([]byte) error)(stanza)
}

// send queues a stanza, which must not change afterwards.
func (o *outgoing) send(ctx context.Context, stanza []byte) error {
	if len(stanza) > maxStanza {
		return fmt.Errorf("the stanza has more than %d bytes", maxStanza)
	}
	select {
	case o.queue <- stanza:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// ping sends a ping (XEP-0199), and returns the reply.
func (l *Link) ping(ctx context.Context, o *outgoing, to string) ([]byte, error) {
	return l.ask(ctx, o, "get", l.cfg.Domain, to, []byte(`<ping xmlns="`+nsPing+`"/>`))
}

// ask sends an IQ with an ID that cannot be guessed, and returns the reply.
func (l *Link) ask(
	ctx context.Context, o *outgoing, typ, from, to string, payload []byte,
) ([]byte, error) {
	id, r := rand.Text(), &request{to: to, reply: make(chan []byte, 1)}
	l.mu.Lock()
	o.peer.awaited[id] = r
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(o.peer.awaited, id)
	}()
	if err := o.send(ctx, formatIQ(typ, from, to, id, payload)); err != nil {
		return nil, err
	}
	select {
	case reply := <-r.reply:
		return reply, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func formatIQ(typ, from, to, id string, payload []byte) []byte {
	iq := format(`<iq type="%s" from="%s" to="%s" id="%s">`, typ, from, to, id)
	return append(append(iq, payload...), "</iq>"...)
}

// formatError returns an IQ of type error.
func formatError(from, to, id, typ, condition string) []byte {
	const layout = `<error type="%s"><%s xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`
	return formatIQ("error", from, to, id, format(layout, typ, condition))
}

// Receive accepts a reply that another node of a cluster has passed to its
// Config.Broadcast. It ignores replies that this node does not await, so a
// node may receive its own broadcasts. Receive does not block, and does not
// keep the slice. It trusts the reply's sender, so pass it nothing else.
func (l *Link) Receive(reply []byte) { l.deliver(reply) }

// deliver passes a reply to the call that awaits it, and reports whether there
// is one. The reply's sender must be authenticated.
func (l *Link) deliver(reply []byte) bool {
	x := stanzaxml.Parse(reply)
	x.Open()
	from, id, isIQ := x.SharedAttr("from"), x.SharedAttr("id"), x.Local == "iq"
	domain, err := domainOf(from), x.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[domain]
	if p == nil || err != nil {
		return false
	}
	if r := p.awaited[id]; r != nil && isIQ && addr.Same(from, r.to) {
		delete(p.awaited, id)
		r.reply <- slices.Clone(reply)
	} else if ok, _ := p.router.HandleReply(reply); !ok {
		return false
	}
	p.out.heard = time.Now()
	return true
}
