package docs

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// switches is a Vetoer that is changed while the server runs.
type switches struct {
	mu        sync.Mutex
	blocked   string // a push service
	hideTexts bool
}

func (s *switches) set(blocked string, hideTexts bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.blocked = blocked
	s.hideTexts = hideTexts
}

func (*switches) VetoStanza(*push.Registration, push.Stanza) string { return "" }

func (s *switches) VetoPublish(_ context.Context, n *push.Notification) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n.Service == s.blocked {
		return "blocked by the operator"
	}
	if s.hideTexts {
		n.Sender = ""
		n.Carried = nil
		if n.Body != "" {
			n.Body = "New Message!"
		}
	}
	return ""
}

// TestChangesWithoutRestart follows the advice of hosts.md for blocking a push
// service and for hiding texts.
func TestChangesWithoutRestart(t *testing.T) {
	encode := base64.StdEncoding.EncodeToString
	secret := encode([]byte("0123456789abcdef"))
	key, err := ecdh.P256().GenerateKey(rand.Reader)
	require.NoError(t, err)
	tigase := `<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone">
		<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">` + secret + `</encrypt>
		</enable></iq>`
	push2 := `<iq type="set" id="1"><enable xmlns="urn:xmpp:push2:0">
		<service>push.example.net</service><client>phone</client>
		<match profile="urn:xmpp:push2:match:important">
		<send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0">
		<ua-public>` + encode(key.PublicKey().Bytes()) + `</ua-public>
		<auth-secret>` + secret + `</auth-secret></send></match></enable></iq>`
	for name, request := range map[string]string{"plain": enable, "Tigase": tigase, "2.0": push2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { changeWithoutRestart(t, request) })
		})
	}
}

func changeWithoutRestart(t *testing.T, request string) {
	var recorder pushtest.Recorder
	var veto switches
	host, _, err := pushhost.New(push.Config{
		Host:      "example.com",
		Publisher: &recorder,
		Veto:      &veto,
		Policy:    push.Policy{IncludeSender: true, IncludeBody: true},
	}, push.New)
	require.NoError(t, err)
	defer host.Close(t.Context())
	phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
	phone.ToClient(phone.FromClient(pushhost.XML(request)))
	phone.Close()

	// write reports a message, and returns the XML of its publishes.
	write := func() string {
		host.Message(juliet, rand.Text(), pushhost.XML(message))
		time.Sleep(time.Minute)
		var xml []byte
		for _, n := range recorder.Take() {
			xml = n.AppendStanza(xml, "example.com", "1")
		}
		t.Logf("%s", xml)
		return string(xml)
	}
	const private = `romeo@|>Hi<|<encrypted`
	assert.Regexp(t, private, write())

	veto.set("", true)
	hidden := write()
	assert.NotRegexp(t, private, hidden)
	assert.Regexp(t, `New Message!|<priority>normal`, hidden, "want an alert")

	veto.set("push.example.net", false)
	assert.Empty(t, write())

	veto.set("", false)
	assert.Regexp(t, private, write())
}
