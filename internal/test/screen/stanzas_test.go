package screen

import (
	"fmt"
	"strings"
	"time"
)

// This file contains the XML of the stories.

const (
	domain = "example.com"
	juliet = "juliet@example.com"
	romeo  = "romeo@example.net"
	nurse  = "nurse@example.net"
	room   = "family@rooms.example.net"

	audio     = `<description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'/>`
	success   = `<reason xmlns='urn:xmpp:jingle:1'><success/></reason>`
	composing = `<composing xmlns='http://jabber.org/protocol/chatstates'/>`
	storeHint = `<store xmlns='urn:xmpp:hints'/>`

	join = `<presence to='` + room + `/J'><x xmlns='http://jabber.org/protocol/muc'/></presence>`
)

func message(from, to, typ, id, payload string) string {
	const format = `<message xmlns='jabber:client' from='%s' to='%s' type='%s' id='%s'>%s</message>`
	return fmt.Sprintf(format, from, to, typ, id, payload)
}

func iq(typ, id, payload string) string {
	return `<iq type='` + typ + `' id='` + id + `'>` + payload + `</iq>`
}

func body(text string) string { return "<body>" + text + "</body>" }

// correction adds a star to the text of a message.
func correction(id string) string {
	return body(id+"*") + `<replace xmlns='urn:xmpp:message-correct:0' id='` + id + `'/>`
}

func retraction(id string) string {
	return `<retract xmlns='urn:xmpp:message-retract:1' id='` + id + `'/>` +
		`<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:message-retract:1'/>` +
		body("fallback")
}

func marker(id string) string {
	return `<displayed xmlns='urn:xmpp:chat-markers:0' id='` + id + `'/>` + storeHint
}

func jingle(action, id, payload string) string {
	const format = `<%s xmlns='urn:xmpp:jingle-message:0' id='%s'>%s</%[1]s>` + storeHint
	return fmt.Sprintf(format, action, id, payload)
}

func joined(to string) string {
	return `<presence from='` + room + `/J' to='` + to + `'>` +
		`<x xmlns='http://jabber.org/protocol/muc#user'>` +
		`<item affiliation='member' role='participant'/><status code='110'/></x></presence>`
}

func carbon(to, sent string) string {
	return `<message from='` + juliet + `' to='` + to + `' type='chat'>` +
		`<sent xmlns='urn:xmpp:carbons:2'>` + forwarded(sent) + `</sent></message>`
}

func archiveResult(to string, a archived) string {
	return `<message from='` + a.owner + `' to='` + to + `'>` +
		`<result xmlns='urn:xmpp:mam:2' id='` + a.id + `'>` +
		forwarded(delay(a.facts[0].at)+a.xml) + `</result></message>`
}

func forwarded(payload string) string {
	return `<forwarded xmlns='urn:xmpp:forward:0'>` + payload + `</forwarded>`
}

func delay(since time.Time) string {
	stamp := since.UTC().Format(time.RFC3339)
	return `<delay xmlns='urn:xmpp:delay' from='` + domain + `' stamp='` + stamp + `'/>`
}

// withDelay adds a <delay/> to a message that has none.
func withDelay(xml string, since time.Time) string {
	if strings.Contains(xml, "<delay ") {
		return xml
	}
	return strings.TrimSuffix(xml, "</message>") + delay(since) + "</message>"
}
