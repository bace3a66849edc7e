package sqlstore_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
)

// listen starts a Listener, and returns the accounts that it reports.
func listen(t *testing.T, d database, s *sqlstore.Store) <-chan string {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	heard, ended := make(chan string, 10_000), make(chan error)
	l := postgres.Listener{
		URL: d.where, Store: s, Changed: func(_ context.Context, account string) {
			heard <- account
		},
	}
	go func() { ended <- l.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		assert.ErrorIs(t, <-ended, context.Canceled, "Run")
	})
	want(t, heard, "")
	return heard
}

// want waits until the given account is reported.
func want(t *testing.T, heard <-chan string, account string) {
	t.Helper()
	select {
	case got := <-heard:
		if got != account {
			t.Fatalf("Changed was called for %q, want %q", got, account)
		}
	case <-time.After(20 * time.Second):
		t.Fatalf("Changed was not called for %q", account)
	}
}

func TestListener(t *testing.T) {
	d := newPostgres(t)
	o := &sqlstore.Options{CacheFor: time.Hour}
	here, there := d.open(t, o), d.open(t, o)
	heard := listen(t, d, here)

	r := registration("o'brien \u00fc@example.com", "n1", 0)
	for name, change := range map[string]func() error{
		"Enable": func() error { r.Client += "x"; _, err := there.Enable(ctx, r, 5); return err },
		"Update": func() error { return there.Update(ctx, r.Account, r.Key, pushErrors(1)) },
	} {
		r.Client += "y"
		mustEnable(t, there, r, 5)
		want(t, heard, r.Account)
		mustList(t, here, r.Account)
		require.NoError(t, change(), name)
		want(t, heard, r.Account)
		before := here.Stats()
		mustList(t, here, r.Account)
		if here.Stats().Queries == before.Queries {
			t.Errorf("%s at another node did not remove the account from the cache", name)
		}
	}
	mustRemove(t, there, r.Account, r.Key)
	want(t, heard, r.Account)
	if n := len(mustList(t, here, r.Account)); n != 0 {
		t.Errorf("%d registrations after a removal at another node, want 0", n)
	}

	// A change that had no effect, has failed, or was made by this process must
	// not be reported.
	assert.ErrorIs(t, there.Update(ctx, r.Account, r.Key, pushErrors(1)), push.ErrNotRegistered)
	mustEnable(t, here, r, 5)
	_, err := d.handle(t).Exec("SELECT pg_notify($1, 'nonsense')", here.Channel())
	require.NoError(t, err)
	mustEnable(t, there, registration("last@example.com", "n1", 0), 5)
	want(t, heard, "last@example.com")

	// A purge reports each account once.
	n, err := there.Purge(ctx, sqlstore.Filter{Service: "push.example.net"})
	require.NoError(t, err)
	require.Equal(t, 2, n)
	got := map[string]bool{<-heard: true, <-heard: true}
	if !got[r.Account] || !got["last@example.com"] {
		t.Errorf("Changed was called for %v, want both accounts", got)
	}
}

// TestListenerOutage changes an account while the Listener has no connection.
// The change must be seen after that.
func TestListenerOutage(t *testing.T) {
	t.Parallel()
	d := newServer(t)
	o := &sqlstore.Options{CacheFor: time.Hour}
	here := d.open(t, o)
	heard := listen(t, d, here)
	mustEnable(t, here, registration(account(0), "n1", 0), 5)
	if n := len(mustList(t, here, account(0))); n != 1 {
		t.Fatal(n)
	}
	d.serverOrNil.Stop()
	d.serverOrNil.Start(t)
	// Possibly before it listens again.
	mustEnable(t, d.open(t, o), registration(account(0), "n2", 0), 5)
	want(t, heard, "")
	if n := len(mustList(t, here, account(0))); n != 2 {
		t.Errorf("%d registrations are known after the outage, want 2", n)
	}
	for len(heard) > 0 {
		<-heard
	}
	mustEnable(t, d.open(t, o), registration(account(3), "n1", 0), 5)
	for got := ""; got != account(3); {
		got = <-heard
	}
}

func TestListenerRefusesBadURL(t *testing.T) {
	l := postgres.Listener{URL: "postgres://[", Store: newSQLite(t).open(t, nil)}
	assert.ErrorContains(t, l.Run(ctx), "Listener.URL")
}

// TestListenerOfSilentServer listens at a server that accepts connections and
// never answers. The Listener must report that and connect again.
func TestListenerOfSilentServer(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the end of a timeout")
	}
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	problems := make(chan error, 100)
	l := postgres.Listener{
		URL:   "postgres://push@" + silent.Addr().String() + "/push?sslmode=disable",
		Store: newSQLite(t).open(t, nil), Problem: func(err error) { problems <- err },
	}
	go func() { _ = l.Run(ctx) }()
	select {
	case err := <-problems:
		assert.ErrorIs(t, err, context.DeadlineExceeded)
	case <-time.After(20 * time.Second):
		t.Error("the Listener did not report the silent server")
	}
}

// TestCacheStaleness checks how old cached data can be without a Listener.
func TestCacheStaleness(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		const bound = 50 * time.Millisecond
		here, there := d.open(t, &sqlstore.Options{CacheFor: bound}), d.open(t, nil)
		for i := range 5 {
			mustList(t, here, account(0))
			mustEnable(t, there, registration(account(0), fmt.Sprint("n", i), 0), 0)
			time.Sleep(bound)
			if n := len(mustList(t, here, account(0))); n != i+1 {
				t.Errorf("%d registrations %v after a change, want %d", n, bound, i+1)
			}
		}
	})
}

// TestNoticeForAllAccounts handles a notice after another process has replaced
// the whole database. No cached answer may be used after it.
func TestNoticeForAllAccounts(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		o := &sqlstore.Options{CacheFor: time.Hour}
		here, there := d.open(t, o), d.open(t, o)
		mustList(t, here, account(0))
		mustEnable(t, there, registration(account(0), "n1", 0), 5)
		if name, ok := here.Notice("another "); name != "" || !ok {
			t.Errorf("Notice returned %q, %v", name, ok)
		}
		if n := len(mustList(t, here, account(0))); n != 1 {
			t.Errorf("%d registrations are known, want 1", n)
		}
	})
}

// A server hears of its own import, which its Engine has not seen. It does not
// hear of its own ordinary changes.
func TestListenerHearsOwnImport(t *testing.T) {
	d := newPostgres(t)
	n := newNode(t, d, nil, 0)
	n.listen(t, d)
	mustEnable(t, n.store, registration(account(0), "phone", 0), 0)
	imported := []push.Registration{registration(account(1), "phone", 0)}
	require.NoError(t, n.store.Import(ctx, imported))
	want(t, n.refreshed, "")
}
