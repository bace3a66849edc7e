package rules

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"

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
	eachScenario(t, func(t *testing.T, text string) {
		want := play(t, text, nil)
		got := play(t, text, &speller{rand.New(rand.NewPCG(seedOf(text), 1))}, decideAgain)
		compare(t, strings.Split(want, "\n"), strings.Split(got, "\n"))
	})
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
	account := func(p *Policy) inside.Account {
		return inside.NewAccount(anna, p, []Registration{{Account: anna, Key: key("phone")}})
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
