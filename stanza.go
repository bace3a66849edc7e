package push

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/enum"
	"github.com/xmpp-push/push/internal/stanzaxml"
	"github.com/xmpp-push/push/internal/words"
	"github.com/xmpp-push/push/wishes"
)

// This file contains Stanza, and what a stanza means to its recipient.

// Limits on the XML of a stanza. Larger stanzas are refused with [ErrStanza].
// No server accepts such stanzas from clients.
const (
	// MaxStanzaBytes limits the size of the XML.
	MaxStanzaBytes = stanzaxml.MaxBytes
	// MaxStanzaDepth limits how deep elements can be nested.
	MaxStanzaDepth = stanzaxml.MaxDepth
)

// ErrStanza is wrapped by all errors about the XML of a stanza. The XML is not
// well-formed, contains something that XMPP forbids (RFC 6120 §11.1), or
// exceeds a limit.
var ErrStanza = stanzaxml.ErrStanza

// Stanza contains the properties of a stanza that the rules need. [ParseStanza]
// creates a Stanza from XML, and [ReadStanza] from tokens. A host that has its
// own parser can fill in the fields itself. [Classify] then returns the Class.
type Stanza struct {
	// ID identifies the stanza within the account. It must be the same in every
	// event about the stanza, and different for every other stanza. Otherwise a
	// stanza can notify twice, or not at all. If the server has an archive, use
	// the archive's stanza-id (XEP-0359; see [ArchiveID]). A carbon copy
	// (XEP-0280) has the ID of the message that it contains.
	//
	// If ID is empty, each event with the stanza causes a notification.
	ID string
	// From is the sender's address in prepared form. For a carbon copy, it is
	// the sender of the message that the copy contains.
	//
	// Stanzas from clients usually have no from attribute. Set From to the
	// client's full JID. The Engine needs it to recognise the user's own
	// replies, markers and other activity.
	From string
	// To is the recipient's address in prepared form. For a carbon copy, it is
	// the recipient of the message that the copy contains. If empty, the stanza
	// is addressed to the account of the event.
	To string
	// Body is the text of the message. Push services receive it only if the
	// policy includes bodies. It is not logged.
	//
	// The text of a spoiler (XEP-0382) must not be shown, so its Body is the
	// hint, or empty. For a form without a text, Body is the form's title.
	// ParseStanza leaves Body empty for an encrypted correction or reaction,
	// whose body only says that it is encrypted.
	Body string
	// XML is the XML of the stanza, which is one element. It is used only for
	// clients that ask for the encrypted stanza (Push 2.0). If XML is empty or
	// longer than 16 KiB, these clients receive a message with the content of
	// the other fields. XML is not logged or recorded, and is deleted together
	// with the notification.
	XML string
	// MessageID is the id attribute. Corrections, retractions, markers and
	// reactions refer to a message by it. It is empty if there is no id, or if
	// it is longer than 256 bytes.
	MessageID string
	// OriginID is the origin-id of a message (XEP-0359), with the same limit as
	// MessageID. If a sender sends a message again with the same OriginID
	// within ten minutes, a device that has got it is not notified again.
	OriginID string
	// Class says how important the stanza is to the user. Set it to
	// ClassImportant for a message that should alert; see [Classify]. A message
	// that is left plain only wakes the device silently.
	Class Class
	// Kind says whether the stanza is a message, a presence or an IQ.
	Kind Kind
	// Type is the type of a message.
	Type MessageType
	// Content says what the stanza is about. A host that sets it must set Class
	// too, usually to [Content.Class].
	Content Content
	// NoContent reports whether a plain message is known to have nothing for
	// the user, as with a chat state. It then does not wake the device.
	// ParseStanza sets it for such messages.
	NoContent bool
	// Held reports whether the server holds the stanza back while the client is
	// inactive (XEP-0352). Such a stanza notifies nobody (rule R13).
	Held bool
	// NotQueued reports whether the session of the event should have got the
	// stanza, but does not have it in its queue. A resumption of the session
	// then does not cancel the notification (rule R5).
	NotQueued bool
	// Archived reports whether ID is the stanza's ID in the account's archive.
	// ParseStanza sets Archived if the stanza contains the account's
	// <stanza-id/> with that ID (XEP-0359). The host need not set it in
	// ArchiveAdded. Clients with Push 2.0 can ask to be notified only of
	// archived stanzas.
	Archived bool
	// NoStore reports whether the stanza must not be stored (<no-store/>,
	// XEP-0334 §4.2). Then a client can only receive it in a session.
	NoStore bool
	// History reports whether the stanza repeats an earlier one: it is part of
	// a room's history (XEP-0203 delay by the room) or the result of an archive
	// query (XEP-0313).
	History bool
	// Open reports whether the sender is typing in the chat (the chat state
	// composing, XEP-0085). If the sender is the user, the chat counts as read.
	Open bool
	// Automatic reports whether a client may have sent the message by itself,
	// although it looks as if a person had just written it. An example is an
	// encrypted receipt. If the sender is the user, the chat does not count as
	// read.
	Automatic bool
	// Details holds further properties, or is nil. It must not be modified.
	// Stanzas can share it.
	Details *Details
	// Info is what the host knows about the stanza's chat. If it is set, the
	// Engine does not call the hooks Chats and Contacts for this stanza. It
	// must not be modified.
	Info *ChatInfo
}

// Kind is the kind of a stanza.
type Kind uint8

const (
	KindMessage Kind = iota
	KindPresence
	KindIQ
	// KindNonza is any other top-level element of a stream, such as an
	// acknowledgement of XEP-0198.
	KindNonza
)

var kinds = []string{"message", "presence", "iq", "nonza"}

// String returns the kind's token.
func (k Kind) String() string { return enum.Token("kind", kinds, k) }

// MarshalText returns the same token as String.
func (k Kind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (k *Kind) UnmarshalText(text []byte) error { return enum.Read("kind", kinds, k, text) }

// Class says how important a stanza is to the user. It determines the effect of
// a notification.
type Class uint8

const (
	// ClassPlain is for stanzas that the user need not see. They wake the
	// client silently, if at all.
	ClassPlain Class = iota
	// ClassImportant is for stanzas that alert the user.
	ClassImportant
	// ClassUrgent is for incoming calls. The device rings.
	ClassUrgent
)

var classes = []string{"plain", "important", "urgent"}

// String returns the class's token.
func (c Class) String() string { return enum.Token("class", classes, c) }

// MarshalText returns the same token as String.
func (c Class) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (c *Class) UnmarshalText(text []byte) error { return enum.Read("class", classes, c, text) }

// Carbon says whether a message is a carbon copy (XEP-0280).
type Carbon uint8

const (
	CarbonNone     Carbon = iota // no carbon copy
	CarbonReceived               // a copy of a message that the account has received
	CarbonSent                   // a copy of a message that the user has sent
)

var carbons = []string{"none", "received", "sent"}

// String returns the carbon's token.
func (c Carbon) String() string { return enum.Token("carbon", carbons, c) }

// MarshalText returns the same token as String.
func (c Carbon) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (c *Carbon) UnmarshalText(text []byte) error { return enum.Read("carbon", carbons, c, text) }

// MessageType is the type of a message (RFC 6121 §5.2.2). Unknown types count
// as normal.
type MessageType uint8

const (
	MessageNormal MessageType = iota
	MessageChat
	MessageGroupchat
	MessageHeadline
	MessageError
)

var messageTypes = []string{"normal", "chat", "groupchat", "headline", "error"}

// String returns the type's token, as in a message's type attribute.
func (t MessageType) String() string { return enum.Token("type", messageTypes, t) }

// MarshalText returns the same token as String.
func (t MessageType) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (t *MessageType) UnmarshalText(text []byte) error {
	return enum.Read("message type", messageTypes, t, text)
}

// Details holds properties that only some stanzas have. Unless a comment says
// otherwise, addresses are not in prepared form. IDs and addresses of more than
// 256 bytes are left out.
type Details struct {
	// Target identifies the earlier message that the stanza corrects, retracts,
	// marks as read, reacts to or completes. It is the message's id attribute
	// or stanza-id (XEP-0359).
	Target string
	// Source reports whether the stanza adds an address to the file that the
	// message Target has announced (XEP-0447 §3.3).
	Source bool
	// RoomID is the stanza-id that the room gave to the message.
	RoomID string
	// OccupantID is the occupant-id of the sender in the room (XEP-0421).
	OccupantID string
	// Room is the room of a direct invitation (XEP-0249), in prepared form.
	Room string
	// Inviter is the address of the person who has sent a mediated invitation.
	// It is in prepared form. The room forwards such an invitation (XEP-0045
	// §7.8.2), so From is the room, and the field Room is empty. If a message
	// contains both forms of invitation, as with Prosody and ejabberd, it
	// counts as mediated.
	Inviter string
	// Sender is the author of a message in a MIX channel (XEP-0369 §7.1.6), in
	// prepared form. The author is not notified of the message. In rooms of
	// other kinds, occupants may be able to forge this value. At worst, the
	// person named there is not notified.
	Sender string
	// Private reports whether the stanza is a private message of one occupant
	// of a room to another (XEP-0045 §7.5).
	Private bool
	// Reply identifies the message that this message answers (XEP-0461).
	Reply ReplyTo
	// Mentions has at most 32 mentions.
	Mentions []Mention
	// Call is set for stanzas that announce, answer or end a call.
	Call *Call
	// Hidden is a text that can mention the user, but that no notification
	// contains, such as the body of a spoiler (XEP-0382). It is not logged,
	// and not stored in snapshots.
	Hidden string `json:"-"`
}

// ReplyTo identifies the message to which a reply refers (XEP-0461).
type ReplyTo struct {
	// To is the address of the author of the earlier message.
	To string
	// ID is the id attribute of the earlier message or, in a room, its
	// stanza-id.
	ID string
}

// Mention is a <reference type='mention'/> (XEP-0372) or a <mention/>
// (XEP-0513). The mentioned person is identified by URI, JID or OccupantID. One
// of these fields is enough.
type Mention struct {
	// Reference is set for a <reference/>, which has only a URI.
	Reference  bool
	URI        string
	JID        string
	OccupantID string
	// Channel is set if everybody in the room is mentioned (XEP-0513
	// mentions='…#channel'). URI is then empty, or names the room.
	Channel bool
	// Active is set if the mention should only notify active users.
	Active bool
	// NoPing is set if the mention should notify nobody.
	NoPing bool
	// Group is the URI of any other group that is mentioned, such as
	// "urn:xmpp:mentions:0#moderators", or empty.
	Group string
}

// Call describes the call that a stanza announces, answers or ends (XEP-0353,
// XEP-0482).
type Call struct {
	// ID is the same in all stanzas about the call. It is the ID of the Jingle
	// session or, for XEP-0482, of the message that contains the invitation. A
	// device rings only once for each ID and caller.
	//
	// ID is empty if the stanza has no such ID, or if the ID is longer than 256
	// bytes. Then repeated stanzas about the call cannot be recognised.
	ID string
	// OtherIDs are further IDs that later stanzas can use for the call: the id
	// attribute of the invitation, as with Dino and Movim, and the ID of the
	// Jingle session that follows.
	OtherIDs []string
	// Action is what the stanza says about the call.
	Action CallAction
	// Invite is set for a call of XEP-0482. For such a call, an <invite/> has
	// the Action CallPropose, and a <left/> has the Action CallFinish.
	Invite bool
	// Media are the media of an announced call, such as "audio" and "video".
	// There are at most two.
	Media []string
	// Sent is the time at which a server first received the stanza. It is set
	// only if the stanza was delayed and has a timestamp (XEP-0203). If Sent is
	// zero, the call is as old as its first event.
	//
	// After a restart, only Sent shows that a call is too old to ring.
	Sent time.Time
}

// CallAction is what a stanza says about a call.
type CallAction uint8

const (
	CallPropose CallAction = iota
	CallRetract
	CallReject
	CallFinish
	CallAccept
	CallProceed
)

var callActions = []string{"propose", "retract", "reject", "finish", "accept", "proceed"}

// String returns the action's token, which is the name of the XML element.
func (a CallAction) String() string { return enum.Token("action", callActions, a) }

// MarshalText returns the same token as String.
func (a CallAction) MarshalText() ([]byte, error) { return []byte(a.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (a *CallAction) UnmarshalText(text []byte) error {
	return enum.Read("call action", callActions, a, text)
}

// Chat returns the bare JID of the chat that the stanza belongs to. This is the
// JID of the room, or of the person with whom the user chats. It is the same
// for stanzas that the user sends and receives.
//
// A subscription request, a call or an invitation belongs to the chat with the
// person who has sent it. A private message in a room belongs to the room. The
// argument account is the user's bare JID.
func (st *Stanza) Chat(account string) string {
	return st.prepared("").chat(addr.Spelled(account))
}

// chat does the same as Chat, but requires that all addresses are in prepared
// form.
func (st *Stanza) chat(account string) string {
	from := addr.Bare(st.From)
	sentByUser := from == account || from == "" && st.Type != MessageGroupchat
	if sentByUser && st.To != "" {
		return addr.Bare(st.To)
	}
	if st.Details != nil && st.Details.Inviter != "" {
		if inviter := addr.Bare(addr.Spelled(st.Details.Inviter)); inviter != account {
			return inviter
		}
	}
	return from
}

// conversation returns the same as Chat, except for a private message in a
// room. For such a message, it returns the full JID of the other occupant,
// because clients publish a separate read marker for each occupant with whom
// the user exchanges private messages (XEP-0490 §4.1).
//
// A mediated invitation belongs to its room, because anybody can claim to
// forward the invitation of another person.
func (st *Stanza) conversation(account string) string {
	isOwn := addr.Bare(st.From) == account
	switch {
	case st.isPrivate() && isOwn:
		return st.To
	case st.isPrivate():
		return st.From
	case !isOwn && st.From != "":
		return addr.Bare(st.From)
	}
	return st.chat(account)
}

// sender returns the sender's bare JID, or the full JID of a room's occupant.
func (st *Stanza) sender() string {
	if st.Type == MessageGroupchat || st.isPrivate() {
		return st.From
	}
	return addr.Bare(st.From)
}

// prepared returns st with its addresses in prepared form. ParseStanza already
// prepares addresses, but a host may have created the Stanza itself.
//
// The argument account must be in prepared form. Most stanzas are addressed to
// the account. Their recipient is then known to be in prepared form.
func (st *Stanza) prepared(account string) *Stanza {
	from := addr.Spelled(st.From)
	to := st.To
	if to != account {
		to = addr.Spelled(to)
	}
	if from == st.From && to == st.To {
		return st
	}
	c := *st
	c.From = from
	c.To = to
	return &c
}

// allPrepared calls prepared for each stanza of an event. It does not modify
// the slice stanzas, which belongs to the host.
func allPrepared(stanzas []Stanza, account string) []Stanza {
	cloned := false
	for i := range stanzas {
		st := stanzas[i].prepared(account)
		if st == &stanzas[i] {
			continue
		}
		if !cloned {
			stanzas = slices.Clone(stanzas)
			cloned = true
		}
		stanzas[i] = *st
	}
	return stanzas
}

// ChatInfo is what a host knows about a chat of an account. If nothing is
// known, it is the zero ChatInfo, which does not suppress any notification.
type ChatInfo struct {
	// Contact reports whether the user knows the other person. This is the case
	// if the account is subscribed to the person's presence, or if the user has
	// ever written to the person. The Engine itself remembers to whom the user
	// has written recently.
	Contact Fact `json:"contact,omitempty"`
	// Public reports whether anybody can find and enter the room (XEP-0045
	// §4.2). Without settings, a public room notifies only for messages that
	// mention the user.
	Public Fact `json:"public,omitempty"`
	// Settings are the user's settings for the chat. See
	// [wishes.ParseChatSettings].
	Settings []wishes.ChatSetting `json:"settings,omitempty"`
	// Nick is the user's nickname in the room. The room sends it to the user's
	// clients in the presence with status 110 (XEP-0045 §7.2.2).
	//
	// Do not use the nickname from a bookmark, because another occupant may
	// have it. The user would then be notified of the user's own messages, and
	// not of those of that occupant.
	Nick string `json:"nick,omitempty"`
	// Nicks are further nicknames of the user in the room. Each of the user's
	// clients can have its own nickname. The user is the author of messages
	// from all of them, and is mentioned by all of them. Nicks can repeat Nick.
	Nicks []string `json:"nicks,omitempty"`
	// OccupantID is the user's occupant-id in the room (XEP-0421). The presence
	// with status 110 contains it too.
	OccupantID string `json:"occupant_id,omitempty"`
	// Mentioned reports whether the stanza mentions the user. A reply to the
	// user and a reaction to a message of the user count as mentions too. A
	// host that knows this can set Mentioned in Stanza.Info. Otherwise the
	// library finds out itself.
	Mentioned Fact `json:"mentioned,omitempty"`
}

// When returns the user's setting for a client with the given identity, and
// whether there is one. The identity has the form "category/type", or is empty
// if it is unknown. If several settings fit the client, the most specific one
// applies. Of equally specific settings, the first one applies.
func (c *ChatInfo) When(identity string) (wishes.NotifyWhen, bool) {
	when := wishes.NotifyAlways
	best := 0
	for i := range c.Settings {
		if rank := rankSetting(&c.Settings[i], identity); rank > best {
			when = c.Settings[i].Notify
			best = rank
		}
	}
	return when, best > 0
}

// rankSetting returns how specific s is for a client with the given identity,
// from 1 to 3. It returns 0 if s is for other clients.
func rankSetting(s *wishes.ChatSetting, identity string) int {
	category, typ, _ := strings.Cut(identity, "/")
	switch {
	case s.Category == "":
		return 1
	case s.Category == category && s.Type == "":
		return 2
	case s.Category == category && s.Type == typ:
		return 3
	}
	return 0
}

// dependsOnClient reports whether any setting is only for one kind of client.
func (c *ChatInfo) dependsOnClient() bool {
	return slices.ContainsFunc(c.Settings, func(s wishes.ChatSetting) bool {
		return s.Category != ""
	})
}

// Fact is the answer to a yes-or-no question. The answer can be unknown.
type Fact uint8

const (
	FactUnknown Fact = iota
	FactNo
	FactYes
)

var facts = []string{"unknown", "no", "yes"}

// String returns the fact's token.
func (a Fact) String() string { return enum.Token("fact", facts, a) }

// MarshalText returns the same token as String.
func (a Fact) MarshalText() ([]byte, error) { return []byte(a.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (a *Fact) UnmarshalText(text []byte) error { return enum.Read("fact", facts, a, text) }

// FactOf returns FactYes or FactNo.
func FactOf(yes bool) Fact {
	if yes {
		return FactYes
	}
	return FactNo
}

// This part says what a stanza means for the chat that it belongs to.

// isMessage reports whether a stanza counts as a message. Some IQ stanzas do,
// such as calls. If a host has created a Stanza with a Class but without a
// Content, it counts as a message unless it is plain.
func (st *Stanza) isMessage() bool {
	switch {
	case st.Kind == KindMessage:
		return true
	case st.Content == ContentNone:
		return st.Class > ClassPlain
	}
	return st.Kind == KindIQ && st.Content != ContentRoutine
}

// canBeReferredTo reports whether a later stanza can refer to st.
func (st *Stanza) canBeReferredTo() bool { return st.isMessage() && !st.isTransient() }

// isTransient reports whether the stanza is a chat state, a receipt or a
// marker. No later stanza refers to these.
func (st *Stanza) isTransient() bool {
	switch st.Content {
	case ContentNone, ContentReceipt, ContentDisplayed:
		return st.Class == ClassPlain
	}
	return false
}

// isAutomatic reports whether clients send such a stanza without an action of
// the user. An example is a receipt.
func (st *Stanza) isAutomatic() bool {
	if st.Automatic || st.isSource() { // a source is sent when an upload has finished
		return true
	}
	switch st.Content {
	case ContentKeyTransport:
		return true
	case ContentNone, ContentReceipt, ContentSent:
		return st.Class == ClassPlain && !st.Open && st.Body == "" && !st.hasTarget()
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

// isPrivate reports whether the stanza is a private message in a room.
func (st *Stanza) isPrivate() bool { return st.Details != nil && st.Details.Private }

// isPrivateMarker reports whether the stanza is a marker in a private message
// of a room. Siskin and Beagle mark a public room as read by sending such a
// marker to the user's own nickname (Room.swift, sendChatMarker).
func (st *Stanza) isPrivateMarker() bool {
	return st.Content == ContentDisplayed && st.isPrivate() && st.hasTarget() && !st.History
}

// hasTarget reports whether the stanza names an earlier message in
// Details.Target.
func (st *Stanza) hasTarget() bool { return st.Details != nil && st.Details.Target != "" }

// referenceID returns the ID by which later stanzas refer to st. It is the ID
// of the call, or the id attribute of the message.
func (st *Stanza) referenceID() string {
	if c := st.call(); c != nil && st.Class == ClassUrgent {
		return c.ID
	}
	return st.MessageID
}

// refers reports whether a stanza can refer to an earlier stanza.
func (st *Stanza) refers(account string) bool {
	switch st.Content {
	case ContentCorrection, ContentRetraction, ContentModeration, ContentReactionRemoval:
		return true
	}
	// The prefix is quicker to check, and most stanzas lack it.
	isOwn := strings.HasPrefix(st.From, account) && addr.Bare(st.From) == account
	return isOwn || st.isPrivateMarker()
}

// marksRead is called for a stanza that the user has sent. It reports whether
// the stanza shows that the user has read the chat.
//
// If the stanza is a marker (XEP-0333), the user has read the chat up to the
// message with the ID upTo. Otherwise upTo is empty, and the user has read the
// whole chat. This is the case after a message, a correction, a retraction, or
// a chat state that shows that the user types. A stanza that a client may
// have sent by itself, such as a receipt, does not show that.
//
// Copies of sent messages have ContentSent, even if they are markers. Markers
// are recognised by Details.Target.
func (st *Stanza) marksRead() (upTo string, reads bool) {
	writes := st.Class >= ClassImportant || st.Content == ContentSent && st.Body != ""
	edits := st.Content == ContentCorrection || st.Content == ContentRetraction
	switch {
	case (writes || edits || st.Open) && !st.isAutomatic():
		return "", true
	case st.hasTarget() && !st.isSource():
		return st.Details.Target, true
	}
	return "", false
}

// This part determines whether a message in a room mentions the user.
//
// A cluster removes texts before the rules see them, and keeps only a nickname
// of the user that the text contains. A rule that needs more of a text needs a
// change in internal/redact too.

// mention reports whether the stanza mentions the user. A reply to the user and
// a reaction to a message of the user count as mentions too. If the result is
// FactUnknown, c.mentionDetail says why, and the rules assume a mention.
func (c *chatFacts) mention(st *Stanza) Fact {
	if c.mentionChecked {
		return c.mentioned
	}
	c.mentionChecked = true
	c.mentioned, c.mentionDetail = c.findMention(st)
	return c.mentioned
}

// mentionByName is like mention, but replies and reactions do not count. It
// also returns why the result is FactUnknown.
func (c *chatFacts) mentionByName(st *Stanza) (mentioned Fact, whyUnknown string) {
	mentioned, whyUnknown = c.findName(st)
	c.onlyAnswers = c.mention(st) != mentioned
	return mentioned, whyUnknown
}

// findMention computes the result of mention, and says why it is FactUnknown.
func (c *chatFacts) findMention(st *Stanza) (mentioned Fact, whyUnknown string) {
	if c.info.Mentioned == FactUnknown && c.answersUser(st) {
		return FactYes, ""
	}
	return c.findName(st)
}

// answersUser reports whether the stanza is a reply or a reaction to a message
// of the user.
func (c *chatFacts) answersUser(st *Stanza) bool {
	if st.Content == ContentReaction {
		return c.reactsToUser
	}
	return st.RepliesTo(&c.self)
}

// findName computes the result of mentionByName.
func (c *chatFacts) findName(st *Stanza) (mentioned Fact, whyUnknown string) {
	shouldHaveText := st.Content == ContentText || st.Content == ContentCorrection
	switch {
	case c.info.Mentioned != FactUnknown: // the host has said it
		return c.info.Mentioned, ""
	case st.Content == ContentReaction:
		return FactNo, ""
	case st.Mentions(&c.self):
		return FactYes, ""

	// No mention was found. The text may still have one that cannot be seen.
	case st.Content == ContentEncrypted && c.skipEncrypted:
		return FactNo, ""
	case st.Content == ContentEncrypted:
		return FactUnknown, detailEncrypted
	case c.self.NoText, st.text() == "" && !shouldHaveText:
		return FactNo, ""
	case !c.self.knowsNick():
		return FactUnknown, detailNick
	case st.text() == "": // the host has omitted the text
		return FactUnknown, detailText
	}
	return FactNo, ""
}

// text returns the text in which to look for mentions.
func (st *Stanza) text() string {
	if st.Details != nil && st.Details.Hidden != "" {
		return st.Body + "\n" + st.Details.Hidden
	}
	return st.Body
}

// Self is the user's identity in a chat, for [Stanza.Mentions] and
// [Stanza.RepliesTo].
type Self struct {
	// Account is the user's bare JID.
	Account string
	// Nicks are the user's nicknames in the room, as far as known. Empty
	// nicknames are ignored.
	Nicks [2]string
	// OccupantID is the user's occupant-id in the room (XEP-0421), or empty.
	OccupantID string
	// Info is what the host knows about the chat, or nil. The nicknames in it
	// are the user's too.
	Info *ChatInfo
	// Active reports whether the user is active on a device now. Some mentions
	// only count for active users (XEP-0513).
	Active bool
	// NoText reports whether to ignore nicknames in the text. Then only
	// references, replies and mentions by XEP-0513 count.
	NoText bool
}

// Mentions reports whether a message mentions the user in one of these ways:
//
//   - by a reference of type mention (XEP-0372) to the user's JID, or to the
//     user's address in the room
//   - by a mention (XEP-0513) of the user, of everybody in the room, or of a
//     group to which the user may belong, such as the moderators. It does not
//     count if it has <noping/>. If it has <active/>, it counts only if
//     u.Active is set.
//   - by the user's nickname in the text, unless u.NoText is set. It must be a
//     whole word in any letter case, except in scripts without spaces. It can
//     have one of a few common affixes, as in the Finnish "Mikalle". Mentions
//     ignores quoted lines, links, addresses, and the text after the first 2048
//     bytes.
//
// If u is nil, Mentions returns false.
func (st *Stanza) Mentions(u *Self) bool {
	if u == nil {
		return false
	}
	namedSilently := false
	if d := st.Details; d != nil {
		for i := range d.Mentions {
			m := &d.Mentions[i]
			if !u.isMentionedIn(st, m) {
				continue
			}
			if !m.NoPing && (!m.Active || u.Active) {
				return true
			}
			namedSilently = namedSilently || m.Group == "" && !m.Channel
		}
	}
	// If the sender does not want to notify the user, a nickname in the text
	// does not count either.
	if namedSilently || u.NoText || st.Content == ContentEncrypted {
		return false
	}
	return u.anyNick(func(nick string) bool { return words.Has(st.text(), nick) })
}

// RepliesTo reports whether a message answers a message of the user (XEP-0461).
func (st *Stanza) RepliesTo(u *Self) bool {
	return u != nil && st.Details != nil && u.hasAddress(st, st.Details.Reply.To)
}

// isMentionedIn reports whether m mentions the user, or a group to which the
// user may belong. The user's roles and hats are unknown. The groups of a room
// and of a server can have a URI that says which one is meant (XEP-0513 §3.2).
func (u *Self) isMentionedIn(st *Stanza, m *Mention) bool {
	switch {
	case m.Channel:
		room := fromURI(m.URI)
		return room == "" || addr.Same(addr.Bare(room), addr.Bare(st.From))
	case m.Group == "urn:xmpp:mentions:0#server":
		server := fromURI(m.URI)
		return server == "" || addr.Same(server, addr.Domain(u.Account))
	case m.Group != "":
		return true
	}
	if m.OccupantID != "" && m.OccupantID == u.OccupantID {
		return true
	}
	return u.hasAddress(st, m.JID) || u.hasAddress(st, fromURI(m.URI))
}

// hasAddress reports whether address is a JID of the user's account, or the
// user's address in the room that has sent st. The address need not be in
// prepared form.
func (u *Self) hasAddress(st *Stanza, address string) bool {
	if address == "" {
		return false
	}
	address, err := addr.Prepared(address)
	if err != nil {
		return false
	}
	if addr.Bare(address) == addr.Spelled(u.Account) {
		return true
	}
	room, nick, ok := strings.Cut(address, "/")
	if !ok || room != addr.Bare(st.From) {
		return false
	}
	return u.anyNick(func(n string) bool { return addr.SpelledResource(n) == nick })
}

// anyNick reports whether match returns true for one of the user's nicknames.
func (u *Self) anyNick(match func(nick string) bool) bool {
	is := func(nick string) bool { return nick != "" && match(nick) }
	if slices.ContainsFunc(u.Nicks[:], is) {
		return true
	}
	return u.Info != nil && (is(u.Info.Nick) || slices.ContainsFunc(u.Info.Nicks, is))
}

// knowsNick reports whether any nickname of the user is known.
func (u *Self) knowsNick() bool { return u.anyNick(func(string) bool { return true }) }

// hasNick reports whether a nickname, which must be in prepared form, is the
// user's. The nicknames from the host may not be in prepared form.
func (c *ChatInfo) hasNick(nick string) bool {
	is := func(own string) bool { return own != "" && addr.SpelledResource(own) == nick }
	return is(c.Nick) || slices.ContainsFunc(c.Nicks, is)
}

// fromURI returns the address in an xmpp URI (RFC 5122), or "".
func fromURI(uri string) string {
	const scheme = "xmpp:"
	if len(uri) < len(scheme) || !strings.EqualFold(uri[:len(scheme)], scheme) {
		return ""
	}
	uri = uri[len(scheme):]
	if i := strings.IndexAny(uri, "?#"); i >= 0 {
		uri = uri[:i]
	}
	if strings.HasPrefix(uri, "//") { // skip the authority, which is the account to use
		if _, rest, ok := strings.Cut(uri[2:], "/"); ok {
			uri = rest
		}
	}
	address, err := url.PathUnescape(uri)
	if err != nil {
		return ""
	}
	return address
}

// addNick adds a nickname. If u.Nicks is full, addNick adds it to a copy of
// u.Info, because the original belongs to the host.
func (u *Self) addNick(nick string) {
	for i := range u.Nicks {
		if u.Nicks[i] == nick || u.Nicks[i] == "" {
			u.Nicks[i] = nick
			return
		}
	}
	var info ChatInfo
	if u.Info != nil {
		info = *u.Info
	}
	info.Nicks = append(slices.Clip(info.Nicks), nick)
	u.Info = &info
}
