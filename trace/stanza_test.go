package trace

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// FuzzStanzaRoundTrip checks that a stanza is equal after it was recorded and
// read again.
func FuzzStanzaRoundTrip(f *testing.F) {
	for _, inside := range []string{
		``, `<body>hi &amp; ho&#10;</body>`,
		`<x xmlns="jabber:x:encrypted"/><body>I am encrypted</body>`,
		`<encrypted xmlns="urn:xmpp:omemo:2"/>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description media="audio"/><description media="video"/></propose>`,
		`<reject xmlns="urn:xmpp:jingle-message:0" id="c1"/>`,
		`<x xmlns="jabber:x:conference" jid="verona@rooms.example.net"/>`,
		`<x xmlns="http://jabber.org/protocol/muc#user"><invite/></x>`, `<x xmlns="http://jabber.org/protocol/muc#user"><invite from="romeo@example.net/orchard"/></x>`,
		`<body>psst</body><x xmlns="http://jabber.org/protocol/muc#user"/>`,
		`<invite xmlns="urn:xmpp:call-invites:0" video="true"/><origin-id xmlns="urn:xmpp:sid:0" id="c1"/>`,
		`<invite xmlns="urn:xmpp:call-invites:0" audio="false"/>`,
		`<invite xmlns="urn:xmpp:call-invites:0" id="c1" video="true"><jingle sid="s1"/></invite>`,
		`<invite xmlns="urn:xmpp:call-invites:0"><jingle sid="s1"/></invite>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description xmlns="urn:xmpp:jingle:apps:file-transfer:5"/></propose>`,
		`<x xmlns="http://jabber.org/protocol/muc#user"><item affiliation="member"/><status code="101"/></x>`,
		`<x xmlns="urn:xmpp:muclight:0#affiliations"><user affiliation="member">juliet@example.com</user></x>`,
		`<x xmlns="http://jabber.org/protocol/muc#user"><invite from="romeo@example.net/orchard"/></x><x xmlns="jabber:x:conference" jid="verona@rooms.example.net"/>`,
		`<event xmlns="http://jabber.org/protocol/pubsub#event"><items node="urn:xmpp:mucsub:nodes:messages"><item><message xmlns="jabber:client" from="verona@rooms.example.net/romeo" type="groupchat" id="g1"><body>hi</body></message></item></items></event>`,
		`<mentions xmlns="urn:xmpp:mmn:0"><forwarded xmlns="urn:xmpp:forward:0"><message from="verona@rooms.example.net/romeo" type="groupchat" id="g1"><body>hi</body></message></forwarded></mentions>`,
		`<invite xmlns="urn:xmpp:call-invites:0"/>`,
		`<left xmlns="urn:xmpp:call-invites:0" id="c1"/>`,
		`<retract xmlns="urn:xmpp:call-invites:0" id="c1"/>`,
		`<accept xmlns="urn:xmpp:call-invites:0" id="c1"/>`, `<body>I am encrypted</body><encryption xmlns="urn:xmpp:eme:0" namespace="urn:example:other"/>`,
		`<file-sharing xmlns="urn:xmpp:sfs:0"/><body>https://a</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:sfs:0"/>`,
		`<replace xmlns="urn:xmpp:message-correct:0" id="m0"/><body>hi</body>`, `<retract xmlns="urn:xmpp:message-retract:1" id="m0"><moderated xmlns="urn:xmpp:message-moderate:1"/></retract>`,
		`<retract xmlns="urn:xmpp:message-retract:1" id="m0"/>`, `<reactions xmlns="urn:xmpp:reactions:0" id="m0"><reaction>x</reaction></reactions><body>x</body>`,
		`<event xmlns="http://jabber.org/protocol/pubsub#event"/>`,
		`<body>a</body><spoiler xmlns="urn:xmpp:spoiler:0">b</spoiler>`,
		`<body>a</body><spoiler xmlns="urn:xmpp:spoiler:0"/>`,
		`<body>a</body><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="x"/>`,
		`<body>https://a</body><attach-to xmlns="urn:xmpp:message-attaching:1" id="m0"/><sources xmlns="urn:xmpp:sfs:0"/>`,
		`<x xmlns="urn:xmpp:muclight:0#affiliations"><user affiliation="none">juliet@example.com</user></x>`,
		`<body>a</body><mention xmlns="urn:xmpp:mentions:0" mentions="urn:xmpp:mentions:0#server" uri="xmpp:a.example"/>`,
		`<body>a</body><markup xmlns="urn:xmpp:markup:0"><span><mention xmlns="urn:xmpp:mentions:0" type="urn:xmpp:mentions:0#hats" target="urn:hat" active="1"/></span></markup>`,
		`<reactions xmlns="urn:xmpp:reactions:0" id="m0"/>`,
		`<attention xmlns="urn:xmpp:attention:0"/>`,
		`<attention xmlns="urn:xmpp:attention:0"/><body>hi</body>`,
		`<attention xmlns="urn:xmpp:attention:0"/><body>hi</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:attention:0"/>`,
		`<attention xmlns="urn:xmpp:attention:0"/><x xmlns="jabber:x:encrypted"/>`, `<attention xmlns="urn:xmpp:attention:0"/><delay xmlns="urn:xmpp:delay" from="a.example"/>`,
		`<composing xmlns="http://jabber.org/protocol/chatstates"/>`,
		`<confirm xmlns="http://jabber.org/protocol/http-auth" id="1"/>`,
		`<confirm xmlns="http://jabber.org/protocol/http-auth" id="1"/><body>x</body>`,
		`<subject>a</subject><body>b</body>`, `<subject>a</subject>`,
		`<subject>a</subject><body>b</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"/>`,
		`<attention xmlns="urn:xmpp:attention:0"/><encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted><store xmlns="urn:xmpp:hints"/>`,
		`<x xmlns="jabber:x:oob"><url>https://a</url></x>`,
		`<received xmlns="urn:xmpp:receipts" id="m0"/>`,
		`<displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/>`,
		`<displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/><body>hi</body>`,
		`<body>x</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"/>`,
		`<body>a</body><no-store xmlns="urn:xmpp:hints"/>`,
		`<body>a</body><delay xmlns="urn:xmpp:delay" from="verona@rooms.example.net"/>`,
		`<result xmlns="urn:xmpp:mam:2"/>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/>` +
			`<delay xmlns="urn:xmpp:delay" stamp="2026-05-01T14:00:00.5Z"/>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/>` +
			`<delay xmlns="urn:xmpp:delay" stamp="2026-05-01T14:00:00+24:00"/>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/>` +
			`<delay xmlns="urn:xmpp:delay" stamp="9999-12-31T23:59:59-01:00"/>`,
		`<body>a</body><origin-id xmlns="urn:xmpp:sid:0" id="o1"/>`,
		`<body>a</body><no-copy xmlns="urn:xmpp:hints"/>`,
		`<body>a</body><mix xmlns="urn:xmpp:mix:core:1"><jid>romeo@example.net</jid></mix>`,
		`<body>a</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="r1"/><occupant-id xmlns="urn:xmpp:occupant-id:0" id="o&quot;1"/>`,
		`<body>a</body><reply xmlns="urn:xmpp:reply:0" to="a@b/c" id="m0"/><reference xmlns="urn:xmpp:reference:0" type="mention" uri="xmpp:a@b"/>` +
			`<mention xmlns="urn:xmpp:mentions:0" jid="a@b" mentions="urn:xmpp:mentions:0#channel"><active/><noping/></mention>`,
	} {
		for _, typ := range []string{"", "chat", "groupchat", "headline", "error"} {
			f.Add(`<message from="verona@rooms.example.net/romeo" to="juliet@example.com" id="m1" type="` +
				typ + `">` + inside + `</message>`)
		}
	}
	f.Add(`<message from="verona@rooms.example.net" to="juliet@example.com" type="groupchat">` +
		`<result xmlns="urn:xmpp:mam:2"/></message>`)
	f.Add(`<presence type="subscribe" from="a.example" to="b.example"/>`)
	f.Add(`<presence from="a.example" to="b.example"/>`)
	f.Add(`<iq from="a.example" to="b.example"/>`)
	f.Add(`<iq from="a.example" to="b.example" type="get"><ping xmlns="urn:xmpp:ping"/></iq>`)
	f.Add(`<presence type="unavailable" from="a.example/n"><x xmlns="http://jabber.org/protocol/muc#user"><destroy/></x></presence>`)
	f.Add(`<r xmlns="urn:xmpp:sm:3"/>`)
	f.Add(`<iq from="a.example" to="b.example" type="get"><confirm xmlns="http://jabber.org/protocol/http-auth" id="1"/></iq>`)
	f.Add(`<iq from="a.example" to="b.example" type="set"><push xmlns="http://gultsch.de/xmpp/drafts/unified-push"/></iq>`)
	for _, inside := range []string{
		`<active xmlns="http://jabber.org/protocol/chatstates"/>`,
		`<encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted>`,
		`<reactions xmlns="urn:xmpp:reactions:0" id="m0"/>`,
	} {
		f.Add(`<message xmlns="jabber:client" from="a@b.example" to="a@b.example/1"><sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" from="a@b.example/2" to="c@d.example" id="m1" type="chat">` +
			inside + `</message></forwarded></sent></message>`)
	}
	for _, action := range []string{"session-initiate", "session-terminate"} {
		for _, app := range []string{"rtp:1", "file-transfer:5"} {
			f.Add(`<iq from="a.example" to="b.example" type="set" id="i1"><jingle xmlns="urn:xmpp:jingle:1" action="` +
				action + `" sid="s1"><content><description xmlns="urn:xmpp:jingle:apps:` + app +
				`" media="audio"/></content></jingle></iq>`)
		}
	}
	f.Add(`<message xmlns="jabber:client" from="a@b.example" to="a@b.example/1"><sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" from="a@b.example/2" to="c@d.example" id="m1" type="chat"><displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/></message></forwarded></sent></message>`)
	f.Add(`<message xmlns="jabber:client" from="a@b.example" to="a@b.example/1"><sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" from="a@b.example/2" to="c@d.example" id="m1" type="chat"><proceed xmlns="urn:xmpp:jingle-message:0" id="c1"/></message></forwarded></sent></message>`)
	f.Fuzz(func(t *testing.T, text string) {
		st, err := push.ParseStanza("x", []byte(text))
		if err != nil {
			return
		}
		data, err := json.Marshal(NewWriter(true).stanza(&st))
		require.NoError(t, err)
		back, err := NewReader(nil).stanza("", data)
		require.NoError(t, err, "%s", data)
		if st.Details != nil && st.Details.Call != nil {
			st.Details.Call.Sent = st.Details.Call.Sent.UTC()
		}
		assert.Equal(t, st, back, "%s", data)
	})
}

// A Reader forgets the oldest stanza of a long trace. Another account has used
// its ID since.
func TestForgottenStanzaLeavesNewerOne(t *testing.T) {
	var seen seenStanzas
	seen.add(seenID{"a@b", "m1"}, push.Stanza{MessageID: "first"})
	seen.add(seenID{"c@d", "m1"}, push.Stanza{MessageID: "second"})
	seen.remove(seenID{"a@b", "m1"})
	st, _ := seen.find("e@f", "m1")
	assert.Equal(t, "second", st.MessageID)
}
