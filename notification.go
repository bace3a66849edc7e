package push

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/enable"
	"github.com/xmpp-push/push/internal/sce"
	"github.com/xmpp-push/push/internal/webpush"
	"github.com/xmpp-push/push/wishes"
)

// This file contains Notification, and writes the stanza that a push service
// receives.

// Notification is a notification to publish to one registration.
type Notification struct {
	Account string
	Key
	// Class is the highest class of the stanzas that led to the notification.
	Class Class
	// CallEnd reports whether the notification tells the device that a call has
	// ended. The device rings until it receives the notification, so the
	// notification is as urgent as a call, whatever Class is.
	CallEnd bool
	// Count is the number of stanzas that led to the notification. It is 0 if
	// none did, for example after a Ping.
	Count int
	// Unread is the message-count of the summary form, as counted by the host
	// (UnreadCounter). Without an UnreadCounter, it is the number of messages
	// that notified this registration since its session was last active.
	// Subscription requests do not count, and neither do messages that the
	// device has acknowledged. If zero, the field is left out.
	Unread int
	// TellZero reports whether message-count is included even if Unread is 0.
	// That is necessary if the device shows a higher count, but the messages
	// have been read on another device or retracted.
	TellZero bool
	// Pending is the pending-subscription-count of the summary form, from the
	// host's SubscriptionCounter. If zero, the field is left out.
	Pending int
	// Sender and Body belong to the newest stanza that the user should see.
	// They are empty unless the policy includes them. Body can be
	// Policy.StandIn. A silent wake-up has no Body.
	Sender, Body string
	// Options are the registration's publish options. They must not be
	// modified.
	Options []Field
	// Wishes are the settings that the client sent when it enabled push. They
	// contain keys and must not be modified.
	Wishes *wishes.Wishes
	// Carried are the stanzas to include in encrypted form, oldest first.
	// Clients can ask for this, and then provide the keys.
	Carried []Carried
	// Contact is Policy.Contact.
	Contact string
	// Events are the numbers of the events that led to the notification, oldest
	// first.
	Events []uint64
	// Since is the time of the first of these events.
	Since time.Time
	// Due is when the delays ended that the user, the host or the policy
	// wanted, such as do not disturb. Without such a delay it equals Since.
	Due time.Time
	// Try is the number of this try, starting at 1.
	Try int
	// NotBefore can be set by Vetoer.VetoPublish to delay the notification
	// until that time. New stanzas are added to the notification meanwhile.
	// Then VetoPublish is called again.
	NotBefore time.Time
	// standIn is Policy.StandIn.
	standIn string
}

// TokenReader implements xmlstream.Marshaler. It returns only the payload of
// the stanza that publishes n. Use it with functions that wrap a payload in a
// stanza, such as Session.SendIQElement of mellium.im/xmpp. The payload is a
// <pubsub/> element (XEP-0357 §7) or the <notification/> of Push 2.0, as in the
// result of AppendStanza. For the whole stanza, use the type PublishIQ or
// PublishMessage.
func (n *Notification) TokenReader() xml.TokenReader {
	return n.payloadTokens(addr.Domain(n.Account))
}

// payloadTokens returns the tokens of the payload in the result of
// AppendStanza. The argument host is the server's domain.
func (n *Notification) payloadTokens(host string) xml.TokenReader {
	d := xml.NewDecoder(bytes.NewReader(n.AppendStanza(make([]byte, 0, 1024), host, "")))
	_, _ = d.Token() // the start of the stanza, which is well-formed
	payload := xmlstream.Inner(d)
	return xmlstream.ReaderFunc(func() (xml.Token, error) {
		token, err := payload.Token()
		switch t := token.(type) {
		case xml.StartElement: // an encoder declares the namespace itself
			t.Attr = slices.DeleteFunc(t.Attr, func(a xml.Attr) bool { return a.Name.Local == "xmlns" })
			token = t
		case xml.CharData: // the decoder uses its memory again
			token = t.Copy()
		}
		return token, err
	})
}

// WriteXML implements xmlstream.WriterTo.
func (n *Notification) WriteXML(w xmlstream.TokenWriter) (int, error) {
	return xmlstream.Copy(w, n.TokenReader())
}

// MarshalXML implements xml.Marshaler.
func (n *Notification) MarshalXML(e *xml.Encoder, _ xml.StartElement) error {
	_, err := n.WriteXML(e)
	return err
}

// PublishIQ is the IQ stanza that publishes a notification, for sessions of
// mellium.im/xmpp. It is sent from the server's domain to the Notification's
// Service. Its ID cannot be guessed. The other fields of IQ are ignored.
// Writing it without a Notification is an error.
type PublishIQ struct {
	stanza.IQ
	Notification *Notification
}

// TokenReader implements xmlstream.Marshaler.
func (p PublishIQ) TokenReader() xml.TokenReader {
	if p.Notification == nil {
		return noNotification{}
	}
	iq := stanza.IQ{Type: stanza.SetIQ, From: p.From, To: p.To, ID: p.ID}
	return iq.Wrap(p.Notification.TokenReader())
}

// WriteXML implements xmlstream.WriterTo.
func (p PublishIQ) WriteXML(w xmlstream.TokenWriter) (int, error) {
	return xmlstream.Copy(w, p.TokenReader())
}

// MarshalXML implements xml.Marshaler.
func (p PublishIQ) MarshalXML(e *xml.Encoder, _ xml.StartElement) error {
	_, err := p.WriteXML(e)
	return err
}

// PublishMessage is the message stanza that publishes a notification of Push
// 2.0. The fields of Message are used as in PublishIQ.
type PublishMessage struct {
	stanza.Message
	Notification *Notification
}

// TokenReader implements xmlstream.Marshaler.
func (p PublishMessage) TokenReader() xml.TokenReader {
	if p.Notification == nil {
		return noNotification{}
	}
	start := xml.StartElement{Name: xml.Name{Local: "message"}, Attr: []xml.Attr{
		{Name: xml.Name{Local: "from"}, Value: p.From.String()},
		{Name: xml.Name{Local: "to"}, Value: p.To.String()}, {Name: xml.Name{Local: "id"}, Value: p.ID},
	}}
	host := cmp.Or(p.From.String(), addr.Domain(p.Notification.Account))
	return xmlstream.Wrap(p.Notification.payloadTokens(host), start)
}

// WriteXML implements xmlstream.WriterTo.
func (p PublishMessage) WriteXML(w xmlstream.TokenWriter) (int, error) {
	return xmlstream.Copy(w, p.TokenReader())
}

// MarshalXML implements xml.Marshaler.
func (p PublishMessage) MarshalXML(e *xml.Encoder, _ xml.StartElement) error {
	_, err := p.WriteXML(e)
	return err
}

// noNotification is the TokenReader of a stanza whose Notification is nil. Its
// method Token returns an error.
type noNotification struct{}

func (noNotification) Token() (xml.Token, error) { return nil, errNoNotification }

// AppendStanza appends to dst the stanza that publishes n. The result is an IQ
// (XEP-0357 §7), or a message for a registration of Push 2.0. The argument from
// is the server's domain. The argument id identifies the reply, and must not be
// guessable.
//
// A message of Push 2.0 includes only the newest stanza of n.Carried. Use Split
// to send all of them. Its id must be a UUID, because push services pass it on
// to Apple.
func (n *Notification) AppendStanza(dst []byte, from, id string) []byte {
	if n.IsPush2() {
		return n.appendMessage(dst, from, id)
	}
	dst = append(dst, `<iq type="set" from="`...)
	dst = appendEscaped(dst, from)
	dst = append(dst, `" to="`...)
	dst = appendEscaped(dst, n.Service)
	dst = append(dst, `" id="`...)
	dst = appendEscaped(dst, id)
	dst = append(dst, `"><pubsub xmlns="http://jabber.org/protocol/pubsub"><publish`...)
	if n.Node != "" {
		dst = append(dst, ` node="`...)
		dst = appendEscaped(dst, n.Node)
		dst = append(dst, '"')
	}
	dst = append(dst, `><item><notification xmlns="urn:xmpp:push:0">`...)
	if n.isEncrypted() {
		dst = n.appendEncrypted(dst)
	} else {
		dst = n.appendSummary(dst)
	}
	if n.Wishes != nil && n.Wishes.Priority {
		dst = append(dst, `<priority xmlns="`+enable.NSPriority+`">`...)
		dst = append(append(dst, n.priority()...), `</priority>`...)
	}
	dst = append(dst, `</notification></item></publish>`...)
	if n.Options != nil {
		dst = append(dst, `<publish-options><x xmlns="jabber:x:data" type="submit">`...)
		hasFormType := false
		for _, f := range n.Options {
			// FORM_TYPE must be hidden (XEP-0068), and an older parser of fpush
			// insists on that (fpush issue 20). Stored forms can have faults
			// that ParseRequest refuses.
			if f.Var == enable.FormType && (hasFormType || len(f.Values) == 0) {
				continue
			} else if f.Var == enable.FormType {
				hasFormType, f.Type, f.Values = true, "hidden", []string{strings.TrimSpace(f.Values[0])}
			}
			dst = append(dst, `<field`...)
			if f.Var != "" {
				dst = append(dst, ` var="`...)
				dst = appendEscaped(dst, f.Var)
				dst = append(dst, '"')
			}
			if f.Type != "" {
				dst = append(dst, ` type="`...)
				dst = appendEscaped(dst, f.Type)
				dst = append(dst, '"')
			}
			dst = append(dst, '>')
			for _, v := range f.Values {
				dst = append(dst, `<value>`...)
				dst = appendEscaped(dst, v)
				dst = append(dst, `</value>`...)
			}
			dst = append(dst, `</field>`...)
		}
		dst = append(dst, `</x></publish-options>`...)
	}
	return append(dst, `</pubsub></iq>`...)
}

// appendSummary appends the form that summarises the notification (XEP-0357
// §7).
func (n *Notification) appendSummary(dst []byte) []byte {
	dst = append(dst, `<x xmlns="jabber:x:data" type="submit">`+
		`<field var="FORM_TYPE" type="hidden"><value>urn:xmpp:push:summary</value></field>`...)
	if n.Unread > 0 || n.TellZero {
		dst = append(dst, `<field var="message-count"><value>`...)
		dst = strconv.AppendInt(dst, int64(n.Unread), 10)
		dst = append(dst, `</value></field>`...)
	}
	if n.wantsEncryption() {
		return append(dst, `</x>`...)
	}
	if n.Pending > 0 {
		dst = append(dst, `<field var="pending-subscription-count"><value>`...)
		dst = strconv.AppendInt(dst, int64(n.Pending), 10)
		dst = append(dst, `</value></field>`...)
	}
	if n.Sender != "" {
		dst = append(dst, `<field var="last-message-sender"><value>`...)
		dst = appendEscaped(dst, n.Sender)
		dst = append(dst, `</value></field>`...)
	}
	if n.Body != "" {
		dst = append(dst, `<field var="last-message-body"><value>`...)
		dst = appendEscaped(dst, n.Body)
		dst = append(dst, `</value></field>`...)
	}
	return append(dst, `</x>`...)
}

// appendEscaped appends s as XML text or as an attribute value. Characters that
// XML does not allow are replaced by U+FFFD. White space that a parser would
// change is written as a character reference.
func appendEscaped(dst []byte, s string) []byte {
	plain := 0
	for i := 0; i < len(s); {
		if b := s[i]; b < utf8.RuneSelf {
			if esc := escapes[b]; esc != "" {
				dst = append(dst, s[plain:i]...)
				dst = append(dst, esc...)
				plain = i + 1
			}
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError || r == 0xfffe || r == 0xffff {
			dst = append(dst, s[plain:i]...)
			dst = append(dst, "\uFFFD"...)
			plain = i + n
		}
		i += n
	}
	return append(dst, s[plain:]...)
}

// escapes contains the replacement of each ASCII character that needs one.
var escapes = func() (e [utf8.RuneSelf]string) {
	for b := range byte(' ') {
		e[b] = "\uFFFD"
	}
	e['<'], e['>'], e['&'], e['"'], e['\''] = "&lt;", "&gt;", "&amp;", "&#34;", "&#39;"
	e['\t'], e['\n'], e['\r'] = "&#x9;", "&#xA;", "&#xD;"
	return e
}()

// The code below writes notifications of Push 2.0 (urn:xmpp:push2:0), which is
// a draft. Clients choose which stanzas cause notifications, and how much of a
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

// Split returns the notifications to send for n, each in a stanza of its own.
// For Push 2.0, there is a notification for each stanza in n.Carried. Otherwise
// the result is only n. Each stanza needs its own ID. If some replies are
// errors, the first error counts as the reply to n.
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
	dst = append(dst, `<message from="`...)
	dst = appendEscaped(dst, host)
	dst = append(dst, `" to="`...)
	dst = appendEscaped(dst, n.Service)
	dst = append(dst, `" id="`...)
	dst = appendEscaped(dst, id)
	dst = append(dst, `"><notification xmlns="`+NSPush2+`"><client>`...)
	dst = appendEscaped(dst, n.push2Client())
	priority, voip := n.push2Priority()
	dst = append(append(append(dst, `</client><priority>`...), priority...), `</priority>`...)
	if voip {
		dst = append(dst, `<voip/>`...)
	}
	if text, token, key := n.encryptedContent(host); text != "" {
		dst = append(dst, `<encrypted xmlns="`+nsEncryptedPayload+`"><payload>`...)
		dst = append(append(dst, text...), `</payload></encrypted>`...)
		if token != "" {
			dst = append(append(append(dst, `<jwt key="`...), key...), `">`...)
			dst = append(append(dst, token...), `</jwt>`...)
		}
	}
	return append(dst, `</notification></message>`...)
}

// maxEnvelope limits the size of the content before it is encrypted. Phone
// vendors accept notifications of up to 4096 bytes. The limit is lower, because
// the encrypted content is encoded in base64, which makes it longer, and
// because the notification has other parts too.
const maxEnvelope = 2847

// encryptedContent encrypts the newest stanza in n.Carried and returns it in
// base64. It also returns a token that identifies the server to the push
// service (RFC 8292), and the public key that verifies the token. The argument
// host is the server's domain.
//
// If the stanza cannot be included, text is empty. The notification then only
// wakes the client.
func (n *Notification) encryptedContent(host string) (text, token, key string) {
	if len(n.Carried) == 0 || n.Carried[len(n.Carried)-1].Send == nil {
		return "", "", ""
	}
	c := &n.Carried[len(n.Carried)-1]
	plain, err := c.Envelope(n.Account, maxEnvelope)
	if err != nil {
		return "", "", ""
	}
	secret, err := webpush.Encrypt(nil, c.Send.Public, []byte(c.Send.Auth.Reveal()), plain)
	if err != nil {
		return "", "", ""
	}
	text = base64.StdEncoding.EncodeToString(secret)
	if c.Send.TokenKey.IsZero() {
		return text, "", ""
	}
	claims := make([]webpush.Claim, len(c.Send.Claims))
	for i, claim := range c.Send.Claims {
		claims[i] = webpush.Claim(claim)
	}
	contact := n.Contact
	if contact == "" && host != "" && !slices.ContainsFunc(claims, func(c webpush.Claim) bool {
		return c.Name == "sub"
	}) {
		contact = "xmpp:" + host
	}
	token, public, err := webpush.Token([]byte(c.Send.TokenKey.Reveal()), claims, contact, time.Now())
	if err != nil {
		return text, "", ""
	}
	return text, token, base64.StdEncoding.EncodeToString(public)
}

// Envelope returns the stanza in an envelope of XEP-0420 with at most limit
// bytes. If the stanza is larger, Envelope leaves out parts that a notification
// does not need. Use Envelope in a Publisher that encrypts the content itself.
func (c *Carried) Envelope(account string, limit int) ([]byte, error) {
	st := &c.Stanza
	var s *sce.Stanza
	if st.XML != "" {
		s, _ = sce.Parse([]byte(st.XML)) // nil if it cannot be read
	}
	if s == nil {
		if s = st.message(); s == nil {
			return nil, errNoContent
		}
	}
	if c.Archive != "" {
		s.Identify(addr.Spelled(account), c.Archive)
	}
	return s.Envelope(limit)
}

var errNoContent = errors.New("push: the content of the stanza is unknown")

// message returns a message that replaces a stanza whose XML is unknown. It has
// the addresses, the type and the ID of the stanza, and the text if it is
// known. With the ID in the archive, the client can then fetch the whole
// stanza. The result is nil for calls and for stanzas that are not messages.
func (st *Stanza) message() *sce.Stanza {
	if st.Kind != KindMessage {
		return nil
	}
	body := ""
	switch st.Content {
	case ContentCall, ContentCallEnd:
		return nil
	case ContentText, ContentHeadline:
		body = st.Body
	}
	return sce.Message(st.From, st.To, st.Type.String(), st.MessageID, body)
}

// wantsEncryption reports whether the client asked for encrypted payloads.
func (n *Notification) wantsEncryption() bool { return n.Wishes != nil && n.Wishes.Encryption != nil }

// isEncrypted reports whether the notification contains an encrypted payload
// instead of the summary form.
//
// If the notification only says that there are no unread messages, it is not
// encrypted, because that is no secret. Also, Siskin only removes the badge if
// the notification contains the summary form (AppDelegate,
// didReceiveRemoteNotification).
func (n *Notification) isEncrypted() bool {
	return n.wantsEncryption() && !(n.TellZero && n.Unread == 0 && len(n.Carried) == 0)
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
	Unread   int      `json:"unread"`
	Sender   string   `json:"sender,omitempty"`
	Type     string   `json:"type,omitempty"`
	Nickname string   `json:"nickname,omitempty"`
	Message  string   `json:"message,omitempty"`
	SID      string   `json:"sid,omitempty"`
	Media    []string `json:"media,omitzero"` // not nil for a call, so that an empty list is included too
}

// payload returns the payload before it is encrypted. The result call reports
// whether it announces a call.
//
// If the server does not know the text of the message, the payload contains
// Policy.StandIn instead. Without any text, clients would not show the sender.
func (n *Notification) payload() (p tigasePayload, call bool) {
	p.Unread = n.Unread
	if len(n.Carried) == 0 {
		return p, false
	}
	st := &n.Carried[len(n.Carried)-1].Stanza
	for i := range n.Carried { // a later message must not hide a call
		if c := &n.Carried[i].Stanza; c.Class == ClassUrgent {
			st = c
		}
	}
	p.Type, p.Sender = "chat", addr.Bare(st.From)
	switch c := st.call(); {
	// Calls of XEP-0482 are not announced as calls here. They have no Jingle
	// session for which the client could wait.
	case st.Content == ContentCall && (c == nil || !c.Invite):
		p.Type, p.Sender, p.Media = "call", st.From, []string{}
		if c != nil {
			p.SID = c.ID
			for _, m := range c.Media {
				if m == "audio" || m == "video" { // other media crash Siskin (CallManager, VoIPPayload)
					p.Media = append(p.Media, m)
				}
			}
		}
		return p, true
	case c != nil && !c.Invite && st.Content == ContentCallEnd:
		p.Type, p.Sender, p.SID = "call", st.Chat(n.Account), c.ID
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
	limit := cmp.Or(e.MaxSize, defaultPayloadBytes) - payloadAttrBytes // maximum length in base64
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
	return base64.StdEncoding.EncodeToString(nonce[:]), typ, base64.StdEncoding.EncodeToString(secret), nil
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
			end := max(len(p.Message)-over, 0) // each byte of the text needs at least one byte of JSON
			for end > 0 && !utf8.RuneStart(p.Message[end]) {
				end--
			}
			p.Message = p.Message[:end]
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
	dst = append(dst, `<encrypted xmlns="`+enable.NSEncrypt+`" iv="`...)
	dst = append(append(dst, iv...), '"')
	if typ != "" {
		dst = append(append(append(dst, ` type="`...), typ...), '"')
	}
	return append(append(append(dst, '>'), text...), `</encrypted>`...)
}

const nsPubsub = "http://jabber.org/protocol/pubsub"

// errNoNotification is returned for a nil Notification.
var errNoNotification = errors.New("push: the Notification is nil; use the one that was passed to the Publisher")
