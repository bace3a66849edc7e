package message

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

const (
	nsRetract   = "urn:xmpp:message-retract:1"
	nsRetract0  = "urn:xmpp:message-retract:0"
	nsModerate  = "urn:xmpp:message-moderate:1"
	nsModerate0 = "urn:xmpp:message-moderate:0"
	nsFasten    = "urn:xmpp:fasten:0"
	nsReactions = "urn:xmpp:reactions:0"
	nsCall      = "urn:xmpp:jingle-message:0"
	nsInvites   = "urn:xmpp:call-invites:0"
	nsEME       = "urn:xmpp:eme:0"
	nsMarkers   = "urn:xmpp:chat-markers:0"
	nsReceipts  = "urn:xmpp:receipts"
	nsMDS       = "urn:xmpp:mds:displayed:0"
	nsSID       = "urn:xmpp:sid:0"
	nsReply     = "urn:xmpp:reply:0"
	nsSFS       = "urn:xmpp:sfs:0"
	nsSIMS      = "urn:xmpp:sims:1"
	nsMentions  = "urn:xmpp:mentions:0"
	nsMarkup    = "urn:xmpp:markup:0"
	nsReference = "urn:xmpp:reference:0"
	nsInvite    = "jabber:x:conference"
	nsOOB       = "jabber:x:oob"
	nsRoomUser  = "http://jabber.org/protocol/muc#user"
	nsHints     = "urn:xmpp:hints"
	nsOMEMO     = "urn:xmpp:omemo:"
	nsOMEMO3    = "eu.siacs.conversations.axolotl"
	nsPGP       = "jabber:x:encrypted"
	nsOX        = "urn:xmpp:openpgp:0"
	nsForward   = "urn:xmpp:forward:0"
	nsCarbons   = "urn:xmpp:carbons:2"
	nsForm      = "jabber:x:data"
	nsPubsub    = "http://jabber.org/protocol/pubsub"
	nsMMN       = "urn:xmpp:mmn:0"
	nsEvent     = "http://jabber.org/protocol/pubsub#event"
	nsMUCLight  = "urn:xmpp:muclight:0#affiliations"
	nsMIX       = "urn:xmpp:mix:core:1"
	nsMIX0      = "urn:xmpp:mix:core:0" // ejabberd's channels still send it (mod_mix.erl)
	nsFallback  = "urn:xmpp:fallback:0"
	nsFallback0 = "urn:xmpp:feature-fallback:0" // from the first version of XEP-0461
	nsJingle    = "urn:xmpp:jingle:1"
	nsOldInvite = "urn:xmpp:call-message:1" // used by Dino before XEP-0482; Dino still sends both
	// These are the common prefixes of all versions of XEP-0167 and XEP-0234.
	nsRTP  = "urn:xmpp:jingle:apps:rtp:"
	nsFile = "urn:xmpp:jingle:apps:file-transfer:"

	nsStates    = "http://jabber.org/protocol/chatstates"
	nsAttention = "urn:xmpp:attention:0"
	nsHTTPAuth  = "http://jabber.org/protocol/http-auth"
	// nsRelay is the namespace of UnifiedPush over XMPP, as described by its
	// provider "up".
	nsRelay = "http://gultsch.de/xmpp/drafts/unified-push"
)

// Read reads a stanza into m, and returns its kind. All fields of m but Account
// must be zero. If the stanza wraps another message, m becomes that message;
// see readMessage.
func (m *Message) Read(r *stanzaxml.Reader) (Kind, error) {
	if !r.Open() {
		return 0, r.Err()
	}
	kind := KindOf(r)
	switch {
	case kind == KindMessage:
		m.readMessage(r, inStream)
	case kind == KindIQ:
		m.readIQ(r)
	case kind == KindPresence:
		m.readPresence(r)
	case IsStanzaNS(r.Space) && isPart(r.Local):
		return 0, fmt.Errorf("%w: the start element is missing, because it was already read; "+
			"put it back in front of the rest", stanzaxml.ErrStanza)
	default:
		m.readAttrs(r)
	}
	return kind, r.Close()
}

// KindOf returns the kind of a stanza whose start is the current element of r.
func KindOf(r *stanzaxml.Reader) Kind {
	if IsStanzaNS(r.Space) {
		switch r.Local {
		case "message":
			return KindMessage
		case "presence":
			return KindPresence
		case "iq":
			return KindIQ
		}
	}
	return KindNonza
}

// IsStanzaNS reports whether ns can be the namespace of a stanza. An empty ns
// means that the stream has declared the namespace.
func IsStanzaNS(ns string) bool {
	switch ns {
	case "", "jabber:client", "jabber:server", "jabber:component:accept":
		return true
	}
	return false
}

// IsArchiveNS reports whether ns is the namespace of a version of XEP-0313.
// ejabberd still answers queries in the older ones (mod_mam.erl).
func IsArchiveNS(ns string) bool {
	switch ns {
	case "urn:xmpp:mam:2", "urn:xmpp:mam:1", "urn:xmpp:mam:0", "urn:xmpp:mam:tmp":
		return true
	}
	return false
}

// isPart reports whether elements with this name only occur inside stanzas (RFC
// 6121 §4.7, §5.2). If such an element is the outermost one, the start of the
// stanza is missing.
func isPart(local string) bool {
	switch local {
	case "body", "subject", "thread", "show", "status", "priority", "error":
		return true
	}
	return false
}

// readAttrs reads the attributes that all stanzas have.
func (m *Message) readAttrs(r *stanzaxml.Reader) {
	m.From = r.SharedAttr("from")
	m.To = r.SharedAttr("to")
	m.Type = r.SharedAttr("type")
	m.ID = r.SharedAttr("id")
}

// readIQ reads an IQ. Three kinds of IQs matter to the user: calls that only
// use Jingle (XEP-0166), requests to confirm a login (XEP-0070 §4.5), and
// notifications of other apps (UnifiedPush). A publish to a push service is
// recognised so that it does not cause another publish.
func (m *Message) readIQ(r *stanzaxml.Reader) {
	m.readAttrs(r)
	isChange := false
	for range r.Children {
		switch {
		case m.Type == "get" && r.Is("urn:xmpp:ping", "ping"): // XEP-0199
			m.Routine = !m.pingNeedsAnswer()
		case m.Type == "set" && (r.Space == "jabber:iq:roster" || r.Space == "urn:xmpp:blocking"):
			// The server announces a change (RFC 6121 §2.1.6, XEP-0191 §3.3).
			isChange = true
		case m.Type == "get" && r.Is(nsHTTPAuth, "confirm"):
			m.Confirmation = true
		case m.Type == "set" && r.Is(nsRelay, "push"):
			m.Relayed = true
		case m.Type == "set" && r.Is(nsJingle, "jingle"):
			m.readJingle(r)
		case m.Type == "set" && r.Is(nsPubsub, "pubsub"): // XEP-0357 §7
			for range r.Named(nsPubsub, "publish") {
				for range r.Named(nsPubsub, "item") {
					m.Push = m.Push || hasChild(r, "urn:xmpp:push:0", "notification")
				}
			}
		}
	}
	if isChange && m.isFromAccount("") {
		m.Routine = true
	}
}

// pingNeedsAnswer reports whether a ping may be from a room that removes an
// occupant who does not answer, as Openfire's rooms do (pingOccupant in
// MultiUserChatServiceImpl.java). By default they ping every eight minutes in
// version 4.7.0, hourly in 4.7.1 to 4.9, and every four hours in 5.0. Tigase's
// rooms keep her, and ping again every five minutes, which would wake her phone
// all night (Ghostbuster2.java).
//
// Limit: Tigase does remove a sleeping phone if her laptop pings their common
// nickname (SelfPingerMonitor.java). Only that removal wakes the phone.
func (m *Message) pingNeedsAnswer() bool {
	if m.From == "" || addr.Same(m.From, addr.Bare(cmp.Or(m.Account, m.To))) {
		return false
	}
	isRoom := !addr.IsServer(m.From) && addr.Resource(m.From) == ""
	isTigase := strings.HasPrefix(m.ID, "png-")
	return isRoom && !isTigase
}

// readPresence reads a presence. A room uses one to say that it was destroyed,
// or has removed an occupant. The status 110 says that the occupant is the user
// (XEP-0045 §8.2, §9.1, §9.4, §10.9, §11.2).
func (m *Message) readPresence(r *stanzaxml.Reader) {
	m.readAttrs(r)
	if m.Type != "unavailable" {
		return
	}
	var self, removed bool
	for range r.Named(nsRoomUser, "x") {
		for range r.Children {
			m.Standing = m.Standing || r.Is(nsRoomUser, "destroy")
			switch r.SharedAttr("code") {
			case "110":
				self = true
			case "301", "307", "321", "322", "332", "333":
				removed = true
			}
		}
	}
	m.Standing = m.Standing || self && removed
}

// readJingle reads the <jingle/> of an IQ.
func (m *Message) readJingle(r *stanzaxml.Reader) {
	id := r.SharedAttr("sid")
	switch r.SharedAttr("action") {
	case "session-terminate":
		m.CallEnd = true
		m.Call = Call{ID: id, Action: CallFinish}
	case "session-initiate":
		for range r.Children { // <content/>
			for range r.Children {
				m.Call.readDescription(r)
			}
		}
		m.Call.ID = id
		m.Propose = m.Call.hasRTP
		m.File = m.Call.hasFile && !m.Call.hasRTP
	}
}

// readDescription reads the current element if it is a <description/>, which
// says whether a Jingle session is a call or offers a file.
func (c *Call) readDescription(r *stanzaxml.Reader) {
	if r.Local == "description" {
		c.hasRTP = c.hasRTP || strings.HasPrefix(r.Space, nsRTP)
		c.hasFile = c.hasFile || strings.HasPrefix(r.Space, nsFile)
		c.addMedia(r.SharedAttr("media"))
	}
}

// A place says where a message stands, and so which messages it can wrap.
type place uint8

const (
	inStream place = iota // it can be a carbon copy, or forward a room's message
	inCopy                // it can forward a room's message
	inNotice              // it wraps nothing
)

// readMessage reads a message. If the message wraps another one, and its sender
// may do so, m becomes the wrapped message. The wrapper can be a carbon copy
// (XEP-0280), a notice of a mention (XEP-0452), or an event of a room
// subscription (MUC/Sub of ejabberd). Only the first wrapped message counts.
// If anybody else has sent the wrapper, it is an ordinary message.
func (m *Message) readMessage(r *stanzaxml.Reader, at place) {
	m.ns = r.Space
	m.readAttrs(r)
	m.bareFrom.JID = addr.Bare(m.From)
	m.bareTo.JID = addr.Bare(m.To)
	m.toDomain.JID = addr.Domain(m.bareTo.JID)
	m.archive.JID = cmp.Or(m.Account, m.bareTo.JID)
	inner := Message{Account: m.Account}
	carbon := CarbonNone
	mentioned := false
	for range r.Children {
		switch {
		case at == inStream && (r.Is(nsCarbons, "received") || r.Is(nsCarbons, "sent")):
			direction := CarbonReceived
			if r.Local == "sent" {
				direction = CarbonSent
			}
			for range r.Named(nsForward, "forwarded") {
				if inner.readWrapped(r, inCopy) {
					carbon = direction
				}
			}
		case at != inNotice && r.Is(nsMMN, "mentions"):
			for range r.Named(nsForward, "forwarded") {
				mentioned = inner.readWrapped(r, inNotice) || mentioned
			}
		case at != inNotice && r.Is(nsEvent, "event"):
			m.readEvent(r, &inner)
		default:
			m.readChild(r)
		}
	}
	m.finish()
	switch {
	case carbon == CarbonReceived && m.isFromAccount(inner.To),
		carbon == CarbonSent && m.isFromAccount(inner.From):
		m.becomeCopied(&inner, carbon)
	// Only a room itself can forward messages, and only its own (XEP-0452 §4).
	// Its occupants cannot.
	case carbon == CarbonNone && inner.From != "" && m.Type != "error" &&
		addr.Same(addr.Bare(inner.From), m.From):
		m.becomeForwarded(&inner, mentioned)
	}
}

// becomeCopied replaces the carbon copy m by the message that it contains.
func (m *Message) becomeCopied(inner *Message, carbon Carbon) {
	inner.Carbon = carbon
	inner.Archived = cmp.Or(inner.Archived, m.Archived)
	inner.setSent(m.Sent)
	*m = *inner
}

// becomeForwarded replaces a room's notice m by the message that it contains.
// The argument mentioned is set if the room says that the message mentions the
// user. That counts even if the text does not contain the nickname.
func (m *Message) becomeForwarded(inner *Message, mentioned bool) {
	inner.To = m.To
	inner.Archived = m.Archived
	inner.NoStore = inner.NoStore || m.NoStore
	if mentioned && m.To != "" {
		inner.addMention(Mention{JID: addr.Bare(m.To)})
	}
	*m = *inner
}

// isFromAccount reports whether the server has sent m in the name of the
// recipient's account, as it does with carbon copies (XEP-0280 §11). Such a
// message is from the bare JID, or has no sender (RFC 6120 §8.1.2.1). The
// argument user counts as the recipient if m names none.
func (m *Message) isFromAccount(user string) bool {
	return m.From == "" || addr.Same(m.From, addr.Bare(cmp.Or(m.Account, m.To, user, m.From)))
}

// readWrapped reads the first message among the children of the current element
// into m, unless m already is a message. It reports whether it has read one.
func (m *Message) readWrapped(r *stanzaxml.Reader, at place) bool {
	for range r.Children {
		// In notices of Prosody, and in the example of XEP-0452, the message
		// has the namespace of the element around it.
		inherits := at == inNotice && (r.Space == nsForward || r.Space == nsEvent)
		declares := r.Space != "" && IsStanzaNS(r.Space)
		if m.ns == "" && r.Local == "message" && (inherits || declares) {
			m.readMessage(r, at)
			return true
		}
	}
	return false
}

// readEvent reads an <event/> of pubsub. If the event contains a message of a
// room, readEvent reads that message into inner.
func (m *Message) readEvent(r *stanzaxml.Reader, inner *Message) {
	m.Event = true
	for range r.Named(nsEvent, "items") {
		node := r.SharedAttr("node")
		for range r.Named(nsEvent, "item") {
			switch node {
			case "urn:xmpp:mucsub:nodes:messages", "urn:xmpp:mucsub:nodes:subject":
				inner.readWrapped(r, inNotice)
			case nsMDS:
				m.readChat = r.SharedAttr("id")
				for range r.Children {
					m.readSyncedMarker(r)
				}
			}
		}
	}
}

// readSyncedMarker reads a <displayed/> of XEP-0490.
func (m *Message) readSyncedMarker(r *stanzaxml.Reader) {
	for range r.Children {
		if r.Local == "stanza-id" {
			m.readTarget(r)
		}
	}
}

// readTarget reads the ID of the message to which the current element refers.
func (m *Message) readTarget(r *stanzaxml.Reader) {
	m.Target = cmp.Or(r.SharedAttr("id"), m.Target)
}

// readChild reads a child of a message. It is a flat list of the known names,
// each with a check of its namespace.
//
//gocognit:ignore
func (m *Message) readChild(r *stanzaxml.Reader) {
	switch space := r.Space; r.Local {
	case "body":
		if m.isOwnNS(space) {
			m.readBody(r)
		}
	case "subject":
		if m.isOwnNS(space) && !m.Subject {
			m.Subject = true
			m.subject = readText(r, maxBody)
		}
	case "thread":
		m.hasThread = m.hasThread || m.isOwnNS(space)
	case "encrypted":
		if isOMEMO(space) {
			m.readOMEMO(r)
		}
	case "openpgp":
		m.hasOpenPGP = m.hasOpenPGP || space == nsOX
	case "encryption": // XEP-0380
		if space == nsEME {
			method := r.SharedAttr("namespace")
			m.unknownEncryption = method != "" && !isKnownEncryption(method)
		}
	case "x":
		m.readX(r)
	case "mix": // XEP-0369
		if (space == nsMIX || space == nsMIX0) && m.Type == "groupchat" {
			m.readMIX(r)
		}
	case "event":
		m.Event = m.Event || space == nsEvent
	case "received":
		m.Receipt = m.Receipt || space == nsReceipts
	case "propose", "retract", "reject", "finish", "accept", "proceed", "invite", "left":
		m.readAction(r)
	case "replace": // XEP-0308
		if space == "urn:xmpp:message-correct:0" {
			m.Correction = true
			m.readTarget(r)
		}
	case "apply-to": // XEP-0422, in older versions of XEP-0424 and XEP-0425
		if space == nsFasten {
			m.readApplyTo(r)
		}
	case "reactions": // XEP-0444
		if space == nsReactions {
			m.readTarget(r)
			m.Reaction = true
			m.ReactionRemoval = !hasChild(r, nsReactions, "reaction")
		}
	case "displayed", "acknowledged":
		m.Displayed = m.Displayed || space == nsMarkers || space == nsMDS
		if space == nsMarkers && m.Target == "" { // XEP-0333
			m.readTarget(r)
		} else if space == nsMDS {
			m.readSyncedMarker(r)
		}
	case "origin-id": // XEP-0359
		if space == nsSID {
			m.OriginID = r.SharedAttr("id")
		}
	case "stanza-id":
		if space == nsSID {
			m.readStanzaID(r)
		}
	case "file-sharing": // XEP-0447
		if space == nsSFS {
			m.readSharedFile(r)
		}
	case "sources":
		m.Source = m.Source || space == nsSFS
	case "attach-to": // XEP-0367
		if space == "urn:xmpp:message-attaching:1" {
			m.attachedTo = r.SharedAttr("id")
		}
	case "reference": // XEP-0372, XEP-0385
		if space == nsReference {
			m.readReference(r)
		}
	case "mention": // XEP-0513
		if space == nsMentions {
			m.readMention(r)
		}
	case "markup": // XEP-0394
		if space == nsMarkup {
			m.readMarkup(r)
		}
	case "mention-all": // Fluux, "Room-Wide @all Mentions" §3.3
		if space == "urn:fluux:mentions:0" {
			m.addMention(Mention{Channel: true})
		}
	case "reply": // XEP-0461
		if space == nsReply {
			m.ReplyTo = r.SharedAttr("to")
			m.ReplyID = r.SharedAttr("id")
		}
	case "fallback": // XEP-0428
		if space == nsFallback || space == nsFallback0 {
			m.readFallback(r)
		}
	case "delay": // XEP-0203
		if space == "urn:xmpp:delay" {
			m.readDelay(r)
		}
	case "occupant-id": // XEP-0421
		if space == "urn:xmpp:occupant-id:0" {
			m.OccupantID = r.SharedAttr("id")
		}
	case "composing": // XEP-0085
		m.Open = m.Open || space == nsStates
	case "attention": // XEP-0224
		m.Attention = m.Attention || space == nsAttention
	case "confirm": // XEP-0070
		m.Confirmation = m.Confirmation || space == nsHTTPAuth
	case "notification":
		m.Push = m.Push || space == "urn:xmpp:push2:0"
	case "store":
		m.store = m.store || space == nsHints
	case "no-store":
		m.NoStore = m.NoStore || space == nsHints
	case "no-copy":
		m.NoCopy = m.NoCopy || space == nsHints
	case "private":
		m.NoCopy = m.NoCopy || space == nsCarbons
	case "result": // XEP-0313 §4.2
		m.hasResult = m.hasResult || IsArchiveNS(space)
	case "spoiler": // XEP-0382; further ones are in other languages
		if space == "urn:xmpp:spoiler:0" && !m.spoiler {
			m.spoiler = true
			m.hint = readText(r, maxBody)
		}
	}
}

// readBody reads a <body/>. Those that follow the first text are in other
// languages (RFC 6121 §5.2.3).
func (m *Message) readBody(r *stanzaxml.Reader) {
	if !m.Body {
		m.body = readText(r, maxQuotingBody)
		m.Body = m.body != ""
		return
	}
	if room := maxBody - len(m.translations); room > 0 {
		m.translations = append(m.translations, '\n')
		m.translations = append(m.translations, readText(r, room-1)...)
	}
}

// readMIX reads the author of a message in a MIX channel.
func (m *Message) readMIX(r *stanzaxml.Reader) {
	for range r.Children {
		if r.Local == "jid" {
			m.Sender, _ = r.Text(maxJID)
		}
	}
}

// readApplyTo reads a retraction or a moderation in its older form.
func (m *Message) readApplyTo(r *stanzaxml.Reader) {
	id := r.SharedAttr("id")
	for range r.Children {
		moderated := r.Is(nsModerate0, "moderated")
		if moderated || r.Is(nsRetract0, "retract") {
			m.Retraction = true
			m.Moderation = moderated
			m.Target = id
		}
	}
}

// readReference reads a <reference/>, which mentions somebody or shares a file.
func (m *Message) readReference(r *stanzaxml.Reader) {
	if r.SharedAttr("type") == "mention" {
		m.addMention(Mention{URI: r.SharedAttr("uri"), Reference: true})
	}
	for range r.Named(nsSIMS, "media-sharing") {
		m.readSharedFile(r)
	}
}

// readSharedFile reads a <file-sharing/> (XEP-0447) or a <media-sharing/>
// (XEP-0385). Their sources name the attribute with the address differently.
func (m *Message) readSharedFile(r *stanzaxml.Reader) {
	m.File = true
	for range r.Named(r.Space, "sources") {
		for range r.Children {
			m.fileAddress = cmp.Or(m.fileAddress, r.SharedAttr("target"), r.SharedAttr("uri"))
		}
	}
}

// isOwnNS reports whether a child with the namespace ns belongs to the message
// itself, as its body does. The two can differ in the XML that a server passes:
// a stanza inherits the namespace of its stream (RFC 6120 §4.8.2), and a server
// may change only that of the stanza when it routes it (§4.8.3).
func (m *Message) isOwnNS(ns string) bool { return ns == m.ns || ns != "" && IsStanzaNS(ns) }

// hasChild reports whether the current element has a child with the given name.
func hasChild(r *stanzaxml.Reader, space, local string) bool {
	for range r.Named(space, local) {
		return true
	}
	return false
}

// readText returns at most limit bytes of the text of the current element.
func readText(r *stanzaxml.Reader, limit int) string {
	text, _ := r.Text(limit)
	return shortened(text, limit)
}

// shortened returns at most limit bytes of text. The result does not keep the
// rest in memory.
func shortened(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.Clone(words.Prefix(text, limit))
}

// isOMEMO reports whether ns is the namespace of a version of XEP-0384.
func isOMEMO(ns string) bool {
	return ns == nsOMEMO3 || ns == nsOMEMO+"0" || ns == nsOMEMO+"1" || ns == nsOMEMO+"2"
}

// isKnownEncryption reports whether this package recognises the payload of an
// encryption method. A message that names such a method, but has no payload, is
// not encrypted.
func isKnownEncryption(ns string) bool { return isOMEMO(ns) || ns == nsPGP || ns == nsOX }

// readOMEMO reads an <encrypted/>.
func (m *Message) readOMEMO(r *stanzaxml.Reader) {
	m.KeyTransport = true // does not count if the message is also Encrypted
	encryptsAll := r.Space == nsOMEMO+"1" || r.Space == nsOMEMO+"2"
	for range r.Children {
		switch {
		case r.Local != "payload":
		case encryptsAll:
			m.encryptedContent = true
		default:
			m.Encrypted = true
		}
	}
}

// readX reads an <x/>, which is the name of the element in many older XEPs.
func (m *Message) readX(r *stanzaxml.Reader) {
	switch r.Space {
	case nsPGP:
		m.Encrypted = true
	case nsInvite: // XEP-0249
		if room := r.SharedAttr("jid"); room != "" {
			m.Room = room
			m.Invitation = true
		}
	case nsOOB: // XEP-0066
		for range r.Named(nsOOB, "url") {
			m.File = true
			m.fileAddress = readText(r, maxBody)
		}
	case nsForm: // a form to answer, such as a request for voice (XEP-0045 §8.6)
		if r.SharedAttr("type") == "form" {
			m.hasForm = true
			for range r.Named(nsForm, "title") {
				m.formTitle = readText(r, maxBody)
			}
		}
	case nsRoomUser:
		m.readRoomUser(r)
	case nsMUCLight:
		m.readAffiliations(r)
	}
}

// readRoomUser reads the <x/> of a room. It invites the user (XEP-0045 §7.8.2),
// says that the user's affiliation has changed (§9.4, §18.1) or that the room
// was destroyed, or marks a private message.
func (m *Message) readRoomUser(r *stanzaxml.Reader) {
	m.RoomUser = true
	var affiliation string
	var changed bool   // the room says that an affiliation has changed
	var namesUser bool // an item has the user's address
	for range r.Children {
		m.RoomUser = false // in private messages, the element is empty
		switch {
		case r.Is(nsRoomUser, "invite"):
			m.Invitation = true
			m.Inviter = cmp.Or(r.SharedAttr("from"), m.Inviter)
		case r.Is(nsRoomUser, "destroy"):
			m.Standing = true
		case r.Local == "item":
			// An item with the address of another member is not about the user.
			if who := r.SharedAttr("jid"); who == "" || m.To == "" {
				affiliation = r.SharedAttr("affiliation")
			} else if m.bareTo.Matches(addr.Bare(who)) {
				affiliation = r.SharedAttr("affiliation")
				namesUser = true
			}
		case r.Local == "status":
			code := r.SharedAttr("code")
			changed = changed || code == "101"
			m.bodyIsFallback = m.bodyIsFallback || m.isWarningAtJoin(code)
		}
	}
	switch affiliation {
	case "member":
		m.Invitation = m.Invitation || changed
	case "outcast", "none":
		m.Standing = m.Standing || changed || namesUser
	}
}

// isWarningAtJoin reports whether m, which has the given status code, only says
// that a room is not anonymous. A room can send that to each client that joins,
// with a body that repeats it in words (XEP-0045, status codes).
func (m *Message) isWarningAtJoin(code string) bool {
	return code == "100" && m.Type == "groupchat" && m.From == m.bareFrom.JID
}

// readAffiliations reads a notice of MUC Light. Only a user who was added or
// removed gets a notice about one user without a previous version (MUC Light,
// Changing the occupant list; Destroying a room).
func (m *Message) readAffiliations(r *stanzaxml.Reader) {
	var user, affiliation string
	users := 0
	for range r.Children {
		switch r.Local {
		case "prev-version":
			return
		case "user":
			users++
			affiliation = r.SharedAttr("affiliation")
			user, _ = r.Text(maxJID)
		}
	}
	if users == 1 && user != "" && m.Type != "error" && m.bareTo.Matches(user) {
		m.Invitation = m.Invitation || affiliation == "member"
		m.Standing = affiliation == "none"
	}
}

// readAction reads an element that changes the state of a call, or retracts a
// message. Their names overlap.
func (m *Message) readAction(r *stanzaxml.Reader) {
	switch r.Space {
	case nsCall: // XEP-0353
		if r.Local != "invite" && r.Local != "left" {
			m.readCall(r, false)
		}
	case nsInvites: // XEP-0482
		if r.Local != "propose" && r.Local != "finish" && r.Local != "proceed" {
			m.readInvite(r)
		}
	case nsOldInvite:
		if r.Local != "invite" && r.Local != "left" && r.Local != "proceed" {
			m.readInvite(r)
		}
	case nsRetract: // XEP-0424, XEP-0425
		if r.Local == "retract" {
			m.readTarget(r)
			m.Retraction = true
			m.Moderation = m.Moderation || hasChild(r, nsModerate, "moderated")
		}
	}
}

// readInvite reads an element of XEP-0482. Dino sends one in each of two
// namespaces, so only the first counts.
func (m *Message) readInvite(r *stanzaxml.Reader) {
	if !m.Propose && !m.CallEnd {
		m.readCall(r, true)
	}
}

// readCall reads an element that changes the state of a call. The argument
// invite is set for XEP-0482.
func (m *Message) readCall(r *stanzaxml.Reader, invite bool) {
	c := &m.Call
	*c = Call{ID: r.SharedAttr("id"), Action: callActionOf(r.Local), Invite: invite}
	m.Propose = c.Action == CallPropose
	m.CallEnd = !m.Propose
	if invite && m.Propose {
		c.Own = c.ID
		c.ID = "" // finishInvite sets it
		if !isFalse(r.SharedAttr("audio")) {
			c.Media[0] = "audio"
		}
	}
	if video := r.SharedAttr("video"); invite && video != "" && !isFalse(video) {
		c.Media[1] = "video"
	}
	space := r.Space
	described := false
	for range r.Children {
		if r.Local == "jingle" && m.Propose {
			c.Session = r.SharedAttr("sid")
		}
		if r.Local == "description" && r.Space != space {
			described = true
		}
		c.readDescription(r)
	}
	// Any kind of Jingle session can be proposed (XEP-0353 §3.1). A proposal
	// that does not name its kind counts as a call.
	if m.Propose && described && !c.hasRTP {
		m.Propose = false
		m.File = m.File || c.hasFile
	}
}

// isFalse reports whether s is a false boolean of XML Schema.
func isFalse(s string) bool { return s == "false" || s == "0" }

// readStanzaID reads a <stanza-id/>. It accepts only the IDs of the room and of
// the recipient, because other IDs can be forged (XEP-0359 §6). If two IDs of
// one archive differ, the server has not removed a forged one (XEP-0359 §3),
// and neither counts. An error can quote the IDs of another message.
func (m *Message) readStanzaID(r *stanzaxml.Reader) {
	by := r.SharedAttr("by")
	id := r.SharedAttr("id")
	if m.Type == "groupchat" && m.bareFrom.Matches(by) {
		m.RoomID = m.roomIDs.add(id)
	}
	if by != "" && m.Type != "error" && m.archive.Matches(by) {
		m.Archived = ArchiveID(m.archiveIDs.add(id))
	}
}

// claimedID collects the IDs that a message claims to have in one archive.
type claimedID struct {
	first    string
	conflict bool
}

// add records id. It returns id, or "" if the message has different IDs.
func (c *claimedID) add(id string) string {
	c.first = cmp.Or(c.first, id)
	if id != c.first {
		c.conflict = true
	}
	if c.conflict {
		return ""
	}
	return id
}

// readMention reads a <mention/> of XEP-0513 before version 0.1.1.
func (m *Message) readMention(r *stanzaxml.Reader) {
	n := Mention{
		JID:        r.SharedAttr("jid"),
		OccupantID: r.SharedAttr("occupantid"),
		URI:        r.SharedAttr("uri"),
		Group:      r.SharedAttr("mentions"),
	}
	if n.Group == nsMentions+"#channel" {
		n.Channel = true
		n.Group = ""
	}
	for range r.Children {
		n.Active = n.Active || r.Is(nsMentions, "active")
		n.NoPing = n.NoPing || r.Is(nsMentions, "noping")
	}
	m.addMention(n)
}

// readMarkup reads the mentions in a <markup/>. XEP-0513 has this form since
// version 0.1.1, according to slixmpp (plugins/xep_0513) and Waddle.
//
// The form has no <noping/>. Waddle's own element for that is not read, so such
// a mention notifies.
func (m *Message) readMarkup(r *stanzaxml.Reader) {
	for range r.Named(nsMarkup, "span") {
		for range r.Named(nsMentions, "mention") {
			m.readMentionInSpan(r)
		}
	}
}

// readMentionInSpan reads one <mention/> for readMarkup.
func (m *Message) readMentionInSpan(r *stanzaxml.Reader) {
	active := r.SharedAttr("active")
	n := Mention{Active: active == "true" || active == "1"}
	switch typ := r.SharedAttr("type"); typ {
	case "":
		return
	case nsMentions + "#occupant":
		n.OccupantID = r.SharedAttr("target")
	case nsMentions + "#channel":
		n.Channel = true
	default:
		n.Group = typ
		n.URI = r.SharedAttr("target") // such as a hat
	}
	m.addMention(n)
}

// readFallback reads a <fallback/>. Without a range, it concerns the whole
// body.
func (m *Message) readFallback(r *stanzaxml.Reader) {
	ns := r.SharedAttr("for")
	isForFile := ns == nsOOB || ns == nsSFS || ns == nsSIMS
	var start, end string
	for range r.Children {
		if r.Local != "body" {
			continue
		}
		start = r.SharedAttr("start")
		end = r.SharedAttr("end")
		if isForFile && end != "" && len(m.addresses) < maxAddresses {
			m.addresses = append(m.addresses, parseSpan(start, end))
		}
	}
	switch {
	case start == "" && end == "":
		m.bodyIsFallback = m.bodyIsFallback || hasFallbackFor(ns)
	case ns == nsReply && m.numQuotations < len(m.quotations):
		m.quotations[m.numQuotations] = parseSpan(start, end)
		m.numQuotations++
	}
}

// hasFallbackFor reports whether ns is the namespace of an element in Marks. If
// a message contains a <fallback/> for such a namespace, its body only
// describes that element in words, for clients that do not know the element
// (XEP-0428).
func hasFallbackFor(ns string) bool {
	switch ns {
	case nsRetract, nsRetract0, nsModerate, nsModerate0, nsFasten, nsReactions, nsCall, nsInvites,
		nsMarkers, nsReceipts, nsMDS, nsSFS, nsSIMS, nsOOB,
		nsInvite, nsRoomUser, nsAttention, nsHTTPAuth:
		return true
	}
	return isKnownEncryption(ns)
}

// parseSpan returns the range of a <fallback/> with the given attributes.
func parseSpan(start, end string) span {
	return span{bodyPosition(cmp.Or(start, "0")), bodyPosition(end)}
}

// bodyPosition parses a position in a body. If s is invalid, it returns -1.
func bodyPosition(s string) int {
	n, err := strconv.ParseUint(s, 10, 31)
	if err != nil {
		return -1
	}
	return int(n)
}

// readDelay reads a <delay/>.
func (m *Message) readDelay(r *stanzaxml.Reader) {
	by := r.SharedAttr("from")
	if m.Type == "groupchat" && by != "" && m.bareFrom.Matches(addr.Bare(by)) {
		m.Delayed = true
	}
	if !m.bareTo.Matches(addr.Bare(by)) && !m.toDomain.Matches(by) {
		m.delayedElsewhere = true
	}
	if at, err := time.Parse(time.RFC3339, r.SharedAttr("stamp")); err == nil { // XEP-0082
		m.setSent(at)
	}
}
