package pushhttp

// This file checks what the pages say if the History has seen only a part of
// what happened.

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

const nothingSeen = "No message, call or wake-up was seen"

// A full History admits its gap, but vouches for the time that it covers.
func TestDisplacedAccount(t *testing.T) {
	for _, size := range []HistoryConfig{{Lines: 100}, {PerAccount: 16}} {
		synctest.Test(t, func(t *testing.T) {
			h := NewHistory(size)
			s := startWith(t, push.Config{Observer: h.Observer()}).with(Config{History: h})
			s.storeOffline("m1", juliet, 0)
			for range 200 {
				s.storeOffline("other", "busy@example.com", time.Minute)
			}
			s.storeOffline("m2", juliet, time.Minute) // at 03:20
			assert.NotContains(t, s.follow("find?q=juliet+00:00"), nothingSeen)
			assert.Contains(t, s.follow("find?q=juliet+02:30"), nothingSeen)
			assert.NotContains(t, s.says("account?jid="+juliet), "starts at 03:20")
		})
	}
}

func TestNoClaimsWithoutHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{}).with(Config{})
		s.asleep(juliet, phone)
		assert.NotContains(t, s.follow("find?q=juliet+00:00"), nothingSeen)
		assert.NotRegexp(t, "not been used|not used|0 accepted", s.says("service?name="+appServer))
		assert.Contains(t, s.says(""), "All is well as far as these pages know")
	})
}

// The wait counts from the message, also if the database hangs, and if other
// accounts have their turn first. Meanwhile the user can be looked up.
func TestWaitForHangingDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		store := double.NewStore(func(ctx context.Context, _, _ string) error {
			if hangs.Load() {
				<-ctx.Done()
			}
			time.Sleep(4 * time.Second)
			return ctx.Err()
		})
		_, err := store.Store.Enable(t.Context(), push.Registration{Account: juliet, Key: phone}, 0)
		require.NoError(t, err)
		s := startWith(t, push.Config{Store: store})
		hangs.Store(true)
		for i := range 600 {
			s.storeOffline("other", fmt.Sprint("user", i, "@example.com"), 0)
		}
		arrived := clock(time.Now())
		s.storeOffline("m1", juliet, 20*time.Minute)
		assert.Contains(t, s.follow("find?q=juliet"), "1 event is waiting")
		assert.NotContains(t, s.follow("find?q=juliet+"+arrived), nothingSeen)
		hangs.Store(false)
		time.Sleep(time.Hour)
		assert.Contains(t, s.follow("find?q=m1"), "waited for the database from "+arrived)
		assert.NotContains(t, s.follow("find?q=juliet+"+arrived), nothingSeen)
	})
}

// After a restart, a user is only in the Store.
func TestPseudonymOfStoredUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		store := double.NewStore(double.Failing(&down))
		_, err := store.Enable(t.Context(), push.Registration{
			Account: juliet, Key: phone, Health: push.Health{Disabled: time.Now()},
		}, 0)
		require.NoError(t, err)
		server := startWith(t, push.Config{Store: store.Full()})
		for _, first := range []string{"find?q=juliet", "devices"} {
			s := server.with(Config{History: server.History, Pseudonyms: true})
			s.get(first)
			s.get("find?q=nobody")
			assert.Len(t, s.pages.names.lookedUp, 1, "unknown names must take no room")
			path := "account?jid=" + s.pages.shown().jid(juliet)
			assert.Contains(t, s.says(path), "no longer accepted notifications.", first)
			synctest.Wait() // a failed read of the Keeper would be repeated after the test
			down.Store(true)
			assert.NotContains(t, s.get(path).Body.String(), "juliet")
			down.Store(false)
		}
	})
}

func TestPush2IsUnconfirmedWithPseudonyms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{Pseudonyms: true}, nil)
		s.raise(push2Request(nil))
		s.storeOffline("m1", juliet, time.Minute)
		assert.Contains(t, s.follow("find?q=m1"), unconfirmedNote)
	})
}

// The request of a disabled device shows that its app has registered. An
// operator's Revive does not.
func TestDisabledDeviceRegistersAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startOn(t, nil, failWith(&push.ReplyError{Type: "cancel", Condition: "gone"}))
		s.asleep(juliet, phone)
		s.CommandFailed(juliet, appServer, nil)
		_, err := s.Revive(t.Context(), push.Revival{Service: appServer})
		require.NoError(t, err)
		s.storeOffline("m2", juliet, time.Hour)
		assert.Regexp(t, "disabled since.*could not register", s.says("account?jid="+juliet))
		s.enable(juliet, phone)
		assert.NotContains(t, s.says("account?jid="+juliet), "could not register")
	})
}

func TestTimeOfRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		s := startOn(t, store, failWith(nil))
		s.enable(juliet, phone)
		time.Sleep(time.Hour)
		_, err := store.Remove(t.Context(), juliet, phone)
		require.NoError(t, err)
		page := s.says("account?jid=" + juliet)
		assert.Contains(t, page, "does not show since when")
		assert.NotContains(t, page, "switched off since")

		s.enable(juliet, phone)
		s.raise(push.PushDisable{Session: push.SessionID{Account: juliet}, Key: phone})
		assert.Contains(t, s.says("account?jid="+juliet), "switched off since 01:00")
	})
}

func TestStripAfterUnseenRevival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startOn(t, nil, failWith(&push.ReplyError{Type: "cancel", Condition: "gone"}))
		s.enable(juliet, phone)
		s.storeOffline("m1", juliet, time.Hour)
		const disabled = `<line class="line stop dots"`
		assert.Contains(t, s.get("account?jid="+juliet).Body.String(), disabled)
		_, err := s.Revive(t.Context(), push.Revival{Service: appServer})
		require.NoError(t, err)
		time.Sleep(time.Hour)
		assert.NotContains(t, s.get("account?jid="+juliet).Body.String(), disabled)
	})
}

// The Engine does not learn who has deleted a device in the database.
func TestDeletionIsOnlyFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := push.NewMemoryStore()
		s := startOn(t, store, failWith(nil))
		s.asleep(juliet, phone)
		_, err := store.Remove(t.Context(), juliet, phone)
		require.NoError(t, err)
		require.NoError(t, s.Refresh(t.Context(), juliet))
		synctest.Wait()
		assert.Contains(t, s.says("account?jid="+juliet), "found that phone was no longer in")
	})
}

func TestConnectionOnUnreachableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{})
		id := s.asleep(juliet, phone)
		s.pages.cfg.Engine = unreachable{s.Engine}
		var page struct{ Summary string }
		s.data(pageURL("session", "jid", juliet, "id", id.ID), &page)
		assert.Contains(t, page.Summary, "does not know whether")
	})
}
