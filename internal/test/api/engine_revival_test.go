package api

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file tests the alerts that wait for a phone which another program revives.

const bystander = "nurse@example.com"

// waitForRevival lets an alert wait for each account's disabled phone.
func (w *feedWorld) waitForRevival(accounts ...string) {
	now := time.Now()
	fault := Update{Errors: 30, Failing: now, Disabled: now, Cause: "internal-server-error"}
	for _, account := range accounts {
		keep(w.t, w.store, account, phone)
		require.NoError(w.t, w.store.Update(w.t.Context(), account, phone, fault))
	}
	require.Zero(w.t, w.rings(accounts...))
}

// revive enables the phones again, as another program does.
func (w *feedWorld) revive() {
	revived, err := w.store.Revive(w.t.Context(), Revival{Service: phone.Service})
	require.NoError(w.t, err)
	for _, account := range revived {
		w.store.Log(FeedEntry{Tag: FeedTag(account)})
	}
}

func TestRevivalSendsWaitingAlertsAtAnyMessage(t *testing.T) {
	withFeed(t, KeepLate, func(t *testing.T, w *feedWorld) {
		accounts := users(100)
		w.waitForRevival(accounts...)
		w.setFault(double.Slow(50*time.Millisecond, "List"))
		w.revive()
		synctest.Sleep(time.Minute)
		assert.Empty(t, w.phones.Take(), "at an idle Engine")
		w.write(bystander)
		synctest.Sleep(2 * time.Second)
		assert.Len(t, w.phones.Take(), len(accounts))
		assert.Zero(t, parts(w.Engine)["revivable"])
	})
}

func TestOtherChangesReadNoWaitingAccount(t *testing.T) {
	withFeed(t, KeepLate, func(t *testing.T, w *feedWorld) {
		w.waitForRevival(users(10)...)
		w.reads.Store(0)
		keep(t, w.store, bystander, phone)
		assert.Equal(t, 1, w.rings(bystander))
		assert.EqualValues(t, 1, w.reads.Load())
	})
}

// A restore changes all accounts, but revives none.
func TestReadsForARevivalDelayNoOtherAlert(t *testing.T) {
	withFeed(t, KeepLate, func(t *testing.T, w *feedWorld) {
		keep(t, w.store, juliet, phone)
		w.waitForRevival(users(300)...)
		w.setFault(double.Slow(300*time.Millisecond, "List"))
		w.store.Log(FeedEntry{})
		w.write(bystander)
		go w.write(juliet)
		synctest.Sleep(400 * time.Millisecond)
		assert.Len(t, w.phones.Take(), 1)
	})
}
