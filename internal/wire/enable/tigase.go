package enable

import (
	"encoding/base64"
	"strconv"
	"strings"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
	"github.com/xmpp-push/push/wishes"
)

// This file reads the extensions of Tigase to the <enable/> of XEP-0357.
// Siskin, Beagle and Snikket for iOS use them
// (https://xeps.tigase.net/docs/push-notifications/).

// maxPayloadBytes is the largest value of Encryption.MaxSize. A client can ask
// for more, but no payload is larger.
const maxPayloadBytes = 1 << 16

const (
	NSIgnoreUnknown = "tigase:push:filter:ignore-unknown:0"
	NSMuted         = "tigase:push:filter:muted:0"
	NSGroupchat     = "tigase:push:filter:groupchat:0"
	NSAway          = "tigase:push:away:0"
	NSPriority      = "tigase:push:priority:0"
	NSEncrypt       = "tigase:push:encrypt:0"
	NSJingle        = "tigase:push:jingle:0"
)

// readAttributes reads the options in the attributes of the <enable/>.
func (p *Payload) readAttributes(r *stanzaxml.Reader) {
	switch r.Attr("away") {
	case "true", "1":
		p.Wishes.Away = true
	}
	p.Wishes.Name = r.Attr("name")
	p.checkText("name", p.Wishes.Name, wishes.MaxNameBytes)
}

// readExtension reads the options in a child of the <enable/>.
func (p *Payload) readExtension(r *stanzaxml.Reader) {
	w := &p.Wishes
	switch {
	case r.Is(NSIgnoreUnknown, "ignore-unknown"):
		w.IgnoreUnknown = true
	case r.Is(NSPriority, "priority"):
		w.Priority = true
	case r.Is(NSJingle, "jingle"):
		w.Jingle = true
	case r.Is(NSMuted, "muted"):
		for range r.Named(NSMuted, "item") {
			if j := p.listedJID(r, len(w.Muted)); j != "" {
				w.Muted = append(w.Muted, addr.Bare(j))
			}
		}
	case r.Is(NSGroupchat, "groupchat"):
		w.Groupchat = true
		for range r.Named(NSGroupchat, "room") {
			p.readRoom(r)
		}
	case r.Is(NSEncrypt, "encrypt"):
		p.readEncryption(r)
	}
}

// listedJID returns the attribute "jid" of an element in a list, in prepared
// form. listed is the number of earlier elements. If the JID is invalid,
// listedJID returns "", and the caller ignores the element. It does not refuse
// the request, because the client would then get no notifications at all.
func (p *Payload) listedJID(r *stanzaxml.Reader, listed int) string {
	if p.Fault != nil {
		return ""
	}
	if listed == wishes.MaxListed {
		p.tooLarge("more than %d JIDs in a list", wishes.MaxListed)
		return ""
	}
	j, _ := addr.Prepared(r.SharedAttr("jid"))
	return j
}

// readRoom reads a room. An empty nickname is allowed, because the server may
// know the nickname. Siskin and Snikket for iOS write nick="" if they do not
// know it (SiskinPushNotificationsModuleProvider).
func (p *Payload) readRoom(r *stanzaxml.Reader) {
	w := &p.Wishes
	room := wishes.Room{
		Room: addr.Bare(p.listedJID(r, len(w.Rooms))), Nick: r.Attr("nick"),
	}
	if room.Room == "" || room.Allow.UnmarshalText([]byte(r.Attr("allow"))) != nil {
		// Messages in a room that is not listed do not cause notifications.
		// tigase-server treats unknown values in the same way
		// (GroupchatFilter).
		return
	}
	if strings.TrimSpace(room.Nick) == "" || stanzaxml.CheckText(room.Nick) != nil {
		room.Nick = ""
	}
	w.Rooms = append(w.Rooms, room)
}

// readEncryption reads the encryption settings for the payload. If the settings
// are not supported, it refuses the request. Otherwise the payloads would not
// be encrypted, and the client would reject them as forged.
func (p *Payload) readEncryption(r *stanzaxml.Reader) {
	if p.Wishes.Encryption != nil {
		p.badRequest("there is more than one encryption")
		return
	}
	alg := r.SharedAttr("alg")
	maxSize := r.SharedAttr("max-size")
	text, _ := r.Text(256)
	if !strings.EqualFold(alg, wishes.AES128GCM) {
		p.refuse(stanza.FeatureNotImplemented, "the algorithm is not "+wishes.AES128GCM)
		return
	}
	key, err := decodeBase64(text)
	if err != nil || len(key) != 16 {
		p.badRequest("the key is not 16 bytes in base64")
		return
	}
	enc := &wishes.Encryption{Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(key))}
	if maxSize != "" {
		size, err := strconv.ParseUint(maxSize, 10, 31)
		switch {
		case err != nil:
			p.badRequest("max-size is not a number of bytes")
			return
		case size < wishes.MinPayloadBytes:
			p.tooLarge("max-size is less than %d bytes", wishes.MinPayloadBytes)
			return
		}
		enc.MaxSize = int(min(size, maxPayloadBytes))
	}
	p.Wishes.Encryption = enc
}

// decodeBase64 decodes both alphabets of base64 (RFC 4648 §4, §5), with or
// without padding and line breaks.
func decodeBase64(text string) ([]byte, error) {
	text = toStdBase64.Replace(text)
	return base64.RawStdEncoding.Strict().DecodeString(strings.TrimRight(text, "="))
}

// toStdBase64 converts to the standard alphabet, and removes white space.
var toStdBase64 = strings.NewReplacer("-", "+", "_", "/", " ", "", "\t", "", "\r", "", "\n", "")

// finish sorts the lists of p.Wishes, and checks their total size.
func (p *Payload) finish() {
	p.Wishes.Sort()
	if p.Fault != nil {
		return
	}
	encoded, _ := p.Wishes.AppendBinary(nil) // its error is always nil
	if len(encoded) > wishes.MaxWishesBytes {
		p.tooLarge("more than %d bytes of wishes", wishes.MaxWishesBytes)
	}
}
