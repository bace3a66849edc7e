package test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestEngineDisabled checks that an Engine lists disabled registrations ordered
// by time, even after a restart.
func TestEngineDisabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := NewMemoryStore()
		cfg := Config{Host: "example.com", Store: store,
			Publisher: PublisherFunc(func(_ context.Context, n *Notification) error {
				if n.Node == "good" {
					return nil
				}
				return &ReplyError{Type: "cancel", Condition: "item-not-found"}
			})}
		e, err := New(cfg)
		require.NoError(t, err)
		for _, node := range []string{"a", "good", "b"} {
			account := node + "@example.com"
			for _, ev := range []Event{
				PushEnable{Session: SessionID{Account: account}, Key: Key{Service: "push.example.net", Node: node}},
				Offline{Account: account, Stanza: Stanza{ID: "m", Class: ClassImportant}},
			} {
				_, err := e.Handle(t.Context(), ev)
				require.NoError(t, err)
			}
			time.Sleep(time.Minute)
		}
		for range 2 {
			rs, err := e.Disabled(t.Context(), 10)
			require.NoError(t, err)
			require.Len(t, rs, 2)
			assert.Equal(t, "b", rs[0].Node)
			assert.Equal(t, "item-not-found", rs[1].Health.Cause)
			rs, err = e.Disabled(t.Context(), 1)
			require.NoError(t, err)
			assert.Len(t, rs, 1)
			c, err := e.Count(t.Context())
			require.NoError(t, err)
			assert.Equal(t, RegistrationCounts{Enabled: 1, Disabled: 2}, c)
			require.NoError(t, e.Close(t.Context()))
			e, err = New(cfg)
			require.NoError(t, err)
		}
		require.NoError(t, e.Close(t.Context()))
	})
}

type unlisted struct{ Store }

func TestEngineWithoutLister(t *testing.T) {
	e, err := New(Config{
		Host: "example.com", Store: unlisted{NewMemoryStore()},
		Publisher: PublisherFunc(func(context.Context, *Notification) error { return nil }),
	})
	require.NoError(t, err)
	_, err = e.Disabled(t.Context(), 1)
	assert.True(t, errors.Is(err, ErrNoLister))
	_, err = e.Count(t.Context())
	assert.True(t, errors.Is(err, ErrNoLister))
	require.NoError(t, e.Close(t.Context()))
	_, err = new(Engine).Disabled(t.Context(), 1)
	assert.Error(t, err)
}

// TestEngineWaiting checks that the Engine lists waiting notifications with the
// time since when they wait and the number of tries, even after a restart.
func TestEngineWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		down.Store(true)
		store := NewMemoryStore()
		cfg := Config{Host: "example.com", Store: store,
			Publisher: PublisherFunc(func(ctx context.Context, n *Notification) error {
				if down.Load() {
					return &ReplyError{Type: "wait", Condition: "resource-constraint"}
				}
				return nil
			})}
		e, err := New(cfg)
		require.NoError(t, err)
		begun := time.Now()
		assert.Equal(t, ResumeStatus{Keeps: true, Done: true}, e.Resumed())
		enable := PushEnable{
			Session: SessionID{Account: juliet}, Key: Key{Service: "push.example.net", Node: "n"},
		}
		_, err = e.Handle(t.Context(), enable)
		require.NoError(t, err)
		for i := range 5 {
			_, err := e.Handle(t.Context(), Offline{
				Account: juliet, Stanza: Stanza{ID: fmt.Sprint("m", i), Class: ClassImportant},
			})
			require.NoError(t, err)
			time.Sleep(time.Minute)
		}
		look := func(e *Engine) RegistrationStatus {
			all := e.Waiting()
			require.Len(t, all, 1)
			require.Equal(t, juliet, all[0].Account)
			require.Len(t, all[0].Registrations, 1)
			return all[0].Registrations[0]
		}
		r := look(e)
		assert.True(t, begun.Equal(r.Since), r.Since)
		assert.Greater(t, r.Tries, 2)
		assert.Equal(t, 5, r.Waiting)
		assert.True(t, r.NextTry.After(time.Now()))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ctx)

		time.Sleep(time.Hour)
		e, err = New(cfg)
		require.NoError(t, err)
		synctest.Wait()
		assert.Equal(t, ResumeStatus{Keeps: true, Done: true, Resumed: 1}, e.Resumed())
		assert.True(t, begun.Equal(look(e).Since))
		down.Store(false)
		time.Sleep(time.Hour)
		assert.Empty(t, e.Waiting())
		require.NoError(t, e.Close(t.Context()))
		assert.Empty(t, new(Engine).Waiting())
	})
}

// TestServicesAfterDisable checks that notifications of removed registrations
// are no longer listed as waiting.
func TestServicesAfterDisable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := New(Config{Host: "example.com", Policy: Policy{ServiceInFlight: 1},
			Publisher: PublisherFunc(func(ctx context.Context, _ *Notification) error {
				<-ctx.Done()
				return ctx.Err()
			})})
		require.NoError(t, err)
		const n = 250
		for i := range n {
			user := SessionID{Account: fmt.Sprintf("user%d@example.com", i)}
			handle(t, e, PushEnable{Session: user, Key: phone})
			handle(t, e, Offline{Account: user.Account, Stanza: message("m")})
		}
		time.Sleep(5 * time.Minute)
		require.Greater(t, e.Services()[0].Waiting, 200)
		for i := range n {
			user := SessionID{Account: fmt.Sprintf("user%d@example.com", i)}
			handle(t, e, PushDisable{Session: user, Key: phone})
		}
		assert.Zero(t, e.Services()[0].Waiting)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ctx)
		time.Sleep(time.Hour)
	})
}

// TestStoreStatusFailing checks that StoreStatus contains the time of the first
// failure until a call succeeds.
func TestStoreStatusFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		store := &failingList{Store: NewMemoryStore(), broken: &broken}
		e, err := New(Config{
			Host: "example.com", Store: store,
			Publisher: PublisherFunc(func(context.Context, *Notification) error { return nil }),
		})
		require.NoError(t, err)
		broken.Store(true)
		begun := time.Now()
		_, _ = e.Handle(t.Context(),
			Offline{Account: juliet, Stanza: Stanza{ID: "m", Class: ClassImportant}})
		time.Sleep(10 * time.Minute)
		st := e.Store()
		assert.True(t, st.Away)
		assert.True(t, begun.Equal(st.Failing), st.Failing)
		assert.Greater(t, st.Fails, 2)
		assert.Equal(t, "Store.List", st.Failed)
		broken.Store(false)
		time.Sleep(time.Minute)
		assert.Equal(t, StoreStatus{}, e.Store())
		require.NoError(t, e.Close(t.Context()))
	})
}

type failingList struct {
	Store
	broken *atomic.Bool
}

func (s *failingList) List(ctx context.Context, account string) ([]Registration, error) {
	if s.broken.Load() {
		return nil, errors.New("no connection")
	}
	return s.Store.List(ctx, account)
}

// silent is a Publisher whose push service never replies.
var silent = PublisherFunc(func(ctx context.Context, _ *Notification) error {
	<-ctx.Done()
	return ctx.Err()
})

// TestServicesAllocs checks that Services does not iterate over the accounts
// that wait for a push service. Otherwise it would allocate memory for each of
// them.
func TestServicesAllocs(t *testing.T) {
	policy := Policy{ServiceInFlight: 1, ReplyTimeout: time.Hour}
	e := benchEngine(t, Config{Publisher: silent, Policy: policy})
	const accounts = 5000
	notifyAll(t, e, users(accounts))
	assert.InDelta(t, accounts, e.Services()[0].Waiting, 2)
	assert.LessOrEqual(t, testing.AllocsPerRun(1000, func() { e.Services() }), 2.0)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_ = e.Close(ended)
}
