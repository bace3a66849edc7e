package pushhost_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the stanzas that a server sends again after a resumption.

// The queue is longer than the package keeps, and the connection breaks before
// the server has sent it again. The next stanza is a new one.
func TestLossBeforeALongQueueIsResent(t *testing.T) {
	inCluster(t, func(w *world) {
		s, presence := w.login("phone"), el(`<presence/>`)
		for range longestQueue + 1 {
			s.ToClient(presence)
		}
		s.Resumed(0)
		s.Disconnected()
		s.ToClient(el(parisRequest))
		require.Len(w, raised[push.StanzaQueued](w), 1)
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
		s.Disconnected()
		w.want("phone")
	})
}

// After a resumption, a stanza equals the first one in the queue. It is a new
// message only if the server has just passed one to Message.
func TestEqualMessageAfterResumption(t *testing.T) {
	m := el(`<message type="chat" from="bot@example.net/a" to="%s"><body>Hi</body></message>`,
		juliet)
	late := pushhost.XML(delayed(m))
	for name, c := range map[string]struct {
		before, after time.Duration // the pauses around the second call of Message
		again         bool
		resending     pushhost.Resending
		resent        pushhost.Element // if nil, the message itself
		count         uint32
	}{
		"sent again at once":     {count: 1},
		"sent again later":       {before: 3 * time.Second, count: 1},
		"new":                    {before: 3 * time.Second, again: true, count: 2},
		"new, but for elsewhere": {again: true, after: 3 * time.Second, count: 1},
		"with a delay":           {again: true, resent: late, count: 1},
		"parsed, with a delay":   {again: true, resent: parsed{tokens: tokens(late)}, count: 1},
		"the queue comes first":  {again: true, resending: pushhost.ResendWithToClient, count: 1},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				w.Resending = c.resending
				s := w.phone("phone")
				w.Message(juliet, "", m)
				s.ToClient(m)
				time.Sleep(c.before)
				if c.again {
					w.Message(juliet, "", m)
				}
				time.Sleep(c.after)
				s.Resumed(0)
				if c.resent != nil {
					s.ToClient(c.resent)
				} else {
					s.ToClient(m)
				}
				w.wantExactCount(s, c.count)
			})
		})
	}
}

// The client acknowledges a stanza while the package compares it with the one
// that the server sends again.
func TestAckDuringComparison(t *testing.T) {
	for _, queued := range []uint32{1, 2} {
		withoutStrict(t, func(w *world) {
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
			require.Nil(w, read)
			if queued == 2 {
				s.ToClient(second)
			}
			w.wantExactCount(s, queued)
		})
	}
}

// The queue contains a stanza, and the server sends one after a resumption.
// The client counts the second stanza only if it is a new one.
func TestWhatIsSentAgain(t *testing.T) {
	message := func(id, archiveID string) pushhost.XML {
		return pushhost.AddStanzaID(el(`<message from="romeo@example.net/a" id="%s">`+
			`<gone xmlns="http://jabber.org/protocol/chatstates"/>`+
			`</message>`, id), juliet, archiveID)
	}
	fetched := pushhost.XML(strings.ReplaceAll(string(result("", "a", message("1", ""))), `"`, `'`))
	for name, c := range map[string]struct {
		first, second pushhost.XML
		count         uint32
	}{
		"unchanged":          {message("1", "a"), message("1", "a"), 1},
		"with a delay":       {message("1", "a"), delayed(message("1", "a")), 1},
		"another id":         {message("1", ""), delayed(message("2", "")), 2},
		"another archive ID": {message("1", "a"), delayed(message("1", "b")), 2},
		"another status":     {el(`<presence/>`), el(`<presence><show>xa</show></presence>`), 2},
		"result of a query":  {fetched, fetched, 1},
	} {
		t.Run(name, func(t *testing.T) {
			withoutStrict(t, func(w *world) {
				s := w.phone("phone")
				s.ToClient(c.first)
				s.Resumed(0)
				s.ToClient(c.second)
				w.wantExactCount(s, c.count)
			})
		})
	}
}

// The server has sent the first stanza again without ToClient, and the client
// has acknowledged it. An equal stanza is then a new one.
func TestAcknowledgedStanzaIsNotSentAgain(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<presence/>`))
		s.ToClient(el(`<presence from="nurse@example.net/a"/>`))
		s.Resumed(0)
		s.FromClient(ack(1))
		s.ToClient(el(`<presence/>`))
		w.wantExactCount(s, 3)
	})
}

// The connection breaks again while the server sends the queue. The server
// goes on with the queue, or queues a new stanza.
func TestDisconnectedWhileResending(t *testing.T) {
	for next, count := range map[string]int{`<presence/>`: 1, `<presence id="new"/>`: 2} {
		withoutStrict(t, func(w *world) {
			w.Resending = pushhost.ResendWithToClient
			s := w.phone("phone")
			s.ToClient(el(`<presence/>`))
			s.Resumed(0)
			s.Disconnected()
			s.ToClient(pushhost.XML(next))
			require.Equal(w, count, w.Sizes()["entries"])
		})
	}
}

// The session ends while the package compares a stanza with the queue.
func TestCloseDuringComparison(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		var read func()
		s.ToClient(watched{tokens(`<iq type="result" id="1"/>`), &read})
		s.Resumed(0)
		read = s.Close
		s.ToClient(el(`<iq type="get" id="2"/>`))
		require.Zero(w, s.QueueRoom())
	})
}

// The laptop gets a message that the server has not passed to Message yet. An
// equal stanza for the phone is still the one in its queue.
func TestResendingWhileAnotherClientGetsACopy(t *testing.T) {
	m := el(`<message type="chat" from="bot@example.net/a"><body>Hi</body></message>`)
	withoutStrict(t, func(w *world) {
		s := w.phone("phone")
		w.Message(juliet, "", m)
		s.ToClient(m)
		time.Sleep(3 * time.Second)
		w.login("laptop").ToClient(m)
		s.Resumed(0)
		s.ToClient(m)
		w.wantExactCount(s, 1)
	})
}

// The queue is longer than the package keeps. After the resumption, the count
// must be exact.
func TestLongQueueIsCounted(t *testing.T) {
	const queued = longestQueue + 6
	for name, c := range map[string]struct {
		mode          pushhost.Resending
		acks, resends bool // the client repeats its number; the server then calls ToClient
	}{
		"unknown, sent again":      {pushhost.ResendUnknown, false, true},
		"unknown, acknowledged":    {pushhost.ResendUnknown, true, false},
		"unknown, message follows": {pushhost.ResendUnknown, false, false},
		"with ToClient":            {pushhost.ResendWithToClient, true, true},
		"without ToClient":         {pushhost.ResendWithoutToClient, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			withoutStrict(t, func(w *world) {
				w.Resending = c.mode
				s := w.phone("phone")
				sendReplies(s, queued)
				require.Equal(w, longestQueue, w.Sizes()["entries"])
				s.Resumed(0)
				if c.acks {
					s.FromClient(ack(0))
				}
				if c.resends {
					sendReplies(s, queued)
				}
				h := uint32(queued)
				if c.acks || c.resends || c.mode != pushhost.ResendUnknown {
					s.ToClient(el(`<presence/>`))
					h++
				}
				// All stanzas but this message are acknowledged.
				w.chat("1", s)
				s.FromClient(ack(h))
				require.Equal(w, 1, w.Sizes()["entries"])
				w.wantExactCount(s, h+1)
			})
		})
	}
}

// delayed returns a message as the server sends it again.
func delayed(m pushhost.XML) pushhost.XML { return withChild(m, serverDelay) }
