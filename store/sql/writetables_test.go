package sqlstore_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// writeTables writes the data of a version of the tables, if .ci/stored has
// started the test for that. It writes an SQLite file and a dump of PostgreSQL.
// Half of the accounts are encrypted.
func writeTables(t *testing.T, rs []push.Registration, more func(*sqlstore.Store) error) {
	to := os.Getenv("PUSH_WRITE_STORED")
	if to == "" {
		t.Skip(".ci/stored runs it, in an earlier commit")
	}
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
			for _, r := range rs {
				if i == 1 {
					r.Account = "sealed-" + r.Account
				}
				if _, err := s.Enable(ctx, r, 0); err != nil {
					t.Fatal(err)
				}
			}
			if more != nil {
				if err := more(s); err != nil {
					t.Fatal(err)
				}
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
