package pushhost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

func TestLateAcknowledgement(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		time.Sleep(20 * time.Second)
		w.chat("2", s)
		s.FromClient(ack(1)) // the time begins again
		time.Sleep(24 * time.Second)
		w.want()
		w.want("phone")
		w.chat("3", s) // while the client is late, a message notifies at once
		w.want("phone")
		s.FromClient(ack(3))
		require.Equal(w, []string{"2", "3"}, raised[push.Acknowledged](w)[0].IDs)
		w.chat("4", s)
		s.FromClient(ack(4))
		s.FromClient(ack(2)) // an old number
		time.Sleep(time.Hour)
		w.want()
		require.Len(w, raised[push.Acknowledged](w), 1, "the Engine does not know message 4")
	})
}

func TestAckTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration][]string{time.Second: {"phone"}, -1: nil} {
		inWorld(t, push.Config{}, func(w *world) {
			w.AckTimeout = timeout
			w.chat("1", w.phone("phone"))
			w.want(want...)
			time.Sleep(time.Hour)
			w.want()
		})
	}
}

func TestRepliesWakeNobody(t *testing.T) {
	inWorld(t, push.Config{Policy: push.Policy{WakeForAll: true}}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(s.FromClient(el(
			`<iq type="set" id="2"><disable xmlns="urn:xmpp:push:0" jid="other.example"/></iq>`)))
		s.ToClient(el(`<iq type="error" id="3"/>`))
		m := w.chat("1", s)
		s.FromClient(ack(2)) // the replies count
		s.ToClient(el(`<iq type="result" id="4"/>`))
		s.Disconnected()
		stanzas := raised[push.HibernationStart](w)[0].Stanzas
		require.Len(w, stanzas, 1)
		require.Equal(w, string(m), stanzas[0].XML)
		w.want("phone")
		s.ToClient(el(`<iq type="result" id="5"/>`))
		w.want()
	})
}

func TestAfterResumption(t *testing.T) {
	// The server sends its queue again without ToClient. A bot uses one id.
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		bot := func(id string) {
			m := pushhost.AddStanzaID(
				el(`<message from="bot@example.net" id="1"><body>Hi</body></message>`), juliet, id)
			w.Message(juliet, id, pushhost.XML(m))
			s.ToClient(pushhost.XML(m))
		}
		s.Disconnected()
		bot("a1")
		w.want("phone")
		s.Resumed(0)
		bot("a2")
		s.FromClient(ack(1))
		s.Disconnected()
		w.want("phone")
	})
	// The server sends a new stanza before its queue.
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		old := el(`<presence from="romeo@example.net/a"/>`)
		s.ToClient(old)
		s.Disconnected()
		s.Resumed(0)
		s.ToClient(el(`<presence from="nurse@example.net/a"/>`))
		s.ToClient(old)
		w.chat("1", s)
		s.FromClient(ack(3))
		time.Sleep(time.Hour)
		w.want()
	})
	// The client is back before the server has noticed the loss.
	inWorld(t, push.Config{
		Policy: push.Policy{Delay: 3 * time.Second, DelayImportant: true},
	}, func(w *world) {
		s := w.phone("phone")
		w.chat("1", s)
		time.Sleep(31 * time.Second)
		s.Resumed(0)
		w.want()
	})
}

// The user writes in a room and shuts the laptop, while the phone is late.
func TestFormerNickname(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		join(laptop, "juliet")
		phone.ToClient(said("juliet", "1", "Bye"))
		laptop.Close()
		time.Sleep(time.Minute)
		w.want()
		phone.ToClient(said("juliet", "2", "I am somebody else"))
		w.want("phone")
	})
}

// The server stores a session's queue some seconds after all sessions have
// ended. Meanwhile the phone has received the message.
func TestLateOffline(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		m := w.chat("1", phone, laptop)
		laptop.Close()
		phone.FromClient(ack(1))
		phone.Close()
		w.want()
		w.Offline(juliet, m)
		w.want()
	})
}

// If the server forgets Resumed, an acknowledgement shows that the client is
// back.
func TestForgottenResumed(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		w.chat("1", s)
		w.want("phone")
		s.FromClient(ack(1))
		w.chat("2", s)
		w.want()
		require.ErrorContains(w, w.Close(w.Context()), "Resumed-missing")
		w.start()
	})
}

func TestStrictFindsSurplus(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.ToClient(el(`<presence from="never@sent.example"/>`))
		for h := range uint32(3) {
			w.chat(fmt.Sprint(h), s)
			s.FromClient(ack(h + 1))
			time.Sleep(time.Minute)
		}
		require.ErrorContains(w, w.Close(w.Context()), "ToClient-surplus")
		w.start()
	})
}

// What clients and their contacts do is no mistake of the server.
func TestStrictBlamesNoPeer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		for range 2 {
			s.ToClient(el(`<presence id="p" from="romeo@example.net/a"/>`))
			s.FromClient(el(`<iq type="get" id="ping"><ping xmlns="urn:xmpp:ping"/></iq>`))
			time.Sleep(16 * time.Second)
		}
		s.FromClient(el(`<presence/>`))
		w.Message("nurse@example.com", "",
			el(`<message id="c" from="romeo@example.net/a" to="nurse@example.com">`+
				`<propose xmlns="urn:xmpp:jingle-message:0" id="c"/></message>`))
		require.Empty(w, w.Misuses())
		s.FromClient(ack(2))
		require.NoError(w, w.Close(w.Context()))
	})
}

func TestNewSessionReplacesOld(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		old := w.phone("phone")
		w.chat("1", old)
		s := w.login("phone")
		require.NotNil(w, old.FromClient(enable("other")).Refusal)
		old.Close()
		old.Disconnected()
		w.chat("2", s)
		s.FromClient(ack(1))
		time.Sleep(time.Hour)
		w.want()
		require.Equal(w, []push.SessionClose{{Session: old.ID()}}, raised[push.SessionClose](w))
	})
}
