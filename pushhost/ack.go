package pushhost

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file follows a stanza from ToClient until the client acknowledges it, or
// is late. It also lists what the client has received lately. The counting is
// in queue.go, and the events are in report.go.
//
// account.mu must be held for the methods of Session in this file.

// enqueue adds a stanza that the server sends or queues. If the client is
// disconnected or late, enqueue reports the stanza.
func (s *Session) enqueue(out *outgoing) {
	e := s.entryOf(out)
	if !s.queue.isCounting() {
		if e.message == nil {
			return
		}
		s.confirmOld(e.sent)
		s.account.tickBy(e.sent + writeTimeout)
	}
	s.appendEntry(e)
	switch {
	case !s.disconnected && !s.queue.isLate():
		if st := &out.stanza; st.Content == push.ContentCallEnd && !st.Held && !st.History {
			s.extra().callEnd = &callEnd{message: e.message}
			if !s.account.host.seesRequests.Load() {
				s.awaitCallEnd()
			}
		}
	case e.message != nil && !e.isResult():
		s.reportMessage(out.stanza)
	case out.isJingle:
		s.reportLast(rankCall)
	default:
		s.reportLast(rankYields)
	}
}

// appendEntry appends an entry, and makes room for it if the queue is full.
func (s *Session) appendEntry(e entry) {
	if s.queue.isFull() && !s.queue.dropSilent() {
		// If the oldest stanza can alert the user, the device is notified now,
		// because that is no longer possible later. The entries of a
		// disconnected session have already been reported.
		if oldest := s.queue.all()[:1]; oldest[0].mayAlert && !s.disconnected {
			s.report(oldest, s.ackDelayed, rankFixed)
		}
		s.queue.forgetOldest()
	}
	s.queue.add(e)
}

// expectAck is called when the server asks the client to acknowledge all
// entries.
func (s *Session) expectAck() {
	s.queue.awaitAll()
	s.startDeadline()
	s.awaitCallEnd()
}

// startDeadline gives the client AckTimeout to do what it was asked to do,
// unless that time has already begun.
func (s *Session) startDeadline() {
	h := s.account.host
	if s.queue.needsDeadline() && !s.disconnected && h.ackTimeout() > 0 {
		s.queue.setDeadline(h.now() + h.ackTimeout())
		s.account.tickBy(s.queue.dueAt())
	}
}

// handleAck handles an <a/> of the client.
func (s *Session) handleAck(h uint32) {
	s.check.acknowledged(h)
	// A disconnected client cannot acknowledge a stanza that was queued after
	// the loss. So the server has not called Resumed.
	if s.disconnected && s.queue.isAfterLoss(h) {
		s.reconnect(h)
	} else {
		s.confirm(s.queue.acknowledge(h))
		s.startDeadline()
	}
	if x := s.extras; x != nil && s.account.host.Resending != ResendWithToClient {
		x.repeats.skipForgotten() // the server has had the time to send them
	}
}

// alive is called when the client has sent something.
func (s *Session) alive() {
	if s.restored { // the server repeats the client's presence
		return
	}
	if !s.queue.isCounting() {
		s.confirm(s.queue.size())
	}
	s.queue.noteSignOfLife()
}

// startCounting is called when stream management begins.
func (s *Session) startCounting() {
	if !s.queue.isCounting() {
		s.confirm(s.queue.size())
		s.queue.startCounting()
	}
}

// confirmOld removes the entries that must have arrived, because the connection
// has lasted long enough. It does nothing with stream management.
func (s *Session) confirmOld(now time.Duration) {
	if s.queue.isCounting() {
		return
	}
	entries := s.queue.all()
	n := 0
	for n < len(entries) && now-entries[n].sent >= writeTimeout {
		n++
	}
	s.confirm(n)
}

// confirm removes the n oldest entries, which the client has received.
func (s *Session) confirm(n int) {
	s.reportAcknowledged(n)
	for i := range n {
		e := &s.queue.all()[i]
		if e.message == nil {
			continue
		}
		e.message.received = true
		if e.isResult() {
			s.noteFetched(e.message.id)
		}
		if s.account.host.isCluster() && (e.mayAlert || e.isResult()) {
			s.noteReceived(s.ensureID(e))
		}
	}
	s.queue.removeOldest(n)
	if s.queue.size() == 0 && s.account.tickAt == 0 { // otherwise the tick frees it
		s.queue.free()
	}
	switch x := s.extras; {
	case x == nil:
	case s.queue.size() == 0:
		x.repeats = repeats{}
		x.formerNick = nil
	default: // the server has sent the removed stanzas again without ToClient
		x.repeats.skipBefore(s.queue.all()[0].number)
	}
}

// checkQueue reports the queue if the client is late. It also frees the memory
// that the queue no longer needs.
func (s *Session) checkQueue(now time.Duration) {
	q := &s.queue
	switch {
	case !s.account.isDue(q.dueAt(), now):
	case s.restored: // the session has moved, but its client has not resumed it
		q.stopDeadline() // hibernate does nothing if it has moved asleep
		s.hibernate(queuedHere)
	default:
		q.missDeadline()
		s.check.timedOut()
		s.reportAll(s.ackDelayed)
	}
	if q.size() > 0 && !q.isCounting() && s.account.isDue(q.last().sent+writeTimeout, now) {
		s.confirm(q.size())
	}
	if q.size() == 0 {
		q.free()
	}
}

// callEnd is the newest message to a connected client that ends a call. If the
// connection is dead, the device rings until that message is reported.
type callEnd struct {
	message *message
	due     time.Duration // zero until the server asks for an acknowledgement
}

// awaitCallEnd gives the client one second to acknowledge the end of a call.
func (s *Session) awaitCallEnd() {
	if end := s.peek().callEnd; end != nil && end.due == 0 {
		end.due = s.account.host.now() + time.Second
		s.account.tickBy(end.due)
	}
}

// checkCallEnd reports the end of a call if its acknowledgement is late. The
// client keeps its time for the other entries.
func (s *Session) checkCallEnd(now time.Duration) {
	end := s.peek().callEnd
	if end == nil {
		return
	}
	i := s.queue.indexOf(end.message)
	// Without a deadline, the queue has been reported or needs no acknowledgement.
	if i < 0 || s.queue.dueAt() == 0 {
		s.extras.callEnd = nil
	} else if s.account.isDue(end.due, now) {
		s.extras.callEnd = nil
		s.report(s.queue.all()[i:i+1], s.ackDelayed, rankCall)
	}
}

// receipt is a message that the client has received lately. A cluster needs
// the list of them when the client's connection ends; see [push.Received].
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

// noteReceived records that the client has received the message with this ID.
func (s *Session) noteReceived(id string) {
	if !s.account.host.isCluster() {
		return
	}
	x := s.extra()
	if len(x.received) == maxReceived {
		x.received = x.received[1:]
	}
	now := s.account.host.now()
	x.received = append(x.received, receipt{id, now})
	s.account.tickBy(now + receivedFor)
}

// expireReceived forgets the old messages.
func (s *Session) expireReceived(now time.Duration) {
	x := s.extras
	if x == nil {
		return
	}
	x.received = slices.DeleteFunc(x.received, func(r receipt) bool {
		return now-r.at >= receivedFor
	})
	if n := len(x.received); n > 0 {
		s.account.tickBy(x.received[n-1].at + receivedFor)
	} else {
		x.received = nil
	}
}

// lastReceived returns the list for an event that ends the connection. It
// returns nil if the Engine needs no list, or if the connection belonged to
// another process.
func (s *Session) lastReceived() *push.Received {
	if !s.account.host.isCluster() || s.disconnected || s.restored {
		return nil
	}
	s.expireReceived(s.account.host.now())
	list := new(push.Received)
	for _, r := range s.peek().received {
		list.IDs = append(list.IDs, r.id)
	}
	return list
}

// receivedOrMoved is like lastReceived for a session that moves. Its next node
// follows the messages of the queue, so they count as received.
func (s *Session) receivedOrMoved() *push.Received {
	list := s.lastReceived()
	if list == nil {
		return nil
	}
	for _, e := range s.queue.all() {
		if e.message != nil {
			list.IDs = append(list.IDs, s.ensureID(&e))
		}
	}
	return list
}
