package pushhost_test

import (
	"encoding/xml"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The server requests acknowledgements only after messages.
func TestPromptClientIsNotNotified(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{WakeForAll: true}}, func(w *world) {
		s, h := w.phone("phone"), uint32(0)
		s.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))
		for i, other := range []string{`<presence/>`,
			`<presence type="subscribe" from="paris@example.net"/>`,
			`<iq type="result" id="1"/>`, `<iq type="get" id="2"/>`} {
			s.ToClient(pushhost.XML(other))
			if i == 3 {
				s.FromClient(el(`<iq type="result" id="2"/>`))
			}
			time.Sleep(time.Minute)
			w.chat(fmt.Sprint(i), s)
			time.Sleep(time.Second)
			h += 2
			s.FromClient(ack(h))
		}
		w.want()
	})
}

func TestOtherStanzasCanBeLate(t *testing.T) {
	const subscribe = `<presence type="subscribe" from="paris@example.net"/>`
	for name, sent := range map[string][]string{
		"request":            {subscribe, `<r xmlns="urn:xmpp:sm:3"/>`},
		"request not passed": {subscribe},
		"unanswered IQ": {`<iq type='get' id='1' from='example.net'>` +
			`<confirm xmlns='http://jabber.org/protocol/http-auth'/></iq>`},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				for _, text := range sent {
					s.ToClient(pushhost.XML(text))
				}
				time.Sleep(30 * time.Second)
				w.want("phone")
			})
		})
	}
}

func TestAckWithoutProgress(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		for range 3 {
			time.Sleep(10 * time.Second)
			s.FromClient(ack(0))
		}
		w.want("phone")
	})
}

// After the resumption, the count must be exact: a prompt client is not
// notified, and a lost message is noticed.
func TestResending(t *testing.T) {
	for _, c := range []struct {
		mode    pushhost.Resending
		resends bool
		queued  int
	}{
		{pushhost.ResendUnknown, true, 16_400},
		{pushhost.ResendUnknown, false, 16_400},
		{pushhost.ResendWithToClient, true, 16_400},
		{pushhost.ResendWithToClient, true, 2},
		{pushhost.ResendWithoutToClient, false, 16_400},
		{pushhost.ResendWithoutToClient, false, 2},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				w.Resending = c.mode
				s := w.phone("phone")
				s.Disconnected()
				presence := func(i int, extra string) {
					s.ToClient(el(`<presence from="%s/%d"%s/>`, room, i, extra))
				}
				for i := range c.queued {
					presence(i, "")
				}
				s.Resumed(0)
				for i := 0; c.resends && i < c.queued; i++ {
					presence(i,
						map[bool]string{true: ` changed="yes"`}[c.mode == pushhost.ResendWithToClient])
				}
				h := uint32(c.queued)
				if c.mode != pushhost.ResendUnknown { // a new stanza that equals the first one
					presence(0, "")
					h++
				}
				w.chat("1", s)
				s.FromClient(ack(h))
				time.Sleep(30 * time.Second)
				w.want("phone")
				w.chat("2", s)
				s.FromClient(ack(h + 2))
				time.Sleep(time.Minute)
				w.forget()
				w.chat("3", s)
				s.FromClient(ack(h + 3))
				time.Sleep(time.Minute)
				w.want()
			})
		})
	}
}

// A server that was killed has not stored the last stanzas that the client has
// received.
func TestNumberAfterKill(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		s := w.Open(pushhost.Client{
			JID: juliet + "/phone", State: []byte{}, Queue: []pushhost.Element{},
		})
		w.chat("1", s)
		w.want("phone")
		s.Resumed(1)
		s.Disconnected()
		w.want("phone")
	})
}

// The connection breaks again before the server has sent anything.
func TestNoRepeatsAfterDisconnected(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<presence/>`))
		s.Resumed(0)
		s.Disconnected()
		s.ToClient(el(`<presence/>`))
		w.chat("1", s)
		w.want("phone")
		s.Resumed(2) // the message is still missing
		time.Sleep(30 * time.Second)
		w.want("phone")
	})
}

// wantExactCount checks that the package agrees with the client, which has
// received h stanzas. A message that the client acknowledges does not notify,
// and the next one does.
func (w *world) wantExactCount(s *pushhost.Session, h uint32) {
	w.Helper()
	w.chat("acknowledged", s)
	s.FromClient(ack(h + 1))
	time.Sleep(time.Minute)
	w.want()
	w.chat("lost", s)
	s.FromClient(ack(h + 1))
	time.Sleep(time.Minute)
	w.want("phone")
}

// The client counts stanzas, however the server writes them, and nothing else.
func TestWhatCountsAsAStanza(t *testing.T) {
	for name, c := range map[string]struct {
		element pushhost.Element
		count   uint32
	}{
		"white space before tokens": {tokens("\n <presence/>"), 1},
		"comment before tokens":     {tokens("<!-- a --><presence/>"), 0},
		"only white space":          {tokens(" "), 0},
		"prefix":                    {el(`<c:presence xmlns:c="jabber:client"/>`), 1},
		"no tag":                    {el(`presence `), 0},
		"half a tag":                {el(`<presence`), 0},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				s.ToClient(c.element)
				w.wantExactCount(s, c.count)
			})
		})
	}
}

// The queue is longer than the package keeps. The client repeats its number
// right after the resumption.
func TestAckBeforeLongQueueIsResent(t *testing.T) {
	const queued = 16_390
	for _, mode := range []pushhost.Resending{pushhost.ResendUnknown, pushhost.ResendWithToClient} {
		inWorld(t, push.Config{}, func(w *world) {
			w.Resending = mode
			s := w.phone("phone")
			sendQueue := func() {
				for range queued {
					s.ToClient(el(`<presence/>`))
				}
			}
			sendQueue()
			s.Resumed(0)
			s.FromClient(ack(0))
			if mode == pushhost.ResendWithToClient {
				sendQueue()
			}
			s.ToClient(el(`<presence from="nurse@example.net/a"/>`))
			w.wantExactCount(s, queued+1)
		})
	}
}

// After a resumption, a stanza equals the first one in the queue. It is a new
// message only if the server has just passed one to Message.
func TestEqualMessageAfterResumption(t *testing.T) {
	m := el(`<message type="chat" from="bot@example.net/a" to="%s"><body>Hi</body></message>`,
		juliet)
	for name, c := range map[string]struct {
		before, after time.Duration // the pauses around the second call of Message
		again         bool
		count         uint32
	}{
		"sent again at once":     {count: 1},
		"sent again later":       {before: 3 * time.Second, count: 1},
		"new":                    {before: 3 * time.Second, again: true, count: 2},
		"new, but for elsewhere": {again: true, after: 3 * time.Second, count: 1},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				w.Message(juliet, "", m)
				s.ToClient(m)
				time.Sleep(c.before)
				if c.again {
					w.Message(juliet, "", m)
				}
				time.Sleep(c.after)
				s.Resumed(0)
				s.ToClient(m)
				w.wantExactCount(s, c.count)
			})
		})
	}
}

// watched is an element that calls a function whenever it is read.
type watched struct {
	tokens
	read *func()
}

func (e watched) TokenReader() xml.TokenReader {
	if read := *e.read; read != nil {
		*e.read = nil
		read()
	}
	return e.tokens.TokenReader()
}

// The client acknowledges a stanza while the package compares it with the one
// that the server sends again.
func TestAckDuringComparison(t *testing.T) {
	for _, queued := range []uint32{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			w := &world{T: t, cfg: push.Config{Host: "example.com"}}
			w.cfg.Publisher = w
			w.start()
			defer w.Close(t.Context())
			s := w.phone("phone")
			var read func()
			second := el(`<presence from="nurse@example.net/a"/>`)
			s.ToClient(watched{tokens(`<presence></presence>`), &read})
			if queued == 2 {
				s.ToClient(second)
			}
			s.Resumed(0)
			read = func() { s.FromClient(ack(1)) }
			s.ToClient(tokens(`<presence></presence>`))
			require.Nil(t, read)
			if queued == 2 {
				s.ToClient(second)
			}
			w.wantExactCount(s, queued)
		})
	}
}
