package test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// wrapper is a Store as hosts write it for metrics. It also marks the
// registrations that List returns.
type wrapper struct {
	Store
	lists *atomic.Int32
}

func wrap(s Store) wrapper { return wrapper{s, new(atomic.Int32)} }

func (w wrapper) Unwrap() Store { return w.Store }

func (w wrapper) List(ctx context.Context, account string) ([]Registration, error) {
	w.lists.Add(1)
	rs, err := w.Store.List(ctx, account)
	for i := range rs {
		rs[i].Options = []Field{{Var: "secret", Values: []string{"from the wrapper"}}}
	}
	return rs, err
}

// ownReviver is a wrapper with an ability that the inner Store has too.
type ownReviver struct{ wrapper }

func (ownReviver) Revive(context.Context, Revival) ([]string, error) {
	return nil, errors.ErrUnsupported
}

// selfWrapper returns itself from Unwrap.
type selfWrapper struct{ Store }

func (w selfWrapper) Unwrap() Store { return w }

// nilWrapper returns a nil pointer from Unwrap.
type nilWrapper struct{ Store }

func (nilWrapper) Unwrap() Store { return (*MemoryStore)(nil) }

// TestWrappedStore checks that the Engine finds all abilities of a Store
// through two wrappers, but reads registrations through the outer one.
func TestWrappedStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := kept(t)
		store := wrap(wrap(memory))
		e := newEngine(t, Config{Publisher: &svc, Store: store, Keep: KeepAll})
		pass(time.Minute)
		require.Len(t, svc.published(), 1, "the kept notification was not sent")
		assert.Empty(t, e.Misuses())

		_, err := New(Config{Host: "example.com", Publisher: &svc, Store: wrap(memory)})
		assert.ErrorContains(t, err, "close that Engine first")
		counts, err := e.Count(t.Context())
		assert.NoError(t, err)
		assert.Equal(t, RegistrationCounts{Enabled: 1}, counts)
		_, err = e.Disabled(t.Context(), 1)
		assert.NoError(t, err)
		_, err = e.Revive(t.Context(), Revival{Service: phone.Service})
		assert.NoError(t, err)

		pass(100 * time.Hour) // the account leaves the memory
		store.lists.Store(0)
		handle(t, e, Offline{Account: "nurse@example.com", Stanza: message("m1")})
		assert.Zero(t, store.lists.Load(), "List was called for an account without registrations")
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		pass(time.Minute)
		require.Len(t, svc.published(), 2)
		assert.Equal(t, []Field{{Var: "secret", Values: []string{"from the wrapper"}}},
			svc.published()[1].Options)
		require.NoError(t, e.Close(t.Context()))

		e = newEngine(t, Config{Publisher: &svc, Store: ownReviver{store}})
		_, err = e.Revive(t.Context(), Revival{Service: phone.Service})
		assert.ErrorIs(t, err, errors.ErrUnsupported, "the wrapper's own method was not called")
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestKeepAllWithoutKeeper checks the warning about a Store that cannot keep
// notifications.
func TestKeepAllWithoutKeeper(t *testing.T) {
	memory := NewMemoryStore()
	for _, store := range []Store{
		struct{ Store }{memory}, selfWrapper{memory}, nilWrapper{memory},
	} {
		for _, keep := range []KeepMode{KeepAll, KeepLate} {
			var log strings.Builder
			e := newEngine(t, Config{Publisher: &service{}, Store: store, Keep: keep,
				Logger: slog.New(slog.NewTextHandler(&log, nil))})
			require.NoError(t, e.Close(t.Context()))
			assert.Equal(t, keep == KeepAll, strings.Contains(log.String(), "Unwrap() push.Store"),
				"%T, %v", store, keep)
			assert.Equal(t, keep == KeepAll, len(e.Misuses()) == 1, "%T, %v", store, keep)
		}
	}
}

// TestNewDoesNotPublish lets the host's code use the variable to which the
// result of New is assigned.
func TestNewDoesNotPublish(t *testing.T) {
	for name, use := range map[string]func(*Engine){
		"Handle": func(e *Engine) {
			_, _ = e.Handle(context.Background(),
				SessionOpen{Session: SessionID{Account: "nurse@example.com", ID: "s1"}})
		},
		"Inspect": func(e *Engine) { _, _ = e.Inspect(context.Background(), "nurse@example.com") },
		"Resumed": func(e *Engine) { e.Resumed() },
		"Waiting": func(e *Engine) { e.Waiting() },
		"Close":   func(e *Engine) { _ = e.Close(context.Background()) },
	} {
		for _, keeper := range []func(*MemoryStore) Store{
			func(s *MemoryStore) Store { return s },
			func(s *MemoryStore) Store { return slowDisk{s} },
		} {
			synctest.Test(t, func(t *testing.T) {
				store := keeper(kept(t))
				pass(time.Minute) // the next try is due
				var engine *Engine
				var calls, published atomic.Int32
				called := func() { calls.Add(1); _ = engine.Host() }
				engine = newEngine(t, Config{
					Store: store,
					Publisher: PublisherFunc(func(context.Context, *Notification) error {
						called()
						published.Add(1)
						return nil
					}),
					Unread: unread(func(string) (int, error) { called(); return 1, nil }),
					Observer: &Observer{Read: func(string, time.Time, []Registration) {
						called()
					}},
				})
				pass(500 * time.Millisecond)
				assert.Zero(t, calls.Load(), "the host's code was called before the first use")
				use(engine)
				pass(time.Millisecond)
				assert.EqualValues(t, 1, published.Load(), name)
				assert.Empty(t, engine.Hooks())
				require.NoError(t, engine.Close(t.Context()))
			})
		}
	}
}

// TestNewIsOrderedBeforePublish is for -race. It does not use testing/synctest,
// whose waits would order the assignment before the Publisher in any case.
func TestNewIsOrderedBeforePublish(t *testing.T) { synctest.Test(t, testNewIsOrderedBeforePublish) }

func testNewIsOrderedBeforePublish(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone}})
	a.Handle(Offline{Account: juliet, Stanza: message("kept")},
		Facts{Now: time.Now().Add(-time.Minute)}, nil)
	state, err := a.MarshalBinary()
	require.NoError(t, err)
	store := NewMemoryStore()
	require.NoError(t, store.Keep(t.Context(), juliet, state))
	_, err = store.Enable(t.Context(), Registration{Account: juliet, Key: phone}, 0)
	require.NoError(t, err)

	var engine *Engine
	used := make(chan *Engine, 1)
	created := newEngine(t,
		Config{Store: store, Publisher: PublisherFunc(func(context.Context, *Notification) error {
			used <- engine
			return nil
		})})
	time.Sleep(10 * time.Millisecond) // as if this goroutine were not scheduled
	engine = created
	engine.Resumed()
	assert.Same(t, engine, <-used)
	require.NoError(t, engine.Close(t.Context()))
}

// TestKeptIsSentWithoutEvents restarts a server on which nothing happens.
func TestKeptIsSentWithoutEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		store := kept(t)
		pass(time.Minute)
		e := newEngine(t, Config{Publisher: &svc, Store: store})
		pass(time.Second + time.Millisecond)
		assert.Len(t, svc.published(), 1)
		require.NoError(t, e.Close(t.Context()))
	})
}
