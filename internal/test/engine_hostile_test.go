package test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests mistakes of hosts that TestFaults does not generate: hooks
// that call the Engine, contexts that are already done, Close during many
// events, and Stores that return wrong registrations.

// reentrant is a host whose hooks call the Engine, which is not allowed.
type reentrant struct {
	*MemoryStore
	e     atomic.Pointer[Engine]
	in    string
	with  func(e *Engine)
	deep  atomic.Int32
	times atomic.Int32
}

func (r *reentrant) call(in string) {
	// Only one nested call at a time, to avoid an endless recursion.
	if e := r.e.Load(); e != nil && in == r.in && r.deep.Add(1) == 1 {
		r.times.Add(1)
		r.with(e)
	}
	if in == r.in {
		r.deep.Add(-1)
	}
}

func (r *reentrant) List(ctx context.Context, account string) ([]Registration, error) {
	r.call("List")
	return r.MemoryStore.List(ctx, account)
}

func (r *reentrant) Enable(ctx context.Context, n Registration, limit int) ([]Registration, error) {
	r.call("Enable")
	return r.MemoryStore.Enable(ctx, n, limit)
}

func (r *reentrant) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	r.call("Remove")
	return r.MemoryStore.Remove(ctx, account, k)
}

func (r *reentrant) Update(ctx context.Context, account string, k Key, u Update) error {
	r.call("Update")
	return r.MemoryStore.Update(ctx, account, k, u)
}
func (r *reentrant) Publish(context.Context, *Notification) error { r.call("Publish"); return nil }
func (r *reentrant) Unread(context.Context, string) (int, error) {
	r.call("Unread")
	return 1, nil
}
func (r *reentrant) Elsewhere(context.Context, string) ([]Key, error) {
	r.call("Elsewhere")
	return nil, nil
}
func (r *reentrant) Chat(context.Context, string, string) (ChatInfo, error) {
	r.call("Chat")
	return ChatInfo{}, nil
}
func (r *reentrant) VetoStanza(*Registration, Stanza) string { r.call("VetoStanza"); return "" }
func (r *reentrant) VetoPublish(context.Context, *Notification) string {
	r.call("VetoPublish")
	return ""
}
func (r *reentrant) ResumeTimeout(SessionID, time.Duration, Reason) { r.call("ResumeTimeout") }
func (r *reentrant) observer(name string) *Observer {
	return &Observer{
		Quick:   name == "Quick",
		Decided: func(uint64, time.Time, Event, *Decision, time.Duration) { r.call(name) },
		Sent:    func(time.Time, *Notification) { r.call(name) },
		Replied: func(time.Time, *Notification, Reply, Result, time.Duration) { r.call(name) },
	}
}

// TestHooksCallEngine checks hooks that call Handle, Inspect or Close for the
// same account. These calls and all events must return, at the latest after the
// hook's timeout.
func TestHooksCallEngine(t *testing.T) {
	calls := map[string]func(e *Engine){
		"event": func(e *Engine) {
			_, _ = e.Handle(context.Background(),
				Offline{Account: juliet, Stanza: message("inner")})
		},
		"enable": func(e *Engine) {
			_, _ = e.Handle(context.Background(),
				PushEnable{Session: SessionID{Account: juliet}, Key: node("inner")})
		},
		"inspect": func(e *Engine) {
			_, _ = e.Inspect(context.Background(), juliet)
			e.Services()
			e.Hooks()
			_ = e.Refresh(context.Background(), juliet)
		},
		"close": func(e *Engine) {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			_ = e.Close(ctx)
		},
	}
	for _, in := range []string{
		"List", "Enable", "Remove", "Update", "Publish", "Unread", "Elsewhere", "Chat",
		"VetoStanza", "VetoPublish", "ResumeTimeout", "Observer", "Quick",
	} {
		for name, with := range calls {
			t.Run(in+" calls "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := &reentrant{MemoryStore: NewMemoryStore(), in: in, with: with}
					e := newEngine(t, Config{
						Publisher: r, Store: struct{ Store }{r}, Unread: r, Liveness: r, Chats: r,
						Veto: r, Resumption: r,
						Observer: Observers(r.observer("Observer"), r.observer("Quick")),
					})
					r.e.Store(e)
					do := func(ev Event) {
						began := time.Now()
						_, err := e.Handle(t.Context(), ev)
						// Config.StoreTimeout, plus some tolerance.
						assert.LessOrEqual(t, time.Since(began), 35*time.Second, ev.Name())
						// In these hooks, the inner event waits for the outer
						// one.
						if name != "close" && in != "Enable" && in != "Remove" {
							assert.NoError(t, err, ev.Name())
						}
					}
					began := time.Now()
					do(SessionOpen{Session: phoneSession, JID: juliet + "/phone"})
					do(PushEnable{Session: phoneSession, Key: phone})
					do(ArchiveAdded{Account: juliet, Stanza: message("m1")})
					do(HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m2")}})
					pass(time.Minute)
					do(Offline{Account: juliet, Stanza: message("m3")})
					do(Offline{Account: "romeo@example.com", Stanza: message("m3")})
					do(PushDisable{Session: phoneSession, Key: phone})
					assert.Less(t, time.Since(began), 5*time.Minute)
					assert.Positive(t, r.times.Load())
					r.e.Store(nil)
					pass(time.Hour)
					require.NoError(t, e.Close(t.Context()))
					pass(time.Hour)
				})
			})
		}
	}
}

// TestEndedContext passes contexts that are already done. The event must be
// handled at once, or Handle must return an error.
func TestEndedContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		var svc service
		memory := NewMemoryStore()
		e := newEngine(t, Config{Publisher: &svc, Store: struct{ Store }{memory}})
		began := time.Now()
		_, err := e.Handle(ended, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		assert.ErrorIs(t, err, context.Canceled)
		rs, _ := memory.List(t.Context(), juliet)
		assert.Empty(t, rs, "Handle returned an error, but the registration was stored")
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		_, err = e.Handle(ended, Offline{Account: juliet, Stanza: message("m1")})
		assert.NoError(t, err)
		pass(time.Second)
		assert.Len(t, svc.published(), 1)
		pass(time.Hour) // then the account is read again
		_, err = e.Handle(ended, Offline{Account: juliet, Stanza: message("m2")})
		assert.NoError(t, err, "Handle failed because its context was canceled")
		pass(time.Second)
		assert.Len(t, svc.published(), 2)
		_, err = e.Inspect(ended, juliet)
		_ = err // both results are allowed
		assert.Less(t, time.Since(began), time.Hour+10*time.Second)
		_, err = memory.Enable(t.Context(), Registration{Account: juliet, Key: node("tablet")}, 0)
		require.NoError(t, err)
		if err := e.Refresh(ended, juliet); err != nil { // the Store may have answered before
			assert.ErrorIs(t, err, context.Canceled)
		}
		pass(time.Second)
		handle(t, e, Offline{Account: juliet, Stanza: message("m3")})
		pass(time.Second)
		assert.Len(t, svc.published(), 4,
			"want the phone and the new tablet notified after Refresh")
		require.NoError(t, e.Close(t.Context()))
		assert.NoError(t, e.Close(ended), "Close failed on a closed Engine")
	})
}

// TestCloseDuringHandle closes the Engine while many goroutines raise events.
// Each event must be handled or return ErrClosed. Each Decision to notify must
// end in a publish, a drop or an error of Close.
func TestCloseDuringHandle(t *testing.T) {
	for range 20 {
		led := &ledger{owed: map[debt]promise{}}
		var svc service
		e := newEngine(t, Config{
			Publisher: &svc, Observer: led.observer(), HookTimeout: time.Minute,
		})
		var wg sync.WaitGroup
		var refused atomic.Int64
		for i := range 8 {
			wg.Go(func() {
				for j := 0; ; j++ {
					name := fmt.Sprintf("user%d@example.com", j%50)
					s := SessionID{Account: name, ID: fmt.Sprint("s", i)}
					for _, ev := range []Event{
						SessionOpen{Session: s}, PushEnable{Session: s, Key: phone},
						HibernationStart{Session: s, Stanzas: nil}, Offline{
							Account: name, Stanza: message(fmt.Sprint(i, "-", j)),
						}, SessionClose{Session: s},
					} {
						if _, err := e.Handle(context.Background(), ev); err != nil {
							assert.ErrorIs(t, err, ErrClosed)
							refused.Add(1)
							return
						}
					}
				}
			})
		}
		isLoaded := func() bool { return len(svc.published()) > 0 }
		assert.Eventually(t, isLoaded, time.Minute, time.Millisecond)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		require.NoError(t, e.Close(ctx))
		cancel()
		wg.Wait()
		assert.EqualValues(t, 8, refused.Load())
		assert.Empty(t, led.owed)
		assert.Empty(t, led.problems)
	}
}

// liar is a Store whose List returns wrong registrations.
type liar struct {
	*MemoryStore
	list func(account string) []Registration
}

func (l liar) List(_ context.Context, account string) ([]Registration, error) {
	return l.list(account), nil
}
func (l liar) Kept(ctx context.Context) iter.Seq2[Kept, error] { return l.MemoryStore.Kept(ctx) }
func (l liar) Cached()                                         {}

// TestStoreListsWrongRegistrations uses Stores that return registrations of
// other accounts, duplicates, or far too many. Each device must only be
// notified for its own account, and only once.
func TestStoreListsWrongRegistrations(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("reads very many registrations")
	}
	mine := Registration{Account: juliet, Key: phone}
	for name, c := range map[string]struct {
		list func(account string) []Registration
		want int
	}{
		"registrations of other accounts": {func(string) []Registration {
			return []Registration{
				{Account: "romeo@example.com", Key: phone}, mine, {Account: "", Key: phone},
			}
		}, 1},
		"duplicates": {func(string) []Registration {
			return []Registration{mine, mine, mine, {Account: juliet, Key: phone, Client: "x"}}
		}, 1},
		"unsorted": {func(string) []Registration {
			return []Registration{
				{Account: juliet, Key: node("z")}, mine, {Account: juliet, Key: node("a")},
			}
		}, 3},
		"registration without service": {func(string) []Registration {
			return []Registration{{Account: juliet, Key: Key{Node: "n"}}, mine}
		}, 1},
		"200,000 registrations": {func(string) []Registration {
			rs := make([]Registration, 200_000)
			for i := range rs {
				rs[i] = Registration{
					Account: juliet, Key: node(fmt.Sprintf("n%07d", i)),
					Enabled: time.Unix(int64(i), 0),
				}
			}
			return rs
		}, 256},
	} {
		t.Run(name, func(t *testing.T) {
			var svc service
			e := newEngine(t, Config{Publisher: &svc, Store: liar{NewMemoryStore(), c.list}})
			began := time.Now()
			d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
			assert.Less(t, time.Since(began), time.Minute)
			assert.Len(t, d.Verdicts, c.want)
			for _, v := range d.Verdicts {
				assert.True(t, v.Notify)
				assert.True(t, c.want < 256 || v.Node >= "n0199744",
					"%s was notified, but is not among the newest 256", v.Node)
			}
			d = handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
			assert.False(t, d.Notifies())
			require.NoError(t, e.Close(t.Context()))
			assert.Len(t, svc.published(), c.want)
		})
	}
}

// TestIdleEngineHasNoGoroutines checks that an idle Engine has no goroutines,
// even if it was never closed.
func TestIdleEngineHasNoGoroutines(t *testing.T) {
	if testenv.Race {
		t.Skip("checks resources, not data races")
	}
	var all []*Engine
	make1 := func() {
		e, err := New(Config{
			Host: "example.com", Publisher: PublisherFunc(accept), Observer: &Observer{
				Quick: true, Decided: func(uint64, time.Time, Event, *Decision, time.Duration) {},
			},
		})
		require.NoError(t, err)
		all = append(all, e)
		handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
			Session: phoneSession, Key: phone,
		}, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}})
		for parts(e)["operations"] > 0 {
			runtime.Gosched()
		}
	}
	make1()
	goroutines := runtime.NumGoroutine()
	for range 100 {
		make1()
	}
	haveEnded := func() bool { return runtime.NumGoroutine() <= goroutines+2 }
	assert.Eventually(t, haveEnded, time.Minute, time.Millisecond, "idle Engines have goroutines")
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	// Otherwise their timers would keep stopped timers of other Engines on the
	// runtime's heap.
	for _, e := range all {
		_ = e.Close(ended)
	}
}

// incomparable is a Keeper whose values cannot be compared.
type incomparable struct {
	*MemoryStore
	_ []int
}

// TestNewRefusesSharedKeeper passes the same Keeper to a second Engine. New
// must refuse that while the first Engine could send the same notifications.
func TestNewRefusesSharedKeeper(t *testing.T) {
	down := PublisherFunc(func(context.Context, *Notification) error {
		return errors.New("no route")
	})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	waits := func(t *testing.T, cfg Config) *Engine {
		cfg.Host, cfg.Publisher, cfg.Keep = "example.com", down, KeepAll
		e, err := New(cfg)
		require.NoError(t, err)
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		return e
	}
	t.Run("refused until Close", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store, svc := NewMemoryStore(), &service{}
			first := waits(t, Config{Store: store})
			pass(10 * time.Second)
			second, err := New(Config{Host: "example.com", Publisher: svc, Store: store})
			require.ErrorContains(t, err, "close that Engine first")
			require.Nil(t, second)
			require.NoError(t, first.Close(t.Context()),
				"Close failed, although the Store keeps the notification")
			second = newEngine(t, Config{Publisher: svc, Store: store})
			pass(10 * time.Minute) // longer than the delay of a retry
			assert.Len(t, svc.published(), 1)
			// Closing it again must not release the Keeper of the second
			// Engine.
			_ = first.Close(t.Context())
			_, err = New(Config{Host: "example.com", Publisher: svc, Store: store})
			require.Error(t, err)
			require.NoError(t, second.Close(t.Context()))
		})
	})
	t.Run("Stores that cannot be checked", func(t *testing.T) {
		for name, store := range map[string]Store{
			"no Keeper":    struct{ Store }{NewMemoryStore()},
			"incomparable": incomparable{MemoryStore: NewMemoryStore()},
		} {
			first := waits(t, Config{Store: store})
			second, err := New(Config{Host: "example.com", Publisher: &service{}, Store: store})
			require.NoError(t, err, name)
			_ = first.Close(ended)
			_ = second.Close(ended)
		}
	})
	t.Run("wrong Config", func(t *testing.T) {
		store := NewMemoryStore()
		_, err := New(Config{Store: store})
		require.ErrorContains(t, err, "Publisher")
		require.NoError(t, newEngine(t, Config{Publisher: down, Store: store}).Close(t.Context()),
			"Close failed after New had refused the Config")
	})
	t.Run("garbage collected", func(t *testing.T) { // the host neither uses nor closes the Engine
		if testing.Short() {
			t.Skip("a timer refers to a new Engine for a second")
		}
		store := NewMemoryStore()
		_, err := New(Config{Host: "example.com", Publisher: &service{}, Store: store})
		require.NoError(t, err)
		assert.Eventually(t, func() bool {
			runtime.GC()
			e, err := New(Config{Host: "example.com", Publisher: &service{}, Store: store})
			if err != nil {
				return false
			}
			return e.Close(t.Context()) == nil
		}, time.Minute, 10*time.Millisecond)
	})
}

// TestHandleCopiesSlices uses the slices of an event again after Handle has
// returned, while the Store has not answered. The Decision must depend on the
// original event.
func TestHandleCopiesSlices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory, svc, away := NewMemoryStore(), &service{}, make(chan struct{})
		keep(t, memory, juliet, phone, node("other"))
		store := &hookedStore{Store: memory, before: func(_ context.Context,
			method, _ string) error {
			if method == "List" {
				<-away
			}
			return nil
		}}
		e := newEngine(t, Config{Publisher: svc, Store: store})
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // the caller does not wait
		raise := func(ev Event) {
			d, err := e.Handle(ctx, ev)
			require.NoError(t, err, ev.Name())
			require.Equal(t, ReasonDeferred, d.Reason, ev.Name())
		}
		handle(t, e, SessionRestored{Session: phoneSession, Bound: phone, IsBound: true})
		stanzas, ids, keys := []Stanza{message("m1"), message("m2")}, []string{"m1", "m2"},
			[]Key{node("other")}
		raise(AckDelayed{Session: phoneSession, Stanzas: stanzas})
		clear(stanzas)
		raise(Acknowledged{Session: phoneSession, IDs: ids})
		clear(ids)
		raise(Ping{Account: juliet, Registrations: keys})
		keys[0] = phone
		close(away)
		require.NoError(t, e.Close(t.Context()))
		for _, n := range svc.published() {
			assert.NotEqual(t, phone, n.Key, "the phone was notified of acknowledged stanzas")
		}
		assert.Len(t, svc.published(), 1)
	})
}

// TestStoreSlicesAreNotModified uses a Store that returns its own slices. The
// Engine must not change them.
func TestStoreSlicesAreNotModified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := []Registration{
			{Account: "romeo@example.com", Key: phone}, {Account: juliet, Key: node("z")},
			{Account: juliet}, {Account: juliet, Key: phone, Enabled: newYear},
		}
		for i := range 300 {
			rs = append(rs, Registration{Account: juliet, Key: node(fmt.Sprint(i))})
		}
		before := slices.Clone(rs)
		store := &hookedStore{Store: NewMemoryStore(),
			lists: func(string, []Registration) []Registration {
				return rs
			}, before: func(_ context.Context, method, _ string) error {
				if method == "Update" {
					return errFault
				}
				return nil
			}}
		e := newEngine(t, Config{
			Store: store, Publisher: PublisherFunc(func(context.Context, *Notification) error {
				return &ReplyError{Type: "cancel", Condition: "gone"}
			}),
		})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		pass(time.Second)
		require.NoError(t, e.Refresh(t.Context(), juliet))
		st, err := e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.NotZero(t, st.Registrations[0].Health.Disabled,
			"Refresh discarded a change that the Store had failed to write")
		assert.Equal(t, before, rs)
		ended, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ended)
		_, err = e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Equal(t, before, rs)
	})
}

// TestEnableBeforeOpen raises PushEnable before SessionOpen, which a host must
// not do. The answer must report it, and the host must be able to correct it.
func TestEnableBeforeOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{Publisher: &service{}})
		d := handle(t, e, PushEnable{Session: phoneSession, Key: phone})
		require.Len(t, d.Changes, 2)
		assert.Equal(t, Change{
			Key: phone, Kind: ChangeUnbound, Session: phoneSession.ID, Rule: RuleBind,
			Reason: ReasonUnknownSession,
		}, d.Changes[1])
		handle(t, e, SessionOpen{Session: phoneSession, JID: juliet + "/phone"})
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m1")})
		assert.Equal(t, ReasonNoSession, d.Verdicts[0].Reason)
		d = handle(t, e, SessionRestored{
			Session: phoneSession, JID: juliet + "/phone", Bound: phone, IsBound: true,
		})
		assert.Equal(t, ChangeBound, d.Changes[0].Kind)
		d = handle(t, e, ArchiveAdded{Account: juliet, Stanza: message("m2")})
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}
