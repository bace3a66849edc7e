package pushlink

import (
	"context"
	"fmt"
	"strings"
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

func newPublisher(t testing.TB, serve func([]byte) [][]byte) push.Publisher {
	w := newWorld(t)
	l := w.home()
	w.remote(service).answerWith(func(e element) [][]byte {
		if e.has("ping") {
			return result(e)
		}
		return serve(e.data)
	})
	require.NoError(t, l.Check(t.Context(), service))
	return l
}

func TestPublisher(t *testing.T) { pushtest.Publisher(t, newPublisher) }

// TestPush2Publisher has virtual time, and so no subtests.
func TestPush2Publisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { pushtest.Push2Publisher(struct{ testing.TB }{t}, newPublisher) })
}

// TestPush2Lost checks that silence is only success if the message has arrived.
func TestPush2Lost(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publishNote(l, push2(service, "c1")))
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		require.NoError(w, l.Publish(ctx, push2(service, "c1")), "a short Policy.ReplyTimeout")
		r.answerWith(silence)
		wantFailure(w, publishNote(l, push2(service, "c1")), "does not answer")
		r.answerWith(func(element) [][]byte { r.accepted()[1].end(nil); return nil })
		wantFailure(w, publishNote(l, push2(service, "c1")), "the stream ended")
	})
}

func TestOddPublishes(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		assert.Error(w, l.Publish(w.Context(), nil))
		var none context.Context
		assert.NoError(w, l.Publish(none, notification(juliet, "node@"+service+"/r")))
		huge := notification(juliet, service)
		huge.Body = strings.Repeat("x", maxStanza)
		wantFailure(w, publishNote(l, huge), "bytes")
		assert.Len(w, r.stanzas(), 1)
	})
}

// TestOneStream has a service that answers only after the last publish.
func TestOneStream(t *testing.T) {
	inWorld(t, func(w *world) {
		const n = 500
		l, r := w.home(), w.remote(service)
		var held [][]byte
		r.answerWith(func(e element) [][]byte {
			if held = append(held, result(e)...); len(held) < n {
				return nil
			}
			return held
		})
		var wg sync.WaitGroup
		for i := range n {
			wg.Go(func() { assert.NoError(w, publishNote(l, notification(fmt.Sprint(i, juliet), service))) })
		}
		wg.Wait()
		assert.Len(w, r.accepted(), 1)
	})
}

// TestSlowServices checks that services which hang at each step delay no other.
func TestSlowServices(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		w.remote(service)
		w.listen(w.addHost("connect.example.org"), 5269)
		w.remote("reply.example.org").answerWith(silence)
		w.remote("read.example.org").answerWith(func(element) [][]byte { <-w.Context().Done(); return nil })
		var wg sync.WaitGroup
		for _, slow := range []string{"connect", "reply", "read"} {
			for range 300 {
				wg.Go(func() { assert.Error(w, publish(l, slow+".example.org")) })
			}
		}
		synctest.Wait()
		start := time.Now()
		require.NoError(w, publish(l, service))
		assert.Zero(w, time.Since(start))
		wg.Wait()
		assert.LessOrEqual(w, time.Since(start), 30*time.Second)
	})
}

func TestSilentStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			if e.to != service {
				return nil
			}
			return result(e)
		})
		// One address without replies does not end a stream that others use.
		done := make(chan error)
		go func() { done <- publish(l, "silent@"+service) }()
		time.Sleep(time.Second)
		require.NoError(w, publish(l, service))
		wantFailure(w, <-done, "does not answer")
		require.NoError(w, publish(l, service))
		assert.Len(w, r.accepted(), 1)

		wantFailure(w, publish(l, "silent@"+service), "does not answer")
		require.NoError(w, publish(l, service))
		assert.Len(w, r.accepted(), 2)
	})
}

func TestCheck(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		refuse := func(typ, condition string) {
			r.answerWith(func(e element) [][]byte {
				return [][]byte{formatError(e.to, e.from, e.id, typ, condition)}
			})
		}
		refuse("cancel", "service-unavailable")
		assert.NoError(w, l.Check(w.Context(), "Push.Example.NET"), "a service without pings")
		refuse("cancel", "remote-server-not-found")
		wantFailure(w, l.Check(w.Context(), service), "the service is down")

		r.answerWith(func(e element) [][]byte {
			return [][]byte{formatIQ("result", "user@"+service, e.from, e.id, nil),
				format(`<message type="error" from="%s" to="%s" id="%s"/>`, e.to, e.from, e.id)}
		})
		wantFailure(w, l.Check(w.Context(), service), "does not answer")
		assert.Empty(w, l.peers[service].awaited)
	})
}

// TestOutageDisablesNothing lets an Engine publish for three days to a service
// that cannot be reached, and then starts the service.
func TestOutageDisablesNothing(t *testing.T) {
	inWorld(t, func(w *world) {
		host, _, err := pushhost.New(push.Config{Host: home, Publisher: w.home()}, push.New)
		require.NoError(w, err)
		defer host.Close(w.Context())
		phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
		phone.FromClient(pushhost.XML(
			`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="` + service + `" node="n1"/></iq>`))
		phone.Close()
		address := w.addHost(service)
		var r *remote
		for hour := range 74 {
			if hour == 73 {
				r = w.remoteAt(w.listen(address, 5269), service)
			}
			host.Message(juliet, fmt.Sprint("a", hour), pushhost.XML(
				`<message from="romeo@example.org" to="`+juliet+`"><body>Hi</body></message>`))
			time.Sleep(time.Hour)
		}
		assert.NotEmpty(w, r.stanzas())
	})
}
