package push

import (
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/seen"
	"github.com/xmpp-push/push/wishes"
)

// This file contains what an account remembers about its chats: recent stanzas,
// the user's own messages, and the answers of the host's hooks.

// recentStanza identifies a stanza that has caused a notification, or a stanza
// that came later in the same chat. It contains only hashes.
//
// The account uses these entries when the user reads a chat, when a message is
// retracted, and when a call ends. It then drops the notifications of the
// stanzas concerned, and corrects the unread count.
type recentStanza struct {
	// hash is the hash of the stanza's ID.
	hash uint64
	// chat is the hash of the chat's address. The lowest bit of the hash is
	// cleared when the user has read the stanza. The entry then only shows
	// which corrections and reactions are not new.
	chat uint32
	// message is the hash of the sender and the message's id attribute. For a
	// call, it is the hash of the call's ID. For a subscription request, it is
	// the hash of the stanza's ID.
	message uint32
	// roomID is the hash of the ID that the room gave the message, or zero.
	roomID uint32
	// sender is the hash of the sender, or one of the constants below.
	sender uint32
}

// These values of recentStanza.sender stand for stanzas whose sender does not
// matter. They are even, so that they never equal a hash, which is always odd.
const (
	callRings           = 2  // a call that has rung
	callOver            = 4  // a call that has ended
	skippedStanza       = 6  // a message that caused no notification because of a setting
	subscriptionRequest = 8  // a subscription request
	callTaken           = 10 // a call that the user has accepted or refused
)

// maxWritten limits the length of chats.written.
const maxWritten = 256

// maxSkipped limits the number of entries with the value skippedStanza for each
// chat.
const maxSkipped = 32

// shortHash returns a 32-bit hash of s, or zero for the empty string.
func (a *Account) shortHash(s string) uint32 {
	if s == "" {
		return 0
	}
	return shorten(a.hash(s))
}

// shorten turns a 64-bit hash into a 32-bit hash. The result is odd.
func shorten(h uint64) uint32 { return uint32(h>>32) | 1 }

// pairHash returns a hash of a pair of strings. The first string is given by
// its hash x, and the second one is id. The result is zero if id is empty.
func (a *Account) pairHash(x uint64, id string) uint32 {
	if id == "" {
		return 0
	}
	return shorten(bits.RotateLeft64(x, 23) ^ a.hash(id))
}

// senderHash returns a hash that identifies the sender of a stanza. In a room,
// it identifies the occupant. Otherwise it is the hash of the sender's bare
// JID.
func (a *Account) senderHash(st *Stanza) uint64 {
	switch {
	case st.isPrivate():
		return a.hash(st.From)
	case st.Type != MessageGroupchat:
		return a.hash(addr.Bare(st.From))
	case st.Details != nil && st.Details.OccupantID != "":
		return a.hash(st.Details.OccupantID)
	}
	return a.hash(st.From)
}

// noteWritten records that the user has written something. The argument hash
// identifies the chat or, in a room, the user's message.
func (a *Account) noteWritten(hash uint32, now time.Time) {
	a.lastRemembered = toInstant(now) // keep the account in memory
	if a.chats == nil {
		a.chats = new(chats)
	}
	others := slices.DeleteFunc(a.chats.written, func(h uint32) bool { return h == hash })
	a.chats.written = newest(append(others, hash), maxWritten)
}

// noteOwn records the user's messages in a room. With these records, the
// account recognises reactions to the messages.
func (a *Account) noteOwn(st *Stanza, i int, f *Facts) {
	d := st.Details
	if d == nil || d.RoomID == "" || st.Class < ClassImportant ||
		!a.policy.AlertReactions && !a.anyClientWants(wantsContent) {
		return
	}
	if a.isFromOwnNick(st, i, f) || addr.Bare(addr.Spelled(d.Sender)) == a.jid() {
		a.noteWritten(a.pairHash(a.hash(st.chat(a.jid())), d.RoomID), f.Now)
	}
}

// isFromOwnNick reports whether a room has sent the stanza on behalf of the
// user. The argument i is the index of the stanza in its event. isFromOwnNick
// uses only what is already known about the user's identity in the room.
func (a *Account) isFromOwnNick(st *Stanza, i int, f *Facts) bool {
	c := chatFacts{jid: st.chat(a.jid())}
	if info := a.chatInfo(&c, st, i, f); info != nil {
		c.info = *info
	}
	return c.isFromUser(st)
}

// hasWritten reports whether noteWritten was recently called with the same
// hash.
func (a *Account) hasWritten(hash uint32) bool {
	return a.chats != nil && slices.Contains(a.chats.written, hash)
}

// isAcquainted reports whether the account itself knows that the sender is not
// a stranger. This is the case for the account's own address, its server, and
// people to whom the user has recently written. For these senders, the Engine
// need not call the hook Contacts.
func (a *Account) isAcquainted(st *Stanza, chat string) bool {
	if chat == a.jid() {
		return true
	}
	if own := addr.Domain(a.jid()); !strings.Contains(chat, "@") &&
		(chat == own || strings.HasSuffix(chat, "."+own)) {
		return true
	}
	if a.chats == nil || len(a.chats.written) == 0 {
		return false
	}
	return a.hasWritten(a.shortHash(chat)) || a.hasWritten(a.shortHash(st.conversation(a.jid())))
}

// isToUser reports whether a reaction is to a message of the user.
//
// In a room, the result is true only if the user is known to have written the
// message. In other chats, the result is true unless the sender of the reaction
// is known to have written the message.
func (a *Account) isToUser(st *Stanza) bool {
	if st.Details == nil || st.Details.Target == "" {
		return false
	}
	chat := a.hash(st.conversation(a.jid()))
	message := a.pairHash(chat, st.Details.Target)
	if st.Type == MessageGroupchat {
		return a.hasWritten(message)
	}
	return a.chats == nil || !slices.ContainsFunc(a.chats.recent, func(n recentStanza) bool {
		return n.chat|1 == shorten(chat) && n.message == message && n.sender == shorten(chat)
	})
}

// notifiedOfTarget reports whether r was notified of the message that st
// corrects or completes. If st is a reaction, the result says whether r was
// notified of an earlier reaction of the same sender to the same message.
func (a *Account) notifiedOfTarget(st *Stanza, r *registration) bool {
	if a.chats == nil || st.Details == nil || st.Details.Target == "" {
		return false
	}
	t := a.target(st)
	return slices.ContainsFunc(a.chats.recent, func(n recentStanza) bool {
		n.chat |= 1 // the user may have read it
		return t.matches(&n) && r.notified.Has(n.hash)
	})
}

// copyWindow is how long after a private message of a room its copies are
// expected, in seconds. After that, the sender may have used the ID again.
const copyWindow = 10

// notifiedOfCopy reports whether r was just notified of another copy of st. A
// room sends a private message to each of the user's clients in the room
// (XEP-0045 §7.5), and the archive gives each copy its own ID.
func (a *Account) notifiedOfCopy(st *Stanza, r *registration, now time.Time) bool {
	if a.chats == nil || !st.isPrivate() || st.Class != ClassImportant || st.MessageID == "" {
		return false
	}
	own := a.recentEntry(st, 0, st.MessageID)
	return slices.ContainsFunc(a.chats.recent, func(n recentStanza) bool {
		if n.chat|1 != own.chat || n.message != own.message || n.sender == skippedStanza {
			return false
		}
		first := r.notified.Find(n.hash)
		return first != nil && now.Unix()-first.At <= copyWindow
	})
}

// isPrivate reports whether the stanza is a private message in a room.
func (st *Stanza) isPrivate() bool { return st.Details != nil && st.Details.Private }

// isPrivateMarker reports whether the stanza is a marker in a private message
// of a room. Siskin and Beagle mark a public room as read by sending such a
// marker to the user's own nickname (Room.swift, sendChatMarker).
func (st *Stanza) isPrivateMarker() bool {
	return st.Content == ContentDisplayed && st.isPrivate() && st.Details.Target != "" && !st.History
}

// noteRecent remembers a stanza that causes a notification. The argument h is
// the hash of the stanza's ID.
func (a *Account) noteRecent(st *Stanza, h uint64) {
	if h == 0 || st.Content == ContentSent ||
		st.Content != ContentSubscription && (!st.isMessage() || st.isTransient()) {
		return
	}
	if a.chats == nil {
		a.chats = new(chats)
	} else if n := len(a.chats.recent); n > 0 && a.chats.recent[n-1].hash == h &&
		a.chats.recent[n-1].sender != skippedStanza {
		return
	}
	if st.Content == ContentSubscription {
		a.addRecent(recentStanza{hash: h, message: a.shortHash(st.ID), sender: subscriptionRequest})
		return
	}
	a.addRecent(a.recentEntry(st, h, st.referenceID()))
	if c := st.call(); c != nil {
		for _, id := range c.OtherIDs {
			a.addRecent(a.recentEntry(st, h, id))
		}
	}
}

// noteCorrection is called when a device is notified of a correction. Later
// corrections of the same message then do not notify the device again.
func (a *Account) noteCorrection(st *Stanza, h uint64) {
	if st.Content != ContentCorrection || h == 0 {
		return
	}
	if n := a.recentEntry(st, h, st.Details.Target); !slices.Contains(a.chats.recent, n) {
		a.addRecent(n)
	}
}

// noteSkipped remembers a message that causes no notification because of a
// setting. If the user reads the chat up to this message, the account then
// knows that the earlier messages were read too. If no earlier message of the
// chat has caused a notification, noteSkipped does nothing.
func (a *Account) noteSkipped(st *Stanza) {
	if a.chats == nil || len(a.chats.recent) == 0 || st.ID == "" || !st.isMessage() || st.isTransient() {
		return
	}
	n := a.recentEntry(st, a.hash(st.ID), st.referenceID())
	n.sender = skippedStanza
	list := a.chats.recent
	skipped, oldest := 0, 0
	for i := len(list) - 1; ; i-- {
		if i < 0 || list[i].hash == n.hash {
			return
		}
		if list[i].chat != n.chat {
			continue
		}
		if list[i].sender != skippedStanza {
			break
		}
		skipped, oldest = skipped+1, i
	}
	if skipped >= maxSkipped {
		a.chats.recent = slices.Delete(list, oldest, oldest+1)
	}
	a.addRecent(n)
}

// referenceID returns the ID by which later stanzas refer to st. It is the ID
// of the call, or the id attribute of the message.
func (st *Stanza) referenceID() string {
	if c := st.call(); c != nil && st.Class == ClassUrgent {
		return c.ID
	}
	return st.MessageID
}

// recentEntry returns a new entry for the list chats.recent. The argument h is
// the hash of the stanza's ID. The argument name is the ID by which later
// stanzas refer to the stanza.
func (a *Account) recentEntry(st *Stanza, h uint64, name string) recentStanza {
	chat := a.hash(st.conversation(a.jid()))
	n := recentStanza{hash: h, chat: shorten(chat)}
	d := st.Details
	if st.Class == ClassUrgent {
		n.sender = callRings
		if d != nil && d.Call != nil {
			n.message = a.shortHash(name)
		}
	} else if name != "" || d != nil {
		who := chat
		if st.Type == MessageGroupchat {
			who = a.senderHash(st)
		}
		n.message, n.sender = a.pairHash(who, name), shorten(who)
		if d != nil {
			n.roomID = a.shortHash(d.RoomID)
		}
		if st.Content == ContentReaction && d != nil { // later stanzas refer to a reaction only to remove it
			n.message = a.reactionHash(who, d.Target)
		}
		if addr.Bare(st.From) == a.jid() {
			n.sender = shorten(a.hash(a.jid()))
		}
	}
	return n
}

// reactionHash returns a hash that identifies a reaction. The argument who is
// the hash of the sender, and to is the ID of the message to which the sender
// has reacted.
func (a *Account) reactionHash(who uint64, to string) uint32 { return a.pairHash(^who, to) }

// addRecent adds an entry to the list chats.recent. If the list is too long,
// the oldest entries are removed.
func (a *Account) addRecent(n recentStanza) {
	if len(a.chats.recent) == cap(a.chats.recent) {
		a.chats.recent = seen.Grown(a.chats.recent)
	}
	a.chats.recent = append(a.chats.recent, n)
	if limit := a.policy.Remember; len(a.chats.recent) > 2*limit {
		a.chats.recent = newest(a.chats.recent, limit)
	}
}

// isMessage reports whether a stanza counts as a message. Some IQ stanzas do,
// such as calls. If a host has created a Stanza with a Class but without a
// Content, it counts as a message unless it is plain.
func (st *Stanza) isMessage() bool {
	return st.Kind == KindMessage || st.Kind == KindIQ && st.Content != ContentNone && st.Content != ContentRoutine ||
		st.Content == ContentNone && st.Class > ClassPlain
}

// isTransient reports whether the stanza is a chat state, a receipt or a
// marker. No later stanza refers to these.
func (st *Stanza) isTransient() bool {
	return st.Class == ClassPlain && (st.Content == ContentNone || st.Content == ContentReceipt ||
		st.Content == ContentDisplayed)
}

// anyClientWants reports whether match returns true for the options of at least
// one of the account's clients.
func (a *Account) anyClientWants(match func(*wishes.Wishes) bool) bool {
	return slices.ContainsFunc(a.regs, func(r *registration) bool {
		return r.Wishes != nil && match(r.Wishes)
	})
}

// makesAcquaintance reports whether the stanza is a message or a reaction of
// the user to another person, or accepts that person's call. The other person
// then no longer counts as a stranger.
func (st *Stanza) makesAcquaintance() bool {
	if c := st.call(); c != nil && st.Content == ContentCallEnd {
		return c.Action == CallAccept || c.Action == CallProceed
	}
	return st.Class >= ClassImportant || st.Content == ContentReaction ||
		st.Content == ContentSent && st.Body != ""
}

// isAutomatic reports whether clients send such a stanza without an action of
// the user. An example is a receipt.
func (st *Stanza) isAutomatic() bool {
	switch st.Content {
	case ContentKeyTransport:
		return true
	case ContentNone, ContentReceipt, ContentSent:
		return st.Class == ClassPlain && !st.Open && st.Body == "" &&
			(st.Details == nil || st.Details.Target == "")
	}
	return false
}

// countsAsUnread reports whether the stanza adds to the unread count. Stanzas
// that clients cannot mark as read do not count. Subscription requests have a
// separate count.
func (st *Stanza) countsAsUnread() bool {
	switch st.Content {
	case ContentSubscription, ContentReaction, ContentAttention, ContentRelayed:
		return false
	case ContentConfirmation:
		return st.Kind == KindMessage
	}
	return true
}

// chatAlert records the latest alert for a chat on one device.
type chatAlert struct {
	// chat is the hash of the chat. Its lowest bit is 0 if the alert was for a
	// stanza with priority (see checkAlert), and otherwise 1.
	chat uint32
	// at is the time of the alert, in seconds since 1970. It is zero until the
	// notification is sent.
	at uint32
}

// maxAlerts limits the length of registration.alerts.
const maxAlerts = 32

// checkAlert decides whether a stanza may alert the user on the device of r. If
// so, it adds the alert to r.alerts and returns zero. If there was an alert for
// the same chat less than Policy.ChatInterval ago, it returns the end of that
// interval.
//
// Missed calls, requests for attention and room messages that mention the user
// have priority. They may alert the user even if an ordinary message has just
// done so.
//
// The argument alwaysAlerts is set if the push service alerts the user for
// every notification (ServiceTraits.Loud).
func (a *Account) checkAlert(r *registration, st *Stanza, s *chatFacts, hash uint64, alwaysAlerts bool,
	now time.Time) instant {
	if hash == 0 || !st.isMessage() {
		return 0
	}
	if !alwaysAlerts && r.pace.waitingClass() >= ClassImportant {
		return 0 // the waiting notification alerts the user anyway
	}
	chat := a.shortHash(st.conversation(a.jid()))
	switch {
	case st.Content == ContentConfirmation, st.Content == ContentRelayed: // there is no chat with the sender
		return 0
	case st.Content == ContentAttention, st.Content == ContentCall, // a missed call
		st.Type == MessageGroupchat && st.Content != ContentReaction && s != nil &&
			s.mention(st) == FactYes:
		chat &^= 1 // mark the priority
	}
	r.alerts = slices.DeleteFunc(r.alerts, func(c chatAlert) bool {
		return c.at == 0 || now.Sub(time.Unix(int64(c.at), 0)) >= a.policy.ChatInterval
	})
	for _, c := range r.alerts {
		if c.chat == chat || c.chat|1 == chat {
			return toInstant(time.Unix(int64(c.at), 0).Add(a.policy.ChatInterval))
		}
	}
	r.alerts = newest(append(r.alerts, chatAlert{chat: chat}), maxAlerts)
	return 0
}

// allAway reports whether the account has connected sessions and all of them
// are away.
func (a *Account) allAway() bool {
	some := false
	for _, s := range a.sessions {
		if !s.hibernated() {
			if !s.away {
				return false
			}
			some = true
		}
	}
	return some
}

// chats contains what an account remembers about its chats and calls.
type chats struct {
	// recent contains the latest stanzas that have caused notifications, and
	// later stanzas of the same chats, oldest first.
	recent []recentStanza
	// answers contains the information that the host has returned about chats.
	// The key is the bare JID of the chat.
	answers map[string]*knownChat
	// calls contains the latest audio and video calls, oldest first.
	calls []callStart
	// written contains hashes of the chats in which the user has recently
	// written. In rooms, the hashes identify the user's messages instead. The
	// oldest hash is first.
	written []uint32
}

// knownChat is the information that the host has returned about a chat.
type knownChat struct {
	info ChatInfo
	at   instant // when the host returned info
}

// maxKnownChats limits the length of chats.answers.
const maxKnownChats = 64

// storeAnswers stores the information that the host has returned about chats,
// so that the host need not be asked again for later events.
func (a *Account) storeAnswers(f *Facts) {
	for i := range f.Chats {
		c := &f.Chats[i]
		if c.Failed || a.policy.AskAgain <= 0 || c.version != 0 && c.version != uint32(a.chatChanges)+1 {
			continue
		}
		if a.chats == nil {
			a.chats = new(chats)
		}
		if a.chats.answers == nil || len(a.chats.answers) >= maxKnownChats {
			a.chats.answers = make(map[string]*knownChat)
		}
		info := c.ChatInfo
		info.Mentioned = FactUnknown
		a.chats.answers[c.Chat] = &knownChat{info, toInstant(f.Now)}
		a.lastRemembered = toInstant(f.Now) // keep the account in memory
	}
}

// knownInfo returns the stored information about a chat. It returns nil if
// there is none, or if it is older than Policy.AskAgain.
func (a *Account) knownInfo(chat string, now time.Time) *ChatInfo {
	if a.chats == nil {
		return nil
	}
	k, ok := a.chats.answers[chat]
	if !ok || toInstant(now)-k.at >= instant(a.policy.AskAgain) {
		return nil
	}
	return &k.info
}

// forgetAnswers removes the stored information about a chat. If chat is empty,
// it removes the information about all chats.
func (a *Account) forgetAnswers(chat string) {
	switch {
	case a.chats == nil:
	case chat == "":
		a.chats.answers = nil
	default:
		delete(a.chats.answers, chat)
	}
}

// pruneChats removes old information about chats, and the entries of stanzas
// that no registration remembers.
func (a *Account) pruneChats(now time.Time) {
	if a.chats == nil {
		return
	}
	kept := a.chats.recent[:0]
	var keptChats map[uint32]bool // chats with an entry in kept; nil until it is needed
	for _, n := range a.chats.recent {
		keep := false
		if n.sender == skippedStanza { // keep the entry while the chat has an earlier entry
			if keptChats == nil {
				keptChats = make(map[uint32]bool)
				for _, o := range kept {
					keptChats[o.chat] = true
				}
			}
			keep = keptChats[n.chat]
		} else if keep = slices.ContainsFunc(a.regs, func(r *registration) bool {
			return r.notified.Has(n.hash)
		}); keep && keptChats != nil {
			keptChats[n.chat] = true
		}
		if keep {
			kept = append(kept, n)
		}
	}
	a.chats.recent = kept
	for chat, k := range a.chats.answers {
		if toInstant(now)-k.at >= instant(a.policy.AskAgain) {
			delete(a.chats.answers, chat)
		}
	}
	if len(a.chats.recent) == 0 && len(a.chats.answers) == 0 && len(a.chats.calls) == 0 &&
		len(a.chats.written) == 0 {
		a.chats = nil
	}
}
