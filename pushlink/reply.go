package pushlink

import (
	"slices"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/stanzaxml"
)

// This file passes replies to the calls that await them.

// A request is an IQ that awaits its reply, but is not a publish.
type request struct {
	to    string
	reply chan []byte // has room for the reply
}

// await registers a request to the JID to.
func (l *Link) await(p *peer, id, to string) *request {
	r := &request{to: to, reply: make(chan []byte, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	p.awaited[id] = r
	return r
}

// forget undoes await.
func (l *Link) forget(p *peer, id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(p.awaited, id)
}

// A reply is a stanza of type result or error.
type reply struct {
	from, id string
	isIQ     bool
	data     []byte
}

// parseReply returns false if data is not a well-formed stanza.
func parseReply(data []byte) (reply, bool) {
	x := stanzaxml.Parse(data)
	x.Open()
	r := reply{
		from: x.SharedAttr("from"),
		id:   x.SharedAttr("id"),
		isIQ: x.Local == "iq",
		data: data,
	}
	return r, x.Close() == nil
}

// Receive accepts a reply that another node of a cluster has passed to its
// Config.Broadcast. It ignores replies that this node does not await, so a
// node may receive its own broadcasts. Receive does not block, and does not
// keep the slice. It trusts the reply's sender, so pass it nothing else.
func (l *Link) Receive(reply []byte) { l.deliver(reply) }

// deliver passes a reply to the call that awaits it, and reports whether there
// is one. The reply must have come over an authenticated stream that its sender
// has opened.
func (l *Link) deliver(data []byte) bool {
	r, ok := parseReply(data)
	if !ok {
		return false
	}
	domain := domainOf(r.from)
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[domain]
	if p == nil {
		return false
	}
	p.wayBack.recordSuccess() // even if the reply is too late
	if !p.handOver(r) {
		return false
	}
	p.out.recordReply()
	return true
}

// deliverError is like deliver for an error on the outgoing stream to p.
func (l *Link) deliverError(p *peer, data []byte) {
	if r, ok := parseReply(data); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		p.handOver(r)
	}
}

// handOver passes r to the call that awaits a reply with its sender and its ID.
// It reports whether there is one. Link.mu must be held.
func (p *peer) handOver(r reply) bool {
	request := p.awaited[r.id]
	if request == nil {
		isPublish, _ := p.router.HandleReply(r.data)
		return isPublish
	}
	if !r.isIQ || !addr.Same(r.from, request.to) {
		return false
	}
	delete(p.awaited, r.id)
	request.reply <- slices.Clone(r.data)
	return true
}
