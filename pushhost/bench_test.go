package pushhost_test

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

var benchMessage = []byte(
	`<message type="chat" from="romeo@example.net/orchard" to="juliet@example.com" id="m1">` +
		`<body>Wherefore art thou?</body>` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`)

// connected returns a connected session with stream management and push.
func connected(tb testing.TB) (*pushhost.Host, *pushhost.Session) {
	accept := push.PublisherFunc(func(context.Context, *push.Notification) error { return nil })
	host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: accept}, push.New)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, host.Close(context.Background())) })
	s := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
	s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
	require.NotNil(tb, s.FromClient(pushhost.XML(
		`<iq type="set" id="1">`+
			`<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="n"/></iq>`)))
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

// BenchmarkMessage measures an archived message for a connected client until
// the Engine has decided it. Each message has a new ID.
func BenchmarkMessage(b *testing.B) {
	host, _ := connected(b)
	ids, messages := archived(1 << 16)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		host.Message("juliet@example.com", ids[i%len(ids)], messages[i%len(ids)])
		_ = host.Wait(context.Background(), "juliet@example.com")
	}
}

// archived returns n different messages and their IDs.
func archived(n int) (ids []string, messages []pushhost.XML) {
	for i := range n {
		ids = append(ids, fmt.Sprint("a", i))
		messages = append(messages, bytes.Replace(benchMessage, []byte("a1"), []byte(ids[i]), 1))
	}
	return ids, messages
}

// BenchmarkDelivery adds ToClient and the client's acknowledgement.
func BenchmarkDelivery(b *testing.B) {
	host, s := connected(b)
	ids, messages := archived(1 << 16)
	b.ReportAllocs()
	var ack []byte
	for i := 0; b.Loop(); i++ {
		host.Message("juliet@example.com", ids[i%len(ids)], messages[i%len(ids)])
		s.ToClient(messages[i%len(ids)])
		ack = fmt.Appendf(ack[:0], `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, uint32(i+1))
		s.FromClient(pushhost.XML(ack))
	}
}

func TestMessageAllocations(t *testing.T) {
	host, _ := connected(t)
	ids, messages := archived(1001)
	i := 0
	require.LessOrEqual(t, testing.AllocsPerRun(1000, func() {
		host.Message("juliet@example.com", ids[i], messages[i])
		i++
	}), 10.0)
}

func TestToClientAllocatesOnce(t *testing.T) {
	_, s := connected(t)
	require.LessOrEqual(t, testing.AllocsPerRun(5000, func() {
		s.ToClient(pushhost.XML(benchMessage))
	}), 1.0)
}

func TestSleepingSessionIsSmall(t *testing.T) {
	require.LessOrEqual(t, int(reflect.TypeFor[pushhost.Session]().Size()), 144)
	synctest.Test(t, func(t *testing.T) {
		host, s := connected(t)
		s.Disconnected()
		require.False(t, s.HasExtras())
		host.Message("juliet@example.com", "a1", pushhost.XML(benchMessage))
		s.ToClient(pushhost.XML(benchMessage))
		time.Sleep(time.Minute)
		require.False(t, s.HasExtras())
	})
}
