package screen

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
)

// This file contains the apps, as docs/clients.md and docs/hosts.md describe
// them.

type app struct {
	enable      string        // the payload of its request, with %s for the token
	enablesOnce bool          // otherwise it enables push at each login
	pause       time.Duration // between two of its publishes
	// read returns what a notification says. If it is nil, the app asks its
	// server after each notification, and so learns everything.
	read func(*testing.T, *push.Notification) content
	// ringsOnlyByPush is set if the app ignores a call in its session.
	ringsOnlyByPush bool
	// push2 is set if the app gets a notification for each important stanza,
	// none for other stanzas, and no badge.
	push2 bool
}

var apps = map[string]app{
	"plain": {enable: enable("push.example.net", ""), pause: time.Second},
	"monal": {enable: enable("eu.push.monal-im.org", ""), pause: 20 * time.Second},
	"siskin": {
		enable:          enable("push.example.net", siskinOptions()),
		enablesOnce:     true,
		pause:           time.Second,
		read:            readJSON,
		ringsOnlyByPush: true,
	},
	"push2": {enable: enablePush2(), pause: time.Second, read: readEnvelope, push2: true},
}

// A notification is what a phone gets from its push service.
type notification struct {
	publish  *publish
	at       time.Time
	class    push.Class
	endsCall bool
	badge    int
	isLost   bool // a test keeps it from the phone
	content
}

// content is the encrypted part of a notification. Each field can be empty.
type content struct {
	Sender    string `json:"sender"`
	Text      string `json:"message"`
	CallID    string `json:"sid"`
	MessageID string `json:"-"`
}

var (
	encode    = base64.StdEncoding.EncodeToString
	siskinKey = []byte("0123456789abcdef")
	encrypted = regexp.MustCompile(`iv="([^"]*)"[^>]*>([^<]*)<`)
	callID    = regexp.MustCompile(`jingle-message:0["'] id=["'](\w+)`)
)

func enable(service, options string) string {
	return `<enable xmlns='urn:xmpp:push:0' jid='` + service + `' node='%s'>` +
		options + `</enable>`
}

func siskinOptions() string {
	return `<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>` + encode(siskinKey) +
		`</encrypt><jingle xmlns='tigase:push:jingle:0'/>` +
		`<priority xmlns='tigase:push:priority:0'/>` +
		`<groupchat xmlns='tigase:push:filter:groupchat:0'>` +
		`<room jid='` + room + `' allow='always'/></groupchat>`
}

func enablePush2() string {
	keys := device.New()
	return `<enable xmlns='urn:xmpp:push2:0'><service>push.example.net</service>` +
		`<client>%s</client><match profile='urn:xmpp:push2:match:important'>` +
		`<send xmlns='urn:xmpp:push2:send:sce+rfc8291+rfc8292:0'>` +
		`<ua-public>` + encode(keys.Private.PublicKey().Bytes()) + `</ua-public>` +
		`<auth-secret>` + encode(keys.Secret) + `</auth-secret></send></match></enable>`
}

// readJSON decrypts the payload of Tigase's extension.
func readJSON(t *testing.T, n *push.Notification) (c content) {
	match := encrypted.FindStringSubmatch(string(n.AppendStanza(nil, domain, "p")))
	if match == nil {
		return c
	}
	iv, err := base64.StdEncoding.DecodeString(match[1])
	require.NoError(t, err)
	secret, err := base64.StdEncoding.DecodeString(match[2])
	require.NoError(t, err)
	block, err := aes.NewCipher(siskinKey)
	require.NoError(t, err)
	gcm, err := cipher.NewGCM(block)
	require.NoError(t, err)
	plain, err := gcm.Open(nil, iv, secret, nil)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(plain, &c))
	return c
}

// readEnvelope reads the content of Push 2.0. It skips the encryption, which
// would take as long as the rest of the story.
func readEnvelope(t *testing.T, n *push.Notification) (c content) {
	if len(n.Carried) == 0 {
		return c
	}
	plain, err := n.Carried[0].Envelope(juliet, 2847)
	require.NoError(t, err)
	var envelope struct {
		Message struct {
			From string `xml:"from,attr"`
			ID   string `xml:"id,attr"`
			Body string `xml:"body"`
		} `xml:"content>forwarded>message"`
	}
	require.NoError(t, xml.Unmarshal(plain, &envelope))
	c.Sender, _, _ = strings.Cut(envelope.Message.From, "/")
	c.Text = envelope.Message.Body
	c.MessageID = envelope.Message.ID
	if match := callID.FindSubmatch(plain); match != nil {
		c.CallID = string(match[1])
	}
	return c
}

// newsID returns the ID of the news that c is about, if c shows that.
func (c content) newsID() string {
	return cmp.Or(c.CallID, c.MessageID, strings.TrimSuffix(c.Text, "*"))
}
