package sqlstore_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
)

// This file tests that an Engine learns of the changes that others make.

// A busyServer is an Engine whose users have a laptop online, so that their
// accounts stay in memory.
type busyServer struct {
	*push.Engine
	tb     testing.TB
	phones double.Publisher
	sent   atomic.Int64
}

func newBusyServer(tb testing.TB, s push.Store, accounts int) *busyServer {
	b := &busyServer{tb: tb}
	var err error
	b.Engine, err = push.New(push.Config{
		Host: "example.com", Store: s, Publisher: &b.phones, Policy: push.Policy{MinInterval: -1},
	})
	require.NoError(tb, err)
	tb.Cleanup(func() { abandon(b.Engine) })
	for i := range accounts {
		_, err := b.Handle(ctx, push.SessionOpen{Session: laptop(i), JID: account(i) + "/laptop"})
		require.NoError(tb, err)
	}
	return b
}

func laptop(i int) push.SessionID { return push.SessionID{Account: account(i), ID: "laptop"} }

// write raises a message for an account.
func (b *busyServer) write(i int) push.Decision {
	n := b.sent.Add(1)
	d, err := b.Handle(ctx, numberedMessage(account(i), n))
	assert.NoError(b.tb, err)
	return d
}

// rings writes to the first n accounts at once, and returns the number of
// publishes. It needs virtual time.
func (b *busyServer) rings(n int) int {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { b.write(i) })
	}
	all.Wait()
	time.Sleep(time.Minute)
	return len(b.phones.Take())
}

// withSQLiteBubble runs a test with SQLite in virtual time.
func withSQLiteBubble(t *testing.T, test func(t *testing.T, d database)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) })
		test(t, newSQLite(t).fast())
	})
}

// playChanges changes the phones of account 0 in each way. After each change,
// it calls wait, and checks the next message. here is the server's Store.
func playChanges(t *testing.T, d database, here *sqlstore.Store, wait func()) {
	server := newBusyServer(t, here, 1)
	there, backup := d.open(t, &sqlstore.Options{IgnoreTriggers: true}), newSQLite(t).fast().open(t, nil)
	phone := registration(account(0), "phone", 0)
	mustEnable(t, backup, phone, 5)
	renewed := registration(account(0), "phone", time.Minute)
	renewed.Options[1].Values = []string{"new"}
	neighbour, err := push.New(push.Config{
		Host: "example.org", Store: here, Publisher: new(double.Publisher),
	})
	require.NoError(t, err)
	defer abandon(neighbour)
	truncate := "TRUNCATE " + d.table()
	if d.dialect == sqlstore.SQLite {
		truncate = "DELETE FROM " + d.table()
	}
	check := func(change string, want *push.Registration, err error) {
		t.Helper()
		require.NoError(t, err, change)
		wait()
		decision := server.write(0)
		require.Equal(t, want != nil, decision.Notifies(), change)
		if want != nil {
			hasRung := func() bool { return len(server.phones.Published()) > 0 }
			require.Eventually(t, hasRung, time.Minute, time.Millisecond, change)
			require.Equal(t, want.Options, server.phones.Take()[0].Options, change)
		}
	}

	check("nothing", nil, nil)
	_, err = there.Enable(ctx, phone, 5)
	check("another server's enable", &phone, err)
	_, err = there.Enable(ctx, renewed, 5)
	check("a new secret", &renewed, err)
	_, err = neighbour.Handle(ctx, push.AccountRemoved{Account: account(0)})
	check("another Engine's removal", nil, err)
	_, err = here.Replace(ctx, backup)
	check("the own Replace", &phone, err)
	_, err = here.Purge(ctx, sqlstore.Filter{Account: account(0)})
	check("the own Purge", nil, err)
	disabled := phone
	disabled.Health = push.Health{Disabled: time.Now(), Cause: "gone"}
	check("an import of a disabled phone", nil, here.Import(ctx, []push.Registration{disabled}))
	_, err = there.Revive(ctx, push.Revival{Service: phone.Service})
	check("a revival", &phone, err)
	d.exec(t, truncate)
	check("plain SQL", nil, nil)
	check("the own Import", &phone, here.Import(ctx, []push.Registration{phone}))
}

func TestEachChangeCountsWithinThreeSeconds(t *testing.T) {
	t.Parallel()
	threeSeconds := func() { time.Sleep(3 * time.Second) }
	for name, wait := range map[string]func(){
		"sqlite": threeSeconds, "sqlite after an idle hour": func() { time.Sleep(time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			withSQLiteBubble(t, func(t *testing.T, d database) { playChanges(t, d, d.open(t, nil), wait) })
		})
	}
	// The promise is one of real time, and these databases have no virtual one.
	for _, name := range []string{"postgres", "pgbouncer"} {
		t.Run(name, func(t *testing.T) {
			testenv.Long(t)
			t.Parallel()
			d := newPostgres(t)
			if name == "pgbouncer" {
				d = d.behindPooler(t, "transaction")
			}
			playChanges(t, d, d.open(t, nil), threeSeconds)
		})
	}
}

func TestEachChangeCountsWithoutTriggers(t *testing.T) {
	withSQLiteBubble(t, func(t *testing.T, d database) {
		d.open(t, &sqlstore.Options{IgnoreTriggers: true})
		var s *sqlstore.Store
		logOf(func() { s = d.open(t, &sqlstore.Options{KeepSchema: true}) })
		playChanges(t, d, s, func() { time.Sleep(63 * time.Second) })
	})
}

// A remoteStore makes List as slow as 16 connections to another machine.
type remoteStore struct {
	push.Store
	connections chan struct{}
}

func (r remoteStore) Unwrap() push.Store { return r.Store }

func (r remoteStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	r.connections <- struct{}{}
	defer func() { <-r.connections }()
	time.Sleep(5 * time.Millisecond)
	return r.Store.List(ctx, account)
}

func TestDeletionsCountInACrowd(t *testing.T) {
	testenv.Long(t)
	const phones = 10_000
	withSQLiteBubble(t, func(t *testing.T, d database) {
		s := d.open(t, &sqlstore.Options{CacheSize: 16}) // as on a large server
		d.insertPhones(t, 0, phones-1)
		server := newBusyServer(t, remoteStore{s, make(chan struct{}, 16)}, phones)
		require.Equal(t, phones, server.rings(phones))

		queries := s.Stats().Queries
		d.exec(t, "DELETE FROM "+d.table()+" WHERE account LIKE '%9@example.com'")
		time.Sleep(3 * time.Second)
		assert.Equal(t, phones*9/10, server.rings(phones))
		assert.InDelta(t, phones/10, s.Stats().Queries-queries, 10, "reads")

		_, err := s.Replace(ctx, newSQLite(t).fast().open(t, nil))
		require.NoError(t, err)
		time.Sleep(3 * time.Second)
		assert.Zero(t, server.rings(phones))
	})
}

// Each login brings a new secret, and is followed by an alert.
func TestOwnLoginsCostNoRead(t *testing.T) {
	const phones = 100
	withSQLiteBubble(t, func(t *testing.T, d database) {
		s := d.open(t, &sqlstore.Options{CacheSize: -1, Keys: keyring("k1", "k1")})
		server := newBusyServer(t, s, phones)
		for round := range 3 {
			for i := range phones {
				r := registration(account(i), "phone", 0)
				r.Options[1].Values = []string{fmt.Sprint(round)}
				_, err := server.Handle(ctx, push.PushEnable{Session: laptop(i), Key: r.Key, Options: r.Options})
				require.NoError(t, err)
				time.Sleep(30 * time.Millisecond)
			}
			time.Sleep(48 * time.Hour)
			queries := s.Stats().Queries
			require.Equal(t, phones, server.rings(phones))
			assert.Equal(t, queries, s.Stats().Queries)
		}
	})
}

// An alert waits for a push service that is down, and is stored. Another
// program then changes the database, and the server restarts with a new key.
func TestWaitingAlertAfterAChange(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*sqlstore.Store) error
		alerts int
	}{
		"an early reseal": {func(s *sqlstore.Store) error {
			_, err := s.Reseal(ctx)
			return err
		}, 1},
		"an erasure": {func(s *sqlstore.Store) error {
			_, err := s.Remove(ctx, account(0), push.Key{})
			return err
		}, 0},
	} {
		for _, pause := range []time.Duration{0, 20 * time.Second} {
			withSQLiteBubble(t, func(t *testing.T, d database) {
				s := d.open(t, &sqlstore.Options{Corrupt: func(*sqlstore.CorruptError) {}})
				mustEnable(t, s, registration(account(0), "phone", 0), 5)
				old := newBusyServer(t, s, 1)
				old.phones.SetReply(func(context.Context, *push.Notification) error {
					return push.ErrNotReached
				})
				old.write(0)
				time.Sleep(2 * time.Second)
				withKey := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
				require.NoError(t, c.change(withKey))
				time.Sleep(pause)
				limited, cancel := context.WithTimeout(ctx, 8*time.Second)
				defer cancel()
				require.NoError(t, old.Close(limited))
				assert.Len(t, snapshots(t, withKey), c.alerts, name)

				next := newBusyServer(t, withKey, 1)
				time.Sleep(10 * time.Minute)
				assert.Equal(t, c.alerts, next.phones.Accepted(account(0)), name)
			})
		}
	}
}
