package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestStanzaOpen checks whether a chat state shows that its sender has the chat
// open (XEP-0085 §2). This includes carbon copies of the user's own messages,
// even of encrypted ones.
func TestStanzaOpen(t *testing.T) {
	const states = `xmlns="http://jabber.org/protocol/chatstates"/>`
	for inside, want := range map[string]bool{
		`<active ` + states: true, `<composing ` + states: true, `<paused ` + states: false,
		`<inactive ` + states: false, `<gone ` + states: false,
		`<body>hi</body><gone ` + states:                false,
		`<active xmlns="urn:example:other"/>`:           false,
		`<received xmlns="urn:xmpp:receipts" id="m1"/>`: false,
	} {
		message := `<message xmlns="jabber:client" from="juliet@example.com/laptop" to="romeo@example.net" type="chat">` +
			inside + `</message>`
		st, err := ParseStanza("", []byte(message))
		require.NoError(t, err)
		assert.Equal(t, want, st.Open, inside)
		st, err = ParseStanza("", []byte(copied(message)))
		require.NoError(t, err)
		assert.Equal(t, want, st.Open, "copy of %s", inside)
		assert.Equal(t, ContentSent, st.Content)
	}
	st, err := ParseStanza(
		"", []byte(copied(`<message xmlns="jabber:client" from="juliet@example.com/laptop" to="romeo@example.net" type="chat"><encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted><store xmlns="urn:xmpp:hints"/></message>`)))
	require.NoError(t, err)
	assert.True(t, st.Open, "want Open for a copy of an encrypted message")
}

func copied(message string) string {
	return `<message xmlns="jabber:client" from="juliet@example.com" to="juliet@example.com/phone"><sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
		message + `</forwarded></sent></message>`
}

// TestIQContent parses IQs that request an action of the user.
func TestIQContent(t *testing.T) {
	const confirm, relayed = `<confirm xmlns="http://jabber.org/protocol/http-auth" id="k1" method="GET" url="https://a.example/"/>`, `<push xmlns="http://gultsch.de/xmpp/drafts/unified-push">dA==</push>`
	for _, c := range []struct {
		typ, inside string
		want        Content
	}{
		{"get", confirm, ContentConfirmation}, {"result", confirm, ContentRoutine},
		{"error", confirm, ContentRoutine},
		{"set", relayed, ContentRelayed}, {"result", relayed, ContentRoutine},
		{"get", `<query xmlns="jabber:iq:version"/>`, ContentNone},
	} {
		st, err := ParseStanza("i1",
			[]byte(`<iq from="a.example" to="juliet@example.com/phone" id="1" type="`+c.typ+`">`+
				c.inside+`</iq>`))
		require.NoError(t, err)
		assert.Equal(t, c.want, st.Content, "%s %s", c.typ, c.inside)
		assert.Equal(t, c.want.Class(), st.Class)
	}
}
