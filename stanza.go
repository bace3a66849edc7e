package push

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"slices"
	"strings"
	"time"

	"mellium.im/xmpp/disco/info"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/enum"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
	"github.com/xmpp-push/push/wishes"
)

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
	// is addressed to the sender's own account.
	To string
	// Body is the text of the message. Push services receive it only if the
	// policy includes bodies. It is not logged.
	//
	// The text of a spoiler (XEP-0382) must not be shown, so its Body is the
	// hint, or empty. For a form without a text, Body is the form's title.
	Body string
	// XML is the XML of the stanza, which is one element. It is used only for
	// clients that ask for the encrypted stanza (Push 2.0). If XML is empty or
	// longer than 16 KiB, these clients receive a message with the content of
	// the other fields, and no content for a call. XML is not logged or
	// recorded, and is deleted together with the notification.
	XML string
	// MessageID is the id attribute. Corrections, retractions, markers and
	// reactions refer to a message by it. It is empty if there is no id, or if
	// it is longer than 256 bytes.
	MessageID string
	// Class says how important the stanza is to the user. See [Classify].
	Class Class
	// Kind says whether the stanza is a message, a presence or an IQ.
	Kind Kind
	// Type is the type of a message.
	Type MessageType
	// Content says what the stanza is about. It determines Class; see
	// [Content.Class].
	Content Content
	// Held reports whether the server holds the stanza back while the client is
	// inactive (XEP-0352). Such a stanza notifies nobody (rule R13).
	Held bool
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
	// Open reports whether the sender has the chat open (chat state active or
	// composing, XEP-0085). If the sender is the user, the chat counts as read.
	Open bool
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

// ParseStanza returns the Stanza for XML that consists of one element. It keeps
// no reference to data. As required by XMPP (RFC 6120 §11), it refuses
// comments, processing instructions, document types, and entities other than
// the predefined ones.
//
// The result describes the message inside a carbon copy (XEP-0280) only if the
// copy is from the recipient's bare JID, or has no from attribute. It describes
// the message inside a notice of a room (XEP-0452, MUC/Sub) only if the notice
// is from the room itself. Other wrappers, and forged results of an archive,
// count as ordinary messages. So a server must set the from attribute of a
// client's stanza before it parses the stanza for the recipient.
func ParseStanza(id string, data []byte) (Stanza, error) {
	return readStanza(id, stanzaxml.Parse(data))
}

// ReadStanza reads a stanza from r, such as an *xml.Decoder. r must be
// positioned before the stanza's start element. ReadStanza reads up to the
// matching end element. Handlers of mellium.im/xmpp receive the start element
// separately. The example shows how to put the start element back, and how to
// keep the tokens so that the host can route the stanza.
//
// Like ParseStanza, ReadStanza refuses comments, processing instructions,
// document types and duplicate attributes.
func ReadStanza(id string, r xml.TokenReader) (Stanza, error) {
	return readStanza(id, stanzaxml.New(r))
}

// readStanza implements ParseStanza and ReadStanza.
func readStanza(id string, r *stanzaxml.Reader) (Stanza, error) {
	m := new(message.Message)
	kind, err := m.Read(r)
	if err != nil {
		return Stanza{}, err
	}
	f := featuresOf(m)
	f.Kind = Kind(kind)
	content := f.Content()
	body, hidden := m.Text()
	open := m.Open
	if m.Carbon == message.CarbonSent && content == ContentSent && (!m.Body || body == "") {
		// If the user has sent an encrypted message or a file, for example, the
		// user has the chat open.
		f.Carbon = CarbonNone
		open = open || Classify(f) > ClassPlain
	}
	from, err := addr.Prepared(m.From)
	if err != nil {
		return Stanza{}, fmt.Errorf("%w: from: %w", ErrStanza, err)
	}
	to, err := addr.Prepared(m.To)
	if err != nil {
		return Stanza{}, fmt.Errorf("%w: to: %w", ErrStanza, err)
	}
	st := Stanza{
		ID:        id,
		From:      from,
		To:        to,
		Body:      body,
		MessageID: message.Kept(m.ID),
		Class:     content.Class(),
		Kind:      f.Kind,
		Content:   content,
		Archived:  id != "" && m.Archived == id,
	}
	st.Open = open && st.Kind == KindMessage
	if st.Kind != KindMessage {
		if content != ContentNone {
			st.Details = detailsOf(m, content)
		}
		return st, nil
	}
	st.Type = messageTypeOf(m.Type)
	st.NoStore = m.NoStore && st.Type != MessageError // hints in errors are ignored (XEP-0334 §5)
	st.History = m.Replay || m.Delayed
	st.Details = detailsOf(m, content)
	if hidden != "" && content != ContentError {
		st.Details = cmp.Or(st.Details, new(Details))
		st.Details.hiddenText = hidden
	}
	return st, nil
}

// text returns the text in which to look for mentions.
func (st *Stanza) text() string {
	if st.Details != nil && st.Details.hiddenText != "" {
		return st.Body + "\n" + st.Details.hiddenText
	}
	return st.Body
}

// featuresOf returns the properties that determine a message's content.
func featuresOf(m *message.Message) Features {
	return Features{
		Carbon: Carbon(m.Carbon), Type: m.Type, Replay: m.Replay, Propose: m.Propose,
		CallEnd: m.CallEnd, Correction: m.Correction,
		Retraction: m.Retraction, Moderation: m.Moderation, Reaction: m.Reaction,
		Invitation: m.Invitation, File: m.File, Encrypted: m.Encrypted,
		KeyTransport: m.KeyTransport, Subject: m.Subject, Body: m.Body, Displayed: m.Displayed,
		Receipt:         m.Receipt,
		Event:           m.Event,
		ReactionRemoval: m.ReactionRemoval, Attention: m.Attention, Confirmation: m.Confirmation,
		Relayed: m.Relayed, Routine: m.Routine, Standing: m.Standing, Push: m.Push,
	}
}

// detailsOf returns the details of a message, or nil if there are none.
func detailsOf(m *message.Message, content Content) *Details {
	call := content == ContentCall || content == ContentCallEnd ||
		content == ContentInvitation && m.Call.Own != ""
	private := m.RoomUser && !m.Invitation && !call && m.Type != "groupchat"
	if content == ContentError || !m.HasDetails() && !call && !private {
		return nil
	}
	d := &Details{
		Target: message.Kept(m.Target), RoomID: message.Kept(m.RoomID),
		OccupantID: message.Kept(m.OccupantID),
		Reply:      ReplyTo{message.Kept(m.ReplyTo), message.Kept(m.ReplyID)}, Private: private,
	}
	d.Source = m.Source && d.Target != "" && (content == ContentText || content == ContentFile)
	d.Sender, _ = addr.Prepared(m.Sender)
	if content == ContentInvitation {
		d.Room, _ = addr.Prepared(m.Room)
		if room, _ := addr.Prepared(addr.Bare(m.From)); d.Room == "" || d.Room == room && m.Inviter != "" { // a mediated invitation
			d.Room = ""
			d.Inviter, _ = addr.Prepared(m.Inviter)
		}
	}
	for _, n := range m.Mentions {
		n.URI, n.JID, n.OccupantID = message.Kept(n.URI), message.Kept(n.JID), message.Kept(n.OccupantID)
		if n.Group = message.Kept(n.Group); cmp.Or(n.URI, n.JID, n.OccupantID, n.Group) != "" || n.Channel {
			d.Mentions = append(d.Mentions, Mention(n))
		}
	}
	if call {
		d.Call = &Call{ID: message.Kept(m.Call.ID), Action: CallAction(m.Call.Action),
			Invite: m.Call.Invite, Sent: m.Sent}
		for _, id := range [...]string{m.Call.Own, m.Call.Session} {
			if id = message.Kept(id); id != "" && id != d.Call.ID {
				d.Call.OtherIDs = append(d.Call.OtherIDs, id)
			}
		}
		for _, name := range m.Call.Media {
			if name != "" && len(name) <= 32 {
				d.Call.Media = append(d.Call.Media, strings.Clone(name))
			}
		}
	}
	if d.empty() {
		return nil
	}
	return d
}

// kindOf returns the kind of the stanza that r has opened.
func kindOf(r *stanzaxml.Reader) Kind { return Kind(message.KindOf(r)) }

// Content says what a stanza is about.
type Content uint8

const (
	ContentNone         Content = iota // anything else, such as a chat state or an unknown stanza
	ContentText                        // a message with text
	ContentEncrypted                   // an encrypted message (XEP-0384, XEP-0373, XEP-0027)
	ContentCall                        // an incoming call (XEP-0353 propose, XEP-0482 invite)
	ContentInvitation                  // an invitation to a room (XEP-0249, XEP-0045 §7.8)
	ContentFile                        // a shared file or link without text (XEP-0447, XEP-0385, XEP-0066)
	ContentSubscription                // somebody wants to see the user's presence (RFC 6121 §3.1)
	ContentCallEnd                     // a call has ended, or somebody has answered it (XEP-0353, XEP-0482)
	ContentCorrection                  // a correction of an earlier message (XEP-0308)
	ContentRetraction                  // a retraction of an earlier message (XEP-0424)
	ContentModeration                  // a room retracts the message of an occupant (XEP-0425)
	ContentReaction                    // reactions to a message (XEP-0444)
	ContentKeyTransport                // an OMEMO key, or an encrypted chat state, receipt or marker
	ContentSubject                     // a room's subject
	ContentDisplayed                   // a marker: the user has seen a message (XEP-0333, XEP-0490)
	ContentReceipt                     // a delivery receipt (XEP-0184)
	ContentSent                        // a message that the user sent on another device (XEP-0280)
	ContentHeadline                    // a message of type headline (RFC 6121 §5.2.2)
	ContentError                       // an error, such as an undelivered message (RFC 6120 §8.3)
	ContentEvent                       // an event of a pubsub node (XEP-0060), such as a PEP event (XEP-0163)

	ContentReactionRemoval // the removal of all reactions of the sender to a message (XEP-0444 §3.2)
	ContentAttention       // a request for attention without a text (XEP-0224)
	ContentConfirmation    // a request to confirm a login (XEP-0070)
	ContentRelayed         // a notification for another app on the user's phone (UnifiedPush)
	ContentPush            // a publish to a push service, which was addressed to the user
	ContentRoutine         // an IQ for whose answer nobody waits: a result, an error, a ping, a roster push
	ContentStanding        // the user was removed from a room, a room was destroyed, or a contact has accepted a request
)

var contents = []string{
	"none", "text", "encrypted", "call", "invitation", "file", "subscription", "call-end",
	"correction", "retraction", "moderation", "reaction",
	"key-transport", "subject", "displayed", "receipt", "sent", "headline", "error", "event",
	"reaction-removal", "attention", "confirmation", "relayed", "push", "routine", "standing",
}

// String returns the content's token.
func (c Content) String() string { return enum.Token("content", contents, c) }

// MarshalText returns the same token as String.
func (c Content) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText is the inverse of MarshalText. An unknown token is an error.
func (c *Content) UnmarshalText(text []byte) error { return enum.Read("content", contents, c, text) }

// Class returns the class of stanzas with this content. A correction in a room
// can become important if it mentions the user, a reaction if it is to a
// message of the user, and a headline if it is no stranger's and has a text.
func (c Content) Class() Class {
	switch c {
	case ContentCall:
		return ClassUrgent
	case ContentText, ContentEncrypted, ContentInvitation, ContentFile, ContentSubscription,
		ContentAttention, ContentConfirmation, ContentRelayed:
		return ClassImportant
	default:
		return ClassPlain
	}
}

// Features holds the properties of a stanza that determine its Content and its
// Class. A host that has its own parser fills in the fields. For a carbon copy,
// all fields except Carbon describe the message that the copy contains. A copy
// that is not from the account is an ordinary message (XEP-0280 §11).
type Features struct {
	// Kind says whether the stanza is a message, a presence or an IQ.
	Kind Kind
	// Carbon says whether the stanza is a carbon copy.
	Carbon Carbon
	// Type is the type attribute, such as "chat", "groupchat", "headline" or
	// "error", or "subscribe" for a presence.
	Type string
	// Replay is set for a <result/> of urn:xmpp:mam:2 (XEP-0313) that is from
	// the account. It is also set for one from another bare JID, such as a
	// room, if no other field below is set.
	Replay bool
	// Propose is set for an incoming call: a <propose/> of
	// urn:xmpp:jingle-message:0 (XEP-0353), an <invite/> of
	// urn:xmpp:call-invites:0 (XEP-0482) outside of rooms, or an IQ of type set
	// that initiates a Jingle session with audio or video (XEP-0166, XEP-0167).
	// It is not set for a <propose/> that only describes other sessions.
	Propose bool
	// CallEnd is set for an element that ends or answers a call: <retract/>,
	// <reject/>, <finish/>, <accept/>, <proceed/>, <left/>, or an IQ that
	// terminates the Jingle session.
	CallEnd bool
	// Correction is set for a <replace/> of urn:xmpp:message-correct:0
	// (XEP-0308).
	Correction bool
	// Retraction is set for a <retract/> of urn:xmpp:message-retract:1, or of
	// version 0 inside <apply-to/> (XEP-0424).
	Retraction bool
	// Moderation is set if the <retract/> or <apply-to/> contains <moderated/>
	// (XEP-0425).
	Moderation bool
	// Reaction is set for <reactions/> of urn:xmpp:reactions:0 (XEP-0444).
	Reaction bool
	// Invitation is set for an <x/> of jabber:x:conference (XEP-0249), and for
	// an <invite/> inside <x/> of http://jabber.org/protocol/muc#user (XEP-0045
	// §7.8.2). It is also set if the user was made a member of a room (XEP-0045
	// §18.1, MUC Light), and for an invitation of a whole room to a call
	// (XEP-0482). Any occupant can invite the whole room to a call, so such an
	// invitation does not ring.
	Invitation bool
	// File is set for <file-sharing/> of urn:xmpp:sfs:0 (XEP-0447), for
	// <media-sharing/> of urn:xmpp:sims:1 inside <reference/> (XEP-0385), for a
	// <url/> inside <x/> of jabber:x:oob (XEP-0066), and if a Jingle session
	// for a file is proposed or initiated (XEP-0234).
	File bool
	// Encrypted is set for OMEMO with a <payload/>
	// (eu.siacs.conversations.axolotl, urn:xmpp:omemo:0, :1 or :2), for <x/> of
	// jabber:x:encrypted (XEP-0027) and for <openpgp/> of urn:xmpp:openpgp:0
	// (XEP-0373). It is also set for a <body/> or a <store/> hint with an
	// <encryption/> of urn:xmpp:eme:0 (XEP-0380) for another encryption method.
	//
	// With urn:xmpp:omemo:1 and :2, clients also encrypt chat states, receipts
	// and markers. So Encrypted is set for them only if the message also has a
	// <body/> or a <store/> hint (XEP-0334).
	Encrypted bool
	// KeyTransport is set for an OMEMO element for which Encrypted is not set.
	KeyTransport bool
	// Subject is set if there is a <subject/>.
	Subject bool
	// Body is set if there is a <body/> that is not empty. It is not set if the
	// body is only fallback text (XEP-0428) for an element that has its own
	// field in Features, such as a reaction.
	//
	// Body is also set for a message that only contains a form to answer
	// (XEP-0004, type form), unless its type is groupchat. An example is a
	// request for voice to a moderator (XEP-0045 §8.6).
	Body bool
	// Displayed is set for <displayed/> of urn:xmpp:chat-markers:0 (XEP-0333)
	// or urn:xmpp:mds:displayed:0 (XEP-0490).
	Displayed bool
	// Receipt is set for <received/> of urn:xmpp:receipts (XEP-0184).
	Receipt bool
	// Event is set for an <event/> of http://jabber.org/protocol/pubsub#event
	// (XEP-0060) that carries neither a room's message nor a marker (XEP-0490).
	Event bool
	// ReactionRemoval is set, together with Reaction, if <reactions/> is empty.
	ReactionRemoval bool
	// Attention is set for <attention/> of urn:xmpp:attention:0 (XEP-0224),
	// unless the message was delivered with a delay.
	Attention bool
	// Confirmation is set for <confirm/> of
	// http://jabber.org/protocol/http-auth (XEP-0070), in a message or an IQ of
	// type get.
	Confirmation bool
	// Relayed is set for <push/> of http://gultsch.de/xmpp/drafts/unified-push
	// in an IQ of type set.
	Relayed bool
	// Push is set for a publish to a push service: an IQ of type set with a
	// <notification/> of urn:xmpp:push:0 as its item (XEP-0357 §7), or a
	// message with a <notification/> of urn:xmpp:push2:0.
	Push bool
	// Routine is set for an IQ with a <ping/> of urn:xmpp:ping (XEP-0199), and
	// if the account's server announces a change of the roster or the blocklist
	// (RFC 6121 §2.1.6, XEP-0191). It need not be set for results and errors.
	Routine bool
	// Standing is set if a room says that it was destroyed, or that it has
	// removed or banned the user (XEP-0045, MUC Light).
	Standing bool
}

// Content returns what a stanza with the features f is about. If there are
// several possible answers, Content returns the most significant one. For
// example, a retraction takes precedence over a correction.
func (f Features) Content() Content {
	switch {
	case f.Kind == KindPresence && f.Type == "subscribe":
		return ContentSubscription
	case f.Kind == KindPresence && (f.Type == "subscribed" || f.Standing):
		return ContentStanding
	case f.Kind == KindIQ && (f.Type == "result" || f.Type == "error"):
		return ContentRoutine
	case f.Kind == KindIQ && f.Propose:
		return ContentCall
	case f.Kind == KindIQ && f.CallEnd:
		return ContentCallEnd
	case f.Kind == KindIQ && f.File:
		return ContentFile
	case f.Kind == KindIQ && f.Confirmation:
		return ContentConfirmation
	case f.Kind == KindIQ && f.Relayed:
		return ContentRelayed
	case f.Kind == KindIQ && f.Push:
		return ContentPush
	case f.Kind == KindIQ && f.Routine:
		return ContentRoutine
	case f.Kind != KindMessage:
		return ContentNone
	case f.Type == "error": // it can quote the original message
		return ContentError
	case f.Replay: // the client requested the archived message
		return ContentNone
	case f.Event && !f.Body:
		return ContentEvent
	case f.Type == "headline" && !f.Attention: // requests for attention are headlines too (XEP-0224 §4)
		return ContentHeadline
	case f.CallEnd:
		return ContentCallEnd
	case f.Carbon == CarbonSent: // the user sent it on another device
		return ContentSent
	case f.Propose:
		return ContentCall
	case f.Moderation:
		return ContentModeration
	case f.Retraction:
		return ContentRetraction
	case f.Correction:
		return ContentCorrection
	case f.ReactionRemoval:
		return ContentReactionRemoval
	case f.Reaction:
		return ContentReaction
	case f.Encrypted:
		return ContentEncrypted
	case f.Invitation:
		return ContentInvitation
	case f.KeyTransport:
		return ContentKeyTransport
	case f.Type == "groupchat" && f.Subject && !f.Body: // with a body it is an ordinary message (XEP-0045 §8.1)
		return ContentSubject
	case f.Confirmation:
		return ContentConfirmation
	case f.Body:
		return ContentText
	case f.File:
		return ContentFile
	case f.Attention:
		return ContentAttention
	case f.Displayed:
		return ContentDisplayed
	case f.Receipt:
		return ContentReceipt
	case f.Push:
		return ContentPush
	case f.Standing:
		return ContentStanding
	}
	return ContentNone
}

// Classify returns the class of a stanza with the features f.
func Classify(f Features) Class { return f.Content().Class() }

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

// messageTypeOf returns the MessageType for a type attribute.
func messageTypeOf(s string) MessageType {
	for i, t := range messageTypes {
		if s == t {
			return MessageType(i)
		}
	}
	return MessageNormal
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

	// hiddenText is the body of a spoiler. It can mention the user, but no
	// notification contains it.
	hiddenText string
}

// empty reports whether no field is set.
func (d *Details) empty() bool {
	return d.Target == "" && d.RoomID == "" && d.OccupantID == "" && d.Room == "" &&
		d.Inviter == "" && d.Sender == "" && !d.Private && d.Reply == (ReplyTo{}) &&
		len(d.Mentions) == 0 && d.Call == nil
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
	if (from == account || from == "" && st.Type != MessageGroupchat) && st.To != "" {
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
func (st *Stanza) conversation(account string) string {
	if st.Details == nil || !st.Details.Private {
		return st.chat(account)
	}
	if addr.Bare(st.From) == account {
		return st.To
	}
	return st.From
}

// prepared returns st with its addresses in prepared form. ParseStanza already
// prepares addresses, but a host may have created the Stanza itself.
//
// The argument account must be in prepared form. Most stanzas are addressed to
// the account. Their recipient is then known to be in prepared form.
func (st *Stanza) prepared(account string) *Stanza {
	from, to := addr.Spelled(st.From), st.To
	if to != account {
		to = addr.Spelled(to)
	}
	if from == st.From && to == st.To {
		return st
	}
	c := *st
	c.From, c.To = from, to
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
			stanzas, cloned = slices.Clone(stanzas), true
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
	// from all of them, and is mentioned by all of them.
	//
	// Nicks can repeat Nick. A host that knows all nicknames should do that. If
	// only Nick is set and another client is connected, a message under the
	// name of the account counts as the user's too.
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
	category, typ, _ := strings.Cut(identity, "/")
	best, found := 0, -1
	for i := range c.Settings {
		s := &c.Settings[i]
		specific := 1
		switch {
		case s.Category == "":
		case s.Category != category:
			continue
		case s.Type == "":
			specific = 2
		case s.Type != typ:
			continue
		default:
			specific = 3
		}
		if specific > best {
			best, found = specific, i
		}
	}
	if found < 0 {
		return wishes.NotifyAlways, false
	}
	return c.Settings[found].Notify, true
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

// ArchiveID returns the ID that an account's archive has given to a stanza: the
// <stanza-id/> by the account (XEP-0359 §3). It returns "" if the stanza has no
// such element, or if data is not a stanza. For a carbon copy (XEP-0280) sent
// by the account, it returns the ID of the message inside. Use the result as
// [Stanza.ID].
//
// ArchiveID is for hosts that store only the XML of queued and offline stanzas.
// The server must remove such elements from the messages that it receives,
// because any sender can write one. ArchiveID ignores those that cannot be the
// archive's: those in errors, presences and IQs, and those that contradict each
// other.
func ArchiveID(account string, data []byte) string {
	account, err := addr.Prepared(account)
	if err != nil || account == "" {
		return ""
	}
	m := message.Message{Account: account}
	if _, err := m.Read(stanzaxml.Parse(data)); err != nil {
		return ""
	}
	return strings.Clone(m.Archived)
}

// The deprecated names are at the end of the package's last file, so that they
// come last in the documentation.

// These are the former names of constants.
//
// Deprecated: Use the names with a prefix, such as ClassPlain, CarbonNone,
// ChangeAdded and OutcomeAccepted.
const (
	Plain     = ClassPlain
	Important = ClassImportant
	Urgent    = ClassUrgent

	NotCarbon      = CarbonNone
	ReceivedCarbon = CarbonReceived
	SentCarbon     = CarbonSent

	Added    = ChangeAdded
	Updated  = ChangeUpdated
	Bound    = ChangeBound
	Removed  = ChangeRemoved
	Disabled = ChangeDisabled
	Enabled  = ChangeEnabled

	Accepted  = OutcomeAccepted
	Transient = OutcomeTransient
	Fatal     = OutcomeFatal
	Refused   = OutcomeRefused
	Failed    = OutcomeFailed
	TooBig    = OutcomeTooBig
	Dropped   = OutcomeDropped
)

// Feature is the feature urn:xmpp:push:0. An account announces it if its
// clients can enable push.
//
// Deprecated: Use [Offer.Features], which includes the other features.
var Feature = info.Feature{Var: NS}

// AppendIQ does the same as AppendStanza.
//
// Deprecated: Use [Notification.AppendStanza]. Not every result is an IQ.
func (n *Notification) AppendIQ(dst []byte, from, id string) []byte {
	return n.AppendStanza(dst, from, id)
}
