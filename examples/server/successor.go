package main

import "slices"

// A client that dies often logs in again with a new resource. The server cannot
// recognise it, and keeps the old session until that times out. So each session
// gets the messages that an older one has not acknowledged, if it has no copy.
// This includes a session that has ended because the client took its resource.

// inherit passes the unacknowledged messages of older sessions on to x. It is
// called when x has become available.
func (x *session) inherit() {
	if x.inherited {
		return
	}
	x.inherited = true
	a := x.acct
	if a.replaced != nil && a.replaced.jid.full == x.jid.full {
		a.replaced.passOn(x, a.replacedQueue, x.usesArchive)
		a.replaced = nil
		a.replacedQueue = nil
	}
	for _, old := range a.sessions[:slices.Index(a.sessions, x)] {
		if old.sm != nil {
			old.passOn(x, old.sm.queue, x.usesArchive)
		}
	}
}

// isUnresponsive reports whether the session is hibernated, or its client is
// late with an acknowledgement.
func (x *session) isUnresponsive() bool {
	return x.stream == nil || x.sm != nil && x.sm.ackOverdue
}

// bequeath passes stanzas of an unresponsive session on to the newer sessions.
func (x *session) bequeath(queue []outgoing) {
	for _, next := range x.acct.sessions[slices.Index(x.acct.sessions, x)+1:] {
		if next.stream != nil && next.presence != nil {
			x.passOn(next, queue, false)
		}
	}
}

// passOn sends messages to a session that can belong to the same client.
// fetches is set if that client fetches them from the archive.
func (x *session) passOn(next *session, queue []outgoing, fetches bool) {
	a := x.acct
	isOtherClient := x.client != "" && x.client != next.client
	if isOtherClient || next.priority < max(0, x.priority) {
		return
	}
	for _, o := range queue {
		m := o.msg
		if m == nil || m.el == nil || slices.Contains(m.reached, next) {
			continue
		}
		// A message that other clients must not get as a copy stays here too.
		if !wantsCarbons(m.el) || isFromOccupant(m.el) {
			continue
		}
		if a.backlog.total.Load() > maxBacklog {
			continue
		}
		switch {
		case fetches && m.inArchive():
			m.reached = append(m.reached, next)
			a.markAcked(m)
		case !m.offline:
			a.deliver(m, []*session{next})
		}
	}
}
