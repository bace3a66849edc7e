package double

import (
	"context"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file contains requests and stanzas in which each kind of private data
// has a mark, such as "zqtext". A test finds the marks with Marks.

// MarkedAccount is the recipient of MarkedStanzas.
const MarkedAccount = "zqaccount@example.com"

// Marks returns the kinds of private data in s, separated by spaces. The kind
// "hidden" stands for the parts of a stanza that no notification shows.
func Marks(s string) string {
	var found []string
	for kind := range strings.FieldsSeq("account token secret room sender text hidden") {
		mark := "zq" + kind
		inBase64 := base64.StdEncoding.EncodeToString([]byte(mark[:6]))
		if strings.Contains(s, mark) || strings.Contains(s, inBase64) {
			found = append(found, kind)
		}
	}
	return strings.Join(found, " ")
}

const (
	markedKey = "enFzZWNyZXQtMDEyMzQ1Ng==" // "zqsecret-0123456"
	// publicKey is the base point of the curve P-256.
	publicKey = "BGsX0fLhLEJH+Lzm5WOkQPJ3A32BLeszoPShOUXYmMKWT+NC4v4af5uO5+tKfA+eFivOM1drMV7O" +
		"y7ZAaDe/UfU="
	enableStart = `<iq type="set" id="e">` +
		`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="zqtoken">` +
		`<x xmlns="jabber:x:data" type="submit">` +
		`<field var="secret"><value>zqsecret</value></field></x>`
)

// MarkedRequests contains a request to enable push for each kind of app.
var MarkedRequests = map[string]string{
	"XEP-0357": enableStart + `</enable></iq>`,
	"Tigase": enableStart + `<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">` +
		markedKey + `</encrypt></enable></iq>`,
	"Push 2.0": `<iq type="set" id="e"><enable xmlns="urn:xmpp:push2:0">` +
		`<service>push.example.net</service><client>zqsecret</client>` +
		`<match profile="urn:xmpp:push2:match:all"><send xmlns="` + push.NSEncrypted + `">` +
		`<ua-public>` + publicKey + `</ua-public><auth-secret>` + markedKey + `</auth-secret>` +
		`</send></match></enable></iq>`,
}

// MarkedStanzas returns a stanza of each kind that has private data.
func MarkedStanzas() []string {
	const (
		contact  = "zqsender@example.net/orchard"
		room     = "zqroom@rooms.example.net"
		occupant = room + "/zqsender"
		body     = "<body>Hi,\nzqtext</body>"
		hidden   = `<body>zqhidden</body>`
		omemo    = `<encrypted xmlns="eu.siacs.conversations.axolotl">` +
			`<header sid="1"/><payload>zqhidden</payload></encrypted>`
		replace = `<replace xmlns="urn:xmpp:message-correct:0" id="m0"/>`
		inRoom  = `<x xmlns="http://jabber.org/protocol/muc#user">`
	)
	var all []string
	add := func(name, from, typ, content string) {
		all = append(all, fmt.Sprintf(`<%s from="%s" to="%s" type="%s" id="m%d">%s</%[1]s>`,
			name, from, MarkedAccount, typ, len(all), content))
	}
	for _, content := range []string{
		body + `<thread>zqhidden</thread>`,
		body + replace,
		hidden + omemo + replace,
		body + omemo,
		hidden + `<spoiler xmlns="urn:xmpp:spoiler:0">zqtext</spoiler>`,
		body + `<reactions xmlns="urn:xmpp:reactions:0" id="x"><reaction>+</reaction></reactions>`,
		body + `<retract xmlns="urn:xmpp:message-retract:1" id="x"/>`,
		`<x xmlns="jabber:x:oob"><url>https://example.net/zqhidden</url></x>`,
		`<x xmlns="jabber:x:data" type="form"><title>zqtext</title></x>`,
		`<x xmlns="jabber:x:conference" jid="` + room + `" password="zqhidden"/>`,
		body + `<propose xmlns="urn:xmpp:jingle-message:0" id="c"/>`,
	} {
		add("message", contact, "chat", content)
	}
	add("message", "example.com", "headline", body)
	add("message", contact, "error", body)
	add("message", occupant, "groupchat", body)
	add("message", occupant, "groupchat", `<subject>zqhidden</subject>`)
	add("message", occupant, "chat", body+inRoom+`</x>`)
	add("message", room, "normal",
		inRoom+`<invite from="`+contact+`"/><password>zqhidden</password></x>`)
	add("message", MarkedAccount, "chat",
		`<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">`+
			`<message xmlns="jabber:client" from="`+MarkedAccount+`/desk" to="nurse@example.com">`+
			body+`</message></forwarded></sent>`)
	add("presence", contact, "subscribe", `<status>zqhidden</status>`)
	add("iq", contact, "get",
		`<confirm xmlns="http://jabber.org/protocol/http-auth" id="c" url="zqhidden"/>`)
	return all
}

// Quoting is a Publisher whose push service is down. Its errors quote the
// notification.
var Quoting push.PublisherFunc = func(_ context.Context, n *push.Notification) error {
	text := fmt.Sprintf("%q %q %q", n.Sender, n.Body, n.Options)
	for _, c := range n.Carried {
		text = fmt.Sprintf("%q %q %s", c.Stanza.Body, c.Stanza.XML, text)
	}
	if n.Try%2 == 0 {
		return &push.ReplyError{Type: "wait", Condition: "remote-server-timeout", Text: text}
	}
	return fmt.Errorf("%w: %s", push.ErrNotReached, text)
}

// RaiseMarked passes MarkedRequests and MarkedStanzas to e. It needs virtual
// time.
func RaiseMarked(t *testing.T, e *push.Engine) {
	check := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for app, iq := range MarkedRequests {
		session := push.SessionID{Account: MarkedAccount, ID: app}
		request, err := push.ParseRequest(session, []byte(iq))
		check(err)
		for _, ev := range []push.Event{
			push.SessionOpen{Session: session, JID: MarkedAccount + "/" + app},
			request.Event,
			push.SessionClose{Session: session},
		} {
			_, err = e.Handle(t.Context(), ev)
			check(err)
		}
		for _, text := range MarkedStanzas() {
			st, err := push.ParseStanzaFor(MarkedAccount, []byte(text))
			check(err)
			_, err = e.Handle(t.Context(), push.Offline{Account: MarkedAccount, Stanza: st})
			check(err)
			time.Sleep(time.Minute)
		}
	}
}
