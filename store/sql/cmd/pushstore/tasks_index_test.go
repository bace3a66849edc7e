package main

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

// TestOldProgramWithIndex uses a database that has the index of device tokens
// with the last promised pushstore that does not know the index.
func TestOldProgramWithIndex(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	program := programOf(t, "90546a44")
	t.Run("sqlite", func(t *testing.T) { testOldProgram(t, program, "push.db") })
	t.Run("postgres", func(t *testing.T) { testOldProgram(t, program, pgtest.New(t, false).URL) })
}

func testOldProgram(t *testing.T, program, database string) {
	old := func(args ...string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
		require.NoError(t, err, "%q: %s", args, out)
		return string(out)
	}
	addDevice(t, use(t, database), juliet, "token", 0)
	silently(t, "migrate", "-index-tokens")
	const romeo = "romeo@example.com"
	write(t, "push.csv", "account,service,node\n"+romeo+",push.example.net,token")

	old("migrate")
	assert.Contains(t, old("list"), juliet)
	old("backup", "saved.db")
	old("import", "-write", "push.csv")
	old("delete", juliet, "push.example.net")
	assert.Equal(t, []string{romeo}, holders(t, database))
	undo := undoFile(t, old("restore", "saved.db"))
	assert.Equal(t, []string{juliet}, holders(t, database))
	must(t, "restore", undo)
	assert.Equal(t, []string{romeo}, holders(t, database))
}

// holders returns the accounts that have the token "token". It opens the
// database with KeepSchema, so it fails if the index is missing.
func holders(t *testing.T, database string) []string {
	t.Helper()
	db, dialect, err := open(database, false)
	require.NoError(t, err)
	defer db.Close()
	options := &sqlstore.Options{KeepSchema: true, IndexTokens: true}
	s, err := sqlstore.Open(t.Context(), db, dialect, options)
	require.NoError(t, err)
	accounts, err := s.Holders(t.Context(), push.Key{Service: "push.example.net", Node: "token"})
	require.NoError(t, err)
	return accounts
}

// programOf builds the pushstore of a commit, and returns its path.
func programOf(t *testing.T, commit string) string {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", commit).Run(); err != nil {
		testenv.Missing(t, "git does not find the commit %s: %v", commit, err)
	}
	dir := t.TempDir()
	const script = `git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1"
		go build -C "$1" -buildvcs=false -o old ./store/sql/cmd/pushstore`
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", script, commit, dir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(dir, "old")
}
