package pushhost_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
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

// A Host writes a domain in Unicode, and events by hand keep the server's
// spelling. If a reply did not find its Router, the phone would ring for each
// repeat.
func TestRoutersWithOtherSpellings(t *testing.T) {
	for _, c := range []struct{ ofAccount, ofReply string }{
		{"müller.example", "xn--mller-kva.example"},
		{"xn--mller-kva.example", "xn--mller-kva.example"},
		{"example.org", "Example.ORG"},
	} {
		synctest.Test(t, func(t *testing.T) {
			rs := new(routers)
			rs.route = func(_ context.Context, _, to string, iq []byte) error {
				sent, err := push.ParseStanza("", iq)
				const result = `<iq type="result" from=%q to=%q id=%q/>`
				rs.reply(c.ofReply, fmt.Appendf(nil, result, to, c.ofReply, sent.MessageID))
				return err
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			n := &push.Notification{
				Account: "info@" + c.ofAccount, Key: push.Key{Service: pushtest.Service},
			}
			assert.NoError(t, rs.Publish(ctx, n), c)
		})
	}
}
