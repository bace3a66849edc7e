package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/store/sql"
)

// Listener receives the changes that other nodes make (LISTEN). It uses a
// connection of its own, which does not count towards pool_max_conns. It
// updates only the cache of the Store. An Engine has its own copy of the
// registrations, so set Changed too.
type Listener struct {
	// URL is the address of the database, in a form that Open accepts. It
	// must not lead to a connection pooler in transaction mode, which passes on
	// no notices. The Listener reports such a pooler once a minute.
	URL string
	// Store is the Store whose cache the Listener keeps up to date. It is
	// required.
	Store *sqlstore.Store
	// Changed is called with each account that another node has changed. It has
	// to call Engine.Refresh with the account. After each connect, and after
	// pushstore has restored a backup, any account may be out of date. Changed
	// is then called with an empty account, and has to call Engine.RefreshAll.
	// If Changed is nil, a restored device can stay silent while its user has a
	// session.
	//
	// Calls do not overlap. The Listener waits at most a minute for Changed to
	// return. Further notices are handled after that.
	Changed func(ctx context.Context, account string)
	// Problem is called with the error of a lost or failed connection. The
	// Listener connects again by itself. If nil, the Listener warns through
	// slog.Default when it has been without a connection for eight seconds.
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
	// probeTimeout limits how long a notice may take to pass a pooler.
	probeTimeout = 2 * time.Second
	// retryDeaf is the time before the Listener connects again after errDeaf.
	retryDeaf = time.Minute
	// warnAfter is the time without a connection after which a Listener without
	// Problem warns. A restart of PostgreSQL usually takes less.
	warnAfter = 8 * time.Second
)

var errDeaf = errors.New("changes by other processes are not heard, because a connection " +
	"pooler in transaction mode passes on no notices; " +
	"let the Listener's URL lead directly to PostgreSQL, or to a pool in session mode")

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
	// The warning has a timer, because one try can take longer than warnAfter.
	var cause atomic.Value // the text of the latest error
	cause.Store("the database does not answer")
	warning := time.AfterFunc(warnAfter, func() {
		if l.Problem == nil {
			slog.Warn("postgres: listen: " + cause.Load().(string))
		}
	})
	defer warning.Stop()
	wait := retryMin
	for {
		connected, err := l.listen(ctx, config, warning, callChanged)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		cause.Store(err.Error())
		l.Store.ForgetAll() // without notices, cached data may be outdated
		if l.Problem != nil {
			_ = problem.Call("", callTimeout, func() error {
				l.Problem(fmt.Errorf("postgres: listen: %w", err))
				return nil
			})
		}
		if connected {
			wait = retryMin
			warning.Reset(warnAfter)
		}
		if errors.Is(err, errDeaf) {
			wait = retryDeaf
			warning.Reset(0)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
		wait = min(2*wait, retryMax)
	}
}

// listen connects to the database, stops the timer warning, and calls
// callChanged with an empty account. Then it calls callChanged with each
// account that another node has changed. It returns when the connection is
// lost.
func (l *Listener) listen(ctx context.Context, config *pgx.ConnConfig, warning *time.Timer,
	callChanged func(account string)) (connected bool, err error) {
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return false, hidePassword(l.URL, err)
	}
	defer closeConn(conn)
	if err := subscribe(ctx, conn, l.Store.Channel()); err != nil {
		return false, err
	}
	warning.Stop()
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

// subscribe makes conn listen on a channel.
func subscribe(ctx context.Context, conn *pgx.Conn, channel string) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	pooled, err := isPooled(ctx, conn.PgConn())
	if err != nil {
		return err
	}
	if pooled {
		if err := probe(ctx, conn, channel+"_probe"); err != nil {
			return err
		}
	}
	if err := chooseEncoding(ctx, conn); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, "LISTEN "+pgx.Identifier{channel}.Sanitize())
	return err
}

// probe sends an empty notice from another connection, and returns errDeaf if
// conn does not receive it. The channel must have no other use. A pooler in
// transaction mode leaves one of its connections listening on the channel, and
// hands the notices to whichever client uses that connection.
func probe(ctx context.Context, conn *pgx.Conn, channel string) error {
	channel = pgx.Identifier{channel}.Sanitize()
	if _, err := conn.Exec(ctx, "LISTEN "+channel); err != nil {
		return err
	}
	sender, err := pgx.ConnectConfig(ctx, conn.Config())
	if err != nil {
		return err
	}
	defer closeConn(sender)
	if _, err := sender.Exec(ctx, "NOTIFY "+channel); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// Unlike conn, its PgConn ignores a notice that came with the reply to
	// LISTEN. Such a notice passes any pooler.
	err = conn.PgConn().WaitForNotification(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return errDeaf
	}
	return err
}

func closeConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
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
