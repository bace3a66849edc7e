package sqlstore_test

import (
	"database/sql"
	"io"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
)

// This file tests what an operator meets at the set-up or restart of a database.

// A server passes on the URL of its own pool, even of the smallest one.
func TestSettingsOfPgxpool(t *testing.T) {
	other := newPostgres(t)
	d := other
	d.where += "&pool_max_conns=1&pool_max_conn_lifetime=1h"
	s := d.open(t, nil)
	mustEnable(t, other.open(t, nil), registration(account(0), "n1", 0), 5)
	mustEnable(t, s, registration(account(0), "n2", 0), 5)
	assert.Len(t, mustList(t, s, account(0)), 2)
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
