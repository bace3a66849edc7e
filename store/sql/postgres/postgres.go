// Package postgres opens PostgreSQL databases with the driver pgx for package
// sqlstore, and listens for changes that other nodes make.
package postgres

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/store/sql"
)

// Open returns a database for a URL or a libpq connection string. See
// pgx.ParseConfig. Open does not connect. The caller must close the database.
//
// If the URL lists several servers, connections go to a server that accepts
// changes. If no server accepts changes, a standby is used for a second before
// the other servers are tried again. To choose servers in another way, set
// target_session_attrs in the URL.
func Open(url string) (*sql.DB, error) {
	config, err := parse(url)
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	db := sql.OpenDB(newConnector(url, config))
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	db.SetConnMaxIdleTime(5 * time.Minute)
	return db, nil
}

// connectTimeout limits how long connecting to one address may take. After
// that, the next address of the name, or the next server in the URL, is tried.
const connectTimeout = 5 * time.Second

// parse is like pgx.ParseConfig, but connectTimeout applies if the URL has no
// connect_timeout. Without a limit, an address that does not answer would use
// up the caller's time, and the next address would never be tried.
func parse(url string) (*pgx.ConnConfig, error) {
	config, err := pgx.ParseConfig(url)
	if err == nil && config.ConnectTimeout == 0 {
		config.ConnectTimeout = connectTimeout
	}
	return config, err
}

// pingTimeout limits how long a pooled connection may take to answer before it
// is used again.
const pingTimeout = 2 * time.Second

// closeDead closes a pooled connection that does not answer, and then returns
// true. The driver tests the connection if closeDead returns true. So it
// notices that the connection is closed, and uses another one.
//
// If the server's machine loses its power, its connections stay open here. The
// driver's own test has no time limit. Each of these connections would use up
// the time of a caller.
func closeDead(ctx context.Context, p stdlib.ShouldPingParams) bool {
	if p.IdleDuration <= time.Second { // as in the driver
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return p.Conn.Ping(ctx) != nil
}

// connector prefers servers that accept changes.
type connector struct {
	driver.Connector                  // connects only to servers that accept changes
	anyServer        driver.Connector // connects to any server
}

// Connect connects to a server that accepts changes, or else to any server.
func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if errors.Is(err, pgconn.ErrReadOnlyConnection) {
		return c.anyServer.Connect(ctx)
	}
	return conn, err
}

// maxStandbyTime limits how long a connection to a standby is used before
// Connect looks for the primary server again.
const maxStandbyTime = time.Second

// newConnector returns a connector that prefers servers that accept changes,
// unless the user has chosen other servers.
func newConnector(url string, config *pgx.ConnConfig) driver.Connector {
	check := stdlib.OptionShouldPing(closeDead)
	if choosesServer(url, config) {
		return stdlib.GetConnector(*config, check)
	}
	writable := config.Copy()
	writable.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	const connectedAt = "push: connected"
	recordTime := stdlib.OptionAfterConnect(func(_ context.Context, conn *pgx.Conn) error {
		conn.PgConn().CustomData()[connectedAt] = time.Now()
		return nil
	})
	closeOld := stdlib.OptionResetSession(func(_ context.Context, conn *pgx.Conn) error {
		at, _ := conn.PgConn().CustomData()[connectedAt].(time.Time)
		if time.Since(at) > maxStandbyTime {
			return driver.ErrBadConn
		}
		return nil
	})
	return connector{
		Connector: stdlib.GetConnector(*writable, check),
		anyServer: stdlib.GetConnector(*config, check, recordTime, closeOld),
	}
}

// choosesServer reports whether the user has set target_session_attrs, or asks
// for sessions that are read-only.
func choosesServer(url string, config *pgx.ConnConfig) bool {
	return config.ValidateConnect != nil || strings.Contains(url, "target_session_attrs") ||
		os.Getenv("PGTARGETSESSIONATTRS") != "" ||
		config.RuntimeParams["default_transaction_read_only"] != ""
}

// Listener receives the changes that other nodes make (LISTEN). It uses a
// connection of its own.
type Listener struct {
	// URL is the address of the database, in a form that Open accepts. It
	// must not lead to a connection pooler in transaction mode.
	URL string
	// Store is the Store whose cache the Listener keeps up to date. It is
	// required.
	Store *sqlstore.Store
	// Changed, if not nil, is called with each account that another node has
	// changed. It should call Engine.Refresh with the account. After each
	// connect, and after pushstore has restored a backup, any account may be
	// out of date. Changed is then called with an empty account, and should
	// call Engine.RefreshAll. Calls do not overlap. The Listener waits at most
	// a minute for Changed to return. Further notices are handled after that.
	Changed func(ctx context.Context, account string)
	// Problem, if not nil, is called with the error of a lost or failed
	// connection. The Listener connects again by itself.
	Problem func(error)
}

const (
	// callTimeout limits how long the Listener waits for Changed or Problem to
	// return.
	callTimeout = time.Minute
	// retryMin and retryMax are the shortest and the longest time before the
	// Listener connects again.
	retryMin = 50 * time.Millisecond
	retryMax = 5 * time.Second
	// checkInterval is the time without a notice after which the Listener
	// checks its connection.
	checkInterval = 30 * time.Second
	// checkTimeout limits how long the Listener waits for the reply to a check.
	// So the Listener notices a lost connection within 40 seconds.
	checkTimeout = 10 * time.Second
)

// Run listens until ctx is done, and reconnects when the connection is lost. It
// returns an error if the URL is invalid, otherwise the error of ctx. While Run
// is connected, cached answers of the Store are out of date for a few
// milliseconds at most, whatever Options.CacheFor says.
func (l *Listener) Run(ctx context.Context) error {
	if l.Store == nil {
		return errors.New("postgres: Listener.Store is nil")
	}
	config, err := parse(l.URL)
	if err != nil {
		return fmt.Errorf("postgres: Listener.URL: %w", err)
	}
	if !choosesServer(l.URL, config) {
		// A standby refuses LISTEN.
		config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsPrimary
	}
	changed := hostcall.New("Listener.Changed", nil)
	problem := hostcall.New("Listener.Problem", nil)
	callChanged := func(account string) {
		if l.Changed != nil {
			_ = changed.Call(account, callTimeout, func() error {
				l.Changed(ctx, account)
				return nil
			})
		}
	}
	wait := retryMin
	for {
		connected, err := l.listen(ctx, config, callChanged)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		l.Store.ForgetAll() // without notices, cached data may be outdated
		if l.Problem != nil {
			_ = problem.Call("", callTimeout, func() error {
				l.Problem(fmt.Errorf("postgres: listen: %w", err))
				return nil
			})
		}
		if connected {
			wait = retryMin
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
		wait = min(2*wait, retryMax)
	}
}

// listen connects to the database, and calls callChanged with an empty account.
// Then it calls callChanged with each account that another node has changed. It
// returns when the connection is lost.
func (l *Listener) listen(
	ctx context.Context, config *pgx.ConnConfig, callChanged func(account string),
) (connected bool, err error) {
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return false, err
	}
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = conn.Close(ctx)
	}()
	channel := pgx.Identifier{l.Store.Channel()}.Sanitize()
	if _, err := conn.Exec(limited, "LISTEN "+channel); err != nil {
		return false, err
	}
	l.Store.ForgetAll()
	callChanged("")
	for {
		notice, err := nextNotice(ctx, conn)
		if err != nil {
			return true, err
		}
		if notice == "" {
			continue
		}
		if account, ok := l.Store.Notice(notice); ok {
			callChanged(account)
		}
	}
}

// nextNotice returns the next notice. If no notice arrives within
// checkInterval, it checks the connection and returns "".
func nextNotice(ctx context.Context, conn *pgx.Conn) (string, error) {
	quiet, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	n, err := conn.WaitForNotification(quiet)
	if err == nil {
		return n.Payload, nil
	}
	if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
		return "", err
	}
	check, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return "", conn.Ping(check)
}
