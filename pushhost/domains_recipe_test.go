package pushhost_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// This file tests the Publisher of ExampleNew_severalDomains.

func TestRoutersAsPublisher(t *testing.T) {
	pushtest.Publisher(t, func(_ testing.TB, service func([]byte) [][]byte) push.Publisher {
		rs := new(routers)
		rs.route = func(_ context.Context, from, _ string, iq []byte) error {
			for _, reply := range service(iq) {
				rs.reply(from, reply)
			}
			return nil
		}
		return rs
	})
}

// The server writes its domain as DNS does. If the reply did not find its
// Router, the phone would ring for each repeat.
func TestRoutersWithASCIIDomain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domain = "xn--mller-kva.example"
		var publishes atomic.Int32
		rs := new(routers)
		rs.route = func(_ context.Context, _, to string, iq []byte) error {
			publishes.Add(1)
			sent, err := push.ParseStanza("", iq)
			const result = `<iq type="result" from=%q to=%q id=%q/>`
			rs.reply(domain, fmt.Appendf(nil, result, to, domain, sent.MessageID))
			return err
		}
		host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: rs}, push.New)
		require.NoError(t, err)
		defer host.Close(t.Context())

		phone := host.Open(pushhost.Client{JID: "info@" + domain + "/phone"})
		phone.ToClient(phone.FromClient(pushhost.XML(`<iq type="set" id="1">
			<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`)))
		phone.Close()
		host.Message("info@"+domain, "1", pushhost.XML(
			`<message from="romeo@example.net/orchard" type="chat"><body>Hi</body></message>`))
		time.Sleep(time.Hour)
		assert.EqualValues(t, 1, publishes.Load())
	})
}
