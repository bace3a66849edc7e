package pushhost_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

type chatsFunc func(chat string) push.ChatInfo

func (f chatsFunc) Chat(_ context.Context, _, chat string) (push.ChatInfo, error) {
	return f(chat), nil
}

func TestNicknamesAreAddedToTheHook(t *testing.T) {
	public := chatsFunc(func(string) push.ChatInfo { return push.ChatInfo{Public: push.FactYes} })
	inWorld(t, push.Config{Chats: public}, func(w *world) {
		phone, laptop := w.phone("phone"), w.login("laptop")
		join(phone, "capulet")
		phone.Disconnected()
		phone.ToClient(said("romeo", "1", "Where is juliet?"))
		w.want()
		join(laptop, "juliet") // the Engine has to call the hook again
		phone.ToClient(said("romeo", "2", "Where is juliet?"))
		w.want("phone")
		laptop.Close()
		phone.ToClient(said("romeo", "3", "Where is juliet?"))
		w.want()
		w.Raise(nil)
		w.Raise(push.Ping{Account: juliet})
		w.want("phone silently")
	})
}

// The Engine must not guess that a connected laptop has the account's name in
// the room.
func TestNamesake(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone := w.phone("phone")
		w.login("laptop")
		join(phone, "capulet")
		phone.Disconnected()
		phone.ToClient(said("juliet", "1", "Hi"))
		w.want("phone")
	})
}

func TestWaysToLeaveARoom(t *testing.T) {
	for name, leave := range map[string]func(*pushhost.Session){
		"stays": nil,
		"tells room": func(s *pushhost.Session) {
			s.FromClient(el(`<presence type="unavailable" to="%s/capulet"/>`, room))
		},
		"unavailable": func(s *pushhost.Session) {
			s.FromClient(el(`<presence type="unavailable"/>`))
		},
		"destroyed": func(s *pushhost.Session) {
			s.ToClient(el(`<presence type="unavailable" from="%s/capulet"/>`, room))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				join(s, "capulet")
				s.ToClient(el(`<presence type="unavailable" from="%s/romeo"/>`, room))
				var want []string
				if leave != nil {
					leave(s)
					want = []string{"phone"}
				}
				w.Message(juliet, "", said("romeo", "1", "Hi"))
				w.want(want...)
			})
		})
	}
}

// A room sends a copy of its message to each client, and the server passes each
// copy to Message.
func TestCopiesOfARoom(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		for range 2 {
			w.Message(juliet, "", said("romeo", "1", "Hi"))
		}
		require.Len(w, raised[push.RoomMessage](w), 1)
		w.want("phone")
		s.Disconnected()
		for _, other := range []string{room, "padua@rooms.example.net"} { // both count from 1
			s.ToClient(el(`<message type="groupchat" from="%s/romeo"><body>Hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="1"/></message>`, other))
			w.want("phone")
		}
	})
}
