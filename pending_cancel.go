package push

import (
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/seen"
	"github.com/xmpp-push/push/wishes"
)

// This file cancels notifications whose messages were acknowledged, read or
// retracted. It begins with what a device has received: the stanzas that its
// session acknowledges, and that it has connected again.

// handleAcknowledged is called when a session has acknowledged stanzas. It
// drops the pending notifications of the session's device for these stanzas.
// Notifications of other devices are only dropped if events of this session
// have caused them. The account continues to remember the stanzas, but they no
// longer count as unread.
func (a *Account) handleAcknowledged(e Acknowledged, d *Decision) {
	s := a.session(e.Session.ID)
	if s == nil {
		d.Reason = ReasonUnknownSession
		return
	}
	if s.bound != nil {
		s.bound.markSeriesAcknowledged()
		a.acknowledgeDeliveries(s, e.IDs)
	}
	var buf [16]uint64
	var hashes []uint64 // computed on first use
	for _, r := range a.regs {
		standsIn := a.canStandIn(r, s)
		wasNotified := (s.bound == r || standsIn) && r.notified.Len() > 0
		if !wasNotified && !r.pace.pending() {
			continue
		}
		if hashes == nil {
			hashes = a.appendHashes(buf[:0], e.IDs)
		}
		// r may still be another device's, so only its unread count changes.
		if standsIn {
			for _, h := range hashes {
				r.uncount(h)
			}
		}
		r.acknowledge(s, hashes, &d.Effects)
	}
	s.noteAcknowledged()
}

// acknowledge records that the session s has received the stanzas with the
// given hashes, which must be in ascending order. That is evidence only for the
// registration that s is bound to, and for notifications that s has caused.
func (r *registration) acknowledge(s *session, hashes []uint64, e *Effects) {
	if s.bound == r {
		if slices.ContainsFunc(hashes, r.isOutstanding) {
			r.resetRepeats()
		}
		for _, h := range hashes {
			r.preventRepeat(h)
		}
	}
	concerns := func(b *batch) bool { return s.bound == r || b.session == s }
	isReceived := func(n pendingStanza) bool { return n.isAmong(hashes) && !r.mustRing(n) }
	received := r.pace.stanzasWithdrawn(concerns, isReceived, ReasonAcknowledged)
	r.drop(received, ReasonAcknowledged, "", e)
}

// appendHashes appends the hashes by which registrations remember the stanzas
// with the given IDs, and sorts the result.
func (a *Account) appendHashes(hashes []uint64, ids []string) []uint64 {
	for _, id := range ids {
		if id != "" {
			hashes = append(hashes, a.hash(id))
		}
	}
	slices.Sort(hashes)
	return hashes
}

// preventRepeat records that the device must not be notified of a stanza again.
// The stanza no longer counts as unread.
func (r *registration) preventRepeat(hash uint64) {
	r.uncount(hash)
	if s := r.notified.Find(hash); s != nil {
		s.Flags |= seen.NoRepeat
		s.Rejected = false
	}
}

// isOutstanding reports whether the device was notified of a stanza, and still
// needs it.
func (r *registration) isOutstanding(hash uint64) bool {
	s := r.notified.Find(hash)
	return s != nil && !s.Has(seen.NoRepeat)
}

// resetRepeats is called when the device has made progress with fetching its
// stanzas. It can be notified of the others maxRepeats more times.
func (r *registration) resetRepeats() {
	for s := range r.notified.All() {
		s.Repeats = 0
	}
}

// rememberAgain is like remember, for a stanza that the device was notified of
// before. If the earlier notification is in flight and its publish fails, the
// retry omits the stanza.
func (r *registration) rememberAgain(hash uint64, flags seen.Flags, now time.Time, p *Policy) {
	var repeats uint8
	if s := r.notified.Find(hash); s != nil {
		repeats = s.Repeats + 1
	}
	r.pace.stanzaRepeated(hash)
	r.remember(hash, flags, now, p)
	r.notified.Find(hash).Repeats = repeats
}

// markConnected records that the device is connected again. If the device
// disconnects without acknowledging a stanza, it can be notified of the stanza
// once more (rule R11).
func (r *registration) markConnected() {
	r.stale = false
	r.disconnectedAt = 0
	for s := range r.notified.Newest() {
		if s.Has(seen.ConnectedSince) {
			return // all older stanzas have the flag too
		}
		s.Flags |= seen.ConnectedSince
	}
}

// forgetReturn undoes markConnected when the server has restarted. The server
// has then ended the connection, and the client connects again by itself. So
// the device is not notified of any stanza again.
func (r *registration) forgetReturn() {
	for s := range r.notified.All() {
		s.Flags &^= seen.ConnectedSince
	}
}

// This part remembers the messages that the rules have left to a device's
// session.
//
// Such a message notifies nobody when it arrives, because the session should
// deliver it. If the client does not acknowledge the message, the host reports
// it again, for example in AckDelayed. In the meantime the user may have read
// the message on another device, or its sender may have retracted it. The
// message then must not notify the device.
//
// Hosts do not report timely acknowledgements, and a connection can be dead for
// hours without anybody knowing it. So a message is remembered for as long as
// those that have notified the device; see Policy.RememberFor.
//
// If a message is forgotten too early, the device is notified although that is
// no longer necessary. No notification is lost.

// delivery identifies a message that was left to a device's session.
type delivery struct {
	stanzaHashes
	at unixSeconds // when the message arrived
	// obsolete says why the device needs no notification: ReasonRead,
	// ReasonRetracted, ReasonAcknowledged or ReasonEcho. Otherwise it is
	// ReasonNone.
	obsolete Reason
	// waits is set if the host has reported that the session still waits for
	// the message, and the device was not notified. The host may then report
	// the message again much later.
	waits bool
	// toOtherClient is stanzaFacts.toOtherClient at the message's arrival. That
	// client may be gone when the host reports the message as not queued.
	toOtherClient bool
}

// entry returns d as an unread message.
func (d *delivery) entry() recentStanza { return recentStanza{stanzaHashes: d.stanzaHashes} }

// maxDeliveries limits the deliveries of a registration. Three quarters of them
// are always kept, which is more than package pushhost holds for a session.
const maxDeliveries = 1536

// addDelivery remembers a message that was left to the device's session, and
// returns its entry.
func (r *registration) addDelivery(hashes stanzaHashes, now time.Time) *delivery {
	if len(r.deliveries) >= maxDeliveries {
		r.dropOldestDeliveries(maxDeliveries / 4)
	}
	r.deliveries = seen.Grown(r.deliveries)
	r.deliveries = append(r.deliveries, delivery{stanzaHashes: hashes, at: toSeconds(now)})
	return &r.deliveries[len(r.deliveries)-1]
}

// dropOldestDeliveries forgets n deliveries. It prefers those for which the
// session is not known to wait.
func (r *registration) dropOldestDeliveries(n int) {
	kept := r.deliveries[:0]
	for _, d := range r.deliveries {
		if n > 0 && !d.waits {
			n--
			continue
		}
		kept = append(kept, d)
	}
	r.deliveries = slices.Delete(kept, 0, n)
}

// setWaiting records whether the session still waits for the message with the
// given hash.
func (r *registration) setWaiting(hash uint64, waits bool) {
	for i := range r.deliveries {
		if d := &r.deliveries[i]; d.hash == hash {
			d.waits = waits
		}
	}
}

// acknowledgeDeliveries is called when the bound session s has acknowledged the
// messages with the given IDs. If the device has an older session, that session
// can still report these messages after s has ended.
func (a *Account) acknowledgeDeliveries(s *session, ids []string) {
	r := s.bound
	isOlder := func(o *session) bool { return o != s && o.claims(r.Key) }
	hasOlder := slices.ContainsFunc(a.sessions, isOlder)
	if !hasOlder && !r.hasWaitingDelivery() {
		return
	}
	var buf [16]uint64
	hashes := a.appendHashes(buf[:0], ids)
	for i := range r.deliveries {
		d := &r.deliveries[i]
		if _, found := slices.BinarySearch(hashes, d.hash); !found {
			continue
		}
		d.waits = false
		if hasOlder && d.obsolete == ReasonNone {
			d.obsolete = ReasonAcknowledged
		}
	}
}

// forgetAcknowledged is called when a session leaves r for another
// registration. Its acknowledgements may have been those of another device.
func (r *registration) forgetAcknowledged() {
	for i := range r.deliveries {
		if d := &r.deliveries[i]; d.obsolete == ReasonAcknowledged {
			d.obsolete = ReasonNone
		}
	}
}

// hasWaitingDelivery reports whether the session waits for a message.
func (r *registration) hasWaitingDelivery() bool {
	return slices.ContainsFunc(r.deliveries, func(d delivery) bool { return d.waits })
}

// waitsForObsolete reports whether the session may wait for a message that was
// read, retracted, or meant for another client. Without a snapshot, that
// message would notify the device after a restart. It ignores delivery.waits,
// because the host need not have reported the message yet.
func (r *registration) waitsForObsolete() bool {
	return slices.ContainsFunc(r.deliveries, func(d delivery) bool {
		return d.obsolete != ReasonNone || d.toOtherClient
	})
}

// arrivalOf returns delivery.at for the message with the given hash, or zero.
func (r *registration) arrivalOf(hash uint64) unixSeconds {
	for i := range r.deliveries {
		if d := &r.deliveries[i]; d.hash == hash {
			return d.at
		}
	}
	return 0
}

// whyObsolete returns why the message with the given hash need no longer notify
// the device, or ReasonNone.
func (r *registration) whyObsolete(hash uint64) Reason {
	for i := range r.deliveries {
		d := &r.deliveries[i]
		if d.hash == hash && d.obsolete != ReasonNone {
			return d.obsolete
		}
	}
	return ReasonNone
}

// wasToOtherClient returns delivery.toOtherClient for the latest arrival of the
// message with the given hash.
func (r *registration) wasToOtherClient(hash uint64) bool {
	for _, d := range slices.Backward(r.deliveries) {
		if d.hash == hash {
			return d.toOtherClient
		}
	}
	return false
}

// readDeliveries marks the deliveries that the user has read, and reports
// whether there are any. If the device was notified of some of them meanwhile,
// readDeliveries appends their hashes to notified.
func (r *registration) readDeliveries(rr *readRange, notified []uint64) (_ []uint64, found bool) {
	first := 0
	end := len(r.deliveries)
	if rr.upTo != "" {
		end = 1 + slices.IndexFunc(r.deliveries, func(d delivery) bool {
			return rr.endsAt(d.entry())
		})
	} else if rr.isCopy { // later messages may have arrived since the original
		return notified, false
	}
	// The user cannot have read messages on a device that lacks them. Only the
	// message that a marker names is certainly there.
	if rr.isOn(r) {
		if rr.upTo == "" {
			return notified, false
		}
		first = max(end-1, 0)
	}
	for i := first; i < end; i++ {
		d := &r.deliveries[i]
		if !rr.covers(d.entry()) {
			continue
		}
		found = true
		if d.obsolete == ReasonRead || d.obsolete == ReasonRetracted {
			continue
		}
		d.obsolete = ReasonRead
		if r.notified.Has(d.hash) {
			notified = append(notified, d.hash)
		}
	}
	return notified, found
}

// retractDeliveries marks the deliveries that match the target of a retraction.
func (r *registration) retractDeliveries(t *stanzaTarget) {
	for i := range r.deliveries {
		if d := &r.deliveries[i]; t.matches(d.entry()) {
			d.obsolete = ReasonRetracted
		}
	}
}

// pruneDeliveries forgets the deliveries that are older than maxAge.
func (r *registration) pruneDeliveries(now time.Time, maxAge time.Duration) {
	r.deliveries = slices.DeleteFunc(r.deliveries, func(d delivery) bool {
		return now.Sub(d.at.Time()) > maxAge
	})
	r.deliveries = seen.Shrunk(r.deliveries)
}

// This part withdraws the notifications of messages that the user has read.

// handleOwn handles a message that the user has sent. The argument rr contains
// what is known about the message's event.
func (a *Account) handleOwn(st *Stanza, rr readRange, now time.Time, e *Effects) {
	rr.session = a.sessionOf(addr.Resource(st.From))
	if rr.session != nil && !st.isAutomatic() {
		rr.session.markActive(now)
	}
	if addr.Bare(st.To) == a.jid() || st.To == "" {
		return
	}
	chat := st.conversation(a.jid())
	if st.makesAcquaintance() && a.anyClientWants(ignoresStrangers) {
		a.noteWritten(a.shortHash(chat), now)
	}
	upTo, reads := st.marksRead()
	if !reads || st.Content == ContentCallEnd {
		return
	}
	// The stanza may be a private message to an occupant of a room, even if it
	// lacks the element <x/> that says so (XEP-0045 §7.5).
	if chat == addr.Bare(st.To) && (a.hasRecent(st.To) || a.isRoom(chat)) {
		chat = st.To
	}
	rr.chat = a.markedChat(chat, upTo, now)
	rr.upTo = upTo
	a.markRead(rr, now, e)
}

// ignoresStrangers reports whether a client wants no notifications for messages
// of strangers.
func ignoresStrangers(w *wishes.Wishes) bool { return w.IgnoreUnknown }

// handleReflection handles a message that the user has sent to a room and that
// the room has sent back. The message shows that the user has read the earlier
// messages of the room.
//
// A line that she has written in the network behind a gateway such as slidge
// does not read the group. It has a <delay/>, and can be older than messages
// that she has not seen.
func (a *Account) handleReflection(st *Stanza, now time.Time, e *Effects) {
	if upTo, reads := st.marksRead(); reads {
		a.markRead(readRange{chat: st.conversation(a.jid()), upTo: upTo, isCopy: true}, now, e)
	}
}

// handleDisplayed does the same as markRead, but takes the address of the chat
// in the form that clients publish. For private messages in a room, this is the
// occupant's full JID (XEP-0490 §4.1).
func (a *Account) handleDisplayed(ev Displayed, now time.Time, e *Effects) Reason {
	chat := addr.Spelled(ev.Chat)
	bare := addr.Bare(chat)
	isOccupant := a.hasRecent(chat) || a.isRoom(bare) || a.hasMissingIn(chat)
	if !isOccupant {
		chat = bare
	}
	chat = a.markedChat(chat, ev.UpTo, now)
	return a.markRead(readRange{chat: chat, upTo: ev.UpTo, session: a.session(ev.Session)}, now, e)
}

// markedChat returns the chat that the user has read if the user has sent a
// marker for the message upTo to the given address. Usually that is the address
// itself. But if a room has sent the message, and the address can be the user's
// own address in that room, the result is the room (see isPrivateMarker).
func (a *Account) markedChat(address, upTo string, now time.Time) string {
	room, nick, _ := strings.Cut(address, "/")
	if nick == "" || upTo == "" {
		return address
	}
	if info := a.knownInfo(room, now); info != nil && info.Nick != "" && !info.hasNick(nick) {
		return address
	}
	id := a.shortHash(upTo)
	if a.anyRecent(room, func(n recentStanza) bool { return n.roomID == id }) {
		return room
	}
	return address
}

// readRange says which stanzas the user has read.
type readRange struct {
	chat string
	// upTo is an ID of the last stanza that the user has read. If it is empty,
	// the user has read the whole chat.
	upTo string
	// session is the session in which the user has read the chat, or nil if it
	// is unknown.
	session *session
	// isCopy is set if the sign of reading is a copy of something that the user
	// has sent earlier, such as a stanza in a session's queue.
	isCopy bool
	// mayBeOld is set if this copy may have waited in a queue for long.
	mayBeOld bool
	// order is the result of applier.stanzaOrder, and index is the index of
	// this copy. The stanzas that follow it in its queue stay unread.
	order map[uint64]int
	index int

	// last contains the hashes by which an entry can match chat and upTo.
	// markRead sets it, and sets regs to the account's registrations.
	last stanzaHashes
	regs []*registration
}

// covers reports whether n is a stanza of the chat that the user can have read.
// Reading a chat does not stop a call.
func (rr *readRange) covers(n recentStanza) bool {
	if !n.isUnreadIn(rr.last.chat) || n.kind == callRings {
		return false
	}
	if i, inQueue := rr.order[n.hash]; inQueue {
		return i <= rr.index
	}
	// Without evidence that it was read, a message must notify once.
	isPending := func(r *registration) bool { return r.pace.isPending(n.hash) }
	return rr.hasKnownEnd() || !slices.ContainsFunc(rr.regs, isPending)
}

// hasKnownEnd reports whether there is evidence of how far the user has read.
// An old message of the user says nothing about those that have arrived since.
func (rr *readRange) hasKnownEnd() bool { return rr.upTo != "" || !rr.mayBeOld }

// endsAt reports whether n is the stanza with the ID rr.upTo, which must not be
// empty.
func (rr *readRange) endsAt(n recentStanza) bool {
	return rr.covers(n) &&
		(n.hash == rr.last.hash || n.message == rr.last.message || n.roomID == rr.last.roomID)
}

// isOn reports whether the user has read the chat on the device of r.
func (rr *readRange) isOn(r *registration) bool {
	return rr.session != nil && rr.session.bound == r
}

// markRead drops the notifications for the stanzas that the user has read, and
// corrects the unread count. It returns ReasonUnknownStanza if the account
// knows none of these stanzas, and otherwise ReasonNone.
func (a *Account) markRead(rr readRange, now time.Time, e *Effects) Reason {
	result := ReasonUnknownStanza
	if rr.hasKnownEnd() && a.dropReadMissing(rr.chat, rr.upTo) {
		result = ReasonNone
	}
	if !a.remembersStanzas() {
		return result
	}
	rr.regs = a.regs
	chat := a.hash(rr.chat)
	rr.last = stanzaHashes{
		hash:    a.hash(rr.upTo),
		chat:    shorten(chat),
		message: a.pairHash(chat, rr.upTo),
		roomID:  a.shortHash(rr.upTo),
	}
	var buf [16]uint64
	hashes := a.readRecent(&rr, buf[:0])
	a.uncountAnswers(&rr, now)
	for _, r := range a.regs {
		var found bool
		hashes, found = r.readDeliveries(&rr, hashes)
		if found {
			result = ReasonNone
		}
	}
	if len(hashes) == 0 {
		return result
	}
	slices.Sort(hashes)
	for _, r := range a.regs {
		r.forgetAlerts(rr.last.chat)
		_, showsTooMany := a.withdraw(r, hashes, ReasonRead, e)
		if rr.isOn(r) {
			r.stale = false
		} else if showsTooMany {
			a.scheduleCountUpdate(r, now)
		}
	}
	return ReasonNone
}

// readRecent marks the entries of a.recent that the user has read, and
// appends their hashes to the argument hashes. It removes the entries that are
// no longer needed.
func (a *Account) readRecent(rr *readRange, hashes []uint64) []uint64 {
	end := len(a.recent)
	var buf [16]uint64
	var newer []uint64
	if rr.upTo != "" {
		end = 1 + slices.IndexFunc(a.recent, rr.endsAt)
		newer = a.appendNewer(buf[:0], rr)
	}
	kept := a.recent[:0]
	for i, n := range a.recent {
		_, isNewer := slices.BinarySearch(newer, n.hash)
		if i >= end || isNewer || !rr.covers(n) {
			kept = append(kept, n)
			continue
		}
		hashes = append(hashes, n.hash)
		switch {
		case n.isCall():
			kept = append(kept, n)
		case n.message != 0 && n.kind != skippedStanza: // later stanzas can refer to it
			n.read = true
			kept = append(kept, n)
		}
	}
	a.recent = kept
	return hashes
}

// appendNewer appends the hashes of the chat's entries that follow the last
// entry of the stanza rr.upTo, and sorts the result.
//
// The list a.recent has the order of the notifications. A session can report an
// old message after a newer one has notified another device. The newer message
// then has entries before and after the old one, and must stay unread.
func (a *Account) appendNewer(hashes []uint64, rr *readRange) []uint64 {
	for _, n := range slices.Backward(a.recent) {
		if rr.endsAt(n) {
			break
		}
		if rr.covers(n) {
			hashes = append(hashes, n.hash)
		}
	}
	slices.Sort(hashes)
	return hashes
}

// withdraw drops the pending notifications for the stanzas with the given
// hashes, and corrects the unread count. The hashes must be in ascending order.
//
// The result unsent reports whether an unread stanza among them was still
// waiting to be sent. The result showsTooMany reports whether the device must
// be sent its new unread count (Policy.TellRead).
func (a *Account) withdraw(r *registration, hashes []uint64, reason Reason,
	e *Effects) (unsent, showsTooMany bool) {
	for _, h := range hashes {
		r.markStaleIfSent(h)
	}
	before := r.unread
	batches := r.pace.stanzasWithdrawn(anyBatch, func(n pendingStanza) bool {
		return n.isAmong(hashes)
	}, reason)
	var waiting int32
	for i := range batches {
		waiting += batches[i].count[ClassImportant] + batches[i].count[ClassUrgent]
	}
	r.drop(batches, reason, "", e)
	for _, h := range hashes {
		r.preventRepeat(h)
	}
	return waiting > 0, a.policy.TellRead && r.unread+waiting < before
}

// markStaleIfSent is called when the stanza with the given hash is outdated. It
// records if the device may show a notification of that stanza.
func (r *registration) markStaleIfSent(hash uint64) {
	if r.notified.Has(hash) && !r.pace.isWaiting(hash) {
		r.stale = true
	}
}

// scheduleCountUpdate schedules a silent notification that updates the unread
// count on the device.
func (a *Account) scheduleCountUpdate(r *registration, now time.Time) {
	if a.policy.traits(r).Loud {
		return
	}
	r.pace.batchFrom(nil).countChanged(now)
	r.pace.scheduled(r.pace.wakeAt(toInstant(now.Add(a.policy.Delay))), 0)
}

// This part withdraws or changes the notification of a message that is
// retracted or corrected.

// handleRetraction drops the pending notifications for a stanza that its sender
// has retracted (XEP-0424) or that a moderator has removed from a room
// (XEP-0425).
func (a *Account) handleRetraction(st *Stanza, now time.Time, e *Effects) {
	if !st.hasTarget() {
		return
	}
	t := a.target(st)
	isRetracted := func(s missingStanza) bool {
		return t.matches(a.recentEntry(&s.Stanza, a.hash(s.ID), s.MessageID))
	}
	for _, r := range a.regs {
		r.retractDeliveries(&t)
		if r.hasMissing() {
			r.missing.stanzas = slices.DeleteFunc(r.missing.stanzas, isRetracted)
		}
	}
	hashes := a.recentMatches(&t)
	if len(hashes) == 0 {
		return
	}
	for _, r := range a.regs {
		unsent, showsTooMany := a.withdraw(r, hashes, ReasonRetracted, e)
		if showsTooMany {
			a.scheduleCountUpdate(r, now)
		}
		// The device was not notified, so the next reaction may notify it.
		if unsent && t.reaction {
			for _, h := range hashes {
				r.notified.Forget(h)
			}
		}
	}
	// A reaction is remembered, so that the next one does not notify again.
	if t.reaction {
		return
	}
	// So is a room's message, because its retraction wakes the notified devices.
	for i, n := range a.recent {
		if st.Type == MessageGroupchat && n.kind == ordinaryMessage && t.matches(n) {
			a.recent[i].read = true
		}
	}
	a.recent = slices.DeleteFunc(a.recent, t.matchesUnread)
}

// recentMatches returns the hashes of the unread entries in a.recent that match
// t, in ascending order.
func (a *Account) recentMatches(t *stanzaTarget) (hashes []uint64) {
	for _, n := range a.recent {
		if t.matchesUnread(n) {
			hashes = append(hashes, n.hash)
		}
	}
	sortUnique(&hashes)
	return hashes
}

// handleCorrection handles a correction (XEP-0308). If the notification of the
// earlier message is still pending, its next try contains the corrected text.
func (a *Account) handleCorrection(st *Stanza) {
	if !st.hasTarget() {
		return
	}
	i := slices.IndexFunc(a.recent, a.target(st).matchesUnread)
	if i < 0 {
		return
	}
	h := a.recent[i].hash
	for _, r := range a.regs {
		if !isDraft(st) {
			r.markStaleIfSent(h)
		}
		for b := range r.pace.batches {
			b.corrected(h, st.Body)
		}
	}
}

// stanzaTarget identifies the earlier stanza to which another stanza refers.
type stanzaTarget struct {
	// The other stanza refers to the earlier one by an ID. There are three
	// kinds of such IDs, so there are three hashes of the ID. The method
	// matches compares id with recentStanza.hash, message with
	// recentStanza.message, and roomID with recentStanza.roomID.
	id              uint64
	message, roomID uint32
	// chat is the hash of the chat's address.
	chat uint32
	// sender is the hash of the sender.
	sender uint32
	// anybody is set if the earlier stanza can be from anybody, because the
	// room itself refers to it. Otherwise it must be from the same sender.
	anybody bool
	// reaction is set if the earlier stanza is a reaction of the same sender.
	reaction bool
}

// target returns the target of st. It matches only stanzas that the sender of
// st may change.
func (a *Account) target(st *Stanza) stanzaTarget {
	who := a.senderHash(st)
	id := st.Details.Target
	t := stanzaTarget{chat: a.shortHash(st.conversation(a.jid())), sender: shorten(who)}
	if st.Content == ContentReaction || st.Content == ContentReactionRemoval {
		t.reaction = true
		t.message = a.reactionHash(who, id)
		return t
	}
	t.id = a.hash(id)
	t.message = a.pairHash(who, id)
	t.roomID = a.shortHash(id)
	isFromRoom := st.Type == MessageGroupchat && addr.Resource(st.From) == ""
	t.anybody = st.Content == ContentModeration && isFromRoom
	return t
}

// matches reports whether n is the entry of the earlier stanza.
func (t *stanzaTarget) matches(n recentStanza) bool {
	switch {
	case n.chat != t.chat || n.isCall():
		return false
	case n.message == t.message: // this hash includes the sender
		return true
	case t.reaction:
		return false
	}
	hasID := n.roomID == t.roomID || n.hash == t.id
	return hasID && (t.anybody || n.sender == t.sender)
}

// matchesUnread is like matches, but returns false if the user has read the
// stanza. There is then no notification to change.
func (t stanzaTarget) matchesUnread(n recentStanza) bool { return !n.read && t.matches(n) }
