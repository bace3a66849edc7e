package pushhost

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/words"
)

// Misuses returns the mistakes that the server has made so far, ordered by
// kind. The kind names the call, such as "ToClient-missing". The result
// includes the mistakes that the Engine has found. Most mistakes are only found
// with Config.Strict, which costs some microseconds and memory for each call.
// Then the first mistake of each kind is also logged.
func (h *Host) Misuses() []push.MisuseStatus {
	if h.isOff() {
		return nil
	}
	list := h.strict.list()
	if e, ok := h.engine.(withMisuses); ok {
		for _, m := range e.Misuses() {
			switch m.Kind {
			case "acknowledged": // the client has sent no acknowledgement
				continue
			case "missing-event":
				m.Kind, m.Last = "ToClient-disconnected", "a message was not queued for a disconnected session within two seconds; "+
					"call ToClient for disconnected sessions as for connected ones, and Close if a session has ended"
			}
			list = append(list, m)
		}
	}
	slices.SortFunc(list, func(a, b push.MisuseStatus) int { return cmp.Compare(a.Kind, b.Kind) })
	return list
}

// withMisuses is a *push.Engine, or a type that embeds one.
type withMisuses interface{ Misuses() []push.MisuseStatus }

// misuseError is a mistake in the result of Host.Close.
type misuseError push.MisuseStatus

func (m misuseError) Unwrap() error { return push.ErrMisuse }

func (m misuseError) Error() string {
	return fmt.Sprintf("pushhost: %s (%d times): %s", m.Kind, m.Times, m.Last)
}

// checker finds the mistakes of a server. Its methods, and those of
// sessionCheck, do nothing if the receiver is nil.
type checker struct {
	host *Host
	// returnsErrors is Config.Strict. It is false if only a test of package
	// pushtest has turned the checks on.
	returnsErrors bool
	// seesAll is set if no other node calls Message for this Host's sessions.
	seesAll bool
	seed    maphash.Seed

	// mu guards the fields below, and those of each sessionCheck.
	mu     sync.Mutex
	found  map[string]push.MisuseStatus // by kind
	counts [numCounts]int
	// isHostClosed is set when Host.Close has returned.
	isHostClosed bool
	// messages contains the recent messages.
	messages map[messageKey]*messageCheck
	accounts map[string]*probe.Calls
	// unclosed contains the sessions for which the server has called none of
	// Close, Move and State.
	unclosed map[*Session]unclosed
}

// unclosed says what has become of a session that the server has not closed.
type unclosed uint8

const (
	stillConnected unclosed = iota
	stillResumable          // Host.Close ends it, which is no mistake
	replaced                // the package has ended it
)

// These constants are the indexes of checker.counts.
const (
	calledOpen = iota
	newSessions
	calledClose
	calledToClient
	calledFromClient
	calledDisconnected
	calledMessage
	calledOffline
	archivedMessages
	undeliveredMessages // messages that were not archived, for accounts without a session
	deliverableMessages // messages for accounts with a session
	acknowledgements
	missedAcknowledgements // signs that a client has sent an <a/> that the package has not seen
	resumedWhileConnected
	numCounts
)

const (
	// tooOften is the number of signs of a mistake that is no longer chance.
	tooOften = 3
	// maxChecked limits each map of the checks.
	maxChecked = 1 << 16
	// maxMessageDelay is how long after ToClient the server may call Message.
	maxMessageDelay = 2 * time.Second
)

type messageKey struct{ account, content string }

// messageCheck contains the calls for one message.
type messageCheck struct {
	reported  bool          // set by Message
	archiveID string        // the argument of Message
	awayAt    time.Duration // the time of Message, if the account had no session
	sentAt    time.Duration // the time of ToClient, if that was called first
	sentID    string        // the ID that the message had then
}

func newChecker(h *Host, cfg push.Config) *checker {
	_, isLocal := h.engine.(withMisuses)
	return &checker{
		host: h, returnsErrors: cfg.Strict, seesAll: isLocal && cfg.Liveness == nil, seed: maphash.MakeSeed(),
		found: make(map[string]push.MisuseStatus), messages: make(map[messageKey]*messageCheck),
		accounts: make(map[string]*probe.Calls), unclosed: make(map[*Session]unclosed),
	}
}

func init() {
	probe.Opened = func(host any, account string) bool { return probe.CallsFor(host, account).Open > 0 }
	probe.CallsFor = func(host any, account string) probe.Calls {
		c := host.(*Host).strict
		if !c.lock() {
			return probe.Calls{}
		}
		defer c.mu.Unlock()
		return *c.calls(account)
	}
}

// calls returns the counts of an account. c.mu must be held.
func (c *checker) calls(account string) *probe.Calls {
	n := c.accounts[account]
	if n == nil {
		if n = new(probe.Calls); len(c.accounts) < maxChecked {
			c.accounts[account] = n
		}
	}
	return n
}

// lock locks c and returns true, unless c is nil.
func (c *checker) lock() bool {
	if c != nil {
		c.mu.Lock()
	}
	return c != nil
}

// report counts a mistake. c.mu must be held.
func (c *checker) report(kind, format string, args ...any) {
	m := push.MisuseStatus{Kind: kind, Times: c.found[kind].Times + 1, Last: fmt.Sprintf(format, args...)}
	if c.found[kind] = m; m.Times == 1 {
		go c.host.log.Warn("pushhost: the server has made a mistake", "kind", kind, "what", m.Last)
	}
}

// closed is called when Host.Close returns. Until then, a server cannot always
// keep messages from arriving.
func (c *checker) closed() {
	if c.lock() {
		defer c.mu.Unlock()
		c.isHostClosed = true
	}
}

func (c *checker) afterClose(method string) {
	if !c.lock() {
		return
	}
	defer c.mu.Unlock()
	if c.isHostClosed {
		c.report(method+"-late", "%s was called after Host.Close; close the clients' streams first", method)
	}
}

func (c *checker) unreadable(err error) {
	if c.lock() {
		defer c.mu.Unlock()
		c.report("element", "an element cannot be read, so it may notify needlessly; unless its sender is at fault, pass exactly one element in each call: %v", err)
	}
}

// list returns the mistakes that were found so far.
func (c *checker) list() []push.MisuseStatus {
	if !c.lock() {
		return nil
	}
	defer c.mu.Unlock()
	c.checkMessages(maxMessageDelay)
	if c.counts[acknowledgements] == 0 && c.counts[missedAcknowledgements] >= tooOften {
		c.counts[missedAcknowledgements] = 0
		c.report("FromClient-ack", "no <a/> has ever reached FromClient, so connected devices are notified; "+
			"pass all elements to FromClient, and request an acknowledgement (<r/>) after each message")
	}
	return slices.Collect(maps.Values(c.found))
}

// closing reports the calls that the server has never made.
func (c *checker) closing() {
	if !c.lock() {
		return
	}
	defer c.mu.Unlock()
	c.checkMessages(0)
	never := func(call, instead int, kind, text string) {
		if c.counts[call] == 0 && c.counts[instead] > 0 {
			c.report(kind, "%s", text)
		}
	}
	never(calledOpen, calledMessage, "Open-missing",
		"Open was never called; call it when a client has bound a resource")
	never(calledFromClient, newSessions, "FromClient-missing",
		"FromClient was never called; call it for each element that a client sends")
	never(calledToClient, deliverableMessages, "ToClient-missing",
		"ToClient was never called; call it for each element that is sent to a client")
	if c.counts[archivedMessages] == 0 {
		never(calledOffline, undeliveredMessages, "Offline-missing",
			"no message was archived, and Offline was never called; call it for each message that is stored offline")
	}
	maps.DeleteFunc(c.unclosed, func(_ *Session, u unclosed) bool { return u == stillResumable })
	for s, u := range c.unclosed {
		if u == replaced || c.counts[calledClose] == 0 && len(c.unclosed) >= tooOften {
			c.report("Close-missing", "Session.Close was not called for %q; call it when a session ends, "+
				"also if it is replaced or not resumed, and call Open only once for each session", words.Cut(s.jid, 100))
		}
	}
}

// checkMessages reports the messages that were sent to a client at least age
// ago, and for which Message was not called. c.mu must be held.
func (c *checker) checkMessages(age time.Duration) {
	for key, m := range c.messages {
		if !m.reported && c.host.now()-m.sentAt >= age {
			delete(c.messages, key)
			c.report("Message-missing", "Message was not called for a message to %q; "+
				"call it for each message, or devices without a session are not notified", words.Cut(key.account, 100))
		}
	}
}

// messageCheck returns the calls for a message, or nil if the message cannot be
// recognised or is not important. c.mu must be held.
func (c *checker) messageCheck(account string, st *push.Stanza) *messageCheck {
	key := messageKey{account, contentID(st)}
	if key.content == "" || st.Class == push.ClassPlain || st.Kind != push.KindMessage ||
		st.Type == push.MessageGroupchat || st.Type == push.MessageHeadline {
		return nil
	}
	if len(c.messages) >= maxChecked {
		c.checkMessages(maxMessageDelay)
		clear(c.messages)
	}
	if c.messages[key] == nil {
		c.messages[key] = new(messageCheck)
	}
	return c.messages[key]
}

// message checks a call of Message.
func (c *checker) message(account, archiveID string, st *push.Stanza) {
	if c == nil {
		return
	}
	hasSession := false
	if a := c.host.loadAccount(account); a != nil {
		a.mu.Lock()
		hasSession = len(a.sessions) > 0
		a.mu.Unlock()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[calledMessage]++
	c.calls(account).Message++
	if archiveID != "" {
		c.calls(account).Archived++
		c.counts[archivedMessages]++
	}
	m := c.messageCheck(account, st)
	if m == nil {
		return
	}
	if addr.Bare(st.To) == account && hasSession {
		c.counts[deliverableMessages]++
	} else if addr.Bare(st.To) == account && st.Class == push.ClassImportant && !st.NoStore {
		c.counts[undeliveredMessages]++
		m.awayAt = max(c.host.now(), 1)
	}
	switch {
	case m.reported && archiveID != "" && archiveID == m.archiveID:
		c.report("Message-twice", "Message was called twice for the message %q; call it once for each account", words.Cut(archiveID, 64))
	case m.reported || m.sentID == "":
	case c.host.now()-m.sentAt >= maxMessageDelay:
		c.report("Message-late", "Message was called %v after ToClient; call it at once, or devices are notified of messages that they have", (c.host.now() - m.sentAt).Round(time.Second))
	case archiveID != "" && m.sentID != archiveID:
		c.reportUnstamped()
	}
	m.reported, m.archiveID = true, archiveID
}

// offline checks a call of Offline.
func (c *checker) offline(account string, st *push.Stanza) {
	if !c.lock() {
		return
	}
	defer c.mu.Unlock()
	c.counts[calledOffline]++
	c.calls(account).Offline++
	if m := c.messages[messageKey{account, contentID(st)}]; m != nil && m.awayAt != 0 {
		if c.host.now()-m.awayAt >= maxMessageDelay && m.archiveID == "" {
			c.report("Offline-late", "Offline was called more than %v after Message, so devices are notified late; call it at once", maxMessageDelay)
		}
		m.awayAt = 0
	}
}

func (c *checker) reportUnstamped() {
	c.report("AddStanzaID-missing", "a client's copy of a message lacks the ID that was passed to Message, "+
		"so it can notify twice; add the ID with AddStanzaID before the message is delivered")
}

// sessionCheck finds the mistakes in the calls for one session.
type sessionCheck struct {
	*checker
	s       *Session
	sending atomic.Int32 // the number of calls of ToClient that have not returned

	// sent contains the last element of ToClient, and the hash of its text.
	sent     Element
	sentHash uint64
	// queued contains the hashes of unacknowledged stanzas with an attribute
	// id, and their numbers.
	queued map[uint64]uint32
	// receivedHash is the hash of the last stanza of FromClient.
	receivedHash uint64
	receivedAt   time.Duration
	// timeouts is the number of times that the client was late, since it has
	// last acknowledged all stanzas.
	timeouts int
	// justResumed is set from Resumed until the next call.
	justResumed bool
	isClosed    bool
}

// open checks a call of Open, and returns the checks for its session.
func (c *checker) open(s *Session, client *Client) *sessionCheck {
	if !c.lock() {
		return nil
	}
	defer c.mu.Unlock()
	c.counts[calledOpen]++
	if client.State == nil {
		c.counts[newSessions]++
	}
	if _, err := addr.Parse(client.JID); err != nil || addr.Resource(client.JID) == "" {
		c.report("Open-jid", "Open was called with %q, which is not a full JID; call it after the resource is bound", words.Cut(client.JID, 100))
	}
	c.calls(s.id.Account).Open++
	if len(c.unclosed) < maxChecked {
		c.unclosed[s] = stillConnected
	}
	return &sessionCheck{checker: c, s: s, queued: make(map[uint64]uint32)}
}

// lock locks the checker and returns true, unless k is nil.
func (k *sessionCheck) lock() bool { return k != nil && k.checker.lock() }

func (k *sessionCheck) unusableState() {
	if k.lock() {
		defer k.mu.Unlock()
		k.report("Open-state", "Client.State is not a result of State or Move, so the session's nicknames and presence are lost")
	}
}

// replaced is called when the package ends the session.
func (k *sessionCheck) replaced() {
	if k.lock() {
		defer k.mu.Unlock()
		k.setUnclosed(replaced)
	}
}

// setUnclosed changes the session's entry in k.unclosed, if it has one. k.mu
// must be held.
func (k *sessionCheck) setUnclosed(u unclosed) {
	if _, ok := k.unclosed[k.s]; ok {
		k.unclosed[k.s] = u
	}
}

// released is called for Close, Move and State. The argument closed is set for
// Close.
func (k *sessionCheck) released(closed bool) {
	if k.lock() {
		defer k.mu.Unlock()
		k.counts[calledClose]++
		if _, ok := k.unclosed[k.s]; ok {
			k.calls(k.s.id.Account).Close++
		}
		k.isClosed = k.isClosed || closed
		delete(k.unclosed, k.s)
	}
}

// toClient checks a call of ToClient. The caller must call the result when it
// returns.
func (k *sessionCheck) toClient(e Element) (returned func()) {
	overlaps := k.sending.Add(1) > 1
	runtime.Gosched() // so that simultaneous calls overlap more often
	s, data := k.s, xmlOf(e)
	kind, name := kindOf(e)
	hash := maphash.Bytes(k.seed, data)
	var st push.Stanza
	if kind == push.KindMessage {
		st = k.host.stanza(s.id.Account, e)
	}
	hasID := (kind == push.KindMessage || kind == push.KindIQ) && tagOf(data).id != ""
	// For a delayed message, Message may have been called before a restart.
	isCopy := addr.Bare(tagOf(data).from) == s.id.Account || addr.Bare(st.From) == s.id.Account || isDelayed(data)
	k.mu.Lock()
	previous, previousHash := k.sent, k.sentHash
	k.mu.Unlock()
	changed := previous != nil && maphash.Bytes(k.seed, xmlOf(previous)) != previousHash

	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.counts[calledToClient]++
	k.justResumed, k.sent = false, nil
	switch {
	case overlaps:
		k.report("ToClient-concurrent", "ToClient was called from two goroutines at once; "+
			"call it under the lock that orders the session's stanzas, or acknowledgements are misread")
	case changed:
		k.report("ToClient-changed", "an element has changed after ToClient; pass a copy if the server reuses its buffers")
	case name == "resumed" && s.disconnected:
		k.report("Resumed-missing", "<resumed/> was sent to a disconnected session; call Resumed before that")
	}
	if kind == push.KindNonza || s.ended {
		return k.returned
	}
	if s.counting {
		k.sent, k.sentHash = e, hash
	}
	if s.counting && hasID && len(s.repeats) == 0 {
		if len(k.queued) >= maxQueue || len(s.entries) == 0 {
			clear(k.queued)
		}
		if n, ok := k.queued[hash]; ok && int32(n-s.entries[0].number) >= 0 {
			k.report("ToClient-twice", "a stanza was passed to ToClient twice, so acknowledgements are misread; "+
				"call ToClient once, and Resumed before the queue is sent again")
		}
		k.queued[hash] = s.numbered + 1
	}
	if isCopy || s.restored || !k.seesAll || len(s.repeats) > 0 {
		return k.returned
	}
	switch m := k.messageCheck(s.id.Account, &st); {
	case m == nil:
	case !m.reported && m.sentID == "":
		m.sentAt, m.sentID = k.host.now(), st.ID
	case m.archiveID != "" && !st.Archived && st.ID != m.archiveID:
		k.reportUnstamped()
	}
	return k.returned
}

func (k *sessionCheck) returned() { k.sending.Add(-1) }

// fromClient checks a call of FromClient.
func (k *sessionCheck) fromClient(data []byte) {
	if k == nil {
		return
	}
	t, s := tagOf(data), k.s
	s.account.mu.Lock()
	defer s.account.mu.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	k.counts[calledFromClient]++
	k.justResumed = false
	hash := maphash.Bytes(k.seed, data)
	switch {
	case s.ended && k.isClosed:
		k.report("FromClient-late", "FromClient was called after Session.Close; close the session when its stream is read no more")
	case t.name == "iq" && t.id != "" && hash == k.receivedHash &&
		k.host.now()-k.receivedAt < 10*time.Millisecond:
		k.report("FromClient-twice", "an IQ was passed to FromClient twice; call it once for each element")
	case s.late && t.name != "a": // the client is connected, so it has probably acknowledged
		k.counts[missedAcknowledgements]++
	}
	k.receivedHash, k.receivedAt = hash, k.host.now()
}

// The following methods are called with account.mu held.

// unacknowledged is called when a connected client has not acknowledged
// stanzas.
func (k *sessionCheck) unacknowledged() {
	if k.lock() {
		defer k.mu.Unlock()
		k.counts[missedAcknowledgements]++
	}
}

// timedOut is called when the client is late.
func (k *sessionCheck) timedOut() {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.counts[missedAcknowledgements]++
	if k.timeouts++; k.timeouts == tooOften {
		k.report("ToClient-surplus", "a client sends acknowledgements, but never for all stanzas; "+
			"request one (<r/>) after each message, and call ToClient only for stanzas that the client counts")
	}
}

// acknowledged checks an <a/> of the client.
func (k *sessionCheck) acknowledged(h uint32) {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.counts[acknowledgements]++
	if int32(h-k.s.acked) >= int32(len(k.s.entries)) {
		k.timeouts = 0
	}
	if s := k.s; s.disconnected && int32(h-s.sentBeforeLoss) > 0 {
		k.report("Resumed-missing", "a disconnected client has acknowledged new stanzas; "+
			"call Resumed when it resumes its session, and do not call Disconnected for its old connection afterwards")
	}
	k.checkNumber(h)
}

// checkNumber checks the number of stanzas that the client has received. k.mu
// must be held.
func (k *sessionCheck) checkNumber(h uint32) {
	switch s := k.s; {
	case !s.counting:
		k.reportNotCounting()
	case s.mayHaveReceived < 0 && int32(h-s.acked) > int32(len(s.entries)):
		k.report("ToClient-missing", "a client has acknowledged more stanzas than ToClient has seen; "+
			"call it for each stanza before it is written, including replies and presence")
	}
}

func (k *sessionCheck) reportNotCounting() {
	k.report("ToClient-enabled", "a session uses stream management, but ToClient has not seen its <enabled/>; "+
		"call Open before that, and pass all elements to ToClient; end a session without stream management with Close")
}

// disconnected checks a call of Disconnected.
func (k *sessionCheck) disconnected() {
	if !k.lock() {
		return
	}
	defer k.mu.Unlock()
	k.counts[calledDisconnected]++
	k.setUnclosed(stillResumable)
	k.justResumed = false
	switch s := k.s; {
	case s.disconnected && !s.restored:
		k.report("Disconnected-twice", "Disconnected was called for a disconnected session; call it once for each lost connection, and Resumed in between")
	case !s.counting:
		k.reportNotCounting()
	case !s.disconnected && len(s.entries) > 0:
		k.counts[missedAcknowledgements]++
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
	k.setUnclosed(stillConnected)
	switch s := k.s; {
	case k.justResumed:
		k.report("Resumed-twice", "Resumed was called twice; call it once for each resumption")
	case !s.disconnected && !s.restored:
		// A client can resume its session before the server notices the loss.
		if k.counts[resumedWhileConnected]++; k.counts[resumedWhileConnected] >= tooOften &&
			k.counts[calledDisconnected] == 0 {
			k.report("Disconnected-missing", "sessions are resumed, but Disconnected was never called, "+
				"so devices are notified late; call it when a connection is lost")
		}
	}
	k.justResumed = true
}
