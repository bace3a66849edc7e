package sqlite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

// This file copies the registrations of a cluster to a file, and back.

// Cluster is a node of a cluster. A Node of cluster/jetstream implements it.
type Cluster interface {
	Export(ctx context.Context, to push.Store) (int, error)
	Import(ctx context.Context, from push.Store,
		registrations iter.Seq2[push.Registration, error]) (int, error)
}

// Backup writes the registrations of a running cluster to a new database file
// at path, and returns their number. The file appears only when it is complete.
// The command pushstore can read and change it, and a single server can use it.
// The argument o is for [sqlstore.Open], and may be nil.
//
// Backup refuses to replace a file. Otherwise a cluster that has lost its data
// would destroy its last backup.
func Backup(ctx context.Context, c Cluster, path string, o *sqlstore.Options) (int, error) {
	n, err := backup(ctx, c, path, o)
	if err != nil {
		return 0, fmt.Errorf("sqlite: backup to %s: %w", path, err)
	}
	return n, nil
}

func backup(ctx context.Context, c Cluster, path string, o *sqlstore.Options) (int, error) {
	if _, err := os.Lstat(path); err == nil {
		return 0, fs.ErrExist
	}
	dir, err := os.MkdirTemp(filepath.Dir(path), ".backup")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	draft := filepath.Join(dir, "draft.db")
	n, err := withStore(ctx, draft, o, func(s *sqlstore.Store) (int, error) {
		return c.Export(ctx, s)
	})
	if err != nil {
		return 0, err
	}
	return n, rename(draft, path)
}

// Restore adds the registrations of the database file at path to a cluster, and
// returns their number. The file comes from [Backup] or "pushstore backup", or
// is the database of a server that has stopped in an orderly way. The argument
// o is for [sqlstore.Open], and may be nil.
//
// A server calls Restore at each start, before it accepts clients or messages.
// If there is no such file, Restore does nothing. After a success, it appends
// ".restored" to the file's name, because a repetition would bring back the
// phones that were removed since. After an error, the file keeps its name.
//
// It is an error if the file has no registration, or one that is unreadable.
// The cause is usually a wrong prefix or key in o.
func Restore(ctx context.Context, c Cluster, path string, o *sqlstore.Options) (int, error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	n, err := withStore(ctx, path, o, func(s *sqlstore.Store) (int, error) {
		return importAll(ctx, c, s)
	})
	if err == nil {
		err = rename(path, path+".restored")
	}
	if err != nil {
		return n, fmt.Errorf("sqlite: restore of %s: %w", path, err)
	}
	return n, nil
}

// importAll imports s, and checks that no registration was skipped.
func importAll(ctx context.Context, c Cluster, s *sqlstore.Store) (int, error) {
	stored := 0
	for _, err := range s.All(ctx, sqlstore.Filter{}) {
		if err != nil {
			return 0, err
		}
		stored++
	}
	if stored == 0 {
		return 0, errors.New("the file has no registrations; check Options.Prefix, or remove it")
	}
	n, err := c.Import(ctx, s, s.All(ctx, sqlstore.Filter{}))
	if err == nil && n < stored {
		err = fmt.Errorf("%d of %d registrations are unreadable; "+
			"check Options.Keys, or delete them with pushstore", stored-n, stored)
	}
	return n, err
}

// withStore calls f with the Store in a file, and closes the file.
func withStore(ctx context.Context, path string, o *sqlstore.Options,
	f func(*sqlstore.Store) (int, error)) (n int, err error) {
	db, err := Open(path)
	if err != nil {
		return 0, err
	}
	// Close moves the write-ahead log into the file.
	defer func() { err = errors.Join(err, db.Close()) }()
	s, err := sqlstore.Open(ctx, db, sqlstore.SQLite, o)
	if err != nil {
		return 0, err
	}
	return f(s)
}

// rename renames a closed database so that a power failure does not undo that.
func rename(from, to string) error {
	// SQLite keeps the log if a connection is open, or the disk is full.
	if log, err := os.Stat(from + "-wal"); err == nil && log.Size() > 0 {
		return errors.New("the file is still in use, or the disk is full")
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	if folder, err := os.Open(filepath.Dir(to)); err == nil {
		_ = folder.Sync() // not all systems can sync a folder
		_ = folder.Close()
	}
	return nil
}
