package test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests New and Handle, also with hosts that misuse them.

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

// listOutage is a Store that cannot be read while down is set.
type listOutage struct {
	Store
	down atomic.Bool
}

func (s *listOutage) List(ctx context.Context, account string) ([]Registration, error) {
	if s.down.Load() {
		return nil, errors.New("connection refused")
	}
	return s.Store.List(ctx, account)
}

// Many more events than the limits allow arrive while the Store is down.
// Afterwards the Engine must know exactly the last session.
func TestSessionsSurviveFullQueue(t *testing.T) {
	for _, limit := range []int{0, 10} {
		synctest.Test(t, func(t *testing.T) {
			store := &listOutage{Store: NewMemoryStore()}
			store.down.Store(true)
			accept := PublisherFunc(func(context.Context, *Notification) error { return nil })
			e, err := New(Config{
				Host: "example.com", Publisher: accept, Store: store, MaxDeferred: limit,
			})
			require.NoError(t, err)
			defer e.Close(t.Context())
			var last SessionID
			for i := range 1000 {
				if _, err := e.Handle(t.Context(), Ping{Account: juliet}); err != nil {
					require.ErrorIs(t, err, ErrStore)
				}
				s := SessionID{Account: juliet, ID: fmt.Sprint(i)}
				for _, ev := range []Event{
					SessionOpen{Session: s}, HibernationStart{Session: s},
					HibernationEnd{Session: s},
					SessionPresence{Session: s, Away: true}, HibernationStart{Session: s},
					SessionClose{Session: SessionID{Account: juliet, ID: last.ID}},
				} {
					_, err := e.Handle(t.Context(), ev)
					require.NoError(t, err)
				}
				last = s
				require.LessOrEqual(t, e.Store().Deferred, map[int]int{0: 512, 10: 20}[limit])
			}
			store.down.Store(false)
			time.Sleep(time.Minute)
			status, err := e.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			require.Len(t, status.Sessions, 1)
			require.Equal(t, last.ID, status.Sessions[0].ID)
			require.True(t, status.Sessions[0].Hibernated)
		})
	}
}

func TestUnusableEvents(t *testing.T) {
	e := newEngine(t, Config{Publisher: &service{}})
	for _, c := range []struct {
		ev   Event
		says string
	}{
		{Offline{}, "no account"}, {Ping{}, "no account"}, {SessionOpen{}, "no account"},
		{SessionOpen{Session: SessionID{Account: juliet}}, "no session"},
		{PushEnable{Session: phoneSession}, "no service"},
		{PushEnable{Session: phoneSession, Key: Key{Node: "n1"}}, "no service"},
		{AffiliationNone{Account: juliet}, "no service"},
		{nil, "the event is nil"},
		{&Offline{Account: juliet}, "*push.Offline"},
	} {
		ev := c.ev
		d, err := e.Handle(t.Context(), ev)
		assert.ErrorContains(t, err, c.says)
		assert.ErrorIs(t, err, ErrEvent, "%#v", ev)
		assert.NotErrorIs(t, err, ErrStore, "%#v", ev)
		assert.Equal(t, ReasonNone, d.Reason, "%#v", ev)
		assert.Empty(t, d.Verdicts)
	}
	require.NoError(t, e.Close(t.Context()))
}

// TestClassUnknown passes a class that does not exist. It must count as the
// highest one, and cause no panic.
func TestClassUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc})
		wishes := &wishes.Wishes{
			Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret("0123456789abcdef"),
			},
		}
		handle(t, e, PushEnable{
			Session: SessionID{Account: juliet}, Key: phone, Wishes: wishes,
		}, Offline{
			Account: juliet, Stanza: Stanza{ID: "m1", Class: 77, Kind: 99, Type: 50, Content: 200},
		}, Offline{Account: juliet, Stanza: message("m2")})
		require.NoError(t, e.Close(t.Context()))
		require.NotEmpty(t, svc.published())
		assert.Equal(t, ClassUrgent, svc.published()[0].Class)
	})
}

// TestNilContext passes a nil context, which must have no time limit.
func TestNilContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &service{}
		e := newEngine(t, Config{Publisher: svc})
		var none context.Context
		for _, ev := range []Event{
			PushEnable{Session: phoneSession, Key: phone}, PushDisable{
				Session: phoneSession, Key: phone,
			}, PushEnable{Session: phoneSession, Key: phone},
			Offline{Account: juliet, Stanza: message("m1")},
		} {
			_, err := e.Handle(none, ev)
			require.NoError(t, err)
		}
		st, err := e.Inspect(none, juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
		require.NoError(t, e.Refresh(none, juliet))
		require.NoError(t, e.RefreshAll(none))
		require.NoError(t, e.Close(none))
		require.NoError(t, e.Close(none))
		assert.Len(t, svc.published(), 1)
	})
}

// TestMaximumDurations sets each duration to its maximum, which hosts use for
// "never". The Engine must not treat it as a time in the past.
func TestMaximumDurations(t *testing.T) {
	const never = time.Duration(math.MaxInt64)
	for name, c := range map[string]Config{
		"HookTimeout":  {HookTimeout: never},
		"StoreTimeout": {StoreTimeout: never},
		"Expire":       {Policy: Policy{Expire: never}},
		"ExpireUrgent": {Policy: Policy{ExpireUrgent: never}},
		"RetryMax":     {Policy: Policy{RetryMin: never, RetryMax: never}},
		"ReplyTimeout": {Policy: Policy{ReplyTimeout: never}},
		"RememberFor":  {Policy: Policy{RememberFor: never}},
		"MaxResume":    {Policy: Policy{MaxResume: never}},
		"ProbeEvery":   {Policy: Policy{ProbeEvery: never}},
		"AskAgain":     {Policy: Policy{AskAgain: never}},
		"Grace":        {Policy: Policy{Grace: never}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &service{}
				c.Publisher, c.Store = svc, &hookedStore{Store: NewMemoryStore()}
				e := newEngine(t, c)
				handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{
					Session: phoneSession, Key: phone,
				}, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}},
					SessionClose{Session: phoneSession})
				pass(time.Hour)
				assert.Len(t, svc.published(), 1)
				handle(t, e, Offline{Account: juliet, Stanza: message("m2")})
				require.NoError(t, e.Close(t.Context()))
				assert.Empty(t, e.Hooks())
			})
		})
	}
}

// TestMaximumNumbers sets each number to its maximum, which hosts use for "no
// limit".
func TestMaximumNumbers(t *testing.T) {
	const most = math.MaxInt
	for name, c := range map[string]Config{
		"ServiceInFlight":  {Policy: Policy{ServiceInFlight: most}},
		"BreakAfter":       {Policy: Policy{BreakAfter: most}},
		"Remember":         {Policy: Policy{Remember: most}},
		"Causes":           {Policy: Policy{Causes: most}},
		"MaxErrors":        {Policy: Policy{MaxErrors: most, MaxErrorsUnproven: most, MaxRefusals: most}},
		"MaxRegistrations": {Policy: Policy{MaxRegistrations: most}},
		"MaxDeferred":      {MaxDeferred: most},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &service{}
				c.Publisher, c.Store = svc, &hookedStore{Store: NewMemoryStore()}
				e := newEngine(t, c)
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
				for i := range 3 {
					handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint(i))},
						Offline{Account: juliet, Stanza: message(fmt.Sprint(i))})
					pass(time.Minute)
				}
				assert.Len(t, svc.published(), 3)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestUnlimitedRegistrations notifies hundreds of devices of an account,
// because the policy has no limit.
func TestUnlimitedRegistrations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const devices = 400
		memory, svc := NewMemoryStore(), &service{}
		for i := range devices {
			_, err := memory.Enable(t.Context(), Registration{
				Account: juliet, Key: node(fmt.Sprint("n", i)), Enabled: time.Now(),
			}, 0)
			require.NoError(t, err)
		}
		e := newEngine(t,
			Config{Publisher: svc, Store: memory, Policy: Policy{MaxRegistrations: -1}})
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m")})
		assert.Len(t, d.Verdicts, devices)
		pass(time.Minute)
		assert.Len(t, svc.published(), devices)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestClockSetBack restarts the Engine with an earlier clock. In the Store, the
// devices were enabled an hour in the future.
func TestClockSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		for i := range 5 {
			r := Registration{
				Account: juliet, Key: node(fmt.Sprint("old", i)),
				Enabled: time.Now().Add(time.Hour + time.Duration(i)*time.Second),
			}
			_, err := memory.Enable(t.Context(), r, 5)
			require.NoError(t, err)
		}
		e := newEngine(t, Config{Publisher: &service{}, Store: memory})
		for i := range 5 {
			d := handle(t, e,
				PushEnable{Session: SessionID{Account: juliet}, Key: node(fmt.Sprint("new", i))})
			assert.Contains(t, d.Changes,
				Change{Key: node(fmt.Sprint("old", i)), Kind: ChangeRemoved, Reason: ReasonLimit})
			rs, err := memory.List(t.Context(), juliet)
			require.NoError(t, err)
			assert.Len(t, rs, 5)
			is, err := e.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			require.Len(t, is.Registrations, 5)
			for i := range rs {
				assert.Equal(t, rs[i], is.Registrations[i].Registration,
					"the Engine and the Store have different registrations")
			}
		}
		require.NoError(t, e.Close(t.Context()))
	})
}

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

// TestHandleUnknownSession raises events for sessions and registrations that
// the Engine does not know.
func TestHandleUnknownSession(t *testing.T) {
	e := newEngine(t, Config{Publisher: &service{}})
	for _, ev := range []Event{
		SessionClose{Session: phoneSession}, AckDelayed{
			Session: phoneSession, Stanzas: []Stanza{message("m1")},
		}, HibernationStart{Session: phoneSession, Stanzas: nil}, StanzaQueued{
			Session: phoneSession, Stanza: message("m1"),
		}, HibernationEnd{Session: phoneSession},
	} {
		d := handle(t, e, ev)
		assert.Equal(t, ReasonUnknownSession, d.Reason, ev.Name())
	}
	for _, ev := range []Event{
		ArchiveAdded{Account: juliet, Stanza: message("m1")}, Offline{
			Account: juliet, Stanza: message("m1"),
		}, RoomMessage{Account: juliet, Stanza: message("m1")}, Ping{Account: juliet},
	} {
		d := handle(t, e, ev)
		assert.Equal(t, ReasonNoRegistration, d.Reason, ev.Name())
	}
	require.NoError(t, e.Close(t.Context()))
}

// TestIdleAccountsAreForgotten counts how often registrations are read, to
// check how long the Engine keeps an account in memory: while it has a session,
// something is pending, or something must be remembered.
func TestIdleAccountsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := 0
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t,
			Config{Publisher: &service{}, Store: &hookedStore{Store: memory,
				before: func(_ context.Context, m, account string) error {
					if m == "List" && account == juliet {
						reads++
					}
					return nil
				}}})
		read := func(want int, evs ...Event) {
			t.Helper()
			before := reads
			handle(t, e, evs...)
			synctest.Wait()
			assert.Equal(t, want, reads-before)
		}
		read(0, SessionClose{Session: phoneSession}, SessionClose{Session: phoneSession})
		read(1, Offline{Account: juliet, Stanza: message("m1")}, Offline{
			Account: juliet, Stanza: message("m1"),
		}, Offline{Account: juliet, Stanza: message("m2")})
		pass(9 * time.Minute)
		read(0, Offline{Account: juliet, Stanza: message("m1")})
		pass(9 * time.Minute)
		read(1, Offline{Account: juliet, Stanza: message("m1")})
		pass(time.Hour)
		read(0, SessionOpen{Session: phoneSession})
		pass(1000 * time.Hour)
		read(1, Ping{Account: juliet}, SessionClose{Session: phoneSession})
		pass(11 * time.Minute)
		read(1, Ping{Account: juliet})
		read(0, AccountRemoved{Account: juliet})
		read(1, Ping{Account: juliet})

		// Other accounts in the same shard have no effect on that.
		for i := range 300 {
			account := fmt.Sprintf("user%d@example.com", i)
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Offline{Account: account, Stanza: message("m1")})
			pass(time.Second)
		}
		keep(t, memory, juliet, phone)
		read(1, Offline{Account: juliet, Stanza: message("m1")})
		pass(11 * time.Minute)
		read(1, Offline{Account: juliet, Stanza: message("m1")})
		require.NoError(t, e.Close(t.Context()))
	})
}
