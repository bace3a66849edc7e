//go:build libsqlite3

// The driver needs a C compiler. With its tag libsqlite3, it links the system's
// SQLite (Debian: libsqlite3-dev), and does not spend minutes compiling a copy.

package drivertest

import (
	"database/sql"
	"path/filepath"
	"testing"

	_ "github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
)

func TestMattn(t *testing.T) {
	for _, c := range []struct {
		name, journal string
		connections   int
	}{
		{"WAL", "WAL", 0},
		{"rollback journal", "DELETE", 0},
		{"one connection", "WAL", 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			testDriver(t, func(t *testing.T) database {
				file := filepath.Join(t.TempDir(), "push.db")
				db, err := sql.Open("sqlite3", file+"?_sync=OFF&_journal_mode="+c.journal)
				require.NoError(t, err)
				db.SetMaxOpenConns(c.connections)
				return database{db: db, dialect: sqlstore.SQLite}
			})
		})
	}
}
