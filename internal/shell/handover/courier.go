package handover

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
	"github.com/xmpp-push/push/internal/shell/line"
	"github.com/xmpp-push/push/internal/shell/relay"
)

// This file carries replies through the database. A push service replies to the
// server's domain, and so to any of its processes, which have no connection to
// each other. Package relay says for which process a reply is.
//
// Limit: A reply is lost if its process ends before it has posted it, or if the
// database fails or a stranger's stanzas crowd it out. Its phone can then ring
// twice.

// Mailbox has the methods of push.Mailbox, whose comments are their contract.
type Mailbox interface {
	PostReplies(ctx context.Context, process string, replies []byte) error
	TakeReplies(ctx context.Context, process string) ([][]byte, error)
}

// Anybody can send a stanza that looks like a reply. These constants limit what
// such stanzas make a Courier write. They allow about 4,000 replies a second.
const (
	postPause = 50 * time.Millisecond // before each call of PostReplies
	maxPost   = 32 << 10              // the bytes of such a call
	maxOutbox = 1 << 20               // the bytes that wait for it
)

// These are the pauses before a call of TakeReplies. There is no call unless a
// publish waits for its reply.
const (
	collectPause     = 250 * time.Millisecond
	busyCollectPause = 50 * time.Millisecond // if the last call has found replies
)

// A Courier is the relay.Carrier for a Mailbox. The Handovers of several domains
// can share it, so that each reply is posted once. It is safe for simultaneous
// use.
type Courier struct {
	mailbox  Mailbox
	exchange *relay.Exchange
	calls    *hostcall.Func
	posted   line.Signal // set while no reply waits or is being posted

	mu    sync.Mutex // guards the fields below
	users int        // the Handovers that are open
	warn  func(error)

	outbox     []letter // oldest first
	outboxSize int      // in bytes

	isCollecting bool // a call of collect is planned or running
	collectUntil time.Time
}

// A letter is an encoded reply for the process with a tag.
type letter struct {
	tag  string
	data []byte
}

// NewCourier returns a Courier between m and the Exchange of this process.
func NewCourier(m Mailbox, x *relay.Exchange) *Courier {
	c := &Courier{mailbox: m, exchange: x, calls: hostcall.New("Mailbox", nil)}
	c.posted.Set(true)
	return c
}

// join adds a user, who gets the errors from now on.
func (c *Courier) join(warn func(error)) {
	c.mu.Lock()
	c.users++
	c.warn = warn
	c.mu.Unlock()
	c.exchange.AddCarrier(c)
}

// leave removes a user.
func (c *Courier) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.users--
}

// IsClosed implements relay.Carrier. A closed Courier collects nothing. But it
// still posts, because replies reach a server until its connections are closed.
func (c *Courier) IsClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.users == 0
}

// report passes an error to the latest user.
func (c *Courier) report(err error) {
	c.mu.Lock()
	warn := c.warn
	c.mu.Unlock()
	warn(err)
}

// This part posts the replies for other processes.

// Carry implements relay.Carrier.
func (c *Courier) Carry(tag string, r relay.Reply) {
	if tag == c.exchange.Tag() && !c.exchange.Awaits(r.ID) {
		return // the reply is too late
	}
	data, _ := json.Marshal(r) // its types cannot fail
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(data) > maxPost || c.outboxSize+len(data) > maxOutbox {
		return
	}
	c.outbox = append(c.outbox, letter{tag, data})
	c.outboxSize += len(data)
	if c.posted.IsSet() {
		c.posted.Set(false)
		time.AfterFunc(postPause, c.post)
	}
}

// post posts the next batch, and plans the one after it.
func (c *Courier) post() {
	tag, batch := c.takeBatch()
	call := func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.mailbox.PostReplies(ctx, tag, batch)
	}
	_, err := hostcall.Ask(context.Background(), c.calls, "post", callTimeout, call)
	if err != nil {
		c.report(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.outbox) == 0 {
		c.posted.Set(true)
		return
	}
	time.AfterFunc(postPause, c.post)
}

// takeBatch removes the oldest letter from the outbox, which must not be empty,
// and as many others for the same process as fit.
func (c *Courier) takeBatch() (tag string, batch []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	tag = c.outbox[0].tag
	var rest []letter
	for _, l := range c.outbox {
		if l.tag == tag && len(batch)+len(l.data) <= maxPost {
			batch = append(batch, l.data...)
		} else {
			rest = append(rest, l)
		}
	}
	c.outbox = rest
	c.outboxSize -= len(batch)
	return tag, batch
}

// awaitPosted waits until the outbox is empty, or until ctx ends.
func (c *Courier) awaitPosted(ctx context.Context) {
	select {
	case <-c.posted.C():
	case <-ctx.Done():
	}
}

// This part collects the replies for this process.

// collectFor looks for replies for at least the given time.
func (c *Courier) collectFor(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if until := time.Now().Add(d); until.After(c.collectUntil) {
		c.collectUntil = until
	}
	if !c.isCollecting {
		c.isCollecting = true
		time.AfterFunc(collectPause, c.collect)
	}
}

// collect delivers the posted replies, and plans its next call.
func (c *Courier) collect() {
	pause := collectPause
	if !c.IsClosed() && c.exchange.HasWaiters() && c.deliver() {
		pause = busyCollectPause
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isCollecting = c.users > 0 && time.Now().Before(c.collectUntil)
	if c.isCollecting {
		time.AfterFunc(pause, c.collect)
	}
}

// deliver passes the posted replies to the Exchange, and reports whether there
// were any.
func (c *Courier) deliver() bool {
	take := func(ctx context.Context) ([][]byte, error) {
		return c.mailbox.TakeReplies(ctx, c.exchange.Tag())
	}
	batches, err := hostcall.Ask(context.Background(), c.calls, "take", callTimeout, take)
	if err != nil {
		c.report(err)
	}
	for _, batch := range batches {
		for _, r := range decodeBatch(batch) {
			c.exchange.Receive(r)
		}
	}
	return len(batches) > 0
}

// decodeBatch returns the replies of a batch, up to the first damaged one. A
// batch is a sequence of JSON objects. Processes of all versions must agree on
// that.
func decodeBatch(batch []byte) (replies []relay.Reply) {
	for d := json.NewDecoder(bytes.NewReader(batch)); ; {
		var r relay.Reply
		if d.Decode(&r) != nil {
			return replies
		}
		replies = append(replies, r)
	}
}
