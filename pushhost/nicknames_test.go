package pushhost_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests how the user's nicknames reach the Engine.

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

// The Engine has to ask the server's hook again only if a nickname changes.
func TestOnlyNewNicknamesChangeAChat(t *testing.T) {
	hook := chatsFunc(func(string) push.ChatInfo { return push.ChatInfo{} })
	inWorld(t, push.Config{Chats: hook}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		join(s, "capulet")
		s.FromClient(el(`<presence type="unavailable" to="romeo@example.net"/>`))
		require.Equal(w, []push.ChatChanged{{Account: juliet, Chat: room}},
			raised[push.ChatChanged](w))
	})
}

// The laptop leaves the room while the phone's queue contains messages. Only
// what the user has said in the room counts as the user's own.
func TestWhoseMessagesAreInTheQueue(t *testing.T) {
	inCluster(t, func(w *world) {
		phone, laptop := w.login("phone"), w.login("laptop")
		join(laptop, "juliet")
		phone.ToClient(said("romeo", "1", "Hi"))
		phone.ToClient(el(`<message type="chat" from="%s/juliet"><body>Psst</body></message>`, room))
		phone.ToClient(said("juliet", "2", "Bye"))
		laptop.Close()
		phone.ToClient(said("juliet", "3", "I am somebody else"))
		phone.Disconnected()
		var infos []*push.ChatInfo
		for _, st := range raised[push.HibernationStart](w)[0].Stanzas {
			infos = append(infos, st.Info)
		}
		require.Equal(w, []*push.ChatInfo{nil, nil, {Nick: "juliet"}, nil}, infos)
	})
}

// A queue remembers 1,000 former nicknames, and only until it is empty.
func TestFormerNicknamesAreLimited(t *testing.T) {
	for name, c := range map[string]struct {
		changes       int
		queued, acked bool // the phone has a stanza during the changes; it acknowledges it
		remembered    bool
	}{
		"below the limit": {changes: 999, queued: true, remembered: true},
		"at the limit":    {changes: 1000, queued: true},
		"empty queue":     {changes: 1000, remembered: true},
		"emptied queue":   {changes: 1000, queued: true, acked: true, remembered: true},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(w *world) {
				phone, laptop := w.login("phone"), w.login("laptop")
				if c.queued {
					phone.ToClient(el(`<iq type="result" id="1"/>`))
				}
				enter := selfPresence(room+"/jules", "", "")
				leave := el(`<presence type="unavailable"/>`)
				for range c.changes {
					laptop.ToClient(enter)
					laptop.FromClient(leave)
				}
				if c.acked {
					phone.FromClient(ack(1))
				}
				join(laptop, "juliet")
				phone.ToClient(said("juliet", "1", "Bye"))
				laptop.Close()
				phone.Disconnected()
				info := raised[push.HibernationStart](w)[0].Stanzas[0].Info
				require.Equal(w, c.remembered, info != nil)
			})
		})
	}
}

// A presence in a room mentions nobody, so the Engine needs no nickname for it.
func TestOnlyMessagesGetNicknames(t *testing.T) {
	inCluster(t, func(w *world) {
		s := w.login("phone")
		join(s, "juliet")
		s.Disconnected()
		require.Nil(w, raised[push.HibernationStart](w)[0].Stanzas[0].Info)
	})
}

// A server that sets Stanza.Info has no need of its hook, but needs nicknames.
func TestNicknamesAreAddedToInfoDespiteTheHook(t *testing.T) {
	hook := chatsFunc(func(string) push.ChatInfo { return push.ChatInfo{} })
	inWorld(t, push.Config{Chats: hook}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		s.Disconnected()
		s.ToClient(parsed{tokens(said("capulet", "1", "Hi")), func(st *push.Stanza) {
			st.Info = new(push.ChatInfo)
		}})
		w.want()
	})
}
