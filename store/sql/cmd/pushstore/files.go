package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// makeKey creates a file with a new key. It fails if the file exists. The key
// is for the flag -key and for sqlstore.Keyring.
func makeKey(file string) error {
	key := make([]byte, 32)
	_, _ = rand.Read(key)
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(f, hex.EncodeToString(key))
	return errors.Join(err, f.Close())
}

// backup writes all data of a Store to an SQLite file. An existing file is only
// replaced when the new one is complete. backup returns the number of
// registrations.
func backup(ctx context.Context, s *sqlstore.Store, file, prefix string) (int, error) {
	dir, err := os.MkdirTemp(filepath.Dir(file), ".pushstore")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	made := filepath.Join(dir, "push.db")
	registrations, err := withFile(ctx, made, prefix, func(to *sqlstore.Store) (int, error) {
		return to.Replace(ctx, s)
	})
	if err != nil {
		return 0, err
	}
	// SQLite would apply the log of an earlier database to the new file.
	if err := os.Remove(file + "-wal"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return 0, err
	}
	return registrations, os.Rename(made, file)
}

// restore replaces all data of a Store with the data of a file, and does not
// change the file. If there is a write-ahead log beside the file, restore reads
// the log too. It returns the number of registrations.
func restore(ctx context.Context, s *sqlstore.Store, file, prefix string) (int, error) {
	dir, err := os.MkdirTemp("", "pushstore")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	copied := filepath.Join(dir, "push.db")
	if err := copyFile(copied, file); err != nil {
		return 0, err
	}
	if err := copyFile(copied+"-wal", file+"-wal"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return 0, err
	}
	db, err := sqlite.Open(copied)
	if err != nil {
		return 0, err
	}
	tables := 0
	err = db.QueryRowContext(
		ctx, "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = $1",
		prefix+"registrations",
	).Scan(&tables)
	if err = errors.Join(err, db.Close()); err != nil {
		return 0, fmt.Errorf("%s: %w", file, err)
	}
	if tables == 0 {
		return 0, fmt.Errorf(
			"%s has no registrations with the prefix %q; nothing was changed", file, prefix,
		)
	}
	return withFile(ctx, copied, prefix, func(from *sqlstore.Store) (int, error) {
		return s.Replace(ctx, from)
	})
}

// withFile opens an SQLite file, upgrades its tables, and calls f with its
// Store.
func withFile(
	ctx context.Context, file, prefix string, f func(*sqlstore.Store) (int, error),
) (n int, err error) {
	db, err := sqlite.Open(file)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	s, err := sqlstore.Open(ctx, db, sqlstore.SQLite,
		&sqlstore.Options{Prefix: prefix, CacheSize: -1})
	if err != nil {
		return 0, err
	}
	return f(s)
}

func copyFile(dst, src string) error {
	r, err := os.Open(src)
	if err != nil {
		return err
	}
	defer r.Close()
	w, err := os.OpenFile(dst, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(w, r)
	return errors.Join(err, w.Close())
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}
