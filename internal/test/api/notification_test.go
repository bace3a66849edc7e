package api

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the stanzas of XEP-0357, and the encrypted payload of Tigase.

var (
	_ xmlstream.Marshaler = (*Notification)(nil)
	_ xmlstream.WriterTo  = (*Notification)(nil)
	_ xml.Marshaler       = (*Notification)(nil)
	_ xmlstream.Marshaler = PublishIQ{}
	_ xmlstream.WriterTo  = PublishIQ{}
	_ xml.Marshaler       = PublishIQ{}
	_ xmlstream.Marshaler = (*Answer)(nil)
	_ xmlstream.WriterTo  = (*Answer)(nil)
	_ xml.Marshaler       = (*Answer)(nil)
)

// full returns a notification in which all fields are set.
func full() *Notification {
	return &Notification{
		Account: "juliet@example.com",
		Service: "push.example.net", Node: "yxs32uqsflafdk3iuqo",
		Unread: 3,
		Sender: "romeo@example.org/orchard",
		Body:   "Wherefore art thou?",
		Options: []Field{
			{Var: "FORM_TYPE", Type: "hidden", Values: []string{"http://jabber.org/protocol/pubsub#publish-options"}},
			{Var: "secret", Values: []string{"eruio234vzxc2kla-91"}},
		},
	}
}

func TestNotificationAppendStanza(t *testing.T) {
	// This is example 9 of XEP-0357 §7, with the form types that XEP-0004
	// requires.
	const want = `<iq type='set' from='example.com' to='push.example.net' id='i1'>
<pubsub xmlns='http://jabber.org/protocol/pubsub'>
<publish node='yxs32uqsflafdk3iuqo'><item><notification xmlns='urn:xmpp:push:0'>
<x xmlns='jabber:x:data' type='submit'>
<field var='FORM_TYPE' type='hidden'><value>urn:xmpp:push:summary</value></field>
<field var='message-count'><value>3</value></field>
<field var='last-message-sender'><value>romeo@example.org/orchard</value></field>
<field var='last-message-body'><value>Wherefore art thou?</value></field>
</x></notification></item></publish>
<publish-options><x xmlns='jabber:x:data' type='submit'>
<field var='FORM_TYPE' type='hidden'><value>http://jabber.org/protocol/pubsub#publish-options</value></field>
<field var='secret'><value>eruio234vzxc2kla-91</value></field>
</x></publish-options></pubsub></iq>`
	assert.Equal(t, canonical(t, []byte(strings.ReplaceAll(want, "\n", ""))),
		canonical(t, full().AppendStanza(nil, "example.com", "i1")))
}

// sameDocument checks that both encodings of n have the same content.
func sameDocument(t testing.TB, n *Notification, id string) {
	to, err := jid.Parse(n.Service)
	require.NoError(t, err)
	bytes := n.AppendStanza(nil, "example.com", id)
	tokens, err := xml.Marshal(PublishIQ{
		ID: id, From: jid.MustParse("example.com"), To: to, Notification: n,
	})
	require.NoError(t, err)
	require.Equal(t, canonical(t, bytes), canonical(t, tokens))
}

// FuzzPublish checks that any strings keep their meaning in both encodings. If
// encoding/xml parses the document, it must have the same structure and
// strings, with U+FFFD in place of characters that XML does not allow.
func FuzzPublish(f *testing.F) {
	for _, s := range []string{
		"", "n1", `"'<>&`, "]]><!--", "\x00\x1f\x7f\u0085\ufffe\uffff\ufffd", "\xff\xc3", "\x80",
		"\t\r\n \u2028", "&#0;", "\U0001f4f1",
	} {
		f.Add(s, s, s, s, s, s, 1)
	}
	f.Fuzz(func(t *testing.T, id, node, sender, body, name, value string, unread int) {
		n := &Notification{
			Service: "push.example.net", Node: node, Unread: unread, Sender: sender,
			Body: body,
			Options: []Field{
				{Var: name, Type: value, Values: []string{value, "", name}},
				{Values: []string{body}}, {Var: name},
			},
		}
		if id != "" {
			sameDocument(t, n, id)
		}
		iq := n.AppendStanza(nil, "example.com", id)
		var doc struct {
			XMLName xml.Name `xml:"iq"`
			ID      string   `xml:"id,attr"`
			To      string   `xml:"to,attr"`
			From    string   `xml:"from,attr"`
			Publish []struct {
				Node   string `xml:"node,attr"`
				Fields []struct {
					Var    string   `xml:"var,attr"`
					Values []string `xml:"value"`
				} `xml:"item>notification>x>field"`
			} `xml:"http://jabber.org/protocol/pubsub pubsub>publish"`
		}
		require.NoError(t, xml.Unmarshal(iq, &doc))
		require.Equal(t, said(id), doc.ID)
		require.Equal(t, "push.example.net", doc.To)
		require.Equal(t, "example.com", doc.From)
		require.Len(t, doc.Publish, 1)
		require.Equal(t, said(node), doc.Publish[0].Node)
		summary := map[string]string{}
		for _, f := range doc.Publish[0].Fields {
			require.Len(t, f.Values, 1)
			summary[f.Var] = f.Values[0]
		}
		want := map[string]string{"FORM_TYPE": "urn:xmpp:push:summary"}
		if unread > 0 {
			want["message-count"] = fmt.Sprint(unread)
		}
		if sender != "" {
			want["last-message-sender"] = said(sender)
		}
		if body != "" {
			want["last-message-body"] = said(body)
		}
		require.Equal(t, want, summary)
		require.Equal(t, []Field{
			{Var: said(name), Type: said(value), Values: []string{said(value), "", said(name)}},
			{Values: []string{said(body)}}, {Var: said(name)},
		}, publishedOptions(t, iq))
	})
}

// said returns s as XML can represent it.
func said(s string) string {
	var b strings.Builder
	for _, r := range s { // range has already replaced invalid UTF-8 by U+FFFD
		if r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff {
			r = '\ufffd'
		}
		b.WriteRune(r)
	}
	return b.String()
}

func TestPublishWithoutOptions(t *testing.T) {
	n := &Notification{Service: "push.example.net"}
	sameDocument(t, n, "i1")
	assert.NotContains(t, string(n.AppendStanza(nil, "example.com", "i1")), "publish-options")
	sameDocument(t, full(), "i1")
	n.Wishes = &wishes.Wishes{Jingle: true}
	sameDocument(t, n, "i1")
	assert.NotContains(t, string(n.AppendStanza(nil, "example.com", "i1")), "priority")
	n.Wishes = &wishes.Wishes{Priority: true}
	sameDocument(t, n, "i1")
	r := n.TokenReader()
	for {
		tok, err := r.Token()
		if err != nil {
			assert.Equal(t, io.EOF, err)
			assert.Nil(t, tok)
			break
		}
		require.NotNil(t, tok)
	}

	var b bytes.Buffer
	require.NoError(t, xml.NewEncoder(&b).Encode(full()))
	assert.True(t, strings.HasPrefix(b.String(),
		`<pubsub xmlns="http://jabber.org/protocol/pubsub">`), "%s", b.String())
}

// TestMessageCountOfZero checks that a count of zero is sent only to a device
// that shows a higher one.
func TestMessageCountOfZero(t *testing.T) {
	n := full()
	n.Unread = 0
	assert.NotContains(t, string(n.AppendStanza(nil, "example.com", "i1")), "message-count")
	n.TellZero = true
	assert.Contains(t, string(n.AppendStanza(nil, "example.com", "i1")),
		`<field var="message-count"><value>0</value>`)
}

// TestNotificationTokens reads all tokens before it uses them, as a host may do
// that converts them to its own elements.
func TestNotificationTokens(t *testing.T) {
	var tokens []xml.Token
	r := full().TokenReader()
	for {
		token, err := r.Token()
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		tokens = append(tokens, token)
	}
	assert.Equal(t, xml.StartElement{
		Name: xml.Name{Space: "http://jabber.org/protocol/pubsub", Local: "pubsub"},
		Attr: []xml.Attr{},
	}, tokens[0])
	assert.Contains(t, tokens, xml.CharData("Wherefore art thou?"))
}

func BenchmarkPublish(b *testing.B) {
	n := full()
	b.Run("encoding=append", func(b *testing.B) {
		buf := n.AppendStanza(nil, "example.com", "CMTNBVKPNYZKVY5FWMWFNPBLRG")
		b.SetBytes(int64(len(buf)))
		b.ReportAllocs()
		for b.Loop() {
			buf = n.AppendStanza(buf[:0], "example.com", "CMTNBVKPNYZKVY5FWMWFNPBLRG")
		}
	})
	b.Run("encoding=tokens", func(b *testing.B) {
		iq := PublishIQ{
			ID: "CMTNBVKPNYZKVY5FWMWFNPBLRG", From: jid.MustParse("example.com"),
			To: jid.MustParse("push.example.net"), Notification: n,
		}
		b.ReportAllocs()
		for b.Loop() {
			if _, err := iq.WriteXML(xmlstream.Discard()); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// FORM_TYPE is sent as XEP-0068 requires, even if an earlier version stored it
// in another form. Other fields are sent as they are.
func TestFormTypeIsCorrected(t *testing.T) {
	const formType = `<field var="FORM_TYPE" type="hidden"><value>urn:x</value></field>`
	const secret = `<field var="secret"><value> s </value></field>`
	for _, fields := range [][]Field{
		{{Var: "FORM_TYPE", Values: []string{"urn:x"}}},
		{{Var: "FORM_TYPE", Type: "text-single", Values: []string{"\n urn:x ", "urn:y"}}},
		{{Var: "FORM_TYPE"}, {Var: "FORM_TYPE", Values: []string{"urn:x"}}, {Var: "FORM_TYPE", Values: []string{"urn:y"}}},
	} {
		n := Notification{
			Options: append(fields, Field{Var: "secret", Values: []string{" s "}}),
		}
		before := fmt.Sprint(n.Options)
		assert.Contains(t, string(n.AppendStanza(nil, "example.com", "1")),
			`<publish-options><x xmlns="jabber:x:data" type="submit">`+formType+secret+`</x>`)
		assert.Equal(t, before, fmt.Sprint(n.Options))
	}
}

// sealedIQ contains what a push service can read in an encrypted publish.
type sealedIQ struct {
	XMLName      xml.Name `xml:"iq"`
	Notification struct {
		Form      *struct{} `xml:"jabber:x:data x"`
		Priority  *string   `xml:"tigase:push:priority:0 priority"`
		Encrypted *struct {
			IV   string `xml:"iv,attr"`
			Type string `xml:"type,attr"`
			Text string `xml:",chardata"`
		} `xml:"tigase:push:encrypt:0 encrypted"`
	} `xml:"pubsub>publish>item>notification"`
}

var sealKey = []byte("hunter2-16bytes!")

func sealing(carried ...Stanza) *Notification {
	n := &Notification{
		Account: "juliet@example.com", Service: "push.example.net", Node: "n1",
		Unread: 7,
		Wishes: &wishes.Wishes{
			Priority: true, Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(sealKey)),
			},
		},
		// These fields would be in the unencrypted form.
		Sender: "form-sender@example.net", Body: "form body", Class: ClassPlain,
	}
	for _, st := range carried {
		n.Carried = append(n.Carried, Carried{Stanza: st})
		n.Class = max(n.Class, st.Class)
	}
	return n
}

// publishedBoth returns the publish in both encodings.
func publishedBoth(t *testing.T, n *Notification) [][]byte {
	tokens, err := xml.Marshal(PublishIQ{Notification: n})
	require.NoError(t, err)
	return [][]byte{n.AppendStanza(nil, "example.com", "id1"), tokens}
}

// unsealed decrypts the payload and checks the tag, as a client does.
func unsealed(t *testing.T, stanza []byte) (payload map[string]any, iq sealedIQ) {
	require.NoError(t, xml.Unmarshal(stanza, &iq), "%s", stanza)
	require.NotNil(t, iq.Notification.Encrypted, "%s", stanza)
	iv, err := base64.StdEncoding.DecodeString(iq.Notification.Encrypted.IV)
	require.NoError(t, err)
	require.Len(t, iv, 12)
	text, err := base64.StdEncoding.DecodeString(iq.Notification.Encrypted.Text)
	require.NoError(t, err)
	block, err := aes.NewCipher(sealKey)
	require.NoError(t, err)
	aead, err := cipher.NewGCM(block)
	require.NoError(t, err)
	plain, err := aead.Open(nil, iv, text, nil)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(plain, &payload))
	return payload, iq
}

func stanzaOf(t testing.TB, data string) Stanza {
	st, err := ParseStanza("m1", []byte(data))
	require.NoError(t, err)
	return st
}

func TestEncryptedPayload(t *testing.T) {
	for _, tt := range []struct {
		name     string
		stanzas  []string
		payload  string
		typ      string
		priority string
	}{
		{"a message", []string{
			`<message from='romeo@example.net/orchard' type='chat'><body>Wherefore "art" thou, &lt;Romeo&gt;?</body></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net","type":"chat","message":"Wherefore \"art\" thou, <Romeo>?"}`,
			"", "high"},
		{"room message", []string{
			`<message from='hall@rooms.example.com/Nurse' type='groupchat'><body>hi</body></message>`,
		},
			`{"unread":7,"sender":"hall@rooms.example.com","type":"groupchat","nickname":"Nurse","message":"hi"}`,
			"", "high"},
		{"private message in a room", []string{
			`<message from='hall@rooms.example.com/Nurse' type='chat'><body>hi</body><x xmlns='http://jabber.org/protocol/muc#user'/></message>`,
		},
			`{"unread":7,"sender":"hall@rooms.example.com","type":"chat","nickname":"Nurse","message":"hi"}`,
			"", "high"},
		{"end-to-end encrypted, fallback text left out", []string{
			`<message from='romeo@example.net/orchard' type='chat'><body>you cannot read this</body><encrypted xmlns='eu.siacs.conversations.axolotl'><payload/></encrypted></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net","type":"chat"}`, "", "high"},
		{"a call", []string{
			`<message from='romeo@example.net/orchard' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='call#1'><description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'/><description xmlns='urn:xmpp:jingle:apps:rtp:1' media='video'/></propose></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net/orchard","type":"call","sid":"call#1","media":["audio","video"]}`,
			"voip", "high"},
		{"a call that the user has rejected on another device", []string{
			`<message from='juliet@example.com/laptop' to='romeo@example.net/orchard' type='chat'><reject xmlns='urn:xmpp:jingle-message:0' id='call#1'/></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net","type":"call","sid":"call#1"}`, "", "low"},
		{"the end of a call without a Jingle session", []string{
			`<message from='romeo@example.net/orchard' type='chat'><retract xmlns='urn:xmpp:call-invites:0' id='call#1'/></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net","type":"chat"}`, "", "low"},
		{"subscription request", []string{`<presence from='romeo@example.net' type='subscribe'/>`},
			`{"unread":7,"sender":"romeo@example.net","type":"unknown"}`, "", "high"},
		{"the newest of two", []string{
			`<message from='paris@example.net/x' type='chat'><body>first</body></message>`,
			`<message from='romeo@example.net/y' type='chat'><body>second</body></message>`,
		},
			`{"unread":7,"sender":"romeo@example.net","type":"chat","message":"second"}`,
			"", "high"},
		{"message from the room itself", []string{
			`<message from='hall@rooms.example.com' type='groupchat'><body>hi</body></message>`,
		},
			`{"unread":7,"sender":"hall@rooms.example.com","type":"groupchat","message":"hi"}`,
			"", "high"},
		{"silent wake-up", nil, `{"unread":7}`, "", "low"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var sts []Stanza
			for _, s := range tt.stanzas {
				sts = append(sts, stanzaOf(t, s))
			}
			for _, stanza := range publishedBoth(t, sealing(sts...)) {
				payload, iq := unsealed(t, stanza)
				got, err := json.Marshal(payload)
				require.NoError(t, err)
				assert.JSONEq(t, tt.payload, string(got))
				assert.Equal(t, tt.typ, iq.Notification.Encrypted.Type)
				assert.Equal(t, tt.priority, *iq.Notification.Priority)
				// The stanza contains no unencrypted form.
				assert.Nil(t, iq.Notification.Form)
				for _, readable := range []string{
					"romeo", "Romeo", "form", "message-count", "hi<", "hunter2", "call#1",
				} {
					assert.NotContains(t, strings.ReplaceAll(string(stanza),
						iq.Notification.Encrypted.Text, ""), readable)
				}
			}
		})
	}
}

func TestEncryptedPayloadSize(t *testing.T) {
	for _, size := range []int{wishes.MinPayloadBytes, 300, 512, 0, 4096} {
		limit := size
		if size == 0 {
			limit = 3000
		}
		for name, body := range map[string]string{
			"letters": strings.Repeat("x", 2048), "umlauts": strings.Repeat("ä", 1024),
			"escapes": strings.Repeat("\"\n<", 682), "emoji": strings.Repeat("🤦", 512),
			"not UTF-8":        strings.Repeat("\xff", 2048),
			"not UTF-8 either": strings.Repeat("\x80", 2048),
		} {
			st := stanzaOf(t,
				`<message from='romeo@example.net/orchard' type='chat'><body>x</body></message>`)
			st.Body = body
			n := sealing(st)
			n.Wishes.Encryption.MaxSize = size
			payload, iq := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
			assert.LessOrEqual(t, len(iq.Notification.Encrypted.Text)+64, limit, name)
			message, _ := payload["message"].(string)
			assert.True(t, utf8.ValidString(message))
			if !strings.HasPrefix(name, "not UTF-8") {
				assert.True(t, strings.HasPrefix(body, message),
					"%s: the text was cut within a character", name)
			}
			if name == "letters" && size >= 512 {
				assert.Greater(t, len(message), min(2048, (limit-64)*3/4-100)-1,
					"the text was cut more than necessary")
			}
			if name == "escapes" {
				assert.InDelta(t, limit, len(iq.Notification.Encrypted.Text)+64, 8,
					"the markup was cut more than necessary")
			}
		}
		st := stanzaOf(t,
			`<message from='romeo@example.net/orchard' type='groupchat'><body>x</body></message>`)
		st.From = "romeo@example.net/" + strings.Repeat("n", 1000)
		n := sealing(st)
		n.Wishes.Encryption.MaxSize = wishes.MinPayloadBytes
		payload, iq := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
		assert.LessOrEqual(t, len(iq.Notification.Encrypted.Text)+64, wishes.MinPayloadBytes)
		assert.Equal(t, "romeo@example.net", payload["sender"])
		assert.NotContains(t, payload, "nickname")
	}

	// If no field of the stanza fits, the payload only contains the count. A
	// Store may return a limit that no client can request, in which not even
	// the count fits.
	call := stanzaOf(t, `<message from='romeo@example.net/orchard' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='c1'/></message>`)
	for _, c := range []struct {
		from, sid string
		size      int
	}{{strings.Repeat("r", 500), "c1", 256}, {"", strings.Repeat("c", 500), 256},
		{"romeo@example.net/orchard", "c1", 1}} {
		st := call
		st.From, st.Details = c.from, &Details{Call: &Call{ID: c.sid}}
		n := sealing(st)
		n.Wishes.Encryption.MaxSize = c.size
		payload, iq := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
		assert.Equal(t, map[string]any{"unread": 7.0, "type": "call"}, payload)
		assert.Equal(t, "voip", iq.Notification.Encrypted.Type)
	}
	call.Details = &Details{Target: "m0"} // a host can create it like this
	payload, _ := unsealed(t, sealing(call).AppendStanza(nil, "example.com", "i"))
	assert.Equal(t, map[string]any{
		"unread": 7.0, "type": "call", "sender": "romeo@example.net/orchard", "media": []any{},
	}, payload)
}

// TestEncryptedPayloadOfLongSender checks that a message's sender is left out
// if it does not fit.
func TestEncryptedPayloadOfLongSender(t *testing.T) {
	st := stanzaOf(t, `<message type='chat'><body>x</body></message>`)
	st.From = strings.Repeat("r", 500) + "@example.net"
	n := sealing(st)
	n.Wishes.Encryption.MaxSize = wishes.MinPayloadBytes
	payload, _ := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
	assert.Equal(t, map[string]any{"unread": 7.0, "type": "chat"}, payload)
}

// TestEncryptedPayloadOfUnknownCallEnd uses the end of a call that a host has
// created without Details. The payload names no call.
func TestEncryptedPayloadOfUnknownCallEnd(t *testing.T) {
	n := sealing(Stanza{From: "romeo@example.net/orchard", Content: ContentCallEnd})
	payload, _ := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
	assert.Equal(t,
		map[string]any{"unread": 7.0, "type": "chat", "sender": "romeo@example.net"}, payload)
}

// TestEncryptedWakeUp checks that a wake-up without unread messages is
// encrypted too, unless it is meant to remove the badge.
func TestEncryptedWakeUp(t *testing.T) {
	n := sealing()
	n.Unread = 0
	payload, _ := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
	assert.Equal(t, map[string]any{"unread": 0.0}, payload)
	n.TellZero = true
	assert.NotContains(t, string(n.AppendStanza(nil, "example.com", "i")), "<encrypted")
}

func TestEncryptedPayloadNonce(t *testing.T) {
	n := sealing(stanzaOf(t,
		`<message from='romeo@example.net/orchard' type='chat'><body>x</body></message>`))
	ivs := map[string]bool{}
	for range 1000 {
		_, iq := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
		ivs[iq.Notification.Encrypted.IV] = true
	}
	assert.Len(t, ivs, 1000)
}

// TestEncryptionWithInvalidKey uses an invalid key, which only a Store can
// return. Nothing may be sent unencrypted.
func TestEncryptionWithInvalidKey(t *testing.T) {
	n := sealing(stanzaOf(t,
		`<message from='romeo@example.net/orchard' type='chat'><body>x</body></message>`))
	n.Wishes.Encryption.Key = wishes.NewSecret("short")
	for _, stanza := range publishedBoth(t, n) {
		assert.Contains(t, string(stanza), `<notification xmlns="urn:xmpp:push:0">`)
		assert.NotContains(t, string(stanza), `<encrypted`)
		assert.NotContains(t, string(stanza), `<x `)
		assert.NotContains(t, string(stanza), `romeo`)
	}
}

// decryptors are two independent implementations of AES-GCM. Each reads the
// key, the IV and the text as lines in hexadecimal. The exit status is not zero
// if the tag is wrong.
var decryptors = []struct {
	name  string
	probe []string
	run   []string
}{
	{"python3-cryptography", []string{"python3", "-c", "import cryptography"},
		[]string{"python3", "-c", `
import sys
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
key, iv, text = (bytes.fromhex(l) for l in sys.stdin.read().split())
sys.stdout.buffer.write(AESGCM(key).decrypt(iv, text, None))`}},
	{"node's OpenSSL", []string{"node", "-e", "require('crypto')"}, []string{"node", "-e", `
const [key, iv, text] = require('fs').readFileSync(0, 'latin1').split('\n').map(l => Buffer.from(l, 'hex'));
const d = require('crypto').createDecipheriv('aes-128-gcm', key, iv);
d.setAuthTag(text.subarray(-16));
process.stdout.write(Buffer.concat([d.update(text.subarray(0, -16)), d.final()]));`}},
}

func TestEncryptedPayloadInterop(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("starts other programs")
	}
	n := sealing(stanzaOf(t, `<message from='romeo@example.net/orchard' type='chat'><body>But, soft! “what light”</body></message>`))
	_, iq := unsealed(t, n.AppendStanza(nil, "example.com", "i"))
	iv, err := base64.StdEncoding.DecodeString(iq.Notification.Encrypted.IV)
	require.NoError(t, err)
	text, err := base64.StdEncoding.DecodeString(iq.Notification.Encrypted.Text)
	require.NoError(t, err)
	for _, d := range decryptors {
		t.Run(d.name, func(t *testing.T) {
			if err := exec.Command(d.probe[0], d.probe[1:]...).Run(); err != nil {
				testenv.Missing(t, "%s is missing: %v", d.name, err)
			}
			open := func(key, iv, text []byte) ([]byte, error) {
				cmd := exec.Command(d.run[0], d.run[1:]...)
				cmd.Stdin = strings.NewReader(hexLines(key, iv, text))
				return cmd.Output()
			}
			plain, err := open(sealKey, iv, text)
			require.NoError(t, err)
			assert.JSONEq(t, `{"unread":7,"sender":"romeo@example.net","type":"chat","message":"But, soft! “what light”"}`,
				string(plain))
			for _, i := range []int{0, len(text) / 2, len(text) - 16, len(text) - 1} {
				forged := bytes.Clone(text)
				forged[i] ^= 1
				_, err := open(sealKey, iv, forged)
				assert.Error(t, err, "decrypted although byte %d was changed", i)
			}
			zeros := append(bytes.Clone(text[:len(text)-16]), make([]byte, 16)...)
			_, err = open(sealKey, iv, zeros)
			assert.Error(t, err, "decrypted with a tag of zeros")
		})
	}
}

func hexLines(bs ...[]byte) string {
	var b strings.Builder
	for _, x := range bs {
		b.WriteString(hex.EncodeToString(x) + "\n")
	}
	return b.String()
}

func BenchmarkSealed(b *testing.B) {
	st := Stanza{
		From: "romeo@example.net/orchard", Type: MessageChat, Content: ContentText,
		Class: ClassImportant, Body: strings.Repeat("Wherefore art thou? ", 5),
	}
	n := sealing(st)
	dst := make([]byte, 0, 4096)
	b.ReportAllocs()
	for b.Loop() {
		dst = n.AppendStanza(dst[:0], "example.com", "id1")
	}
}

// TestSiskinEndToEnd tests the complete path from Siskin's request to enable
// push to the notification that Siskin reads.
func TestSiskinEndToEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const account = "juliet@example.com"
		published := make(chan []byte, 10)
		router := &Router{Host: "example.com"}
		router.Send = func(_ context.Context, to string, iq []byte) error {
			published <- iq
			go router.Reply(to, idIn.FindStringSubmatch(string(iq))[1], nil)
			return nil
		}
		e, err := New(Config{
			Host: "example.com", Store: NewMemoryStore(),
			Publisher: router, Policy: Policy{WakeForAll: true},
		})
		require.NoError(t, err)
		session := SessionID{Account: account, ID: "s1"}
		enable := func(more string) {
			q, err := ParseRequest(session,
				[]byte(set(enableNS+`jid='push.tigase.im' node='n1'>`+more+`</enable>`)))
			require.NoError(t, err)
			require.Nil(t, q.Answer(t.Context(), e).Refusal)
		}
		deliver := func(id, stanza string) []byte {
			st, err := ParseStanza(id, []byte(stanza))
			require.NoError(t, err)
			_, err = e.Handle(t.Context(), Offline{Account: account, Stanza: st})
			require.NoError(t, err)
			return <-published
		}
		const message = `<message from='romeo@example.net/orchard' to='juliet@example.com' type='chat'><body>What light?</body></message>`
		enable(`<priority xmlns='tigase:push:priority:0'/><encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>` +
			b64(sealKey) + `</encrypt>`)
		payload, iq := unsealed(t, deliver("m1", message))
		assert.Equal(t, map[string]any{
			"unread": 1.0, "sender": "romeo@example.net", "type": "chat", "message": "What light?",
		}, payload)
		assert.Equal(t, "high", *iq.Notification.Priority)
		payload, iq = unsealed(t,
			deliver("m2", `<message from='romeo@example.net/orchard' to='juliet@example.com' type='chat'><active xmlns='http://jabber.org/protocol/chatstates'/></message>`))
		assert.Equal(t, map[string]any{"unread": 1.0}, payload,
			"want only the number of unread messages")
		assert.Equal(t, "low", *iq.Notification.Priority)

		// After the client has enabled push without encryption, the unencrypted
		// form is sent again, with the content that the policy allows.
		enable(``)
		plain := string(deliver("m3", message))
		assert.Contains(t, plain, "message-count")
		assert.NotContains(t, plain, "encrypt")
		assert.NotContains(t, plain, "priority")
		assert.NotContains(t, plain, "light")
		require.NoError(t, e.Close(t.Context()))
	})
}

var idIn = regexp.MustCompile(` id="([^"]+)"`)

// TestEncryptedPayloadOfSpoiler checks that a client that shows the payload as
// it is gets only the hint of a spoiler (XEP-0382 §4).
func TestEncryptedPayloadOfSpoiler(t *testing.T) {
	n := sealing(stanzaOf(t,
		`<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">`+
			`<body>Both die.</body><spoiler xmlns="urn:xmpp:spoiler:0">The end</spoiler></message>`))
	payload, _ := unsealed(t, n.AppendStanza(nil, "example.com", "1"))
	assert.Equal(t, "The end", payload["message"])
}

// TestEncryptedPayloadOfReply checks that the payload has the answer, even if
// the quotation before it is longer than any payload (XEP-0461 §3.1).
func TestEncryptedPayloadOfReply(t *testing.T) {
	n := sealing(stanzaOf(t,
		`<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">`+
			`<body>`+strings.Repeat("&gt; é\n", 1000)+`I agree.</body>`+
			`<reply xmlns="urn:xmpp:reply:0" id="m1"/>`+
			`<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0">`+
			`<body start="0" end="4000"/></fallback></message>`))
	payload, _ := unsealed(t, n.AppendStanza(nil, "example.com", "1"))
	assert.Equal(t, "I agree.", payload["message"])
}

// Each banner begins with the answer. A client of Push 2.0 gets a message to
// store, so its text stays whole.
func TestQuotedLinesAreNotShown(t *testing.T) {
	st := stanzaWithXML(t, "m1", "<body>&gt; Where?\nHere</body>")
	assert.Equal(t, "> Where?\nHere", st.Body)

	a := newTold(t, &Policy{IncludeBody: true, CarryStanzas: true}, registered("phone")...)
	a.raiseLater(Offline{Account: juliet, Stanza: st})
	n := a.begin()
	assert.Equal(t, "Here", n.Body)
	assert.Equal(t, "Here", n.Carried[0].Stanza.Body)

	payload, _ := unsealed(t, sealing(st).AppendStanza(nil, "example.com", "1"))
	assert.Equal(t, "Here", payload["message"])

	a = newToldWithContent(t)
	a.raiseLater(Offline{Account: juliet, Stanza: st})
	assert.Equal(t, st.Body, a.begin().Carried[0].Stanza.Body)
}

// TestPendingSubscriptions checks that both encodings contain the number of
// subscription requests, if the host counts them.
func TestPendingSubscriptions(t *testing.T) {
	n := &Notification{Service: "push.example.net", Node: "n1", Unread: 2, Pending: 3}
	for _, text := range []string{string(n.AppendStanza(nil, "example.com", "1")), marshal(t, n)} {
		assert.Contains(t, text, `pending-subscription-count`)
		assert.Contains(t, text, `>3</value>`)
	}
	n.Pending, n.Unread, n.TellZero = 0, 0, true
	for _, text := range []string{string(n.AppendStanza(nil, "example.com", "1")), marshal(t, n)} {
		assert.NotContains(t, text, `pending-subscription-count`)
		assert.Contains(t, text, `message-count`)
		assert.Contains(t, text, `>0</value>`)
	}
}

func marshal(t *testing.T, n *Notification) string {
	b, err := xml.Marshal(n)
	require.NoError(t, err)
	return string(b)
}
