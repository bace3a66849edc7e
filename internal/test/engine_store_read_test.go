package test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// listing is a Store whose List takes a different time for each account. It
// returns the registrations that existed when it was called.
func listing(s Store, takes func(account string) (time.Duration, error)) *hookedStore {
	var failed sync.Map
	return &hookedStore{
		Store: s,
		before: func(_ context.Context, method, account string) error {
			if method != "List" {
				return nil
			}
			d, err := takes(account)
			failed.Store(account, d)
			if err != nil {
				time.Sleep(d)
			}
			return err
		},
		lists: func(account string, rs []Registration) []Registration {
			if d, ok := failed.Load(account); ok {
				time.Sleep(d.(time.Duration))
			}
			return rs
		},
	}
}

// TestStoreListSlow lets the Store be slow to return registrations for an
// event. The event must wait only for a limited time, and other accounts must
// not wait.
func TestStoreListSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := NewMemoryStore()
		accounts := []string{juliet, "nurse@example.com", "romeo@example.com", "friar@example.com"}
		for _, account := range accounts {
			keep(t, memory, account, phone)
		}
		var told, friar atomic.Int32
		keep(t, memory, "mercutio@example.com", phone)
		e := newEngine(t,
			Config{Publisher: &svc, Observer: &Observer{
				Decided: func(uint64, time.Time, Event, *Decision, time.Duration) { told.Add(1) },
			},
				Store: listing(memory, func(account string) (time.Duration, error) {
					switch account {
					case juliet:
						return 3 * time.Second, nil
					case "nurse@example.com":
						return 8 * time.Second, nil
					case "friar@example.com":
						friar.Add(1)
						return 0, errFault
					}
					return 0, nil
				})})
		began := time.Now()
		at := func(d time.Duration) { t.Helper(); assert.Equal(t, d, time.Since(began)) }
		deferred := func(ev Event) {
			t.Helper()
			d := handle(t, e, ev)
			assert.Equal(t, ReasonDeferred, d.Reason)
			assert.False(t, d.Notifies())
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
			at(3 * time.Second)
			assert.True(t, d.Notifies())
			assert.Equal(t, juliet, d.Account)
			assert.Equal(t, ReasonNone, d.Reason)
			assert.Positive(t, told.Load(), "the Observer was not called before Handle returned")
		})
		synctest.Wait()
		// This event needs no registrations, but must keep its order.
		deferred(SessionOpen{Session: phoneSession})
		at(0)
		wg.Go(func() {
			st, err := e.Inspect(t.Context(), juliet)
			assert.NoError(t, err)
			assert.Len(t, st.Registrations, 1, "Inspect must wait for the registrations")
			at(3 * time.Second)
		})
		synctest.Wait()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		st, _ := e.Inspect(ended, juliet)
		at(0)
		assert.Equal(t, 2, st.Deferred)
		assert.Equal(t, StoreStatus{Deferred: 2, Calling: 1}, e.Store())
		handle(t, e, Offline{Account: "romeo@example.com", Stanza: message("m1")})
		at(0)
		wg.Wait()

		// This takes longer than Config.HookTimeout.
		wg.Go(func() {
			deferred(Offline{Account: "nurse@example.com", Stanza: message("m1")})
			at(8 * time.Second)
		})
		time.Sleep(4 * time.Second)
		assert.Equal(t, StoreStatus{Deferred: 1, Calling: 1}, e.Store())
		wg.Wait()
		assert.Equal(t, StoreStatus{Away: true, Deferred: 1, Calling: 1}, e.Store())
		// The account is known to have no session.
		deferred(Offline{Account: "nurse@example.com", Stanza: message("m2")})
		at(8 * time.Second)
		pass(10 * time.Second)
		assert.Equal(t, StoreStatus{}, e.Store())

		// Reading fails for one account only.
		began = time.Now()
		deferred(Offline{Account: "friar@example.com", Stanza: message("m1")})
		handle(t, e, Offline{Account: "paris@example.com", Stanza: message("m1")})
		synctest.Wait()
		assert.False(t, e.Store().Away)
		deferred(Offline{Account: "friar@example.com", Stanza: message("m2")})
		at(0)
		_, err := e.Inspect(t.Context(), "friar@example.com")
		require.NoError(t, err)
		at(0)
		assert.EqualValues(t, 1, friar.Load(), "the failed List was repeated too early")
		assert.NotNil(t,
			inspected(t, e, "mercutio@example.com", SessionOpen{
				Session: SessionID{Account: "mercutio@example.com", ID: "s"},
			}).Registrations, "Inspect must read the registrations")
		require.Error(t, e.Close(t.Context()))
		stanzas := make(map[string]int)
		for _, n := range svc.published() {
			stanzas[n.Account] += n.Count
		}
		assert.Equal(t, map[string]int{juliet: 1, "romeo@example.com": 1, "nurse@example.com": 2},
			stanzas)
	})
}

// inspected returns the result of Inspect after an event.
func inspected(t *testing.T, e *Engine, account string, ev Event) AccountStatus {
	handle(t, e, ev)
	is, err := e.Inspect(t.Context(), account)
	require.NoError(t, err)
	return is
}

// TestDeferredIsBounded raises more events than the Engine keeps for one
// account, and for unknown accounts. Refused events must use no memory.
func TestDeferredIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		var svc service
		e := newEngine(t, Config{
			Publisher: &svc, MaxDeferred: 300,
			Store: &hookedStore{Store: memory, before: failing("List", down)},
		})
		for i := range 300 {
			_, err := e.Handle(t.Context(),
				Offline{Account: juliet, Stanza: message(fmt.Sprint(i))})
			assert.Equal(t, i >= 256, errors.Is(err, ErrStore), i)
		}
		for i := range 300 {
			account := fmt.Sprintf("user%d@example.com", i)
			_, err := e.Handle(t.Context(), Offline{Account: account, Stanza: message("m1")})
			assert.Equal(t, i >= 44, errors.Is(err, ErrStore), i)
		}
		down.Store(false)
		pass(24 * time.Hour)
		assert.Empty(t, parts(e))
		assert.Equal(t, 256, svc.published()[0].Count)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestDeferredTextIsBounded checks that the texts of waiting events use limited
// memory. A text that will not be part of a notification must not be kept.
func TestDeferredTextIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		var svc service
		e := newEngine(t, Config{
			Publisher: &svc, MaxDeferred: 300,
			Store: &hookedStore{Store: memory, before: failing("List", down)},
		})
		large := func(id string, bytes int) Stanza {
			st := message(id)
			st.XML = strings.Repeat("x", bytes)
			return st
		}
		refused := func(ev Event) bool {
			_, err := e.Handle(t.Context(), ev)
			return errors.Is(err, ErrStore)
		}
		for i := range 60 {
			// Each has the weight of five events.
			assert.Equal(t, i >= 52,
				refused(Offline{Account: juliet, Stanza: large(fmt.Sprint(i), 16<<10)}), i)
		}
		const romeo = "romeo@example.com"
		for i := range 40 {
			// Too large to be part of a notification.
			assert.Equal(t, i >= 40,
				refused(ArchiveAdded{Account: romeo, Stanza: large(fmt.Sprint(i), 1<<20)}), i)
		}
		assert.True(t, refused(Offline{Account: romeo, Stanza: message("last")}),
			"accepted an event beyond MaxDeferred")
		assert.Equal(t, 92, e.Store().Deferred)
		down.Store(false)
		pass(24 * time.Hour)
		assert.Empty(t, parts(e))
		assert.Zero(t, e.Store().Deferred)
		assert.Equal(t, 52, svc.published()[0].Count)

		down.Store(true) // all memory is available again
		for i := range 300 {
			account := fmt.Sprintf("user%d@example.com", i)
			assert.False(t, refused(Offline{Account: account, Stanza: message("m1")}), i)
		}
		assert.True(t, refused(Offline{Account: romeo, Stanza: message("m1")}))
		down.Store(false)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestStoreListRetries lets a call of the Store fail with an unknown result.
// The account must be read again automatically.
func TestStoreListRetries(t *testing.T) {
	for name, fails := range map[string]func(t *testing.T, e *Engine){
		"Enable": func(t *testing.T, e *Engine) { // repeated errors must not delay the read
			for range 10 {
				_, err := e.Handle(t.Context(),
					PushEnable{Session: phoneSession, Key: node("other")})
				assert.ErrorIs(t, err, ErrStore)
				time.Sleep(500 * time.Millisecond)
			}
		},
		"Remove": func(t *testing.T, e *Engine) {
			_, err := e.Handle(t.Context(), PushDisable{Session: phoneSession, Key: phone})
			assert.ErrorIs(t, err, ErrStore)
		},
		"List": func(t *testing.T, e *Engine) {
			assert.ErrorIs(t, e.Refresh(t.Context(), juliet), ErrStore)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				down := on()
				memory := NewMemoryStore()
				e := newEngine(t,
					Config{Publisher: &service{}, Store: &hookedStore{Store: memory,
						before: func(ctx context.Context, method, account string) error {
							if method == "List" && name != "List" {
								return nil
							}
							return failing(name, down)(ctx, method, account)
						}}})
				down.Store(false)
				handle(t, e, SessionOpen{Session: phoneSession})
				for range 4 {
					handle(t, e, PushEnable{Session: phoneSession, Key: phone})
					synctest.Wait()
					down.Store(true)
					remove(t, memory, phone) // by another process
					fails(t, e)
					down.Store(false)
					pass(2 * time.Second)
					assert.Equal(t, ReasonNoRegistration,
						handle(t, e, Offline{Account: juliet, Stanza: message("m1")}).Reason)
				}
				pass(time.Minute)
				assert.Zero(t, parts(e)["store queues"])
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestRefreshDuringFailedRead lets the first read of an account fail, while
// another node has changed the account. Pending notifications must be sent
// after the second read succeeded.
func TestRefreshDuringFailedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := NewMemoryStore()
		reads := 0
		e := newEngine(t,
			Config{Publisher: &svc, Store: listing(memory, func(string) (time.Duration, error) {
				if reads++; reads == 1 {
					return time.Second, errFault
				}
				return 0, nil
			})})
		handle(t, e, SessionOpen{Session: SessionID{Account: "nurse@example.com", ID: "s"}})
		require.NoError(t, e.Refresh(t.Context(), "nurse@example.com"))
		assert.Zero(t, reads, "Refresh called List for an account that was never read")

		go func() {
			_, _ = e.Handle(context.Background(), Offline{Account: juliet, Stanza: message("m1")})
		}()
		synctest.Wait()
		keep(t, memory, juliet, phone)
		began := time.Now()
		require.NoError(t, e.Refresh(t.Context(), juliet))
		synctest.Wait()
		assert.Equal(t, time.Second, time.Since(began))
		assert.Len(t, svc.published(), 1)
		require.NoError(t, e.Close(t.Context()))
		for range 2 {
			assert.ErrorIs(t, e.Refresh(t.Context(), juliet), ErrClosed)
		}
	})
}

// TestVetoDeferredEvent checks that the Vetoer is asked about an event that had
// to wait for the Store.
func TestVetoDeferredEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		asked := 0
		e := newEngine(t, Config{
			Publisher: &svc, Store: listing(memory, func(string) (time.Duration, error) {
				return time.Minute, nil
			}),
			Veto: veto{stanza: func(_ *Registration, st Stanza) string {
				asked++
				return map[string]string{"m1": "muted"}[st.ID]
			}},
		})
		assert.Equal(t, ReasonDeferred,
			handle(t, e, Offline{Account: juliet, Stanza: message("m1")}).Reason)
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		pass(time.Hour)
		require.Len(t, svc.published(), 1)
		assert.Equal(t, 1, svc.published()[0].Count)
		assert.Equal(t, 2, asked)
		require.NoError(t, e.Close(t.Context()))
	})
}

// caching is a Store that takes long to return cached registrations, which it
// must not do.
type caching struct {
	hookedStore
	cached func(account string) ([]Registration, bool)
}

func (c *caching) Cached(account string) ([]Registration, bool) { return c.cached(account) }

// TestCachedIsOutdated changes an account after the Store has returned its
// cached registrations, and before the Engine uses them. They must not be used.
func TestCachedIsOutdated(t *testing.T) {
	enable := PushEnable{Session: SessionID{Account: juliet}, Key: node("new")}
	for name, c := range map[string]struct {
		meanwhile func(t *testing.T, e *Engine)
		err       error
		nodes     []string
	}{
		"no change": {func(*testing.T, *Engine) {}, nil, []string{"phone"}},
		"enabled": {func(t *testing.T, e *Engine) {
			handle(t, e, enable)
		}, nil, []string{"new", "phone"}},
		"disabled": {func(t *testing.T, e *Engine) {
			handle(t, e, PushDisable{Session: SessionID{Account: juliet}, Key: phone})
		}, nil, nil},
		"closed": {func(t *testing.T, e *Engine) {
			assert.NoError(t, e.Close(t.Context()))
		}, ErrClosed, nil},
		"panicked": {nil, nil, []string{"phone"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := NewMemoryStore()
				keep(t, memory, juliet, phone)
				first := true
				e := newEngine(t,
					Config{Publisher: &service{}, Store: &caching{hookedStore{Store: memory},
						func(account string) ([]Registration, bool) {
							rs, ok := memory.Cached(account)
							if first {
								if c.meanwhile == nil {
									panic("cached")
								}
								first = false
								time.Sleep(time.Second)
							}
							return rs, ok
						}}})
				handle(t, e, SessionOpen{Session: phoneSession})
				var wg sync.WaitGroup
				var d Decision
				var err error
				wg.Go(func() { d, err = e.Handle(t.Context(), Ping{Account: juliet}) })
				synctest.Wait()
				if c.meanwhile != nil {
					c.meanwhile(t, e)
				}
				wg.Wait()
				require.ErrorIs(t, err, c.err)
				var nodes []string
				for _, v := range d.Verdicts {
					nodes = append(nodes, v.Node)
				}
				assert.Equal(t, c.nodes, nodes)
				_, err = e.Handle(t.Context(), SessionClose{Session: phoneSession})
				assert.ErrorIs(t, err, c.err)
				if c.meanwhile == nil {
					assert.Equal(t, "Store.List", e.Hooks()[0].Hook)
				}
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// An event waits because List has failed. The next event finds the
// registrations in the Store's cache. Both must be decided.
func TestCachedAfterFailedList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		down := on()
		cached := func(account string) ([]Registration, bool) {
			rs, _ := memory.Cached(account)
			return rs, !down.Load()
		}
		store := &caching{hookedStore{Store: memory, before: failing("List", down)}, cached}
		e := newEngine(t, Config{Publisher: &service{}, Store: store})
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		require.Equal(t, ReasonDeferred, d.Reason)
		down.Store(false)
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		pass(time.Minute)
		assert.Zero(t, e.Store().Deferred)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestSessionOpenDuringCached opens a session after the Store has returned that
// it has cached nothing, and before the Engine continues with another event of
// the account. Both events must use the same account. The Engine asks the Store
// twice: before it locks anything, and when it is the event's turn.
func TestSessionOpenDuringCached(t *testing.T) {
	for _, opens := range []time.Duration{500 * time.Millisecond, 1500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			memory := NewMemoryStore()
			_, err := memory.Enable(t.Context(),
				Registration{Account: juliet, Key: phone, Client: "c1"}, 0)
			require.NoError(t, err)
			e := newEngine(t, Config{
				Publisher: &service{}, Store: &caching{
					hookedStore{Store: memory}, func(string) ([]Registration, bool) {
						time.Sleep(time.Second)
						return nil, false
					},
				},
			})
			var wg sync.WaitGroup
			wg.Go(func() { handle(t, e, Ping{Account: juliet}) })
			pass(opens)
			handle(t, e, SessionOpen{Session: phoneSession, Client: "c1"})
			wg.Wait()
			is, err := e.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			require.Len(t, is.Sessions, 1)
			assert.True(t, is.Sessions[0].IsBound)
			assert.Equal(t, 1, parts(e)["fingerprints"])
			require.NoError(t, e.Close(t.Context()))
		})
	}
}

// slowKeeper takes long to return pending notifications.
type slowKeeper struct {
	*MemoryStore
	takes time.Duration
}

func (k slowKeeper) Kept(ctx context.Context) iter.Seq2[Kept, error] {
	time.Sleep(k.takes)
	return k.MemoryStore.Kept(ctx)
}

// TestEventsWaitForKept raises an event before the Store has returned the
// account's pending notifications. The event must wait, and all notifications
// must be sent.
func TestEventsWaitForKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				return errors.New("no route")
			}), Store: memory, Policy: Policy{Expire: 24 * time.Hour},
		})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx))

		var svc service
		e = newEngine(t, Config{
			Publisher: &svc, Store: slowKeeper{memory, 3 * time.Second},
			Policy: Policy{Expire: 24 * time.Hour},
		})
		began := time.Now()
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		assert.Equal(t, 3*time.Second, time.Since(began))
		assert.True(t, d.Notifies())
		pass(time.Hour)
		stanzas := 0
		for _, n := range svc.published() {
			stanzas += n.Count
		}
		assert.Equal(t, 2, stanzas)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestInterruptedPublishIsSentOnce restores a publish that was in flight in
// another process, and reads the registrations again while it is sent. It must
// be sent only once.
func TestInterruptedPublishIsSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		hang := PublisherFunc(func(ctx context.Context, _ *Notification) error {
			<-ctx.Done()
			return ctx.Err()
		})
		e := newEngine(t, Config{Publisher: hang, Store: memory})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx))

		svc := service{answer: func(*Notification) error {
			time.Sleep(20 * time.Second)
			return nil
		}}
		e = newEngine(t,
			Config{Publisher: &svc, Store: &hookedKeeper{hookedStore{Store: memory}, memory}})
		pass(10 * time.Second)
		require.Len(t, svc.published(), 1)
		require.NoError(t, e.Refresh(t.Context(), juliet))
		pass(time.Hour)
		assert.Len(t, svc.published(), 1)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestConcurrentEventsDuringHook lets the host take a second to answer a
// question about an event. Other events of the account must be decided in the
// meantime, and the event itself must be decided with the state at the time of
// the answer.
func TestConcurrentEventsDuringHook(t *testing.T) {
	// asks raises an event in the background, about which the host is asked.
	asks := func(e *Engine, ev Event) (d *Decision, err *error) {
		d, err = new(Decision), new(error)
		go func() { *d, *err = e.Handle(context.Background(), ev) }()
		synctest.Wait()
		return d, err
	}
	slowly := func(string) (ChatInfo, error) { time.Sleep(time.Second); return ChatInfo{}, nil }
	devices := []Event{
		PushEnable{
			Session: SessionID{Account: juliet}, Key: phone,
		}, SessionOpen{Session: phoneSession},
		PushEnable{Session: phoneSession, Key: node("tablet")},
	}

	t.Run("other events", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			host := &directory{chat: slowly}
			e := newEngine(t,
				Config{Publisher: &service{}, Chats: host, Policy: Policy{AskAgain: time.Minute}})
			handle(t, e, devices...)
			began := time.Now()
			d, err := asks(e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
			handle(t, e, SessionActive{Session: phoneSession},
				PushDisable{Session: phoneSession, Key: phone})
			st, inspected := e.Inspect(t.Context(), juliet)
			require.NoError(t, inspected)
			assert.Len(t, st.Registrations, 1)
			assert.Zero(t, time.Since(began), "other events waited for the hook")
			pass(time.Second)
			require.NoError(t, *err)
			assert.Len(t, d.Verdicts, 1, "want no verdict for the disabled phone")
			handle(t, e, RoomMessage{Account: juliet, Stanza: room("r2", "hi")})
			assert.Equal(t, 1, host.chats, "Chat was called again within Policy.AskAgain")
			closeAtOnce(t, e)
			assert.Zero(t, parts(e)["operations"])
		})
	})

	t.Run("device enabled during VetoStanza", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var asked []string
			e := newEngine(t, Config{Publisher: &service{}, Veto: veto{stanza: func(r *Registration,
				_ Stanza) string {
				asked = append(asked, r.Node)
				r.Node = "the host may change its copy"
				time.Sleep(time.Second)
				return "muted"
			}}})
			handle(t, e, devices[0])
			d, _ := asks(e, Offline{Account: juliet, Stanza: message("m1")})
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: node("laptop")})
			pass(5 * time.Second)
			assert.Equal(t, []string{"phone", "laptop"}, asked)
			require.Len(t, d.Verdicts, 2)
			for _, v := range d.Verdicts {
				assert.Equal(t, ReasonVeto, v.Reason, v.Node)
			}
			closeAtOnce(t, e)
		})
	})

	t.Run("closed during VetoStanza", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			e := newEngine(t, Config{Publisher: &service{}, Veto: lateVeto(4 * time.Second)})
			handle(t, e, devices[0])
			d, err := asks(e, Offline{Account: juliet, Stanza: message("m1")})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_ = e.Close(ctx)
			pass(5 * time.Second)
			require.ErrorIs(t, *err, ErrClosed)
			assert.Empty(t, d.Verdicts)
		})
	})
}

// TestEventNumbersAreUnique checks that the numbers of events are unique across
// accounts.
func TestEventNumbersAreUnique(t *testing.T) {
	numbers := make(map[uint64]bool)
	e := newEngine(t, Config{
		Publisher: &service{}, Observer: &Observer{
			Quick: true, Decided: func(n uint64, _ time.Time, _ Event, _ *Decision,
				_ time.Duration) {
				numbers[n] = true
			},
		},
	})
	for i := range 300 {
		handle(t, e,
			SessionOpen{Session: SessionID{Account: fmt.Sprintf("user%d@example.com", i), ID: "s"}})
	}
	assert.Len(t, numbers, 300)
	assert.Equal(t, "example.com", e.Host())
	require.NoError(t, e.Close(t.Context()))
}

// TestHandleToReusesDecision passes the same Decision for several events. It
// must contain nothing of the earlier ones.
func TestHandleToReusesDecision(t *testing.T) {
	e := newEngine(t, Config{Publisher: &service{}})
	handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
	var d Decision
	yes := func() {
		t.Helper()
		require.NoError(t, e.HandleTo(t.Context(), Ping{Account: juliet}, &d))
		require.True(t, d.Notifies())
	}
	yes()
	require.NoError(t,
		e.HandleTo(t.Context(), Offline{Account: "nobody@example.com", Stanza: message("m1")}, &d))
	assert.Equal(t, "nobody@example.com", d.Account)
	assert.Equal(t, ReasonNoRegistration, d.Reason)
	assert.False(t, d.Notifies())
	yes()
	assert.Equal(t, ReasonNone, d.Reason)
	assert.ErrorIs(t, e.HandleTo(t.Context(), PushEnable{Session: phoneSession}, &d), ErrEvent)
	assert.False(t, d.Notifies())
	yes()
	require.NoError(t, e.Close(t.Context()))
	assert.ErrorIs(t, e.HandleTo(t.Context(), Ping{Account: juliet}, &d), ErrClosed)
	assert.False(t, d.Notifies())
}

// lines is a slog.Handler that records the levels and texts of messages, and
// the values of the given attributes.
type lines struct {
	mu    sync.Mutex
	level slog.Level
	got   []string
}

func (l *lines) Enabled(_ context.Context, level slog.Level) bool { return level >= l.level }
func (l *lines) WithAttrs([]slog.Attr) slog.Handler               { return l }
func (l *lines) WithGroup(string) slog.Handler                    { return l }
func (l *lines) Handle(_ context.Context, r slog.Record) error {
	var b strings.Builder
	b.WriteString(r.Level.String() + " " + strings.TrimPrefix(r.Message, "push: "))
	r.Attrs(func(a slog.Attr) bool {
		switch a.Key {
		case "number", "service", "took":
		case "account":
			b.WriteString(" " + strings.TrimSuffix(a.Value.String(), "@example.com"))
		default:
			b.WriteString(" " + a.Key + "=" + a.Value.String())
		}
		return true
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.got = append(l.got, b.String())
	return nil
}

// TestLogger checks the log messages for a registration, from its creation to
// its end.
func TestLogger(t *testing.T) {
	want := []string{
		"DEBUG decision juliet event=session-open notify=false reason=none",
		"INFO registration added juliet node=phone reason=enabled detail=",
		"INFO registration unbound juliet node=phone reason=no-session-named detail=",
		"DEBUG decision juliet event=push-enable notify=false reason=none",
		"DEBUG decision juliet event=offline node=phone notify=true class=important rule=offline reason=stored-offline stanzas=1",
		"DEBUG publish accepted juliet node=phone class=important stanzas=1 try=1 error=",
		"DEBUG decision juliet event=offline node=phone notify=true class=important rule=offline reason=stored-offline stanzas=1",
		"INFO publish transient juliet node=phone class=important stanzas=1 try=1 error=resource-constraint",
		"DEBUG decision juliet event=offline node=phone notify=true class=urgent rule=urgent reason=call stanzas=1",
		"INFO publish fatal juliet node=phone class=urgent stanzas=2 try=2 error=item-not-found",
		"WARN registration disabled juliet node=phone reason=errors detail=item-not-found",
		"INFO notification dropped juliet node=phone class=urgent stanzas=2 reason=rejected",
		"DEBUG decision nobody event=offline notify=false reason=no-registration",
	}
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn} {
		t.Run(level.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := &lines{level: level}
				answers := []error{
					nil, &ReplyError{Type: "wait", Condition: "resource-constraint"},
					&ReplyError{Type: "cancel", Condition: "item-not-found"},
				}
				var n atomic.Int32
				e := newEngine(t, Config{
					Store: NewMemoryStore(), Logger: slog.New(log),
					Publisher: PublisherFunc(func(context.Context, *Notification) error {
						return answers[n.Add(1)-1]
					}),
				})
				call := message("m3")
				call.Class = ClassUrgent
				for _, ev := range []Event{
					SessionOpen{Session: phoneSession}, PushEnable{
						Session: SessionID{Account: juliet}, Key: phone,
					}, Offline{Account: juliet, Stanza: message("m1")}, Offline{
						Account: juliet, Stanza: message("m2"),
					}, Offline{Account: juliet, Stanza: call},
					Offline{Account: "nobody@example.com", Stanza: message("m1")},
				} {
					handle(t, e, ev)
					synctest.Wait()
				}
				require.NoError(t, e.Close(t.Context()))
				var wanted []string
				for _, line := range want {
					name, _, _ := strings.Cut(line, " ")
					var l slog.Level
					require.NoError(t, l.UnmarshalText([]byte(name)))
					if l >= level {
						wanted = append(wanted, line)
					}
				}
				assert.Equal(t, wanted, log.got)
			})
		})
	}
}
