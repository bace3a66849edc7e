package test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// slowDisk is a Keeper whose writes take some time.
type slowDisk struct{ *MemoryStore }

func (s slowDisk) Keep(ctx context.Context, account string, state []byte) error {
	time.Sleep(50 * time.Millisecond)
	return s.MemoryStore.Keep(ctx, account, state)
}

// TestCloseTimeGrowsLinearly closes Engines with different numbers of accounts.
// The push service is unavailable, so each account must be written to the
// Store. The time must grow linearly.
func TestCloseTimeGrowsLinearly(t *testing.T) {
	if testing.Short() || testenv.Race {
		t.Skip("closes with thousands of accounts")
	}
	closing := func(accounts int) (took time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			down := PublisherFunc(func(context.Context, *Notification) error {
				return errors.New("down")
			})
			e, err := New(Config{
				Host: "example.com", Publisher: down, Store: slowDisk{NewMemoryStore()},
			})
			require.NoError(t, err)
			for i := range accounts {
				account := fmt.Sprintf("u%d@example.com", i)
				handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
					Offline{Account: account, Stanza: message("m")})
			}
			pass(5 * time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			began := time.Now()
			require.NoError(t, e.Close(ctx))
			took = time.Since(began)
		})
		t.Logf("%d accounts: %v", accounts, took)
		return took
	}
	few := closing(500)
	assert.Less(t, closing(5000), 10*few)
}

// TestStoreAnswersAfterClose closes the Engine while the Observer hangs and a
// client enables push. When the Store returns, Handle must not wait for the
// Observer.
func TestStoreAnswersAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{
			Publisher: &service{},
			Store: &hookedStore{Store: NewMemoryStore(), before: func(_ context.Context,
				method, _ string) error {
				if method == "Enable" {
					time.Sleep(10 * time.Second)
				}
				return nil
			}},
			Observer: &Observer{Decided: func(_ uint64, _ time.Time, ev Event, _ *Decision,
				_ time.Duration) {
				if ev.Name() == "session-active" {
					time.Sleep(time.Hour)
				}
			}},
		})
		handle(t, e, SessionOpen{Session: phoneSession})
		began := time.Now()
		var all sync.WaitGroup
		for _, ev := range []Event{
			PushEnable{Session: phoneSession, Key: phone}, SessionActive{Session: phoneSession},
		} {
			all.Go(func() { _, _ = e.Handle(t.Context(), ev) })
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ctx)
		all.Wait()
		assert.Equal(t, 10*time.Second, time.Since(began))
		pass(time.Hour)
	})
}
