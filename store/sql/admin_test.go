package sqlstore_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
	"github.com/xmpp-push/push/store/sql/postgres"
)

// populate stores n accounts, which is several pages. Each has a registration
// at one of two services. Every tenth one is disabled. Account i was enabled i
// hours after start.
func populate(t *testing.T, s *sqlstore.Store, n int) {
	t.Helper()
	var wg sync.WaitGroup
	const goroutines = 50 // so that the Store needs fewer transactions
	for g := range goroutines {
		wg.Go(func() {
			for i := g; i < n; i += goroutines {
				r := registration(account(i), "n1", time.Duration(i)*time.Hour)
				if i%2 == 1 {
					r.Service = "other.example.net"
				}
				if i%10 == 0 {
					r.Health = push.Health{Disabled: start, Cause: "gone"}
				}
				if i%7 == 0 {
					r.Health.Succeeded = start.Add(10_000 * time.Hour)
				}
				_, err := s.Enable(ctx, r, 5)
				assert.NoError(t, err)
			}
		})
	}
	wg.Wait()
}

func all(t *testing.T, s *sqlstore.Store, f sqlstore.Filter) (rs []push.Registration) {
	t.Helper()
	for r, err := range s.All(ctx, f) {
		require.NoError(t, err)
		rs = append(rs, r)
	}
	return rs
}

func TestAllAndPurge(t *testing.T) {
	t.Parallel()
	const n = 1001
	filters := map[string]struct {
		filter sqlstore.Filter
		want   func(r push.Registration) bool
	}{
		"account": {sqlstore.Filter{Account: account(17)}, func(r push.Registration) bool {
			return r.Account == account(17)
		}},
		"service": {sqlstore.Filter{Service: "other.example.net"}, func(r push.Registration) bool {
			return r.Service == "other.example.net"
		}},
		"disabled": {sqlstore.Filter{Disabled: true}, func(r push.Registration) bool {
			return !r.Health.Disabled.IsZero()
		}},
		"before": {sqlstore.Filter{
			Before: start.Add(700 * time.Hour),
		}, func(r push.Registration) bool {
			return r.Enabled.Before(start.Add(700*time.Hour)) && r.Health.Succeeded.IsZero()
		}},
		"several": {sqlstore.Filter{
			Service: "push.example.net", Disabled: true, Before: start.Add(time.Hour * 500),
		}, func(r push.Registration) bool {
			return r.Service == "push.example.net" && !r.Health.Disabled.IsZero() &&
				r.Enabled.Before(start.Add(500*time.Hour)) && r.Health.Succeeded.IsZero()
		}},
		"nothing": {sqlstore.Filter{Account: "nobody@example.com"}, func(push.Registration) bool {
			return false
		}},
	}
	backends(t, func(t *testing.T, d database) {
		s := d.fast().open(t, nil)
		populate(t, s, n)
		whole := all(t, s, sqlstore.Filter{})
		if len(whole) != n || !slices.IsSortedFunc(whole, func(a, b push.Registration) int {
			return cmp.Compare(a.Account, b.Account)
		}) {
			t.Fatalf("All returned %d registrations, want 1001 in order", len(whole))
		}
		for name, c := range filters {
			want := slices.DeleteFunc(slices.Clone(whole), func(r push.Registration) bool {
				return !c.want(r)
			})
			if got := all(t, s, c.filter); fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("%s: All returned %d registrations, want %d", name, len(got), len(want))
			}
		}
		if whole[0].Options != nil || whole[0].Client == "" {
			t.Errorf("All returned %+v, want a client and no options", whole[0])
		}
		for _, err := range s.All(ctx, sqlstore.Filter{}) { // the caller stops early
			require.NoError(t, err)
			break
		}

		n, err := s.Purge(ctx, sqlstore.Filter{})
		assert.ErrorIs(t, err, sqlstore.ErrFilter, "purging everything")
		assert.Zero(t, n, "purging everything")
		left := whole
		for name, c := range filters {
			for _, r := range left {
				mustList(t, s, r.Account) // adds the account to the cache
			}
			before := len(left)
			left = slices.DeleteFunc(slices.Clone(left), c.want)
			deleted, err := s.Purge(ctx, c.filter)
			assert.NoError(t, err, name)
			assert.Equal(t, before-len(left), deleted, name)
			if got := all(t, s, sqlstore.Filter{}); fmt.Sprint(got) != fmt.Sprint(left) {
				t.Errorf("%s: after Purge there are %d registrations, want %d", name, len(got),
					len(left))
			}
			count := 0
			for _, r := range whole {
				count += len(mustList(t, s, r.Account))
			}
			if count != len(left) {
				t.Errorf("%s: List returns %d registrations after Purge, want %d; the cache may be outdated",
					name, count, len(left))
			}
		}
	})
}

// TestPurgeWhileInUse enables registrations while old ones are purged.
// Registrations that are enabled again must not be lost.
func TestPurgeWhileInUse(t *testing.T) {
	if testing.Short() {
		t.Skip("purges a table for seconds")
	}
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		const n = 600
		s := d.fast().open(t, nil)
		populate(t, s, n)
		var wg sync.WaitGroup
		for g := range 2 {
			wg.Go(func() {
				for i := g; i < n; i += 4 {
					r := registration(account(i), "n1", 100_000*time.Hour)
					_, err := s.Enable(ctx, r, 5)
					assert.NoError(t, err)
				}
			})
		}
		other := d.fast().open(t, nil) // like another process
		_, err := other.Purge(ctx, sqlstore.Filter{Before: start.Add(50_000 * time.Hour)})
		assert.NoError(t, err)
		wg.Wait()
		for g := range 2 {
			for i := g; i < n; i += 4 {
				if !slices.ContainsFunc(mustList(t, s, account(i)), func(r push.Registration) bool {
					return r.Service == "push.example.net"
				}) {
					t.Fatalf("account %d was enabled again, but its registration is missing", i)
				}
			}
		}
	})
}

// TestEnableWhileItsRowIsDeleted repeats an enable while another program deletes
// the row. Enable still reads that row, but it is gone before the write.
func TestEnableWhileItsRowIsDeleted(t *testing.T) {
	t.Parallel()
	d := newPostgres(t)
	s := d.open(t, nil)
	mustEnable(t, s, registration(account(0), "n1", 0), 5)
	db := d.handle(t)
	purge, err := db.Begin()
	require.NoError(t, err)
	defer purge.Rollback()
	_, err = purge.Exec("DELETE FROM " + d.table())
	require.NoError(t, err)
	var pid int
	require.NoError(t, purge.QueryRow("SELECT pg_backend_pid()").Scan(&pid))

	again := registration(account(0), "n1", 1000*time.Hour)
	enabled := make(chan error, 1)
	go func() {
		_, err := s.Enable(ctx, again, 5)
		enabled <- err
	}()
	require.Eventually(t, func() (waits bool) {
		const query = "SELECT count(*) > 0 FROM pg_locks WHERE $1 = ANY (pg_blocking_pids(pid))"
		return db.QueryRow(query, pid).Scan(&waits) == nil && waits
	}, time.Minute, time.Millisecond)
	require.NoError(t, purge.Commit())

	require.NoError(t, <-enabled)
	assert.Len(t, mustList(t, s, account(0)), 1)
}

// TestReplaceWhileInUse restores a backup while a server enables the same
// registrations, and backs up the database while the server changes it. Both
// must succeed, and no registration may be missing.
func TestReplaceWhileInUse(t *testing.T) {
	if testing.Short() {
		t.Skip("copies a database for seconds")
	}
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		const n = 100
		backup := newSQLite(t).fast().open(t, nil)
		populate(t, backup, n)
		s := d.fast().open(t, nil)
		done := make(chan struct{})
		var wg sync.WaitGroup
		for g := range 4 {
			wg.Go(func() {
				for i := g; ; i += 4 {
					select {
					case <-done:
						return
					default:
					}
					r := registration(account(i%n), "n1", 100_000*time.Hour)
					_, err := s.Enable(ctx, r, 5)
					assert.NoError(t, err)
					// A process that never pauses can keep SQLite locked.
					time.Sleep(20 * time.Millisecond)
				}
			})
		}
		other := d.fast().open(t, nil) // like another process
		for range 2 {
			_, err := other.Replace(ctx, backup)
			assert.NoError(t, err, "restore")
			_, err = newSQLite(t).fast().open(t, nil).Replace(ctx, other)
			assert.NoError(t, err, "backup")
		}
		close(done)
		wg.Wait()
		for i := range n {
			if len(mustList(t, s, account(i))) == 0 {
				t.Fatalf("account %d has no registration", i)
			}
		}
	})
}

// TestBulkOutlastsTimeLimits copies and imports with limits for PostgreSQL that
// are shorter than a statement, or than a pause of the source.
func TestBulkOutlastsTimeLimits(t *testing.T) {
	t.Parallel()
	t.Run("replace", func(t *testing.T) {
		t.Parallel()
		d := newPostgres(t)
		d.where += "&statement_timeout=1s"
		s := d.open(t, nil)
		backup := newSQLite(t).fast().open(t, nil)
		rs := make([]push.Registration, 501) // more than one statement inserts
		for i := range rs {
			rs[i] = registration(account(i), "n1", 0)
		}
		require.NoError(t, backup.Import(ctx, rs))
		for _, move := range [][2]*sqlstore.Store{{s, backup}, {backup, s}} {
			// Waiting for a lock counts as the time of a statement.
			tx, err := d.handle(t).Begin()
			require.NoError(t, err)
			_, err = tx.Exec("LOCK TABLE " + d.table())
			require.NoError(t, err)
			time.AfterFunc(1500*time.Millisecond, func() { _ = tx.Rollback() })
			n, err := move[0].Replace(ctx, move[1])
			require.NoError(t, err)
			assert.Equal(t, len(rs), n)
		}
	})
	t.Run("import", func(t *testing.T) {
		t.Parallel()
		s := newPostgres(t).open(t, nil)
		err := s.ImportFrom(ctx, func(yield func(push.Registration, error) bool) {
			time.Sleep(5500 * time.Millisecond) // other transactions may be idle for 5 s
			yield(registration(account(0), "n1", 0), nil)
		})
		assert.NoError(t, err)
	})
}

// TestBulkOutlastsTransactionTimeout lets each transaction on a whole table
// wait for a lock, for longer than the database allows a transaction. That
// limit exists since PostgreSQL 17.
func TestBulkOutlastsTransactionTimeout(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	t.Run("postgres18", testBulkOutlastsTransactionTimeout)
}

func testBulkOutlastsTransactionTimeout(t *testing.T) {
	server := pgtest.New18(t)
	admin := database{sqlstore.Postgres, server.URL, "push_", postgres.Open, server}
	admin.open(t, nil)
	d := admin
	d.where += "&transaction_timeout=1s"
	s := d.open(t, nil)
	backup := newSQLite(t).fast().open(t, nil)
	block := func() {
		tx, err := admin.handle(t).Begin()
		require.NoError(t, err)
		_, err = tx.Exec("LOCK TABLE " + d.table())
		require.NoError(t, err)
		time.AfterFunc(1500*time.Millisecond, func() { _ = tx.Rollback() })
	}

	block()
	assert.NoError(t, s.Import(ctx, []push.Registration{registration(account(0), "n1", 0)}))
	block()
	_, err := backup.Replace(ctx, s)
	assert.NoError(t, err, "backup")
	block()
	_, err = s.Replace(ctx, backup)
	assert.NoError(t, err, "restore")
	block()
	d.open(t, &sqlstore.Options{IndexTokens: true})
}

func TestCount(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.fast().open(t, nil)
		c, err := s.Count(ctx)
		require.NoError(t, err)
		require.Zero(t, c, "Count of an empty store")
		populate(t, s, 300)
		var want push.RegistrationCounts
		for r, err := range s.All(ctx, sqlstore.Filter{}) {
			require.NoError(t, err)
			want.Add(r.Health)
		}
		got, err := s.Count(ctx)
		assert.NoError(t, err)
		assert.Equal(t, want, got)
		assert.NotZero(t, want.Disabled)
	})
}

func TestDisabled(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.fast().open(t, nil)
		rs, err := s.Disabled(ctx, 10)
		require.NoError(t, err)
		require.Empty(t, rs, "Disabled of an empty store")
		populate(t, s, 300)
		var want []push.Registration
		for r, err := range s.All(ctx, sqlstore.Filter{Disabled: true}) {
			require.NoError(t, err)
			want = append(want, r)
		}
		slices.SortStableFunc(want, func(a, b push.Registration) int {
			return b.Health.Disabled.Compare(a.Health.Disabled)
		})
		same := func(a, b push.Registration) bool {
			return a.Account == b.Account && a.Key == b.Key && a.Health == b.Health &&
				a.Client == b.Client
		}
		for _, limit := range []int{1000, 3, 0, -1} {
			got, err := s.Disabled(ctx, limit)
			n := max(min(limit, len(want)), 0)
			assert.NoError(t, err, "Disabled(%d)", limit)
			assert.GreaterOrEqual(t, len(want), 3)
			assert.True(t, slices.EqualFunc(got, want[:n], same),
				"Disabled(%d) = %v, want %v", limit, got, want[:n])
		}
	})
}

// TestRevive checks that Revive returns each account once, in whatever order
// the database changes the rows.
func TestRevive(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		var disabled []push.Registration
		for i := range 6 {
			r := registration(account(i%3), fmt.Sprint("n", i), 0)
			r.Health.Disabled = start
			disabled = append(disabled, r)
		}
		require.NoError(t, s.Import(ctx, disabled))
		if d.dialect == sqlstore.Postgres { // it then knows that the table is small
			_, err := d.handle(t).Exec("ANALYZE " + d.table())
			require.NoError(t, err)
		}
		one := push.Revival{Service: disabled[0].Service, Account: account(2)}
		accounts, err := s.Revive(ctx, one)
		require.NoError(t, err)
		assert.Equal(t, []string{account(2)}, accounts)
		accounts, err = s.Revive(ctx, push.Revival{Service: disabled[0].Service})
		require.NoError(t, err)
		assert.Equal(t, []string{account(0), account(1)}, accounts)
	})
}

// TestMoveToFailingStore checks that Move deletes no row that it could not
// store.
func TestMoveToFailingStore(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		mustEnable(t, s, registration(account(0), "poison", 0), 0)
		other := newSQLite(t)
		dst := other.open(t, nil)
		other.poison(t)
		_, err := s.Move(ctx, dst, sqlstore.Filter{})
		require.ErrorContains(t, err, "poisoned")
		require.Len(t, mustList(t, s, account(0)), 1)
	})
}

// TestOlderImportRecord reads the records that earlier versions have written.
func TestOlderImportRecord(t *testing.T) {
	for _, c := range []struct {
		name, state string
		spared      int
	}{
		{"import with two numbers", "5 5", 1},
		{"import with three numbers", "5 5 0", 1},
		{"undo", "5 9 12", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := newSQLite(t)
			s := d.open(t, nil)
			imported := push.Registration{Account: account(0), Enabled: time.Unix(0, 5)}
			require.NoError(t, s.Import(ctx, []push.Registration{imported}))
			mustEnable(t, s, push.Registration{Account: account(1), Enabled: time.Unix(0, 9)}, 0)
			kept := strings.TrimSuffix(d.table(), "registrations") + "kept"
			_, err := d.handle(t).Exec("UPDATE "+kept+" SET state = $1", []byte(c.state))
			require.NoError(t, err)
			_, err = s.Purge(ctx, sqlstore.Filter{Before: time.Now().Add(-time.Hour)})
			require.NoError(t, err)
			require.Len(t, mustList(t, s, account(0)), c.spared)
			require.Empty(t, mustList(t, s, account(1)))
		})
	}
}
