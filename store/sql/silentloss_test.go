package sqlstore_test

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/xmpp-push/push/store/sql"
)

// wire is an address that leads to a server. After lose, the connections so far
// stay open, but all data on them is lost, as if the server's machine had lost
// its power. New connections work.
type wire struct {
	net.Listener
	to     string
	loseAt []byte // if not nil, the wire loses its connections after a client has sent this

	mu    sync.Mutex
	lost  chan struct{}
	conns []net.Conn
}

func newWire(t *testing.T, to, loseAt string) *wire {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &wire{Listener: l, to: to, lost: make(chan struct{})}
	if loseAt != "" {
		w.loseAt = []byte(loseAt)
	}
	t.Cleanup(func() {
		_ = l.Close()
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, c := range w.conns {
			_ = c.Close()
		}
	})
	go w.accept()
	return w
}

func (w *wire) accept() {
	for {
		client, err := w.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", w.to)
		if err != nil {
			_ = client.Close()
			continue
		}
		w.mu.Lock()
		w.conns = append(w.conns, client, server)
		lost := w.lost
		loseAt := w.loseAt
		w.mu.Unlock()
		go w.pass(server, client, lost, loseAt)
		go w.pass(client, server, lost, nil)
	}
}

func (w *wire) pass(to, from net.Conn, lost chan struct{}, loseAt []byte) {
	b := make([]byte, 1<<16)
	for {
		n, err := from.Read(b)
		select {
		case <-lost:
			if err != nil {
				return
			}
			continue
		default:
		}
		_, _ = to.Write(b[:n])
		if err != nil {
			_ = to.Close()
			return
		}
		if loseAt != nil && bytes.Contains(b[:n], loseAt) {
			w.lose()
		}
	}
}

func (w *wire) lose() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.lost)
	w.lost, w.loseAt = make(chan struct{}), nil
}

// by returns d with other hosts in its URL.
func (d database) by(t *testing.T, hosts string) database {
	t.Helper()
	u := hostOf(t, d.where)
	u.Host = hosts
	d.where = u.String()
	return d
}

// TestSilentLoss checks that a Store soon works again after its connections
// were lost without an error, and that a server that does not answer does not
// keep it from the next server.
func TestSilentLoss(t *testing.T) {
	if testing.Short() {
		t.Skip("waits some seconds for servers that do not answer")
	}
	enableSoon := func(t *testing.T, s *sqlstore.Store, node string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if _, err := s.Enable(ctx, registration(account(0), node, 0), 0); err != nil {
			t.Error(err)
		}
	}
	t.Run("idle connections", func(t *testing.T) {
		t.Parallel()
		d := newPostgres(t)
		w := newWire(t, hostOf(t, d.where).Host, "")
		s := d.by(t, w.Addr().String()).open(t, &sqlstore.Options{CacheSize: -1})
		var all sync.WaitGroup
		for i := range 100 { // on several connections
			all.Go(func() { mustEnable(t, s, registration(account(i), "before", 0), 0) })
		}
		all.Wait()
		time.Sleep(1100 * time.Millisecond) // connections that were just used are not checked
		w.lose()
		enableSoon(t, s, "after")
	})
	t.Run("during a transaction", func(t *testing.T) {
		t.Parallel()
		d := newPostgres(t)
		other := d.open(t, nil)
		w := newWire(t, hostOf(t, d.where).Host, "INSERT INTO "+d.table())
		s := d.by(t, w.Addr().String()).open(t, &sqlstore.Options{CacheSize: -1})
		lost := w.lost
		var all sync.WaitGroup
		ctx, giveUp := context.WithTimeout(ctx, time.Minute)
		defer giveUp()
		all.Go(func() {
			if _, err := s.Enable(ctx, registration(account(0), "lost", 0), 0); err == nil {
				t.Error("the enable succeeded without a connection")
			}
		})
		select {
		case <-lost:
		case <-ctx.Done():
			t.Error("the enable has not reached the server")
		}
		giveUp()
		enableSoon(t, other, "another process")
		all.Wait()
		enableSoon(t, s, "after")
	})
	t.Run("the first of two servers", func(t *testing.T) {
		t.Parallel()
		d := newPostgres(t)
		silent, err := net.Listen("tcp", "127.0.0.1:0") // nobody accepts
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		s := d.open(t, nil)
		d = d.by(t, silent.Addr().String()+","+hostOf(t, d.where).Host)
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		var there *sqlstore.Store
		var all sync.WaitGroup
		all.Go(func() {
			there, err = sqlstore.Open(ctx, d.handle(t), d.dialect,
				&sqlstore.Options{Prefix: d.prefix})
		})
		heard := listen(t, d, s)
		all.Wait()
		if err != nil {
			t.Fatal(err)
		}
		enableSoon(t, there, "n")
		want(t, heard, account(0))
	})
}
