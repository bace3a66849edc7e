package pushhost_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

type resumptionFunc func(push.SessionID, time.Duration)

func (f resumptionFunc) ResumeTimeout(s push.SessionID, d time.Duration, _ push.Reason) { f(s, d) }

func TestResumption(t *testing.T) {
	var mu sync.Mutex
	advice := make(map[push.SessionID][]time.Duration)
	cfg := push.Config{Resumption: resumptionFunc(func(s push.SessionID, d time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		advice[s] = append(advice[s], d)
	})}
	inWorld(t, cfg, func(w *world) {
		s := w.phone("phone")
		s.Disconnected()
		state := s.State()
		require.NoError(w, w.Close(w.Context()))
		w.start()
		w.chat("1", w.Open(pushhost.Client{JID: juliet + "/phone", State: state}))
		w.want("phone")
		require.Equal(w, map[push.SessionID][]time.Duration{s.ID(): {72 * time.Hour, 0}}, advice)
	})
}

func TestRestart(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		phone, tablet := w.phone("phone"), w.phone("tablet")
		join(phone, "capulet")
		phone.FromClient(ack(1))
		phone.Disconnected()
		queue := []pushhost.Element{w.chat("1", phone, tablet)}
		w.want("phone")
		phone.State()
		tablet.State()
		require.NoError(w, w.Close(w.Context()))
		w.want()

		w.start()
		phone = w.Open(pushhost.Client{
			JID: juliet + "/phone", State: phone.State(), Acked: 1, Queue: queue,
		})
		tablet = w.Open(pushhost.Client{
			JID: juliet + "/tablet", State: tablet.State(), Queue: queue,
		})
		w.want("tablet") // it has lost its connection with the process
		phone.ToClient(said("capulet", "g", "Hi"))
		w.want()
		w.chat("2", phone, tablet)
		w.want("phone", "tablet")
		// The tablet has received a stanza that the server had not stored.
		tablet.Resumed(2)
		phone.Resumed(2)
		phone.FromClient(ack(4))
		time.Sleep(time.Minute)
		require.Equal(w, "2", raised[push.AckDelayed](w)[0].Stanzas[0].ID)
		require.Len(w, raised[push.AckDelayed](w), 1)
	})
}

// Servers store states, so this one must stay readable.
func TestStoredState(t *testing.T) {
	const state = `{"id":"s1","connected":true,"away":true,"dnd":true,"rooms":{"` + room +
		`":{"nick":"capulet","id":"o1"}}}`
	inWorld(t, push.Config{}, func(w *world) {
		s := w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte(state)})
		s.Resumed(0)
		require.JSONEq(w, state, string(s.State()))
		require.Equal(w, []push.SessionPresence{
			{Session: push.SessionID{Account: juliet, ID: "s1"}, Away: true, DoNotDisturb: true},
		},
			raised[push.SessionPresence](w))
	})
}

func TestUnknownState(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		w.phone("phone").Close()
		w.chat("1", w.Open(pushhost.Client{JID: juliet + "/phone", State: []byte{}}))
		w.want("phone")
		require.Len(w, raised[push.StanzaQueued](w), 1)
	})
}

// TestMove uses two Engines that share only their registrations.
func TestMove(t *testing.T) {
	inWorld(t, push.Config{Store: struct{ push.Store }{push.NewMemoryStore()}}, func(w *world) {
		s := w.phone("phone")
		join(s, "capulet")
		s.FromClient(ack(1))
		s.Disconnected()
		queue := []pushhost.Element{w.chat("1", s)}
		w.want("phone")
		first, state := w.Host, s.Move()
		defer first.Close(context.Background())
		status, err := w.engine.Inspect(w.Context(), juliet)
		require.NoError(w, err)
		require.Empty(w, status.Sessions)
		require.Nil(w, s.Move())

		w.start()
		moved := w.Open(pushhost.Client{
			JID: juliet + "/phone", State: state, Acked: 1, Queue: queue,
		})
		require.Equal(w, s.ID(), moved.ID())
		w.want()
		moved.Resumed(1)
		moved.FromClient(ack(2))
		time.Sleep(time.Hour)
		moved.Disconnected()
		moved.ToClient(said("capulet", "g", "Hi"))
		w.want()
		w.chat("2", moved)
		w.want("phone")
	})
}
