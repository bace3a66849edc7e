package pushhost_test

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/wishes"
)

func TestCloseEndsSessions(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.login("laptop").Close()
		s := w.phone("phone")
		w.chat("1", s)
		require.NoError(w, w.Close(w.Context()))
		w.want("phone")
		require.Nil(w, s.State())
		require.Nil(w, w.Open(pushhost.Client{JID: juliet + "/late"}))
		w.chat("2", s)
		require.ErrorContains(w, w.Close(w.Context()), "Message-late")
		w.start()
	})
}

func TestOff(t *testing.T) {
	for _, h := range []*pushhost.Host{nil, {}} {
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		require.Nil(t, s.FromClient(enable("phone")))
		s.ToClient(nil)
		s.Disconnected()
		s.Resumed(1)
		require.Nil(t, s.State())
		require.Nil(t, s.Move())
		require.Zero(t, s.ID())
		s.Close()
		h.Message(juliet, "1", nil)
		h.Offline(juliet, nil)
		h.Raise(push.Ping{Account: juliet})
		_, err := h.Handle(t.Context(), push.Ping{Account: juliet})
		require.ErrorIs(t, err, push.ErrClosed)
		require.NoError(t, h.Wait(t.Context(), juliet))
		require.Empty(t, h.Misuses())
		require.NoError(t, h.Close(t.Context()))
	}
	_, _, err := pushhost.New(push.Config{}, push.New)
	require.ErrorContains(t, err, "Config.Host")
	_, _, err = pushhost.New[*push.Engine](push.Config{}, nil)
	require.ErrorContains(t, err, "pass push.New")
}

// The server holds its lock during all calls, and its hook takes the same lock.
func TestHookTakesTheServersLock(t *testing.T) {
	var lock chan struct{} // a Mutex would stop the virtual clock
	muted := chatsFunc(func(chat string) (info push.ChatInfo) {
		lock <- struct{}{}
		defer func() { <-lock }()
		if chat == room {
			info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
		}
		return info
	})
	inWorld(t, push.Config{Chats: muted}, func(w *world) {
		s := w.phone("phone")
		began := time.Now()
		lock = make(chan struct{}, 1)
		lock <- struct{}{}
		s.Disconnected()
		s.ToClient(said("romeo", "g", "Hi"))
		w.chat("1", s)
		s.Close()
		synctest.Wait()
		<-lock
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Zero(w, time.Since(began))
		require.Equal(w, []string{"1"}, w.notified)
	})
}

// hangingStore does not answer until its channel is closed.
type hangingStore struct {
	push.Store
	back chan struct{}
}

func (s *hangingStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	select {
	case <-s.back:
		return s.Store.List(ctx, account)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestNoCallWaitsForTheStore(t *testing.T) {
	store := &hangingStore{Store: push.NewMemoryStore()}
	_, err := store.Enable(t.Context(), push.Registration{
		Account: juliet, Key: push.Key{Service: "push.example.net", Node: "phone"},
		Client: "/phone", Enabled: time.Unix(1, 0),
	}, 0)
	require.NoError(t, err)
	inWorld(t, push.Config{Store: store}, func(w *world) {
		store.back = make(chan struct{})
		began := time.Now()
		s := w.login("phone")
		w.chat("1", s)
		s.FromClient(ack(1))
		s.Disconnected()
		w.chat("2", s)
		s.Close()
		require.Zero(w, time.Since(began))
		time.Sleep(20 * time.Second)
		close(store.back)
		w.want("phone")
	})
}

// Each hook call takes so long that later events are older than their context
// allows. An Engine handles them nevertheless.
func TestSlowHookLosesNoEvent(t *testing.T) {
	slow := chatsFunc(func(string) push.ChatInfo {
		time.Sleep(4 * time.Second)
		return push.ChatInfo{}
	})
	inWorld(t, push.Config{Chats: slow}, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		for i := range 20 {
			s.ToClient(el(`<message type="groupchat" from="room%d@rooms.example.net/romeo" id="1"><body>Hi</body></message>`, i))
		}
		s.Close()
		w.login("laptop")
		require.NoError(w, w.Wait(w.Context(), juliet))
		require.Len(w, w.notified, 20)
		require.Len(w, raised[push.SessionClose](w), 1)
		require.Len(w, raised[push.SessionOpen](w), 2)
	})
}

func TestPendingEventsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var handled atomic.Int64
		h := hostOf(t, func(ctx context.Context, _ push.Event) error {
			<-ctx.Done()
			handled.Add(1)
			return ctx.Err()
		})
		for sent := range int64(10_000) {
			began := time.Now()
			h.Message(juliet, "1", pushhost.XML(benchMessage))
			require.LessOrEqual(t, time.Since(began), 100*time.Millisecond)
			require.Less(t, sent-handled.Load(), int64(1400))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorContains(t, h.Close(ctx), "pending events")
		require.ErrorIs(t, h.Wait(t.Context(), juliet), context.DeadlineExceeded)
		require.EqualValues(t, 10_000, handled.Load())
	})
}

func TestWaitReturnsRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusal := errors.New("no majority")
		tries := 0
		h := hostOf(t, func(context.Context, push.Event) error { tries++; return refusal })
		defer h.Close(t.Context())
		for try := range 2 {
			h.Message(juliet, "", said("romeo", "1", "Hi"))
			synctest.Wait()
			require.Equal(t, refusal, h.Wait(t.Context(), juliet))
			require.Equal(t, try+1, tries)
		}
		require.NoError(t, h.Wait(t.Context(), "nurse@example.com"))
		time.Sleep(2 * time.Second)
		require.NoError(t, h.Wait(t.Context(), juliet))
	})
}

// broken is a message whose tokens can be read only once.
type broken struct{ read *atomic.Bool }

func (b broken) TokenReader() xml.TokenReader {
	if b.read.Swap(true) {
		panic("read twice")
	}
	return tokens(benchMessage).TokenReader()
}

func TestFaultsOfTheServersCode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events []push.Event
		h := hostOf(t, func(_ context.Context, ev push.Event) error {
			switch events = append(events, ev); len(events) {
			case 1:
				panic("fault")
			case 2:
				runtime.Goexit()
			}
			return errors.New("failed")
		})
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.Disconnected()
		s.ToClient(broken{new(atomic.Bool)})
		require.NoError(t, h.Close(t.Context()))
		require.Len(t, events, 4)
		require.Equal(t, push.ClassImportant, events[2].(push.StanzaQueued).Stanza.Class)
	})
}

func TestMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hostOf(t, func(context.Context, push.Event) error { return nil })
		s := h.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		for i := range 20_000 { // the server reports no acknowledgements, and strangers play rooms
			s.ToClient(el(`<presence from="%d@evil.example/x"><x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x></presence>`, i))
		}
		all := []*pushhost.Session{s}
		for i := range 200 { // the server closes no session
			all = append(all, h.Open(pushhost.Client{JID: fmt.Sprint("nurse@example.com/", i)}))
			h.Message(fmt.Sprint(i, "@example.com"), "1", pushhost.XML(benchMessage))
		}
		synctest.Wait()
		require.Equal(t, map[string]int{
			"accounts": 2, "sessions": 129, "entries": 1 << 14, "rooms": 1000,
		}, h.Sizes())
		for _, s := range all {
			s.Close()
		}
		time.Sleep(2 * time.Minute)
		require.Empty(t, h.Sizes())
	})
}

func TestStrictFindsReusedBuffer(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		buffer := said("romeo", "1", "Hi")
		s.ToClient(buffer)
		copy(buffer, said("romeo", "2", "Ho"))
		s.ToClient(buffer)
		require.ErrorContains(w, w.Close(w.Context()), "ToClient-changed")
		w.start()
	})
}

// TestTwoGoroutines makes each call from several goroutines at once. That is a
// mistake only for ToClient, whose order matters.
func TestTwoGoroutines(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		twice := func(f func(id string)) {
			var wg sync.WaitGroup
			for g := range 2 {
				wg.Go(func() {
					for i := range 100 {
						f(fmt.Sprint(g, "-", i))
					}
				})
			}
			wg.Wait()
		}
		twice(func(id string) {
			other := w.Open(pushhost.Client{JID: juliet + "/" + id})
			s.FromClient(el(`<message to="romeo@example.net" id="%s"/>`, id))
			w.Offline(juliet, w.chat(id, other))
			s.State()
			other.Close()
		})
		require.Empty(w, w.Misuses())
		// On a busy machine, one goroutine can end before the other one begins.
		for try := 0; try < 50 && len(w.Misuses()) == 0; try++ {
			twice(func(id string) { s.ToClient(said("romeo", id, "Hi")) })
		}
		twice(func(string) { s.Disconnected() })
		twice(func(string) { s.Resumed(0) })
		twice(func(string) { s.Close() })
		twice(func(string) { _ = w.Close(w.Context()) })
		var kinds []string
		for _, m := range w.Misuses() {
			kinds = append(kinds, m.Kind)
		}
		require.Equal(w, []string{"Disconnected-twice", "Resumed-twice", "ToClient-concurrent"},
			slices.Compact(kinds))
		w.start()
	})
}
