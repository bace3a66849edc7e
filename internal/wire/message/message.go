// Package message reads the XML of a stanza and extracts what matters for
// notifications, such as texts, calls, invitations and mentions. Package push
// decides how important they are.
package message

import (
	"cmp"
	"slices"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// Kind is the kind of a stanza.
type Kind uint8

// The order is that of push.Kind.
const (
	KindMessage Kind = iota
	KindPresence
	KindIQ
	KindNonza
)

// Carbon says whether a message is a carbon copy (XEP-0280).
type Carbon uint8

// The order is that of push.Carbon.
const (
	CarbonNone Carbon = iota
	CarbonReceived
	CarbonSent
)

// CallAction is what happens to a call.
type CallAction uint8

// The order is that of push.CallAction.
const (
	CallPropose CallAction = iota
	CallRetract
	CallReject
	CallFinish
	CallAccept
	CallProceed
)

// callActionOf returns the action for the name of an element.
func callActionOf(name string) CallAction {
	switch name {
	case "retract":
		return CallRetract
	case "reject":
		return CallReject
	case "finish", "left":
		return CallFinish
	case "accept":
		return CallAccept
	case "proceed":
		return CallProceed
	}
	return CallPropose // propose, invite
}

// Marks says which elements a message has. They determine its content.
// [push.Features] describes each field.
type Marks struct {
	Replay                 bool
	Propose, CallEnd       bool
	Correction             bool
	Retraction, Moderation bool
	Reaction               bool
	Invitation             bool
	File                   bool
	Encrypted              bool
	KeyTransport           bool
	Subject                bool
	Body                   bool
	Displayed, Receipt     bool
	Event                  bool
	ReactionRemoval        bool
	Attention              bool
	Confirmation           bool
	Relayed                bool
	Push                   bool
	Routine, Standing      bool
}

// Details contains the addresses and IDs that only some messages have. They
// become part of a [push.Details].
type Details struct {
	// Sender is the author, as reported by a MIX channel.
	Sender string
	// Target is the ID of the message to which a correction, retraction,
	// reaction or marker refers.
	Target string
	// RoomID is the ID that the room assigned to the message (XEP-0359).
	RoomID string
	// OccupantID identifies the sender in the room.
	OccupantID string
	// Room is the room of a direct invitation.
	Room string
	// Inviter is the user who sent an invitation that the room forwards.
	Inviter string
	// ReplyTo and ReplyID are the sender and the ID of the message to which
	// this message replies.
	ReplyTo, ReplyID string
}

// Message is the content of a message. The strings are unchanged parts of the
// stanza and can have any length. Before you store one, call [Kept].
type Message struct {
	// Account is the bare JID of the user, if the caller of Read knows it.
	Account string

	Marks
	Carbon             Carbon
	Type, From, To, ID string
	// NoStore is set for <no-store/> (XEP-0334).
	NoStore bool
	// NoCopy is set for <no-copy/> (XEP-0334) and <private/> (XEP-0280).
	NoCopy bool
	// Delayed is set if the message is from a room that marked it as history.
	Delayed bool
	// Open is set for the chat state composing (XEP-0085 §2). The state active
	// does not count, because Gajim also sends it when its user has been idle
	// for a minute (chatstates.py).
	Open bool
	// Archived is the message's ID in the archive of its recipient.
	Archived string
	// OriginID is the ID that the sender gave the message (XEP-0359).
	OriginID string

	// Sent is the earliest time in a delay element (XEP-0203), or zero.
	Sent time.Time

	Details
	Mentions []Mention
	Call     Call
	// RoomUser is set if the message has an empty room element, as private
	// messages do.
	RoomUser bool
	// Source is set if the message adds an address to the file that the message
	// Target has announced (XEP-0447 §3.3).
	Source bool

	ns   string // namespace of the message element
	body string
	// fileAddress is the <url/> of a shared file (XEP-0066), or else its first
	// source, or empty.
	fileAddress string
	// addresses contains the parts of the body that are marked as a fallback
	// for a shared file.
	addresses []span
	// translations contains the further bodies. A newline precedes each.
	translations []byte
	// bodyIsFallback is set if the whole body is a fallback text for an element
	// in Marks, or for a room's warning.
	bodyIsFallback bool
	// quotations contains the parts of the body that quote the message to which
	// this message replies. Its length is numQuotations.
	quotations    [4]span
	numQuotations int
	// delayedElsewhere is set if a server other than the recipient's own has
	// delayed the message.
	delayedElsewhere bool
	// unknownEncryption is set if the message says that it is encrypted with a
	// method whose payload this package does not recognise (XEP-0380).
	unknownEncryption bool
	// encryptedContent is set if all content of the message is encrypted, and
	// not only its text (OMEMO since version 0.4, with XEP-0420).
	encryptedContent bool
	hasOpenPGP       bool   // <openpgp/> (XEP-0373)
	store            bool   // <store/> (XEP-0334)
	attachedTo       string // XEP-0367
	// readChat is the chat in a published marker, which says how far the user
	// has read that chat (XEP-0490).
	readChat string

	subject             string
	hasThread           bool
	hasResult           bool // <result/> (XEP-0313)
	spoiler, hasForm    bool
	hint, formTitle     string // the texts of the spoiler and the form
	roomIDs, archiveIDs claimedID

	// The addresses in a message's children are compared with these parts of
	// From and To, and with the address of the recipient's archive.
	bareFrom, bareTo, toDomain, archive addr.Matcher
}

// Mention is a <reference type='mention'/> (XEP-0372) or a <mention/>
// (XEP-0513). The fields are those of push.Mention.
type Mention struct {
	Reference            bool
	URI, JID, OccupantID string
	Channel              bool
	Active, NoPing       bool
	Group                string
}

// Call describes a call (XEP-0353, XEP-0482, XEP-0166).
type Call struct {
	ID string
	// Own is a further ID of an invitation, which Dino and Movim assign.
	Own string
	// Session is the ID of the Jingle session that follows an invitation.
	Session string
	Action  CallAction
	Invite  bool      // set for XEP-0482
	Media   [2]string // such as "audio" and "video"

	hasRTP, hasFile bool // the content of the Jingle session
}

// addMedia adds a medium, unless c already has the maximum number.
func (c *Call) addMedia(name string) {
	for i := range c.Media {
		if c.Media[i] == "" || c.Media[i] == name {
			c.Media[i] = name
			return
		}
	}
}

const (
	// maxBody limits the stored text of a message. Push payloads are smaller.
	maxBody = words.MaxText
	// maxQuotingBody limits a body until the quotation of a reply is removed.
	// The element that marks the quotation can follow the body.
	maxQuotingBody = 32 << 10
	// maxMentions limits the mentions that are stored.
	maxMentions = 32
	// maxAddresses limits Message.addresses.
	maxAddresses = 64
	// maxID limits the length of stored identifiers and addresses. Longer ones
	// are omitted instead of shortened, because a shortened identifier could
	// identify something else.
	maxID = 256
	// maxJID is the length of the longest JID (RFC 7622 §3.1).
	maxJID = 3071
)

// Kept returns a copy of an identifier, so that the stanza's memory can be
// freed. If s is longer than 256 bytes, it returns "".
func Kept(s string) string {
	if len(s) > maxID {
		return ""
	}
	return strings.Clone(s)
}

// span is a part of a body, in code points.
type span struct{ start, end int }

// has reports whether s is valid and contains the code point n.
func (s span) has(n int) bool { return 0 <= s.start && s.start <= n && n < s.end }

// IsStamp reports whether RFC 3339, and so JSON, can express t in its own zone
// and in UTC. time.Parse accepts more, such as the zone +24:00. The zero time
// is no stamp.
func IsStamp(t time.Time) bool {
	_, offset := t.Zone()
	hours := offset / 3600
	return 1 < t.Year() && t.Year() < 9999 && -24 < hours && hours < 24
}

// setSent sets m.Sent, unless at is invalid or an earlier time is known.
func (m *Message) setSent(at time.Time) {
	if IsStamp(at) && (m.Sent.IsZero() || at.Before(m.Sent)) {
		m.Sent = at
	}
}

func (m *Message) addMention(n Mention) {
	if len(m.Mentions) < maxMentions && n != (Mention{}) {
		m.Mentions = append(m.Mentions, n)
	}
}

// HasDetails reports whether m has any Details or Mentions.
func (m *Message) HasDetails() bool { return m.Details != Details{} || len(m.Mentions) > 0 }

// finish sets the fields that depend on several elements. It must be called
// when the whole message has been read.
func (m *Message) finish() {
	// Some clients also encrypt chat states, receipts and markers (Converse,
	// Kaidan). A message that the user should read has <store/>, as XEP-0420
	// §10 requires, or a body that says that it is encrypted.
	if m.encryptedContent && (m.Body || m.store) {
		m.Encrypted = true
	}
	// With OpenPGP, Gajim also encrypts chat states (chatstates.py), and Fluux
	// the previews of links (Chat.ts). Both add <no-store/>, and no body. A
	// text of Gajim can lack both a body and <store/>.
	if m.hasOpenPGP {
		if m.NoStore && !m.Body && !m.store {
			m.KeyTransport = true
		} else {
			m.Encrypted = true
		}
	}
	if m.bodyIsFallback {
		m.Body = false
	}
	if m.unknownEncryption && !m.KeyTransport {
		isForReading := m.Body || m.store && !m.Displayed && !m.Receipt
		m.Encrypted = m.Encrypted || isForReading
	}
	m.finishAttention()
	m.Source = m.Source && m.attachedTo != "" && m.Target == ""
	if m.Source {
		m.Target = m.attachedTo
	}
	// A form counts as a text if the message has nothing else.
	if m.hasForm && m.Marks == (Marks{}) && m.Type != "groupchat" {
		m.Body = true
		m.body = m.formTitle
	}
	// So does the subject of a thread (XEP-0045 §8.1; Cheogram).
	if m.hasThread && m.subject != "" && m.Marks == (Marks{Subject: true}) {
		m.Body = true
		m.body = m.subject
	}
	m.Replay = m.hasResult && m.mayBeFromArchive()
	if m.readChat != "" && m.Target != "" && addr.Same(m.From, addr.Bare(m.To)) {
		m.becomeMarker()
	}
	if m.Call.Invite {
		m.finishInvite()
	}
}

// MayBeAutomatic reports whether a client may have sent m by itself, although m
// has content or a chat state that suggests a person.
func (m *Message) MayBeAutomatic() bool {
	switch {
	case m.Propose, m.CallEnd: // a call has its own time, and may be late
		return false
	case m.delayedElsewhere: // the client had no connection when m was written
		return true
	case m.Body:
		return false
	case m.Receipt:
		return m.Open || m.Encrypted
	}
	// QXmpp encrypts its receipts and adds <store/>. Only its messages with a
	// text have a fallback body (QXmppOmemoManager_p.cpp).
	hidesContent := m.encryptedContent || m.unknownEncryption
	return m.Encrypted && hidesContent && !m.Open
}

// finishAttention decides what a request for attention means (XEP-0224).
func (m *Message) finishAttention() {
	// If the request was delayed, it is outdated (§4). A delay by the
	// recipient's own server does not count, because that server delays all
	// messages for sleeping clients.
	if m.delayedElsewhere {
		m.Attention = false
	}
	everybody := Mention{Channel: true}
	if m.Attention && m.Type == "groupchat" && !slices.Contains(m.Mentions, everybody) {
		m.addMention(everybody)
	}
}

// mayBeFromArchive reports whether a <result/> in m can be real. Results come
// from the account, or from the bare JID of a room or service (XEP-0313 §8.2).
// Only the client knows which archives it has asked, so a result of another
// sender does not count if the message has other content.
func (m *Message) mayBeFromArchive() bool {
	if m.isFromAccount("") {
		return true
	}
	return m.Marks == Marks{} && addr.Resource(m.From) == ""
}

// becomeMarker is called if m says how far the user has read a chat on another
// device (XEP-0490). That means the same as a marker that the user has sent to
// the chat, so m becomes one.
func (m *Message) becomeMarker() {
	m.Event = false
	m.Displayed = true
	m.Type = ""
	m.To = m.readChat
}

// finishInvite completes a message about a call of XEP-0482.
func (m *Message) finishInvite() {
	if m.Propose {
		m.Call.ID = cmp.Or(m.OriginID, m.ID)
	}
	if m.Type != "groupchat" {
		return
	}
	// The call is an invitation of a whole room. Only its sender can end it, so
	// the replies of other occupants do not matter.
	if m.Propose {
		m.Invitation = true
	}
	if m.Call.Action == CallRetract {
		m.Retraction = true
		m.Target = m.Call.ID
	}
	m.Propose = false
	m.CallEnd = false
}

// Text returns the text that a notification may show. For a spoiler, that is
// its hint, and the body is hidden (XEP-0382 §4). Bodies in further languages
// are hidden too, and so are the addresses beside a caption.
func (m *Message) Text() (shown, hidden string) {
	body, _ := m.splitBody(nil)
	body = shortened(body, maxBody)
	hidden = string(m.translations)
	if m.spoiler {
		return m.hint, body + hidden
	}
	// A body without a caption stays whole, because the rules need a text.
	if caption, addresses := m.splitCaption(); caption != "" && addresses != "" {
		body = shortened(caption, maxBody)
		hidden += "\n" + shortened(addresses, maxBody)
	}
	return body, strings.TrimSpace(hidden)
}

// StandsForFile reports whether text, which the method Text has returned, is a
// fallback for files that m shares, or only repeats a file's address. A
// location is no file, although apps share it in the same way ("geo:…").
func (m *Message) StandsForFile(text string) bool {
	if !m.File || m.Encrypted || m.spoiler {
		return false
	}
	text = strings.TrimSpace(text)
	isAddress := strings.Contains(text, "://") && text == strings.TrimSpace(m.fileAddress)
	caption, addresses := m.splitCaption()
	return m.bodyIsFallback || isAddress || caption == "" && addresses != ""
}

// splitCaption returns the text beside the marked addresses of files, and these
// addresses. Both are empty if no address is marked.
func (m *Message) splitCaption() (caption, addresses string) {
	if !m.File || len(m.addresses) == 0 {
		return "", ""
	}
	parts := m.addresses
	// In a correction, Fluux counts the units of UTF-16 (Chat.ts,
	// sendCorrection). Its only address is ASCII, and ends the body.
	runes := []rune(m.body)
	if s := parts[0]; s.end == len(utf16.Encode(runes)) && len(parts) == 1 {
		parts = []span{{s.start - (s.end - len(runes)), len(runes)}}
	}
	caption, addresses = m.splitBody(parts)
	if !strings.Contains(addresses, "://") { // such as a location
		return "", ""
	}
	return strings.TrimSpace(caption), addresses
}

// splitBody returns the text outside and inside the given parts of the body.
// Neither contains the quotation of a reply.
func (m *Message) splitBody(parts []span) (outside, inside string) {
	if m.numQuotations == 0 && len(parts) == 0 {
		return m.body, ""
	}
	var out, in strings.Builder
	n := 0
	contains := func(s span) bool { return s.has(n) }
	for _, r := range m.body {
		switch {
		case slices.ContainsFunc(m.quotations[:m.numQuotations], contains):
		case slices.ContainsFunc(parts, contains):
			in.WriteRune(r)
		default:
			out.WriteRune(r)
		}
		n++
	}
	return out.String(), in.String()
}

// Shown returns the stanza that a payload with room for only one describes, or
// nil. That is the last of the stanzas with the highest class.
func Shown[S any, C cmp.Ordered](stanzas []S, class func(*S) C) (shown *S) {
	for i := range stanzas {
		if s := &stanzas[i]; shown == nil || class(s) >= class(shown) {
			shown = s
		}
	}
	return shown
}
