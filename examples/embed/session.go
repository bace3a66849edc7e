package main

import (
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

const (
	// resumeTime keeps a sleeping phone in its rooms.
	resumeTime = 72 * time.Hour
	// maxQueue limits the stanzas that a client has not acknowledged.
	maxQueue = 1000
)

// A session is the login of a client. It outlasts its connection (XEP-0198).
type session struct {
	JID      string
	ID       string         // by which the client resumes the session
	Received uint32         // the number of stanzas from the client
	Acked    uint32         // the number of stanzas that it has acknowledged
	Queue    []pushhost.XML // the stanzas after those
	Until    time.Time      // when the session ends without a connection
	InRoom   bool
	State    []byte // the result of push.State at the last stop

	push   *pushhost.Session
	conn   *connection // nil while the session is disconnected
	expiry *time.Timer // runs while the session is disconnected
}

// sessions returns the sessions of all accounts.
func (s *server) sessions() (all []*session) {
	for _, a := range s.Accounts {
		all = append(all, a.Sessions...)
	}
	return all
}

// open begins a session with stream management. It returns nil if it refuses c.
func (s *server) open(c *connection, fullJID string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.admits(c) {
		return nil
	}
	x := &session{JID: fullJID, ID: rand.Text(), conn: c}
	x.push = s.host.Open(pushhost.Client{JID: fullJID})
	a := s.Accounts[c.account]
	for _, old := range slices.Clone(a.Sessions) {
		if old.JID == fullJID {
			s.end(old) // after Open, or the phone rings for messages that x gets
		}
	}
	a.Sessions = append(a.Sessions, x)
	c.heard()
	x.write(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="%s" max="%.0f"/>`,
		x.ID, resumeTime.Seconds())
	return x
}

// restore continues a session of the previous process.
func (s *server) restore(x *session) {
	queue := make([]pushhost.Element, len(x.Queue))
	for i, stanza := range x.Queue {
		queue[i] = stanza
	}
	x.push = s.host.Open(pushhost.Client{JID: x.JID, State: x.State, Acked: x.Acked, Queue: queue})
	s.expireLater(x)
}

// receive handles the elements of c while it is the connection of x.
func (s *server) receive(x *session, c *connection) {
	for isCurrent := true; isCurrent; {
		e := c.read()
		var answer *push.Answer
		if c.err == nil {
			answer = x.push.FromClient(e.XML()) // it can wait for the Store, so hold no lock
		}
		s.mu.Lock()
		if x.conn == c { // otherwise the session has ended, or has a newer connection
			s.handle(x, e, answer)
		}
		isCurrent = x.conn == c
		s.mu.Unlock()
	}
}

// handle handles the result of a read from the connection of x.
func (s *server) handle(x *session, e element, answer *push.Answer) {
	x.conn.heard()
	switch name := e.XMLName.Local; {
	case x.conn.err == errLoggedOut:
		s.end(x)
	case x.conn.err != nil:
		s.disconnect(x)
		s.expireLater(x)
	case name == "a":
		x.acknowledge(e.H)
	case name == "r":
		x.write(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, x.Received)
	case answer != nil: // the client has enabled or disabled push
		x.Received++
		s.send(x, answer.AppendXML(nil))
	case name == "message", name == "presence", name == "iq":
		x.Received++
		s.fromClient(x, e)
	}
}

// send sends a stanza to a client, or queues it until the client resumes.
func (s *server) send(x *session, stanza pushhost.XML) {
	x.push.ToClient(stanza)
	x.Queue = append(x.Queue, stanza)
	switch {
	case len(x.Queue) > maxQueue:
		s.end(x) // the archive has its messages
	case x.conn != nil:
		x.conn.printf("%s", stanza)
		x.requestAck()
	}
}

// write sends an element of stream management to a connected client.
func (x *session) write(format string, args ...any) {
	text := pushhost.XML(fmt.Sprintf(format, args...))
	x.push.ToClient(text)
	x.conn.printf("%s", text)
}

// requestAck asks the client what it has received. Only the reply keeps its
// phone from ringing.
func (x *session) requestAck() {
	x.write(`<r xmlns="urn:xmpp:sm:3"/>`)
	x.conn.expectInput()
}

// acknowledge removes the stanzas up to the number h from the queue. It reports
// whether h is valid.
func (x *session) acknowledge(h *uint32) bool {
	if h == nil || *h-x.Acked > uint32(len(x.Queue)) {
		return false
	}
	x.Queue = x.Queue[*h-x.Acked:]
	x.Acked = *h
	return true
}

// disconnect ends the connection of a session that can be resumed.
func (s *server) disconnect(x *session) {
	if x.conn == nil {
		return
	}
	x.release()
	x.Until = time.Now().Add(resumeTime)
	x.push.Disconnected()
}

// expireLater ends a disconnected session at x.Until.
func (s *server) expireLater(x *session) {
	x.expiry = time.AfterFunc(time.Until(x.Until), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.isRunning && x.conn == nil {
			s.end(x)
		}
	})
}

// resume continues the session that e names. It returns nil if it cannot.
func (s *server) resume(c *connection, e element) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range s.Accounts[c.account].Sessions {
		if x.ID != e.PrevID || !s.admits(c) || !x.acknowledge(e.H) {
			continue
		}
		x.release() // a phone can resume before the server notices the loss
		x.conn = c
		x.push.Resumed(x.Acked)
		x.write(`<resumed xmlns="urn:xmpp:sm:3" previd="%s" h="%d"/>`, x.ID, x.Received)
		for _, stanza := range x.Queue {
			c.printf("%s", stanza) // without ToClient, as Host.Resending says
		}
		x.requestAck()
		return x
	}
	return nil
}

// end ends a session, so that it cannot be resumed.
func (s *server) end(x *session) {
	x.release()
	x.push.Close()
	a := s.Accounts[bare(x.JID)]
	a.Sessions = slices.DeleteFunc(a.Sessions, func(other *session) bool { return other == x })
}

// release gives up the session's connection or timer.
func (x *session) release() {
	if x.conn != nil {
		x.conn.SetReadDeadline(time.Now()) // ends receive
		x.conn = nil
	}
	if x.expiry != nil {
		x.expiry.Stop()
	}
}
