package mellium

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/xml"
	"errors"
	"fmt"
	"time"

	"mellium.im/xmpp"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/uuid"
)

// errNoReply is returned if there is no reply in time.
var errNoReply = errors.New("mellium: no reply from the push service")

// errWrongSender is returned for a reply with the right ID from a wrong
// address.
var errWrongSender = errors.New("somebody else answered")

// Publisher is a push.Publisher that uses one session of mellium.im/xmpp. The
// session belongs to a component (XEP-0114), or is a stream to another server.
// A Publisher is safe for simultaneous use.
//
// The session's method Serve must be running, because it reads the replies. Do
// not call Publish from a handler of this session, because that would block
// Serve.
//
// After the session ends, publishes fail as if there was no answer. A host that
// reconnects can use a push.PublisherFunc that calls the Publisher of the
// current session.
//
// Publish returns when ctx is done. If there was no reply, a goroutine started
// by Publish can outlive the call by a tenth of a second, or longer if the
// connection does not accept the stanza.
type Publisher struct {
	// Session sends publishes and receives replies. Required.
	Session *xmpp.Session
	// Host is the domain in the attribute "from" of publishes. If empty, the
	// session's own address without its resource is used.
	Host string
	// Settle is how long Publish waits for an error in Push 2.0, as in
	// push.Router. If zero, the default of 2 seconds is used.
	Settle time.Duration
}

// Publish implements push.Publisher.
func (p Publisher) Publish(ctx context.Context, n *push.Notification) error {
	if n.IsWebPush() {
		return push.ErrWebPush
	}
	if p.Session == nil {
		return errors.New("mellium: Publisher.Session is nil; set it to a session that is served")
	}
	sessionJID := p.Session.LocalAddr().Bare()
	from := sessionJID
	if p.Host != "" {
		var err error
		if from, err = jid.Parse(p.Host); err != nil {
			return fmt.Errorf("mellium: Publisher.Host: %w", err)
		}
	}
	to, err := jid.Parse(n.Service)
	if err != nil {
		return fmt.Errorf("mellium: the service is not a JID: %w", err)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", errNoReply, ctx.Err())
	}
	if !n.IsPush2() {
		return p.publish(ctx, n, from, to, sessionJID)
	}
	parts := n.Split()
	errs := make(chan error, len(parts))
	for i := range parts {
		go func() { errs <- p.publish(ctx, &parts[i], from, to, sessionJID) }()
	}
	var first error
	for range parts {
		if err := <-errs; first == nil {
			first = err
		}
	}
	return first
}

// publish sends one stanza and waits for the reply. In Push 2.0, a push service
// replies to report an error, but not to report success. So if no error arrives
// within the time Settle, publish returns nil.
func (p Publisher) publish(ctx context.Context, n *push.Notification, from, to, sessionJID jid.JID) error {
	// mellium accepts any stanza with the same ID as the reply. So the ID must
	// not be guessable, and readReply checks the sender.
	id := rand.Text()
	if n.IsPush2() {
		id = uuid.New()
	}
	send, tokens := p.Session.SendIQ, push.PublishIQ{
		IQ: stanza.IQ{ID: id, From: from, To: to}, Notification: n,
	}.TokenReader()
	if n.IsPush2() {
		send, tokens = p.Session.SendMessage, push.PublishMessage{
			Message: stanza.Message{ID: id, From: from, To: to}, Notification: n,
		}.TokenReader()
	}
	// When the context of SendIQ is done, mellium stops writing, even in the
	// middle of this or another stanza, which breaks the stream. So SendIQ gets
	// its own context, which is cancelled after the stanza has been written and
	// publish no longer waits for a reply.
	sending, stop := context.WithCancel(context.WithoutCancel(ctx))
	out := stanzaTokens{TokenReader: tokens, allRead: make(chan struct{}), stop: stop}
	type answer struct {
		reply *push.ReplyError
		err   error
	}
	c := make(chan answer, 1)
	over := make(chan struct{})
	go func() { // ctx does not interrupt reading a reply
		defer close(over)
		r, err := send(sending, &out)
		if err != nil {
			c <- answer{nil, fmt.Errorf("mellium: publish not sent: %w", err)}
			return
		}
		defer r.Close()
		reply, err := readReply(r, to, sessionJID)
		if err != nil {
			err = fmt.Errorf("%w: %w", errNoReply, err)
		}
		c <- answer{reply, err}
	}()
	var sent <-chan struct{}
	var settled <-chan time.Time
	if n.IsPush2() {
		sent = out.allRead
	}
	for waiting := true; waiting; {
		select {
		case a := <-c:
			if a.err != nil {
				return a.err
			}
			if a.reply != nil {
				return a.reply
			}
			return nil // a nil *ReplyError in an error would not be nil
		case <-sent:
			sent, settled = nil, time.After(cmp.Or(p.Settle, 2*time.Second))
		case <-settled:
			waiting = false
		case <-ctx.Done():
			waiting = false
		}
	}
	go func() {
		defer out.stop()
		select {
		case <-out.allRead:
			p.Session.TokenWriter().Close()    // wait until the stanza is written
			time.Sleep(100 * time.Millisecond) // and until mellium no longer watches the context
		case <-over:
		}
	}()
	if n.IsPush2() {
		select {
		case <-out.allRead: // sent, without an error so far
			return nil
		default:
		}
	}
	return fmt.Errorf("%w: %w", errNoReply, ctx.Err())
}

// stanzaTokens reads the tokens of a stanza.
type stanzaTokens struct {
	xml.TokenReader
	depth   int
	allRead chan struct{} // closed after the last token
	stop    func()        // makes mellium stop waiting for the reply
}

func (o *stanzaTokens) Token() (xml.Token, error) {
	t, err := o.TokenReader.Token()
	switch t.(type) {
	case xml.StartElement:
		o.depth++
	case xml.EndElement:
		if o.depth--; o.depth == 0 {
			close(o.allRead)
		}
	}
	return t, err
}

// readReply reads the reply to an IQ, and checks that service has sent it. If
// the sender is sessionJID, mellium has removed the attribute "from".
func readReply(r xml.TokenReader, service, sessionJID jid.JID) (*push.ReplyError, error) {
	sender, re, err := push.ReadReply(r)
	if err != nil {
		return nil, err
	}
	from := sessionJID
	if sender != "" {
		if from, err = jid.Parse(sender); err != nil {
			return nil, errWrongSender
		}
	}
	if !from.Equal(service) {
		return nil, errWrongSender
	}
	return re, nil
}
