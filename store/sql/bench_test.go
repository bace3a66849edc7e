package sqlstore_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
	"github.com/xmpp-push/push/store/sql/postgres"
)

// benchmarked returns the number of registrations that the benchmarks store,
// with one for each account. Set PUSH_BENCH_REGISTRATIONS to a lower number for
// a faster result.
func benchmarked(b *testing.B) int {
	n := 1_000_000
	if v := os.Getenv("PUSH_BENCH_REGISTRATIONS"); v != "" {
		var err error
		n, err = strconv.Atoi(v)
		require.NoError(b, err)
	}
	return n
}

// fill stores n registrations in random order, like Enable, each with a success
// today. It does not use the Store, because a million commits take long.
func fill(b *testing.B, d database, n int) {
	b.Helper()
	d.open(b, nil)
	options, err := json.Marshal(registration("", "", 0).Options)
	require.NoError(b, err)
	columns := []string{
		"account", "service", "node", "options", "key_id", "client", "enabled", "errors",
		"refusals", "succeeded", "disabled", "cause",
	}
	today := time.Now().UnixNano()
	order := rand.Perm(n)
	row := func(i int) []any {
		r := registration(account(order[i]), fmt.Sprintf("node-%08d-abcdef", order[i]),
			time.Duration(i))
		return []any{
			r.Account, r.Service, r.Node, options, "", r.Client, r.Enabled.UnixNano(), 0, 0,
			today, 0, "",
		}
	}
	if d.dialect == sqlstore.Postgres {
		conn, err := pgx.Connect(ctx, d.where)
		require.NoError(b, err)
		defer conn.Close(ctx)
		i := -1
		rows := pgx.CopyFromFunc(func() ([]any, error) {
			if i++; i == n {
				return nil, nil
			}
			return row(i), nil
		})
		_, err = conn.CopyFrom(ctx, pgx.Identifier{d.table()}, columns, rows)
		require.NoError(b, err)
		for _, q := range []string{"VACUUM ANALYZE " + d.table(), "CHECKPOINT"} {
			_, err := conn.Exec(ctx, q)
			require.NoError(b, err)
		}
		return
	}
	db := d.fast().handle(b)
	db.SetMaxOpenConns(1)
	_, err = db.Exec("PRAGMA cache_size = -1000000")
	require.NoError(b, err)
	tx, err := db.Begin()
	require.NoError(b, err)
	insert, err := tx.Prepare("INSERT INTO " + d.table() + " (" + strings.Join(columns, ", ") +
		") VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)")
	require.NoError(b, err)
	for i := range n {
		_, err := insert.Exec(row(i)...)
		require.NoError(b, err)
	}
	require.NoError(b, tx.Commit())
	require.NoError(b, db.Close())
}

// bytesOnDisk returns the size of the table with its index.
func bytesOnDisk(b *testing.B, d database) (size int64) {
	b.Helper()
	if d.dialect == sqlstore.Postgres {
		err := d.handle(b).QueryRow("SELECT pg_total_relation_size($1)",
			d.table()).Scan(&size)
		require.NoError(b, err)
		return size
	}
	info, err := os.Stat(d.where)
	require.NoError(b, err)
	return info.Size()
}

// benchmarkDatabases runs f with both databases, which already contain
// registrations. They write each commit to the disk.
func benchmarkDatabases(b *testing.B, f func(b *testing.B, d database, n int)) {
	n := benchmarked(b)
	for _, name := range []string{"sqlite", "postgres"} {
		b.Run(fmt.Sprintf("database=%s/registrations=%d", name, n), func(b *testing.B) {
			d := database{}
			if name == "sqlite" {
				d = newSQLite(b)
			} else {
				s := pgtest.New(b, true)
				d = database{sqlstore.Postgres, s.URL, "push_", postgres.Open, s}
			}
			fill(b, d, n)
			f(b, d, n)
		})
	}
}

// latencies runs call for each iteration in the given number of goroutines, and
// reports percentiles.
func latencies(b *testing.B, goroutines int, call func(i int) error) {
	b.Helper()
	var mu sync.Mutex
	var all []time.Duration
	next := 0
	b.ResetTimer()
	begin := time.Now()
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			var own []time.Duration
			for {
				mu.Lock()
				i := next
				next++
				mu.Unlock()
				if i >= b.N {
					break
				}
				t := time.Now()
				if err := call(i); err != nil {
					b.Error(err)
					break
				}
				own = append(own, time.Since(t))
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, own...)
		})
	}
	wg.Wait()
	took := time.Since(begin)
	slices.Sort(all)
	if len(all) == 0 {
		return
	}
	b.ReportMetric(float64(all[len(all)/2].Nanoseconds())/1e3, "µs-p50")
	b.ReportMetric(float64(all[len(all)*99/100].Nanoseconds())/1e3, "µs-p99")
	b.ReportMetric(float64(b.N)/took.Seconds(), "calls/s")
}

// BenchmarkStore measures the methods of a Store. Each account has one
// registration with a 16-byte secret, and each commit survives a power failure.
//
//	export PUSH_BENCH_REGISTRATIONS=100000
//	go test -run '^$' -bench Store/database=sqlite -benchtime 20000x -timeout 60m
//	go test -run '^$' -bench Store/database=postgres -benchtime 5000x -timeout 60m
//
// These are the results for SQLite. The rates are those of 64 goroutines.
//
//	List                      p50 98 µs; for an unknown account 31 µs
//	Enable without a change   p50 89 µs, no write; 36,700 a second
//	Enable with a change      p50 0.58 ms; 5,400 a second
//	Update                    10,900 a second
//	on disk, with the index   337 bytes for each registration
//
// With a PostgreSQL server beside it, the Store makes 4,500 updates a second.
func BenchmarkStore(b *testing.B) {
	benchmarkDatabases(b, func(b *testing.B, d database, n int) {
		b.Run("call=open", func(b *testing.B) {
			size := float64(bytesOnDisk(b, d)) / float64(n)
			for b.Loop() {
				db, err := d.openHandle(d.where)
				if err != nil {
					b.Fatal(err)
				}
				s, err := d.tryOpen(db, nil)
				if err != nil {
					b.Fatal(err)
				}
				if rs := mustList(b, s, account(rand.IntN(n))); len(rs) != 1 {
					b.Fatal(len(rs))
				}
				if err := db.Close(); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(size, "B/registration")
		})
		s := d.open(b, &sqlstore.Options{CacheSize: -1})
		sealed := d.open(b, &sqlstore.Options{CacheSize: -1, Keys: keyring("k1", "k1")})
		list := func(want int, pick func() string) func(int) error {
			return func(int) error {
				rs, err := s.List(ctx, pick())
				if err == nil && len(rs) != want {
					err = fmt.Errorf("%d registrations, want %d", len(rs), want)
				}
				return err
			}
		}
		enable := func(s *sqlstore.Store, changed bool) func(int) error {
			return func(i int) error {
				j := rand.IntN(n)
				r := registration(account(j), fmt.Sprintf("node-%08d-abcdef", j), time.Hour)
				if changed {
					r.Client = fmt.Sprintf("a3d1f0c2-5e0b-4c55-8d6e-%012x", i)
				}
				_, err := s.Enable(ctx, r, 5)
				return err
			}
		}
		update := func(int) error {
			j := rand.IntN(n)
			return s.Update(ctx, account(j), push.Key{
				Service: "push.example.net", Node: fmt.Sprintf("node-%08d-abcdef", j),
			}, pushErrors(1))
		}
		known := func() string { return account(rand.IntN(n)) }
		b.Run("call=List/account=known", func(b *testing.B) { latencies(b, 1, list(1, known)) })
		b.Run("call=List/account=known/goroutines=8", func(b *testing.B) {
			latencies(b, 8, list(1, known))
		})
		b.Run("call=List/account=unknown", func(b *testing.B) {
			latencies(b, 1, list(0, func() string { return account(rand.IntN(n)) + ".net" }))
		})
		for _, goroutines := range []int{1, 8, 64} {
			b.Run(fmt.Sprintf("call=Enable/changed=false/goroutines=%d", goroutines),
				func(b *testing.B) {
					before := s.Stats().Writes
					latencies(b, goroutines, enable(s, false))
					b.ReportMetric(float64(s.Stats().Writes-before), "writes")
				})
		}
		for _, goroutines := range []int{1, 8, 64} {
			b.Run(fmt.Sprintf("call=Enable/changed=true/goroutines=%d", goroutines),
				func(b *testing.B) {
					before := s.Stats()
					latencies(b, goroutines, enable(s, true))
					after := s.Stats()
					b.ReportMetric(float64(after.Writes-before.Writes)/float64(
						after.Commits-before.Commits), "writes/commit")
				})
		}
		b.Run("call=Update/goroutines=1", func(b *testing.B) { latencies(b, 1, update) })
		b.Run("call=Update/goroutines=64", func(b *testing.B) { latencies(b, 64, update) })
		b.Run("call=Enable/changed=true/goroutines=64/encrypted=true", func(b *testing.B) {
			latencies(b, 64, enable(sealed, true))
		})
	})
}

// BenchmarkCrowd enables registrations of new accounts from 64 goroutines. The
// table is empty at first. With -benchtime 20000x, SQLite takes 13,400 a
// second, and PostgreSQL 4,900.
func BenchmarkCrowd(b *testing.B) {
	for name, d := range map[string]database{"sqlite": newSQLite(b), "postgres": newPostgres(b)} {
		b.Run("database="+name, func(b *testing.B) {
			s := d.open(b, nil)
			round := rand.Uint64()
			before := s.Stats()
			latencies(b, 64, func(i int) error {
				_, err := s.Enable(ctx,
					registration(fmt.Sprint(round, "-", i, "@example.com"), "n1", 0), 5)
				return err
			})
			after := s.Stats()
			b.ReportMetric(float64(after.Writes-before.Writes)/float64(
				after.Commits-before.Commits), "writes/commit")
		})
	}
}

// BenchmarkHolders looks up random device tokens. It also reports the time and
// the space that the index has taken.
//
// With -benchtime 3s and a million registrations, p99 is 80 µs in SQLite and
// 120 µs in PostgreSQL, on an AMD EPYC. The index has 64 MB and 81 MB.
func BenchmarkHolders(b *testing.B) {
	benchmarkDatabases(b, func(b *testing.B, d database, n int) {
		size := bytesOnDisk(b, d)
		began := time.Now()
		s := d.open(b, &sqlstore.Options{IndexTokens: true})
		took := time.Since(began)
		size = bytesOnDisk(b, d) - size
		b.Run("call=Holders", func(b *testing.B) {
			latencies(b, 1, func(int) error {
				node := fmt.Sprintf("node-%08d-abcdef", rand.IntN(n))
				accounts, err := s.Holders(ctx, push.Key{Service: "push.example.net", Node: node})
				if err == nil && len(accounts) != 1 {
					err = fmt.Errorf("%d holders, want 1", len(accounts))
				}
				return err
			})
			b.ReportMetric(took.Seconds(), "index-s")
			b.ReportMetric(float64(size>>20), "index-MB")
		})
	})
}
