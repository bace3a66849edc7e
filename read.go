package push

import (
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/seen"
	"github.com/xmpp-push/push/wishes"
)

// This file withdraws notifications when a message is read, acknowledged,
// retracted or corrected.

// refers reports whether a stanza can refer to an earlier stanza.
func (st *Stanza) refers(account string) bool {
	switch st.Content {
	case ContentCorrection, ContentRetraction, ContentModeration, ContentReactionRemoval:
		return true
	}
	return st.isPrivateMarker() || strings.HasPrefix(st.From, account) && addr.Bare(st.From) == account
}

// applyToEarlier checks whether the stanza with the index i says something
// about earlier stanzas. For example, it can correct or retract a message, or
// show that the user has read a chat. applyToEarlier then updates the
// notifications of the earlier stanzas.
func (j *judgement) applyToEarlier(stanzas []Stanza, i int, e *Effects) {
	a, st, now := j.a, &stanzas[i], j.f.Now
	if !st.isMessage() || st.Type == MessageError || st.History {
		return
	}
	rd := reading{later: j.after(stanzas, i), isCopy: j.event != onArchiveAdded}
	switch {
	case addr.Bare(st.From) == a.jid():
		a.handleOwn(st, rd, now, e)
	case st.isPrivateMarker():
		if a.isFromOwnNick(st, i, &j.f) {
			rd.chat = addr.Bare(st.From)
			rd.upTo = st.Details.Target
			a.markRead(rd, now, e)
		}
	case st.Content == ContentRetraction, st.Content == ContentModeration,
		st.Content == ContentReactionRemoval:
		a.handleRetraction(st, now, e)
	case st.Content == ContentCorrection:
		a.handleCorrection(st)
	}
}

// handleOwn handles a message that the user has sent. The argument rd contains
// what is known about the message's event.
func (a *Account) handleOwn(st *Stanza, rd reading, now time.Time, e *Effects) {
	rd.session = a.sessionOf(addr.Resource(st.From))
	if rd.session != nil && !st.isAutomatic() {
		rd.session.markActive(now)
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
	rd.chat = a.markedChat(chat, upTo, now)
	rd.upTo = upTo
	a.markRead(rd, now, e)
}

// ignoresStrangers reports whether a client wants no notifications for messages
// of strangers.
func ignoresStrangers(w *wishes.Wishes) bool { return w.IgnoreUnknown }

// marksRead is called for a stanza that the user has sent. It reports whether
// the stanza shows that the user has read the chat.
//
// If the stanza is a marker (XEP-0333), the user has read the chat up to the
// message with the ID upTo. Otherwise upTo is empty, and the user has read the
// whole chat. This is the case after a message, a correction, a retraction, or
// a chat state that shows that the chat is open. A receipt does not show that
// the user has read anything.
//
// Copies of sent messages have ContentSent, even if they are markers. Markers
// are recognised by Details.Target.
func (st *Stanza) marksRead() (upTo string, reads bool) {
	switch {
	case st.Class >= ClassImportant, st.Content == ContentSent && st.Body != "", st.Open,
		st.Content == ContentCorrection, st.Content == ContentRetraction:
		return "", true
	case st.Details != nil && st.Details.Target != "":
		return st.Details.Target, true
	}
	return "", false
}

// handleReflection handles a message that the user has sent to a room and that
// the room has sent back. It shows that the user has read the earlier messages
// of the room.
func (a *Account) handleReflection(st *Stanza, now time.Time, e *Effects) {
	if upTo, reads := st.marksRead(); reads {
		a.markRead(reading{chat: st.conversation(a.jid()), upTo: upTo, isCopy: true}, now, e)
	}
}

// sessionOf returns the account's session with the given resource, or nil.
func (a *Account) sessionOf(resource string) *session {
	if resource == "" {
		return nil
	}
	h := resourceHash(resource)
	for _, s := range a.sessions {
		if s.resource == h {
			return s
		}
	}
	return nil
}

// hasRecent reports whether the account remembers a stanza of the chat.
func (a *Account) hasRecent(chat string) bool {
	return a.anyRecent(chat, func(recentStanza) bool { return true })
}

// isRoom reports whether the account remembers a stanza that shows that the
// chat is a room.
func (a *Account) isRoom(chat string) bool {
	return a.anyRecent(chat, func(n recentStanza) bool { return n.roomID != 0 })
}

// anyRecent reports whether match returns true for a stanza of the chat in
// a.chats.recent, or among the deliveries of a registration.
func (a *Account) anyRecent(chat string, match func(recentStanza) bool) bool {
	if !a.remembersStanzas() {
		return false
	}
	h := a.shortHash(chat)
	matches := func(n recentStanza) bool { return n.chat == h && match(n) }
	if a.chats != nil && slices.ContainsFunc(a.chats.recent, matches) {
		return true
	}
	for _, r := range a.regs {
		for i := range r.deliveries {
			if matches(r.deliveries[i].recentStanza) {
				return true
			}
		}
	}
	return false
}

// remembersStanzas reports whether a.chats.recent or the deliveries of a
// registration contain anything.
func (a *Account) remembersStanzas() bool {
	if a.chats != nil && len(a.chats.recent) > 0 {
		return true
	}
	return slices.ContainsFunc(a.regs, func(r *registration) bool { return len(r.deliveries) > 0 })
}

// handleDisplayed does the same as markRead, but takes the address of the chat
// in the form that clients publish. For private messages in a room, this is the
// occupant's full JID (XEP-0490 §4.1).
func (a *Account) handleDisplayed(ev Displayed, now time.Time, e *Effects) Reason {
	chat := addr.Spelled(ev.Chat)
	if b := addr.Bare(chat); !a.hasRecent(chat) && !a.isRoom(b) && !a.hasMissingIn(chat) {
		chat = b
	}
	chat = a.markedChat(chat, ev.UpTo, now)
	return a.markRead(reading{chat: chat, upTo: ev.UpTo, session: a.session(ev.Session)}, now, e)
}

// markedChat returns the chat that the user has read if the user has sent a
// marker for the message upTo to the given address. The result is a room if the
// message is the room's, and the address can be the user's own there (see
// isPrivateMarker). Otherwise the result is the address itself.
func (a *Account) markedChat(address, upTo string, now time.Time) string {
	room, nick, _ := strings.Cut(address, "/")
	if nick == "" || upTo == "" {
		return address
	}
	if info := a.knownInfo(room, now); info != nil && info.Nick != "" && !info.hasNick(nick) {
		return address
	}
	if id := a.shortHash(upTo); a.anyRecent(room, func(n recentStanza) bool { return n.roomID == id }) {
		return room
	}
	return address
}

// reading says which stanzas the user has read.
type reading struct {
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
	// later contains the hashes of the stanzas that follow this copy in its
	// queue. They stay unread.
	later map[uint64]bool

	// last contains the hashes by which an entry can match chat and upTo.
	// markRead sets it.
	last recentStanza
}

// covers reports whether n is a stanza of the chat that the user can have read.
// Reading a chat does not stop a call.
func (rd *reading) covers(n recentStanza) bool {
	return n.chat == rd.last.chat && n.sender != callRings && !rd.later[n.hash]
}

// endsAt reports whether n is the stanza with the ID rd.upTo, which must not be
// empty.
func (rd *reading) endsAt(n recentStanza) bool {
	return rd.covers(n) &&
		(n.hash == rd.last.hash || n.message == rd.last.message || n.roomID == rd.last.roomID)
}

// isOn reports whether the user has read the chat on the device of r.
func (rd *reading) isOn(r *registration) bool { return rd.session != nil && rd.session.bound == r }

// markRead drops the notifications for the stanzas that the user has read, and
// corrects the unread count. It returns ReasonUnknownStanza if the account
// knows none of these stanzas, and otherwise ReasonNone.
func (a *Account) markRead(rd reading, now time.Time, e *Effects) Reason {
	result := ReasonUnknownStanza
	if a.dropReadMissing(rd.chat, rd.upTo) {
		result = ReasonNone
	}
	if !a.remembersStanzas() {
		return result
	}
	chat := a.hash(rd.chat)
	rd.last = recentStanza{
		hash:    a.hash(rd.upTo),
		chat:    shorten(chat),
		message: a.pairHash(chat, rd.upTo),
		roomID:  a.shortHash(rd.upTo),
	}
	var buf [16]uint64
	hashes := a.readRecent(&rd, buf[:0])
	for _, r := range a.regs {
		var found bool
		hashes, found = r.readDeliveries(&rd, hashes)
		if found {
			result = ReasonNone
		}
	}
	if len(hashes) == 0 {
		return result
	}
	slices.Sort(hashes)
	for _, r := range a.regs {
		r.forgetAlerts(rd.last.chat)
		showsTooMany := a.withdrawUnread(r, hashes, e)
		if rd.isOn(r) {
			r.stale = false
		} else if showsTooMany {
			a.scheduleCountUpdate(r, now)
		}
	}
	return ReasonNone
}

// withdrawUnread withdraws the notifications for stanzas that the user has
// read. It reports whether the device must be told its new unread count.
func (a *Account) withdrawUnread(r *registration, hashes []uint64, e *Effects) bool {
	before := r.unread
	unsent := a.withdraw(r, hashes, ReasonRead, e)
	return a.policy.TellRead && r.unread+unsent < before
}

// forgetAlerts lets the chat with the given hash alert the user again at once.
func (r *registration) forgetAlerts(chat uint32) {
	r.alerts = slices.DeleteFunc(r.alerts, func(c chatAlert) bool { return c.chat|1 == chat })
}

// readRecent marks the entries of a.chats.recent that the user has read, and
// appends their hashes to the argument hashes. It removes the entries that are
// no longer needed.
func (a *Account) readRecent(rd *reading, hashes []uint64) []uint64 {
	if a.chats == nil {
		return hashes
	}
	end := len(a.chats.recent)
	if rd.upTo != "" {
		end = 1 + slices.IndexFunc(a.chats.recent, rd.endsAt)
	}
	// Outside of rooms, only reactions can notify again (see notifiedOfTarget).
	reactionsNotify := a.policy.AlertReactions || a.anyClientWants(wantsContent)
	kept := a.chats.recent[:0]
	for i, n := range a.chats.recent {
		if i >= end || !rd.covers(n) {
			kept = append(kept, n)
			continue
		}
		hashes = append(hashes, n.hash)
		switch {
		case n.isCall():
			kept = append(kept, n)
		case n.message == 0, n.sender == skippedStanza: // nothing can refer to it
		case n.sender != n.chat || reactionsNotify:
			n.chat &^= 1
			kept = append(kept, n)
		}
	}
	a.chats.recent = kept
	return hashes
}

// withdraw drops the pending notifications for the stanzas with the given
// hashes, and corrects the unread count. The hashes must be in ascending order.
// The result is the number of unread stanzas among them that were still waiting
// to be sent.
func (a *Account) withdraw(r *registration, hashes []uint64, reason Reason, e *Effects) (unsent int32) {
	for _, h := range hashes {
		r.stale = r.stale || r.notified.Has(h) && !r.pace.isWaiting(h)
	}
	batches := r.pace.withdraw(func(*batch) bool { return true }, func(n pendingStanza) bool {
		_, found := slices.BinarySearch(hashes, n.hash&^seen.Flags)
		return found
	}, reason)
	for i := range batches {
		unsent += batches[i].count[ClassImportant] + batches[i].count[ClassUrgent]
	}
	r.drop(batches, reason, "", e)
	for _, h := range hashes {
		r.preventRepeat(h)
	}
	return unsent
}

// scheduleCountUpdate schedules a silent notification that updates the unread
// count on the device.
func (a *Account) scheduleCountUpdate(r *registration, now time.Time) {
	if a.policy.traits(r).Loud {
		return
	}
	b := r.pace.batchFrom(nil)
	b.latest[ClassPlain], b.wakes, b.updatesCount = toInstant(now), true, true
	r.pace.schedule(r.pace.wakeAt(toInstant(now.Add(a.policy.Delay))), 0)
}

// handleRetraction drops the pending notifications for a stanza that its sender
// has retracted (XEP-0424) or that a moderator has removed from a room
// (XEP-0425).
func (a *Account) handleRetraction(st *Stanza, now time.Time, e *Effects) {
	a.dropRetractedMissing(st)
	if !a.remembersStanzas() || st.Details == nil || st.Details.Target == "" {
		return
	}
	t := a.target(st)
	for _, r := range a.regs {
		r.retractDeliveries(&t)
	}
	if a.chats == nil {
		return
	}
	var hashes []uint64
	for i := range a.chats.recent {
		if n := &a.chats.recent[i]; t.matches(n) && !slices.Contains(hashes, n.hash) {
			hashes = append(hashes, n.hash)
		}
	}
	if hashes == nil {
		return
	}
	slices.Sort(hashes)
	for _, r := range a.regs {
		before := r.unread
		unsent := a.withdraw(r, hashes, ReasonRetracted, e)
		if a.policy.TellRead && r.unread+unsent < before { // the device shows a count that is too high
			a.scheduleCountUpdate(r, now)
		}
		for _, h := range hashes {
			if unsent > 0 && t.reaction { // the device was not notified, so the next reaction may notify it
				r.notified.Forget(h)
			}
		}
	}
	if !t.reaction { // remember a reaction, so that the next one does not notify the device again
		a.chats.recent = slices.DeleteFunc(a.chats.recent, t.matchesValue)
	}
}

// handleCorrection handles a correction (XEP-0308). If the notification of the
// earlier message is still waiting, it will contain the corrected text.
func (a *Account) handleCorrection(st *Stanza) {
	if a.chats == nil || st.Details == nil || st.Details.Target == "" {
		return
	}
	i := slices.IndexFunc(a.chats.recent, a.target(st).matchesValue)
	if i < 0 {
		return
	}
	h := a.chats.recent[i].hash
	for _, r := range a.regs {
		r.stale = r.stale || r.notified.Has(h) && !r.pace.isWaiting(h)
		for j := range r.pace.waiting {
			b := &r.pace.waiting[j]
			if b.text != nil && b.text.hash == h {
				b.text.body = st.Body
			}
			for k := range b.carried {
				if c := &b.carried[k]; c.hash == h && c.Stanza.XML == "" { // if there is XML, the device also receives the correction itself
					c.Stanza.Body = st.Body
				}
			}
		}
	}
}

// target identifies the earlier stanza to which another stanza refers.
type target struct {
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
func (a *Account) target(st *Stanza) target {
	who, id := a.senderHash(st), st.Details.Target
	t := target{chat: a.shortHash(st.conversation(a.jid())), sender: shorten(who)}
	if t.reaction = st.Content == ContentReaction || st.Content == ContentReactionRemoval; t.reaction {
		t.message = a.reactionHash(who, id)
		return t
	}
	t.id, t.message, t.roomID = a.hash(id), a.pairHash(who, id), a.shortHash(id)
	t.anybody = st.Content == ContentModeration && st.Type == MessageGroupchat && addr.Resource(st.From) == ""
	return t
}

// matches reports whether n is the entry of the earlier stanza.
func (t *target) matches(n *recentStanza) bool {
	if n.chat != t.chat || n.isCall() {
		return false
	}
	return n.message == t.message || !t.reaction && (n.roomID == t.roomID || n.hash == t.id) &&
		(t.anybody || n.sender == t.sender)
}

func (t target) matchesValue(n recentStanza) bool { return t.matches(&n) }

// acknowledge is called when a session has acknowledged stanzas. It drops the
// pending notifications of the session's device for these stanzas.
// Notifications of other devices are only dropped if events of this session
// have caused them. The account continues to remember the stanzas, but they no
// longer count as unread.
func (a *Account) acknowledge(e Acknowledged, d *Decision) {
	s := a.session(e.Session.ID)
	if s == nil {
		d.Reason = ReasonUnknownSession
		return
	}
	if s.bound != nil && s.bound.hasWaitingDelivery() {
		for _, id := range e.IDs {
			s.bound.setWaiting(a.hash(id), false)
		}
	}
	var buf [16]uint64
	var hashes []uint64 // computed on first use
	for _, r := range a.regs {
		p := &r.pace
		if !p.pending() && r.unread == 0 && (s.bound != r || r.notified.Len() == 0) {
			continue
		}
		if hashes == nil {
			hashes = buf[:0]
			for _, id := range e.IDs {
				if id != "" {
					hashes = append(hashes, a.hash(id))
				}
			}
			hashes = a.appendRequests(hashes, e.IDs)
			slices.Sort(hashes)
		}
		if s.bound == r {
			for _, h := range hashes {
				r.preventRepeat(h)
			}
		}
		r.drop(p.withdraw(func(b *batch) bool {
			return s.bound == r || b.session == s
		}, func(n pendingStanza) bool {
			_, found := slices.BinarySearch(hashes, n.hash&^seen.Flags)
			return found && !r.mustRing(n)
		}, ReasonAcknowledged), ReasonAcknowledged, "", &d.Effects)
	}
	s.noteTraffic()
}

// appendRequests appends the hashes of the subscription requests with the given
// IDs. It is needed because a registration remembers a subscription request by
// its sender, and not by its ID.
func (a *Account) appendRequests(hashes []uint64, ids []string) []uint64 {
	if a.chats == nil {
		return hashes
	}
	for i := range a.chats.recent {
		if n := &a.chats.recent[i]; n.sender == subscriptionRequest &&
			slices.ContainsFunc(ids, func(id string) bool { return id != "" && a.shortHash(id) == n.message }) {
			hashes = append(hashes, n.hash)
		}
	}
	return hashes
}

// These are flags of the entries in registration.notified. There is one more
// flag, seen.Counts.
const (
	// connectedSince is set if the device has connected since the notification.
	connectedSince = 2
	// noRepeat is set if the device must not be notified of the stanza again,
	// for example because it has received the stanza.
	noRepeat = 4
)

// preventRepeat records that the device must not be notified of a stanza again.
// The stanza no longer counts as unread.
func (r *registration) preventRepeat(hash uint64) {
	r.uncount(hash)
	if s := r.notified.Find(hash); s != nil {
		s.Hash |= noRepeat
	}
}

// notifyAgain is called before a device is notified of a stanza a second time.
// It forgets the first notification. If that one is in flight and the publish
// fails, the stanza is not sent again with it.
func (r *registration) notifyAgain(hash uint64) {
	r.uncount(hash)
	r.notified.Forget(hash)
	r.pace.cancelRetry(hash)
}

// markConnected records that the device is connected again. If the device
// disconnects without acknowledging a stanza, it can be notified of the stanza
// once more (rule R11).
func (r *registration) markConnected() {
	r.stale, r.disconnectedAt = false, 0
	for s := range r.notified.Newest() {
		if s.Hash&connectedSince != 0 {
			return // all older stanzas have the flag too
		}
		s.Hash |= connectedSince
	}
}
