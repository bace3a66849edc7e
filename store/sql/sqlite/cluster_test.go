package sqlite_test

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// This file tests the handling of the files. The tests in
// examples/server/internal/guide use a real cluster.

var phone = push.Registration{
	Account: "juliet@example.com",
	Service: "push.example.net", Node: "phone",
	Options: []push.Field{{Var: "secret", Values: []string{"s3cret"}}},
	Enabled: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC),
}

// A cluster exports phone. Both methods return err after their work.
type cluster struct {
	imported []push.Registration
	err      error
}

func (c *cluster) Export(ctx context.Context, to push.Store) (int, error) {
	_, err := to.Enable(ctx, phone, 0)
	return 1, errors.Join(err, c.err)
}

func (c *cluster) Import(ctx context.Context, from push.Store,
	registrations iter.Seq2[push.Registration, error]) (int, error) {
	for r := range registrations {
		list, _ := from.List(ctx, r.Account) // a Node skips unreadable rows too
		c.imported = append(c.imported, list...)
	}
	return len(c.imported), c.err
}

func TestRestoreHappensOnce(t *testing.T) {
	file := filepath.Join(t.TempDir(), "restore.db")
	c := new(cluster)
	_, err := sqlite.Backup(t.Context(), c, file, nil)
	require.NoError(t, err)
	for _, want := range []int{1, 0} {
		n, err := sqlite.Restore(t.Context(), c, file, nil)
		require.NoError(t, err)
		assert.Equal(t, want, n)
	}
	assert.Equal(t, []push.Registration{phone}, c.imported)
	files, err := filepath.Glob(filepath.Join(filepath.Dir(file), "*"))
	require.NoError(t, err)
	assert.Equal(t, []string{file + ".restored"}, files)
}

func TestFailedBackupLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	c := &cluster{err: errors.New("no leader")}
	_, err := sqlite.Backup(t.Context(), c, filepath.Join(dir, "saved.db"), nil)
	require.ErrorIs(t, err, c.err)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Empty(t, files)
}

func TestBackupReplacesNoFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "saved.db")
	require.NoError(t, os.WriteFile(file, []byte("old"), 0o600))
	_, err := sqlite.Backup(t.Context(), new(cluster), file, nil)
	require.ErrorIs(t, err, fs.ErrExist)
}

func TestFailedRestoreCanBeRepeated(t *testing.T) {
	file := filepath.Join(t.TempDir(), "restore.db")
	right := &sqlstore.Options{Keys: sqlstore.Keyring{
		Current: "k1", Keys: map[string][]byte{"k1": bytes.Repeat([]byte{1}, 32)},
	}}
	_, err := sqlite.Backup(t.Context(), new(cluster), file, right)
	require.NoError(t, err)

	_, err = sqlite.Restore(t.Context(), &cluster{err: errors.New("no leader")}, file, right)
	require.ErrorContains(t, err, "no leader")
	_, err = sqlite.Restore(t.Context(), new(cluster), file, nil)
	require.ErrorContains(t, err, "Options.Keys")
	_, err = sqlite.Restore(t.Context(), new(cluster), file, &sqlstore.Options{Prefix: "other_"})
	require.ErrorContains(t, err, "Options.Prefix")

	n, err := sqlite.Restore(t.Context(), new(cluster), file, right)
	require.NoError(t, err)
	assert.Equal(t, 1, n)
}
