package api

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the notifications of Push 2.0.

// push2Message contains what a push service of Push 2.0 can read.
type push2Message struct {
	XMLName      xml.Name `xml:"message"`
	From         string   `xml:"from,attr"`
	To           string   `xml:"to,attr"`
	ID           string   `xml:"id,attr"`
	Notification struct {
		Client    string    `xml:"urn:xmpp:push2:0 client"`
		Priority  string    `xml:"urn:xmpp:push2:0 priority"`
		VoIP      *struct{} `xml:"urn:xmpp:push2:0 voip"`
		Encrypted *struct {
			Payload string `xml:"urn:xmpp:sce:rfc8291:0 payload"`
		} `xml:"urn:xmpp:sce:rfc8291:0 encrypted"`
		JWT *struct {
			Key  string `xml:"key,attr"`
			Text string `xml:",chardata"`
		} `xml:"urn:xmpp:push2:0 jwt"`
	} `xml:"urn:xmpp:push2:0 notification"`
}

var phone2 = Key{Service: "push.example.net", Node: Push2Node + "phone"}

func (k webKeys) webPush() *wishes.WebPush {
	return &wishes.WebPush{
		Public: k.public, Auth: wishes.NewSecret(string(k.auth)),
		TokenKey: wishes.NewSecret(string(k.signer)),
		Claims:   []wishes.Claim{{Name: "aud", Value: "https://push.example.com"}},
	}
}

// notification2 returns a notification of Push 2.0 with the given stanzas.
func notification2(send *wishes.WebPush, carried ...Carried) *Notification {
	n := &Notification{Account: "juliet@example.com", Key: phone2, Class: ClassPlain,
		Contact: "mailto:ops@example.com", Unread: 5, Sender: "form@example.net", Body: "form body",
		Wishes: &wishes.Wishes{
			Push2: &wishes.Push2{
				Client:  wishes.NewSecret("https://push.example.net/abc"),
				Matches: []wishes.Match{{Profile: wishes.MatchAll, Send: send}},
			},
		}}
	for _, c := range carried {
		c.Send = send
		n.Carried = append(n.Carried, c)
		n.Class = max(n.Class, c.Stanza.Class)
	}
	return n
}

const wherefore = `<message xmlns='jabber:client' from='romeo@example.net/orchard' to='juliet@example.com' type='chat' id='o1'><body>Wherefore art thou?</body><thread>t</thread></message>`

func carriedOf(t testing.TB, data, archive string) Carried {
	st := stanzaOf(t, data)
	st.XML = data
	return Carried{Stanza: st, Archive: archive}
}

func both2(t *testing.T, n *Notification) []push2Message {
	tokens, err := xml.Marshal(PublishMessage{Notification: n})
	require.NoError(t, err)
	var ms []push2Message
	for _, doc := range [][]byte{n.AppendStanza(nil, "example.com", "id<1"), tokens} {
		var m push2Message
		require.NoError(t, xml.Unmarshal(doc, &m), "%s", doc)
		ms = append(ms, m)
		// Encrypted text is random. It contains no space and no "@".
		for _, readable := range []string{"romeo@", "art thou", "form@", "form body", "juliet@"} {
			assert.NotContains(t, string(doc), readable)
		}
	}
	assert.Equal(t, "id<1", ms[0].ID)
	assert.Equal(t, "example.com", ms[0].From)
	assert.Equal(t, "push.example.net", ms[0].To)
	return ms
}

func TestNotifyOnly(t *testing.T) {
	n := notification2(nil)
	assert.Equal(t, `<message from="example.com" to="push.example.net" id="i"><notification xmlns="urn:xmpp:push2:0"><client>https://push.example.net/abc</client><priority>low</priority></notification></message>`,
		string(n.AppendStanza(nil, "example.com", "i")))
	for class, want := range map[Class]string{
		ClassPlain: "low", ClassImportant: "normal", ClassUrgent: "high",
	} {
		n.Class = class
		for _, m := range both2(t, n) {
			assert.Equal(t, want, m.Notification.Priority)
			assert.Equal(t, class == ClassUrgent, m.Notification.VoIP != nil)
			assert.Nil(t, m.Notification.Encrypted)
			assert.Nil(t, m.Notification.JWT)
			assert.Equal(t, "https://push.example.net/abc", m.Notification.Client)
		}
	}
}

// open decrypts a payload as the device does (RFC 8291 §3). It does not use the
// tested code.
func (k webKeys) open(t testing.TB, payload string) string {
	body, err := base64.StdEncoding.DecodeString(payload)
	require.NoError(t, err)
	require.LessOrEqual(t, len(body), 4096)
	salt, size, public, text := body[:16], body[16:20], body[21:86], body[86:]
	require.Equal(t, []byte{0, 0, 16, 0}, size)
	theirs, err := ecdh.P256().NewPublicKey(public)
	require.NoError(t, err)
	shared, err := k.private.ECDH(theirs)
	require.NoError(t, err)
	secret, err := hkdf.Key(sha256.New, shared, k.auth,
		"WebPush: info\x00"+string(k.public)+string(public), 32)
	require.NoError(t, err)
	key, err := hkdf.Key(sha256.New, secret, salt, "Content-Encoding: aes128gcm\x00", 16)
	require.NoError(t, err)
	nonce, err := hkdf.Key(sha256.New, secret, salt, "Content-Encoding: nonce\x00", 12)
	require.NoError(t, err)
	block, err := aes.NewCipher(key)
	require.NoError(t, err)
	aead, err := cipher.NewGCM(block)
	require.NoError(t, err)
	plain, err := aead.Open(nil, nonce, text, nil)
	require.NoError(t, err)
	require.EqualValues(t, 2, plain[len(plain)-1])
	return string(plain[:len(plain)-1])
}

// sceStanza returns the message in an envelope.
func sceStanza(t testing.TB, envelope string) (m sceMessage) {
	var e struct {
		XMLName xml.Name `xml:"urn:xmpp:sce:1 envelope"`
		Content struct {
			Forwarded struct {
				Message sceMessage `xml:"jabber:client message"`
			} `xml:"urn:xmpp:forward:0 forwarded"`
		} `xml:"urn:xmpp:sce:1 content"`
	}
	require.NoError(t, xml.Unmarshal([]byte(envelope), &e), "%s", envelope)
	return e.Content.Forwarded.Message
}

type sceMessage struct {
	From     string    `xml:"from,attr"`
	Type     string    `xml:"type,attr"`
	ID       string    `xml:"id,attr"`
	Body     string    `xml:"jabber:client body"`
	Thread   string    `xml:"jabber:client thread"`
	Propose  *struct{} `xml:"urn:xmpp:jingle-message:0 propose"`
	StanzaID []struct {
		By string `xml:"by,attr"`
		ID string `xml:"id,attr"`
	} `xml:"urn:xmpp:sid:0 stanza-id"`
}

func TestEncryptedMessage(t *testing.T) {
	k := newWebKeys(t)
	for _, m := range both2(t, notification2(k.webPush(), carriedOf(t, wherefore, "a1"))) {
		assert.Equal(t, "normal", m.Notification.Priority)
		st := sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
		assert.Equal(t, "romeo@example.net/orchard", st.From)
		assert.Equal(t, "Wherefore art thou?", st.Body)
		assert.Equal(t, "t", st.Thread)
		require.Len(t, st.StanzaID, 1)
		assert.Equal(t, "a1", st.StanzaID[0].ID)
		assert.Equal(t, "juliet@example.com", st.StanzaID[0].By)

		// Verify the token with the client's own key.
		parts := strings.Split(m.Notification.JWT.Text, ".")
		require.Len(t, parts, 3)
		public, err := base64.StdEncoding.DecodeString(m.Notification.JWT.Key)
		require.NoError(t, err)
		signer, err := x509.ParsePKCS8PrivateKey(k.signer)
		require.NoError(t, err)
		own := &signer.(*ecdsa.PrivateKey).PublicKey
		raw, err := own.ECDH()
		require.NoError(t, err)
		assert.Equal(t, raw.Bytes(), public)
		signature, err := base64.RawURLEncoding.DecodeString(parts[2])
		require.NoError(t, err)
		hash := sha256.Sum256([]byte(parts[0] + "." + parts[1]))
		assert.True(t, ecdsa.Verify(own, hash[:], new(big.Int).SetBytes(signature[:32]),
			new(big.Int).SetBytes(signature[32:])))
		claims, err := base64.RawURLEncoding.DecodeString(parts[1])
		require.NoError(t, err)
		var c struct {
			Aud, Sub string
			Exp      int64
		}
		require.NoError(t, json.Unmarshal(claims, &c))
		assert.Equal(t, "https://push.example.com", c.Aud)
		assert.Equal(t, "mailto:ops@example.com", c.Sub)
		assert.WithinDuration(t, time.Now().Add(12*time.Hour), time.Unix(c.Exp, 0), time.Minute)
	}
}

// TestPush2TokenSubject checks that the token contains the server's domain if
// Policy.Contact is not set and the domain is known.
func TestPush2TokenSubject(t *testing.T) {
	n := notification2(newWebKeys(t).webPush(), carriedOf(t, wherefore, "a1"))
	n.Contact = ""
	for i := range 2 { // once as bytes, and once as tokens
		claims, err := base64.RawURLEncoding.DecodeString(
			strings.Split(both2(t, n)[i].Notification.JWT.Text, ".")[1])
		require.NoError(t, err)
		var c struct{ Sub string }
		require.NoError(t, json.Unmarshal(claims, &c))
		assert.Equal(t, "xmpp:example.com", c.Sub)
	}
	// Tests of a Publisher may create such notifications.
	for _, w := range []*wishes.Wishes{nil, {}} {
		n.Wishes, n.Carried = w, nil
		assert.Empty(t, both2(t, n)[0].Notification.Client)
	}
}

func TestPush2TokenAudience(t *testing.T) {
	for asked, want := range map[string]string{
		"push.example.com":         "https://push.example.com",
		"push.example.com:443":     "https://push.example.com",
		"push.example.com:8443":    "https://push.example.com:8443",
		"https://push.example.com": "https://push.example.com",
	} {
		send := newWebKeys(t).webPush()
		send.Claims[0].Value = asked
		token := both2(t, notification2(send))[0].Notification.JWT.Text
		claims, err := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
		require.NoError(t, err)
		assert.Contains(t, string(claims), `"aud":"`+want+`"`)
	}
}

// TestPush2TokenWithoutContact checks the cases in which the server's domain
// does not stand in for Policy.Contact.
func TestPush2TokenWithoutContact(t *testing.T) {
	send := newWebKeys(t).webPush()
	n := notification2(send, carriedOf(t, wherefore, "a1"))
	n.Contact = ""
	claims := func(domain string) (set map[string]any) {
		var m push2Message
		require.NoError(t, xml.Unmarshal(n.AppendStanza(nil, domain, "i"), &m))
		parts := strings.Split(m.Notification.JWT.Text, ".")
		data, err := base64.RawURLEncoding.DecodeString(parts[1])
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(data, &set))
		return set
	}
	assert.NotContains(t, claims(""), "sub", "the domain is not known")
	send.Claims = append(send.Claims, wishes.Claim{Name: "sub", Value: "mailto:app@example.org"})
	assert.Equal(t, "mailto:app@example.org", claims("example.com")["sub"],
		"the client has named a subject")
}

// TestPush2ContentWithoutKeys checks that a stanza is left out if there are no
// keys to encrypt it.
func TestPush2ContentWithoutKeys(t *testing.T) {
	for _, m := range both2(t, notification2(nil, carriedOf(t, wherefore, "a1"))) {
		assert.Nil(t, m.Notification.Encrypted)
		assert.Equal(t, "normal", m.Notification.Priority)
	}
}

func TestPush2ContentFallback(t *testing.T) {
	k := newWebKeys(t)
	without := func(data string) Carried {
		return Carried{Stanza: stanzaOf(t, data), Archive: "a1"}
	}
	// Without the XML of a message, the payload is made from its fields.
	m := both2(t, notification2(k.webPush(), without(wherefore)))[0]
	st := sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
	assert.Equal(t, "Wherefore art thou?", st.Body)
	assert.Equal(t, "o1", st.ID)
	assert.Equal(t, "a1", st.StanzaID[0].ID)
	// For an encrypted message, the payload only contains the ID from the
	// archive.
	m = both2(t,
		notification2(k.webPush(), without(`<message from='romeo@example.net/x' type='chat'><body>cannot read</body><encrypted xmlns='urn:xmpp:omemo:2'><payload/></encrypted></message>`)))[0]
	st = sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
	assert.Empty(t, st.Body)
	assert.Equal(t, "a1", st.StanzaID[0].ID)
	call := `<message from='romeo@example.net/x' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='c1'/></message>`
	m = both2(t, notification2(k.webPush(), carriedOf(t, call, "")))[0]
	st = sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
	assert.NotNil(t, st.Propose)
	assert.Empty(t, st.StanzaID)
	// If the stanza cannot be shortened enough, the fields are used too.
	large := carriedOf(t, `<message xmlns='jabber:client' from='romeo@example.net/x'><body>x</body><stanza-id xmlns='urn:xmpp:sid:0' by='x' id='`+
		strings.Repeat("x", 3000)+`'/></message>`, "")
	m = both2(t, notification2(k.webPush(), large))[0]
	assert.Equal(t, "x", sceStanza(t, k.open(t, m.Notification.Encrypted.Payload)).Body)
	// Invalid XML is treated like no XML.
	broken := without(wherefore)
	broken.Stanza.XML = "<message"
	m = both2(t, notification2(k.webPush(), broken))[0]
	assert.Equal(t, "Wherefore art thou?",
		sceStanza(t, k.open(t, m.Notification.Encrypted.Payload)).Body)
	untold := k.webPush()
	untold.TokenKey = wishes.Secret{}
	for _, m := range both2(t, notification2(untold, carriedOf(t, wherefore, ""))) {
		assert.NotNil(t, m.Notification.Encrypted)
		assert.Nil(t, m.Notification.JWT, "want no token without a TokenKey")
	}
	bad := k.webPush()
	bad.Public = []byte("hunter2")
	for _, m := range both2(t, notification2(bad, carriedOf(t, wherefore, ""))) {
		assert.Nil(t, m.Notification.Encrypted)
	}
	bad = k.webPush()
	bad.TokenKey = wishes.NewSecret("hunter2")
	for _, m := range both2(t, notification2(bad, carriedOf(t, wherefore, ""))) {
		assert.NotNil(t, m.Notification.Encrypted)
		assert.Nil(t, m.Notification.JWT)
	}
}

// TestPush2TokenWithoutContent checks that a wake-up has a token too. The push
// service of a browser would refuse it otherwise.
func TestPush2TokenWithoutContent(t *testing.T) {
	for _, m := range both2(t, notification2(newWebKeys(t).webPush())) {
		assert.Nil(t, m.Notification.Encrypted)
		assert.NotNil(t, m.Notification.JWT)
	}
}

// forwardedIn returns the XML inside the envelope's <forwarded/>, with single
// quotes and without the namespace of stanzas.
func forwardedIn(t *testing.T, c *Carried) string {
	envelope, err := c.Envelope(juliet, 2847)
	require.NoError(t, err)
	_, inner, _ := strings.Cut(string(envelope), `<forwarded xmlns="urn:xmpp:forward:0">`)
	inner, _, _ = strings.Cut(inner, `</forwarded></content>`)
	inner = strings.ReplaceAll(inner, ` xmlns="jabber:client"`, "")
	return strings.ReplaceAll(inner, `"`, "'")
}

// TestPush2StanzaAsInSession checks that the content has the form in which a
// session receives the stanza, and that it has a message with an ID for
// Borogove.
func TestPush2StanzaAsInSession(t *testing.T) {
	const (
		romeo   = `from='romeo@example.net/x' to='juliet@example.com'`
		proceed = `<message from='juliet@example.com/laptop' to='romeo@example.net/x' type='chat'><proceed xmlns='urn:xmpp:jingle-message:0' id='c'/></message>`
		carbon  = `<message from='juliet@example.com' to='juliet@example.com' type='chat'><sent xmlns='urn:xmpp:carbons:2'><forwarded xmlns='urn:xmpp:forward:0'>%s</forwarded></sent></message>`
		request = `<presence ` + romeo + ` type='subscribe'/>`
		thin    = `<message to='juliet@example.com' type='normal' from='romeo@example.net/x'`
		jingle  = `<iq ` + romeo + ` type='set'><jingle xmlns='urn:xmpp:jingle:1' action='session-initiate' sid='c'><content><description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'%s</content></jingle></iq>`
		propose = `<propose xmlns='urn:xmpp:jingle-message:0' id='c'><description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'/></propose>`
	)
	randomID := regexp.MustCompile(` id='[A-Z2-7]{26}'`)
	declared := strings.Replace(proceed, "<message", "<message xmlns='jabber:client'", 1)
	codecs := ">" + strings.Repeat(`<payload-type id='111' name='opus'/>`, 100) + "</description>"
	for name, c := range map[string]struct{ stanza, want string }{
		"the user's message": {proceed, fmt.Sprintf(carbon, proceed)},
		"a carbon copy":      {fmt.Sprintf(carbon, declared), fmt.Sprintf(carbon, proceed)},
		"no recipient": {
			`<message from='example.com'><body>hi</body></message>`,
			`<message from='example.com' to='juliet@example.com'><body>hi</body></message>`,
		},
		"a subscription request": {request, request + thin + `/>`},
		"a plain presence":       {`<presence ` + romeo + `/>`, `<presence ` + romeo + `/>`},
		"a long Jingle IQ": {
			fmt.Sprintf(jingle, codecs), fmt.Sprintf(jingle, "/>") + thin + `>` + propose + `</message>`,
		},
	} {
		st, err := ParseStanzaFor(juliet, []byte(c.stanza))
		require.NoError(t, err, name)
		got := forwardedIn(t, &Carried{Stanza: st})
		assert.Equal(t, c.want, randomID.ReplaceAllString(got, ""), name)
		assert.Regexp(t, randomID, got[max(strings.LastIndex(got, "<message"), 0):], name)
	}
}

// TestPush2ContentNamesChat checks that the client can find the chat and the
// author of a private message in a room, however the stanza was shortened.
func TestPush2ContentNamesChat(t *testing.T) {
	const (
		private  = `<x xmlns='http://jabber.org/protocol/muc#user'/>`
		occupant = `<occupant-id xmlns='urn:xmpp:occupant-id:0' id='o'/>`
	)
	message := func(length int) string {
		return `<message xmlns='jabber:client' from='hall@rooms.example.com/romeo' to='juliet@example.com/laptop' type='chat'><body>` +
			strings.Repeat("psst ", length/5) + `</body>` + private + occupant + `</message>`
	}
	for name, stanza := range map[string]string{
		"long":             message(5000),
		"too long to keep": message(20000),
		"a carbon copy": `<message from='juliet@example.com' to='juliet@example.com/phone'><received xmlns='urn:xmpp:carbons:2'><forwarded xmlns='urn:xmpp:forward:0'>` +
			message(5000) + `</forwarded></received></message>`,
	} {
		a, key := accountWithContent(t, stanza)
		content := forwardedIn(t, &beginOnly(t, a, key).Carried[0])
		for _, want := range []string{
			"from='hall@rooms.example.com/romeo'", "<body>psst psst", private, occupant,
			`<stanza-id xmlns='urn:xmpp:sid:0' by='juliet@example.com' id='a1'/></message>`,
		} {
			assert.Contains(t, content, want, name)
		}
		assert.Equal(t, name == "a carbon copy", strings.Contains(content, "<received"), name)
	}
}

// TestPush2ContentAfterRestart checks that a notification that has waited in a
// snapshot still says who has written or called, but has no text.
func TestPush2ContentAfterRestart(t *testing.T) {
	const (
		start   = `<message to='juliet@example.com' type='chat' id='m' from='romeo@example.net/x'>`
		propose = `<propose xmlns='urn:xmpp:jingle-message:0' id='c'><description xmlns='urn:xmpp:jingle:apps:rtp:1' media='video'/></propose>`
		id      = `<stanza-id xmlns='urn:xmpp:sid:0' by='juliet@example.com' id='a1'/>`
	)
	for child, want := range map[string]string{`<body>Soft!</body>`: "", propose: propose} {
		before, key := accountWithContent(t, start+child+`</message>`)
		snapshot, err := before.AppendBinary(nil)
		require.NoError(t, err)
		after, err := inside.RestoreAccount(juliet, nil, snapshot)
		require.NoError(t, err)
		after.Load(wantingContent(t), newYear, new(Effects))
		n := beginOnly(t, after, key)
		require.Len(t, n.Carried, 1)
		assert.Equal(t, start+want+id+`</message>`, forwardedIn(t, &n.Carried[0]))
		assert.NotNil(t, both2(t, n)[0].Notification.Encrypted)
	}
}

// wantingContent returns a registration whose client has asked for content.
func wantingContent(t *testing.T) []Registration {
	rs := registered(phone2.Node)
	rs[0].Wishes = notification2(newWebKeys(t).webPush()).Wishes
	return rs
}

// accountWithContent returns an account in which a notification of the archived
// stanza waits for a client that has asked for content.
func accountWithContent(t *testing.T, stanza string) (inside.Account, Key) {
	rs := wantingContent(t)
	a := inside.NewAccount(juliet, nil, rs)
	st := carriedOf(t, stanza, "").Stanza
	st.ID = "a1"
	var d Decision
	a.Handle(ArchiveAdded{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
	require.True(t, d.Notifies())
	return a, rs[0].Key
}

// beginOnly returns the only notification that is due.
func beginOnly(t *testing.T, a inside.Account, key Key) *Notification {
	require.Len(t, a.Due(newYear, nil, nil), 1)
	n, ok := a.Begin(key, newYear, nil)
	require.True(t, ok)
	return &n
}

// TestPush2EncryptionInterop decrypts the message with the reference
// implementation of Web Push encryption, and verifies the token with OpenSSL.
func TestPush2EncryptionInterop(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Node.js")
	}
	if err := exec.Command("node", "-e", "require('http_ece')").Run(); err != nil {
		testenv.Missing(t, "no http_ece (%v); run npm install http_ece, and set NODE_PATH", err)
	}
	k := newWebKeys(t)
	m := both2(t, notification2(k.webPush(), carriedOf(t, wherefore, "a1")))[0]
	run := func(payload, token string) (string, error) {
		cmd := exec.Command("node", "-e", `
const crypto = require('crypto'), ece = require('http_ece');
const [priv, auth, payload, token, key] = require('fs').readFileSync(0, 'latin1').trim().split('\n');
const ecdh = crypto.createECDH('prime256v1');
ecdh.setPrivateKey(Buffer.from(priv, 'base64'));
const plain = ece.decrypt(Buffer.from(payload, 'base64'), {version: 'aes128gcm', privateKey: ecdh, authSecret: auth});
const raw = Buffer.from(key, 'base64');
const pub = crypto.createPublicKey({format: 'jwk', key: {kty: 'EC', crv: 'P-256', x: raw.subarray(1, 33).toString('base64url'), y: raw.subarray(33).toString('base64url')}});
const [h, c, s] = token.split('.');
if (JSON.parse(Buffer.from(h, 'base64url')).alg != 'ES256') throw 'alg';
if (!crypto.verify('sha256', Buffer.from(h + '.' + c), {key: pub, dsaEncoding: 'ieee-p1363'}, Buffer.from(s, 'base64url'))) throw 'signature';
process.stdout.write(plain);`)
		cmd.Stdin = strings.NewReader(strings.Join([]string{
			b64(k.private.Bytes()), b64(k.auth), payload, token, m.Notification.JWT.Key,
		}, "\n"))
		out, err := cmd.Output()
		return string(out), err
	}
	payload, token := m.Notification.Encrypted.Payload, m.Notification.JWT.Text
	plain, err := run(payload, token)
	require.NoError(t, err)
	assert.Equal(t, "Wherefore art thou?", sceStanza(t, plain).Body)

	body, err := base64.StdEncoding.DecodeString(payload)
	require.NoError(t, err)
	for _, i := range []int{0, 30, 100, len(body) - 1} {
		body[i] ^= 1
		_, err := run(b64(body), token)
		assert.Error(t, err, "decrypted although byte %d was changed", i)
		body[i] ^= 1
	}
	parts := strings.Split(token, ".")
	forged := base64.RawURLEncoding.EncodeToString(
		[]byte(`{"aud":"https://evil.example","exp":9999999999}`))
	_, err = run(payload, parts[0]+"."+forged+"."+parts[2])
	assert.Error(t, err, "verified a token with changed claims")
}

func TestNotificationSplit(t *testing.T) {
	k := newWebKeys(t)
	n := notification2(k.webPush(),
		carriedOf(t, wherefore,
			"a1"), carriedOf(t, `<message from='x@y' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='c1'/></message>`, ""))
	parts := n.Split()
	require.Len(t, parts, 2)
	assert.Equal(t, ClassImportant, parts[0].Class)
	assert.Equal(t, ClassUrgent, parts[1].Class)
	assert.Nil(t, both2(t, &parts[0])[0].Notification.VoIP)
	assert.NotNil(t, both2(t, &parts[1])[0].Notification.VoIP)
	assert.Len(t, notification2(nil).Split(), 1)
	n.Node = "n1"
	assert.Len(t, n.Split(), 1, "a notification of XEP-0357 must not be split")
}

func BenchmarkPush2(b *testing.B) {
	k := newWebKeys(b)
	for name, n := range map[string]*Notification{
		"notify-only": notification2(nil),
		"encrypted":   notification2(k.webPush(), carriedOf(b, wherefore, "a1")),
	} {
		b.Run(fmt.Sprintf("send=%s", name), func(b *testing.B) {
			dst := make([]byte, 0, 8192)
			b.ReportAllocs()
			for b.Loop() {
				dst = n.AppendStanza(dst[:0], "example.com", "id1")
			}
		})
	}
}

// TestPush2OneRegistrationPerDevice checks that each device has a single
// registration at all push services together. A device is identified by its
// SASL2 user agent, or else by its resource.
func TestPush2OneRegistrationPerDevice(t *testing.T) {
	store := NewMemoryStore()
	e, err := New(Config{
		Host: "example.com", Store: store,
		Publisher: accept,
	})
	require.NoError(t, err)
	juliet := "juliet@example.com"
	handle := func(ev Event) Decision {
		d, err := e.Handle(t.Context(), ev)
		require.NoError(t, err)
		return d
	}
	session := func(id string) SessionID { return SessionID{Account: juliet, ID: id} }
	handle(SessionOpen{Session: session("s1"), JID: juliet + "/balcony"})
	handle(SessionOpen{Session: session("s2"), JID: juliet + "/x7", Client: "d4565f"})
	ask := func(id, request string) {
		request = strings.Replace(request, "<client>", "<client>"+id, 1) // its own endpoint
		q, err := ParseRequest(session(id), []byte(set(request)))
		require.NoError(t, err)
		require.Nil(t, q.Answer(t.Context(), e).Refusal)
	}
	enable := func(service string) string {
		return `<enable xmlns='urn:xmpp:push2:0'><service>` + service +
			`</service><client>c</client><match profile='urn:xmpp:push2:match:all'/></enable>`
	}
	registered := func() (keys []string) {
		rs, err := store.List(t.Context(), juliet)
		require.NoError(t, err)
		st, err := e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		require.Len(t, st.Registrations, len(rs))
		for i, r := range rs {
			assert.Equal(t, r.Key, st.Registrations[i].Key)
			keys = append(keys, r.Service+" "+strings.TrimPrefix(r.Node, Push2Node))
		}
		return keys
	}
	ask("s1", enable("a.example.net"))
	ask("s2", enable("a.example.net"))
	ask("s2", `<enable xmlns='urn:xmpp:push:0' jid='a.example.net' node='n1'/>`)
	assert.Equal(t, []string{"a.example.net n1", "a.example.net balcony", "a.example.net d4565f"},
		registered())
	ask("s1", enable("b.example.net"))
	assert.Equal(t, []string{"a.example.net n1", "a.example.net d4565f", "b.example.net balcony"},
		registered(), "want the device's registration at the old service removed")
	ask("s2", `<disable xmlns='urn:xmpp:push:0' jid='a.example.net'/>`)
	assert.Equal(t, []string{"a.example.net d4565f", "b.example.net balcony"}, registered(),
		"want only the registration of XEP-0357 disabled")
	ask("s1", `<disable xmlns='urn:xmpp:push2:0'/>`)
	assert.Equal(t, []string{"a.example.net d4565f"}, registered())
	ask("s1", `<disable xmlns='urn:xmpp:push2:0'/>`)
	assert.Equal(t, []string{"a.example.net d4565f"}, registered(),
		"a second disable changed the registrations")
	ask("s2", `<disable xmlns='urn:xmpp:push2:0'/>`)
	assert.Empty(t, registered())

	// A session without a client ID counts as a device. So does an unknown
	// session.
	handle(SessionOpen{Session: session("s3")})
	ask("s3", enable("a.example.net"))
	ask("s4", enable("a.example.net"))
	assert.Equal(t, []string{"a.example.net s3", "a.example.net s4"}, registered())
	require.NoError(t, e.Close(t.Context()))
}

// A push2Phone is an account with one registration of Push 2.0, and its clock.
type push2Phone struct {
	t       *testing.T
	account inside.Account
	now     time.Time
	number  uint64 // of the last message
}

func newPush2Phone(t *testing.T) *push2Phone {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	reg := Registration{
		Account: juliet, Key: phone2, Wishes: notification2(nil).Wishes, Enabled: now,
	}
	return &push2Phone{t: t, account: inside.NewAccount(juliet, nil, []Registration{reg}), now: now}
}

// publish raises a new message, and answers its publish.
func (p *push2Phone) publish(reply Reply) (Result, Effects) {
	p.t.Helper()
	p.number++
	st := Stanza{
		ID: fmt.Sprint("m", p.number), From: "romeo@example.net/x", To: juliet,
		Kind: KindMessage, Class: ClassImportant, Content: ContentText, Body: "x",
	}
	facts := Facts{Now: p.now, Number: p.number}
	p.account.Handle(Offline{Account: juliet, Stanza: st}, facts, new(Decision))
	return p.answer(reply)
}

// answer answers the next publish, after a minute or when it is due.
func (p *push2Phone) answer(reply Reply) (Result, Effects) {
	p.t.Helper()
	p.now = p.now.Add(time.Minute)
	if next := p.account.Next(); next.After(p.now) {
		p.now = next
	}
	var e Effects
	require.Equal(p.t, []Key{phone2}, p.account.Due(p.now, nil, &e))
	n, ok := p.account.Begin(phone2, p.now, &e)
	require.True(p.t, ok)
	assert.Equal(p.t, notification2(nil).Wishes, n.Wishes)
	res := p.account.End(phone2, reply, p.now, &e)
	return res, e
}

func (p *push2Phone) health() Health { return p.account.Registrations()[0].Health }

// TestPush2Outcomes checks the errors of Push 2.0. The error type determines
// the outcome, and the elapsed time whether the registration is disabled.
func TestPush2Outcomes(t *testing.T) {
	cancel := Reply{Type: "cancel", Condition: "item-not-found"}
	wait := Reply{Type: "wait", Condition: "gone"}

	t.Run("a missing reply changes no health", func(t *testing.T) {
		res, _ := newPush2Phone(t).publish(Reply{Missing: true})
		assert.Equal(t, OutcomeTransient, res.Outcome)
		assert.False(t, res.Store)
	})
	t.Run("other types than wait drop the notification", func(t *testing.T) {
		p := newPush2Phone(t)
		first := p.now.Add(time.Minute)
		for _, reply := range []Reply{
			cancel, {Type: "cancel", Condition: "service-unavailable"},
			{Type: "auth", Condition: "forbidden"}, {Type: "modify", Condition: "not-acceptable"},
		} {
			res, e := p.publish(reply)
			assert.Equal(t, OutcomeFailed, res.Outcome)
			assert.Zero(t, res.RetryAt)
			require.Len(t, e.Drops, 1)
			assert.Equal(t, ReasonRejected, e.Drops[0].Reason)
		}
		assert.Equal(t, Health{Errors: 4, Failing: first}, p.health())
	})
	t.Run("many errors in a short time disable nothing", func(t *testing.T) {
		p := newPush2Phone(t)
		for range 24 {
			p.publish(cancel)
		}
		assert.Zero(t, p.health().Disabled)

		res, _ := p.publish(Reply{})
		assert.Equal(t, Update{Succeeded: p.now}, res.Update)
		assert.Equal(t, Health{Succeeded: p.now.UTC()}, p.health())
	})
	t.Run("a successful retry ends the failing", func(t *testing.T) {
		p := newPush2Phone(t)
		p.publish(wait)
		assert.Equal(t, p.now, p.health().Failing)

		res, _ := p.answer(Reply{})
		assert.Equal(t, Update{Succeeded: p.now}, res.Update)
		assert.Zero(t, p.health().Failing)
	})
	t.Run("wait is retried and stored once", func(t *testing.T) {
		p := newPush2Phone(t)
		res, e := p.publish(wait)
		assert.Equal(t, OutcomeTransient, res.Outcome)
		assert.Equal(t, Update{Failing: p.now}, res.Update)
		assert.NotZero(t, res.RetryAt)
		assert.Empty(t, e.Drops)

		res, _ = p.answer(wait)
		assert.Equal(t, OutcomeTransient, res.Outcome)
		assert.False(t, res.Store)
	})
	t.Run("a veto does not end the failing", func(t *testing.T) {
		p := newPush2Phone(t)
		p.publish(wait)
		since := p.now

		res, e := p.publish(Reply{Vetoed: "quiet"})
		assert.Equal(t, OutcomeDropped, res.Outcome)
		assert.Len(t, e.Drops, 1)
		assert.Equal(t, since, p.health().Failing)
	})
	t.Run("a missing reply never disables", func(t *testing.T) {
		p := newPush2Phone(t)
		p.publish(cancel)
		p.now = p.now.Add(100 * time.Hour)

		res, _ := p.publish(Reply{Missing: true})
		assert.Equal(t, OutcomeTransient, res.Outcome)
		assert.Zero(t, p.health().Disabled)
	})
	t.Run("72 hours of errors since the last success disable", func(t *testing.T) {
		p := newPush2Phone(t)
		p.publish(cancel)
		p.now = p.now.Add(124 * time.Hour)
		p.publish(Reply{})
		p.publish(cancel)
		since := p.now

		p.now = since.Add(72*time.Hour - 2*time.Minute)
		p.publish(cancel)
		assert.Zero(t, p.health().Disabled)

		p.now = since.Add(72*time.Hour - time.Minute) // the reply takes a minute
		res, e := p.publish(wait)
		assert.Equal(t, OutcomeFailed, res.Outcome)
		assert.Equal(t, p.now, p.health().Disabled)
		require.Len(t, e.Changes, 1)
		assert.Equal(t, ChangeDisabled, e.Changes[0].Kind)
	})
}

// TestPush2EndToEnd tests the complete path from Borogove's request to enable
// push to the text on the device, with a hibernated session, a call and an
// archive.
func TestPush2EndToEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const account = "juliet@example.com"
		k := newWebKeys(t)
		published := make(chan push2Message, 100)
		router := new(Router)
		router.Send = func(_ context.Context, _ string, stanza []byte) error {
			assert.Contains(t, string(stanza), `from="example.com"`)
			if strings.Contains(string(stanza), "urn:xmpp:ping") {
				return nil
			}
			var m push2Message
			assert.NoError(t, xml.Unmarshal(stanza, &m))
			for _, readable := range []string{"romeo", "light", "secret thread"} {
				assert.NotContains(t, string(stanza), readable)
			}
			published <- m
			return nil
		}
		e, err := New(Config{
			Host: "example.com", Store: NewMemoryStore(), Publisher: router,
			Policy: Policy{Contact: "mailto:ops@example.com"},
		})
		require.NoError(t, err)
		session := SessionID{Account: account, ID: "s1"}
		handle := func(ev Event) Decision {
			d, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
			return d
		}
		handle(SessionOpen{Session: session, JID: account + "/phone"})
		q, err := ParseRequest(session, []byte(set(`<enable xmlns='urn:xmpp:push2:0'><service>push.example.net</service><client>c1</client><match profile='urn:xmpp:push2:match:important'>`+
			`<send xmlns='urn:xmpp:push2:send:sce+rfc8291+rfc8292:0'><ua-public>`+b64(k.public)+
			`</ua-public><auth-secret>`+b64(k.auth)+`</auth-secret>`+
			`<jwt-alg>ES256</jwt-alg><jwt-key>`+b64(k.signer)+`</jwt-key><jwt-claim name='aud'>https://push.example.net</jwt-claim></send></match></enable>`)))
		require.NoError(t, err)
		require.Nil(t, q.Answer(t.Context(), e).Refusal)
		said := func(id, body string) Stanza {
			data := `<message from='romeo@example.net/orchard' to='juliet@example.com' type='chat' id='o-` +
				id + `'><body>` + body + `</body><thread>secret thread</thread></message>`
			st, err := ParseStanza(id, []byte(data))
			require.NoError(t, err)
			st.XML, st.Archived = data, true
			return st
		}
		read := func() sceMessage {
			m := <-published
			assert.Equal(t, "c1", m.Notification.Client)
			require.NotNil(t, m.Notification.Encrypted)
			require.NotNil(t, m.Notification.JWT)
			return sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
		}
		// If three messages are in the queue of a lost connection, the device
		// gets three messages.
		state, err := ParseStanza(
			"x", []byte(`<message from='romeo@example.net/orchard'><active xmlns='http://jabber.org/protocol/chatstates'/></message>`))
		require.NoError(t, err)
		d := handle(HibernationStart{
			Session: session, Stanzas: []Stanza{
				said("a1", "what light"), state, said("a2", "through yonder"),
				said("a3", "window breaks"),
			},
		})
		require.Len(t, d.Verdicts, 1)
		assert.Equal(t, 1, d.Verdicts[0].Match)
		assert.Equal(t, []string{"a1", "a2", "a3"}, d.Verdicts[0].Stanzas,
			"want the chat state left out")
		for _, want := range []string{"what light", "through yonder", "window breaks"} {
			st := read()
			assert.Equal(t, want, st.Body)
			assert.Equal(t, "secret thread", st.Thread)
			require.Len(t, st.StanzaID, 1)
		}
		time.Sleep(time.Minute)
		assert.Empty(t, published, "a stanza was published twice")

		// A message that the client acknowledges in the meantime is not sent.
		handle(StanzaQueued{Session: session, Stanza: said("a4", "it is the east")})
		assert.Equal(t, "it is the east", read().Body)
		time.Sleep(100 * time.Millisecond)
		// The next message has to wait, because that publish is in flight.
		handle(StanzaQueued{Session: session, Stanza: said("a5", "hush")})
		handle(Acknowledged{Session: session, IDs: []string{"a5"}})
		time.Sleep(time.Minute)
		assert.Empty(t, published)

		// For a call, the payload contains the stanza and a mark that it is a
		// call.
		call := `<message from='romeo@example.net/orchard' to='juliet@example.com' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='ring'/></message>`
		st, err := ParseStanza("c1", []byte(call))
		require.NoError(t, err)
		st.XML = call
		handle(ArchiveAdded{Account: account, Stanza: st})
		m := <-published
		assert.NotNil(t, m.Notification.VoIP)
		assert.Equal(t, "high", m.Notification.Priority)
		ring := sceStanza(t, k.open(t, m.Notification.Encrypted.Payload))
		assert.NotNil(t, ring.Propose)
		require.Len(t, ring.StanzaID, 1)
		assert.Equal(t, "c1", ring.StanzaID[0].ID)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestCarriedIsBounded checks the limits for stanzas in a notification. It
// contains the eight latest ones. A large stanza is replaced by its fields. The
// data for a restart contains none of them.
func TestCarriedIsBounded(t *testing.T) {
	const juliet = "juliet@example.com"
	k := newWebKeys(t)
	reg := Registration{
		Account: juliet, Key: phone2, Wishes: notification2(k.webPush()).Wishes,
	}
	plain := Registration{
		Account: juliet, Service: "push.example.net", Node: "n1",
	}
	a := inside.NewAccount(juliet, nil, []Registration{reg, plain})
	var d Decision
	var e Effects
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range 50 {
		st := Stanza{
			ID: fmt.Sprint("m", i), From: "romeo@example.net/x", To: juliet, Kind: KindMessage,
			Class: ClassImportant, Content: ContentText, Body: fmt.Sprint("hunter2-", i),
		}
		st.XML = "<message><body>" + st.Body + "</body></message>"
		if i%2 == 1 {
			st.XML = "<message><body>" + st.Body + "</body><x>" + strings.Repeat("x", 16<<10) +
				"</x></message>"
		}
		a.Handle(Offline{Account: juliet, Stanza: st},
			Facts{Now: now, Number: uint64(i + 1)}, &d)
	}
	snapshot, err := a.MarshalBinary()
	require.NoError(t, err)
	assert.NotContains(t, string(snapshot), "hunter2")
	a.Due(now, nil, &e)
	n, ok := a.Begin(phone2, now, &e)
	require.True(t, ok)
	require.Len(t, n.Carried, 8)
	for i, c := range n.Carried {
		assert.Equal(t, fmt.Sprint("hunter2-", 42+i), c.Stanza.Body)
		assert.Equal(t, i%2 == 1, c.Stanza.XML == "")
		assert.NotNil(t, c.Send)
	}
	other, ok := a.Begin(plain.Key, now, &e)
	require.True(t, ok)
	assert.Empty(t, other.Carried)
	assert.Nil(t, other.Wishes)

	// After a restart, the stanzas have no text.
	b, err := inside.RestoreAccount(juliet, nil, snapshot)
	require.NoError(t, err)
	b.Load([]Registration{reg, plain}, now, &e)
	b.Due(now, nil, &e)
	n, ok = b.Begin(phone2, now, &e)
	require.True(t, ok)
	require.Len(t, n.Carried, 8)
	assert.Empty(t, n.Carried[7].Stanza.Body+n.Carried[7].Stanza.XML)
	assert.Equal(t, 50, n.Count)
}

// TestContactIsMissing checks a host that offers Push 2.0 without a contact
// that push services accept. When a client first requests a token, this must be
// logged once, and returned as an error each time with Config.Strict. A valid
// contact must reach the Publisher.
func TestContactIsMissing(t *testing.T) {
	token := newWebKeys(t).webPush()
	noToken := *token
	noToken.TokenKey = wishes.Secret{}
	for _, c := range []struct {
		contact string
		send    *wishes.WebPush
		missing bool
	}{
		{"", token, true},
		{"xmpp:ops@example.com", token, true},
		{"mailto: <ops@example.com>", token, true},
		{"mailto:ops@example.com", token, false},
		{"https://example.com/ops", token, false},
		{"", &noToken, false},
		{"", nil, false},
	} {
		var log bytes.Buffer
		var svc double.Publisher
		e, err := New(Config{
			Host: "example.com", Store: NewMemoryStore(),
			Policy: Policy{Contact: c.contact}, Strict: true,
			Logger:    slog.New(slog.NewTextHandler(&log, nil)),
			Publisher: &svc,
		})
		require.NoError(t, err)
		_, err = e.Handle(t.Context(),
			SessionOpen{Session: device, JID: device.Account + "/phone"})
		require.NoError(t, err)
		for range 2 {
			_, err = e.Handle(t.Context(), PushEnable{
				Session: device, Service: "push.example.net", Node: Push2Node,
				Wishes: &wishes.Wishes{Push2: &wishes.Push2{
					Client: wishes.NewSecret("c"), Matches: []wishes.Match{{Send: c.send}},
				}},
			})
			assert.Equal(t, c.missing, errors.Is(err, ErrMisuse), "%q: %v", c.contact, err)
		}
		warnings := 0
		if c.missing {
			warnings = 1
		}
		assert.Equal(t, warnings, strings.Count(log.String(), "Policy.Contact"), "%q: %s",
			c.contact, log.String())
		handle(t, e, Ping{Account: device.Account})
		require.NoError(t, e.Close(t.Context()))
		if !c.missing {
			assert.Equal(t, c.contact, svc.Published()[0].Contact)
		}
	}
}

// TestPush2Matches checks Push 2.0 if several matches select a stanza. One that
// sends the content must be used, and the shortest grace period must apply.
func TestPush2Matches(t *testing.T) {
	send := &wishes.WebPush{}
	key := Key{Service: "push.example.net", Node: Push2Node + "phone"}
	phone := SessionID{Account: juliet, ID: "desk"}
	for _, c := range []struct {
		matches []wishes.Match
		match   int
		carries int
		after   time.Duration
	}{
		{[]wishes.Match{{}}, 1, 0, 0},
		{[]wishes.Match{{}, {Send: send}}, 2, 1, 0},
		{[]wishes.Match{{Send: send}, {}}, 1, 1, 0},
		{[]wishes.Match{{Send: send}, {Send: send}}, 1, 1, 0},
		{[]wishes.Match{{Grace: time.Minute}, {Grace: time.Hour}}, 1, 0, time.Minute},
		{[]wishes.Match{{Grace: time.Hour}, {Grace: time.Minute}}, 1, 0, time.Minute},
		{[]wishes.Match{{Grace: time.Hour}, {Profile: wishes.MatchArchived}}, 1, 0, time.Hour},
		{[]wishes.Match{{Profile: wishes.MatchArchived, Send: send}, {}}, 2, 0, 0},
	} {
		r := Registration{
			Account: juliet, Key: key, Wishes: &wishes.Wishes{
				Push2: &wishes.Push2{Client: wishes.NewSecret("c"), Matches: c.matches},
			},
		}
		a := newTold(t, nil, r)
		a.Handle(SessionOpen{Session: phone, JID: juliet + "/desk"}, Facts{Now: a.now}, &a.d)
		a.Handle(SessionActive{Session: phone}, Facts{Now: a.now}, &a.d)
		a.message()
		require.Len(t, a.d.Verdicts, 1)
		assert.Equal(t, c.match, a.d.Verdicts[0].Match, "%+v", c.matches)
		if c.after > 0 {
			assert.Equal(t, a.now.Add(c.after), a.Next().UTC(), "%+v", c.matches)
			a.now = a.Next()
		}
		assert.Len(t, a.begin().Carried, c.carries, "%+v", c.matches)
	}

	// The end of a call can use any match, preferably one that sends the
	// content. Registrations of XEP-0357 have no matches.
	for _, matches := range [][]wishes.Match{nil, {{}}, {{}, {Send: send}}} {
		r := registered("n1")[0]
		if matches != nil {
			r.Key, r.Wishes = key, &wishes.Wishes{
				Push2: &wishes.Push2{Client: wishes.NewSecret("c"), Matches: matches},
			}
		}
		a := newTold(t, nil, r)
		for _, content := range []Content{ContentCall, ContentCallEnd} {
			a.message(func(st *Stanza) {
				st.Content, st.Class = content, content.Class()
				st.Details = &Details{Call: &Call{ID: "c1"}}
				if content == ContentCallEnd {
					st.Details.Call.Action = CallRetract
				}
			})
			require.True(t, a.d.Notifies())
			assert.Equal(t, len(matches), a.d.Verdicts[0].Match)
			assert.Len(t, a.begin().Carried, max(len(matches)-1, 0))
			a.end(Reply{})
			a.now = a.now.Add(time.Minute / 2)
		}
	}
}

// TestPush2HangUp checks that the end of a call has a high priority, and that
// it does not pass this on to the other stanzas of its notification.
func TestPush2HangUp(t *testing.T) {
	n := notification2(nil,
		Carried{Stanza: Stanza{Content: ContentReceipt}},
		Carried{Stanza: Stanza{Content: ContentCallEnd}})
	n.CallEnd = true
	for i, want := range []string{"low", "high"} {
		got := both2(t, &n.Split()[i])[0].Notification
		assert.Equal(t, want, got.Priority)
		assert.Nil(t, got.VoIP)
	}
}

// TestEventsLeaveFullNotificationFirst checks that new avatars do not displace
// a text. An event that the host has made important stays.
func TestEventsLeaveFullNotificationFirst(t *testing.T) {
	a := newTold(t, nil, wantingContent(t)...)
	a.message(func(st *Stanza) {
		st.From = "alarm.example.net"
		st.Content = ContentEvent
	})
	a.message()
	a.message()
	for i := range 8 {
		a.message(func(st *Stanza) {
			st.From = fmt.Sprintf("contact%d@example.net", i)
			st.Class = ClassPlain
			st.Content = ContentEvent
		})
	}
	carried := a.begin().Carried
	require.Len(t, carried, 8)
	for _, c := range carried[:3] {
		assert.Equal(t, ClassImportant, c.Stanza.Class)
	}
}
