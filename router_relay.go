package push

import "github.com/xmpp-push/push/internal/shell/relay"

// This file connects a Router to the other nodes of a cluster. Package relay
// explains the way of a reply.

// passOn sends a reply to the node whose publish it answers, unless that is a
// publish of r. The argument e is nil for a result.
func (r *Router) passOn(reply relay.Reply, e *ReplyError) {
	r.mu.Lock()
	isOwn := r.open[reply.ID] != nil
	r.mu.Unlock()
	if isOwn {
		return // r has refused the reply
	}
	reply.Error = (*relay.Error)(e)
	relay.Process.Pass(reply)
}

// routerWaiter is the relay.Waiter for the publishes of a Router.
type routerWaiter struct{ router *Router }

// Receive accepts a reply that has arrived on another node.
func (w routerWaiter) Receive(reply relay.Reply) {
	e := (*ReplyError)(reply.Error)
	if reply.MayBeIQ {
		w.router.deliver(reply.From, reply.ID, e, false)
	}
	if reply.MayBeMessage {
		w.router.deliver(reply.From, reply.ID, e, true)
	}
}
