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

// acknowledgeAll handles any element of the client, which shows that it has
// received the stanzas so far.
func (s *server) acknowledgeAll(x *session) {
	s.db.Confirm(x.Account, x.Queue.Stanzas)
	x.Queue.Stanzas = nil
}

// pingSoon pings the client after a stanza, unless it already owes an answer.
func (x *session) pingSoon() {
	if x.conn.ExpectInput(pingTime) {
		// A client can miscount a reply just after its <enable/>, so wait.
		x.pinger.Reset(time.Second)
	}
}

// ping repeats, because a phone is silent while its connection seems to be
// alive.
func (s *server) ping(x *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.conn != nil && !x.isManaged {
		x.conn.ExpectInput(pingTime)
		x.write("%s", xmpp.Ping(s.options.Domain, x.JID))
		x.pinger.Reset(pingEvery)
	}
}
