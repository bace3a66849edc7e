package enable

import (
	"strconv"
	"strings"
	"time"

	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
	"github.com/xmpp-push/push/internal/wire/webpush"
	"github.com/xmpp-push/push/wishes"
)

// maxServiceBytes limits the address of a push service. No JID is longer (RFC
// 7622 §3.1).
const maxServiceBytes = 3072

// readPush2 reads the children of an <enable/> of Push 2.0.
func (p *Payload) readPush2(r *stanzaxml.Reader) {
	p.Wishes.Push2 = new(wishes.Push2)
	matches := 0
	for range r.Children {
		switch {
		case r.Is(nsPush2, "service"):
			if p.Service != "" {
				p.badRequest("there is more than one service")
			}
			p.Service = p.readTrimmed(r, "service", maxServiceBytes)
		case r.Is(nsPush2, "client"):
			if !p.Wishes.Push2.Client.IsZero() {
				p.badRequest("there is more than one client")
			}
			client := p.readTrimmed(r, "client", wishes.MaxClientBytes)
			p.Wishes.Push2.Client = wishes.NewSecret(client)
		case r.Is(nsPush2, "match"):
			matches++
			p.readMatch(r)
		}
	}
	switch {
	case p.Wishes.Push2.Client.IsZero():
		p.badRequest("client is missing")
	case matches == 0:
		p.badRequest("match is missing")
	case len(p.Wishes.Push2.Matches) == 0:
		p.refuse(stanza.FeatureNotImplemented, "none of the matches is known; "+
			"the profile and the namespace of send must be features that the server announces")
	}
}

// readTrimmed is like readText, but removes spaces around the text, and refuses
// a text of more than limit bytes.
func (p *Payload) readTrimmed(r *stanzaxml.Reader, name string, limit int) string {
	s := strings.TrimSpace(p.readText(r, name, limit))
	p.checkText(name, s, limit)
	return s
}

// checkText refuses s unless it is text of at most limit bytes.
func (p *Payload) checkText(name, s string, limit int) {
	if len(s) > limit {
		p.tooLarge("%s is longer than %d bytes", name, limit)
	} else if stanzaxml.CheckText(s) != nil {
		p.badRequest(name + " is not text")
	}
}

// readMatch reads a <match/>. Its <send/> elements say how to send the content
// of a notification. readMatch uses the first <send/> that it knows. If there
// is no <send/>, as in an older draft, the notification has no content. If all
// are unknown, or the profile is unknown, the <match/> is ignored.
func (p *Payload) readMatch(r *stanzaxml.Reader) {
	if len(p.Wishes.Push2.Matches) == wishes.MaxMatches {
		p.tooLarge("more than %d matches", wishes.MaxMatches)
		return
	}
	var m wishes.Match
	profile, ok := strings.CutPrefix(r.SharedAttr("profile"), nsMatch)
	if !ok || m.Profile.UnmarshalText([]byte(profile)) != nil {
		return
	}
	var hasSend, hasKnownSend bool
	for range r.Children {
		switch {
		case r.Is(nsPush2, "grace"):
			s, _ := r.Text(32)
			seconds, err := strconv.ParseUint(strings.TrimSpace(s), 10, 31)
			if err != nil {
				p.badRequest("grace is not a number of seconds")
			}
			m.Grace = min(time.Duration(seconds)*time.Second, wishes.MaxGrace)
		case r.Is(nsPush2, "filter"):
			p.readFilter(r, &m)
		case r.Local == "send" && !hasKnownSend:
			hasSend = true
			hasKnownSend = r.Space == nsNotifyOnly || r.Space == nsEncrypted
			if r.Space == nsEncrypted {
				m.Send = p.readKeys(r)
			}
		}
	}
	if hasKnownSend || !hasSend {
		p.Wishes.Push2.Matches = append(p.Wishes.Push2.Matches, m)
	}
}

// readFilter adds a <filter/> to m.
func (p *Payload) readFilter(r *stanzaxml.Reader, m *wishes.Match) {
	f := wishes.ChatFilter{JID: p.listedJID(r, len(m.Filters))}
	for range r.Children {
		f.Mention = f.Mention || r.Is(nsPush2, "mention")
		f.Reply = f.Reply || r.Is(nsPush2, "reply")
	}
	if f.JID != "" {
		m.Filters = append(m.Filters, f)
	}
}

// readKeys reads the keys for encrypting messages.
func (p *Payload) readKeys(r *stanzaxml.Reader) *wishes.WebPush {
	var alg, key string
	w := &wishes.WebPush{}
	for range r.Children {
		if r.Space != nsEncrypted && r.Space != nsPush2 {
			continue
		}
		local := r.Local
		name := r.Attr("name")
		s := p.readText(r, local, wishes.MaxClientBytes)
		if len(s) > wishes.MaxClientBytes {
			p.tooLarge("%s is longer than %d bytes", local, wishes.MaxClientBytes)
			continue
		}
		switch local {
		case "ua-public":
			w.Public = p.decodeKey(local, s)
		case "auth-secret":
			w.Auth = wishes.NewSecret(string(p.decodeKey(local, s)))
		case "jwt-alg":
			alg = strings.TrimSpace(s)
		case "jwt-key":
			key = s
		case "jwt-claim":
			p.addClaim(w, wishes.Claim{Name: name, Value: s})
		}
	}
	switch webpush.Check(w.Public, []byte(w.Auth.Reveal())) {
	case webpush.ErrPublic:
		p.badRequest("ua-public is not a raw uncompressed P-256 point")
	case webpush.ErrAuth:
		p.badRequest("auth-secret is not 16 bytes long")
	}
	if alg == "" {
		w.Claims = nil // without a key there is no token
	} else {
		p.readTokenKey(w, alg, key)
	}
	return w
}

// decodeKey decodes the text of the element with the given name.
func (p *Payload) decodeKey(name, text string) []byte {
	key, err := decodeBase64(text)
	if err != nil {
		p.badRequest(name + " is not base64")
	}
	return key
}

// addClaim adds a claim for the server's token to w.
func (p *Payload) addClaim(w *wishes.WebPush, c wishes.Claim) {
	switch {
	case c.Name == "" || stanzaxml.CheckText(c.Name) != nil || stanzaxml.CheckText(c.Value) != nil:
		p.badRequest("a claim has no name, or is not text")
	case len(w.Claims) == wishes.MaxClaims || len(c.Name)+len(c.Value) > wishes.MaxClientBytes:
		p.tooLarge("more than %d claims, or one of more than %d bytes",
			wishes.MaxClaims, wishes.MaxClientBytes)
	default:
		w.Claims = append(w.Claims, c)
	}
}

// readTokenKey reads the private key that signs the server's token. It refuses
// all algorithms except ES256, because RFC 8292 §2 does not allow them, and
// push services would refuse the token.
func (p *Payload) readTokenKey(w *wishes.WebPush, alg, key string) {
	if alg != "ES256" {
		p.refuse(stanza.FeatureNotImplemented, "the token's algorithm is not ES256")
		return
	}
	der, err := decodeBase64(key)
	if err == nil {
		_, err = webpush.ParseKey(der)
	}
	if err != nil {
		p.badRequest("jwt-key is not a P-256 private key in PKCS#8")
		return
	}
	w.TokenKey = wishes.NewSecret(string(der))
}
