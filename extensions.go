package push

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/enable"
	"github.com/xmpp-push/push/internal/sce"
	"github.com/xmpp-push/push/internal/stanzaxml"
	"github.com/xmpp-push/push/internal/webpush"
	"github.com/xmpp-push/push/internal/words"
	"github.com/xmpp-push/push/wishes"
)

// This file writes the notifications of two extensions of XEP-0357: Push 2.0,
// and the encrypted payloads of Tigase.

// This part writes notifications of Push 2.0 (urn:xmpp:push2:0), which is a
// draft. Clients choose which stanzas cause notifications, and how much of a
// stanza a notification contains. These options are in wishes.Push2.

const (
	// NSMatch is the common prefix of the names of match profiles.
	NSMatch = "urn:xmpp:push2:match:"
	// NSNotifyOnly and NSEncrypted are the send profiles: a notification
	// without content, and one with the encrypted message.
	NSNotifyOnly = "urn:xmpp:push2:send:notify-only:0"
	NSEncrypted  = "urn:xmpp:push2:send:sce+rfc8291+rfc8292:0"

	nsEncryptedPayload = "urn:xmpp:sce:rfc8291:0"
)

// Split is only for implementations of [Publisher]. It returns the
// notifications to send for n, each in a stanza of its own. For Push 2.0, there
// is a notification for each stanza in n.Carried. Otherwise the result is only
// n. Each stanza needs its own ID. If some replies are errors, the first error
// counts as the reply to n. Wrap it in a [PartialError], so that the accepted
// stanzas are not sent again.
func (n *Notification) Split() []Notification {
	if !n.IsPush2() || len(n.Carried) < 2 {
		return []Notification{*n}
	}
	parts := make([]Notification, len(n.Carried))
	for i := range parts {
		parts[i] = *n
		parts[i].Carried = n.Carried[i : i+1]
		parts[i].Class = n.Carried[i].Stanza.Class
	}
	return parts
}

// push2Priority returns the notification's priority, and whether the
// notification announces an incoming call.
func (n *Notification) push2Priority() (priority string, voip bool) {
	switch n.Class {
	case ClassUrgent:
		return "high", true
	case ClassImportant:
		return "normal", false
	}
	return "low", false
}

// push2Client returns the text that identifies the client to the push service.
func (n *Notification) push2Client() string {
	if n.Wishes == nil || n.Wishes.Push2 == nil {
		return ""
	}
	return n.Wishes.Push2.Client.Reveal()
}

// appendMessage appends the message that publishes a notification of Push 2.0.
func (n *Notification) appendMessage(dst []byte, host, id string) []byte {
	dst = append(dst, `<message`...)
	dst = stanzaxml.AppendAttr(dst, "from", host)
	dst = stanzaxml.AppendAttr(dst, "to", n.Service)
	dst = stanzaxml.AppendAttr(dst, "id", id)
	dst = append(dst, `><notification xmlns="`+NSPush2+`">`...)
	dst = stanzaxml.AppendText(dst, `<client>`, n.push2Client(), `</client>`)
	priority, voip := n.push2Priority()
	dst = stanzaxml.AppendText(dst, `<priority>`, priority, `</priority>`)
	if voip {
		dst = append(dst, `<voip/>`...)
	}
	if text := n.encryptedContent(); text != "" {
		const start = `<encrypted xmlns="` + nsEncryptedPayload + `"><payload>`
		dst = stanzaxml.AppendText(dst, start, text, `</payload></encrypted>`)
	}
	if token, key := n.token(host); token != "" {
		dst = append(dst, `<jwt`...)
		dst = stanzaxml.AppendAttr(dst, "key", key)
		dst = stanzaxml.AppendText(dst, `>`, token, `</jwt>`)
	}
	return append(dst, `</notification></message>`...)
}

// maxEnvelope limits the size of the content before it is encrypted. Phone
// vendors accept notifications of up to 4096 bytes. The limit is lower, because
// the encrypted content is encoded in base64, which makes it longer, and
// because the notification has other parts too.
const maxEnvelope = 2847

// keys returns the keys for the notification, or nil if the client has sent
// none. They are those of the newest stanza, or else those of any match.
func (n *Notification) keys() *wishes.WebPush {
	if last := len(n.Carried) - 1; last >= 0 && n.Carried[last].Send != nil {
		return n.Carried[last].Send
	}
	return anyKeys(n.Wishes)
}

// anyKeys returns the keys of the first match that has some, or nil.
func anyKeys(w *wishes.Wishes) *wishes.WebPush {
	if !wantsContent(w) {
		return nil
	}
	return w.Push2.Matches[anyMatch(w)-1].Send
}

// encryptedContent encrypts the newest stanza in n.Carried and returns it in
// base64. If the stanza cannot be included, the result is empty. The
// notification then only wakes the client.
func (n *Notification) encryptedContent() string {
	if len(n.Carried) == 0 || n.Carried[len(n.Carried)-1].Send == nil {
		return ""
	}
	c := &n.Carried[len(n.Carried)-1]
	plain, err := c.Envelope(n.Account, maxEnvelope)
	if err != nil {
		return ""
	}
	secret, err := webpush.Encrypt(nil, c.Send.Public, []byte(c.Send.Auth.Reveal()), plain)
	if err != nil {
		return ""
	}
	return base64.StdEncoding.EncodeToString(secret)
}

// token returns a token that identifies the server to the push service (RFC
// 8292), and the public key that verifies it. Both are empty unless the client
// has sent a key for tokens. The argument host is the server's domain.
//
// A notification without content needs a token too. Otherwise the browser's
// push service refuses it (RFC 8292 §4.2).
func (n *Notification) token(host string) (token, key string) {
	keys := n.keys()
	if keys == nil || keys.TokenKey.IsZero() {
		return "", ""
	}
	claims := make([]webpush.Claim, len(keys.Claims))
	for i, claim := range keys.Claims {
		claims[i] = webpush.Claim(claim)
		// The audience must be an origin (RFC 8292 §2), but Borogove names only
		// the host (Client.hx). Mozilla's service refuses that (autopush-rs,
		// subscription.rs).
		if claim.Name == "aud" && claim.Value != "" && !strings.Contains(claim.Value, "://") {
			claims[i].Value = "https://" + strings.TrimSuffix(claim.Value, ":443")
		}
	}
	contact := n.Contact
	hasSubject := slices.ContainsFunc(claims, func(c webpush.Claim) bool { return c.Name == "sub" })
	if contact == "" && host != "" && !hasSubject {
		contact = "xmpp:" + host
	}
	private := []byte(keys.TokenKey.Reveal())
	token, public, err := webpush.Token(private, claims, contact, time.Now())
	if err != nil {
		return "", ""
	}
	return token, base64.StdEncoding.EncodeToString(public)
}

// Envelope returns the stanza in an envelope of XEP-0420 with at most limit
// bytes. The stanza has the form in which a session of the account receives it.
// If it is too large, Envelope leaves out parts that a notification does not
// need. Use Envelope in a Publisher that encrypts the content itself.
func (c *Carried) Envelope(account string, limit int) ([]byte, error) {
	account = addr.Spelled(account)
	st := &c.Stanza
	var substitute *sce.Stanza
	if st.Kind == KindMessage || st.Class > ClassPlain || st.Content == ContentCallEnd {
		substitute = c.parse(st.substitute(), account)
	}
	if s := c.parse([]byte(st.XML), account); s != nil {
		// Borogove reads only messages, and fails if the envelope has none
		// (Push.hx). So a message follows a presence or an IQ.
		if st.Kind != KindMessage && substitute != nil {
			s.Add(substitute)
		}
		if envelope, err := s.Envelope(limit); err == nil {
			return envelope, nil
		}
	}
	if substitute == nil {
		return nil, errNoContent
	}
	return substitute.Envelope(limit)
}

var errNoContent = errors.New("push: the content of the stanza is unknown")

// parse parses the XML of the stanza or of its substitute, and adds what a
// server adds when it delivers the stanza. It returns nil if data is no stanza.
func (c *Carried) parse(data []byte, account string) *sce.Stanza {
	s, err := sce.Parse(data)
	if err != nil {
		return nil
	}
	s.Address(account, c.Stanza.From)
	s.EnsureID()
	if c.Archive != "" {
		s.Identify(account, c.Archive)
	}
	return s
}

// substitute returns the XML of a message that says what the fields of st say:
// the chat, the IDs, and the text or the call. It replaces a stanza whose XML
// is unknown or too large. With an ID in an archive, the client can fetch the
// whole stanza.
func (st *Stanza) substitute() []byte {
	b := []byte(`<message`)
	b = stanzaxml.AppendAttr(b, "to", st.To)
	b = stanzaxml.AppendAttr(b, "type", st.Type.String())
	if st.MessageID != "" {
		b = stanzaxml.AppendAttr(b, "id", st.MessageID)
	}
	b = append(b, '>')
	if st.Body != "" && (st.Content == ContentText || st.Content == ContentHeadline) {
		b = stanzaxml.AppendText(b, `<body>`, st.Body, `</body>`)
	}
	if st.Content == ContentCall || st.Content == ContentCallEnd {
		b = appendCall(b, st.call())
	}
	if st.isPrivate() {
		b = append(b, `<x xmlns="http://jabber.org/protocol/muc#user"/>`...)
	}
	if d := st.Details; d != nil && d.OccupantID != "" {
		const start = `<occupant-id xmlns="urn:xmpp:occupant-id:0" id="`
		b = stanzaxml.AppendText(b, start, d.OccupantID, `"/>`)
	}
	if d := st.Details; d != nil && d.RoomID != "" {
		b = append(b, `<stanza-id xmlns="urn:xmpp:sid:0"`...)
		b = stanzaxml.AppendAttr(b, "by", addr.Bare(st.From))
		b = stanzaxml.AppendText(b, ` id="`, d.RoomID, `"/>`)
	}
	return append(b, `</message>`...)
}

// appendCall appends the element of XEP-0353 that announces or ends a call. It
// appends nothing if c is nil or belongs to XEP-0482.
func appendCall(dst []byte, c *Call) []byte {
	if c == nil || c.Invite {
		return dst
	}
	name := c.Action.String()
	dst = stanzaxml.AppendText(dst, `<`+name+` xmlns="urn:xmpp:jingle-message:0" id="`, c.ID, `">`)
	for _, media := range c.Media {
		const start = `<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="`
		dst = stanzaxml.AppendText(dst, start, media, `"/>`)
	}
	return append(dst, `</`+name+`>`...)
}

// This part writes the parts of a notification that Tigase's extensions add:
// the priority and the encrypted payload.

// wantsEncryption reports whether the client asked for encrypted payloads.
func (n *Notification) wantsEncryption() bool {
	return n.Wishes != nil && n.Wishes.Encryption != nil
}

// isEncrypted reports whether the notification contains an encrypted payload
// instead of the summary form.
//
// If the notification only says that there are no unread messages, it is not
// encrypted, because that is no secret. Also, Siskin only removes the badge if
// the notification contains the summary form (AppDelegate,
// didReceiveRemoteNotification).
func (n *Notification) isEncrypted() bool {
	onlyClearsBadge := n.TellZero && n.Unread == 0 && len(n.Carried) == 0
	return n.wantsEncryption() && !onlyClearsBadge
}

// priority returns the value of the element priority (tigase:push:priority:0).
// It is high if the notification should alert the user.
func (n *Notification) priority() string {
	if n.Class >= ClassImportant {
		return "high"
	}
	return "low"
}

// tigasePayload is the content of the notification for clients that asked for
// encrypted payloads (https://xeps.tigase.net/docs/push-notifications/encrypt/,
// §4.4).
type tigasePayload struct {
	Unread   int    `json:"unread"`
	Sender   string `json:"sender,omitempty"`
	Type     string `json:"type,omitempty"`
	Nickname string `json:"nickname,omitempty"`
	Message  string `json:"message,omitempty"`
	SID      string `json:"sid,omitempty"`
	// Media is not nil for a call, so that an empty list is included too.
	Media []string `json:"media,omitzero"`
}

// payload returns the payload before it is encrypted. The result call reports
// whether it announces a call.
//
// If the server does not know the text of the message, the payload contains
// Policy.StandIn instead. Without any text, clients would not show the sender.
func (n *Notification) payload() (p tigasePayload, call bool) {
	p.Unread = n.Unread
	st := n.shownStanza()
	if st == nil {
		return p, false
	}
	p.Type = "chat"
	p.Sender = addr.Bare(st.From)
	switch c := st.call(); {
	// Calls of XEP-0482 are not announced as calls here. They have no Jingle
	// session for which the client could wait.
	case st.Content == ContentCall && (c == nil || !c.Invite):
		p.setCall(st.From, c)
		return p, true
	case st.Content == ContentCallEnd && c != nil && !c.Invite:
		p.Type = "call"
		p.Sender = st.Chat(n.Account)
		p.SID = c.ID
		return p, false
	case st.Content == ContentSubscription:
		p.Type = "unknown" // Siskin crashes for types that it does not know (Payload.Kind)
		return p, false
	case st.Type == MessageGroupchat:
		p.Type = "groupchat"
		if len(p.Sender) < len(st.From) {
			p.Nickname = st.From[len(p.Sender)+1:]
		}
	}
	if st.Content != ContentEncrypted { // the body only says that the message is encrypted
		p.Message = st.Body
	}
	if p.Message == "" {
		p.Message = n.standIn
	}
	return p, false
}

// shownStanza returns the stanza that the payload describes, or nil. It is the
// newest one of the highest class.
func (n *Notification) shownStanza() (shown *Stanza) {
	for i := range n.Carried {
		if st := &n.Carried[i].Stanza; shown == nil || st.Class >= shown.Class {
			shown = st
		}
	}
	return shown
}

// setCall makes the payload announce the call c, which can be nil.
func (p *tigasePayload) setCall(caller string, c *Call) {
	p.Type = "call"
	p.Sender = caller
	p.Media = []string{}
	if c == nil {
		return
	}
	p.SID = c.ID
	for _, m := range c.Media {
		if m == "audio" || m == "video" { // other media crash Siskin (CallManager, VoIPPayload)
			p.Media = append(p.Media, m)
		}
	}
}

const (
	// defaultPayloadBytes is the maximum size of an encrypted payload if the
	// client has not requested another one. It is also the default of
	// tigase-server.
	defaultPayloadBytes = 3000
	// payloadAttrBytes is the part of this size that is reserved for the
	// attributes of the element.
	payloadAttrBytes = 64

	ivBytes     = 12 // size of the initialization vector for AES-GCM
	gcmTagBytes = 16 // size of the authentication tag that AES-GCM adds
)

// encryptPayload encrypts the payload with the client's key. It returns the
// text of the element <encrypted/>, and the values of its attributes iv and
// type. It returns an error only if the key is invalid, which Wishes.Validate
// prevents.
func (n *Notification) encryptPayload() (iv, typ, text string, err error) {
	e := n.Wishes.Encryption
	limit := cmp.Or(e.MaxSize, defaultPayloadBytes) - payloadAttrBytes // in base64
	block, err := aes.NewCipher([]byte(e.Key.Reveal()))
	if err != nil {
		return "", "", "", err
	}
	aead, _ := cipher.NewGCM(block) // never fails for AES
	var nonce [ivBytes]byte
	_, _ = rand.Read(nonce[:]) // never fails
	plain, call := n.marshalPayload(limit/4*3 - gcmTagBytes)
	if call {
		typ = "voip"
	}
	secret := aead.Seal(plain[:0], nonce[:], plain, nil)
	iv = base64.StdEncoding.EncodeToString(nonce[:])
	text = base64.StdEncoding.EncodeToString(secret)
	return iv, typ, text, nil
}

// marshalPayload returns the payload as JSON. If the JSON is longer than limit
// bytes, marshalPayload shortens the text of the message. If that is not
// enough, it omits other fields.
func (n *Notification) marshalPayload(limit int) (plain []byte, call bool) {
	p, call := n.payload()
	for {
		plain, _ = json.Marshal(p) // never fails for strings and numbers
		over := len(plain) - limit
		switch {
		case over <= 0:
			return plain, call
		case p.Message != "":
			// Each byte of the text needs at least one byte of JSON.
			p.Message = words.Prefix(p.Message, max(len(p.Message)-over, 0))
		case p.Nickname != "":
			p.Nickname = ""
		case p.Sender != "" || p.SID != "":
			p = tigasePayload{Unread: p.Unread, Type: p.Type}
		default:
			return plain, call
		}
	}
}

// appendEncrypted appends the encrypted payload.
func (n *Notification) appendEncrypted(dst []byte) []byte {
	iv, typ, text, err := n.encryptPayload()
	if err != nil {
		return dst // do not send the payload unencrypted
	}
	dst = append(dst, `<encrypted xmlns="`+enable.NSEncrypt+`"`...)
	dst = stanzaxml.AppendAttr(dst, "iv", iv)
	if typ != "" {
		dst = stanzaxml.AppendAttr(dst, "type", typ)
	}
	return stanzaxml.AppendText(dst, `>`, text, `</encrypted>`)
}
