package api

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file tests how a Stanza is read from XML.

// TestArchiveIDOfCarbons reads the ID of a message from its carbon copy.
func TestArchiveIDOfCarbons(t *testing.T) {
	const id = `<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/>`
	copied := func(from, direction, inner string) string {
		return `<message from="` + from + `" to="juliet@example.com/phone"><` + direction +
			` xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
			`<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z"/><message xmlns="jabber:client" from="romeo@example.net/x" to="juliet@example.com/laptop"><body>hi</body>` + inner +
			`</message></forwarded></` + direction + `></message>`
	}
	for stanza, want := range map[string]string{
		copied(juliet, "received", id):                        "a1",
		copied(juliet, "sent", id):                            "a1",
		copied("Juliet@Example.com", "received", id):          "a1",
		copied(juliet, "received", ""):                        "",
		copied(juliet, "received", `<x xmlns="x">`+id+`</x>`): "",
		// Forged by a stranger.
		copied("romeo@example.net", "received", id):                                                          "",
		copied(juliet, "wrapped", id):                                                                        "",
		`<message from="romeo@example.net"><body>hi</body>` + id + `</message>`:                              "a1",
		`<message from="romeo@example.net"><x xmlns="x"><y>` + id + `</y></x></message>`:                     "",
		`<message><forwarded xmlns="urn:xmpp:forward:0"><message>` + id + `</message></forwarded></message>`: "",
		copied(juliet, "received", id)[1:]:                                                                   "",
	} {
		assert.Equal(t, want, ArchiveID(juliet, []byte(stanza)), stanza)
		if want != "" {
			assert.Equal(t, want, ArchiveID("Juliet@example.COM", []byte(stanza)), stanza)
		}
	}
	assert.Empty(t, ArchiveID("",
		[]byte(`<message><stanza-id xmlns="urn:xmpp:sid:0" id="a1"/></message>`)))
	for _, invalid := range []string{"", "@"} {
		stanza := `<message to="juliet@example.com">` + id + `</message>`
		assert.Empty(t, ArchiveID(invalid, []byte(stanza)), "account %q", invalid)
	}
}

// TestParseStanzaForSetsIDAndXML checks the fields that ParseStanzaFor sets
// only if it knows the account.
func TestParseStanzaForSetsIDAndXML(t *testing.T) {
	const stanza = `<message to="juliet@example.com"><body>hi</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`
	st, err := ParseStanzaFor(juliet, []byte(stanza))
	require.NoError(t, err)
	assert.Equal(t, "a1", st.ID)
	assert.True(t, st.Archived)
	assert.Equal(t, stanza, st.XML)

	st, err = ParseStanzaFor("", []byte(stanza))
	require.NoError(t, err)
	assert.Empty(t, st.ID)
	assert.Empty(t, st.XML)
}

// TestParseSentWithoutText checks that the chat counts as open if the user has
// sent something to read that has no text to show.
func TestParseSentWithoutText(t *testing.T) {
	for _, content := range []string{
		`<body>the end of the play</body><spoiler xmlns="urn:xmpp:spoiler:0"/>`,
		`<body>https://up.example.net/balcony.jpg</body><file-sharing xmlns="urn:xmpp:sfs:0"/>` +
			`<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:sfs:0"/>`,
	} {
		stanza := `<message from="juliet@example.com" to="juliet@example.com/phone">` +
			`<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
			`<message xmlns="jabber:client" from="juliet@example.com/laptop" ` +
			`to="romeo@example.net">` + content + `</message></forwarded></sent></message>`
		st, err := ParseStanza("", []byte(stanza))
		require.NoError(t, err, content)
		assert.Equal(t, ContentSent, st.Content, content)
		assert.True(t, st.Open, content)
	}
}

// TestParseStanzaDetails checks which Details a message has.
func TestParseStanzaDetails(t *testing.T) {
	const (
		source = `<attach-to xmlns="urn:xmpp:message-attaching:1" id="m1"/>` +
			`<sources xmlns="urn:xmpp:sfs:0"/>`
		link      = `<x xmlns="jabber:x:oob"><url>https://up.example.net/balcony.jpg</url></x>`
		encrypted = `<encrypted xmlns="eu.siacs.conversations.axolotl"><payload/></encrypted>`
		marker    = `<displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/>`
		spoiler   = `<body>the end of the play</body><spoiler xmlns="urn:xmpp:spoiler:0"/>`
		invite    = `<invite xmlns="urn:xmpp:call-invites:0" id="c1"/>`
	)
	mention := func(attribute string, length int) string {
		return `<mention xmlns="urn:xmpp:mentions:0" ` + attribute + `="` +
			strings.Repeat("a", length) + `"/>`
	}
	reference := func(length int) string {
		return `<reference xmlns="urn:xmpp:reference:0" type="mention" uri="` +
			strings.Repeat("a", length) + `"/>`
	}
	mentioning := func(m Mention) *Details {
		return &Details{Mentions: []Mention{m}}
	}
	longest := strings.Repeat("a", 256)
	call := &Call{ID: "c1", Invite: true, Media: []string{"audio"}}
	for _, c := range []struct {
		name, typ, content string
		want               *Details
	}{
		{"address of a file", "chat", source + link, &Details{Target: "m1", Source: true}},
		{"encrypted, with an address", "chat", source + encrypted, &Details{Target: "m1"}},
		{"text with a marker", "chat", `<body>hi</body>` + marker, &Details{Target: "m1"}},
		{"error that quotes a spoiler", "error", spoiler, nil},
		{"call with the ID of its message", "chat", invite, &Details{Call: call}},
		{"headline, which is no call", "headline", invite, nil},
		{"longest URI", "groupchat", reference(256),
			mentioning(Mention{Reference: true, URI: longest})},
		{"URI too long", "groupchat", reference(257), nil},
		{"longest occupant ID", "groupchat", mention("occupantid", 256),
			mentioning(Mention{OccupantID: longest})},
		{"occupant ID too long", "groupchat", mention("occupantid", 257), nil},
		{"longest group", "groupchat", mention("mentions", 256),
			mentioning(Mention{Group: longest})},
		{"group too long", "groupchat", mention("mentions", 257), nil},
	} {
		stanza := `<message from="romeo@example.net/orchard" id="c1" type="` + c.typ + `">` +
			c.content + `</message>`
		st, err := ParseStanza("", []byte(stanza))
		require.NoError(t, err, c.name)
		assert.Equal(t, c.want, st.Details, c.name)
	}
}

func TestParseDisplayed(t *testing.T) {
	session := SessionID{Account: juliet, ID: "s1"}
	publish := func(node, item string) string {
		return `<iq type="set" id="p1"><pubsub xmlns="http://jabber.org/protocol/pubsub"><publish node="` +
			node + `">` + item + `</publish><publish-options/></pubsub></iq>`
	}
	const upTo = `<displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a7"/></displayed>`
	for stanza, want := range map[string]Displayed{
		`<message to="romeo@example.net/orchard" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`:                                                     {Chat: "romeo@example.net", UpTo: "m1"},
		`<message to="Romeo@Example.NET"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/><no-store xmlns="urn:xmpp:hints"/></message>`:                                       {Chat: "romeo@example.net", UpTo: "m1"},
		`<message xmlns="jabber:client" to="ball@rooms.example.com" type="groupchat"><displayed xmlns="urn:xmpp:chat-markers:0" id="r1"/></message>`:                             {Chat: "ball@rooms.example.com", UpTo: "r1"},
		`<message to="ball@rooms.example.com/Tybalt" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/><x xmlns="http://jabber.org/protocol/muc#user"/></message>`: {Chat: "ball@rooms.example.com/Tybalt", UpTo: "m1"},
		`<message><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`:                                                                                                {Chat: juliet, UpTo: "m1"},
		`<message to="romeo@example.net" type="chat"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`:                                                       {Chat: "romeo@example.net"},
		publish("urn:xmpp:mds:displayed:0", `<item id="romeo@example.net">`+upTo+`</item>`):                                                                                      {Chat: "romeo@example.net", UpTo: "a7"},
		publish("urn:xmpp:mds:displayed:0", `<item id="ball@rooms.example.com/Tybalt">`+upTo+`</item>`):                                                                          {Chat: "ball@rooms.example.com/Tybalt", UpTo: "a7"},
	} {
		want.Account, want.Session = juliet, "s1"
		got, err := ParseDisplayed(session, []byte(stanza))
		if assert.NoError(t, err, stanza) {
			assert.Equal(t, want, got, stanza)
		}
		got, err = ReadDisplayed(session, xml.NewDecoder(strings.NewReader(stanza)))
		if assert.NoError(t, err, stanza) {
			assert.Equal(t, want, got, stanza)
		}
	}
	for _, stanza := range []string{
		`<message to="romeo@example.net" type="chat"><active xmlns="http://jabber.org/protocol/chatstates"/></message>`,
		`<message to="romeo@example.net"><body>hi</body></message>`,
		`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0"/></message>`,
		`<message to="romeo@example.net"><markable xmlns="urn:xmpp:chat-markers:0"/></message>`,
		`<message to="romeo@example.net"><x><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></x></message>`,
		`<message to="romeo@example.net" type="error"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`,
		`<message to="romeo@example.net"><inactive xmlns="http://jabber.org/protocol/chatstates"/></message>`,
		`<message to="@"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`,
		`<presence><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></presence>`,
		publish("urn:xmpp:bookmarks:1", `<item id="romeo@example.net">`+upTo+`</item>`),
		publish("urn:xmpp:mds:displayed:0", `<item id="romeo@example.net"/>`),
		publish("urn:xmpp:mds:displayed:0", `<item>`+upTo+`</item>`),
		strings.Replace(publish("urn:xmpp:mds:displayed:0", `<item id="romeo@example.net">`+upTo+`</item>`), "set", "result", 1),
		strings.NewReplacer("<iq", "<presence", "</iq", "</presence").Replace(
			publish("urn:xmpp:mds:displayed:0", `<item id="romeo@example.net">`+upTo+`</item>`)),
	} {
		_, err := ParseDisplayed(session, []byte(stanza))
		assert.ErrorIs(t, err, ErrNotPush, stanza)
		_, err = ReadDisplayed(session, xml.NewDecoder(strings.NewReader(stanza)))
		assert.ErrorIs(t, err, ErrNotPush, stanza)
	}
	for _, broken := range []string{
		`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/>`,
		`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message><a/>`,
	} {
		_, err := ParseDisplayed(session, []byte(broken))
		assert.ErrorIs(t, err, ErrStanza, broken)
	}
}

// FuzzParseDisplayed checks that an Engine accepts every event that
// ParseDisplayed returns.
func FuzzParseDisplayed(f *testing.F) {
	f.Add([]byte(`<message to="romeo@example.net" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`))
	f.Add([]byte(`<iq type="set"><pubsub xmlns="http://jabber.org/protocol/pubsub"><publish node="urn:xmpp:mds:displayed:0"><item id="a@b/c"><displayed xmlns="urn:xmpp:mds:displayed:0">` +
		`<stanza-id xmlns="urn:xmpp:sid:0" id="x"/></displayed></item></publish></pubsub></iq>`))
	f.Add([]byte(
		`<message to="a@b"><active xmlns="http://jabber.org/protocol/chatstates"/></message>`))
	f.Fuzz(func(t *testing.T, data []byte) {
		ev, err := ParseDisplayed(SessionID{Account: juliet, ID: "s1"}, data)
		if err != nil {
			require.Equal(t, Displayed{}, ev)
			return
		}
		require.NoError(t, CheckEvent(ev))
		require.NotEmpty(t, ev.Chat)
	})
}

// TestAnswerWithUnnormalizedAccount answers requests on a server whose account
// names are not normalised.
func TestAnswerWithUnnormalizedAccount(t *testing.T) {
	e, err := New(Config{
		Host:      "example.com",
		Store:     NewMemoryStore(),
		Publisher: accept,
	})
	require.NoError(t, err)
	defer e.Close(t.Context())
	anna := SessionID{Account: "Anna@Example.com", ID: "s1"}
	_, err = e.Handle(t.Context(), SessionOpen{Session: anna, JID: "Anna@Example.com/phone"})
	require.NoError(t, err)
	for _, addresses := range []string{
		``, `to="anna@example.com"`, `from="anna@example.com/phone" to="Anna@Example.com"`,
		`from="Anna@Example.com/phone" to="example.com"`,
	} {
		q, err := ParseRequest(anna,
			[]byte(`<iq type="set" id="1" `+addresses+
				`><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
		require.NoError(t, err)
		a := q.Answer(t.Context(), e)
		assert.Nil(t, a.Refusal, addresses)
		assert.NoError(t, a.Err, addresses)
	}
	q, err := ParseRequest(anna, []byte(`<iq type="set" id="1" to="romeo@example.com"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
	require.NoError(t, err)
	assert.Equal(t, "forbidden", string(q.Refusal.Condition))
}

// chatsOf implements Chats, and records the accounts for which it is called.
type chatsOf struct{ accounts []string }

func (c *chatsOf) Chat(_ context.Context, account, chat string) (ChatInfo, error) {
	c.accounts = append(c.accounts, account+" "+chat)
	return ChatInfo{}, nil
}

// TestStoreKeepsAccountSpelling reads registrations that were stored under the
// host's spelling of an account. The Store and the hooks must continue to get
// that spelling.
func TestStoreKeepsAccountSpelling(t *testing.T) {
	const anna = "Anna@Example.com"
	ctx, chats, store := t.Context(), &chatsOf{}, NewMemoryStore()
	_, err := store.Enable(ctx,
		Registration{Account: anna, Service: "push.example.net", Node: "n"}, 0)
	require.NoError(t, err)
	published := make(chan string, 9)
	e, err := New(Config{Host: "example.com", Store: store, Chats: chats,
		Publisher: PublisherFunc(func(_ context.Context, n *Notification) error {
			published <- n.Account
			return nil
		})})
	require.NoError(t, err)
	archive := func(stanza string) Reason {
		st, err := ParseStanza(stanza[len(stanza)-20:], []byte(stanza))
		require.NoError(t, err)
		d, err := e.Handle(ctx, ArchiveAdded{Account: anna, Stanza: st})
		require.NoError(t, err)
		return d.Verdicts[0].Reason
	}
	assert.Equal(t,
		ReasonOwn, archive(
			`<message from="Anna@Example.com/phone" to="romeo@example.net"><body>1</body></message>`))
	assert.Equal(t, ReasonNoSession,
		archive(
			`<message from="Romeo@example.net/x" to="anna@example.com"><body>2</body></message>`))
	require.NoError(t, e.Close(ctx))
	close(published)
	assert.Equal(t, anna, <-published)
	assert.Equal(t, []string{anna + " romeo@example.net"}, chats.accounts)
	rs, err := store.List(ctx, anna)
	require.NoError(t, err)
	assert.Len(t, rs, 1)
}

// TestAnswerWithMisuse uses the library wrongly with Config.Strict. The client
// must get a positive reply, and the host the error.
func TestAnswerWithMisuse(t *testing.T) {
	e, err := New(Config{
		Host: "example.com", Store: NewMemoryStore(), Strict: true,
		Publisher: accept,
	})
	require.NoError(t, err)
	defer e.Close(t.Context())
	q, err := ParseRequest(SessionID{
		Account: juliet, ID: "never opened",
	}, []byte(
		`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
	require.NoError(t, err)
	a := q.Answer(t.Context(), e)
	assert.ErrorIs(t, a.Err, ErrMisuse)
	assert.Nil(t, a.Refusal)
	assert.Equal(t, `<iq type="result" id="1"/>`, string(a.AppendXML(nil)))
}

// hostile contains invalid or unusual XML, and whether it is a stanza.
var hostile = []struct {
	name, xml string
	ok        bool
}{
	{"empty", ``, false},
	{"space", " \n", false},
	{"text", `hello`, false},
	{"unclosed", `<message><body>hi</body>`, false},
	{"unclosed tag", `<message`, false},
	{"unclosed attribute", `<message to="juliet`, false},
	{"unclosed end", `<message></message`, false},
	{"wrong end", `<message><body>hi</message></body>`, false},
	{"wrong prefix at the end", `<a:message xmlns:a="x" xmlns:b="x"></b:message>`, false},
	{"end only", `</message>`, false},
	{"two", `<message/><message/>`, false},
	{"text after", `<message/>hi`, false},
	{"space around", "\n <message/> \n", true},
	{"deep", strings.Repeat(`<message>`, 10000) + strings.Repeat(`</message>`, 10000), false},
	{"deep and unclosed", strings.Repeat(`<a>`, 10000), false},
	{"a part of a stanza", `<body xmlns="jabber:client">Hi</body>`, false},
	{"a part without a namespace", `<show>away</show>`, false},
	{"error in another namespace", `<error xmlns="some:thing"/>`, true},
	{"maximum depth", strings.Repeat(`<a>`, MaxStanzaDepth) + strings.Repeat(`</a>`, MaxStanzaDepth), true},
	{"too deep", strings.Repeat(`<a>`, MaxStanzaDepth+1) + strings.Repeat(`</a>`, MaxStanzaDepth+1), false},
	{"many children", `<message>` + strings.Repeat(`<a/>`, 10000) + `</message>`, true},
	{"document type", `<!DOCTYPE message [<!ENTITY a "aaaaaaaaaa">]><message><body>&a;</body></message>`, false},
	{"document type inside", `<message><!DOCTYPE message></message>`, false},
	{"entity", `<message><body>&lol;</body></message>`, false},
	{"entity of HTML", `<message><body>&nbsp;</body></message>`, false},
	{"entity in an attribute", `<message to="&lol;"/>`, false},
	{"entity unclosed", `<message><body>&amp</body></message>`, false},
	{"long entity", `<message><body>&` + strings.Repeat("a", 10000) + `;</body></message>`, false},
	{"known entities", `<message><body>&lt;&gt;&amp;&quot;&apos;&#9;&#x1F600;</body></message>`, true},
	{"reference to a zero byte", `<message><body>&#0;</body></message>`, false},
	{"reference to a control character", `<message><body>&#x1;</body></message>`, false},
	{"reference to half a character", `<message><body>&#xD800;</body></message>`, false},
	{"reference beyond Unicode", `<message><body>&#x110000;</body></message>`, false},
	{"huge reference", `<message><body>&#99999999999999999999;</body></message>`, false},
	{"negative reference", `<message><body>&#-1;</body></message>`, false},
	{"comment", `<message><!-- hi --></message>`, false},
	{"comment before", `<!-- hi --><message/>`, false},
	{"processing instruction", `<message><?php exit ?></message>`, false},
	{"declaration", `<?xml version="1.0"?><message/>`, false},
	{"attribute twice", `<message to="juliet@example.com" to="romeo@example.net"/>`, false},
	{"attribute without quotes", `<message to=juliet/>`, false},
	{"attribute without value", `<message to/>`, false},
	{"attributes without space", `<message from="a.example"to="b.example"/>`, false},
	{"less-than sign in an attribute", `<message to="<"/>`, false},
	{"many attributes", `<message ` + numbered(`a%d="" `, 1000) + `/>`, false},
	{"prefix not declared", `<x:message/>`, false},
	{"prefix of an attribute not declared", `<message x:to="juliet@example.com"/>`, false},
	{"prefix without namespace", `<message xmlns:x=""/>`, false},
	{"prefix of another element", `<message><a xmlns:x="y"/><x:b/></message>`, false},
	{"prefix xmlns", `<xmlns:message xmlns:xmlns="jabber:client"/>`, false},
	{"prefix xml", `<xml:message xmlns:xml="jabber:client"/>`, false},
	{"language", `<message xml:lang="de"/>`, true},
	{"name with two colons", `<a:b:c xmlns:a="x"/>`, false},
	{"name with a digit first", `<1message/>`, false},
	{"namespaces", `<message><body>hi</body>` + numbered(`<a%d xmlns:b="c%[1]d"/>`, 40) + `</message>`, true},
	{"40 namespaces at once", `<message ` + numbered(`xmlns:a%d="b" `, 40) + `/>`, false},
	{"40 namespaces in one another", numbered(`<a xmlns:a%d="b">`, 40) + strings.Repeat(`</a>`, 40), false},
	{"not UTF-8", "<message><body>\xff\xfe</body></message>", false},
	{"half a character", "<message><body>\xe2\x82</body></message>", false},
	{"character in too many bytes", "<message><body>\xc0\xaf</body></message>", false},
	{"half of a surrogate pair", "<message><body>\xed\xa0\x80</body></message>", false},
	{"not a character", "<message><body>\uffff</body></message>", false},
	{"zero byte", "<message><body>\x00</body></message>", false},
	{"control character", "<message><body>\x08</body></message>", false},
	{"byte order mark", "\ufeff<message/>", false},
	{"end of CDATA", `<message><body>]]></body></message>`, false},
	{"CDATA unclosed", `<message><body><![CDATA[hi</body></message>`, false},
	{"CDATA outside", `<![CDATA[hi]]>`, false},
	{"invalid JID", `<message to="@example.com"/>`, false},
	{"long JID", `<message to="` + strings.Repeat("a", 5000) + `@example.com"/>`, false},
	{"slash in a tag", `<message / >`, false},
	{"slash at the end", `<message /`, false},
	{"end with an attribute", `<message></message a="b">`, false},
	{"end with a space", `<message></message >`, true},
	{"spaces in a tag", "<message to\n=\t'a.example'\r\n></message>", true},
	{"letters", `<z><A/><Z/><_/></z>`, true},
	{"last character and a space", `<message><body>&#x10FFFF;&#32;</body></message>`, true},
}

func TestParseHostileStanzas(t *testing.T) {
	for _, h := range hostile {
		st, err := ParseStanza("x", []byte(h.xml))
		if h.ok {
			assert.NoError(t, err, h.name)
			continue
		}
		assert.ErrorIs(t, err, ErrStanza, h.name)
		assert.Zero(t, st, h.name)
		if err != nil {
			assert.Less(t, len(err.Error()), 400, h.name)
			assert.True(t, utf8.ValidString(err.Error()), h.name)
		}
	}
}

// TestReadHostileStanzas reads stanzas from other parsers, which may accept
// more than ParseStanza. The result must be an error or a Stanza, with limited
// memory.
func TestReadHostileStanzas(t *testing.T) {
	for _, h := range hostile {
		st, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(h.xml)))
		if err != nil {
			assert.ErrorIs(t, err, ErrStanza, h.name)
			assert.False(t, h.ok, "%s: %v", h.name, err)
			continue
		}
		if want, err := ParseStanza("x", []byte(h.xml)); err == nil {
			assert.Equal(t, want, st, h.name)
		}
	}
}

// TestUnusualStanzas tests unusual content in elements on which the rules
// depend.
func TestUnusualStanzas(t *testing.T) {
	carbon := func(inner string) string {
		return `<message xmlns="jabber:client" from="juliet@example.com" to="juliet@example.com/a"><received xmlns="urn:xmpp:carbons:2">` +
			`<forwarded xmlns="urn:xmpp:forward:0">` + inner + `</forwarded></received></message>`
	}
	for _, c := range []struct {
		name, xml string
		want      Stanza
	}{
		{"prefixed propose", `<message xmlns:j="urn:xmpp:jingle-message:0"><j:propose/></message>`, Stanza{Class: ClassUrgent, Content: ContentCall, Details: &Details{Call: &Call{}}}},
		{"prefixed encrypted", `<message xmlns:o="urn:xmpp:omemo:2"><o:encrypted><o:payload/></o:encrypted><store xmlns="urn:xmpp:hints"/></message>`, Stanza{Class: ClassImportant, Content: ContentEncrypted, Automatic: true}},
		{"prefixed message", `<c:message xmlns:c="jabber:client" to="a.example"><c:body>hi</c:body></c:message>`, Stanza{Class: ClassImportant, To: "a.example", Body: "hi"}},
		{"body of the default namespace in a prefixed message", `<c:message xmlns:c="jabber:client"><body>hi</body></c:message>`, Stanza{}},
		{"prefix for something else inside", `<message xmlns:j="urn:xmpp:jingle-message:0"><x xmlns:j="other"><j:propose/></x></message>`, Stanza{}},
		{"default namespace reset", `<message xmlns="jabber:client"><x xmlns=""/><body>hi</body></message>`, Stanza{Class: ClassImportant, Body: "hi"}},
		{"body without the namespace", `<message xmlns="jabber:client"><body xmlns="">hi</body></message>`, Stanza{}},
		{"message in another namespace", `<message xmlns="a:b"><body>hi</body></message>`, Stanza{Kind: KindNonza}},
		{"presence", `<presence from="a.example"><body>hi</body></presence>`, Stanza{Kind: KindPresence, From: "a.example"}},
		{"iq", `<iq to="a.example"><body>hi</body></iq>`, Stanza{Kind: KindIQ, To: "a.example"}},
		{"component", `<message xmlns="jabber:component:accept"><body>hi</body></message>`, Stanza{Class: ClassImportant, Body: "hi"}},
		{"attributes with a prefix", `<message xmlns:a="b" a:to="a.example" a:type="headline"><body>hi</body></message>`, Stanza{Class: ClassImportant, Body: "hi"}},
		{"attributes of a child", `<message><body type="headline" to="a.example">hi</body></message>`, Stanza{Class: ClassImportant, Body: "hi"}},
		{"CDATA", `<message><body><![CDATA[<b>]]>&amp;<![CDATA[]]]]>x</body></message>`, Stanza{Class: ClassImportant, Body: "<b>&]]x"}},
		{"empty CDATA", `<message><body><![CDATA[]]></body></message>`, Stanza{}},
		{"lines", "<message><body>a\r\nb\rc&#13;</body></message>", Stanza{Class: ClassImportant, Body: "a\nb\nc\r"}},
		{"spaces", "<message><body> </body></message>", Stanza{Class: ClassImportant, Body: " "}},
		{"references in attributes", `<message to="a&#46;example" from='b&#x2e;example'/>`, Stanza{To: "a.example", From: "b.example", NoContent: true}},
		{"markup in the body", `<message><body>a<b>c</b>d</body></message>`, Stanza{Class: ClassImportant, Body: "ad"}},
		{"markup only", `<message><body><b>c</b></body></message>`, Stanza{}},
		{"address not normalized", `<message to="Juliet@EXAMPLE.com/Balcony"/>`, Stanza{To: "juliet@example.com/Balcony", NoContent: true}},
		{"carbon", carbon(`<message xmlns="jabber:client" to="a.example"><body>hi</body></message>`), Stanza{Class: ClassImportant, To: "a.example", Body: "hi"}},
		{"carbon in a carbon", carbon(carbon(`<message xmlns="jabber:client"><body>hi</body></message>`)), Stanza{From: "juliet@example.com", To: "juliet@example.com/a", NoContent: true}},
		{"carbon of a message in the wrong namespace", carbon(`<message><body>hi</body></message>`), Stanza{From: "juliet@example.com", To: "juliet@example.com/a", NoContent: true}},
		{"empty carbon", carbon(``), Stanza{From: "juliet@example.com", To: "juliet@example.com/a", NoContent: true}},
		{"carbon of a presence", carbon(`<presence xmlns="jabber:client"><body>hi</body></presence>`), Stanza{From: "juliet@example.com", To: "juliet@example.com/a", NoContent: true}},
		{"carbon in a presence",
			strings.NewReplacer(`<message xmlns="jabber:client" from`,
				`<presence xmlns="jabber:client" from`, `</received></message>`,
				`</received></presence>`).
				Replace(carbon(`<message xmlns="jabber:client"><body>hi</body></message>`)),
			Stanza{Kind: KindPresence, From: "juliet@example.com", To: "juliet@example.com/a"}},
		{"forged carbon", strings.Replace(carbon(`<message xmlns="jabber:client" from="nurse@example.com" to="a.example"><body>hi</body></message>`),
			`from="juliet@example.com"`, `from="tybalt@example.net/x"`, 1),
			Stanza{From: "tybalt@example.net/x", To: "juliet@example.com/a", NoContent: true}},
		{"forwarded without a carbon", `<message xmlns="jabber:client"><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client"><body>hi</body></message></forwarded></message>`, Stanza{}},
		{"many carbons", strings.Replace(carbon(`<message xmlns="jabber:client"/>`), `<received`, `<sent xmlns="urn:xmpp:carbons:2"/><received`, 1), Stanza{}},
		{"payload in another element", `<message><encrypted xmlns="urn:xmpp:omemo:2"><x><payload/></x></encrypted></message>`, Stanza{Content: ContentKeyTransport}},
	} {
		c.want.ID = "x"
		if c.want.Content == ContentNone && c.want.Body != "" {
			c.want.Content = ContentText
		}
		st, err := ParseStanza("x", []byte(c.xml))
		assert.NoError(t, err, c.name)
		assert.Equal(t, c.want, st, c.name)
		st, err = ReadStanza("x", xml.NewDecoder(strings.NewReader(c.xml)))
		assert.NoError(t, err, c.name)
		assert.Equal(t, c.want, st, c.name)
	}
}

// TestStanzasAreBounded checks that the memory for any stanza is limited.
func TestStanzasAreBounded(t *testing.T) {
	body := func(text string) string { return `<message><body>` + text + `</body></message>` }
	for _, text := range []string{
		strings.Repeat("a", 10000), strings.Repeat("é", 5000), "a" + strings.Repeat("é", 5000),
		strings.Repeat("€", 3000), strings.Repeat("😀", 3000),
		strings.Repeat("é<![CDATA[€]]>&amp;", 1000), strings.Repeat("a", 2047) + "<b/>" + "éa",
		strings.Repeat("a", 2048),
		strings.Repeat("a", 2047) + "é<b/>b",
	} {
		st, err := ParseStanza("", []byte(body(text)))
		require.NoError(t, err)
		assert.LessOrEqual(t, len(st.Body), 2048)
		assert.Greater(t, len(st.Body), 2040)
		assert.True(t, utf8.ValidString(st.Body))
		assert.False(t, strings.HasSuffix(st.Body, "b"), "text after the cut was kept")
		other, err := ReadStanza("", xml.NewDecoder(strings.NewReader(body(text))))
		require.NoError(t, err)
		assert.Equal(t, other, st)
	}

	fits := body(strings.Repeat("a", MaxStanzaBytes-len(body(""))))
	_, err := ParseStanza("", []byte(fits))
	assert.NoError(t, err)
	_, err = ParseStanza("", []byte(fits+" "))
	assert.ErrorIs(t, err, ErrStanza)

	// 10 MB of text, elements or a single attribute must cause an error, and
	// use no more memory than a stanza may.
	const size = 10 << 20
	for _, big := range []string{
		body(strings.Repeat("a", size)),
		`<message>` + strings.Repeat(`<a/>`, size/4) + `</message>`,
		`<message a="` + strings.Repeat("a", size) + `"/>`,
		`<message>` + strings.Repeat("a", size),
	} {
		data := []byte(big)
		used := allocated(func() { _, err = ParseStanza("", data) })
		assert.ErrorIs(t, err, ErrStanza)
		assert.Less(t, used, uint64(MaxStanzaBytes/10))
	}
	message := xml.StartElement{Name: xml.Name{Local: "message"}}
	long := strings.Repeat("a", 1000)
	for _, part := range [][]xml.Token{
		{xml.CharData(long)},
		{xml.StartElement{Name: xml.Name{Local: long}}, xml.EndElement{Name: xml.Name{Local: long}}},
		{xml.StartElement{Attr: []xml.Attr{{Name: xml.Name{Local: "a"}, Value: long}}}, xml.EndElement{}},
		{xml.StartElement{Name: xml.Name{Space: long}}, xml.EndElement{}},
	} {
		list := []xml.Token{message}
		for range MaxStanzaBytes/1000 + 1 {
			list = append(list, part...)
		}
		_, err = ReadStanza("", &tokens{list: append(list, message.End())})
		assert.ErrorIs(t, err, ErrStanza)
	}
	_, err = ReadStanza("",
		xml.NewDecoder(strings.NewReader(strings.Repeat(`<a>`, MaxStanzaDepth+1)+
			strings.Repeat(`</a>`, MaxStanzaDepth+1))))
	assert.ErrorIs(t, err, ErrStanza)
	deep := []byte(strings.Repeat(`<message>`, 10000))
	assert.Less(t, allocated(func() { _, err = ParseStanza("", deep) }), uint64(MaxStanzaBytes/2))
	assert.ErrorIs(t, err, ErrStanza)
}

// allocated returns the number of bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// tokens is a token reader like those of mellium.
type tokens struct {
	list []xml.Token
	// early is set to return the last token together with io.EOF, which an
	// xml.TokenReader may do.
	early bool
	// then is the error after the last token.
	then error
}

func (r *tokens) Token() (xml.Token, error) {
	if len(r.list) == 0 {
		return nil, r.then
	}
	t := r.list[0]
	r.list = r.list[1:]
	if r.early && len(r.list) == 0 {
		return t, io.EOF
	}
	return t, nil
}

func TestReadStanza(t *testing.T) {
	message := xml.StartElement{Name: xml.Name{Space: "jabber:client", Local: "message"},
		Attr: []xml.Attr{
			// Mellium does not remove this attribute.
			{Name: xml.Name{Local: "xmlns"}, Value: "jabber:client"},
			{Name: xml.Name{Local: "to"}, Value: "juliet@example.com"},
			{Name: xml.Name{Space: "http://www.w3.org/XML/1998/namespace", Local: "lang"}, Value: "de"},
		}}
	body := xml.StartElement{Name: xml.Name{Space: "jabber:client", Local: "body"}}
	all := []xml.Token{
		message, body, xml.CharData("h"), xml.CharData("i"), body.End(), message.End(),
	}
	want := Stanza{
		ID: "x", To: "juliet@example.com", Body: "hi", Class: ClassImportant, Content: ContentText,
	}

	for _, early := range []bool{false, true} {
		st, err := ReadStanza("x", &tokens{list: all, early: early, then: io.EOF})
		require.NoError(t, err)
		assert.Equal(t, want, st)
	}

	// ReadStanza stops at the end of the stanza.
	r := &tokens{list: append(all[:len(all):len(all)], message)}
	_, err := ReadStanza("x", r)
	require.NoError(t, err)
	assert.Equal(t, []xml.Token{message}, r.list)

	// White space before the stanza is ignored. Other data is an error.
	_, err = ReadStanza("x", &tokens{list: append([]xml.Token{xml.CharData(" \n")}, all...)})
	assert.NoError(t, err)
	for _, first := range []xml.Token{xml.CharData("hi"), message.End(), xml.Comment("hi")} {
		_, err = ReadStanza("x", &tokens{list: append([]xml.Token{first}, all...)})
		assert.ErrorIs(t, err, ErrStanza, "%T", first)
	}

	// The tokens end too early, with or without io.EOF in the last result, or
	// with another error.
	for n := range all {
		for _, early := range []bool{false, true} {
			_, err = ReadStanza("x", &tokens{list: all[:n], early: early, then: io.EOF})
			assert.ErrorIs(t, err, ErrStanza)
			assert.ErrorIs(t, err, io.ErrUnexpectedEOF)
			assert.NotErrorIs(t, err, io.EOF)
		}
		_, err = ReadStanza("x", &tokens{list: all[:n], then: iotest.ErrTimeout})
		assert.ErrorIs(t, err, ErrStanza)
		assert.ErrorIs(t, err, iotest.ErrTimeout)
	}

	// The reader may reuse the memory of a token for the next one.
	text := []byte("hi")
	list := []xml.Token{message, body, xml.CharData(text), body.End(), message.End()}
	st, err := ReadStanza("x", scribble{&tokens{list: list}, text})
	require.NoError(t, err)
	assert.Equal(t, want, st)

	// This reader never ends.
	_, err = ReadStanza("x", endless{message})
	assert.ErrorIs(t, err, ErrStanza)
	_, err = ReadStanza("x", &tokens{list: []xml.Token{message, body}, then: nil})
	assert.ErrorIs(t, err, io.ErrNoProgress)

	// A nil token means that nothing was read.
	_, err = ReadStanza("x", &tokens{list: append([]xml.Token{nil, nil, message, nil}, all[1:]...)})
	assert.NoError(t, err)
}

// scribble overwrites the text of the previous token.
type scribble struct {
	*tokens
	text []byte
}

func (s scribble) Token() (xml.Token, error) {
	if _, ok := s.list[0].(xml.CharData); !ok && len(s.list) < 3 {
		copy(s.text, "??")
	}
	return s.tokens.Token()
}

// endless returns start elements without end.
type endless struct{ xml.StartElement }

func (e endless) Token() (xml.Token, error) { return e.StartElement, nil }

// recorded returns the XML of the stanzas in the recordings.
func recorded(t testing.TB) (all []string) {
	file, err := os.ReadFile("../../../trace/testdata/prosody-0.12.3.jsonl")
	require.NoError(t, err)
	for line := range bytes.Lines(file) {
		var l struct {
			Stanza json.RawMessage
			Queue  json.RawMessage
		}
		require.NoError(t, json.Unmarshal(line, &l))
		type stanza struct{ XML string }
		var one stanza
		var many []stanza
		if json.Unmarshal(l.Stanza, &one) == nil {
			many = append(many, one)
		}
		var queue []stanza
		_ = json.Unmarshal(l.Queue, &queue) // some recordings contain an object for an empty list
		for _, st := range append(many, queue...) {
			if st.XML != "" {
				all = append(all, st.XML)
			}
		}
	}
	require.NotEmpty(t, all)
	return all
}

func TestRecordedStanzas(t *testing.T) {
	for _, text := range recorded(t) {
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err, text)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, text)
		assert.Equal(t, other, st, text)
	}
}

// FuzzParseStanza checks that encoding/xml accepts all XML that the scanner
// accepts, with the same result. Names with characters beyond ASCII are an
// exception, because the scanner accepts any such character.
func FuzzParseStanza(f *testing.F) {
	for _, text := range recorded(f) {
		f.Add(text)
	}
	for _, h := range hostile {
		if len(h.xml) < 1000 {
			f.Add(h.xml)
		}
	}
	for _, m := range meanings {
		f.Add(fmt.Sprintf(`<message from="verona@rooms.example.net/romeo" type=%q>%s</message>`,
			m.typ, m.inside))
	}
	f.Fuzz(func(t *testing.T, text string) {
		st, err := ParseStanza("x", []byte(text))
		other, otherErr := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		if err != nil {
			assert.ErrorIs(t, err, ErrStanza)
			return
		}
		if otherErr != nil && strings.IndexFunc(text, func(r rune) bool {
			return r >= utf8.RuneSelf
		}) >= 0 {
			return
		}
		require.NoError(t, otherErr)
		assert.Equal(t, other, st)
		assert.LessOrEqual(t, len(st.Body), 2048)
		assert.True(t, utf8.ValidString(st.Body))
	})
}

// TestArchiveID checks that only the stanza-id of the account's own archive is
// used.
func TestArchiveID(t *testing.T) {
	for _, c := range []struct{ name, xml, want string }{
		{"one", `<message><body>Hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a&amp;1"/></message>`, "a&1"},
		{"of a room and of the account", `<message><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.com" id="r1"/><stanza-id xmlns="urn:xmpp:sid:0" by="Juliet@example.com" id="a1"/></message>`, "a1"},
		{"of a room alone", `<message><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.com" id="r1"/></message>`, ""},
		{"of a forwarded message", `<message><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client"><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message></forwarded></message>`, ""},
		{"another namespace", `<message><stanza-id xmlns="urn:example" by="juliet@example.com" id="a1"/></message>`, ""},
		{"two that differ", `<message><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/><stanza-id xmlns="urn:xmpp:sid:0" by="Juliet@example.com" id="a2"/></message>`, ""},
		{"in an error", `<message type="error"><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`, ""},
		{"in a presence", `<presence><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></presence>`, ""},
		{"none", `<message/>`, ""},
		{"cut short", `<message><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/>`, ""},
	} {
		assert.Equal(t, c.want, ArchiveID("juliet@example.com", []byte(c.xml)), c.name)
	}
}

// sparse returns nil tokens n times before each token of r.
type sparse struct {
	xml.TokenReader
	n int
}

func (r *sparse) Token() (xml.Token, error) {
	if r.n > 0 {
		r.n--
		return nil, nil
	}
	return r.TokenReader.Token()
}

// TestReadStanzaLimits checks how many nil tokens and how much data a token
// reader may return.
func TestReadStanzaLimits(t *testing.T) {
	for n, want := range map[int]error{100: nil, 101: io.ErrNoProgress} {
		_, err := ReadStanza("1", &sparse{xml.NewDecoder(strings.NewReader(`<message/>`)), n})
		assert.True(t, errors.Is(err, want), "ReadStanza with %d nil tokens: %v", n, err)
	}
	for n, want := range map[int]error{0: nil, 1: ErrStanza} {
		text := `<message a="b"><body>` + strings.Repeat("x",
			MaxStanzaBytes-len("message"+"a"+"b"+"body")+n) + `</body></message>`
		_, err := ReadStanza("1", xml.NewDecoder(strings.NewReader(text)))
		assert.True(t, errors.Is(err, want), "ReadStanza with %d bytes too many: %v", n, err)
	}
}

// TestCallerGivesUpByReject checks which <reject/> counts as a <retract/>.
func TestCallerGivesUpByReject(t *testing.T) {
	const (
		caller   = "romeo@example.net"
		reject   = `<reject xmlns="urn:xmpp:jingle-message:0" id="c"/>`
		archived = `<stanza-id xmlns="urn:xmpp:sid:0" by="` + juliet + `" id="a1"/>`
	)
	wrap := func(from, to, payload string) string {
		return `<message xmlns="jabber:client" from="` + from + `" to="` + to + `">` +
			payload + `</message>`
	}
	copied := `<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
		wrap(juliet+"/a", caller, reject) + `</forwarded></sent>`
	for _, c := range []struct {
		name, from, to, payload string
		want                    CallAction
	}{
		{"he gives up", caller + "/a", juliet, reject, CallRetract},
		{"he declines her call", caller + "/a", juliet + "/a", reject, CallReject},
		{"she declines", juliet + "/a", caller, reject, CallReject},
		{"she tells her account", strings.ToUpper(juliet) + "/a", juliet, reject, CallReject},
		{"a copy of her stanza", juliet, juliet + "/b", copied, CallReject},
		{"XEP-0482", caller + "/a", juliet, `<reject xmlns="urn:xmpp:call-invites:0" id="c"/>`,
			CallReject},
	} {
		st, err := ParseStanzaFor(strings.ToUpper(juliet), []byte(wrap(c.from, c.to, c.payload)))
		require.NoError(t, err)
		assert.Equal(t, c.want, st.Details.Call.Action, c.name)

		st, err = ParseStanza("a1", []byte(wrap(c.from, c.to, c.payload+archived)))
		require.NoError(t, err)
		assert.Equal(t, c.want, st.Details.Call.Action, "%s, archived", c.name)
	}
}
