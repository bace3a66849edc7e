package rules

import (
	"math/rand/v2"
	"regexp"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside/redact"
)

// speller changes the spelling of addresses, as on servers that do not
// normalise them. A nil speller changes nothing.
type speller struct{ *rand.Rand }

// account returns the name of an account. Its spelling is always the same.
func (s *speller) account(user string) string {
	if s == nil {
		return user + "@example.com"
	}
	return strings.ToUpper(user[:1]) + user[1:] + "@Example.COM."
}

// jid returns an address in a different spelling.
func (s *speller) jid(jid string) string {
	bare, resource, full := strings.Cut(jid, "/")
	if bare == "" {
		return jid
	}
	b := []byte(bare)
	for i := range b {
		if 'a' <= b[i] && b[i] <= 'z' && s.IntN(2) == 0 {
			b[i] -= 'a' - 'A'
		}
	}
	if bare = string(b); s.IntN(3) == 0 && !strings.HasSuffix(bare, ".") {
		bare += "."
	}
	if full {
		return bare + "/" + resource
	}
	return bare
}

var addresses = regexp.MustCompile(`\b(from|to|by|jid)="[^":]+"`)

// stanza changes the spelling of the addresses in a stanza's XML.
func (s *speller) stanza(xml string) string {
	if s == nil {
		return xml
	}
	return addresses.ReplaceAllStringFunc(xml, func(attribute string) string {
		name, value, _ := strings.Cut(attribute, `="`)
		return name + `="` + s.jid(strings.TrimSuffix(value, `"`)) + `"`
	})
}

// event changes the spelling of the addresses in an event. Some of them come
// from the host itself.
func (s *speller) event(ev push.Event) push.Event {
	if s == nil {
		return ev
	}
	switch e := ev.(type) {
	case push.SessionOpen:
		e.JID = s.jid(e.JID)
		return e
	case push.SessionRestored:
		e.JID = s.jid(e.JID)
		return e
	case push.Displayed:
		e.Chat = s.jid(e.Chat)
		return e
	case push.ChatChanged:
		e.Chat = s.jid(e.Chat)
		return e
	default:
		return redact.Stanzas(ev, func(st *push.Stanza) {
			st.From = s.jid(st.From)
			st.To = s.jid(st.To)
		})
	}
}
