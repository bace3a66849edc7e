package docs

import (
	"context"
	"crypto/rand"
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
		if n.Body != "" {
			n.Body = "New Message!"
		}
	}
	return ""
}

// TestChangesWithoutRestart follows the advice of hosts.md for blocking a push
// service and for hiding texts.
func TestChangesWithoutRestart(t *testing.T) {
	synctest.Test(t, changeWithoutRestart)
}

func changeWithoutRestart(t *testing.T) {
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
	phone.ToClient(phone.FromClient(pushhost.XML(enable)))
	phone.Close()

	// write reports a message, and returns the XML of its publishes.
	write := func() string {
		host.Message(juliet, rand.Text(), pushhost.XML(message))
		time.Sleep(time.Minute)
		var xml []byte
		for _, n := range recorder.Take() {
			xml = n.AppendStanza(xml, "example.com", "1")
		}
		return string(xml)
	}
	const private = `romeo@|>Hi<`
	assert.Regexp(t, private, write())

	veto.set("", true)
	hidden := write()
	assert.NotRegexp(t, private, hidden)
	assert.Contains(t, hidden, "New Message!", "want an alert")

	veto.set("push.example.net", false)
	assert.Empty(t, write())

	veto.set("", false)
	assert.Regexp(t, private, write())
}
