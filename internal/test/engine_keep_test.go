package test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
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

// This file tests what an Engine keeps in memory, and what it passes on to the
// next Engine through a Keeper.

// endingKeeper is a Keeper that calls runtime.Goexit in the first calls.
type endingKeeper struct {
	*MemoryStore
	times int
}

func (k *endingKeeper) Kept(ctx context.Context) iter.Seq2[Kept, error] {
	if k.times--; k.times >= 0 {
		runtime.Goexit()
	}
	return k.MemoryStore.Kept(ctx)
}

// TestKeptCallsGoexit uses a Keeper that ends its goroutine while the stored
// notifications are read. Events must still be decided, and the notifications
// must be read later.
func TestKeptCallsGoexit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc, Store: &endingKeeper{memory, 2}})
		pass(time.Minute)
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		assert.True(t, d.Notifies())
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.published(), 1)
	})
}

// TestCloseDuringKeep closes the Engine while the Store writes older pending
// notifications. Newer ones must be stored too, or reported. The next Engine
// must not send notifications again that were accepted at the last moment.
func TestCloseDuringKeep(t *testing.T) {
	down := func(context.Context, *Notification) error { return errors.New("no route") }
	late := func(ctx context.Context, _ *Notification) error { <-ctx.Done(); return nil }
	for _, c := range []struct {
		name         string
		publish      PublisherFunc
		close        time.Duration
		left, reborn int
	}{
		{"no time to close", down, 0, 2, 1},
		{"one second to close", down, time.Second, 0, 2},
		{"first notification accepted during Close", late, time.Second, 0, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := NewMemoryStore()
				e := newEngine(t,
					Config{Publisher: c.publish, Store: memory, Policy: Policy{Expire: time.Hour}})
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
					Offline{Account: juliet, Stanza: message("m1")})
				pass(10 * time.Second)
				handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), c.close)
				defer cancel()
				left := 0
				if unsent := new(UnsentError); errors.As(e.Close(ctx), &unsent) {
					left = unsent.Unsent[0].Count
				}
				assert.Equal(t, c.left, left)
				svc := &service{}
				next := newEngine(t,
					Config{Publisher: svc, Store: memory, Policy: Policy{Expire: time.Hour}})
				pass(10 * time.Minute)
				stanzas := 0
				for _, n := range svc.published() {
					stanzas += n.Count
				}
				assert.Equal(t, c.reborn, stanzas)
				require.NoError(t, next.Close(t.Context()))
			})
		})
	}
}

// TestKeepModes checks when pending notifications are written to the Store. An
// account has a notification that cannot be sent, and another one ten seconds
// later. Then both are sent.
func TestKeepModes(t *testing.T) {
	for mode, want := range map[KeepMode][]string{
		KeepNone: nil,
		KeepLate: {"2s kept", "11.4s kept", "21.4s forgotten"}, // Policy.Delay plus a second
		KeepAll:  {"0s kept", "11.4s kept", "21.4s forgotten"},
	} {
		t.Run(mode.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				memory := NewMemoryStore()
				tells := &tellingKeeper{MemoryStore: memory}
				down := on()
				svc := service{answer: func(*Notification) error {
					if down.Load() {
						return errors.New("no route")
					}
					return nil
				}}
				var got []string
				tells.tell = func(state []byte) error {
					got = append(got, time.Since(began).Round(100*time.Millisecond).String()+
						map[bool]string{true: " forgotten", false: " kept"}[state == nil])
					return nil
				}
				e := newEngine(t, Config{
					Publisher: &svc, Store: tells, Keep: mode, Policy: Policy{
						RetryMin: time.Hour, RetryMax: time.Hour, Expire: 24 * time.Hour,
					},
				})
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
					Offline{Account: juliet, Stanza: message("m1")})
				pass(10400 * time.Millisecond)
				handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
				pass(10 * time.Second)
				down.Store(false)
				call := message("m3")
				call.Class = ClassUrgent
				handle(t, e, Offline{Account: juliet, Stanza: call})
				pass(time.Minute)
				require.NoError(t, e.Close(t.Context()))
				// Ignore the failed first publish.
				got = slices.DeleteFunc(got, func(s string) bool { return s == "1s kept" })
				assert.Equal(t, want, got)
			})
		})
	}
}

// TestKeepDuringDecision lets the Engine ask the host about a chat at the time
// when the Store must be updated. The Engine must not tell the Store that
// nothing is pending.
func TestKeepDuringDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		kept := 0
		tells := &tellingKeeper{MemoryStore: NewMemoryStore(), tell: func(state []byte) error {
			mu.Lock()
			defer mu.Unlock()
			kept++
			assert.NotNil(t, state)
			return nil
		}}
		host := &directory{chat: func(string) (ChatInfo, error) {
			time.Sleep(3 * time.Second)
			return ChatInfo{}, nil
		}}
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				return errors.New("no route")
			}), Store: tells, Keep: KeepAll, Chats: host,
			Policy: Policy{RetryMin: time.Hour, RetryMax: time.Hour},
		})
		direct := message("m1")
		direct.Info = &ChatInfo{} // so that the host is not asked
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: direct})
		pass(500 * time.Millisecond)
		handle(t, e, RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
		pass(2 * time.Second)
		mu.Lock()
		assert.Equal(t, 2, kept, "number of calls of Keep")
		mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx))
	})
}

// TestKeepSkipsSentNotifications sends a notification before it would be
// written to the Store. Then it must not be written at all.
func TestKeepSkipsSentNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tells := &tellingKeeper{MemoryStore: NewMemoryStore(), tell: func([]byte) error {
			t.Error("Keep was called, although the notification was sent in time")
			return nil
		}}
		svc := service{answer: func(n *Notification) error {
			time.Sleep(100 * time.Millisecond)
			if n.Try == 1 {
				return errors.New("no route")
			}
			return nil
		}}
		e := newEngine(t,
			Config{Publisher: &svc, Store: tells, Policy: Policy{RetryMin: time.Second}})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")})
		pass(1800 * time.Millisecond)
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
		pass(time.Hour)
		assert.Len(t, svc.published(), 4)
		assert.Empty(t, parts(e))
		require.NoError(t, e.Close(t.Context()))
	})
}

// tellingKeeper is a Keeper that stores the data, and then returns the error of
// tell.
type tellingKeeper struct {
	*MemoryStore
	tell func(state []byte) error
}

func (k *tellingKeeper) Keep(ctx context.Context, account string, state []byte) error {
	_ = k.MemoryStore.Keep(ctx, account, state)
	return k.tell(state)
}

// TestKeepRetries uses a Store that returns an error although it has stored the
// pending notifications, that is slow, or that does not delete them. After they
// were sent, the Engine must repeat the call until it succeeds, even if the
// account is idle. So the next Engine does not send them again.
func TestKeepRetries(t *testing.T) {
	for name, times := range map[string]int{"fails": 1, "slow": 1, "does not delete": 20} {
		forgets := times > 1
		synctest.Test(t, func(t *testing.T) {
			memory := NewMemoryStore()
			began := time.Now()
			var at []time.Duration
			tells := &tellingKeeper{MemoryStore: memory}
			tells.tell = func(state []byte) error {
				switch {
				case state != nil && name == "fails":
					return errFault // the data is stored nevertheless
				case state != nil && name == "slow":
					time.Sleep(20 * time.Minute)
				}
				if state == nil {
					if at = append(at, time.Since(began)); forgets && len(at) < 20 {
						_ = memory.Keep(context.Background(), juliet, []byte("as before"))
						return errFault
					}
				}
				return nil
			}
			down := on()
			svc := service{answer: func(*Notification) error {
				if down.Load() {
					return errors.New("no route")
				}
				return nil
			}}
			e := newEngine(t, Config{
				Publisher: &svc, Store: tells, Keep: KeepAll, Policy: Policy{RetryMin: time.Minute},
			})
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
				Offline{Account: juliet, Stanza: message("m1")})
			pass(3 * time.Second)
			down.Store(false)
			pass(24 * time.Hour)
			assert.Len(t, svc.published(), 2)
			for k := range memory.Kept(t.Context()) {
				t.Error("notifications still stored for", k.Account)
			}
			assert.Len(t, at, times, name)
			if forgets {
				assert.Equal(t, 30*time.Second, at[19]-at[18])
			}
			assert.Empty(t, parts(e))
			require.NoError(t, e.Close(t.Context()))
		})
	}
}

// TestKeptErrors uses a Store that fails while it returns stored notifications,
// and that has damaged data. The Engine must log this, and restore the
// remaining notifications exactly once.
func TestKeptErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		nurse := "nurse@example.com"
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				return errors.New("no route")
			}), Store: memory,
		})
		for _, account := range []string{juliet, nurse} {
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Offline{Account: account, Stanza: message("m1")})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx))
		require.NoError(t, memory.Keep(t.Context(), "spoiled@example.com", []byte("spoiled")))

		var svc service
		log := &lines{level: slog.LevelWarn}
		e = newEngine(t, Config{
			Publisher: &svc, Store: &brokenKeeper{MemoryStore: memory, times: 2},
			Logger: slog.New(log),
		})
		pass(10 * time.Minute)
		got := svc.published()
		require.Len(t, got, 2)
		assert.NotEqual(t, got[0].Account, got[1].Account)
		require.Len(t, log.got, 3)
		assert.Equal(t, "WARN stored notifications cannot be read  error="+errFault.Error(),
			log.got[0])
		assert.Equal(t, log.got[0], log.got[1])
		assert.Contains(t, log.got[2],
			"WARN stored notifications of an account cannot be read spoiled error=")
		closeAtOnce(t, e)
	})
}

// brokenKeeper returns an error after the first account, for a number of calls.
type brokenKeeper struct {
	*MemoryStore
	times int
}

func (k *brokenKeeper) Kept(ctx context.Context) iter.Seq2[Kept, error] {
	return func(yield func(Kept, error) bool) {
		for kept := range k.MemoryStore.Kept(ctx) {
			if !yield(kept, nil) {
				return
			}
			if k.times--; k.times >= 0 {
				yield(Kept{}, errFault)
				return
			}
		}
	}
}

// lateKeeper takes some time to return the stored notifications. If ends is
// set, it returns when its context is done.
type lateKeeper struct {
	*MemoryStore
	late time.Duration
	ends bool
}

func (k *lateKeeper) Kept(ctx context.Context) iter.Seq2[Kept, error] {
	return func(yield func(Kept, error) bool) {
		if k.ends {
			<-ctx.Done()
			yield(Kept{}, ctx.Err())
			return
		}
		time.Sleep(k.late)
		for kept := range k.MemoryStore.Kept(ctx) {
			if !yield(kept, nil) {
				return
			}
		}
	}
}

// kept returns a Store with a pending notification for juliet.
func kept(t *testing.T) *MemoryStore {
	memory := NewMemoryStore()
	e := newEngine(t, Config{
		Publisher: PublisherFunc(func(context.Context, *Notification) error {
			return errors.New("no route")
		}), Store: memory, Policy: Policy{RetryMin: time.Second, RetryMax: time.Second},
	})
	handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
		Offline{Account: juliet, Stanza: message("kept")})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	require.NoError(t, e.Close(ctx))
	return memory
}

// TestKeptIsSlow lets the Store return the pending notifications a while after
// the start. Sessions that were opened in the meantime must be known, and an
// account that already has events must continue.
func TestKeptIsSlow(t *testing.T) {
	for late, want := range map[time.Duration]int{time.Second: 2, 40 * time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			var svc service
			e := newEngine(t,
				Config{Publisher: &svc, Store: &lateKeeper{MemoryStore: kept(t), late: late}})
			handle(t, e, SessionOpen{Session: phoneSession})
			time.Sleep(late / 2)
			var decided sync.WaitGroup
			decided.Go(func() {
				_, _ = e.Handle(context.Background(),
					Offline{Account: juliet, Stanza: message("new")})
			})
			pass(late)
			decided.Wait()
			pass(time.Minute)
			require.Len(t, svc.published(), 1)
			assert.Equal(t, want, svc.published()[0].Count)
			handle(t, e, PushEnable{Session: phoneSession, Key: phone},
				ArchiveAdded{Account: juliet, Stanza: message("m2")})
			d := handle(t, e,
				HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m2")}})
			assert.True(t, d.Notifies())
			handle(t, e, SessionClose{Session: phoneSession})
			pass(time.Hour)
			closeAtOnce(t, e)
		})
	}
}

// TestCloseDuringKept closes the Engine while the stored notifications are
// read. This must not cause a log message.
func TestCloseDuringKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &lines{level: slog.LevelWarn}
		e := newEngine(t, Config{
			Publisher: &service{}, Store: &lateKeeper{MemoryStore: kept(t), ends: true},
			Logger: slog.New(log),
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx))
		pass(time.Minute)
		assert.Empty(t, log.got)
	})
}

// TestKeepClearsStoreAway lets the Store fail for one account and succeed for
// another. Engine.Store must then report that the Store works again.
func TestKeepClearsStoreAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error { return errors.New("no route") }}
		down := on()
		e := newEngine(t, Config{Publisher: &svc, Keep: KeepAll, Store: &struct {
			hookedStore
			Keeper
		}{hookedStore{Store: NewMemoryStore(), before: func(_ context.Context,
			method, account string) error {
			if account != juliet && down.Load() {
				return errFault
			}
			return nil
		}}, NewMemoryStore()}})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		handle(t, e, Offline{Account: "nurse@example.com", Stanza: message("m1")})
		require.True(t, e.Store().Away)
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		pass(time.Millisecond)
		assert.False(t, e.Store().Away)
		down.Store(false)
		pass(time.Hour)
		closeAtOnce(t, e)
	})
}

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
