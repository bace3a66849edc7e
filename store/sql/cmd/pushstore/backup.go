package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/xmpp-push/push/internal/words"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// This file implements the commands backup and restore.

func (c *cli) backupTask(args []string) (task, error) {
	file, err := c.parseFile("backup", args)
	run := func(ctx context.Context, s *sqlstore.Store) error { return c.backup(ctx, s, file) }
	return task{run: run, step: "copying", onlyReads: true}, err
}

func (c *cli) restoreTask(args []string) (task, error) {
	file, err := c.parseFile("restore", args)
	run := func(ctx context.Context, s *sqlstore.Store) error { return c.restore(ctx, s, file) }
	// The operator may have moved a damaged database away.
	missing := isMissingFile(c.database)
	return task{run: run, step: "restoring", creates: missing, announces: true}, err
}

// parseFile returns the argument of backup or restore.
func (c *cli) parseFile(command string, args []string) (string, error) {
	if !isOneWord(args) {
		return "", c.usage(command + " needs a FILE, and accepts no flags")
	}
	return args[0], nil
}

// refuseDatabase returns an error if a file belongs to the database. The
// database must be open, because its log may not exist otherwise.
func (c *cli) refuseDatabase(file string) error {
	if sameFile(c.database, file) || sameFile(c.database+"-wal", file) {
		return fmt.Errorf("%s is the database itself", file)
	}
	return nil
}

// backup writes all data of s to an SQLite file. It touches an existing file
// only when the new one is complete.
func (c *cli) backup(ctx context.Context, s *sqlstore.Store, file string) error {
	old, exists, err := c.findBackup(ctx, file)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(filepath.Dir(file), ".pushstore")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	made := filepath.Join(dir, "push.db")
	n, err := c.save(ctx, s, made)
	if err != nil {
		return err
	}
	// A nightly backup keeps one predecessor, so that it does not fill the
	// disk. But if the database has lost most of its data, the last good backup
	// gets a name that the next night does not use again.
	kept := file + ".previous"
	if n < old-n {
		kept = file + time.Now().Format(".until-20060102-150405.000")
		c.warn("the database has far fewer registrations than the backup that is replaced")
	}
	if exists {
		if _, _, err := c.findBackup(ctx, kept); err != nil {
			return err
		}
		if err := os.Rename(file, kept); err != nil {
			return err
		}
		defer c.printf("The old backup, with %s, is now %s\n",
			words.Plural(old, "registration"), kept)
	}
	if err := os.Rename(made, file); err != nil {
		return err
	}
	c.printf("%s written to %s\n", words.Plural(n, "registration"), file)
	return nil
}

// findBackup reports whether a file is a backup, and returns the number of its
// registrations. A file that is missing or empty is not a backup. For any other
// file, findBackup returns an error.
func (c *cli) findBackup(ctx context.Context, file string) (n int, exists bool, err error) {
	if err := c.refuseDatabase(file); err != nil {
		return 0, false, err
	}
	// A backup has no log. SQLite would also apply the log to the new file.
	if log, err := os.Stat(file + "-wal"); err == nil && log.Size() > 0 {
		return 0, false, fmt.Errorf("%s is not a backup: %[1]s-wal shows that it is in use", file)
	}
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return 0, false, nil
	case err != nil:
		return 0, false, err
	case !info.Mode().IsRegular():
		return 0, false, fmt.Errorf("%s is not a regular file", file)
	case info.Size() == 0:
		return 0, false, nil
	}
	// With the parameter immutable, SQLite neither writes nor locks anything.
	db, err := sql.Open("sqlite", "file:"+url.PathEscape(file)+"?immutable=1")
	if err != nil {
		return 0, false, err
	}
	defer db.Close()
	n, err = c.count(ctx, db, file)
	if err != nil {
		return 0, false, err
	}
	var other string
	const query = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB " +
		"'sqlite_*' AND name NOT IN ($1||'registrations', $1||'kept', $1||'schema')"
	if db.QueryRowContext(ctx, query, c.prefix).Scan(&other) != sql.ErrNoRows {
		return 0, false, fmt.Errorf("%s is not a backup: it has the table %q", file, other)
	}
	return n, true, nil
}

// count returns the number of registrations in an SQLite file.
func (c *cli) count(ctx context.Context, db *sql.DB, file string) (n int, err error) {
	err = db.QueryRowContext(ctx, "SELECT count(*) FROM "+c.prefix+"registrations").Scan(&n)
	if err != nil {
		return 0, fmt.Errorf("%s is not a backup (%w); nothing was changed", file, err)
	}
	return n, nil
}

// restore replaces all data of s with the data of a file, and does not change
// the file. If there is a write-ahead log beside the file, restore reads the
// log too.
func (c *cli) restore(ctx context.Context, s *sqlstore.Store, file string) error {
	if err := c.refuseDatabase(file); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "pushstore")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	copied := filepath.Join(dir, "push.db")
	if err := copyFile(copied, file); err != nil {
		return err
	}
	if err := copyFile(copied+"-wal", file+"-wal"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	db, err := sqlite.Open(copied)
	if err != nil {
		return err
	}
	defer db.Close()
	n, err := c.count(ctx, db, file)
	if err != nil {
		return err
	}
	if n == 0 {
		c.warn(file + " has no registrations, so no phone will be notified")
	}
	from, err := c.openFile(ctx, db)
	if err != nil {
		return err
	}
	undo, err := c.saveForUndo(ctx, s)
	if err != nil {
		return fmt.Errorf("nothing was changed, because the current data cannot be saved: %w", err)
	}
	// Even after an error, the transaction may have been committed.
	defer c.printf("To undo this, restore %s\n", undo)
	if _, err := s.Replace(ctx, from); err != nil {
		return err
	}
	c.printf("%s written to the database\n", words.Plural(n, "registration"))
	return nil
}

// saveForUndo writes all data of s to a new file, and returns its name. The
// file is beside the database, or for PostgreSQL in the current folder. If that
// folder is read-only, the file is in the folder for temporary files.
func (c *cli) saveForUndo(ctx context.Context, s *sqlstore.Store) (string, error) {
	dir := filepath.Dir(c.database)
	if postgresName.MatchString(c.database) {
		dir = "."
	}
	pattern := time.Now().Format("before-restore-20060102-150405-*.db")
	f, err := os.CreateTemp(dir, pattern)
	if err != nil {
		f, err = os.CreateTemp("", pattern)
	}
	if err != nil {
		return "", err
	}
	_ = f.Close() // nothing was written
	if _, err := c.save(ctx, s, f.Name()); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}

// save writes all data of s to a new or empty SQLite file, and returns the
// number of registrations.
func (c *cli) save(ctx context.Context, s *sqlstore.Store, file string) (n int, err error) {
	db, err := sqlite.Open(file)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	to, err := c.openFile(ctx, db)
	if err != nil {
		return 0, err
	}
	return to.Replace(ctx, s)
}

// openFile returns the Store of an SQLite file, and upgrades its tables.
func (c *cli) openFile(ctx context.Context, db *sql.DB) (*sqlstore.Store, error) {
	options := &sqlstore.Options{Prefix: c.prefix, CacheSize: -1}
	return sqlstore.Open(ctx, db, sqlstore.SQLite, options)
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
