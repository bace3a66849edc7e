//go:build libsqlite3

// The driver needs a C compiler. With its tag libsqlite3, it links the system's
// SQLite (Debian: libsqlite3-dev), and does not spend minutes compiling a copy.

package drivertest

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	_ "github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql"
)

// TestMattn uses the settings that the README advises. SQLiteDriver.Open in the
// driver's sqlite3.go has their names and defaults.
func TestMattn(t *testing.T) {
	const settings = "?_journal_mode=WAL&_sync=FULL&_busy_timeout=100&_secure_delete=on"
	page, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	require.Contains(t, string(page), settings)
	testDriver(t, func(t *testing.T) database {
		file := filepath.Join(t.TempDir(), "push.db")
		db, err := sql.Open("sqlite3", file+settings)
		require.NoError(t, err)
		db.SetMaxOpenConns(1) // as many users of this driver do
		for pragma, want := range map[string]string{
			"journal_mode": "wal", "synchronous": "2", "busy_timeout": "100", "secure_delete": "1",
		} {
			var got string
			require.NoError(t, db.QueryRow("PRAGMA "+pragma).Scan(&got))
			require.Equal(t, want, got, pragma)
		}
		return database{db: db, dialect: sqlstore.SQLite}
	})
}
