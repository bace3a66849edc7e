package sqlstore_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// Many callers read while the database has no free connection. Each must get
// the registrations of its own account, from few queries.
func TestReadsAreGrouped(t *testing.T) {
	const accounts = 100
	d := newSQLite(t).fast()
	options := &sqlstore.Options{CacheSize: -1, Keys: keyring("k1", "k1")}
	name := func(i int) string { return account(i) + "\x00\xff" }
	s := d.open(t, options)
	want := make([][]push.Registration, accounts)
	for i := range accounts {
		for _, node := range []string{"phone", "tablet"}[:i%3] {
			mustEnable(t, s, registration(name(i), node, 0), 0)
		}
		want[i] = mustList(t, s, name(i))
	}

	synctest.Test(t, func(t *testing.T) {
		db := d.handle(t)
		db.SetMaxOpenConns(1)
		s, err := d.tryOpen(db, options)
		require.NoError(t, err)
		conn, err := db.Conn(ctx)
		require.NoError(t, err)
		var callers sync.WaitGroup
		for n := range 2 * accounts {
			callers.Go(func() {
				got, err := s.List(ctx, name(n/2))
				assert.NoError(t, err, "List(%q)", name(n/2))
				assert.Equal(t, want[n/2], got, "List(%q)", name(n/2))
			})
		}
		synctest.Wait()
		assert.NoError(t, conn.Close())
		callers.Wait()
		if n := db.Stats().WaitCount; n > 10 {
			t.Errorf("%d queries have waited for the connection, want at most 10", n)
		}
	})
}
