package sqlstore_test

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
)

// This file tests what an operator meets at the set-up or restart of a database.

// A server passes on the URL of its own pool, even of the smallest one.
func TestSettingsOfPgxpool(t *testing.T) {
	other := newPostgres(t)
	d := other
	d.where += "&pool_max_conns=1&pool_max_conn_lifetime=1h"
	s := d.open(t, nil)
	heard := listen(t, d, s)
	mustEnable(t, other.open(t, nil), registration(account(0), "n1", 0), 5)
	want(t, heard, account(0))
	mustEnable(t, s, registration(account(0), "n2", 0), 5)
	assert.Len(t, mustList(t, s, account(0)), 2)
}

func TestListenerHidesPassword(t *testing.T) {
	d := newPostgres(t)
	ctx, report := context.WithCancelCause(ctx)
	defer report(nil)
	l := postgres.Listener{
		URL:   "postgres://" + hostOf(t, d.where).Host + "/Tybalt@db/push?user=postgres",
		Store: d.open(t, nil), Problem: report,
	}
	err := l.Run(ctx)
	assert.ErrorContains(t, err, "cannot parse the URL")
	assert.NotContains(t, err.Error(), "Tybalt")
}

func TestListenerWarnsOnceInTenSeconds(t *testing.T) {
	s := newSQLite(t).open(t, nil)
	log := watchLog(t)
	synctest.Test(t, func(t *testing.T) {
		l := postgres.Listener{URL: "host=/missing/folder", Store: s}
		go func() { _ = l.Run(t.Context()) }()
		time.Sleep(7 * time.Second)
		assert.Empty(t, log.String())
		time.Sleep(3 * time.Second)
		assert.Contains(t, log.String(), "/missing/folder")
		time.Sleep(time.Minute)
		assert.Equal(t, 1, strings.Count(log.String(), "WARN"))
	})
}

// watchLog collects the records of slog.Default until the test ends. The test
// must not be parallel.
func watchLog(t *testing.T) *double.Log {
	log := new(double.Log)
	before := slog.Default()
	t.Cleanup(func() { slog.SetDefault(before) })
	slog.SetDefault(slog.New(slog.NewTextHandler(log, nil)))
	return log
}

// Several Listeners run side by side, because each case takes eight seconds.
func TestWhichOutagesListenerWarnsOf(t *testing.T) {
	testenv.Long(t)
	d := newPostgres(t)
	s := d.open(t, nil)
	log := watchLog(t)
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	run := func(url string, problem func(error)) {
		l := postgres.Listener{URL: url, Store: s, Problem: problem}
		running.Go(func() { _ = l.Run(ctx) })
	}
	withDatabase := func(name string) string {
		u := hostOf(t, d.where)
		u.Path = name
		return u.String()
	}

	restarting, short := d.behindGate(t)
	heard := listen(t, restarting, s)
	short.beginStart()
	hasTried := func() bool { return short.refused.Load() >= 5 }
	require.Eventually(t, hasTried, time.Minute, time.Millisecond)
	short.endStart()
	want(t, heard, "")

	stopped, long := d.behindGate(t)
	listen(t, stopped, s)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	long.beginStart()
	run(withDatabase("mistyped"), nil)
	run(withDatabase("reported"), func(error) {})
	run(fmt.Sprintf("postgres://push@%v/push?connect_timeout=600", silent.Addr()), nil)

	warnings := func() int { return strings.Count(log.String(), "postgres: listen") }
	require.Eventually(t, func() bool { return warnings() >= 3 }, time.Minute, time.Millisecond)
	assert.Contains(t, log.String(), `\"mistyped\" does not exist`)
	assert.Contains(t, log.String(), "the database does not answer")
	assert.Contains(t, log.String(), long.Addr().String())
	assert.NotContains(t, log.String(), short.Addr().String())
	assert.NotContains(t, log.String(), "reported")
}

// An Engine makes up to 64 calls at a time. They must not flood a server that
// is starting, and must go on soon after it is ready.
func TestFewLoginsDuringStart(t *testing.T) {
	d, g := newPostgres(t).behindGate(t)
	db := d.handle(t)
	s, err := d.tryOpen(db, nil)
	require.NoError(t, err)
	g.beginStart()
	began := time.Now()
	var calls sync.WaitGroup
	for i := range 64 {
		calls.Go(func() {
			_, err := s.List(ctx, account(i))
			assert.NoError(t, err)
		})
	}
	calls.Go(func() {
		_, err := d.tryOpen(db, nil)
		assert.NoError(t, err, "Open outlasts the start")
	})
	time.Sleep(3 * time.Second) // the length of the start
	g.endStart()
	seconds := time.Since(began).Seconds()
	assert.Less(t, float64(g.refused.Load())/seconds, 15.0, "logins a second")

	ended := time.Now()
	require.Eventually(t, func() bool { return db.Ping() == nil }, promptly, time.Millisecond)
	assert.Less(t, time.Since(ended), 3*time.Second)
	calls.Wait()
}

// A gate stands in front of a server, and can play the server's start.
type gate struct {
	net.Listener
	isStarting atomic.Bool
	refused    atomic.Int64 // logins
	conns      sync.Map     // of clients
}

// behindGate returns d behind a new gate.
func (d database) behindGate(t *testing.T) (database, *gate) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	g := &gate{Listener: l}
	u := hostOf(t, d.where)
	server := u.Host
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			g.conns.Store(client, true)
			go g.serve(client, server)
		}
	}()
	u.Host = l.Addr().String()
	d.where = u.String()
	return d, g
}

// beginStart closes all connections, and refuses logins until endStart.
func (g *gate) beginStart() {
	g.isStarting.Store(true)
	for conn := range g.conns.Range {
		_ = conn.(net.Conn).Close()
	}
}

func (g *gate) endStart() { g.isStarting.Store(false) }

func (g *gate) serve(client net.Conn, address string) {
	defer client.Close()
	if g.isStarting.Load() {
		backend := pgproto3.NewBackend(client, client)
		_, _ = backend.ReceiveStartupMessage()
		g.refused.Add(1)
		backend.Send(&pgproto3.ErrorResponse{
			Severity: "FATAL", Code: "57P03", Message: "the database system is starting up",
		})
		_ = backend.Flush()
		return
	}
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	}()
	_, _ = io.Copy(client, server)
}

// A program that only inspects opens the file read-only on purpose.
func TestReadOnlySQLiteWarnsOnlyServers(t *testing.T) {
	d := newSQLite(t)
	assert.Empty(t, logOf(func() { d.open(t, nil) }))
	d.openHandle = func(file string) (*sql.DB, error) {
		return sql.Open("sqlite", "file:"+(&url.URL{Path: file}).EscapedPath()+"?mode=ro")
	}
	assert.Contains(t, logOf(func() { d.open(t, nil) }), "read-only")
	assert.Empty(t, logOf(func() { d.open(t, &sqlstore.Options{KeepSchema: true}) }))
}
