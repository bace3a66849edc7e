package drivertest

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/lib/pq"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

func newPostgres(c driver.Connector) database {
	db := sql.OpenDB(c)
	db.SetMaxOpenConns(8)
	db.SetMaxIdleConns(8)
	return database{db, sqlstore.Postgres, fmt.Sprintf("t%x_", rand.Uint64())}
}

func TestPQ(t *testing.T) {
	connector, err := pq.NewConnector(pgtest.Shared(t).URL)
	require.NoError(t, err)
	testDriver(t, func(*testing.T) database { return newPostgres(connector) })
}

// TestLostConnection cuts the connection at each request of a change, up to the
// commit. Each driver has its own errors for that. The Store must know them
// all, and repeat the change.
func TestLostConnection(t *testing.T) {
	url := pgtest.Shared(t).URL
	var dialer cutter
	withPQ, err := pq.NewConnector(url)
	require.NoError(t, err)
	withPQ.Dialer(&dialer)
	config, err := pgx.ParseConfig(url)
	require.NoError(t, err)
	config.DialFunc = func(_ context.Context, network, address string) (net.Conn, error) {
		return dialer.Dial(network, address)
	}
	connectors := map[string]driver.Connector{"pq": withPQ, "pgx": stdlib.GetConnector(*config)}
	for name, connector := range connectors {
		t.Run(name, func(t *testing.T) {
			s := newPostgres(connector).open(t, sqlstore.Keyring{})
			r := push.Registration{Account: "juliet@example.com"}
			for request := int64(1); ; request++ {
				r.Service = fmt.Sprintf("push%d.example.net", request)
				dialer.countdown.Store(request)
				_, err := s.Enable(t.Context(), r, 0)
				assert.NoError(t, err, "request %d", request)
				if dialer.countdown.Swap(0) > 0 {
					assert.Greater(t, request, int64(5), "requests of a change")
					return
				}
			}
		})
	}
}

// A cutter makes connections, and counts down their requests, except for
// commits. At zero, it makes the server close the connection.
type cutter struct{ countdown atomic.Int64 }

func (c *cutter) Dial(network, address string) (net.Conn, error) {
	return c.DialTimeout(network, address, 0)
}

func (c *cutter) DialTimeout(network, address string, limit time.Duration) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, limit)
	if err != nil {
		return nil, err
	}
	return cutConn{conn.(*net.TCPConn), c}, nil
}

type cutConn struct {
	*net.TCPConn
	cutter *cutter
}

func (c cutConn) Write(request []byte) (int, error) {
	isCommit := bytes.HasSuffix(bytes.ToLower(request), []byte("commit\x00"))
	if !isCommit && c.cutter.countdown.Add(-1) == 0 {
		return len(request), c.CloseWrite()
	}
	return c.TCPConn.Write(request)
}
