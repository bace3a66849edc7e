package test

import (
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestSeenAfterRestart raises a message again after an orderly restart. The
// sleeping phone must only be notified once.
func TestSeenAfterRestart(t *testing.T) {
	for _, mode := range []KeepMode{KeepLate, KeepAll, KeepNone} {
		t.Run(mode.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				store := NewMemoryStore()
				start := func() *Engine {
					return newEngine(t, Config{Publisher: &svc, Store: store, Keep: mode})
				}
				e := start()
				handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
					PushEnable{Session: phoneSession, Key: phone},
					HibernationStart{Session: phoneSession},
					StanzaQueued{Session: phoneSession, Stanza: message("m1")})
				pass(time.Minute)
				require.Len(t, svc.published(), 1)
				require.NoError(t, e.Close(t.Context()))

				e = start()
				handle(t, e, SessionRestored{
					Session: phoneSession, JID: juliet + "/phone", Bound: phone, IsBound: true,
					Hibernated: true,
				})
				d := handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m1")})
				assert.Equal(t, ReasonSeen, d.Verdicts[0].Reason)
				d = handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m2")})
				assert.True(t, d.Notifies())
				pass(time.Minute)
				assert.Len(t, svc.published(), 2)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestCloseKeepLimit closes an Engine with more sleeping phones than it can
// store, and a slow Store.
func TestCloseKeepLimit(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("closes with thousands of accounts")
	}
	synctest.Test(t, func(t *testing.T) {
		tells := &tellingKeeper{MemoryStore: NewMemoryStore()}
		var kept atomic.Int32
		tells.tell = func([]byte) error {
			kept.Add(1)
			time.Sleep(10 * time.Millisecond)
			return nil
		}
		log := &lines{level: slog.LevelWarn}
		e := newEngine(t, Config{
			Publisher: &service{}, Store: tells, Keep: KeepNone, Logger: slog.New(log),
		})
		for i := range 12_000 {
			account := fmt.Sprintf("user%d@example.com", i)
			s := SessionID{Account: account, ID: "s"}
			handle(t, e, SessionOpen{Session: s}, PushEnable{Session: s, Key: phone},
				HibernationStart{Session: s}, StanzaQueued{Session: s, Stanza: message("m1")})
		}
		pass(time.Minute)
		began := time.Now()
		require.NoError(t, e.Close(t.Context()))
		assert.LessOrEqual(t, time.Since(began), 1100*time.Millisecond)
		assert.Positive(t, kept.Load())
		assert.LessOrEqual(t, kept.Load(), int32(10_000))
		pass(time.Minute)
		assert.Empty(t, log.got, "the calls that Close has given up are no failures of the Store")
		assert.Zero(t, e.Store().Fails)
	})
}
