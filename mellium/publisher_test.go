package mellium_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/dispatch/feedback"
	"github.com/xmpp-push/push/mellium"
)

// This file tests what a Publisher adds to its Router.

// inParts returns a notification of Push 2.0 with a part for each ID.
func inParts(ids ...string) *push.Notification {
	n := &push.Notification{Service: "push.example.net", Node: push.Push2Node}
	for _, id := range ids {
		n.Carried = append(n.Carried, push.Carried{Stanza: push.Stanza{ID: id}})
	}
	return n
}

// The session ends while Publish waits for the answer to its ping.
func TestPublishNoticesALateEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, far := newSession(t)
		go s.Stream.Serve(nil)
		go io.Copy(io.Discard, far)
		const end = 12*time.Second + time.Millisecond // just after a check, which is the worst case
		time.AfterFunc(end, func() { fmt.Fprint(far, "</stream:stream>") })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p := mellium.Publisher{Session: s.Stream, Host: "example.com"}
		began := time.Now()
		err := p.Publish(&feedback.Context{Context: ctx, Listener: pingedService{}}, inParts())
		assert.ErrorContains(t, err, "the session has ended")
		assert.WithinRange(t, time.Now(), began.Add(end), began.Add(end+2*time.Second))
		time.Sleep(time.Second) // until the Publisher's goroutines have ended
	})
}

// The first of two parts is refused, and the session ends before an error for
// the second one could arrive.
func TestPublishKeepsARefusalAfterTheEnd(t *testing.T) {
	const refusal = `<message type="error" from="push.example.net" id=%q>` +
		`<error type="cancel"><gone xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></message>`
	synctest.Test(t, func(t *testing.T) {
		s, far := newSession(t)
		go s.Stream.Serve(nil)
		go func() {
			var first struct {
				ID string `xml:"id,attr"`
			}
			assert.NoError(t, xml.NewDecoder(far).Decode(&first))
			go io.Copy(io.Discard, far)
			time.Sleep(time.Second)
			fmt.Fprintf(far, refusal+"</stream:stream>", first.ID)
		}()
		p := mellium.Publisher{Session: s.Stream, Host: "example.com"}
		err := p.Publish(t.Context(), inParts("1", "2"))
		assert.Equal(t, &push.ReplyError{Type: "cancel", Condition: "gone"}, err)
		time.Sleep(time.Second) // until the Publisher's goroutines have ended
	})
}

// The stream stalls in the first part, and delivers the second one after
// Publish has returned. ErrNotReached would say that the phone cannot ring for
// it. The test uses real time, because mellium waits for a mutex.
func TestStalledPublishMayArrive(t *testing.T) {
	s, far := newSession(t)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		far.Read(make([]byte, 1))
	}()
	p := mellium.Publisher{Session: s.Stream, Host: "example.com"}
	err := p.Publish(ctx, inParts("1", "2"))
	assert.ErrorIs(t, err, context.Canceled)
	assert.NotErrorIs(t, err, push.ErrNotReached)
}

// acceptAll plays a push service that answers each IQ with a result. It only
// looks for the IDs, so that its own costs are small.
func acceptAll(conn net.Conn) {
	tags := bufio.NewReader(conn)
	var result []byte
	for {
		tag, err := tags.ReadSlice('>')
		if err != nil {
			return
		}
		if !bytes.HasPrefix(tag, []byte("<iq ")) {
			continue
		}
		_, id, _ := bytes.Cut(tag, []byte(` id="`))
		id, _, _ = bytes.Cut(id, []byte(`"`))
		result = append(result[:0], `<iq type="result" from="push.example.net" id="`...)
		result = append(result, id...)
		result = append(result, `"/>`...)
		conn.Write(result)
	}
}

// TestBusyPublisherKeepsTheStream publishes from so many goroutines that some
// replies arrive before mellium's own goroutines have started.
func TestBusyPublisherKeepsTheStream(t *testing.T) {
	s, far := newSession(t)
	go s.Stream.Serve(nil)
	go acceptAll(far)
	p := mellium.Publisher{Session: s.Stream, Host: "example.com"}
	n := &push.Notification{Service: "push.example.net", Node: "token"}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	for range 200 {
		wg.Go(func() {
			for range 25 {
				if err := p.Publish(ctx, n); err != nil && ctx.Err() == nil {
					t.Error(err)
					cancel()
				}
			}
		})
	}
	wg.Wait()
	assert.NoError(t, ctx.Err())
}

// BenchmarkPublisher publishes from many goroutines over one session. In Push
// 2.0, a ping follows each publish.
func BenchmarkPublisher(b *testing.B) {
	for name, node := range map[string]string{"XEP-0357": "token", "Push 2.0": push.Push2Node} {
		b.Run(name, func(b *testing.B) {
			s, far := newSession(b)
			go s.Stream.Serve(nil)
			go acceptAll(far)
			p := mellium.Publisher{Session: s.Stream, Host: "example.com", Settle: time.Millisecond}
			n := &push.Notification{
				Account: "juliet@example.com",
				Service: "push.example.net", Node: node,
				Options: []push.Field{{Var: "secret", Values: []string{"eruio234vzxc2kla-91"}}},
			}
			limited, cancel := context.WithTimeout(b.Context(), 30*time.Second)
			defer cancel()
			ctx := &feedback.Context{Context: limited, Listener: pingedService{}}
			b.ReportAllocs()
			b.SetParallelism(100)
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					if !assert.NoError(b, p.Publish(ctx, n)) {
						return
					}
				}
			})
		})
	}
}
