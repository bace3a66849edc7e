package docs

import (
	"crypto/rand"
	"fmt"
)

// This file contains the addresses and stanzas that the tests share.

const (
	juliet = "juliet@example.com"
	romeo  = "romeo@example.net/orchard"

	text    = `<body>Hi</body>`
	message = `<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
		<body>Hi</body></message>`
	request = `<presence type="subscribe" from="romeo@example.net" to="juliet@example.com"/>`
	enable  = `<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`
)

// stanza is a stanza with its ID in the archive.
type stanza struct{ id, xml string }

// chat returns a chat message.
func chat(from, to, payload string) stanza {
	const format = `<message xmlns="jabber:client" type="chat" from=%q to=%q id=%q>%s</message>`
	return stanza{id: rand.Text(), xml: fmt.Sprintf(format, from, to, rand.Text(), payload)}
}
