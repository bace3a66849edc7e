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
)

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
