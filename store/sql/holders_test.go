package sqlstore_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

func mustFindHolders(t *testing.T, s *sqlstore.Store, k push.Key) []string {
	t.Helper()
	accounts, err := s.Holders(ctx, k)
	require.NoError(t, err)
	return accounts
}

// TestHolders has the cases that pushtest.Store cannot make.
func TestHolders(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		other := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
		r := registration(account(0), "token", 0)
		mustEnable(t, other, r, 5)
		_, err := other.Holders(ctx, r.Key)
		assert.ErrorIs(t, err, errors.ErrUnsupported)
		assert.ErrorContains(t, err, "Options.IndexTokens")

		s := d.open(t, &sqlstore.Options{IndexTokens: true})
		assert.Equal(t, []string{account(0)}, mustFindHolders(t, s, r.Key), "an unreadable row")
		mustEnable(t, other, registration(account(1), "token", 0), 5)
		mustEnable(t, other, registration(account(2), "another", 0), 5)
		assert.Equal(t, []string{account(0), account(1)}, mustFindHolders(t, s, r.Key))
		assert.Empty(t, mustFindHolders(t, s, push.Key{Service: "other.example", Node: "token"}))
		assert.Empty(t, mustFindHolders(t, s, push.Key{Service: r.Service, Node: "token\x00"}))
	})
}

func TestIndexTokensConcurrently(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		d.open(t, nil)
		inspector := &sqlstore.Options{IndexTokens: true, KeepSchema: true}
		_, err := d.tryOpen(d.handle(t), inspector)
		require.ErrorIs(t, err, sqlstore.ErrOlderSchema)
		assert.ErrorContains(t, err, d.command("migrate -index-tokens"))

		var wg sync.WaitGroup
		for range 8 {
			db := d.handle(t)
			require.NoError(t, db.Ping())
			wg.Go(func() {
				_, err := d.tryOpen(db, &sqlstore.Options{IndexTokens: true})
				assert.NoError(t, err)
			})
		}
		wg.Wait()
		d.open(t, inspector)
	})
}

// TestIndexTokensWithoutRights uses a role that does not own the tables.
func TestIndexTokensWithoutRights(t *testing.T) {
	admin := newPostgres(t)
	d := admin.asNewRole(t)
	admin.open(t, nil)
	admin.exec(t, "GRANT ALL ON "+d.prefix+"schema, "+d.prefix+"kept, "+d.table()+" TO "+d.name())
	options := &sqlstore.Options{IndexTokens: true}
	_, err := d.tryOpen(d.handle(t), options)
	assert.ErrorContains(t, err, d.command("migrate -index-tokens"))
	admin.open(t, options)
	d.open(t, options)
}
