package message

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

const (
	address = "https://example.net/a.jpg"
	file    = `<x xmlns="jabber:x:oob"><url>` + address + `</url></x>`
)

func read(t *testing.T, content string) *Message {
	m := new(Message)
	_, err := m.Read(stanzaxml.Parse([]byte(`<message type="chat">` + content + `</message>`)))
	require.NoError(t, err)
	return m
}

// The rules compare texts, so two photos with one caption must still differ.
func TestAddressBesideCaptionIsHidden(t *testing.T) {
	shown, hidden := read(t, `<body>Look `+address+`</body>`+file+
		`<fallback xmlns="urn:xmpp:fallback:0" for="jabber:x:oob">`+
		`<body start="5" end="30"/></fallback>`).Text()
	assert.Equal(t, "Look", shown)
	assert.Equal(t, address, hidden)
}

func TestEncryptedMessageIsNoFile(t *testing.T) {
	const photo = `<body>` + address + `</body>` + file
	const omemo = `<encrypted xmlns="eu.siacs.conversations.axolotl">` +
		`<header sid="1"/><payload>AAAA</payload></encrypted>`
	assert.True(t, read(t, photo).StandsForFile(address))
	assert.False(t, read(t, photo+omemo).StandsForFile(address))
}
