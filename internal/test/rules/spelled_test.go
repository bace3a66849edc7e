package rules

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestRulesUnnormalizedAddresses runs the scenarios of testdata/rules on a
// server that does not normalise addresses. Each stanza, event and session
// spells them differently. Only the name of an account is always the same. The
// results must not change.
func TestRulesUnnormalizedAddresses(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("plays each scenario again")
	}
	if *update {
		t.Skip("TestRules writes the scenarios that this test reads")
	}
	files, err := filepath.Glob("testdata/rules/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for i, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got, _ := play(t, string(text), &speller{rand.New(rand.NewPCG(uint64(i), 1))})
			compare(t, strings.Split(string(text), "\n"), strings.Split(got, "\n"))
		})
	}
}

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
func (s *speller) event(ev Event) Event {
	if s == nil {
		return ev
	}
	stanza := func(st *Stanza) { st.From, st.To = s.jid(st.From), s.jid(st.To) }
	switch e := ev.(type) {
	case SessionOpen:
		e.JID = s.jid(e.JID)
		return e
	case SessionRestored:
		e.JID = s.jid(e.JID)
		return e
	case AckDelayed:
		for i := range e.Stanzas {
			stanza(&e.Stanzas[i])
		}
	case HibernationStart:
		for i := range e.Stanzas {
			stanza(&e.Stanzas[i])
		}
	case StanzaQueued:
		stanza(&e.Stanza)
		return e
	case ArchiveAdded:
		stanza(&e.Stanza)
		return e
	case Offline:
		stanza(&e.Stanza)
		return e
	case RoomMessage:
		stanza(&e.Stanza)
		return e
	case Groupchat:
		stanza(&e.Stanza)
		return e
	case Displayed:
		e.Chat = s.jid(e.Chat)
		return e
	case ChatChanged:
		e.Chat = s.jid(e.Chat)
		return e
	}
	return ev
}

// TestUnnormalizedAddresses tests addresses that the scenarios do not contain.
func TestUnnormalizedAddresses(t *testing.T) {
	testenv.Slow(t)
	const anna, decomposed = "Anna@Bücher.Example.", "Ju\u0308rgen" // the same as Jürgen
	st := func(id, xml string) Stanza {
		st, err := ParseStanza(id, []byte(xml))
		require.NoError(t, err)
		return st
	}
	t.Run("archive", func(t *testing.T) {
		archived := st("a1",
			`<message from="romeo@example.net" to="`+anna+`"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="anna@bücher.example" id="a1"/></message>`)
		require.True(t, archived.Archived)
	})
	t.Run("delay", func(t *testing.T) {
		kept := st(
			"m1", `<message from="romeo@example.net/x" to="anna@bücher.example"><attention xmlns="urn:xmpp:attention:0"/>`+
				`<delay xmlns="urn:xmpp:delay" from="BÜCHER.example" stamp="2026-01-01T00:00:00Z"/></message>`)
		require.Equal(t, ContentAttention, kept.Content)
	})
	account := func(p *Policy) *Account {
		return NewAccount(anna, p, []Registration{{Account: anna, Key: key("phone")}})
	}
	t.Run("nickname", func(t *testing.T) {
		said := st(
			"r1", `<message from="verona@rooms.example.net/Jürgen" to="anna@bücher.example" type="groupchat"><body>hi</body></message>`)
		said.Info = &ChatInfo{Nick: decomposed}
		var d Decision
		account(nil).Handle(RoomMessage{Account: anna, Stanza: said}, Facts{Now: newYear}, &d)
		require.Equal(t, ReasonReflection, d.Verdicts[0].Reason)

		reply := st(
			"r2", `<message from="verona@rooms.example.net/romeo" to="anna@bücher.example" type="groupchat"><body>yes</body>`+
				`<reply xmlns="urn:xmpp:reply:0" to="verona@rooms.example.net/Jürgen" id="r1"/></message>`)
		require.True(t, reply.RepliesTo(&Self{Account: anna, Nicks: [2]string{decomposed}}))
		require.True(t, reply.RepliesTo(&Self{Account: "VERONA@rooms.example.net"}))
	})
	t.Run("resource", func(t *testing.T) { // resource of the device on which the user writes
		a := account(&Policy{Grace: time.Minute})
		a.Handle(SessionOpen{
			Session: SessionID{Account: anna, ID: "s1"}, JID: anna + "/" + decomposed,
		}, Facts{Now: newYear}, nil)
		a.Handle(ArchiveAdded{
			Account: anna,
			Stanza:  st("o1", `<message from="anna@bücher.example/Jürgen" to="romeo@example.net"><body>hi</body></message>`),
		}, Facts{Now: newYear}, nil)
		var d Decision
		a.Handle(ArchiveAdded{
			Account: anna, Stanza: st("m1",
				`<message from="romeo@example.net" to="`+anna+`"><body>hi</body></message>`),
		}, Facts{Now: newYear}, &d)
		require.Equal(t, "waits, for the user is active in another session", d.Verdicts[0].Detail)
	})
	t.Run("chat", func(t *testing.T) {
		made := Stanza{From: "ROMEO@example.net/x", To: "anna@bücher.example"}
		require.Equal(t, "romeo@example.net", made.Chat(anna))
		made.From, made.To = made.To, made.From
		require.Equal(t, "romeo@example.net", made.Chat(anna))
	})
}
