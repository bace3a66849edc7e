package jetstream

import (
	"context"
	"fmt"
	"net"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests replies that arrive at another Router than the one that
// waits. The example server's tests do so with several processes.

// next returns the next value of c.
func next[T any](t *testing.T, c chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		require.FailNow(t, "nothing has happened")
	}
	return v
}

func resultOf(id string) []byte {
	return fmt.Appendf(nil, `<iq type="result" from=%q id=%q/>`, phone.Service, id)
}

func errorOf(kind, from, id string) []byte {
	const format = `<%s type="error" from=%q id=%q><error type="cancel">` +
		`<gone xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></%[1]s>`
	return fmt.Appendf(nil, format, kind, from, id)
}

func TestReplyArrivesOnAnotherNode(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	sent := make(chan string, 64) // the IDs of the publishes
	replies := make(chan push.Reply, 64)
	own := &push.Router{Host: "example.com"}
	own.Send = func(_ context.Context, _ string, iq []byte) error {
		st, err := push.ParseStanza("", iq)
		sent <- st.MessageID
		return err
	}
	replied := func(_ time.Time, _ *push.Notification, r push.Reply, _ push.Result, _ time.Duration) {
		replies <- r
	}
	// The node does not see the Router, and the other one has never published.
	n := join(t, restrictedConn(t), "a", push.PublisherFunc(own.Publish), func(c *Config) {
		c.Push.Observer = &push.Observer{Replied: replied}
	})
	other := &push.Router{Host: "example.com"}

	for i, c := range []struct {
		name      string
		reply     func(id string)
		condition string
	}{
		{"a result", func(id string) { other.HandleReply(resultOf(id)) }, ""},
		{"an error", func(id string) { other.HandleReply(errorOf("iq", phone.Service, id)) }, "gone"},
		{"an empty error", func(id string) {
			other.Reply(phone.Service, id, new(push.ReplyError))
		}, "undefined-condition"},
		{"forged and repeated replies", func(id string) {
			other.HandleReply(errorOf("iq", "evil.example.org", id))
			other.HandleReply(errorOf("message", phone.Service, id))
			other.HandleReply(append(errorOf("iq", phone.Service, id), "<x"...))
			other.Reply("evil.example.org", id, &push.ReplyError{Condition: "gone"})
			other.HandleReply(resultOf(id))
			other.HandleReply(errorOf("iq", phone.Service, id))
		}, ""},
		{"the server passes it on too", func(id string) {
			isOwn, err := other.HandleReply(resultOf(id))
			require.NoError(t, err)
			assert.False(t, isOwn)
			own.HandleReply(resultOf(id))
		}, ""},
	} {
		handle(t, n, enable(userAccount(i)))
		handle(t, n, messageTo(userAccount(i), "m1"))
		c.reply(next(t, sent))
		got := next(t, replies)
		assert.False(t, got.Missing, c.name)
		assert.Equal(t, c.condition, got.Condition, c.name)
		handle(t, n, disable(userAccount(i))) // ends the retries
	}
}

// A stalledDialer connects once. Its next call hangs, as for a machine that is
// off.
type stalledDialer struct {
	conn     net.Conn
	stalled  chan struct{} // receives a value when a call hangs
	released chan struct{} // ends the calls that hang
}

func (d *stalledDialer) Dial(network, address string) (conn net.Conn, err error) {
	if d.conn == nil {
		d.conn, err = net.Dial(network, address)
		return d.conn, err
	}
	select {
	case d.stalled <- struct{}{}:
		<-d.released
	case <-d.released:
	}
	return nil, os.ErrDeadlineExceeded
}

// A server passes replies on in the goroutine that reads a stream.
func TestReplyDoesNotWaitForAReconnection(t *testing.T) {
	testenv.Long(t)
	// The test is not parallel, because it holds up the outbox.
	d := &stalledDialer{stalled: make(chan struct{}), released: make(chan struct{})}
	conn, err := nats.Connect(listeningNATS(t).URL(), nats.UserInfo("push", "s3cret"),
		nats.SetCustomDialer(d), nats.Timeout(time.Minute))
	require.NoError(t, err)
	defer conn.Close()
	defer close(d.released)
	require.NoError(t, d.conn.Close())
	next(t, d.stalled)

	returned := make(chan struct{})
	go func() {
		defer close(returned)
		for range 10 {
			replyCarrier{conn: conn}.Carry("0102", relay.Reply{XML: make([]byte, maxOutbox/4)})
		}
	}()
	next(t, returned)
	assert.Less(t, outbox.bytes.Load(), int64(2*maxOutbox))
}
