package sqlstore

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// unreal is a driver without a database. It returns no data. The test
// determines how long its steps take, and whether they fail.
type unreal struct {
	mu      sync.Mutex
	begun   int
	commits int
	// begin and commit, if not nil, are called for these steps. n counts from
	// 1.
	begin, commit func(ctx context.Context, n int) error
	// query, if not nil, is called for each query.
	query func()
	// exec, if not nil, is called for each other statement.
	exec func(args []driver.Value)
}

func (u *unreal) Connect(context.Context) (driver.Conn, error) { return &unrealConn{u, nil}, nil }
func (u *unreal) Driver() driver.Driver                        { return nil }

type unrealConn struct {
	u   *unreal
	ctx context.Context
}

func (c *unrealConn) Prepare(string) (driver.Stmt, error) { return unrealStmt{c.u}, nil }
func (c *unrealConn) Close() error                        { return nil }
func (c *unrealConn) Begin() (driver.Tx, error) {
	return nil, errors.New("without a context")
}

func (c *unrealConn) BeginTx(ctx context.Context, _ driver.TxOptions) (driver.Tx, error) {
	c.u.mu.Lock()
	c.u.begun++
	n, f := c.u.begun, c.u.begin
	c.u.mu.Unlock()
	if f != nil {
		if err := f(ctx, n); err != nil {
			return nil, err
		}
	}
	c.ctx = ctx
	return c, nil
}

func (c *unrealConn) Commit() error {
	c.u.mu.Lock()
	c.u.commits++
	n, f := c.u.commits, c.u.commit
	c.u.mu.Unlock()
	if f != nil {
		return f(c.ctx, n)
	}
	return nil
}

func (c *unrealConn) Rollback() error { return nil }

type unrealStmt struct{ u *unreal }

func (unrealStmt) Close() error  { return nil }
func (unrealStmt) NumInput() int { return -1 }

func (s unrealStmt) Exec(args []driver.Value) (driver.Result, error) {
	if s.u.exec != nil {
		s.u.exec(args)
	}
	return driver.RowsAffected(0), nil
}

func (s unrealStmt) Query([]driver.Value) (driver.Rows, error) {
	if s.u.query != nil {
		s.u.query()
	}
	return unrealRows{}, nil
}

type unrealRows struct{}

func (unrealRows) Columns() []string         { return nil }
func (unrealRows) Close() error              { return nil }
func (unrealRows) Next([]driver.Value) error { return fmt.Errorf("no rows: %w", errNoRows) }

var errNoRows = errors.New("there is nothing to read")

// leftBehind contains the numbers of a writer's unfinished jobs.
type leftBehind struct{ running, queued, stale, active int }

func (w *writer) leftBehind() leftBehind {
	w.mu.Lock()
	defer w.mu.Unlock()
	return leftBehind{w.running, len(w.queue), w.withdrawn, len(w.active)}
}

// newUnreal returns a Store with the database u.
func newUnreal(t *testing.T, u *unreal, d *Dialect) *Store {
	t.Helper()
	db := sql.OpenDB(u)
	t.Cleanup(func() { _ = db.Close() })
	s := &Store{db: db, dialect: d, tableNames: strings.NewReplacer()}
	s.hostCode = new(hostcall.Func)
	s.writer = writer{s: s, active: map[string]bool{}}
	return s
}

func nothing(context.Context, *tx) error { return nil }

var errLocked = errors.New("database is locked")

func TestRetryTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unreal{begin: func(context.Context, int) error { return errLocked }}
		s := newUnreal(t, u, SQLite)
		for name, call := range map[string]func() error{
			"write": func() error { return s.write(context.Background(), "a", nothing) },
			"read": func() error {
				return s.retry(context.Background(), func() error { return errLocked })
			},
		} {
			begin := time.Now()
			err := call()
			took := time.Since(begin)
			assert.ErrorIs(t, err, errLocked, name)
			assert.GreaterOrEqual(t, took, retryFor, name)
			assert.LessOrEqual(t, took, retryFor+time.Second, name)
		}
		if u.begun < 100 || u.begun > 2000 {
			t.Errorf("the transaction was tried %d times in %v", u.begun, retryFor)
		}
		u.begin = func(_ context.Context, n int) error { return errInjectedHere }
		begin := time.Now()
		err := s.write(context.Background(), "a", nothing)
		assert.ErrorIs(t, err, errInjectedHere)
		assert.Zero(t, time.Since(begin), "an error that is not transient was retried")
	})
}

var errInjectedHere = errors.New("injected")

// TestContextEndsWhileWaiting checks that the error of a call whose time has
// ended wraps the context's error, and says what the call was waiting for.
func TestContextEndsWhileWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newUnreal(t, &unreal{begin: func(context.Context, int) error {
			return errLocked
		}}, SQLite)
		for name, call := range map[string]func(ctx context.Context) error{
			"write": func(ctx context.Context) error { return s.write(ctx, "a", nothing) },
			"read": func(ctx context.Context) error {
				return s.retry(ctx, func() error { return errLocked })
			},
		} {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			begin := time.Now()
			err := call(ctx)
			cancel()
			assert.ErrorIs(t, err, context.DeadlineExceeded, name)
			assert.LessOrEqual(t, time.Since(begin), time.Second+maxRetryWait*2, name)
			assert.ErrorIs(t, err, errLocked, "%s: the error does not contain the cause", name)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		err := s.write(ctx, "a", func(context.Context, *tx) error {
			t.Error("the change was made")
			return nil
		})
		assert.ErrorIs(t, err, context.Canceled, "write with a canceled context")
		err = s.retry(ctx, func() error {
			return context.Canceled
		})
		if assert.Error(t, err) {
			assert.Equal(t, 1, strings.Count(err.Error(), "canceled"),
				"%q must contain the context's error once", err)
		}
	})
}

// TestCommitGrace lets a commit take longer than its caller's context.
func TestCommitGrace(t *testing.T) {
	for name, c := range map[string]struct {
		commit  time.Duration
		took    time.Duration // duration of the call
		err     error
		message string
	}{
		"in time":    {3 * time.Second, 3 * time.Second, nil, ""},
		"longer":     {time.Hour, time.Second + commitGrace, context.DeadlineExceeded, "may have been committed"},
		"fails late": {-3 * time.Second, 3 * time.Second, context.DeadlineExceeded, "injected"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var ended time.Duration
			begin := time.Now()
			u := &unreal{commit: func(ctx context.Context, _ int) error {
				select {
				case <-time.After(max(c.commit, -c.commit)):
				case <-ctx.Done():
					ended = time.Since(begin)
					return ctx.Err()
				}
				if c.commit < 0 {
					return errInjectedHere
				}
				return nil
			}}
			s := newUnreal(t, u, SQLite)
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			err := s.write(ctx, "a", nothing)
			assert.ErrorIs(t, err, c.err, name)
			assert.Equal(t, c.took, time.Since(begin), name)
			if err != nil {
				assert.ErrorContains(t, err, c.message, name)
			}
			synctest.Wait()
			if name == "longer" && ended != time.Second+commitGrace {
				t.Errorf("%s: the transaction was only canceled after %v", name, ended)
			}
			if left := s.writer.leftBehind(); left != (leftBehind{}) {
				t.Errorf("%s: unfinished jobs: %+v", name, left)
			}
		})
	}
}

// TestOneCallerOfBatchLeaves checks that a transaction continues while at least
// one of its callers waits.
func TestOneCallerOfBatchLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := make(chan struct{})
		u := &unreal{
			begin: func(_ context.Context, n int) error {
				if n == 1 {
					<-first
				}
				return nil
			},
			commit: func(ctx context.Context, n int) error {
				if n == 1 {
					return nil
				}
				select {
				case <-time.After(time.Minute):
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			},
		}
		s := newUnreal(t, u, SQLite)
		go func() { _ = s.write(context.Background(), "first", nothing) }()
		synctest.Wait()
		var wg sync.WaitGroup
		var patient, impatient error
		wg.Go(func() { patient = s.write(context.Background(), "a", nothing) })
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			impatient = s.write(ctx, "b", nothing)
		})
		synctest.Wait()
		close(first)
		wg.Wait()
		assert.NoError(t, patient)
		assert.ErrorIs(t, impatient, context.DeadlineExceeded)
		if u.commits != 2 {
			t.Errorf("%d transactions, want 2", u.commits)
		}
	})
}

// TestCommitFails checks that callers get the error of a commit. Changes that
// may have been committed must not be repeated.
func TestCommitFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		u := &unreal{commit: func(context.Context, int) error { <-hold; return errInjectedHere }}
		s := newUnreal(t, u, SQLite)
		var wg sync.WaitGroup
		time.AfterFunc(time.Second, func() { close(hold) })
		for i := range 10 {
			wg.Go(func() {
				err := s.write(context.Background(), fmt.Sprint(i), nothing)
				assert.ErrorIs(t, err, errInjectedHere)
			})
		}
		wg.Wait()
		if u.commits > 2 {
			t.Errorf("%d commits for ten changes that arrived together, want at most 2", u.commits)
		}
		if s.commits.Load() != 0 || s.writes.Load() != 0 {
			t.Errorf("counted %d changes in %d transactions, want none", s.writes.Load(),
				s.commits.Load())
		}
		u.commit = func(_ context.Context, n int) error {
			if n == u.commits && n%2 == 1 {
				return errLocked
			}
			return nil
		}
		err := s.write(context.Background(), "a", nothing)
		assert.NoError(t, err, "write after a commit that failed because of a lock")
	})
}

// TestBatching checks how waiting changes are distributed among transactions.
func TestBatching(t *testing.T) {
	for name, c := range map[string]struct {
		dialect *Dialect
		// Accounts of the changes that arrive while the first transactions are
		// running.
		accounts []string
		want     string // accounts of each transaction, in the order in which they began
		begun    int    // number of transactions that began before the first one
	}{
		"SQLite: all in one":              {SQLite, []string{"a", "b", "c"}, "[first] [a b c]", 1},
		"SQLite: same account twice":      {SQLite, []string{"a", "a", "b"}, "[first] [a a b]", 1},
		"SQLite: several accounts alone":  {SQLite, []string{"a", "", "b", ""}, "[first] [a b] [] []", 1},
		"SQLite: several accounts first":  {SQLite, []string{"", "a", "b"}, "[first] [] [a b]", 1},
		"PostgreSQL: divided":             {several, []string{"a", "b", "c", "d", "e", "f"}, "[a] [b] [c] [d] [e] [f] [first]", 7},
		"PostgreSQL: one account in turn": {several, []string{"first", "b", "first"}, "[b] [first] [first first]", 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			hold := make(chan struct{})
			u := &unreal{begin: func(context.Context, int) error { <-hold; return nil }}
			s := newUnreal(t, u, c.dialect)
			var mu sync.Mutex
			var batches [][]string
			byTx := map[*tx]int{}
			change := func(account string) func(context.Context, *tx) error {
				return func(_ context.Context, tx *tx) error {
					mu.Lock()
					defer mu.Unlock()
					i, ok := byTx[tx]
					if !ok {
						i = len(batches)
						byTx[tx] = i
						batches = append(batches, nil)
					}
					batches[i] = append(batches[i], account)
					return nil
				}
			}
			var wg sync.WaitGroup
			wg.Go(func() { _ = s.write(context.Background(), "first", change("first")) })
			synctest.Wait()
			for _, a := range c.accounts {
				wg.Go(func() {
					assert.NoError(t, s.write(context.Background(), a, change(a)), name)
				})
				synctest.Wait()
			}
			if u.begun != c.begun {
				t.Errorf("%s: %d transactions had begun, want %d", name, u.begun, c.begun)
			}
			close(hold)
			wg.Wait()
			synctest.Wait()
			if c.dialect == several { // several transactions at the same time
				slices.SortFunc(batches, slices.Compare)
			}
			got := strings.Trim(fmt.Sprint(batches), "[]")
			if want := strings.Trim(c.want, "[]"); got != want {
				t.Errorf("%s: transactions [%s], want %s", name, got, c.want)
			}
			if s.writes.Load() != uint64(len(c.accounts)+1) ||
				s.commits.Load() != uint64(len(batches)) {
				t.Errorf("%s: counted %d changes in %d transactions", name, s.writes.Load(),
					s.commits.Load())
			}
			if left := s.writer.leftBehind(); left != (leftBehind{}) {
				t.Errorf("%s: unfinished jobs: %+v", name, left)
			}
		})
	}
}

// TestAccountsOfOneTransaction checks that all accounts that wait for a
// transaction continue at the same time when it ends.
func TestAccountsOfOneTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unreal{commit: func(context.Context, int) error {
			time.Sleep(time.Second)
			return nil
		}}
		two := *several
		two.maxTransactions = 2
		s := newUnreal(t, u, &two)
		begin := time.Now()
		var wg sync.WaitGroup
		write := func(account string) {
			wg.Go(func() {
				assert.NoError(t, s.write(context.Background(), account, nothing))
			})
			synctest.Wait()
		}
		// P and q wait for x or y, and are then in one transaction.
		for _, a := range []string{"x", "y", "p", "q"} {
			write(a)
		}
		time.Sleep(time.Second + time.Millisecond)
		var alone []*job // as if they had failed in a common transaction
		for _, a := range []string{"p", "q"} {
			alone = append(alone, &job{
				ctx: context.Background(), account: a, apply: nothing, submitted: time.Now(),
				alone: true, queued: true, result: make(chan error, 1),
			})
		}
		s.writer.mu.Lock()
		s.writer.queue = append(s.writer.queue, alone...)
		s.writer.start()
		s.writer.mu.Unlock()
		wg.Wait()
		for _, j := range alone {
			assert.NoError(t, <-j.result)
		}
		if took := time.Since(begin); took != 3*time.Second {
			t.Errorf("the changes took %v, want 3 s for three transactions", took)
		}
	})
}

// several is a dialect with several concurrent transactions.
var several = &Dialect{lockAccounts: "-", maxTransactions: 8}

// TestChangesGatherDuringCommit checks that at most one other transaction
// begins during a commit, and that all later changes wait for the next one.
func TestChangesGatherDuringCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unreal{commit: func(context.Context, int) error {
			time.Sleep(time.Second)
			return nil
		}}
		s := newUnreal(t, u, several)
		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() {
				assert.NoError(t, s.write(context.Background(), fmt.Sprint(i), nothing))
			})
			synctest.Wait()
		}
		wg.Wait()
		if u.commits != 3 {
			t.Errorf("100 changes took %d transactions, want 3", u.commits)
		}
	})
}

// TestBatchSize checks that a transaction does not contain all of many waiting
// changes, so that other processes can write too.
func TestBatchSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		u := &unreal{begin: func(context.Context, int) error { <-hold; return nil }}
		s := newUnreal(t, u, SQLite)
		var wg sync.WaitGroup
		const n = 2*batchSize + 1
		for i := range n {
			wg.Go(func() {
				assert.NoError(t, s.write(context.Background(), fmt.Sprint(i), nothing))
			})
			if i == 0 {
				synctest.Wait()
			}
		}
		synctest.Wait()
		close(hold)
		wg.Wait()
		if u.commits != 3 {
			t.Errorf("%d changes took %d transactions, want 3", n, u.commits)
		}
	})
}

// TestWithdrawnChanges checks that changes without a caller use no memory, even
// if the database hangs for an hour.
func TestWithdrawnChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		u := &unreal{begin: func(context.Context, int) error { <-hold; return nil }}
		s := newUnreal(t, u, SQLite)
		var wg sync.WaitGroup
		wg.Go(func() { _ = s.write(context.Background(), "first", nothing) })
		synctest.Wait()
		for i := range 1000 {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				err := s.write(ctx, fmt.Sprint(i), func(context.Context, *tx) error {
					t.Error("a change was made whose caller had left")
					return nil
				})
				assert.ErrorIs(t, err, context.DeadlineExceeded)
			})
		}
		made := 0
		for i := range 3 {
			wg.Go(func() {
				err := s.write(context.Background(), fmt.Sprint("patient ", i),
					func(context.Context, *tx) error { made++; return nil })
				assert.NoError(t, err)
			})
		}
		time.Sleep(time.Hour)
		if now := s.writer.leftBehind(); now.queued > 7 || now.stale > now.queued/2 {
			t.Errorf("the queue has %d changes, %d of them without a caller", now.queued, now.stale)
		}
		close(hold)
		wg.Wait()
		if made != 3 || u.commits != 2 {
			t.Errorf("%d changes were made in %d transactions, want 3 and 2", made, u.commits)
		}
		err := s.write(context.Background(), "later", nothing)
		assert.NoError(t, err, "a later write")
		left := s.writer.leftBehind()
		assert.Zero(t, left.queued, "changes in the queue")
		assert.Zero(t, left.stale, "changes without a caller")
	})
}

// TestTransactionWithoutCallers checks that a transaction that has not begun is
// canceled if no caller waits for it any more.
func TestTransactionWithoutCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		u := &unreal{begin: func(ctx context.Context, n int) error {
			if n > 1 {
				return nil
			}
			<-ctx.Done() // the server does not answer
			return ctx.Err()
		}}
		s := newUnreal(t, u, SQLite)
		var wg sync.WaitGroup
		for i := range 3 {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(),
					time.Duration(i+1)*time.Second)
				defer cancel()
				err := s.write(ctx, fmt.Sprint(i), nothing)
				if i == 0 {
					assert.ErrorIs(t, err, context.DeadlineExceeded)
				}
			})
			synctest.Wait()
		}
		wg.Wait()
		if took := time.Since(begin); took != time.Second {
			t.Errorf("changes behind a transaction without callers took %v, want 1 s", took)
		}
		assert.NoError(t, s.write(context.Background(), "a", nothing))
	})
}

func TestContextError(t *testing.T) {
	late := lateContext{context.Background(), time.Now().Add(-time.Second), nil}
	err := contextError(late)
	assert.ErrorIs(t, err, context.DeadlineExceeded, "contextError after the deadline")
	late.err = context.Canceled
	err = contextError(late)
	assert.ErrorIs(t, err, context.Canceled, "contextError of a canceled context")
	late.at, late.err = time.Now().Add(time.Hour), nil
	assert.NoError(t, contextError(late), "contextError before the deadline")
	err = contextError(context.Background())
	assert.NoError(t, err, "contextError without a deadline")
}

type lateContext struct {
	context.Context
	at  time.Time
	err error
}

func (c lateContext) Deadline() (time.Time, bool) { return c.at, true }
func (c lateContext) Err() error                  { return c.err }

// TestContextEndsBetweenRetries ends a caller's context while its change waits
// for the next try. The call must return at once and leave nothing behind.
func TestContextEndsBetweenRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unreal{}
		s := newUnreal(t, u, SQLite)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		tries := 0
		begin := time.Now()
		err := s.write(ctx, "a", func(context.Context, *tx) error { tries++; return errLocked })
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, time.Second, time.Since(begin))
		assert.GreaterOrEqual(t, tries, 10)
		time.Sleep(time.Second)
		if left := s.writer.leftBehind(); left != (leftBehind{}) {
			t.Errorf("unfinished jobs: %+v", left)
		}

		// This change is in the queue again, behind a transaction that hangs.
		hold := make(chan struct{})
		var wg sync.WaitGroup
		first := true
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			err := s.write(ctx, "a", func(context.Context, *tx) error {
				if first {
					first = false
					return errLocked
				}
				t.Error("the change was made although its caller had left")
				return nil
			})
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.LessOrEqual(t, time.Since(begin), 63*time.Second)
		})
		synctest.Wait()
		u.mu.Lock()
		u.begin = func(context.Context, int) error { <-hold; return nil }
		u.mu.Unlock()
		wg.Go(func() {
			assert.NoError(t, s.write(context.Background(), "b", nothing))
		})
		time.Sleep(2 * time.Minute)
		close(hold)
		wg.Wait()
		synctest.Wait()
		if left := s.writer.leftBehind(); left != (leftBehind{}) {
			t.Errorf("unfinished jobs: %+v", left)
		}
	})
}

// TestContextEndsDuringChange checks that the error contains the cause of the
// failure, even if the caller's time ended before.
func TestContextEndsDuringChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newUnreal(t, &unreal{}, SQLite)
		for _, cause := range []error{errLocked, errInjectedHere} {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			begin := time.Now()
			err := s.write(ctx, "a", func(context.Context, *tx) error {
				time.Sleep(2 * time.Second)
				return cause
			})
			cancel()
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.ErrorIs(t, err, cause)
			assert.Equal(t, 2*time.Second, time.Since(begin))
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		err := s.write(ctx, "a", func(context.Context, *tx) error {
			time.Sleep(2 * time.Second)
			return context.DeadlineExceeded
		})
		if assert.Error(t, err) {
			assert.Equal(t, 1, strings.Count(err.Error(), "deadline"),
				"%q must contain the context's error once", err)
		}
	})
}

// hostFaults are the ways in which the host's code can fail.
var hostFaults = map[string]func() error{
	"panic":       func() error { panic("fault") },
	"Goexit":      func() error { runtime.Goexit(); return nil },
	"nil pointer": func() error { return (*fs.PathError)(nil) },
}

// TestFaultyDriver checks that a fault of the driver on the Store's goroutines
// fails only the current call.
func TestFaultyDriver(t *testing.T) {
	for name, fault := range hostFaults {
		first := func(_ context.Context, n int) error {
			if n == 1 {
				return fault()
			}
			return nil
		}
		for _, u := range []*unreal{{begin: first}, {commit: first}} {
			s := newUnreal(t, u, several)
			assert.ErrorIs(t, s.write(t.Context(), "a", nothing), hostcall.ErrPanicked, name)
			assert.NoError(t, s.write(t.Context(), "a", nothing), name)
			assert.Zero(t, s.writer.committing, name)
		}

		u := &unreal{query: func() { panic(fault()) }}
		s := newUnreal(t, u, SQLite)
		stmt, err := s.db.Prepare(selectAccount)
		require.NoError(t, err)
		s.prepared = map[string]*sql.Stmt{selectAccount: stmt}
		for range 2 {
			_, err = s.List(t.Context(), "a")
			assert.ErrorIs(t, err, hostcall.ErrPanicked, name)
		}
	}
}

func TestFaultySourceOfImport(t *testing.T) {
	for name, fault := range hostFaults {
		synctest.Test(t, func(t *testing.T) {
			u := &unreal{}
			s := newUnreal(t, u, SQLite)
			s.db.SetMaxOpenConns(1)
			err := s.ImportFrom(t.Context(), func(yield func(push.Registration, error) bool) {
				yield(push.Registration{}, fault())
			})
			assert.ErrorIs(t, err, hostcall.ErrPanicked, name)
			assert.Zero(t, u.commits, name)
			assert.NoError(t, s.write(t.Context(), "", nothing), name)
		})
	}
}

func TestImportWaitsForSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := &unreal{}
		s := newUnreal(t, u, SQLite)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin := time.Now()
		err := s.ImportFrom(ctx, func(func(push.Registration, error) bool) {
			time.Sleep(time.Minute)
		})
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, time.Minute, time.Since(begin))
		synctest.Wait()
		assert.Zero(t, u.commits)
	})
}

// A statement stalls, as on a hanging disk. The test takes real time, because
// package sql waits for the statement with a mutex.
func TestImportEndsWithContext(t *testing.T) {
	if testing.Short() {
		t.Skip("takes five seconds")
	}
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stall, endStall := context.WithTimeout(t.Context(), time.Minute)
	defer endStall()
	s := newUnreal(t, &unreal{exec: func(args []driver.Value) {
		if len(args) > 0 && args[0] == "a" {
			cancel()
			<-stall.Done()
		}
	}}, SQLite)
	err := s.Import(ctx, []push.Registration{{Account: "a"}, {Account: "b"}})
	assert.ErrorIs(t, err, context.Canceled)
	assert.NoError(t, stall.Err(), "Import has waited for the statement")
}

// Revive needs the result of a change that may have been committed.
func TestResultOfLateCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newUnreal(t, &unreal{commit: func(ctx context.Context, _ int) error {
			<-ctx.Done()
			return nil
		}}, SQLite)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		n, err := writeWithResult(ctx, s, "a", func(context.Context, *tx) (int, error) {
			return 7, nil
		})
		assert.ErrorContains(t, err, "may have been committed")
		assert.Equal(t, 7, n)
	})
}
