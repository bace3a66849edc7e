package test

import (
	"context"
	"encoding/xml"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests functions that save work for a host's author.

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
		assert.Equal(t, want, push.ArchiveID(juliet, []byte(stanza)), stanza)
		if want != "" {
			assert.Equal(t, want, push.ArchiveID("Juliet@example.COM", []byte(stanza)), stanza)
		}
	}
	assert.Empty(t, push.ArchiveID("",
		[]byte(`<message><stanza-id xmlns="urn:xmpp:sid:0" id="a1"/></message>`)))
	for _, invalid := range []string{"", "@"} {
		stanza := `<message to="juliet@example.com">` + id + `</message>`
		assert.Empty(t, push.ArchiveID(invalid, []byte(stanza)), "account %q", invalid)
	}
}

// TestParseStanzaForSetsIDAndXML checks the fields that ParseStanzaFor sets
// only if it knows the account.
func TestParseStanzaForSetsIDAndXML(t *testing.T) {
	const stanza = `<message to="juliet@example.com"><body>hi</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`
	st, err := push.ParseStanzaFor(juliet, []byte(stanza))
	require.NoError(t, err)
	assert.Equal(t, "a1", st.ID)
	assert.True(t, st.Archived)
	assert.Equal(t, stanza, st.XML)

	st, err = push.ParseStanzaFor("", []byte(stanza))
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
		st, err := push.ParseStanza("", []byte(stanza))
		require.NoError(t, err, content)
		assert.Equal(t, push.ContentSent, st.Content, content)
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
	mentioning := func(m push.Mention) *push.Details {
		return &push.Details{Mentions: []push.Mention{m}}
	}
	longest := strings.Repeat("a", 256)
	call := &push.Call{ID: "c1", Invite: true, Media: []string{"audio"}}
	for _, c := range []struct {
		name, typ, content string
		want               *push.Details
	}{
		{"address of a file", "chat", source + link, &push.Details{Target: "m1", Source: true}},
		{"encrypted, with an address", "chat", source + encrypted, &push.Details{Target: "m1"}},
		{"text with a marker", "chat", `<body>hi</body>` + marker, &push.Details{Target: "m1"}},
		{"error that quotes a spoiler", "error", spoiler, nil},
		{"call with the ID of its message", "chat", invite, &push.Details{Call: call}},
		{"headline, which is no call", "headline", invite, nil},
		{"longest URI", "groupchat", reference(256),
			mentioning(push.Mention{Reference: true, URI: longest})},
		{"URI too long", "groupchat", reference(257), nil},
		{"longest occupant ID", "groupchat", mention("occupantid", 256),
			mentioning(push.Mention{OccupantID: longest})},
		{"occupant ID too long", "groupchat", mention("occupantid", 257), nil},
		{"longest group", "groupchat", mention("mentions", 256),
			mentioning(push.Mention{Group: longest})},
		{"group too long", "groupchat", mention("mentions", 257), nil},
	} {
		stanza := `<message from="romeo@example.net/orchard" id="c1" type="` + c.typ + `">` +
			c.content + `</message>`
		st, err := push.ParseStanza("", []byte(stanza))
		require.NoError(t, err, c.name)
		assert.Equal(t, c.want, st.Details, c.name)
	}
}

func TestParseDisplayed(t *testing.T) {
	session := push.SessionID{Account: juliet, ID: "s1"}
	publish := func(node, item string) string {
		return `<iq type="set" id="p1"><pubsub xmlns="http://jabber.org/protocol/pubsub"><publish node="` +
			node + `">` + item + `</publish><publish-options/></pubsub></iq>`
	}
	const upTo = `<displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a7"/></displayed>`
	for stanza, want := range map[string]push.Displayed{
		`<message to="romeo@example.net/orchard" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`:                                                     {Chat: "romeo@example.net", UpTo: "m1"},
		`<message to="Romeo@Example.NET"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/><no-store xmlns="urn:xmpp:hints"/></message>`:                                       {Chat: "romeo@example.net", UpTo: "m1"},
		`<message xmlns="jabber:client" to="ball@rooms.example.com" type="groupchat"><displayed xmlns="urn:xmpp:chat-markers:0" id="r1"/></message>`:                             {Chat: "ball@rooms.example.com", UpTo: "r1"},
		`<message to="ball@rooms.example.com/Tybalt" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/><x xmlns="http://jabber.org/protocol/muc#user"/></message>`: {Chat: "ball@rooms.example.com/Tybalt", UpTo: "m1"},
		`<message><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message>`:                                                                                                {Chat: juliet, UpTo: "m1"},
		`<message to="romeo@example.net" type="chat"><active xmlns="http://jabber.org/protocol/chatstates"/></message>`:                                                          {Chat: "romeo@example.net"},
		`<message to="romeo@example.net" type="chat"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`:                                                       {Chat: "romeo@example.net"},
		publish("urn:xmpp:mds:displayed:0", `<item id="romeo@example.net">`+upTo+`</item>`):                                                                                      {Chat: "romeo@example.net", UpTo: "a7"},
		publish("urn:xmpp:mds:displayed:0", `<item id="ball@rooms.example.com/Tybalt">`+upTo+`</item>`):                                                                          {Chat: "ball@rooms.example.com/Tybalt", UpTo: "a7"},
	} {
		want.Account, want.Session = juliet, "s1"
		got, err := push.ParseDisplayed(session, []byte(stanza))
		if assert.NoError(t, err, stanza) {
			assert.Equal(t, want, got, stanza)
		}
		got, err = push.ReadDisplayed(session, xml.NewDecoder(strings.NewReader(stanza)))
		if assert.NoError(t, err, stanza) {
			assert.Equal(t, want, got, stanza)
		}
	}
	for _, stanza := range []string{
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
		_, err := push.ParseDisplayed(session, []byte(stanza))
		assert.ErrorIs(t, err, push.ErrNotPush, stanza)
		_, err = push.ReadDisplayed(session, xml.NewDecoder(strings.NewReader(stanza)))
		assert.ErrorIs(t, err, push.ErrNotPush, stanza)
	}
	for _, broken := range []string{
		`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/>`,
		`<message to="romeo@example.net"><displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/></message><a/>`,
	} {
		_, err := push.ParseDisplayed(session, []byte(broken))
		assert.ErrorIs(t, err, push.ErrStanza, broken)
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
		ev, err := push.ParseDisplayed(push.SessionID{Account: juliet, ID: "s1"}, data)
		if err != nil {
			require.Equal(t, push.Displayed{}, ev)
			return
		}
		require.NoError(t, push.CheckEvent(ev))
		require.NotEmpty(t, ev.Chat)
	})
}

// TestAnswerWithUnnormalizedAccount answers requests on a server whose account
// names are not normalised.
func TestAnswerWithUnnormalizedAccount(t *testing.T) {
	e, err := push.New(push.Config{
		Host: "example.com",
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	require.NoError(t, err)
	defer e.Close(t.Context())
	anna := push.SessionID{Account: "Anna@Example.com", ID: "s1"}
	_, err = e.Handle(t.Context(), push.SessionOpen{Session: anna, JID: "Anna@Example.com/phone"})
	require.NoError(t, err)
	for _, addresses := range []string{
		``, `to="anna@example.com"`, `from="anna@example.com/phone" to="Anna@Example.com"`,
		`from="Anna@Example.com/phone" to="example.com"`,
	} {
		q, err := push.ParseRequest(anna,
			[]byte(`<iq type="set" id="1" `+addresses+
				`><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
		require.NoError(t, err)
		a := q.Answer(t.Context(), e)
		assert.Nil(t, a.Refusal, addresses)
		assert.NoError(t, a.Err, addresses)
	}
	q, err := push.ParseRequest(anna, []byte(`<iq type="set" id="1" to="romeo@example.com"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
	require.NoError(t, err)
	assert.Equal(t, "forbidden", string(q.Refusal.Condition))
}

// chatsOf implements Chats, and records the accounts for which it is called.
type chatsOf struct{ accounts []string }

func (c *chatsOf) Chat(_ context.Context, account, chat string) (push.ChatInfo, error) {
	c.accounts = append(c.accounts, account+" "+chat)
	return push.ChatInfo{}, nil
}

// TestStoreKeepsAccountSpelling reads registrations that were stored under the
// host's spelling of an account. The Store and the hooks must continue to get
// that spelling.
func TestStoreKeepsAccountSpelling(t *testing.T) {
	const anna = "Anna@Example.com"
	ctx, chats, store := t.Context(), &chatsOf{}, push.NewMemoryStore()
	_, err := store.Enable(ctx,
		push.Registration{Account: anna, Key: push.Key{Service: "push.example.net", Node: "n"}}, 0)
	require.NoError(t, err)
	published := make(chan string, 9)
	e, err := push.New(push.Config{Host: "example.com", Store: store, Chats: chats,
		Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
			published <- n.Account
			return nil
		})})
	require.NoError(t, err)
	archive := func(stanza string) push.Reason {
		st, err := push.ParseStanza(stanza[len(stanza)-20:], []byte(stanza))
		require.NoError(t, err)
		d, err := e.Handle(ctx, push.ArchiveAdded{Account: anna, Stanza: st})
		require.NoError(t, err)
		return d.Verdicts[0].Reason
	}
	assert.Equal(t,
		push.ReasonOwn, archive(
			`<message from="Anna@Example.com/phone" to="romeo@example.net"><body>1</body></message>`))
	assert.Equal(t, push.ReasonNoSession,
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
	e, err := push.New(push.Config{
		Host: "example.com", Strict: true,
		Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
			return nil
		}),
	})
	require.NoError(t, err)
	defer e.Close(t.Context())
	q, err := push.ParseRequest(push.SessionID{
		Account: juliet, ID: "never opened",
	}, []byte(
		`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`))
	require.NoError(t, err)
	a := q.Answer(t.Context(), e)
	assert.ErrorIs(t, a.Err, push.ErrMisuse)
	assert.Nil(t, a.Refusal)
	assert.Equal(t, `<iq type="result" id="1"/>`, string(a.AppendXML(nil)))
}
