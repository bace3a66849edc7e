package sqlstore_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file measures the first moments of a lone server.

// eachAccount calls f for the numbers below n, from 64 goroutines.
func eachAccount(b *testing.B, n int, f func(i int) error) {
	const workers = 64
	var all sync.WaitGroup
	for first := range workers {
		all.Go(func() {
			for i := first; i < n; i += workers {
				if err := f(i); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
}

// withPhones runs a benchmark with each database. n accounts have a phone.
func withPhones(b *testing.B, n int, run func(b *testing.B, d database)) {
	for _, name := range []string{"sqlite", "postgres"} {
		b.Run(name, func(b *testing.B) {
			d := newSQLite(b).fast()
			if name == "postgres" {
				d = newPostgres(b)
			}
			rs := make([]push.Registration, n)
			for i := range rs {
				rs[i] = registration(account(i), "phone", 0)
				rs[i].Enabled = time.Now()
				rs[i].Health.Succeeded = time.Now()
			}
			require.NoError(b, d.open(b, nil).Import(ctx, rs))
			b.ReportAllocs()
			run(b, d)
		})
	}
}

// abandon closes an Engine without sending or storing anything.
func abandon(e *push.Engine) {
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_ = e.Close(ended)
}

// BenchmarkLogins starts an Engine, at which 10,000 phones log in and repeat
// their request to enable push.
//
// With -benchtime 12x and SQLite, 10,000 phones take 0.33 s of processor time
// on a busy machine.
func BenchmarkLogins(b *testing.B) {
	const n = 10_000
	withPhones(b, n, func(b *testing.B, d database) {
		s := d.open(b, nil)
		for b.Loop() {
			s.ForgetAll()
			e := newWaiting(b, s, new(double.Publisher), push.KeepLate)
			eachAccount(b, n, func(i int) error {
				r := registration(account(i), "phone", 0)
				id := push.SessionID{Account: r.Account, ID: "1"}
				if _, err := e.Handle(ctx, push.SessionOpen{Session: id, Client: r.Client}); err != nil {
					return err
				}
				_, err := e.Handle(ctx, push.PushEnable{Session: id, Key: r.Key, Options: r.Options})
				return err
			})
			abandon(e)
		}
	})
}

// BenchmarkStartWithKept starts an Engine that restores 20,000 accounts, each
// with an unsent alert.
//
// With -benchtime 12x and SQLite, 20,000 accounts take 536,000 allocations.
func BenchmarkStartWithKept(b *testing.B) {
	const n = 20_000
	withPhones(b, n, func(b *testing.B, d database) {
		s := d.open(b, nil)
		e := newWaiting(b, s, unavailable, push.KeepAll)
		eachAccount(b, n, func(i int) error {
			m := offlineMessage(0)
			m.Account = account(i)
			m.Stanza.To = m.Account
			_, err := e.Handle(ctx, m)
			return err
		})
		require.NoError(b, e.Close(ctx))
		for b.Loop() {
			s.ForgetAll()
			e := newWaiting(b, s, unavailable, push.KeepLate)
			for !e.Resumed().Done {
				time.Sleep(time.Millisecond)
			}
			b.StopTimer()
			require.Equal(b, n, e.Resumed().Resumed)
			abandon(e)
			b.StartTimer()
		}
	})
}
