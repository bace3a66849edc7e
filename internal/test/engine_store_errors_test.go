package test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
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

// This file tests the Engine with a Store that fails.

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
// the first one. All three must be silent at once, and leave the Store later.
func TestStoreRemoveFails(t *testing.T) {
	for _, ev := range []Event{
		PushDisable{Session: phoneSession, Key: Key{Service: "push.example.net"}},
		AccountRemoved{Account: juliet},
	} {
		t.Run(ev.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc service
				memory := NewMemoryStore()
				e := newEngine(t, Config{Publisher: &svc, Store: &halfRemoving{Store: memory}})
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
				assert.Equal(t, []Change{
					{Key: node("n1"), Kind: ChangeRemoved, Reason: reason},
					{Key: node("n2"), Kind: ChangeRemoved, Reason: reason},
					{Key: node("n3"), Kind: ChangeRemoved, Reason: reason},
				}, d.Changes)
				assert.Len(t, stored(t, memory, juliet), 2)
				require.NoError(t, e.Refresh(t.Context(), juliet))
				assert.Empty(t, handle(t, e, Ping{Account: juliet}).Verdicts)
				pass(time.Second)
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
		assert.Len(t, stored(t, memory, juliet), 1, "a removal outlasts its caller")
		assert.NotEmpty(t, svc.published())
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		d, err = e.Handle(ctx, PushEnable{Session: phoneSession, Key: node("other")})
		assert.ErrorIs(t, err, ErrStore)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, ReasonStore, d.Reason)
		assert.Len(t, stored(t, memory, juliet), 1)
		require.NoError(t, e.Close(t.Context()))
	})
}

// counts returns a status without the description of the last failure.
func counts(st StoreStatus) StoreStatus {
	st.Failing, st.Fails, st.Failed = time.Time{}, 0, ""
	return st
}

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
