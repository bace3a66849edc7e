package pushhost_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

var benchMessage = []byte(`<message type="chat" from="romeo@example.net/orchard" to="juliet@example.com" id="m1">` +
	`<body>Wherefore art thou?</body><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`)

// connected returns a connected session with stream management and push.
func connected(tb testing.TB) (*pushhost.Host, *pushhost.Session) {
	accept := push.PublisherFunc(func(context.Context, *push.Notification) error { return nil })
	host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: accept}, push.New)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, host.Close(context.Background())) })
	s := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
	s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	require.NotNil(tb, s.FromClient(pushhost.XML(
		`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`)))
	return host, s
}

// BenchmarkToClient measures a message to a connected client, which
// acknowledges after some number of messages.
func BenchmarkToClient(b *testing.B) {
	for _, batch := range []int{30, 1} {
		b.Run(fmt.Sprint("acknowledged=", batch), func(b *testing.B) {
			_, s := connected(b)
			b.ReportAllocs()
			var ack []byte
			for h := 1; b.Loop(); h++ {
				s.ToClient(pushhost.XML(benchMessage))
				if h%batch == 0 {
					ack = fmt.Appendf(ack[:0], `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, uint32(h))
					s.FromClient(pushhost.XML(ack))
				}
			}
		})
	}
}

// BenchmarkMessage measures an archived message until the Engine has decided
// it.
func BenchmarkMessage(b *testing.B) {
	host, _ := connected(b)
	b.ReportAllocs()
	for b.Loop() {
		host.Message("juliet@example.com", "a1", pushhost.XML(benchMessage))
		_ = host.Wait(context.Background(), "juliet@example.com")
	}
}

func TestToClientAllocatesOnce(t *testing.T) {
	_, s := connected(t)
	require.LessOrEqual(t, testing.AllocsPerRun(5000, func() { s.ToClient(pushhost.XML(benchMessage)) }), 1.0)
}
