// Package drivertest tests package sqlstore with databases that a server has
// opened itself. It is a module of its own, so that servers do not depend on
// the drivers that it imports.
package drivertest

import (
	"database/sql"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

func TestMain(m *testing.M) { os.Exit(pgtest.Run(m)) }

// A database is the place of a Store's tables.
type database struct {
	db      *sql.DB
	dialect *sqlstore.Dialect
	prefix  string
}

func (d database) open(t *testing.T, keys sqlstore.Keyring) *sqlstore.Store {
	t.Helper()
	t.Cleanup(func() { _ = d.db.Close() })
	options := &sqlstore.Options{Prefix: d.prefix, CacheSize: -1, IndexTokens: true, Keys: keys}
	s, err := sqlstore.Open(t.Context(), d.db, d.dialect, options)
	require.NoError(t, err)
	return s
}

// testDriver runs the statements of the Store in new databases.
func testDriver(t *testing.T, create func(*testing.T) database) {
	t.Run("contract", func(t *testing.T) {
		s := create(t).open(t, sqlstore.Keyring{})
		pushtest.Store(t, func(*testing.T) push.Store { return s })
		pushtest.Keeper(t, func(*testing.T) push.Keeper { return s })
	})
	t.Run("administration", func(t *testing.T) { testAdministration(t, create(t), create(t)) })
	t.Run("leases", func(t *testing.T) { testLeases(t, create(t).open(t, sqlstore.Keyring{})) })
}

func testLeases(t *testing.T, s *sqlstore.Store) {
	ctx := t.Context()
	renew := func(l push.Lease) push.LeaseStatus {
		status, err := l.Renew(ctx)
		require.NoError(t, err)
		return status
	}
	old, next := s.Lease("example.com"), s.Lease("example.com")
	assert.Equal(t, []int{0}, renew(old).Shelves)
	assert.Equal(t, []int{1}, renew(next).Shelves)
	assert.Equal(t, renew(old).Seed, renew(next).Seed)
	require.NoError(t, old.End(ctx))
	assert.Equal(t, []int{0, 1}, renew(next).Shelves)
	require.NoError(t, next.Vacate(ctx, 0))
	assert.Equal(t, []int{1}, renew(next).Shelves)
	require.NoError(t, next.End(ctx))
}

func testAdministration(t *testing.T, d, other database) {
	ctx := t.Context()
	const n = 600 // more than a page
	start := time.Date(2026, 2, 3, 4, 5, 6, 0, time.UTC)
	all := make([]push.Registration, n)
	for i := range all {
		all[i] = push.Registration{
			Account: fmt.Sprintf("user%03d@example.com", i),
			Service: fmt.Sprintf("push%d.example.net", i%2), Node: "n1",
			Enabled: start,
			Health:  push.Health{Succeeded: start.Add(time.Duration(i) * time.Hour)},
		}
	}
	all[n-1].Health.Disabled = start
	all[n-1].Health.Cause = "forbidden"
	s := d.open(t, sqlstore.Keyring{})
	require.NoError(t, s.Import(ctx, all))
	assert.Equal(t, all, list(t, s, sqlstore.Filter{}))
	assert.Equal(t, all[7:8], list(t, s, sqlstore.Filter{Account: all[7].Account}))
	holders, err := s.Holders(ctx, all[0].Key)
	require.NoError(t, err)
	assert.Len(t, holders, n/2)

	backup := other.open(t, sqlstore.Keyring{})
	_, err = backup.Replace(ctx, s)
	require.NoError(t, err)
	assert.Equal(t, all, list(t, backup, sqlstore.Filter{}))

	disabled, err := s.Disabled(ctx, 5)
	require.NoError(t, err)
	assert.Equal(t, all[n-1:], disabled)
	revived, err := s.Revive(ctx, push.Revival{Service: all[n-1].Service, Cause: "forbidden"})
	require.NoError(t, err)
	assert.Equal(t, []string{all[n-1].Account}, revived)

	unused := sqlstore.Filter{Service: all[0].Service, Before: all[550].Health.Succeeded}
	purged, err := s.Purge(ctx, unused)
	require.NoError(t, err)
	assert.Equal(t, 275, purged)
	counts, err := s.Count(ctx)
	require.NoError(t, err)
	assert.Equal(t, push.RegistrationCounts{Enabled: n - 275}, counts)

	_, err = backup.Move(ctx, s, unused)
	require.NoError(t, err)
	assert.Equal(t, all[:n-1], list(t, s, sqlstore.Filter{})[:n-1])
	assert.Len(t, list(t, backup, sqlstore.Filter{}), n-275)

	all[0].Options = []push.Field{{Var: "secret", Values: []string{"s3"}}}
	_, err = s.Enable(ctx, all[0], 0)
	require.NoError(t, err)
	require.NoError(t, s.Keep(ctx, all[0].Account, []byte("state")))
	keys := sqlstore.Keyring{Current: "k1", Keys: map[string][]byte{"k1": make([]byte, 32)}}
	resealed, err := d.open(t, keys).Reseal(ctx)
	require.NoError(t, err)
	assert.Equal(t, 2, resealed)
}

func list(t *testing.T, s *sqlstore.Store, f sqlstore.Filter) (rs []push.Registration) {
	t.Helper()
	for r, err := range s.All(t.Context(), f) {
		require.NoError(t, err)
		rs = append(rs, r)
	}
	return rs
}
