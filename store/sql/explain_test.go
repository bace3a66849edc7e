package sqlstore_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// recorder is a driver.Connector that records the statements of its
// connections.
type recorder struct {
	driver.Connector
	mu   sync.Mutex
	seen map[string][]any // statements, with the arguments of their first use
	last []string         // statements since the last call of since
}

func (r *recorder) Connect(ctx context.Context) (driver.Conn, error) {
	c, err := r.Connector.Connect(ctx)
	return &recordedConn{c, r}, err
}

func (r *recorder) record(query string, args []driver.NamedValue) {
	var values []any
	for _, a := range args {
		values = append(values, a.Value)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.seen[query]; !ok {
		r.seen[query] = values
	}
	r.last = append(r.last, query)
}

// since returns the statements since its last call.
func (r *recorder) since() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.last
	r.last = nil
	return last
}

type recordedConn struct {
	driver.Conn
	r *recorder
}

func (c *recordedConn) QueryContext(ctx context.Context, query string,
	args []driver.NamedValue) (driver.Rows, error) {
	c.r.record(query, args)
	return c.Conn.(driver.QueryerContext).QueryContext(ctx, query, args)
}

func (c *recordedConn) ExecContext(ctx context.Context, query string,
	args []driver.NamedValue) (driver.Result, error) {
	c.r.record(query, args)
	return c.Conn.(driver.ExecerContext).ExecContext(ctx, query, args)
}

func (c *recordedConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	s, err := c.Conn.(driver.ConnPrepareContext).PrepareContext(ctx, query)
	return &recordedStmt{s, query, c.r}, err
}

type recordedStmt struct {
	driver.Stmt
	query string
	r     *recorder
}

func (s *recordedStmt) QueryContext(ctx context.Context,
	args []driver.NamedValue) (driver.Rows, error) {
	s.r.record(s.query, args)
	return s.Stmt.(driver.StmtQueryContext).QueryContext(ctx, args)
}

func (s *recordedStmt) ExecContext(ctx context.Context,
	args []driver.NamedValue) (driver.Result, error) {
	s.r.record(s.query, args)
	return s.Stmt.(driver.StmtExecContext).ExecContext(ctx, args)
}

func (c *recordedConn) BeginTx(ctx context.Context, o driver.TxOptions) (driver.Tx, error) {
	return c.Conn.(driver.ConnBeginTx).BeginTx(ctx, o)
}

func (c *recordedConn) CheckNamedValue(v *driver.NamedValue) error {
	if checker, ok := c.Conn.(driver.NamedValueChecker); ok {
		return checker.CheckNamedValue(v)
	}
	return driver.ErrSkip
}

type sqliteConnector struct {
	driver driver.Driver
	dsn    string
}

func (c sqliteConnector) Connect(context.Context) (driver.Conn, error) {
	return c.driver.Open(c.dsn)
}
func (c sqliteConnector) Driver() driver.Driver { return c.driver }

// record returns a copy of d whose handles are recorded by r.
func (d database) record(tb testing.TB) (database, *recorder) {
	r := &recorder{seen: map[string][]any{}}
	if d.dialect == sqlstore.Postgres {
		config, err := pgx.ParseConfig(d.where)
		require.NoError(tb, err)
		r.Connector = stdlib.GetConnector(*config)
	} else {
		r.Connector = sqliteConnector{
			d.handle(tb).Driver(), "file:" + (&url.URL{Path: d.where}).EscapedPath() +
				"?_pragma=journal_mode(WAL)",
		}
	}
	d.openHandle = func(string) (*sql.DB, error) { return sql.OpenDB(r), nil }
	return d, r
}

// TestIndexes checks the database's plan for each statement of the Store. The
// table is large enough for an index to matter.
func TestIndexes(t *testing.T) {
	t.Run("default", func(t *testing.T) { testIndexes(t, false) })
	t.Run("IndexTokens", func(t *testing.T) { testIndexes(t, true) })
}

func testIndexes(t *testing.T, indexTokens bool) {
	backends(t, func(t *testing.T, plain database) {
		d, r := plain.record(t)
		s := d.open(t,
			&sqlstore.Options{CacheSize: -1, IndexTokens: indexTokens, Keys: keyring("k1", "k1")})
		db := plain.handle(t)
		rows := 20_000
		if d.dialect == sqlstore.SQLite { // SQLite does not consider the content of the table
			rows = 2000
		}
		fill := "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < " +
			fmt.Sprint(rows) + ") INSERT INTO " + d.table() +
			" (account, service, node, options, key_id, client, enabled, errors, refusals, succeeded, disabled, cause) SELECT 'user' || i || '@example.com', 'push.example.net', 'n', NULL, '', '', i, 0, 0, 0, 0, '' FROM n"
		for _, q := range []string{fill, "ANALYZE"} {
			_, err := db.Exec(q)
			require.NoError(t, err)
		}
		r.mu.Lock()
		clear(r.seen) // ignore the statements of the migration
		r.mu.Unlock()

		one := registration("user7@example.com", "n1", 0)
		for i := range 3 {
			mustEnable(t, s, registration(one.Account, fmt.Sprint("n", i), time.Duration(i)), 2)
		}
		for _, u := range []push.Update{
			{Errors: 1}, {Disabled: start, Cause: "gone"}, {Succeeded: start},
		} {
			require.NoError(t, s.Update(ctx, one.Account, one.Key, u))
		}
		if indexTokens {
			mustFindHolders(t, s, one.Key)
		}
		for _, k := range []push.Key{one.Key, {Service: one.Service}, {}} {
			mustRemove(t, s, one.Account, k)
		}
		mustList(t, s, one.Account)
		for _, f := range []sqlstore.Filter{
			{}, {Account: one.Account}, {Before: time.Unix(0, 100)}, {Service: "gone.example"},
			{Disabled: true},
		} {
			for _, err := range s.All(ctx, f) {
				require.NoError(t, err)
				break
			}
			if f != (sqlstore.Filter{}) {
				_, err := s.Purge(ctx, f)
				require.NoError(t, err)
			}
		}
		mustEnable(t, d.open(t, nil), one, 2)
		resealed, err := s.Reseal(ctx)
		require.NoError(t, err)
		require.Equal(t, 1, resealed)

		r.mu.Lock()
		defer r.mu.Unlock()
		n := 0
		for query, args := range r.seen {
			if !strings.Contains(query, d.table()) || strings.Contains(query, "sqlite_master") {
				continue
			}
			n++
			isPage := strings.Contains(query, "<= ($4, $5, $6)")
			if isPage { // a page in the middle of the table has the worst plan
				args[0] = "user19000@example.com"
				args[3] = "user19400@example.com"
			}
			plan := explain(t, plain, query, args)
			// If PostgreSQL expects thousands of rows, it scans a larger table.
			if isPage && regexp.MustCompile(`rows=\d{4}`).MatchString(plan) {
				t.Errorf("the plan expects more than a page: %s\n%s", query, plan)
			}
			bad := []string{"SCAN", "Seq Scan on"}
			if strings.Contains(query, "LIMIT") {
				bad = append(bad, "TEMP B-TREE", "Sort") // these sort more than a page
			}
			for _, b := range bad {
				if strings.Contains(plan, b) {
					t.Errorf("this statement scans or sorts a table: %s\n%s", query, plan)
				}
			}
			if testing.Verbose() {
				t.Logf("%s\n%s", query, plan)
			}
		}
		if n < 12 {
			t.Errorf("only %d statements were explained, want at least 12", n)
		}
	})
}

func explain(t *testing.T, d database, query string, args []any) (plan string) {
	t.Helper()
	verb := "EXPLAIN QUERY PLAN "
	if d.dialect == sqlstore.Postgres {
		verb = "EXPLAIN "
		args = append([]any{pgx.QueryExecModeSimpleProtocol}, args...)
	}
	rows, err := d.handle(t).Query(verb+query, args...)
	require.NoError(t, err, query)
	defer rows.Close()
	columns, err := rows.Columns()
	require.NoError(t, err)
	for rows.Next() {
		line := make([]any, len(columns))
		for i := range line {
			line[i] = new(any)
		}
		require.NoError(t, rows.Scan(line...))
		plan += fmt.Sprintln(*line[len(line)-1].(*any))
	}
	return plan
}
