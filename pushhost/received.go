package pushhost

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file lists the messages that a client has received lately. A cluster
// needs the list when the client's connection ends; see [push.Received].
//
// account.mu must be held for the methods in this file.

// receipt is a message that the client has received.
type receipt struct {
	id string
	at time.Duration
}

// These are the limits that push.Received asks for. If a message is missing in
// the list, it can notify a device that already has it.
const (
	receivedFor = time.Minute
	maxReceived = 1024
)

// listsReceived reports whether the Engine can be a cluster.
func (h *Host) listsReceived() bool { return h.local == nil }

// noteReceived records that the client has received the message with this ID.
func (s *Session) noteReceived(id string) {
	h := s.account.host
	if !h.listsReceived() {
		return
	}
	if len(s.received) == maxReceived {
		s.received = s.received[1:]
	}
	now := h.now()
	s.received = append(s.received, receipt{id, now})
	s.account.tickBy(now + receivedFor)
}

// expireReceived forgets the old messages.
func (s *Session) expireReceived(now time.Duration) {
	if len(s.received) == 0 {
		return
	}
	newest := s.received[len(s.received)-1]
	if s.account.isDue(newest.at+receivedFor, now) {
		s.received = nil
		return
	}
	s.received = slices.DeleteFunc(s.received, func(r receipt) bool {
		return now-r.at >= receivedFor
	})
}

// lastReceived returns the list for an event that ends the connection. It
// returns nil if the Engine needs no list, or if the connection belonged to
// another process.
func (s *Session) lastReceived() *push.Received {
	if !s.account.host.listsReceived() || s.disconnected || s.restored {
		return nil
	}
	s.expireReceived(s.account.host.now())
	list := new(push.Received)
	for _, r := range s.received {
		list.IDs = append(list.IDs, r.id)
	}
	return list
}
