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
	testDriver(t, func(t *testing.T) database {
		file := filepath.Join(t.TempDir(), "push.db")
		db, err := sql.Open("sqlite3", file+"?_journal_mode=WAL&_sync=OFF")
		require.NoError(t, err)
		db.SetMaxOpenConns(1) // as many users of this driver do
		return database{db: db, dialect: sqlstore.SQLite}
	})
}
