package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file tests that a deletion by another program counts, whatever else the
// Feed or the Engine does at that time.

// The Engine remembers a limited number of changed accounts.
func TestDeletionCountsAfterManyOtherChanges(t *testing.T) {
	withFeed(t, KeepLate, func(t *testing.T, w *feedWorld) {
		keep(t, w.store, juliet, phone)
		w.logIn(juliet)
		require.Equal(t, 1, w.rings(juliet))
		w.erase(juliet)
		for tag := range uint32(70_000) {
			w.store.Log(FeedEntry{Tag: tag + 1})
			if tag%10_000 == 0 { // the Engine reads the log before it is trimmed
				w.rings(nurse)
			}
		}
		require.Greater(t, FeedTag(juliet), uint32(70_000))
		assert.Zero(t, w.rings(juliet))
	})
}

// withWrappedFeed is like withFeed, but the Engine gets the result of wrap as
// its Store. Juliet has a phone.
func withWrappedFeed(t *testing.T, wrap func(*double.FeedStore) Store, test func(*feedWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &feedWorld{t: t, store: double.NewFeedStore(nil)}
		keep(t, w.store, juliet, phone)
		w.Engine = newEngine(t, Config{
			Publisher: &w.phones, Store: wrap(w.store), Policy: undelayed,
		})
		defer closeWithin(t, w.Engine, time.Minute)
		test(w)
	})
}

// unloggedRepeats logs no call of Enable, as push.Feed allows for a repeat.
type unloggedRepeats struct{ *double.FeedStore }

func (s unloggedRepeats) Enable(ctx context.Context, r Registration,
	limit int) ([]Registration, error) {
	return s.FullStore.Enable(ctx, r, limit)
}

// The Engine still expects an entry for its own write when that of the deletion
// comes.
func TestDeletionCountsAfterARepeatedRequest(t *testing.T) {
	wrap := func(s *double.FeedStore) Store { return unloggedRepeats{s} }
	withWrappedFeed(t, wrap, func(w *feedWorld) {
		w.logIn(juliet)
		require.Equal(w.t, 1, w.rings(juliet))
		handle(w.t, w.Engine, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
		synctest.Sleep(time.Second)
		w.erase(juliet)
		synctest.Sleep(3 * time.Second)
		assert.Zero(w.t, w.rings(juliet))
	})
}

// lateAnswers returns registrations four seconds after it has read them.
type lateAnswers struct{ *double.FeedStore }

func (s lateAnswers) List(ctx context.Context, account string) ([]Registration, error) {
	rs, err := s.FeedStore.List(ctx, account)
	if len(rs) > 0 {
		time.Sleep(4 * time.Second)
	}
	return rs, err
}

// The Engine learns of the deletion while an older answer is on its way.
func TestDeletionCountsDuringARead(t *testing.T) {
	wrap := func(s *double.FeedStore) Store { return lateAnswers{s} }
	withWrappedFeed(t, wrap, func(w *feedWorld) {
		w.logIn(juliet)
		go w.Inspect(w.t.Context(), juliet)
		synctest.Sleep(time.Second)
		w.erase(juliet)
		synctest.Sleep(time.Second)
		w.rings(nurse)
		assert.Zero(w.t, w.rings(juliet))
	})
}

// No event comes between the deletion and the operator's look at the account.
func TestDeletionCountsInInspect(t *testing.T) {
	withFeed(t, KeepLate, func(t *testing.T, w *feedWorld) {
		keep(t, w.store, juliet, phone)
		w.logIn(juliet)
		require.Equal(t, 1, w.rings(juliet))
		w.erase(juliet)
		synctest.Sleep(3 * time.Second)
		st, err := w.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Empty(t, st.Registrations)
	})
}
