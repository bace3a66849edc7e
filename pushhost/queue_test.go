package pushhost_test

import (
	"encoding/xml"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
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
	testenv.Slow(t)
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
			if testing.Short() && c.queued > 2 {
				t.Skip("TestLongQueueIsCounted is the quick form")
			}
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
		s.Disconnected()
		w.want("phone")
	})
}

// wantExactCount checks that the package agrees with the client, which has
// received h stanzas. The next message notifies if the client does not
// acknowledge it, and the one after it does not if the client does.
func (w *world) wantExactCount(s *pushhost.Session, h uint32) {
	w.Helper()
	w.chat("late", s)
	s.FromClient(ack(h))
	time.Sleep(time.Minute)
	w.want("phone")
	s.FromClient(ack(h + 1))
	w.chat("acknowledged", s)
	s.FromClient(ack(h + 2))
	time.Sleep(time.Minute)
	w.want()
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
			`<gone xmlns="http://jabber.org/protocol/chatstates"/></message>`, id), juliet, archiveID)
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

// A client can repeat its number, or its numbers can overtake each other.
func TestOlderNumberAcknowledgesNothing(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		s.FromClient(ack(1))
		w.chat("2", s)
		s.FromClient(ack(0))
		time.Sleep(30 * time.Second)
		w.want("phone")
	})
}

// The number of stanzas begins at zero again after 2^32 (XEP-0198 §4). A server
// that was killed can also have a higher number than the client.
func TestNumberIsLowerAfterARestart(t *testing.T) {
	for acked, h := range map[uint32]uint32{1<<32 - 1: 1<<32 - 1, 7: 5} {
		withoutStrict(t, func(w *world) {
			w.phone("phone").Close()
			s := w.Open(pushhost.Client{
				JID: juliet + "/phone", State: []byte{}, Acked: acked, Queue: []pushhost.Element{},
			})
			s.Resumed(h)
			w.wantExactCount(s, h)
		})
	}
}

// The server has not passed <enabled/>. The client's first number shows how
// many stanzas it has received, however high that number is.
func TestCountingBeginsWithAnAcknowledgement(t *testing.T) {
	for _, h := range []uint32{3, 1<<31 + 3} {
		withoutStrict(t, func(w *world) {
			s := w.Open(pushhost.Client{JID: juliet + "/phone"})
			s.FromClient(enable("phone"))
			s.FromClient(ack(h))
			w.wantExactCount(s, h)
		})
	}
}

// The client does not count the messages before <enabled/>.
func TestCountingBeginsWithEnabled(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone"})
		s.FromClient(enable("phone"))
		w.chat("early", s)
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		w.wantExactCount(s, 0)
	})
}

// The last acknowledgement of a lost connection arrives after Disconnected. It
// does not mean that the client is back.
func TestAckAfterDisconnected(t *testing.T) {
	withoutStrict(t, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<presence/>`))
		s.Disconnected()
		s.FromClient(ack(1))
		w.chat("1", s)
		w.want("phone")
	})
}

// A client that is late with the answer to an IQ is no longer late when it
// sends anything.
func TestLateAnswer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<iq type="get" id="1"><ping xmlns="urn:xmpp:ping"/></iq>`))
		time.Sleep(time.Minute)
		w.forget()
		s.FromClient(el(`<iq type="result" id="1"/>`))
		w.chat("1", s)
		w.want()
	})
}

// The Engine learns only once of each stanza of a client that is late or
// disconnected.
func TestLateStanzasAreReportedOnce(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		w.chat("1", s)
		time.Sleep(time.Minute)
		w.chat("2", s)
		time.Sleep(time.Minute)
		require.Equal(w, []string{"1", "2"}, w.delayedIDs())
		s.Disconnected()
		w.chat("3", s)
		time.Sleep(time.Minute)
		require.Equal(w, []string{"1", "2"}, w.delayedIDs())
	})
}

// delayedIDs returns the IDs of the stanzas in all events AckDelayed.
func (w *world) delayedIDs() (ids []string) {
	for _, ev := range raised[push.AckDelayed](w) {
		for _, st := range ev.Stanzas {
			ids = append(ids, st.ID)
		}
	}
	return ids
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

// In a cluster, each event is a write. A prompt client causes none.
func TestPromptAcknowledgementIsNoEvent(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		w.chat("1", s)
		before := raised[push.Event](w)
		s.FromClient(ack(1))
		require.Equal(w, before, raised[push.Event](w))
	})
}

// A message has no ID, and is newer than the stored state. It must not notify
// again after a restart, so it has to get the same ID as before.
func TestNumberOfAMessageSurvivesARestart(t *testing.T) {
	enabled := el(`<enabled xmlns="urn:xmpp:sm:3"/>`)
	presence := el(`<presence/>`)
	for name, c := range map[string]struct {
		sent  []pushhost.Element
		acked uint32
		queue []pushhost.Element
	}{
		"message before <enabled/>": {sent: []pushhost.Element{el(`<message/>`), enabled}},
		"stanzas without ToClient":  {sent: []pushhost.Element{enabled}, acked: 3},
		"stanza in the queue": {
			[]pushhost.Element{enabled, presence, presence}, 1, []pushhost.Element{presence}},
	} {
		t.Run(name, func(t *testing.T) {
			m := said("romeo", "1", "Hi")
			lastID := func(w *world) string {
				events := raised[push.StanzaQueued](w)
				return events[len(events)-1].Stanza.ID
			}
			client := pushhost.Client{JID: juliet + "/phone", Acked: c.acked}
			var id string
			inCluster(t, func(w *world) {
				s := w.Open(client)
				for _, e := range c.sent {
					s.ToClient(e)
				}
				if c.acked > 0 {
					s.FromClient(ack(c.acked))
				}
				s.Disconnected()
				client.State = s.State()
				s.ToClient(m)
				id = lastID(w)
			})
			inCluster(t, func(w *world) {
				client.Queue = append(c.queue, m)
				w.Open(client)
				require.Equal(w, id, lastID(w))
			})
		})
	}
}

// A client resumes with a lower number than it has acknowledged, and counts on
// from there. Its acknowledgements still count.
func TestResumptionWithALowerCount(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		s.FromClient(ack(1))
		s.Disconnected()
		s.Resumed(0)
		w.chat("2", s)
		s.FromClient(ack(1))
		time.Sleep(time.Minute)
		w.want()
		w.chat("3", s)
		time.Sleep(time.Minute)
		w.want("phone")
	})
}
