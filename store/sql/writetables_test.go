package sqlstore_test

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
)

// writeStoredTables writes an SQLite file and a dump of PostgreSQL. Half of the
// accounts are encrypted.
func writeStoredTables(t *testing.T, to string) {
	backends(t, func(t *testing.T, d database) {
		d.prefix = "push_"
		if d.serverOrNil == nil {
			d.where = filepath.Join(to, "sqlite.db")
		}
		db, err := d.openHandle(d.where)
		require.NoError(t, err)
		for i, o := range []sqlstore.Options{{}, {Keys: keyring("k1", "k1")}} {
			s, err := d.tryOpen(db, &o)
			require.NoError(t, err)
			for _, r := range append(tables1(), tables2()...) {
				if i == 1 {
					r.Account = "sealed-" + r.Account
				}
				_, err := s.Enable(ctx, r, 0)
				require.NoError(t, err)
			}
			k := kept2()
			require.NoError(t, s.Keep(ctx, k.Account, k.State))
		}
		require.NoError(t, db.Close())
		if d.serverOrNil != nil {
			dump := exec.Command("pg_dump", "--inserts", "--no-owner", "--no-privileges", "-f",
				filepath.Join(to, "postgres.sql"), d.where)
			out, err := dump.CombinedOutput()
			require.NoError(t, err, "%s", out)
		}
	})
}
