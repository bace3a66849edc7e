package test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the Engine with a Store that fails.

func wantStoreError(t *testing.T, d Decision, err error, what string) {
	t.Helper()
	assert.ErrorIs(t, err, ErrStore, what)
	assert.ErrorIs(t, err, double.ErrDown, what)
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
				var svc double.Publisher
				broken := on()
				memory := NewMemoryStore()
				_, err := memory.Enable(t.Context(),
					Registration{Account: juliet, Key: phone, Client: "c1"}, 0)
				require.NoError(t, err)
				var decided []string
				store := &double.Store{Store: memory, Before: double.Failing(broken, "List")}
				e := newEngine(t, Config{Publisher: &svc, Store: store, Observer: &Observer{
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
				assert.Empty(t, svc.Published())

				synctest.Wait()
				broken.Store(false)
				pass(time.Minute)
				assert.Len(t, svc.Published(), c.sent)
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

// TestStoreRemoveFails removes three registrations, and the Store fails after
// the first one. All three must be silent at once, and leave the Store later.
func TestStoreRemoveFails(t *testing.T) {
	for _, ev := range []Event{
		PushDisable{Session: phoneSession, Key: Key{Service: "push.example.net"}},
		AccountRemoved{Account: juliet},
	} {
		t.Run(ev.Name(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := NewMemoryStore()
				store, failed := &double.Store{Store: memory}, false
				store.OnRemove = func(ctx context.Context, account string, k Key) ([]Key, error) {
					if failed {
						return memory.Remove(ctx, account, k)
					}
					failed = true
					removed, _ := memory.Remove(ctx, account, node("n1"))
					return removed, double.ErrDown
				}
				e := newEngine(t, Config{Publisher: accept, Store: store})
				handle(t, e, SessionOpen{Session: phoneSession})
				for _, n := range []string{"n1", "n2", "n3"} {
					handle(t, e, PushEnable{Session: phoneSession, Key: node(n)})
				}
				d, err := e.Handle(t.Context(), ev)
				assert.ErrorIs(t, err, ErrStore)
				assert.ErrorIs(t, err, double.ErrDown)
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
				assert.Equal(t, ReasonNoRegistration, handle(t, e, Ping{Account: juliet}).Reason)
				pass(time.Second)
				assert.Empty(t, stored(t, memory, juliet))
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

func TestStoreRevokeFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: accept,
			Store:     &double.Store{Store: memory, Before: double.Failing(broken, "Remove")},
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
		svc := double.Publisher{Reply: refusing("cancel", "item-not-found")}
		var log bytes.Buffer
		broken := on()
		memory := NewMemoryStore()
		keep(t, memory, juliet, phone)
		e := newEngine(t, Config{
			Publisher: &svc,
			Store:     &double.Store{Store: memory, Before: double.Failing(broken, "Update")},
			Logger:    slog.New(slog.NewTextHandler(&log, nil)),
		})
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		assert.Equal(t, ReasonDisabled,
			handle(t, e, Offline{Account: juliet, Stanza: message("m2")}).Verdicts[0].Reason,
			"want the registration disabled, although Store.Update failed")
		require.NoError(t, e.Close(t.Context()))
		assert.Len(t, svc.Published(), 1)
		assert.Contains(t, log.String(),
			"level=WARN msg=\"push: store failed\" account=juliet@example.com call=Store.Update")
	})
}

// TestStoreGarbage uses a Store that returns invalid registrations and those of
// other accounts, in each call that returns registrations.
func TestStoreGarbage(t *testing.T) {
	garbage := []Registration{
		{Account: "nurse@example.com", Key: phone, Options: []Field{{Var: "hers"}}},
		{Account: juliet, Key: phone}, {Account: juliet, Key: phone},
		{Account: "nurse@example.com", Key: node("hers")},
		{Account: juliet}, {},
		{Account: juliet, Key: Key{Node: "no service"}},
		{Account: juliet + "/x", Key: node("theirs")},
	}
	for name, load := range map[string]func(t *testing.T, e *Engine){
		"read":    func(*testing.T, *Engine) {},
		"inspect": func(t *testing.T, e *Engine) { statusOf(t, e, juliet) },
		"refresh": func(t *testing.T, e *Engine) {
			handle(t, e, SessionOpen{Session: phoneSession})
			require.NoError(t, e.Refresh(t.Context(), juliet))
		},
		"enable": func(t *testing.T, e *Engine) {
			handle(t, e, SessionOpen{Session: phoneSession},
				PushEnable{Session: phoneSession, Key: phone})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var svc double.Publisher
				store := double.NewStore(nil)
				keep(t, store, juliet, phone)
				store.OnList = func(context.Context, string) ([]Registration, error) {
					return slices.Clone(garbage), nil
				}
				store.OnEnable = func(context.Context, Registration, int) ([]Registration, error) {
					return slices.Clone(garbage), nil
				}
				e := newEngine(t, Config{Publisher: &svc, Store: store})
				load(t, e)
				assert.Len(t, handle(t, e, Ping{Account: juliet}).Verdicts, 1)
				assert.Equal(t, phone, statusOf(t, e, juliet).Key)
				require.NoError(t, e.Close(t.Context()))
				require.Len(t, svc.Published(), 1)
				assert.Equal(t, juliet, svc.Published()[0].Account)
				assert.Empty(t, svc.Published()[0].Options)
			})
		})
	}
}

// counts returns a status without the description of the last failure.
func counts(st StoreStatus) StoreStatus {
	st.Failing, st.Fails, st.Failed = time.Time{}, 0, ""
	return st
}

// TestStoreListsTooMany uses a Store that returns far too many registrations.
// Only the newest 256 may be notified.
func TestStoreListsTooMany(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("reads very many registrations")
	}
	store := double.NewStore(nil)
	store.OnList = func(context.Context, string) (rs []Registration, _ error) {
		for i := range 200_000 {
			rs = append(rs, Registration{
				Account: juliet, Key: node(fmt.Sprintf("n%07d", i)),
				Enabled: time.Unix(int64(i), 0),
			})
		}
		return rs, nil
	}
	e := newEngine(t, Config{Publisher: accept, Store: store, HookTimeout: time.Minute})
	d := handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
	require.Len(t, d.Verdicts, 256)
	assert.Equal(t, "n0199744", d.Verdicts[0].Node)
	require.NoError(t, e.Close(t.Context()))
}
