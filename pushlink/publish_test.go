package pushlink

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/detail"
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

// TestPublisher has virtual time, and so no subtests.
func TestPublisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pushtest.Publisher(struct{ testing.TB }{t}, newPublisher)
	})
}

// TestPush2Publisher has virtual time, and so no subtests.
func TestPush2Publisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pushtest.Push2Publisher(struct{ testing.TB }{t}, newPublisher)
	})
}

// TestPush2PartLost lets the service fall silent after the first of two parts.
func TestPush2PartLost(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		pings := 0
		r.answerWith(func(e element) [][]byte {
			if !e.has("ping") || pings > 0 {
				return nil
			}
			pings++
			return result(e)
		})
		n := push2(service, "c1")
		n.Carried = []push.Carried{{Archive: "a1"}, {Archive: "a2"}}
		var partial *push.PartialError
		require.ErrorAs(w, publishNote(l, n), &partial)
		require.Equal(w, n.Carried[:1], partial.Accepted)
		wantCause(w, partial, unanswered, "does not answer")
	})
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
		wantCause(w, publishNote(l, push2(service, "c1")), unanswered, "does not answer")
		time.AfterFunc(time.Second, func() { r.accepted()[1].end(nil) })
		wantCause(w, publishNote(l, push2(service, "c1")), unanswered, "the stream ended")
	})
}

func TestOddPublishes(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		assert.Error(w, l.Publish(w.Context(), nil))
		var none context.Context
		assert.NoError(w, l.Publish(none, notification(juliet, "node@"+service+"/r")))
		browser := push2("https://push.example.net", "c1")
		assert.ErrorIs(w, publishNote(l, browser), push.ErrWebPush)
		for cause, field := range map[string]push.Field{
			"bytes":    {Var: "a", Values: []string{strings.Repeat("x", maxStanza)}},
			"elements": {Var: "a", Values: make([]string, maxElements)},
			"a tag":    {Var: strings.Repeat("&", 2000)},
		} {
			n := notification(juliet, service)
			n.Options = []push.Field{field}
			wantCause(w, publishNote(l, n), push.ErrUnsendable, "too large", cause)
		}
		assert.Len(w, r.stanzas(), 1)

		long := notification(juliet, service)
		long.Body = strings.Repeat("x", maxStanza)
		assert.NoError(w, publishNote(l, long), "a long message must not silence a phone")
		assert.Contains(w, r.stanzas()[1], ">"+long.Body[:maxBody]+"…<")
		assert.Len(w, long.Body, maxStanza)
	})
}

// TestReplyAfterEndOfStream lets the other server close the stream just after a
// publish. The reply comes over its own stream, and must prevent a repeat.
func TestReplyAfterEndOfStream(t *testing.T) {
	inWorld(t, func(w *world) {
		var log journal
		l, r := w.home(log.at(slog.LevelDebug)), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			r.accepted()[0].end(nil)
			time.Sleep(time.Second)
			return result(e)
		})
		assert.NoError(w, publish(l, service))
		assert.Contains(w, log.String(), "an outgoing stream has ended")
	})
}

// TestLargeReply lets the service send a reply that the Link has to skip. The
// reply still shows that the service works, and does not slow the stream down.
func TestLargeReply(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		payload := []byte(strings.Repeat("x", 500<<10))
		r.answerWith(func(e element) [][]byte {
			return [][]byte{formatIQ("result", e.to, e.from, e.id, payload)}
		})
		want := &push.ReplyError{Type: "cancel", Condition: "undefined-condition"}
		start := time.Now()
		for range 3 {
			assert.Equal(w, want, publish(l, service))
		}
		assert.Zero(w, time.Since(start))
	})
}

// large returns a publish that Prosody reads for a second.
func large(account string) *push.Notification {
	n := notification(account, service)
	n.Options = []push.Field{{Var: "a", Values: []string{strings.Repeat("x", 30_000)}}}
	return n
}

// TestLargePublishesWait uses a service that does not reply to them.
func TestLargePublishesWait(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publishNote(l, large(mallory)))
		start := time.Now()
		require.NoError(w, publishNote(l, large(mallory)))
		assert.Zero(w, time.Since(start), "a reply shows that the first one was read")

		r.answerWith(func(e element) [][]byte {
			if len(e.data) > share {
				return nil
			}
			return result(e)
		})
		ctx, cancel := context.WithTimeout(w.Context(), 1900*time.Millisecond)
		defer cancel()
		errs := make(chan error, 10)
		for range 10 {
			go func() { errs <- l.Publish(ctx, large(mallory)) }()
			synctest.Wait()
		}
		require.Len(w, errs, 1, "too many bytes wait")
		wantCause(w, <-errs, push.ErrUnsendable, "too many of its stanzas wait")

		notSent := 0
		for range 9 {
			if errors.Is(<-errs, push.ErrUnsendable) {
				notSent++
			}
		}
		assert.Equal(w, 7, notSent, "there is time for two")
		time.Sleep(time.Minute)
		assert.Equal(w, 4, r.count("xxx"), "a publish that has failed is not sent later")
	})
}

// TestReplyReleasesNextPublish checks that a fast service is not treated as a
// slow one.
func TestReplyReleasesNextPublish(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			time.Sleep(time.Millisecond)
			return result(e)
		})
		start := time.Now()
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() { assert.NoError(w, publishNote(l, large(juliet))) })
		}
		wg.Wait()
		assert.Equal(w, 3*time.Millisecond, time.Since(start))
	})
}

// TestBlockedStream uses a server that has stopped reading.
func TestBlockedStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		r.answerWith(func(element) [][]byte {
			<-w.Context().Done()
			return nil
		})
		for range 3 { // fill the network's buffers
			go publishNote(l, large(mallory))
		}
		time.Sleep(3 * time.Second)
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		err := l.Publish(ctx, notification(juliet, service))
		wantCause(w, err, push.ErrNotReached, "still waiting for the stream")

		start := time.Now()
		wantCause(w, publishNote(l, large(juliet)), push.ErrNotReached, "stopped answering")
		assert.Less(w, time.Since(start), probeTimeout)
		start = time.Now()
		require.NoError(w, l.Close())
		assert.Equal(w, closeTimeout, time.Since(start))
	})
}

// TestOneStream has a service that answers only after the last publish.
func TestOneStream(t *testing.T) {
	inWorld(t, func(w *world) {
		const n = 100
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
			wg.Go(func() {
				assert.NoError(w, publishNote(l, notification(fmt.Sprint(i, juliet), service)))
			})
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
		w.remote("read.example.org").answerWith(func(element) [][]byte {
			<-w.Context().Done()
			return nil
		})
		var wg sync.WaitGroup
		for _, slow := range []string{"connect", "reply", "read"} {
			for range 100 {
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
		refuse("wait", "resource-constraint")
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
		host, _, err := pushhost.New(push.Config{
			Host:      home,
			Store:     push.NewMemoryStore(),
			Publisher: w.home(),
		}, push.New)
		require.NoError(w, err)
		defer host.Close(w.Context())
		phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
		phone.FromClient(pushhost.XML(
			`<iq type="set" id="1"><enable xmlns="urn:xmpp:push:0" jid="` + service +
				`" node="n1"/></iq>`))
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

func TestCheckStanza(t *testing.T) {
	for name, stanza := range map[string]func(excess int) string{
		"bytes": func(n int) string {
			return "<a>" + strings.Repeat("x", maxStanza-7+n) + "</a>"
		},
		"elements": func(n int) string { return strings.Repeat("<a></a>", maxElements+n) },
		"tag":      func(n int) string { return "<" + strings.Repeat("a", maxTag-1+n) + "/>" },
	} {
		assert.NoError(t, checkStanza([]byte(stanza(0))), name)
		assert.ErrorIs(t, checkStanza([]byte(stanza(1))), errTooLarge, name)
	}
}

// TestManyReplies checks that awaited replies do not count against the rate.
func TestManyReplies(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		payload := []byte(strings.Repeat("x", 60_000))
		r.answerWith(func(e element) [][]byte {
			return [][]byte{formatIQ("result", e.to, e.from, e.id, payload)}
		})
		assert.Zero(w, timed(func() {
			for range 20 {
				require.NoError(w, publish(l, service))
			}
		}))
	})
}

// TestRepeatedReply lets a request get its reply several times.
func TestRepeatedReply(t *testing.T) {
	inWorld(t, func(w *world) {
		l := w.home()
		_ = publish(l, service) // creates the peer
		r := &request{to: service, reply: make(chan []byte, 1)}
		l.await(l.peers[service], "1", r)
		reply := formatIQ("result", service, home, "1", nil)
		assert.True(w, l.deliver(reply))
		<-r.reply
		assert.False(w, l.deliver(reply))
	})
}

// TestWrongSender lets a reply come from another address, and from another
// domain.
func TestWrongSender(t *testing.T) {
	for _, from := range []string{service + "/worker", evilDomain} {
		inWorld(t, func(w *world) {
			l := w.home()
			w.remote(service).answerWith(func(e element) [][]byte {
				l.Receive(formatIQ("result", from, home, e.id, nil))
				return nil
			})
			assert.ErrorContains(w, publish(l, service), detail.WrongSender(from).Error())
		})
	}
}

// TestInputOnOutgoingStream lets the other server write to the stream that the
// Link has opened.
func TestInputOnOutgoingStream(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		r.answerWith(func(e element) [][]byte {
			in := r.accepted()[0]
			writeString(in, nested(maxDepth+1)+strings.Repeat("<a/>", 5000))
			_, _ = in.Write(formatError(e.to, e.from, e.id, "modify", "bad-request"))
			return nil
		})
		wait := timed(func() {
			assert.Equal(w, "bad-request", push.ReplyOf(publish(l, service)).Condition)
		})
		assert.NotZero(w, wait, "the rate is limited")
	})
}

// TestWithdrawnPublish lets a large publish give up while a small one of the
// same account waits behind it.
func TestWithdrawnPublish(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		r.answerWith(func(e element) [][]byte {
			if len(e.data) > share {
				return nil
			}
			return result(e)
		})
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		for _, account := range []string{mallory, juliet} {
			go l.Publish(ctx, large(account))
			synctest.Wait()
		}
		assert.Equal(w, time.Second, timed(func() { assert.NoError(w, publish(l, service)) }))
	})
}
