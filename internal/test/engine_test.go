package test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

const juliet = "juliet@example.com"

var (
	phone        = Key{Service: "push.example.net", Node: "phone"}
	phoneSession = SessionID{Account: juliet, ID: "s1"}
)

// service is a push service that records the notifications, and answers as the
// test says.
type service struct {
	mu     sync.Mutex
	got    []Notification
	answer func(n *Notification) error
}

func (s *service) Publish(ctx context.Context, n *Notification) error {
	s.mu.Lock()
	c := *n
	s.got = append(s.got, c)
	answer := s.answer
	s.mu.Unlock()
	if answer == nil {
		return nil
	}
	return answer(n)
}

func (s *service) published() []Notification {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]Notification(nil), s.got...)
}

func newEngine(t *testing.T, cfg Config) *Engine {
	t.Helper()
	cfg.Host = "example.com"
	// These tests do not cover pacing, which is tested in testdata/rules.
	if p := &cfg.Policy; p.MinInterval == 0 {
		p.MinInterval, p.DelayImportant = -1, true
	}
	if cfg.Policy.Expire == 0 {
		cfg.Policy.Expire = 10 * time.Minute
	}
	e, err := New(cfg)
	require.NoError(t, err)
	return e
}

func handle(t *testing.T, e *Engine, evs ...Event) Decision {
	t.Helper()
	var d Decision
	for _, ev := range evs {
		var err error
		d, err = e.Handle(t.Context(), ev)
		require.NoError(t, err, ev.Name())
	}
	return d
}

func message(id string) Stanza {
	return Stanza{
		ID: id, From: "romeo@example.net/orchard", To: juliet, Class: ClassImportant,
		Body: "wherefore",
	}
}

func TestEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		e := newEngine(t, Config{Publisher: &svc})
		d := handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
			PushEnable{Session: phoneSession, Key: phone})
		require.Len(t, d.Changes, 1)
		assert.Equal(t, ChangeAdded, d.Changes[0].Kind)

		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason)

		d = handle(t, e, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}})
		assert.True(t, d.Notifies())
		synctest.Wait()
		require.Len(t, svc.published(), 1)
		assert.Equal(t, 1, svc.published()[0].Unread)
		assert.Equal(t, "New Message!", svc.published()[0].Body,
			"want the replacement text, not the text of the message")

		handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m2")},
			StanzaQueued{Session: phoneSession, Stanza: message("m3")})
		synctest.Wait()
		assert.Len(t, svc.published(), 1, "published before Policy.Delay")
		time.Sleep(time.Second)
		synctest.Wait()
		require.Len(t, svc.published(), 2)
		assert.Equal(t, 3, svc.published()[1].Unread)
		assert.Equal(t, 2, svc.published()[1].Count)

		handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m4")})
		d = handle(t, e, HibernationEnd{Session: phoneSession})
		require.Len(t, d.Drops, 1)
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Len(t, svc.published(), 2, "published although the session was resumed")
		require.NoError(t, e.Close(t.Context()))
		_, err := e.Handle(t.Context(), HibernationEnd{Session: phoneSession})
		assert.ErrorIs(t, err, ErrClosed)
	})
}

func TestEngineRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fail atomic.Bool
		fail.Store(true)
		svc := service{}
		svc.answer = func(*Notification) error {
			if fail.Load() {
				return &ReplyError{Type: "wait", Condition: "resource-constraint"}
			}
			return nil
		}
		e := newEngine(t, Config{Publisher: &svc})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		require.Len(t, svc.published(), 1)
		time.Sleep(time.Minute)
		assert.Greater(t, len(svc.published()), 2)
		fail.Store(false)
		time.Sleep(5 * time.Minute)
		n := len(svc.published())
		assert.Less(t, n, 9)
		assert.Equal(t, n, svc.published()[n-1].Try)
		time.Sleep(time.Hour)
		assert.Len(t, svc.published(), n)
		require.NoError(t, e.Close(t.Context()))
	})
}

func TestExpireDropsNotification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error { return errors.New("no route") }}
		var drops []Drop
		e := newEngine(t, Config{Publisher: &svc, Observer: &Observer{Affected: func(_ string,
			_ time.Time, eff *Effects) {
			drops = append(drops, eff.Drops...)
		}}})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		time.Sleep(time.Hour)
		synctest.Wait()
		require.Len(t, drops, 1)
		assert.Equal(t, ReasonTooOld, drops[0].Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}

func TestCloseReportsUnsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error { return errors.New("no route") }}
		e := newEngine(t, Config{Publisher: &svc})
		handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
			Session: phoneSession, Key: phone,
		}, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
		err := e.Close(t.Context())
		var unsent *UnsentError
		require.ErrorAs(t, err, &unsent)
		require.Len(t, unsent.Unsent, 1)
		assert.Equal(t, 1, unsent.Unsent[0].Count)
		assert.NotEmpty(t, svc.published(), "Close did not try to publish")
		require.NoError(t, e.Close(t.Context()))
	})
}
