package sqlstore_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
	"github.com/xmpp-push/push/store/sql/postgres"
)

const plainSecret = "xyzzy-the-plain-secret-plugh"

func secretRegistration(i int) push.Registration {
	r := registration(account(i), "n1", 0)
	r.Options[1].Values[0] = plainSecret
	return r
}

// findSecret returns the files under dir that contain the secret as plain text
// or in the format of a dump.
func findSecret(t *testing.T, dir string) (found []string) {
	t.Helper()
	hexed := hex.EncodeToString([]byte(plainSecret))
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return nil // PostgreSQL may remove files at any time
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return nil
		}
		if bytes.Contains(data, []byte(plainSecret)) || bytes.Contains(data, []byte(hexed)) {
			found = append(found, path)
		}
		return nil
	})
	require.NoError(t, err)
	return found
}

// useSecrets calls every method that writes options.
func useSecrets(t *testing.T, s *sqlstore.Store) {
	t.Helper()
	for i := range 30 {
		r := secretRegistration(i)
		mustEnable(t, s, r, 5)
		mustEnable(t, s, r, 5)
		for _, u := range []push.Update{
			pushErrors(1), {Disabled: start, Cause: "gone"}, {Succeeded: start},
		} {
			require.NoError(t, s.Update(ctx, r.Account, r.Key, u))
		}
		if i%2 == 0 {
			mustRemove(t, s, r.Account, r.Key)
		}
	}
}

func TestSecretsEncryptedInSQLite(t *testing.T) {
	d := newSQLite(t)
	db := d.handle(t)
	s, err := d.tryOpen(db, &sqlstore.Options{Keys: keyring("k1", "k1")})
	require.NoError(t, err)
	useSecrets(t, s)
	if found := findSecret(t, filepath.Dir(d.where)); len(found) > 0 {
		t.Errorf("the secret is stored unencrypted in %v", found)
	}
	require.NoError(t, db.Close())
	if found := findSecret(t, filepath.Dir(d.where)); len(found) > 0 {
		t.Errorf("after Close, the secret is stored unencrypted in %v", found)
	}

	// Without encryption, the secret is in the files. After Reseal, it is not.
	plain, err := d.tryOpen(d.handle(t), nil)
	require.NoError(t, err)
	mustEnable(t, plain, secretRegistration(100), 5)
	if found := findSecret(t, filepath.Dir(d.where)); len(found) == 0 {
		t.Fatal("the unencrypted secret was not found, so this test cannot work")
	}
	db = d.handle(t)
	s, err = d.tryOpen(db, &sqlstore.Options{Keys: keyring("k1", "k1")})
	require.NoError(t, err)
	resealed, err := s.Reseal(ctx)
	require.NoError(t, err)
	require.Equal(t, 1, resealed)
	_, err = db.Exec("PRAGMA wal_checkpoint(TRUNCATE)")
	require.NoError(t, err)
	if found := findSecret(t, filepath.Dir(d.where)); len(found) > 0 {
		t.Errorf("after Reseal, the secret is stored unencrypted in %v", found)
	}
}

func TestSecretsEncryptedInPostgres(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a database server")
	}
	t.Parallel()
	server := pgtest.New(t, false)
	d := database{sqlstore.Postgres, server.URL, "push_", postgres.Open, server}
	dump := func() {
		t.Helper()
		_, err := d.handle(t).Exec("CHECKPOINT")
		require.NoError(t, err)
		out := server.Dump(t)
		if !strings.Contains(string(out), account(29)) {
			t.Fatal("the dump lacks the registrations")
		}
		require.NoError(t, os.WriteFile(filepath.Join(server.Dir, "dump"), out, 0o600))
	}
	useSecrets(t, d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")}))
	dump()
	if found := findSecret(t, server.Dir); len(found) > 0 {
		t.Errorf("the secret is stored unencrypted in %v", found)
	}

	mustEnable(t, d.open(t, nil), secretRegistration(100), 5)
	dump()
	if found := findSecret(t, server.Dir); len(found) < 3 {
		t.Fatalf("the unencrypted secret is in %v, want the table, the write-ahead log and the dump", found)
	}
	s := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
	resealed, err := s.Reseal(ctx)
	require.NoError(t, err)
	require.Equal(t, 1, resealed)
	dump()
	for _, file := range findSecret(t, server.Dir) {
		if filepath.Base(file) == "dump" {
			t.Error("after Reseal, the dump contains the secret")
		}
	}
}

func TestKeyRotation(t *testing.T) {
	if testing.Short() {
		t.Skip("encrypts a table several times")
	}
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		const n = 600 // several pages
		var corrupt []*sqlstore.CorruptError
		var mu sync.Mutex
		open := func(k sqlstore.Keyring) *sqlstore.Store {
			return d.fast().open(t,
				&sqlstore.Options{CacheSize: -1, Keys: k, Corrupt: func(e *sqlstore.CorruptError) {
					mu.Lock()
					defer mu.Unlock()
					corrupt = append(corrupt, e)
				}})
		}
		plain := open(sqlstore.Keyring{})
		for i := range n {
			r := registration(account(i), "n1", 0)
			if i%10 == 0 {
				r.Options = nil // so that there is no secret
			}
			mustEnable(t, plain, r, 5)
		}
		old := open(keyring("k1", "k1"))
		got, err := old.Reseal(ctx)
		require.NoError(t, err)
		require.Equal(t, n-n/10, got, "first Reseal")
		commits := old.Stats().Commits
		got, err = old.Reseal(ctx)
		require.NoError(t, err)
		require.Zero(t, got, "second Reseal")
		require.Equal(t, commits, old.Stats().Commits, "the second Reseal has nothing to commit")

		// A running node that has the new key, but does not use it yet,
		// continues to enable registrations.
		writer, resealer := open(keyring("k1", "k1", "k2")), open(keyring("k2", "k1", "k2"))
		stop := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() {
			for i := n - 1; ; i = (i + n - 1) % n {
				select {
				case <-stop:
					return
				default:
				}
				r := registration(account(i), "n1", time.Hour)
				r.Client = "written meanwhile"
				_, err := writer.Enable(ctx, r, 5)
				assert.NoError(t, err)
			}
		})
		_, err = resealer.Reseal(ctx)
		assert.NoError(t, err)
		close(stop)
		wg.Wait()
		_, err = resealer.Reseal(ctx)
		assert.NoError(t, err)
		last := open(keyring("k2", "k2"))
		seen := 0
		for i := range n {
			rs := mustList(t, last, account(i))
			if len(rs) != 1 {
				continue
			}
			r := rs[0]
			if r.Options != nil && r.Options[1].Values[0] != "3f2a9c0d7be14e55" {
				t.Fatalf("wrong options after decryption: %+v", r)
			}
			if r.Client == "written meanwhile" && !r.Enabled.Equal(start.Add(time.Hour)) {
				t.Fatalf("incomplete enable: %+v", r)
			}
			seen++
		}
		if seen != n || len(corrupt) != 0 {
			t.Errorf("%d of %d registrations are readable with the new key alone; reported: %v",
				seen, n, corrupt)
		}

		// If a key is missing, its ID must be reported, and the data must
		// remain unchanged.
		lost := open(keyring("k3", "k3"))
		if rs := mustList(t, lost, account(1)); len(rs) != 0 {
			t.Errorf("read without the key: %+v", rs)
		}
		if assert.Len(t, corrupt, 1) {
			assert.ErrorIs(t, corrupt[0], sqlstore.ErrKey)
			assert.ErrorContains(t, corrupt[0], "k2")
		}
		corrupt = nil
		got, err = lost.Reseal(ctx)
		assert.ErrorIs(t, err, sqlstore.ErrCorrupt, "Reseal without the key")
		assert.ErrorContains(t, err, fmt.Sprint(": ", len(corrupt), " of them"))
		assert.Zero(t, got)
		assert.GreaterOrEqual(t, len(corrupt), n-n/10)
		// This removes the encryption again.
		_, err = open(keyring("", "k2")).Reseal(ctx)
		assert.NoError(t, err)
		if rs := mustList(t, open(sqlstore.Keyring{}), account(1)); len(rs) != 1 {
			t.Errorf("registrations after the encryption was removed: %+v", rs)
		}
	})
}

// TestEncryptionIsBoundToKey moves encrypted data to keys that would be the
// same text if the names were joined without a separator.
func TestEncryptionIsBoundToKey(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		var corrupt []error
		s := d.open(t, &sqlstore.Options{
			CacheSize: -1, Keys: keyring("k1", "k1"), Corrupt: func(e *sqlstore.CorruptError) {
				corrupt = append(corrupt, e)
			},
		})
		keys := []push.Key{
			{Service: "s x", Node: "y"}, {Service: "s", Node: "x y"}, {Service: "s 1", Node: "x y"},
			{Service: "", Node: "s x y"}, {Service: "s x y"},
		}
		for _, k := range keys {
			r := registration(account(0), "", 0)
			r.Key = k
			mustEnable(t, s, r, 0)
		}
		db := d.handle(t)
		for _, from := range keys {
			q := fmt.Sprintf("UPDATE %[1]s SET options = (SELECT options FROM %[1]s WHERE service = $1 AND node = $2)", d.table())
			_, err := db.Exec(q, from.Service, from.Node)
			require.NoError(t, err)
			corrupt = nil
			if rs := mustList(t, s, account(0)); len(rs) > 1 || len(corrupt) < len(keys)-1 {
				t.Errorf("data encrypted for %v was accepted for %+v", from, rs)
			}
			for _, k := range keys { // for the next iteration
				r := registration(account(0), "", 0)
				r.Key, r.Client = k, fmt.Sprint(from)
				mustEnable(t, s, r, 0)
			}
		}
	})
}

func TestEncryptedRowsCannotBeMoved(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		var corrupt []error
		s := d.open(t, &sqlstore.Options{
			CacheSize: -1, Keys: keyring("k1", "k1"), Corrupt: func(e *sqlstore.CorruptError) {
				corrupt = append(corrupt, e)
			},
		})
		for i := range 2 {
			mustEnable(t, s, registration(account(i), "n1", 0), 5)
		}
		q := fmt.Sprintf("UPDATE %[1]s SET options = (SELECT options FROM %[1]s WHERE account = $1) WHERE account = $2", d.table())
		_, err := d.handle(t).Exec(q, account(0), account(1))
		require.NoError(t, err)
		if rs := mustList(t, s, account(1)); len(rs) != 0 || len(corrupt) != 1 {
			t.Errorf("another account's options were accepted: %+v, reported %v", rs, corrupt)
		}
	})
}
