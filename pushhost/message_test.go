package pushhost_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

func TestSameTextIsANewMessage(t *testing.T) {
	for _, id := range []string{``, ` id="1"`} {
		inWorld(t, push.Config{}, func(w *world) {
			m := el(`<message type="chat" from="bot@example.net/a" to="%s"%s><body>Door open</body></message>`,
				juliet, id)
			s := w.phone("phone")
			s.Disconnected()
			for range 2 {
				w.Message(juliet, "", m)
				s.ToClient(m)
				w.want("phone")
				s.ToClient(m)
				w.Message(juliet, "", m)
				w.want("phone")
			}
			time.Sleep(time.Hour)
			s.Close()
			for range 4 { // the queue
				w.Offline(juliet, m)
			}
			w.want()
			w.Message(juliet, "", m)
			w.Offline(juliet, m)
			w.want("phone")
		})
	}
}

// warning is a headline with a payload of the server's own, which the server
// sends until it is confirmed.
type warning struct {
	pushhost.XML
	id string
}

func (e warning) Stanza(account string) push.Stanza {
	st := pushhost.Read(account, e.XML)
	st.ID, st.Class = e.id, push.ClassImportant
	return st
}

func TestOwnPayloadIsSentAgain(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		send := func(id string) {
			m := warning{
				el(`<message type="headline" from="example.com" to="%s"><alert xmlns="urn:example"/></message>`,
					juliet), id,
			}
			w.Message(juliet, "", m)
			s.ToClient(m)
			time.Sleep(time.Minute)
		}
		send("flood")
		w.want("phone")
		send("flood")
		w.want()
		send("storm")
		w.want("phone")
	})
}

// The laptop's session has just ended with an equal message. The server
// delivers before it calls Message, so the copy could be from that queue.
func TestCopyAfterAnotherSessionHasEnded(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		m := el(`<message type="chat" from="bot@example.net/a" to="%s"><body>Door open</body></message>`, juliet)
		phone, laptop := w.phone("phone"), w.login("laptop")
		phone.Disconnected()
		w.Message(juliet, "", m)
		phone.ToClient(m)
		laptop.ToClient(m)
		w.want("phone")
		laptop.Close()
		phone.ToClient(m) // the laptop's queue
		w.want()
		phone.ToClient(m)
		w.Message(juliet, "", m)
		w.want("phone")
	})
}

// A copy belongs to the oldest equal message that has just arrived. It belongs
// to an older one only if there is no such message.
func TestCopiesOfEqualMessages(t *testing.T) {
	m := el(`<message type="chat" from="bot@example.net/a" to="%s"><body>Hi</body></message>`,
		juliet)
	for _, fresh := range []int{0, 2} {
		inWorld(t, push.Config{}, func(w *world) {
			phone, laptop := w.phone("phone"), w.login("laptop")
			phone.Disconnected()
			for range 2 {
				w.Message(juliet, "", m)
				laptop.ToClient(m)
			}
			laptop.Close()
			time.Sleep(3 * time.Second)
			for range fresh {
				w.Message(juliet, "", m)
			}
			phone.ToClient(m)
			w.want("phone")
			require.Equal(w, []string{raised[push.ArchiveAdded](w)[fresh].Stanza.ID}, w.notified)
		})
	}
}

// Two equal messages arrive at once, and the server stores both offline.
func TestEqualMessagesAreStored(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		m := el(`<message type="chat" from="bot@example.net/a"><body>Hi</body></message>`)
		for range 2 {
			w.Message(juliet, "", m)
			w.Offline(juliet, m)
		}
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Len(w, w.notified, 2)
	})
}
