package screen

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"regexp"
	"strconv"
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
	// read sets the class, the badge and the content of a notification.
	read func(*testing.T, wire, *notification)
	// asksServer is set if notifications have no content. The app asks its
	// server after each one, and so learns everything.
	asksServer bool
	// ringsOnlyByPush is set if the app ignores a call in its session, and a
	// <reject/> in a carbon copy (Martin 95b99af, JingleModule.criteria). A push
	// about a call must name the caller (siskin-im d77818f, CallManager.endCall).
	ringsOnlyByPush bool
	// push2 is set if the app gets a notification for each important stanza,
	// none for other stanzas, and no badge.
	push2 bool
}

var apps = map[string]app{
	"plain": plainApp("push.example.net", time.Second),
	"monal": plainApp("eu.push.monal-im.org", 20*time.Second),
	"siskin": {
		enable:          enable("push.example.net", siskinOptions()),
		enablesOnce:     true,
		pause:           time.Second,
		read:            readJSON,
		ringsOnlyByPush: true,
	},
	"push2": {enable: enablePush2(), pause: time.Second, read: readEnvelope, push2: true},
}

func plainApp(service string, pause time.Duration) app {
	return app{enable: enable(service, ""), pause: pause, read: readForm, asksServer: true}
}

// wire is what a push service receives.
type wire struct {
	stanza string
	// envelope is the content of Push 2.0. It is not encrypted, because that
	// would take as long as the rest of the story.
	envelope []byte
}

func wireOf(t *testing.T, n push.Notification) (w wire) {
	if n.IsPush2() && len(n.Carried) > 0 {
		var err error
		w.envelope, err = n.Carried[0].Envelope(juliet, 2847)
		require.NoError(t, err)
		n.Carried = nil
	}
	w.stanza = string(n.AppendStanza(nil, domain, "p"))
	return w
}

func (w wire) has(text string) bool { return strings.Contains(w.stanza, text) }

// A notification is what a phone gets from its push service.
type notification struct {
	publish  *publish
	at       time.Time
	class    push.Class
	endsCall bool // the library means it so; this only names the kind of a fault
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
	count     = regexp.MustCompile(`"message-count"><value>(\d+)<`)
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

// readForm reads plain XEP-0357. Its form does not tell a call from a message,
// so the library's class stands for what the app learns from its server.
func readForm(_ *testing.T, w wire, n *notification) {
	if match := count.FindStringSubmatch(w.stanza); match != nil {
		n.badge, _ = strconv.Atoi(match[1])
	}
	if w.has("last-message-body") {
		n.class = max(n.publish.Class, push.ClassImportant)
	}
}

// readJSON decrypts the payload of Tigase's extension.
func readJSON(t *testing.T, w wire, n *notification) {
	switch {
	case w.has(`type="voip"`):
		n.class = push.ClassUrgent
	case w.has(">high</priority>"):
		n.class = push.ClassImportant
	}
	match := encrypted.FindStringSubmatch(w.stanza)
	if match == nil {
		readForm(t, w, n)
		return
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
	var payload struct {
		content
		Unread int
	}
	require.NoError(t, json.Unmarshal(plain, &payload))
	n.content = payload.content
	n.badge = payload.Unread
}

// readEnvelope reads a notification of Push 2.0.
func readEnvelope(t *testing.T, w wire, n *notification) {
	switch {
	case w.has("<voip/>"):
		n.class = push.ClassUrgent
	case w.has(">normal</priority>"):
		n.class = push.ClassImportant
	}
	if w.envelope == nil {
		return
	}
	var envelope struct {
		Message struct {
			From string `xml:"from,attr"`
			ID   string `xml:"id,attr"`
			Body string `xml:"body"`
		} `xml:"content>forwarded>message"`
	}
	require.NoError(t, xml.Unmarshal(w.envelope, &envelope))
	n.Sender, _, _ = strings.Cut(envelope.Message.From, "/")
	n.Text = envelope.Message.Body
	n.MessageID = envelope.Message.ID
	if match := callID.FindSubmatch(w.envelope); match != nil {
		n.CallID = string(match[1])
	}
}

// newsID returns the ID of the news that c is about, if c shows that.
func (c content) newsID() string {
	return cmp.Or(c.CallID, c.MessageID, strings.TrimSuffix(c.Text, "*"))
}
