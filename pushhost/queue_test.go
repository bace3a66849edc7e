package pushhost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The server requests acknowledgements only after messages.
func TestPromptClientIsNotNotified(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{WakeForAll: true}}, func(w *world) {
		s, h := w.phone("phone"), uint32(0)
		s.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))
		for i, other := range []string{`<presence/>`, `<presence type="subscribe" from="paris@example.net"/>`,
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
				presence := func(i int, extra string) { s.ToClient(el(`<presence from="%s/%d"%s/>`, room, i, extra)) }
				for i := range c.queued {
					presence(i, "")
				}
				s.Resumed(0)
				for i := 0; c.resends && i < c.queued; i++ {
					presence(i, map[bool]string{true: ` changed="yes"`}[c.mode == pushhost.ResendWithToClient])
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
		s := w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte{}, Queue: []pushhost.Element{}})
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
