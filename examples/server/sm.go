package main

import (
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/pushhost"
)

// This file implements stream management (XEP-0198).

const nsSM = "urn:xmpp:sm:3"

// smState is the state of a session's stream management.
type smState struct {
	// resumeID is the ID with which the client can resume the session. It is
	// empty if the client did not request that.
	resumeID string
	// handled is the number of stanzas from the client that the server has
	// handled.
	handled uint32
	// acked is the number of stanzas to the client that the client has
	// acknowledged.
	acked uint32
	// queue contains the unacknowledged stanzas to the client, oldest first.
	queue []outgoing
	// nextSeq is the sequence number for the next stanza in the database.
	nextSeq int64
	// restored is set if the session is from before a restart and was not
	// resumed since.
	restored bool
	// restoredCount is the number of stanzas that were in the queue after the
	// restart. The client may have received more stanzas than that, because the
	// last stanzas before the restart were not always stored in time.
	restoredCount int
	// ackTimer runs while the server waits for an acknowledgement.
	ackTimer *time.Timer
	// ackOverdue is set when ackTimer has expired.
	ackOverdue bool
}

// enableSM enables stream management for the session, and returns the answer to
// the client.
func (x *session) enableSM(enable *element.Element) *element.Element {
	x.sm = &smState{}
	enabled := element.New(nsSM, "enabled")
	if r := enable.Get("resume"); r == "true" || r == "1" {
		x.sm.resumeID = newID()
		enabled.Set("resume", "true")
		enabled.Set("id", x.sm.resumeID)
		enabled.Set("max", seconds(x.acct.srv.longestResumption()))
	}
	x.push.ToClient(pushhost.XML(enabled.AppendAlone(nil)))
	x.save()
	return enabled
}

// longestResumption returns how long a hibernated session can last. Push can
// keep it for Policy.MaxResume, and an alert then starts the normal timeout.
//
// The server announces this time even to a client that has not enabled push
// yet. Smack does not try to resume a session after the announced time
// (XMPPTCPConnection.isSmResumptionPossible).
func (s *Server) longestResumption() time.Duration {
	return s.push.engine.Policy().MaxResume + s.cfg.ResumeTimeout
}

// save writes the session to the database, if it uses stream management.
func (x *session) save() {
	if x.sm == nil || x.ended {
		return
	}
	const query = `
		INSERT INTO session (
			id, account, resource, client, resume, handled, acked,
			presence, carbons, interested, archivist, push,
			service, node, bound, superseded)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, '', '', 0, 0)
		ON CONFLICT (id) DO UPDATE SET
			presence = excluded.presence, carbons = excluded.carbons,
			interested = excluded.interested, archivist = excluded.archivist, push = excluded.push`
	x.acct.srv.db.Do(query,
		x.id, x.acct.jid, x.jid.Resourcepart(), x.client, x.sm.resumeID, x.sm.handled, x.sm.acked,
		xmlOrNil(x.presence), x.carbons, x.interested, x.usesArchive, x.push.State())
}

// saveHandled stores the number of handled stanzas.
func (x *session) saveHandled() {
	x.acct.mu.Lock()
	defer x.acct.mu.Unlock()
	if x.isResumable() && !x.ended {
		x.acct.srv.db.Do("UPDATE session SET handled = ? WHERE id = ?", x.sm.handled, x.id)
	}
}

// deleteSaved deletes the session from the database.
func (x *session) deleteSaved() {
	x.acct.srv.db.Do("DELETE FROM session WHERE id = ?", x.id)
	x.acct.srv.db.Do("DELETE FROM queue WHERE session = ?", x.id)
}

// seconds returns d in whole seconds, for an attribute.
func seconds(d time.Duration) string { return strconv.Itoa(int(d / time.Second)) }

// enqueue adds a stanza to the queue. If the client is connected, enqueue also
// sends the stanza and requests an acknowledgement.
func (x *session) enqueue(o outgoing) {
	n := int64(0)
	if m := o.msg; m != nil {
		m.unackedCopies++
		if m.n == 0 || m.acked {
			x.acct.saveMessage(m)
		}
		n = m.n
	}
	o.seq = x.sm.nextSeq
	x.sm.nextSeq++
	x.sm.queue = append(x.sm.queue, o)
	var ownXML any
	if o.msg == nil || o.el != o.msg.el {
		ownXML = xmlOrNil(o.el)
	}
	x.acct.srv.db.Do("INSERT INTO queue VALUES (?, ?, ?, ?, ?)", x.id, o.seq, o.id, n, ownXML)
	if isAboutClient(o.el) { // it changes the state of x.push
		x.save()
	}
	if x.stream == nil {
		return
	}
	x.transmitAndAsk(o.el)
}

// ackRequest asks a client for an acknowledgement.
var (
	ackRequest                     = element.New(nsSM, "r")
	ackRequestXML pushhost.Element = pushhost.XML(ackRequest.String())
)

// transmitAndAsk sends stanzas of the queue, and requests an acknowledgement.
func (x *session) transmitAndAsk(stanzas ...*element.Element) {
	x.push.ToClient(ackRequestXML)
	x.transmit(append(stanzas, ackRequest)...)
	x.startAckTimer()
}

// startAckTimer starts the timer for the next acknowledgement, unless it
// already runs or has expired. When the timer expires, the client's messages
// are passed on; see session.inherit.
func (x *session) startAckTimer() {
	s := x.acct.srv
	sm := x.sm
	if s.cfg.AckDelay <= 0 || sm.ackOverdue || sm.ackTimer != nil {
		return
	}
	var timer *time.Timer
	expire := func() {
		defer x.acct.lockTransaction()()
		if sm.ackTimer != timer { // it was stopped too late
			return
		}
		sm.ackTimer = nil
		sm.ackOverdue = true
		x.bequeath(sm.queue)
	}
	timer = time.AfterFunc(s.cfg.AckDelay, func() { s.runSafely("a late acknowledgement", expire) })
	sm.ackTimer = timer
}

func (m *smState) stopAckTimer() {
	if m.ackTimer != nil {
		m.ackTimer.Stop()
		m.ackTimer = nil
	}
	m.ackOverdue = false
}

// acknowledge handles the number of stanzas that the client says it has
// received. It returns false if h is not a number, or higher than the number of
// stanzas sent.
func (x *session) acknowledge(h string) bool {
	n, err := strconv.ParseUint(h, 10, 32)
	if err != nil {
		return false
	}
	count := uint32(n) - x.sm.acked
	if int32(count) < 0 {
		return true // an older number that has arrived late
	}
	inQueue := count
	if x.sm.restored {
		inQueue = min(count, uint32(x.sm.restoredCount))
		x.sm.restored = false
	}
	if int64(inQueue) > int64(len(x.sm.queue)) {
		return false
	}
	for _, o := range x.sm.queue[:inQueue] {
		if o.msg != nil {
			o.msg.unackedCopies--
			x.acct.markAcked(o.msg)
		}
	}
	if count > 0 {
		next := x.sm.nextSeq
		if int(inQueue) < len(x.sm.queue) {
			next = x.sm.queue[inQueue].seq
		}
		x.acct.srv.db.Do("DELETE FROM queue WHERE session = ? AND seq < ?", x.id, next)
		x.acct.srv.db.Do("UPDATE session SET acked = ? WHERE id = ?", uint32(n), x.id)
	}
	x.uncount(x.sm.queue[:inQueue]...)
	clear(x.sm.queue[:inQueue])
	x.sm.queue = x.sm.queue[inQueue:]
	x.sm.acked = uint32(n)
	x.sm.stopAckTimer()
	return true
}

// hibernate is called when a session that can be resumed has lost its
// connection.
func (x *session) hibernate() {
	x.lost = x.stream.readEnded
	x.stream = nil
	x.sm.stopAckTimer()
	x.expireIn(x.acct.srv.cfg.ResumeTimeout)
	if !x.leaving { // otherwise the client has already connected again
		x.reportLoss()
	}
}

// reportLoss is called when a hibernated session cannot expect its client back
// at once.
func (x *session) reportLoss() {
	x.leaving = false
	x.push.Disconnected()
	x.save()
	x.bequeath(x.sm.queue)
}

// expireIn ends the hibernated session if it is not resumed within d.
func (x *session) expireIn(d time.Duration) {
	x.stopResumeTimer()
	until := time.Now().Add(d)
	x.acct.srv.db.Do("UPDATE session SET until = ? WHERE id = ?", until.UnixMilli(), x.id)
	var timer *time.Timer
	timer = time.AfterFunc(d, func() {
		x.endIf("the end of a session", "", func() bool { return x.resumeTimer == timer })
	})
	x.resumeTimer = timer
}

// stopResumeTimer stops the timer of expireIn. The stored time stays valid, so
// the timer runs again after a restart.
func (x *session) stopResumeTimer() {
	if x.resumeTimer != nil {
		x.resumeTimer.Stop()
		x.resumeTimer = nil
	}
}

// endIf locks the account, and ends the session if stillDue returns true.
func (x *session) endIf(what, condition string, stillDue func() bool) {
	end := func() []*element.Element {
		defer x.acct.lockTransaction()()
		if x.ended || !stillDue() {
			return nil
		}
		return x.end(condition)
	}
	s := x.acct.srv
	s.runSafely(what, func() { s.route(end()...) })
}

// resume continues a session on the stream of an authenticated client. When the
// session's data is stored, resume calls sendAnswer, before it sends any
// stanza. The account's mutex is not held during that call. If the session
// cannot be resumed, resume returns nil and an error element.
func (a *account) resume(
	t *stream, req *element.Element, sendAnswer func(x *session, resumed *element.Element),
) (*session, *element.Element) {
	failed := element.New(nsSM, "failed").Add(element.New(element.NSStanzas, "item-not-found"))
	for {
		x, old, ok := a.tryResume(t, req, sendAnswer)
		switch {
		case old != nil:
			<-old
		case ok:
			return x, nil
		case x != nil: // the client's count is wrong
			return nil, failed
		default: // the session may be on another node
			if !a.srv.cluster.fetchSession(a, req.Get("previd")) {
				return nil, failed
			}
		}
	}
}

// tryResume makes one attempt to resume a session. If the session still has a
// connection, tryResume closes it and returns its readEnded as old. The caller
// must then wait for old and try again. By then, all stanzas from the old
// connection are handled, so the count in <resumed/> is right. The output of
// that connection is freed too.
func (a *account) tryResume(
	t *stream, req *element.Element, sendAnswer func(*session, *element.Element),
) (x *session, old chan struct{}, ok bool) {
	defer a.lockTransaction()()
	x = a.resumableSession(req.Get("previd"))
	if x == nil {
		return nil, nil, false
	}
	if x.stream != nil {
		return x, x.leaveStream(), false
	}
	if x.lost != nil {
		select {
		case <-x.lost:
		default:
			return x, x.lost, false
		}
	}
	ok = x.continueOn(t, req.Get("h"), sendAnswer)
	if !ok && x.leaving {
		x.reportLoss()
	}
	return x, nil, ok
}

// leaveStream closes the session's stream, because the client is about to
// resume the session on another one. It returns the stream's readEnded.
func (x *session) leaveStream() chan struct{} {
	x.leaving = true
	x.stream.close("conflict")
	return x.stream.readEnded
}

// continueOn continues a hibernated session on a new stream, and sends the
// stanzas that the client missed. h is the number of stanzas that the client
// says it has received.
func (x *session) continueOn(
	t *stream, h string, sendAnswer func(*session, *element.Element),
) bool {
	// If the client has forgotten an acknowledgement, the stanzas that it asks
	// for are gone, and the two counts would stay apart. It has to log in.
	if n, err := strconv.ParseUint(h, 10, 32); err == nil && int32(uint32(n)-x.sm.acked) < 0 {
		return false
	}
	if !x.acknowledge(h) {
		t.close("undefined-condition")
		return false
	}
	x.stream = t
	x.leaving = false
	x.stopResumeTimer()
	x.acct.srv.db.Do("UPDATE session SET until = 0 WHERE id = ?", x.id)
	x.push.Resumed(x.sm.acked)
	x.save()
	resumed := element.New(nsSM, "resumed", "previd", x.sm.resumeID, "h", decimal(x.sm.handled))
	x.acct.srv.db.After(func(err error) {
		if err == nil {
			sendAnswer(x, resumed)
		}
	})
	if len(x.sm.queue) > 0 {
		var missed []*element.Element
		for _, o := range x.sm.queue {
			missed = append(missed, o.el)
		}
		x.transmitAndAsk(missed...)
	}
	x.setInactive(false)
	return true
}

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
