// Package postgres opens PostgreSQL databases with the driver pgx for package
// sqlstore.
package postgres

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// Open returns a database for a URL or a libpq connection string. See
// pgx.ParseConfig. Open does not connect. The caller must close the database.
//
// The database has up to 16 connections, or fewer if pool_max_conns in the URL
// says so. The other settings of pgxpool have no effect.
//
// If the URL lists several servers, connections go to a server that accepts
// changes. If no server accepts changes, a standby is used for a second before
// the other servers are tried again. To choose servers in another way, set
// target_session_attrs in the URL. A server that has not answered in time is
// left out until it answers again. After a server has said that it is starting
// or stopping, new connections can fail with that error for up to a second.
//
// Behind a connection pooler such as PgBouncer, the database uses no named
// prepared statements, unless the URL sets default_query_exec_mode.
func Open(url string) (*sql.DB, error) {
	config, err := parse(url)
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	db := sql.OpenDB(newConnector(url, config))
	db.SetMaxOpenConns(connLimit(url))
	db.SetMaxIdleConns(maxConns)
	db.SetConnMaxIdleTime(5 * time.Minute)
	return db, nil
}

const (
	// maxConns limits the connections of a database.
	maxConns = 16
	// connectTimeout limits how long connecting to one address may take. After
	// that, the next address of the name, or the next server in the URL, is
	// tried.
	connectTimeout = 5 * time.Second
	// pingTimeout limits how long an idle connection may take to answer before
	// it is used again.
	pingTimeout = 2 * time.Second
	// maxStandbyTime limits how long a connection to a standby is used before
	// the connector looks for the primary server again.
	maxStandbyTime = time.Second
	// unreadyPause is the time between two logins at a server that is starting
	// or stopping. The server forks and logs for each login that it refuses.
	unreadyPause = 500 * time.Millisecond
)

// connector makes the connections of a database.
type connector struct {
	config *pgx.ConnConfig
	// prefersWritable is set unless the user has chosen the servers.
	prefersWritable bool
	// adaptsToPooler is set unless the user has chosen how queries are run.
	adaptsToPooler bool

	ctx    context.Context // ends when the database is closed
	cancel context.CancelFunc

	// silent contains the addresses that have not answered in time.
	silent atomic.Pointer[sync.Map]
	// searching is set while the silent addresses are tried in the background.
	searching atomic.Bool
	// losses counts the idle connections that have not answered in time.
	losses atomic.Int64
	// pooled is set once a connection has led to a pooler.
	pooled atomic.Bool
	// unready is the result of the latest login if the server was starting or
	// stopping, and otherwise nil.
	unready atomic.Pointer[refusal]
}

// A refusal is the error cannot_connect_now (57P03) for a login. For
// unreadyPause, all further logins get the same error. For as long again, only
// one of them reaches the server, because each costs up to two connections for
// each address (sslmode=prefer).
type refusal struct {
	err     error
	at      time.Time
	retried atomic.Bool
}

// admit reports whether a login may reach the server now, and counts it.
func (r *refusal) admit() bool {
	age := time.Since(r.at)
	isOutdated := age >= 2*unreadyPause
	return isOutdated || age >= unreadyPause && r.retried.CompareAndSwap(false, true)
}

func newConnector(url string, config *pgx.ConnConfig) *connector {
	c := &connector{
		config:          config,
		prefersWritable: !choosesServer(url, config),
		adaptsToPooler:  !strings.Contains(url, "default_query_exec_mode"),
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.silent.Store(new(sync.Map))
	return c
}

// Driver implements driver.Connector.
func (c *connector) Driver() driver.Driver { return stdlib.GetDefaultDriver() }

// Close ends all attempts to connect. sql.DB.Close calls it.
func (c *connector) Close() error {
	c.cancel()
	return nil
}

// Connect implements driver.Connector. The attempt goes on if ctx ends.
// Otherwise callers with less time than connectTimeout would all wait for the
// same silent address, and the connector would never learn to leave it out.
func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	if r := c.unready.Load(); r != nil && !r.admit() {
		return nil, r.err
	}
	type result struct {
		conn driver.Conn
		err  error
	}
	done := make(chan result)
	go func() {
		conn, err := c.connect(c.silent.Load())
		if errors.Is(err, errSilent) {
			conn, err = c.search()
		}
		var unready *refusal
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "57P03" {
			unready = &refusal{err: err, at: time.Now()}
		}
		c.unready.Store(unready)
		select {
		case done <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-done:
		return r.conn, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// search is like connect, but also tries the silent addresses.
func (c *connector) search() (driver.Conn, error) {
	silent := new(sync.Map)
	defer c.silent.Store(silent)
	return c.connect(silent)
}

// searchInBackground finds out whether the silent addresses answer again.
func (c *connector) searchInBackground() {
	if !c.searching.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer c.searching.Store(false)
		if conn, err := c.search(); err == nil {
			_ = conn.Close()
		}
	}()
}

var errSilent = errors.New("the address has not answered in time")

// connect connects to a server that accepts changes, or else to any server. It
// leaves out the addresses in silent, and adds those that do not answer.
func (c *connector) connect(silent *sync.Map) (driver.Conn, error) {
	config := c.config.Copy()
	if c.prefersWritable {
		config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
	// Each address has a context whose deadline covers the login too. But that
	// deadline also passes if the server has answered and was turned down, and
	// a later address is silent (connectPreferred in pgconn).
	var answered sync.Map // has the contexts of such servers as its keys
	if validate := config.ValidateConnect; validate != nil {
		config.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
			err := validate(ctx, conn)
			if ctx.Err() == nil {
				answered.Store(ctx, true)
			}
			return err
		}
	}
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if _, ok := silent.Load(address); ok && ctx.Err() == nil {
			c.searchInBackground()
			return nil, errSilent
		}
		context.AfterFunc(ctx, func() {
			_, hasAnswered := answered.Load(ctx)
			if !hasAnswered && errors.Is(ctx.Err(), context.DeadlineExceeded) {
				silent.Store(address, true)
			}
		})
		return c.config.DialFunc(ctx, network, address)
	}
	conn, err := c.open(*config)
	if c.prefersWritable && errors.Is(err, pgconn.ErrReadOnlyConnection) {
		config.ValidateConnect = nil
		return c.open(*config, expireAfter(maxStandbyTime))
	}
	return conn, err
}

// open makes one connection and sets it up.
func (c *connector) open(config pgx.ConnConfig,
	options ...stdlib.OptionOpenDB) (driver.Conn, error) {
	wasPooled := c.pooled.Load()
	if wasPooled {
		// A pooler in transaction mode runs each transaction on another
		// connection, where a named statement is missing or already exists.
		config.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe
	}
	conn, err := stdlib.GetConnector(config, append(options, c.closeDead())...).Connect(c.ctx)
	if err != nil {
		return nil, hidePassword(config.ConnString(), err)
	}
	if err := c.setUp(conn.(*stdlib.Conn).Conn()); err != nil {
		_ = conn.Close()
		return nil, err
	}
	if c.pooled.Load() && !wasPooled {
		_ = conn.Close() // the mode of a connection cannot be changed
		return c.open(config, options...)
	}
	return conn, nil
}

// setUp adapts a new connection to its server, and finds out whether it leads
// to a pooler.
func (c *connector) setUp(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.config.ConnectTimeout)
	defer cancel()
	if err := allowStandby(ctx, conn); err != nil {
		return err
	}
	if c.adaptsToPooler && !c.pooled.Load() {
		pooled, err := isPooled(ctx, conn.PgConn())
		if err != nil {
			return err
		}
		if pooled {
			c.pooled.Store(true)
		}
	}
	return chooseEncoding(ctx, conn)
}

// expireAfter returns an option that keeps a new connection from being used
// again after some time.
func expireAfter(d time.Duration) stdlib.OptionOpenDB {
	end := time.Now().Add(d)
	return stdlib.OptionResetSession(func(context.Context, *pgx.Conn) error {
		if time.Now().After(end) {
			return driver.ErrBadConn
		}
		return nil
	})
}

// closeDead returns an option that tests an idle connection before it is used
// again. If the server's machine loses its power, its connections stay open
// here, and the driver's own test has no time limit. If one connection does not
// answer, all others of that time are closed without a test.
//
// If the option's function returns true, the driver tests the connection. So it
// notices that the connection is closed, and uses another one.
func (c *connector) closeDead() stdlib.OptionOpenDB {
	losses := c.losses.Load()
	return stdlib.OptionShouldPing(func(ctx context.Context, p stdlib.ShouldPingParams) bool {
		if c.losses.Load() != losses {
			closeConn(p.Conn)
			return true
		}
		if p.IdleDuration <= time.Second { // as in the driver
			return false
		}
		limited, cancel := context.WithTimeout(ctx, pingTimeout)
		defer cancel()
		err := p.Conn.Ping(limited)
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			c.silent.Load().Store(p.Conn.PgConn().Conn().RemoteAddr().String(), true)
			c.losses.Add(1)
		}
		return err != nil
	})
}

// allowStandby lowers the isolation level of a connection to a standby if it is
// serializable. A standby refuses every query at that level. allowStandby tries
// a query on each server, because only PostgreSQL 14 and later say at the login
// whether they are a standby (in_hot_standby).
func allowStandby(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "SELECT 1")
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "0A000" {
		_, err = conn.Exec(ctx, "SET default_transaction_isolation = 'repeatable read'")
	}
	return err
}

// isPooled reports whether conn leads to a connection pooler. At the login,
// PostgreSQL sends the ID of the process that serves the connection. A pooler
// has no such process, and makes up an ID.
func isPooled(ctx context.Context, conn *pgconn.PgConn) (bool, error) {
	return queryBool(ctx, conn, fmt.Sprint("SELECT pg_backend_pid() <> ", conn.PID()))
}

// hasUnconvertedTables is a query that returns whether package sqlstore has
// made tables on a connection with another encoding than UTF8. It marks its
// other tables with a comment (Dialect.markConverted).
const hasUnconvertedTables = `SELECT EXISTS (SELECT FROM pg_catalog.pg_class c
	JOIN pg_catalog.pg_attribute ON attrelid = c.oid AND attname = 'key_id'
	WHERE relname LIKE '%registrations' AND pg_table_is_visible(c.oid)
	AND col_description(c.oid, attnum) IS DISTINCT FROM 'client_encoding=UTF8')`

// chooseEncoding tells the server that the texts of conn are in UTF-8, unless
// the user has chosen an encoding. By default, the server takes the bytes for
// characters of the database's encoding. Tables that were written in that way
// can only be read in that way, so chooseEncoding keeps the default for them.
func chooseEncoding(ctx context.Context, conn *pgx.Conn) error {
	if conn.PgConn().ParameterStatus("client_encoding") == "UTF8" {
		return nil
	}
	if conn.Config().RuntimeParams["client_encoding"] != "" {
		return nil
	}
	unconverted, err := queryBool(ctx, conn.PgConn(), hasUnconvertedTables)
	if err != nil || unconverted {
		return err
	}
	_, err = conn.Exec(ctx, "SET client_encoding = 'UTF8'")
	return err
}

// queryBool runs a query that returns one boolean. It prepares no statement.
func queryBool(ctx context.Context, conn *pgconn.PgConn, query string) (bool, error) {
	result := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read()
	if result.Err != nil {
		return false, result.Err
	}
	return len(result.Rows) == 1 && string(result.Rows[0][0]) == "t", nil
}

// closeConn closes a connection, and waits at most a second for the server.
func closeConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}
