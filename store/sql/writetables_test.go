package sqlstore_test

import (
	"os/exec"
	"path/filepath"
	"testing"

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
		if err != nil {
			t.Fatal(err)
		}
		for i, o := range []sqlstore.Options{{}, {Keys: keyring("k1", "k1")}} {
			s, err := d.tryOpen(db, &o)
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range append(tables1(), tables2()...) {
				if i == 1 {
					r.Account = "sealed-" + r.Account
				}
				if _, err := s.Enable(ctx, r, 0); err != nil {
					t.Fatal(err)
				}
			}
			k := kept2()
			if err := s.Keep(ctx, k.Account, k.State); err != nil {
				t.Fatal(err)
			}
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
		if d.serverOrNil != nil {
			dump := exec.Command("pg_dump", "--inserts", "--no-owner", "--no-privileges", "-f",
				filepath.Join(to, "postgres.sql"), d.where)
			if out, err := dump.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		}
	})
}
