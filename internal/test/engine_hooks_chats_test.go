package test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// directory is a host that implements Contacts and Chats, and counts the calls.
type directory struct {
	mu              sync.Mutex
	chat            func(chat string) (ChatInfo, error)
	contact         func(jid string) (bool, error)
	chats, contacts int
}

func (d *directory) Chat(_ context.Context, _, chat string) (ChatInfo, error) {
	d.mu.Lock()
	d.chats++
	f := d.chat
	d.mu.Unlock()
	return f(chat)
}

func (d *directory) Contact(_ context.Context, _, jid string) (bool, error) {
	d.mu.Lock()
	d.contacts++
	f := d.contact
	d.mu.Unlock()
	return f(jid)
}

func room(id, body string) Stanza {
	return Stanza{
		ID: id, From: "verona@rooms.example.net/romeo", To: juliet, Type: MessageGroupchat,
		Content: ContentText, Class: ClassImportant, Body: body,
	}
}

// TestChats checks that the host is asked about a chat only if the answer
// matters, and not again for a while.
func TestChats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		host := &directory{
			chat: func(chat string) (ChatInfo, error) {
				return ChatInfo{Nick: "juliet", Public: FactOf(chat == "verona@rooms.example.net")},
					nil
			},
			contact: func(jid string) (bool, error) { return jid == "romeo@example.net", nil },
		}
		e := newEngine(t, Config{Publisher: &svc, Chats: host, Contacts: host})
		handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
			Session: phoneSession, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true},
		})
		d := handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m0")})
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason)
		assert.Zero(t, host.chats+host.contacts,
			"Chat or Contact was called, although the device is connected")
		assert.True(t, d.Answers.None())
		handle(t, e, SessionClose{Session: phoneSession})

		d = handle(t, e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
		assert.Equal(t, ReasonNotMentioned, d.Verdicts[0].Reason)
		assert.Equal(t, RuleSettings, d.Verdicts[0].Rule)
		d = handle(t, e, RoomMessage{Account: juliet, Stanza: room("r2", "hi juliet")})
		assert.True(t, d.Notifies())
		assert.Equal(t, 1, host.chats, "Chat was called twice for the same room")
		assert.Zero(t, host.contacts, "Contact was called for a room")
		require.Len(t, d.Answers.Chats, 1, "want the remembered answer in Answers.Chats")
		assert.Equal(t, "verona@rooms.example.net", d.Answers.Chats[0].Chat)
		assert.Equal(t, FactYes, d.Answers.Chats[0].Mentioned)

		stranger := message("m1")
		stranger.From = "tybalt@example.net/x"
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: stranger})
		assert.Equal(t, ReasonNotContact, d.Verdicts[0].Reason)
		assert.Equal(t, 1, host.contacts)
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
		assert.True(t, d.Notifies())

		// If the event contains the answer, the host is not asked.
		known := room("r3", "hi")
		known.Info = &ChatInfo{Settings: []wishes.ChatSetting{{Notify: wishes.NotifyAlways}}}
		handle(t, e, ChatChanged{Account: juliet})
		d = handle(t, e, RoomMessage{Account: juliet, Stanza: known})
		assert.True(t, d.Notifies())
		asked := host.chats
		d = handle(t, e, RoomMessage{Account: juliet, Stanza: room("r4", "hi")})
		assert.False(t, d.Notifies())
		assert.Equal(t, asked+1, host.chats, "want a new call of Chat after ChatChanged")
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestChatsErrors checks that a failed or late answer of the host filters
// nothing, and that the verdict mentions it.
func TestChatsErrors(t *testing.T) {
	for _, c := range []struct {
		name string
		chat func(string) (ChatInfo, error)
	}{
		{"error", func(string) (ChatInfo, error) { return ChatInfo{}, errors.New("no database") }},
		{"panic", func(string) (ChatInfo, error) { panic("no database") }},
		{"hang", func(string) (ChatInfo, error) { time.Sleep(time.Hour); return ChatInfo{}, nil }},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				host := &directory{chat: c.chat, contact: func(jid string) (bool, error) {
					_, err := c.chat(jid)
					return false, err
				}}
				e := newEngine(t, Config{Publisher: &svc, Chats: host, Contacts: host})
				handle(t, e, PushEnable{
					Session: SessionID{Account: juliet}, Key: phone,
					Wishes: &wishes.Wishes{IgnoreUnknown: true},
				})
				d := handle(t, e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
				assert.True(t, d.Notifies())
				assert.Equal(t, "chat settings not known", d.Verdicts[0].Detail)
				d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
				assert.True(t, d.Notifies())
				assert.Equal(t, "not known whether the sender is a contact", d.Verdicts[0].Detail)
				require.NoError(t, e.Close(t.Context()))
				time.Sleep(2 * time.Hour)
			})
		})
	}
}

// TestChatChangedDuringChat checks an answer that was requested before a
// ChatChanged event. It must be used for the current event, and not be
// remembered.
func TestChatChangedDuringChat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		host := &directory{chat: func(string) (ChatInfo, error) {
			time.Sleep(time.Second)
			return ChatInfo{}, nil
		}}
		e := newEngine(t, Config{Publisher: &svc, Chats: host})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		done := make(chan struct{})
		go func() {
			defer close(done)
			handle(t, e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
		}()
		synctest.Wait()
		host.mu.Lock()
		host.chat = func(string) (ChatInfo, error) {
			return ChatInfo{Settings: []wishes.ChatSetting{{Notify: wishes.NotifyNever}}}, nil
		}
		host.mu.Unlock()
		handle(t, e, ChatChanged{Account: juliet, Chat: "verona@rooms.example.net"})
		<-done
		d := handle(t, e, RoomMessage{Account: juliet, Stanza: room("r2", "hi")})
		assert.Equal(t, ReasonChatNever, d.Verdicts[0].Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}

// obedient is a host whose data is unavailable. It returns when its context
// ends.
type obedient struct{ calls atomic.Int32 }

func (o *obedient) Chat(ctx context.Context, _, _ string) (ChatInfo, error) {
	o.calls.Add(1)
	<-ctx.Done()
	return ChatInfo{}, ctx.Err()
}

func (o *obedient) Contact(ctx context.Context, _, _ string) (bool, error) {
	o.calls.Add(1)
	<-ctx.Done()
	return false, ctx.Err()
}

// TestChatsTimeout asks about many chats while the host's data is unavailable.
// Handle must wait for each hook only once.
func TestChatsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var host obedient
		e := newEngine(t, Config{Publisher: &service{}, Chats: &host, Contacts: &host})
		handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
			Session: phoneSession, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true},
		})
		var stanzas []Stanza
		for i := range 20 {
			st := message(fmt.Sprint("m", i))
			st.From = fmt.Sprintf("friend%d@example.net/x", i)
			stanzas = append(stanzas, st)
		}
		began := time.Now()
		d := handle(t, e, HibernationStart{Session: phoneSession, Stanzas: stanzas})
		assert.Equal(t, 10*time.Second, time.Since(began))
		assert.EqualValues(t, 2, host.calls.Load())
		assert.True(t, d.Notifies())
		require.NoError(t, e.Close(t.Context()))
	})
}
