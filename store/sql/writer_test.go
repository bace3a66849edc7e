package sqlstore_test

import (
	"context"
	"database/sql"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

// lock makes another process lock all data until release is called.
func (d database) lock(t *testing.T) (release func()) {
	t.Helper()
	tx, err := d.handle(t).Begin()
	require.NoError(t, err)
	statement := "LOCK TABLE " + d.table() + " IN EXCLUSIVE MODE" // others may read
	if d.dialect == sqlstore.SQLite {
		statement = "UPDATE " + d.table() + " SET errors = errors"
	}
	_, err = tx.Exec(statement)
	require.NoError(t, err)
	var once sync.Once
	release = func() { once.Do(func() { _ = tx.Rollback() }) }
	t.Cleanup(release)
	return release
}

// behind calls f(0) to f(n-1) at once while the database is locked, and then
// unlocks it.
func (d database) behind(t *testing.T, n int, f func(i int)) {
	t.Helper()
	release := d.lock(t)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	time.Sleep(200 * time.Millisecond)
	release()
	wg.Wait()
}

// A watchedContext calls waits when a call begins to wait for its result.
type watchedContext struct {
	context.Context
	waits func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.waits()
	return c.Context.Done()
}

// TestChangesAreCommittedTogether occupies the only connection until all
// changes wait for it.
func TestChangesAreCommittedTogether(t *testing.T) {
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		db := d.handle(t)
		db.SetMaxOpenConns(1)
		s, err := d.tryOpen(db, nil)
		require.NoError(t, err)
		const n = 400
		var all []push.Registration
		for i := range n {
			all = append(all, registration(account(i), "n1", 0))
		}
		require.NoError(t, s.Import(ctx, all))
		before := s.Stats()
		conn, err := db.Conn(ctx)
		require.NoError(t, err)
		var waiting, done sync.WaitGroup
		waiting.Add(n)
		for i, r := range all {
			done.Go(func() {
				ctx := watchedContext{ctx, sync.OnceFunc(waiting.Done)}
				defer ctx.waits() // in case the call fails at once
				var err error
				switch i % 4 {
				case 0:
					err = s.Update(ctx, r.Account, r.Key, pushErrors(i))
				case 2:
					_, err = s.Remove(ctx, r.Account, push.Key{})
				default:
					err = s.Keep(ctx, r.Account, []byte("state"))
				}
				assert.NoError(t, err)
			})
		}
		waiting.Wait()
		assert.NoError(t, conn.Close())
		done.Wait()
		for i := range n {
			rs := mustList(t, s, account(i))
			switch {
			case i%4 == 2 && len(rs) != 0, i%4 != 2 && len(rs) != 1,
				i%4 == 0 && rs[0].Health.Errors != i:
				t.Errorf("account %d has %+v", i, rs)
			}
		}
		after := s.Stats()
		assert.EqualValues(t, n, after.Writes-before.Writes)
		// Up to eight transactions have begun at once. The other changes fit
		// into two.
		assert.LessOrEqual(t, after.Commits-before.Commits, uint64(10))
	})
}

// poison makes the database refuse registrations with the node "poison".
func (d database) poison(t *testing.T) {
	t.Helper()
	db := d.handle(t)
	statements := []string{
		"CREATE TRIGGER poison BEFORE INSERT ON " + d.table() +
			" WHEN NEW.node = 'poison' BEGIN SELECT RAISE(ABORT, 'poisoned'); END",
	}
	if d.dialect == sqlstore.Postgres {
		statements = []string{
			"CREATE FUNCTION " + d.prefix + "poison() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.node = 'poison' THEN RAISE 'poisoned'; END IF; RETURN NEW; END $$",
			"CREATE TRIGGER poison BEFORE INSERT ON " + d.table() + " FOR EACH ROW EXECUTE FUNCTION " + d.prefix + "poison()",
		}
	}
	for _, q := range statements {
		_, err := db.Exec(q)
		require.NoError(t, err)
	}
}

func TestFailedChangeDoesNotAffectOthers(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		d.poison(t)
		const n = 100
		before := s.Stats()
		d.behind(t, n, func(i int) {
			node := "n1"
			if i%10 == 3 {
				node = "poison"
			}
			_, err := s.Enable(ctx, registration(account(i), node, 0), 5)
			if i%10 == 3 {
				assert.ErrorContains(t, err, "poisoned", "enable %d", i)
			} else {
				assert.NoError(t, err, "enable %d", i)
			}
		})
		for i := range n {
			if rs := mustList(t, s, account(i)); len(rs) == 1 != (i%10 != 3) {
				t.Errorf("account %d has %+v", i, rs)
			}
		}
		after := s.Stats()
		// PostgreSQL distributes them among several connections.
		if writes, commits := after.Writes-before.Writes,
			after.Commits-before.Commits; writes != n*9/10 || commits > n/2 {
			t.Errorf("%d changes in %d transactions", writes, commits)
		}
	})
}

// TestCanceledChangeIsNotMade checks that a change is not made later if its
// caller has given up before it could begin.
func TestCanceledChangeIsNotMade(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		release := d.lock(t)
		const n = 300
		var wg sync.WaitGroup
		for i := range n {
			ctx, cancel := context.WithTimeout(ctx, time.Duration(1+i)*time.Millisecond)
			defer cancel()
			wg.Go(func() {
				begin := time.Now()
				_, err := s.Enable(ctx, registration(account(i), "n1", 0), 5)
				assert.ErrorIs(t, err, context.DeadlineExceeded, "enable %d", i)
				if took := time.Since(begin); took > promptly {
					t.Errorf("enable %d took %v", i, took)
				}
			})
		}
		wg.Wait()
		release()
		mustEnable(t, s, registration(account(n), "n1", 0), 5)
		for i := range n {
			if rs := mustList(t, s, account(i)); len(rs) != 0 {
				t.Errorf("account %d has %+v, although its caller got an error", i, rs)
			}
		}
		if writes := s.Stats().Writes; writes != 1 {
			t.Errorf("%d changes were written, want 1", writes)
		}
	})
}

// TestLockOfOtherAccount locks the row of one account in another transaction.
// On PostgreSQL, changes of other accounts must not wait.
func TestLockOfOtherAccount(t *testing.T) {
	d := newPostgres(t)
	s := d.open(t, nil)
	for i := range 2 {
		mustEnable(t, s, registration(account(i), "n1", 0), 5)
	}
	tx, err := d.handle(t).Begin()
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = tx.Exec("UPDATE "+d.table()+" SET errors = 7 WHERE account = $1",
		account(0))
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 50 { // more than the number of connections
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		wg.Go(func() {
			_ = s.Update(ctx, account(0), registration("", "n1", 0).Key, pushErrors(1))
		})
	}
	time.Sleep(100 * time.Millisecond)
	begin := time.Now()
	for range 10 {
		err := s.Update(ctx, account(1), registration("", "n1", 0).Key,
			pushErrors(1))
		require.NoError(t, err)
	}
	if took := time.Since(begin); took > promptly {
		t.Errorf("10 changes of another account took %v", took)
	}
	require.NoError(t, tx.Rollback())
	wg.Wait()
	if rs := mustList(t, s, account(0)); rs[0].Health.Errors != 50 {
		t.Errorf("%d errors were counted, want 50", rs[0].Health.Errors)
	}
}

// written returns a value that changes with each write to the table.
func (d database) written(t *testing.T, db *sql.DB) (version string) {
	t.Helper()
	query := "PRAGMA data_version"
	if d.dialect == sqlstore.Postgres {
		query = "SELECT coalesce(string_agg(ctid::text || ' ' || xmin::text, ',' ORDER BY account), '') FROM " + d.table()
	}
	require.NoError(t, db.QueryRow(query).Scan(&version))
	return version
}

// TestUnchangedEnables lets many clients enable the same registration again at
// the same time.
func TestUnchangedEnables(t *testing.T) {
	if testing.Short() {
		t.Skip("enables registrations thousands of times")
	}
	t.Parallel()
	backends(t, func(t *testing.T, plain database) {
		d := plain.fast()
		n, rounds := 50, 5
		if testenv.Full {
			n, rounds = 1000, 100
		}
		for name, o := range map[string]*sqlstore.Options{
			"plain": {}, "sealed": {Keys: keyring("k1", "k1")},
		} {
			s := d.open(t, o)
			for i := range n {
				mustRemove(t, s, account(i), push.Key{})
			}
			each := func(after time.Duration) {
				var wg sync.WaitGroup
				for g := range 8 {
					wg.Go(func() {
						for i := g; i < n; i += 8 {
							before, err := s.Enable(ctx, registration(account(i), name, after),
								5)
							assert.NoError(t, err)
							if after > 0 {
								assert.Len(t, before, 1)
							}
						}
					})
				}
				wg.Wait()
			}
			each(0)
			db := plain.handle(t)
			db.SetMaxOpenConns(1) // the version is only valid for one connection
			version, stats, begin := d.written(t, db), s.Stats(), time.Now()
			for i := range rounds {
				each(push.RenewAfter * time.Duration(i+1) / time.Duration(rounds+1))
			}
			took := time.Since(begin)
			if after := s.Stats(); after.Writes != stats.Writes ||
				after.Unchanged != stats.Unchanged+uint64(n*rounds) {
				t.Errorf("%s: stats after %d unchanged enables: %+v, before %+v", name, n*rounds,
					after, stats)
			}
			if d.written(t, db) != version {
				t.Errorf("%s: something was written to the database", name)
			}
			t.Logf("%s: %d unchanged enables, %.0f a second, no write", name, n*rounds,
				float64(n*rounds)/took.Seconds())
			each(push.RenewAfter)
			if d.written(t, db) == version {
				t.Errorf("%s: enables after a day were not written", name)
			}
		}
	})
}

// TestSharedEnable checks that other processes learn the time of an enable that
// changes nothing else.
func TestSharedEnable(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, &sqlstore.Options{Owner: "a"})
		mustEnable(t, s, registration(account(0), "n1", 0), 5)
		again := registration(account(0), "n1", time.Second)
		mustEnable(t, s, again, 5)
		got := mustList(t, d.open(t, &sqlstore.Options{Owner: "b"}), account(0))
		if len(got) != 1 || !got[0].Enabled.Equal(again.Enabled) {
			t.Errorf("got %+v, want one that was enabled at %v", got, again.Enabled)
		}
	})
}

// TestRemoveWithoutKey uses a process that lacks a key, and has cached an
// account before another process added a registration. Registrations that it
// removes must remain removed.
func TestRemoveWithoutKey(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		for name, c := range map[string]struct {
			key  push.Key
			left int
		}{
			"service": {push.Key{Service: "push.example.net"}, 1},
			"account": {push.Key{}, 0},
		} {
			var told []error
			lacking := d.open(t, &sqlstore.Options{
				CacheFor: time.Hour, Keys: keyring("k1", "k1"), Corrupt: func(e *sqlstore.CorruptError) {
					told = append(told, e)
				},
			})
			other := d.open(t, &sqlstore.Options{Keys: keyring("k2", "k1", "k2")})
			juliet := name + "@example.com"
			mustEnable(t, lacking, registration(juliet, "mine", 0), 5)
			mustList(t, lacking, juliet)
			mustEnable(t, other, registration(juliet, "sealed with a key that is not here", 0), 5)
			elsewhere := registration(juliet, "sealed with a key that is not here", 0)
			elsewhere.Service = "other.example"
			mustEnable(t, other, elsewhere, 5)
			if removed := mustRemove(t, lacking, juliet, c.key); len(removed) != 3-c.left {
				t.Errorf("%s: removed %v", name, removed)
			}
			if rs := mustList(t, other, juliet); len(rs) != c.left {
				t.Errorf("%s: registrations left for the other process: %+v", name, rs)
			}
			lacking.ForgetAll()
			if rs := mustList(t, lacking, juliet); len(rs) != 0 {
				t.Errorf("%s: registrations left for the process without the key: %+v", name, rs)
			}
			if assert.Len(t, told, c.left, name) && c.left > 0 {
				assert.ErrorIs(t, told[0], sqlstore.ErrKey, name)
			}
			if removed := mustRemove(t, lacking, juliet,
				push.Key{Service: "other.example", Node: elsewhere.Node}); len(removed) != c.left {
				t.Errorf("%s: removal by key returned %v", name, removed)
			}
		}
	})
}

func TestEnableWithLowerLimit(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		a, b := d.open(t, nil), d.open(t, nil)
		for i := range 3 {
			mustEnable(t, a,
				registration(account(0), fmt.Sprint("n", i), time.Duration(i)*time.Hour), 5)
		}
		mustList(t, b, account(0))
		mustEnable(t, a, registration(account(0), "n3", 3*time.Hour), 5)
		// The registration is unchanged, but there are too many.
		before := mustEnable(t, b, registration(account(0), "n3", 3*time.Hour), 2)
		if len(before) != 4 {
			t.Errorf("Enable returned %+v, want the four earlier registrations", before)
		}
		if got := stored(t, b, account(0)); fmt.Sprint(got) != "[n2 n3]" {
			t.Errorf("registrations left: %v, want n2 and n3", got)
		}
	})
}

// slowStandby makes each commit of a server wait for a synchronous standby,
// which confirms it after the given delay. See
// https://www.postgresql.org/docs/current/protocol-replication.html
func slowStandby(t *testing.T, d database, delay time.Duration) {
	t.Helper()
	conn, err := pgconn.Connect(ctx, d.where+"&replication=1&application_name=slow")
	require.NoError(t, err)
	system, err := conn.Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	require.NoError(t, err)
	standby := conn.Frontend()
	standby.Send(&pgproto3.Query{
		String: "START_REPLICATION PHYSICAL " + string(system[0].Rows[0][2]),
	})
	require.NoError(t, standby.Flush())
	var confirms sync.WaitGroup
	var mu sync.Mutex
	confirm := func(end uint64) {
		reply := []byte{'r'}
		for range 3 { // written, flushed and applied
			reply = binary.BigEndian.AppendUint64(reply, end)
		}
		mu.Lock()
		defer mu.Unlock()
		standby.Send(&pgproto3.CopyData{Data: append(reply, make([]byte, 9)...)})
		_ = standby.Flush()
	}
	confirm(1) // otherwise the server does not wait for this standby
	t.Cleanup(func() {
		_ = conn.Conn().Close()
		confirms.Wait()
	})
	confirms.Go(func() {
		for {
			m, err := standby.Receive()
			if err != nil {
				return
			}
			data, ok := m.(*pgproto3.CopyData)
			if !ok || data.Data[0] != 'w' { // not a part of the log
				continue
			}
			end := binary.BigEndian.Uint64(data.Data[1:]) + uint64(len(data.Data)-25)
			confirms.Add(1)
			time.AfterFunc(delay, func() {
				defer confirms.Done()
				confirm(end)
			})
		}
	})
	db := d.handle(t)
	for _, q := range []string{
		"ALTER SYSTEM SET synchronous_standby_names = 'slow'", "SELECT pg_reload_conf()",
	} {
		_, err := db.Exec(q)
		require.NoError(t, err)
	}
	for begin := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		var state string
		err := db.QueryRow(
			"SELECT sync_state FROM pg_stat_replication WHERE application_name = 'slow'").Scan(
			&state)
		require.NoError(t, err)
		if state == "sync" {
			return
		}
		if time.Since(begin) > time.Minute {
			t.Fatal("the server does not wait for its standby, which is", state)
		}
	}
}

// TestSlowCommits lets three nodes enable many registrations on a server whose
// commits take longer than the lock timeout. The commits happen one after
// another, because they send notices.
func TestSlowCommits(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	d := newServer(t)
	var nodes []*sqlstore.Store
	for range 3 {
		nodes = append(nodes, d.open(t, nil))
	}
	const delay = 300 * time.Millisecond
	slowStandby(t, d, delay)
	const callers, each = 100, 3
	var mu sync.Mutex
	var took []time.Duration
	failed := map[string]int{}
	var wg sync.WaitGroup
	begin := time.Now()
	for c := range callers {
		wg.Go(func() {
			for i := range each {
				called := time.Now()
				_, err := nodes[c%len(nodes)].Enable(ctx,
					registration(account(c*each+i), "n1", 0), 5)
				mu.Lock()
				took = append(took, time.Since(called))
				if err != nil {
					_, reason, _ := strings.Cut(err.Error(), "example.com: ")
					failed[reason]++
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(took)
	t.Logf("%d enables in %v: p50 %v, at most %v", len(took), time.Since(begin), took[len(took)/2],
		took[len(took)-1])
	if took[0] < delay {
		t.Errorf("an enable took %v, so the standby does not delay commits", took[0])
	}
	for reason, n := range failed {
		t.Errorf("%d of %d enables failed: %s", n, len(took), reason)
	}
}
