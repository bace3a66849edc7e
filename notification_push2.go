package push

import (
	"encoding/base64"
	"errors"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/sce"
	"github.com/xmpp-push/push/internal/webpush"
)

// This file writes notifications of Push 2.0 (urn:xmpp:push2:0), which is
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
	dst = append(dst, `<message`...)
	dst = appendAttr(dst, "from", host)
	dst = appendAttr(dst, "to", n.Service)
	dst = appendAttr(dst, "id", id)
	dst = append(dst, `><notification xmlns="`+NSPush2+`">`...)
	dst = appendElement(dst, `<client>`, n.push2Client(), `</client>`)
	priority, voip := n.push2Priority()
	dst = appendElement(dst, `<priority>`, priority, `</priority>`)
	if voip {
		dst = append(dst, `<voip/>`...)
	}
	text, token, key := n.encryptedContent(host)
	if text != "" {
		const start = `<encrypted xmlns="` + nsEncryptedPayload + `"><payload>`
		dst = appendElement(dst, start, text, `</payload></encrypted>`)
	}
	if token != "" {
		dst = append(dst, `<jwt`...)
		dst = appendAttr(dst, "key", key)
		dst = appendElement(dst, `>`, token, `</jwt>`)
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
	hasSubject := slices.ContainsFunc(claims, func(c webpush.Claim) bool { return c.Name == "sub" })
	if contact == "" && host != "" && !hasSubject {
		contact = "xmpp:" + host
	}
	private := []byte(c.Send.TokenKey.Reveal())
	token, public, err := webpush.Token(private, claims, contact, time.Now())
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
		s = st.message()
	}
	if s == nil {
		return nil, errNoContent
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
