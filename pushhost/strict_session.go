package pushhost

import (
	"hash/maphash"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/words"
)

// This file finds the mistakes in a server's calls for one session.

// sessionCheck finds the mistakes in the calls for one session.
type sessionCheck struct {
	*checker
	s       *Session
	sending atomic.Int32 // the number of calls of ToClient that have not returned

	// sent contains the last element of ToClient, and the hash of its text.
	sent     Element
	sentHash uint64
	sentAt   time.Duration
	// available is set while the client gets messages to the bare JID (RFC 6121
	// §8.5.2).
	available bool
	// receivedHash is the hash of the last stanza of FromClient.
	receivedHash uint64
	receivedAt   time.Duration
	// timeouts is the number of times that the client was late, since it has
	// last acknowledged all stanzas.
	timeouts int
	// justResumed is set from Resumed until the next call.
	justResumed bool
	resumedAt   time.Duration
	isClosed    bool
}

// open checks a call of Open, and returns the checks for its session.
func (c *checker) open(s *Session, client *Client) *sessionCheck {
	if !c.lock() {
		return nil
	}
	defer c.mu.Unlock()
	c.count(calledOpen, s.id.Account)
	if client.State == nil {
		c.count(newSessions, s.id.Account)
	}
	if _, err := addr.Parse(client.JID); err != nil || addr.Resource(client.JID) == "" {
		c.reportFor(s.id.Account, "Open-jid", "Open was called with %q, which is not a full JID; "+
			"call it after the resource is bound", words.Cut(client.JID, 100))
	}
	c.calls(s.id.Account).Open++
	if len(c.unclosed) < c.limit {
		c.unclosed[s] = false
	}
	return &sessionCheck{checker: c, s: s}
}

// lock locks the checker and returns true, unless k is nil.
func (k *sessionCheck) lock() bool { return k != nil && k.checker.lock() }

// report counts a mistake that concerns the session. k.mu must be held.
func (k *sessionCheck) report(kind, text string) { k.reportFor(k.s.id.Account, kind, "%s", text) }

func (k *sessionCheck) setAvailable(available bool) {
	if k.lock() {
		defer k.mu.Unlock()
		k.available = available
	}
}

func (k *sessionCheck) unusableState() {
	if k.lock() {
		defer k.mu.Unlock()
		k.report("Open-state", "Client.State is not a result of State or Move, "+
			"so the session's nicknames and presence are lost")
	}
}

// replaced is called when the package ends the session.
func (k *sessionCheck) replaced() {
	if k.lock() {
		defer k.mu.Unlock()
		if _, ok := k.unclosed[k.s]; ok {
			k.unclosed[k.s] = true
		}
	}
}

// released is called for Close, Move and State. The argument closed is set for
// Close.
func (k *sessionCheck) released(closed bool) {
	if k.lock() {
		defer k.mu.Unlock()
		k.count(calledClose, k.s.id.Account)
		if _, ok := k.unclosed[k.s]; ok {
			k.calls(k.s.id.Account).Close++
		}
		k.isClosed = k.isClosed || closed
		delete(k.unclosed, k.s)
	}
}

// sentElement describes the argument of ToClient.
type sentElement struct {
	Element
	kind   push.Kind
	name   string
	hash   uint64      // of its text
	stanza push.Stanza // only set for a message
	// isUnique is set if no other stanza is equal to it by chance.
	isUnique bool
	// isCopy is set if the server need not call Message for it now.
	isCopy bool
}

// describe reads the argument of ToClient.
func (k *sessionCheck) describe(e Element) *sentElement {
	account := k.s.id.Account
	data := xmlOf(e)
	t := tagOf(data)
	sent := &sentElement{Element: e, hash: maphash.Bytes(k.seed, data)}
	sent.kind, sent.name = kindOf(e)
	if sent.kind == push.KindMessage {
		sent.stanza = k.host.stanza(account, e, true)
	}
	sent.isUnique = sent.stanza.ID != "" || sent.kind == push.KindIQ && t.id != ""
	isOwn := addr.Bare(t.from) == account || addr.Bare(sent.stanza.From) == account
	// For a delayed message, Message may have been called before a restart.
	sent.isCopy = isOwn || isDelayed(data)
	return sent
}

// hasChanged reports whether the server has changed the last element that it
// passed to ToClient.
func (k *sessionCheck) hasChanged() bool {
	k.mu.Lock()
	previous, hash := k.sent, k.sentHash
	k.mu.Unlock()
	return previous != nil && maphash.Bytes(k.seed, xmlOf(previous)) != hash
}

// toClient checks a call of ToClient. The caller must call toClientReturns when
// it returns.
func (k *sessionCheck) toClient(e Element) {
	overlaps := k.sending.Add(1) > 1
	runtime.Gosched() // so that simultaneous calls overlap more often
	s := k.s
	sent := k.describe(e)
	changed := k.hasChanged()

	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.count(calledToClient, s.id.Account)
	if sent.kind == push.KindMessage {
		k.count(messagesToClient, s.id.Account)
	}
	k.justResumed = false
	switch {
	case overlaps:
		k.report("ToClient-concurrent", "ToClient was called from two goroutines at once; "+
			"call it under the lock that orders the session's stanzas, "+
			"or acknowledgements are misread")
	case changed:
		k.report("ToClient-changed", "an element has changed after ToClient; "+
			"pass a copy if the server reuses its buffers")
	case sent.name == "resumed" && s.disconnected:
		k.report("Resumed-missing", "<resumed/> was sent to a disconnected session; "+
			"call Resumed before that")
	}
	if sent.kind == push.KindNonza || s.ended {
		k.sent = nil
		return
	}
	k.checkStanza(sent)
}

// checkStanza checks a call of ToClient with a stanza. account.mu and k.mu must
// be held.
func (k *sessionCheck) checkStanza(sent *sentElement) {
	s := k.s
	now := k.host.now()
	// The server may deliver the queue of an ended session to this one.
	m := s.account.find(&sent.stanza, now, func(m *message) bool { return m.left })
	isCopy := sent.isCopy || m != nil && m.left
	isResent := len(s.repeats) > 0

	isSameAgain := k.sent != nil && sent.hash == k.sentHash && now-k.sentAt < atOnce
	if isSameAgain && sent.isUnique && !isResent && (sent.kind == push.KindIQ || !isCopy) {
		k.report("ToClient-twice",
			"a stanza was passed to ToClient twice, so acknowledgements are misread; "+
				"call ToClient once, and Resumed before the queue is sent again")
	}
	if s.counting {
		k.sent = sent.Element
		k.sentHash = sent.hash
		k.sentAt = now
	}
	if k.seesAll && !isCopy && !isResent && !s.restored {
		k.checkCopy(s.id.Account, &sent.stanza)
	}
}

func (k *sessionCheck) toClientReturns() { k.sending.Add(-1) }

// fromClient checks a call of FromClient.
func (k *sessionCheck) fromClient(data []byte) {
	if k == nil {
		return
	}
	s := k.s
	t := tagOf(data)
	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.count(calledFromClient, k.s.id.Account)
	k.justResumed = false
	hash := maphash.Bytes(k.seed, data)
	switch {
	case k.isClosed:
		k.report("FromClient-late", "FromClient was called after Session.Close; "+
			"close the session when its stream is read no more")
	case t.name == "iq" && t.id != "" && hash == k.receivedHash &&
		k.host.now()-k.receivedAt < atOnce:
		k.report("FromClient-twice", "an IQ was passed to FromClient twice; "+
			"call it once for each element")
	case s.late: // the client is connected, so it has probably acknowledged
		k.count(missedAcknowledgements, k.s.id.Account)
	}
	k.receivedHash = hash
	k.receivedAt = k.host.now()
}

// The following methods are called with account.mu held.

// notQueued is called when a disconnected session has not got a message. That
// is right if the server has given it to another session or stored it, and a
// room can have removed the client without telling it (XEP-0410).
func (k *sessionCheck) notQueued(o *missed, now time.Duration) {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	if !k.available || !k.s.disconnected || o.Type == push.MessageGroupchat {
		return
	}
	if addr.Resource(o.To) != "" && o.To != k.s.jid { // it is for another client
		return
	}
	if now-o.message.at >= time.Second && o.message.sentTo == (sessionSet{}) {
		k.report("ToClient-disconnected", "a message was not queued for a disconnected session; "+
			"call ToClient for disconnected sessions as for connected ones, "+
			"and Close if a session has ended")
	}
}

// unacknowledged is called when a connected client has not acknowledged
// stanzas.
func (k *sessionCheck) unacknowledged() {
	if k != nil && k.s.awaited > 0 && k.s.counting && k.lock() {
		defer k.mu.Unlock()
		k.count(missedAcknowledgements, k.s.id.Account)
	}
}

// timedOut is called when the client is late.
func (k *sessionCheck) timedOut() {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.count(missedAcknowledgements, k.s.id.Account)
	k.timeouts++
	if k.timeouts == tooOften {
		k.report("ToClient-surplus",
			"a client sends acknowledgements, but never for all stanzas; "+
				"request one (<r/>) after each message, "+
				"and call ToClient only for stanzas that the client counts")
	}
}

// acknowledged checks an <a/> of the client.
func (k *sessionCheck) acknowledged(h uint32) {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.count(acknowledgements, k.s.id.Account)
	if int32(h-k.s.acked) >= int32(k.s.length()) {
		k.timeouts = 0
	}
	if k.s.disconnected && isBefore(k.s.sentBeforeLoss, h) {
		k.report("Resumed-missing", "a disconnected client has acknowledged new stanzas; "+
			"call Resumed when it resumes its session, "+
			"and do not call Disconnected for its old connection afterwards")
	}
	k.checkNumber(h)
}

// checkNumber checks the number of stanzas that the client has received. k.mu
// must be held.
func (k *sessionCheck) checkNumber(h uint32) {
	switch s := k.s; {
	case !s.counting:
		k.reportNotCounting()
	case s.mayHaveReceived < 0 && int32(h-s.acked) > int32(s.length()):
		k.report("ToClient-missing",
			"a client has acknowledged more stanzas than ToClient has seen; "+callToClient)
	}
}

func (k *sessionCheck) reportNotCounting() {
	k.report("ToClient-enabled",
		"a session uses stream management, but ToClient has not seen its <enabled/>; "+
			"call Open before that, and pass all elements to ToClient; "+
			"end a session without stream management with Close")
}

// disconnected checks a call of Disconnected.
func (k *sessionCheck) disconnected() {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.count(calledDisconnected, k.s.id.Account)
	k.justResumed = false
	switch s := k.s; {
	case s.disconnected && !s.restored:
		k.report("Disconnected-twice", "Disconnected was called for a disconnected session; "+
			"call it once for each lost connection, and Resumed in between")
	case !s.counting:
		k.reportNotCounting()
	case !s.disconnected && s.awaited > 0:
		k.count(missedAcknowledgements, k.s.id.Account)
	}
}

// resumed checks a call of Resumed.
func (k *sessionCheck) resumed(h uint32) {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.checkNumber(h)
	k.timeouts = 0
	switch s := k.s; {
	case k.justResumed && k.host.now()-k.resumedAt < atOnce:
		k.report("Resumed-twice", "Resumed was called twice; call it once for each resumption")
	case !s.disconnected && !s.restored:
		// A client can resume its session before the server notices the loss.
		k.count(resumedWhileConnected, k.s.id.Account)
		if k.isEnough(resumedWhileConnected, tooOften) && k.counts[calledDisconnected] == 0 {
			k.report("Disconnected-missing",
				"sessions are resumed, but Disconnected was never called, "+
					"so devices are notified late; call it when a connection is lost")
		}
	}
	k.justResumed = true
	k.resumedAt = k.host.now()
}
