package main

import (
	"time"

	"github.com/xmpp-push/push/examples/embed/xmpp"
)

// This file serves a client until it enables stream management, which some
// never do. A ping takes the place of <r/>, and any element that of <a/>.

const (
	pingEvery = time.Minute
	pingTime  = 30 * time.Second // for the answer
)

// acknowledgeUnmanaged takes any element e as a sign that the client has
// received the stanzas so far. The unwritten ones stay in the queue, so that
// its limits also hold for a client that reads slowly.
func (s *server) acknowledgeUnmanaged(x *session, e xmpp.Element) {
	n := max(len(x.Queue.Stanzas)-x.conn.Unwritten(), 0)
	if e.XMLName.Local == "enable" { // the client will count only later stanzas
		n = len(x.Queue.Stanzas)
	}
	s.db.Confirm(x.Account, x.Queue.Remove(n))
}

// pingSoon pings the client after a stanza, unless it already owes an answer.
func (x *session) pingSoon() {
	if x.conn.ExpectInput(pingTime) {
		// A client can miscount a reply just after its <enable/>, so wait.
		x.pinger.Reset(time.Second)
	}
}

// ping pings the client, and does so again after pingEvery, because a phone is
// silent while its connection seems to be alive.
func (s *server) ping(x *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.conn != nil && !x.isManaged {
		x.conn.ExpectInput(pingTime)
		x.write("%s", xmpp.Ping(s.options.Domain, x.JID))
		x.pinger.Reset(pingEvery)
	}
}
