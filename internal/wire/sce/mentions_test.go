package sce

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const mentionOfOccupant = `<mention xmlns="urn:xmpp:mentions:0" occupantid="o1"/>`

func TestShortenedStanzaKeepsMentions(t *testing.T) {
	const (
		markup = `<markup xmlns="urn:xmpp:markup:0">`
		bold   = `<span start="0" end="4"><strong/></span>`
		inSpan = `<mention xmlns="urn:xmpp:mentions:0" type="urn:xmpp:mentions:0#channel"/>` +
			`</span></markup>`
		reference = `<reference xmlns="urn:xmpp:reference:0" type="mention" uri="xmpp:a@b"`
		everybody = `<mention-all xmlns="urn:fluux:mentions:0"/>`
	)
	body := `<body>` + strings.Repeat("word ", 1000) + `</body>`
	for _, c := range []struct{ children, want string }{
		{mentionOfOccupant, mentionOfOccupant},
		{everybody, everybody},
		{reference + ` begin="4000" end="4004"/>`, reference + `/>`},
		{
			markup + bold + `<span start="4000" end="4004">` + inSpan,
			markup + `<span start="0" end="0">` + inSpan,
		},
		{markup + bold + `</markup>`, ``},
		{strings.Repeat(mentionOfOccupant, 30), ``},
	} {
		b, err := parsed(t, `<message>`+body+c.children+`</message>`).Envelope(2847)
		require.NoError(t, err)
		assert.Contains(t, string(b), `…</body>`+c.want+`</message>`, c.children)
	}
}

func TestMentionGivesWayToEncryptedPayload(t *testing.T) {
	payload := `<x xmlns="jabber:x:encrypted">` + strings.Repeat("p", 1000) + `</x>`
	s := parsed(t, `<message>`+payload+mentionOfOccupant+`</message>`)
	b, err := s.Envelope(len(s.append(nil)) + envelopeBytes - 1)
	require.NoError(t, err)
	assert.Contains(t, string(b), payload)
}
