package test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// hookedStore is a Store with faults that a test controls. before is called
// before each call, and can return an error or block. lists changes the result
// of List, and befores that of Enable.
type hookedStore struct {
	Store
	before  func(ctx context.Context, method, account string) error
	lists   func(account string, rs []Registration) []Registration
	befores func(account string, rs []Registration) []Registration
}

func (s *hookedStore) call(ctx context.Context, method, account string) error {
	if s.before == nil {
		return nil
	}
	return s.before(ctx, method, account)
}

func (s *hookedStore) List(ctx context.Context, account string) ([]Registration, error) {
	if err := s.call(ctx, "List", account); err != nil {
		return nil, err
	}
	rs, err := s.Store.List(ctx, account)
	if s.lists != nil {
		rs = s.lists(account, rs)
	}
	return rs, err
}

func (s *hookedStore) Enable(ctx context.Context, r Registration,
	limit int) ([]Registration, error) {
	if err := s.call(ctx, "Enable", r.Account); err != nil {
		return nil, err
	}
	rs, err := s.Store.Enable(ctx, r, limit)
	if s.befores != nil {
		rs = s.befores(r.Account, rs)
	}
	return rs, err
}

func (s *hookedStore) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if err := s.call(ctx, "Remove", account); err != nil {
		return nil, err
	}
	return s.Store.Remove(ctx, account, k)
}

func (s *hookedStore) Update(ctx context.Context, account string, k Key, u Update) error {
	if err := s.call(ctx, "Update", account); err != nil {
		return err
	}
	return s.Store.Update(ctx, account, k, u)
}

func on() *atomic.Bool {
	b := new(atomic.Bool)
	b.Store(true)
	return b
}

// failing returns a function for before that makes one method fail while on is
// set.
func failing(method string, on *atomic.Bool) func(context.Context, string, string) error {
	return func(_ context.Context, m, _ string) error {
		if m == method && on.Load() {
			return errFault
		}
		return nil
	}
}

func node(n string) Key { return Key{Service: "push.example.net", Node: n} }

func remove(t *testing.T, s Store, k Key) {
	t.Helper()
	_, err := s.Remove(t.Context(), juliet, k)
	require.NoError(t, err)
}

func stored(t *testing.T, s Store, account string) []Registration {
	t.Helper()
	rs, err := s.List(t.Context(), account)
	require.NoError(t, err)
	return rs
}

// keep adds registrations to a Store, without an Engine.
func keep(t *testing.T, s Store, account string, keys ...Key) {
	t.Helper()
	for i, k := range keys {
		_, err := s.Enable(t.Context(), Registration{
			Account: account, Key: k, Enabled: time.Date(2026, 1, 1, 0, 0, i, 0, time.UTC),
		}, 0)
		require.NoError(t, err)
	}
}

func wantStoreError(t *testing.T, d Decision, err error, what string) {
	t.Helper()
	assert.ErrorIs(t, err, ErrStore, what)
	assert.ErrorIs(t, err, errFault, what)
	assert.Equal(t, Decision{Account: juliet, Reason: ReasonStore},
		Decision{Account: d.Account, Reason: d.Reason}, what)
	assert.Empty(t, d.Verdicts, what)
	assert.Empty(t, d.Changes, what)
}

// TestStoreListFails raises events of an account while the Store cannot be
// read. They must be decided when it is available again.
func TestStoreListFails(t *testing.T) {
	opened := func(evs ...Event) []Event {
		return append([]Event{SessionOpen{Session: phoneSession, Client: "c1"}}, evs...)
	}
	for name, c := range map[string]struct {
		evs      []Event
		deferred bool
		sent     int
	}{
		"session-open":      {evs: opened()},
		"session-close":     {evs: opened(SessionClose{Session: phoneSession})},
		"ack-delayed":       {opened(AckDelayed{Session: phoneSession, Stanzas: []Stanza{message("m1")}}), true, 1},
		"hibernation-start": {opened(HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}}), true, 1},
		"resumed":           {opened(HibernationStart{Session: phoneSession, Stanzas: nil}, StanzaQueued{Session: phoneSession, Stanza: Stanza{ID: "m1"}}, HibernationEnd{Session: phoneSession}), true, 0},
		"stanza-queued":     {opened(HibernationStart{Session: phoneSession, Stanzas: nil}, StanzaQueued{Session: phoneSession, Stanza: message("m1")}), true, 1},
		"archived, online":  {opened(ArchiveAdded{Account: juliet, Stanza: message("m1")}), true, 0},
		"archived":          {[]Event{ArchiveAdded{Account: juliet, Stanza: message("m1")}, ArchiveAdded{Account: juliet, Stanza: message("m1")}}, true, 1},
		"offline":           {[]Event{Offline{Account: juliet, Stanza: message("m1")}}, true, 1},
		"ping":              {[]Event{Ping{Account: juliet}}, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				broken := on()
				memory := NewMemoryStore()
				_, err := memory.Enable(t.Context(),
					Registration{Account: juliet, Key: phone, Client: "c1"}, 0)
				require.NoError(t, err)
				var decided []string
				e := newEngine(t,
					Config{Publisher: &svc, Store: &hookedStore{
						Store: memory, before: failing("List", broken),
					}, Observer: &Observer{
						Decided: func(_ uint64, _ time.Time, ev Event, _ *Decision,
							_ time.Duration) {
							decided = append(decided, ev.Name())
						},
					}})
				began := time.Now()
				var d Decision
				for _, ev := range c.evs {
					d = handle(t, e, ev)
				}
				assert.Equal(t, c.deferred, d.Reason == ReasonDeferred)
				assert.Less(t, time.Since(began), time.Microsecond)
				_, err = e.Inspect(t.Context(), "nurse@example.com")
				assert.ErrorIs(t, err, ErrStore)
				pass(time.Hour)
				assert.Empty(t, svc.published())

				synctest.Wait()
				broken.Store(false)
				pass(time.Minute)
				assert.Len(t, svc.published(), c.sent)
				var want []string
				for _, ev := range c.evs {
					want = append(want, ev.Name())
				}
				assert.Equal(t, want, decided)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestMaxDeferred raises more events than the Engine keeps while the Store is
// unavailable.
func TestMaxDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		broken := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: &svc, MaxDeferred: 300,
			Store: &hookedStore{Store: memory, before: failing("List", broken)},
		})
		refused := 0
		for i := range 1000 {
			account := juliet
			if i%2 == 0 {
				account = fmt.Sprintf("user%d@example.com", i)
			}
			d, err := e.Handle(t.Context(),
				Offline{Account: account, Stanza: message(fmt.Sprint("m", i))})
			if err != nil {
				refused++
				assert.ErrorIs(t, err, ErrStore)
				assert.Equal(t, ReasonStore, d.Reason)
			}
		}
		assert.Equal(t, 700, refused)
		synctest.Wait()
		assert.Equal(t, StoreStatus{Away: true, Deferred: 300}, counts(e.Store()))
		synctest.Wait()
		broken.Store(false)
		pass(time.Minute)
		assert.Equal(t, StoreStatus{}, e.Store())
		assert.Equal(t, 150, svc.published()[0].Count)
		require.NoError(t, e.Close(t.Context()))
	})
}

func TestStoreEnableFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		broken := on()
		memory := NewMemoryStore()
		var enabled int
		e := newEngine(t, Config{
			Publisher: &svc, Store: &hookedStore{
				Store: memory, before: failing("Enable", broken), befores: func(_ string,
					rs []Registration) []Registration {
					enabled++
					return rs
				},
			},
		})
		handle(t, e, SessionOpen{Session: phoneSession})
		old := []Field{{Var: "secret", Values: []string{"old"}}}
		d, err := e.Handle(t.Context(), PushEnable{Session: phoneSession, Key: phone, Options: old})
		wantStoreError(t, d, err, "the first enable")
		assert.Empty(t, stored(t, memory, juliet))
		st, err := e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Empty(t, st.Registrations)
		assert.False(t, st.Sessions[0].IsBound)

		broken.Store(false)
		d = handle(t, e, PushEnable{Session: phoneSession, Key: phone, Options: old})
		assert.Equal(t, []Change{
			{Key: phone, Kind: ChangeAdded, Session: "s1", Rule: RuleBind, Reason: ReasonEnabled},
		}, d.Changes)
		assert.Equal(t, 1, enabled)
		assert.Equal(t, old, stored(t, memory, juliet)[0].Options,
			"the registration was not stored when Handle returned")

		broken.Store(true)
		d, err = e.Handle(t.Context(), PushEnable{
			Session: phoneSession, Key: phone,
			Options: []Field{{Var: "secret", Values: []string{"new"}}},
		})
		wantStoreError(t, d, err, "the second enable")
		d, err = e.Handle(t.Context(), PushEnable{Session: phoneSession, Key: node("other")})
		wantStoreError(t, d, err, "an enable of another node")
		handle(t, e, HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}})
		require.NoError(t, e.Close(t.Context()))
		require.Len(t, svc.published(), 1)
		assert.Equal(t, phone, svc.published()[0].Key,
			"a failed PushEnable changed the session's registration")
		assert.Equal(t, old, svc.published()[0].Options)
	})
}

// TestStoreRemoveFails removes three registrations, and the Store fails after
// the first one.
func TestStoreRemoveFails(t *testing.T) {
	for _, ev := range []Event{
		PushDisable{Session: phoneSession, Key: Key{Service: "push.example.net"}},
		AccountRemoved{Account: juliet},
	} {
		t.Run(ev.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				var affected []Change
				memory := NewMemoryStore()
				e := newEngine(t, Config{
					Publisher: &svc, Observer: &Observer{
						Affected: func(_ string, _ time.Time, eff *Effects) {
							affected = append(affected, eff.Changes...)
						},
					},
					Store: &halfRemoving{Store: memory},
				})
				handle(t, e, SessionOpen{Session: phoneSession})
				for _, n := range []string{"n1", "n2", "n3"} {
					handle(t, e, PushEnable{Session: phoneSession, Key: node(n)})
				}
				d, err := e.Handle(t.Context(), ev)
				assert.ErrorIs(t, err, ErrStore)
				assert.ErrorIs(t, err, errFault)
				assert.Equal(t, ReasonStore, d.Reason)
				reason := ReasonDisabledByUser
				if _, ok := ev.(AccountRemoved); ok {
					reason = ReasonAccount
				}
				assert.Equal(t, []Change{{Key: node("n1"), Kind: ChangeRemoved, Reason: reason}},
					d.Changes, "want a Change for the registration that the Store has removed")
				assert.Equal(t, d.Changes, affected)
				assert.Len(t, stored(t, memory, juliet), 2)
				d = handle(t, e, Ping{Account: juliet})
				assert.Len(t, d.Verdicts, 2)
				d = handle(t, e, ev)
				assert.Equal(t, []Change{
					{Key: node("n2"), Kind: ChangeRemoved, Reason: reason},
					{Key: node("n3"), Kind: ChangeRemoved, Reason: reason},
				}, d.Changes, "want the remaining registrations removed by the second event")
				assert.Empty(t, stored(t, memory, juliet))
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// halfRemoving is a Store that removes only n1 at first.
type halfRemoving struct {
	Store
	removed bool
}

func (s *halfRemoving) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if s.removed {
		return s.Store.Remove(ctx, account, k)
	}
	s.removed = true
	removed, _ := s.Store.Remove(ctx, account, node("n1"))
	return removed, errFault
}

func TestStoreRevokeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: &service{},
			Store:     &hookedStore{Store: memory, before: failing("Remove", broken)},
		})
		d, err := e.Handle(t.Context(), AffiliationNone{Account: juliet, Key: phone})
		wantStoreError(t, d, err, "affiliation")
		assert.Len(t, stored(t, memory, juliet), 1)
		broken.Store(false)
		d = handle(t, e, AffiliationNone{Account: juliet, Key: phone})
		assert.Equal(t, []Change{{Key: phone, Kind: ChangeRemoved, Reason: ReasonRevoked}},
			d.Changes)
		assert.Empty(t, stored(t, memory, juliet))
		assert.Empty(t, handle(t, e, AffiliationNone{Account: juliet, Key: phone}).Changes,
			"AffiliationNone for an unknown registration caused a Change")
		handle(t, e, SessionOpen{Session: phoneSession})
		assert.Empty(t, handle(t, e, AffiliationNone{Account: juliet, Key: phone}).Changes)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestStoreUpdateFails lets the Store fail when the result of a publish must be
// stored.
func TestStoreUpdateFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error {
			return &ReplyError{Type: "cancel", Condition: "item-not-found"}
		}}
		var log bytes.Buffer
		broken := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: &svc, Store: &hookedStore{Store: memory, before: failing("Update", broken)},
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		assert.Equal(t, ReasonDisabled,
			handle(t, e, Offline{Account: juliet, Stanza: message("m2")}).Verdicts[0].Reason,
			"want the registration disabled, although Store.Update failed")
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.published(), 1)
		assert.Contains(t, log.String(),
			"level=WARN msg=\"push: store failed\" account=juliet@example.com call=Store.Update")
	})
}

// TestLogMissingReply checks that the log contains the result of a publish even
// if there was no reply.
func TestLogMissingReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(n *Notification) error {
			if n.Try == 1 {
				return context.DeadlineExceeded
			}
			return &ReplyError{Type: "cancel", Condition: "item-not-found"}
		}}
		var log bytes.Buffer
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: &svc, Store: memory, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		time.Sleep(time.Minute)
		require.NoError(t, e.Close(t.Context()))
		assert.Regexp(t,
			`push: publish transient.* try=1 error="no answer: context deadline exceeded"`,
			log.String())
		assert.Regexp(t, `push: publish fatal.* try=2 error=item-not-found`, log.String())
	})
}

// TestStoreChangedElsewhere lets another node of the cluster remove a
// registration. The Engine notices that when it stores the registration's
// health.
func TestStoreChangedElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{}
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		var affected []Change
		e := newEngine(t, Config{
			Publisher: &svc, Store: memory, Observer: &Observer{
				Affected: func(_ string, _ time.Time, eff *Effects) {
					affected = append(affected, eff.Changes...)
				},
			},
		})
		svc.answer = func(*Notification) error {
			_, err := memory.Remove(context.Background(), juliet, phone)
			return err
		}
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		assert.Equal(t, []Change{{Key: phone, Kind: ChangeRemoved, Reason: ReasonRemoved}},
			affected)
		assert.Equal(t, ReasonNoRegistration,
			handle(t, e, Offline{Account: juliet, Stanza: message("m2")}).Reason)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestStoreGarbage uses a Store that returns invalid registrations, in each
// call that returns registrations.
func TestStoreGarbage(t *testing.T) {
	garbage := func(account string, rs []Registration) []Registration {
		if len(rs) == 0 {
			return rs
		}
		rs = append(rs, rs[0], Registration{Account: "nurse@example.com", Key: node("hers")},
			Registration{Account: account}, Registration{},
			Registration{Account: account, Key: Key{Node: "no service"}},
			Registration{Account: account + "/x", Key: node("theirs")})
		return append([]Registration{
			{Account: "nurse@example.com", Key: phone, Options: []Field{{Var: "hers"}}},
		}, rs...)
	}
	want := []Verdict{{Key: phone, Notify: true, Rule: RulePing, Reason: ReasonPing}}
	check := func(t *testing.T, e *Engine) {
		t.Helper()
		d := handle(t, e, Ping{Account: juliet})
		for i := range d.Verdicts {
			d.Verdicts[i].Stanzas = nil
		}
		assert.Equal(t, want, d.Verdicts)
		st, err := e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
	}
	for name, load := range map[string]func(t *testing.T, e *Engine, s *hookedStore){
		"read": func(t *testing.T, e *Engine, s *hookedStore) {},
		"inspect": func(t *testing.T, e *Engine, s *hookedStore) {
			_, _ = e.Inspect(t.Context(), juliet)
		},
		"refresh": func(t *testing.T, e *Engine, s *hookedStore) {
			handle(t, e, SessionOpen{Session: phoneSession})
			require.NoError(t, e.Refresh(t.Context(), juliet))
		},
		"reload": func(t *testing.T, e *Engine, s *hookedStore) {
			handle(t, e, SessionOpen{Session: phoneSession})
			s.befores = garbage
			handle(t, e, PushEnable{Session: phoneSession, Key: phone})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				memory := NewMemoryStore()
				keep(t, memory, juliet, phone)
				s := &hookedStore{Store: memory, lists: garbage}
				e := newEngine(t, Config{Publisher: &svc, Store: s})
				load(t, e, s)
				check(t, e)
				require.NoError(t, e.Close(t.Context()))
				require.Len(t, svc.published(), 1)
				assert.Equal(t, juliet, svc.published()[0].Account)
				assert.Empty(t, svc.published()[0].Options)
			})
		})
	}
}

// TestRefreshRemovedRegistration checks that a registration of another account
// does not hide that the account's own one was removed.
func TestRefreshRemovedRegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		s := &hookedStore{Store: memory}
		var affected []Change
		e := newEngine(t, Config{
			Publisher: &service{}, Store: s, Observer: &Observer{
				Affected: func(_ string, _ time.Time, eff *Effects) {
					affected = append(affected, eff.Changes...)
				},
			},
		})
		handle(t, e, SessionOpen{Session: phoneSession},
			ArchiveAdded{Account: juliet, Stanza: message("m1")})
		remove(t, memory, phone)
		s.lists = func(string, []Registration) []Registration {
			return []Registration{{Account: "nurse@example.com", Key: phone}}
		}
		require.NoError(t, e.Refresh(t.Context(), juliet))
		assert.Equal(t, []Change{{Key: phone, Kind: ChangeRemoved, Reason: ReasonRemoved}},
			affected)
		require.NoError(t, e.Refresh(t.Context(), "nobody@example.com"),
			"Refresh of an unknown account")
		synctest.Wait()
		s.before = func(context.Context, string, string) error { return errFault }
		assert.ErrorIs(t, e.Refresh(t.Context(), juliet), ErrStore)
		require.NoError(t, e.Close(t.Context()))
		assert.ErrorIs(t, e.Refresh(t.Context(), juliet), ErrClosed)
	})
}

// TestStoreEnableSlow enables push while the Store is slow. This must not delay
// other events, and Handle must return when the caller's context is done.
func TestStoreEnableSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		slow := func(ctx context.Context, m, account string) error {
			if m != "Enable" || account != juliet {
				return nil
			}
			select {
			case <-time.After(10 * time.Second):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		var svc service
		e := newEngine(t, Config{Publisher: &svc, Store: &hookedStore{Store: memory, before: slow}})
		handle(t, e, SessionOpen{Session: phoneSession}, Ping{Account: juliet})
		began := time.Now()
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := e.Handle(t.Context(), PushEnable{Session: phoneSession, Key: node("new")})
			assert.NoError(t, err)
			assert.Equal(t, 10*time.Second, time.Since(began))
		})
		synctest.Wait()
		for i := range 20 {
			handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint("m", i))})
			handle(t, e, Offline{Account: "nurse@example.com", Stanza: message(fmt.Sprint("m", i))})
		}
		_, err := e.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Less(t, time.Since(began), time.Microsecond,
			"other events waited for the slow Enable")
		assert.Len(t, stored(t, memory, juliet), 1, "the registration was stored too early")

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		d, err := e.Handle(ctx, PushDisable{Session: phoneSession, Key: phone})
		assert.ErrorIs(t, err, ErrStore)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, ReasonStore, d.Reason)
		assert.LessOrEqual(t, time.Since(began), 1100*time.Millisecond)
		assert.ErrorIs(t, e.Refresh(ctx, juliet), context.DeadlineExceeded)

		wg.Wait()
		synctest.Wait()
		assert.Len(t, stored(t, memory, juliet), 2,
			"the canceled PushDisable removed a registration")
		assert.NotEmpty(t, svc.published())
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		d, err = e.Handle(ctx, PushEnable{Session: phoneSession, Key: node("other")})
		assert.ErrorIs(t, err, ErrStore)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, ReasonStore, d.Reason)
		assert.Len(t, stored(t, memory, juliet), 2)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestStoreReadRace reads registrations while a client changes them. The result
// must not replace the new ones.
func TestStoreReadRace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var svc service
		memory := NewMemoryStore()
		s := &hookedStore{Store: memory}
		hold := true
		s.lists = func(account string, rs []Registration) []Registration {
			if hold {
				hold = false
				time.Sleep(time.Second) // the old registrations have been read, but not returned
			}
			return rs
		}
		e := newEngine(t, Config{Publisher: &svc, Store: s})
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := e.Handle(t.Context(), Offline{Account: juliet, Stanza: message("m0")})
			assert.NoError(t, err)
		})
		synctest.Wait()
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		wg.Wait()
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		assert.True(t, d.Notifies())
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.published(), 1)
	})
}

// TestRefreshDuringRead lets another node change registrations while they are
// read here, and calls Refresh.
func TestRefreshDuringRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		s := &hookedStore{Store: memory}
		hold := true
		s.lists = func(_ string, rs []Registration) []Registration {
			if hold {
				hold = false
				time.Sleep(time.Second)
			}
			return rs
		}
		e := newEngine(t, Config{Publisher: &service{}, Store: s})
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := e.Handle(t.Context(), Offline{Account: juliet, Stanza: message("m0")})
			assert.NoError(t, err)
		})
		synctest.Wait()
		keep(t, memory, juliet, phone)
		require.NoError(t, e.Refresh(t.Context(), juliet))
		wg.Wait()
		d := handle(t, e, Ping{Account: juliet})
		assert.True(t, d.Notifies())
		require.NoError(t, e.Close(t.Context()))
	})
}

func TestEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(n *Notification) error { return errors.New("no answer") }}
		memory := NewMemoryStore()
		e := newEngine(t, Config{
			Publisher: &svc, Store: struct{ Store }{memory}, Policy: Policy{MaxRegistrations: 2},
		})
		handle(t, e, SessionOpen{Session: phoneSession},
			PushEnable{Session: phoneSession, Key: node("n1")})
		time.Sleep(time.Second)
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: node("n2")},
			Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		time.Sleep(time.Second)
		d := handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: node("n3")})
		assert.Equal(t, []Change{
			{Key: node("n3"), Kind: ChangeAdded, Reason: ReasonEnabled},
			{Key: node("n3"), Kind: ChangeUnbound, Rule: RuleBind, Reason: ReasonOperator},
			{Key: node("n1"), Kind: ChangeRemoved, Reason: ReasonLimit},
		}, d.Changes)
		require.Len(t, d.Drops, 1)
		assert.Equal(t, Drop{
			Key: node("n1"), Class: ClassImportant, Count: 1, Events: d.Drops[0].Events,
			Reason: ReasonLimit,
		}, d.Drops[0])
		assert.Len(t, stored(t, memory, juliet), 2)
		d = handle(t, e, StanzaQueued{Session: phoneSession, Stanza: message("m2")})
		for _, v := range d.Verdicts {
			assert.Equal(t, ReasonUnbound, v.Reason)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		assert.Error(t, e.Close(ctx))
	})
}

// TestRestart checks that the counters of a registration and its disabled state
// survive a restart in the Store.
func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error {
			return &ReplyError{Type: "cancel", Condition: "conflict"}
		}}
		memory, policy := NewMemoryStore(), Policy{MaxErrorsUnproven: 3}
		e := newEngine(t, Config{Publisher: &svc, Store: memory, Policy: policy})
		restart := func() {
			require.NoError(t, e.Close(t.Context()))
			e = newEngine(t, Config{Publisher: &svc, Store: memory, Policy: policy})
		}
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		for i := range 3 {
			assert.Equal(t, i, stored(t, memory, juliet)[0].Health.Errors)
			d := handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint("m", i))})
			assert.True(t, d.Notifies())
			restart()
			time.Sleep(time.Hour) // only one error counts in an hour
		}
		h := stored(t, memory, juliet)[0].Health
		assert.Equal(t, "conflict", h.Cause)
		assert.False(t, h.Disabled.IsZero())
		d := handle(t, e, Offline{Account: juliet, Stanza: message("m4")})
		assert.Equal(t, ReasonDisabled, d.Verdicts[0].Reason)
		restart()
		svc.answer = nil
		d = handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		assert.Equal(t, []Change{
			{Key: phone, Kind: ChangeEnabled, Reason: ReasonReenabled},
			{Key: phone, Kind: ChangeUnbound, Rule: RuleBind, Reason: ReasonOperator},
		}, d.Changes)
		assert.Equal(t, Health{}, stored(t, memory, juliet)[0].Health)
		d = handle(t, e, Offline{Account: juliet, Stanza: message("m4")})
		assert.True(t, d.Notifies())
		restart()
		assert.Len(t, svc.published(), 4)
		assert.False(t, stored(t, memory, juliet)[0].Health.Succeeded.IsZero())
		require.NoError(t, e.Close(t.Context()))
	})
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

// TestEvictionWithOtherNode enables a registration at the limit, while another
// node of the cluster has stored more registrations than the Engine knows.
func TestEvictionWithOtherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		var affected []Change
		e := newEngine(t, Config{Publisher: &service{}, Store: memory,
			Policy: Policy{MaxRegistrations: 3}, Observer: &Observer{
				Affected: func(_ string, _ time.Time, eff *Effects) {
					affected = append(affected, eff.Changes...)
				},
			}})
		handle(t, e, SessionOpen{Session: phoneSession},
			PushEnable{Session: phoneSession, Key: phone})
		pass(time.Hour)
		for _, n := range []string{"n2", "n3"} {
			_, err := memory.Enable(t.Context(),
				Registration{Account: juliet, Key: node(n), Enabled: time.Now()}, 3)
			require.NoError(t, err)
		}
		d := handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: node("n4")})
		assert.Equal(t, []Change{
			{Key: node("n2"), Kind: ChangeAdded, Reason: ReasonElsewhere},
			{Key: node("n3"), Kind: ChangeAdded, Reason: ReasonElsewhere},
		}, affected)
		assert.Equal(t, []Change{
			{Key: node("n4"), Kind: ChangeAdded, Reason: ReasonEnabled},
			{Key: node("n4"), Kind: ChangeUnbound, Rule: RuleBind, Reason: ReasonOperator},
			{Key: phone, Kind: ChangeRemoved, Reason: ReasonLimit},
		}, d.Changes)
		d = handle(t, e, Ping{Account: juliet})
		assert.Len(t, d.Verdicts, 3)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestPushDisableAfterOtherNode disables a registration that another node has
// already removed.
func TestPushDisableAfterOtherNode(t *testing.T) {
	memory := NewMemoryStore()
	e := newEngine(t, Config{Publisher: &service{}, Store: memory})
	handle(t, e, SessionOpen{Session: phoneSession}, PushEnable{Session: phoneSession, Key: phone})
	remove(t, memory, phone)
	d := handle(t, e, PushDisable{Session: phoneSession, Key: phone})
	assert.Equal(t, []Change{{Key: phone, Kind: ChangeRemoved, Reason: ReasonDisabledByUser}},
		d.Changes)
	require.NoError(t, e.Close(t.Context()))
}

// counts returns a status without the description of the last failure.
func counts(st StoreStatus) StoreStatus {
	st.Failing, st.Fails, st.Failed = time.Time{}, 0, ""
	return st
}
