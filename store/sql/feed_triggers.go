package sqlstore

import (
	"context"
	"database/sql"
	_ "embed"
	"errors"
	"fmt"
)

// This file maintains the log of changes and its triggers, whose SQL is in the
// folder triggers.
//
// They are not a migration, because older releases refuse tables of a higher
// version. Those releases keep working, and the triggers log their changes too.

var (
	//go:embed triggers/sqlite.sql
	sqliteTriggers string
	//go:embed triggers/postgres.sql
	postgresTriggers string
)

// AddTriggers adds the log of changes and its triggers, if any part of them is
// missing. Open usually does that, but only warns if it fails. With PostgreSQL,
// the role needs the rights of the tables' owner.
func (s *Store) AddTriggers(ctx context.Context) error {
	err := s.retry(ctx, func() error {
		if triggers, err := s.findTriggers(ctx, s.db); err != nil || triggers != 0 {
			return err
		}
		return s.addTriggers(ctx)
	})
	if err != nil {
		return fmt.Errorf("sqlstore: add the triggers: %w", err)
	}
	return nil
}

func (s *Store) addTriggers(ctx context.Context) (err error) {
	t, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer func() { t.close(err) }()
	if err := t.runScript(ctx, s.dialect.lockUpgrade); err != nil {
		return err
	}
	// Another node may have added them in the meantime.
	if triggers, err := s.findTriggers(ctx, t); err != nil || triggers != 0 {
		return err
	}
	if err := t.runScript(ctx, s.dialect.triggers); err != nil {
		return err
	}
	return t.Commit()
}

// pauseLog prepares t for changing many rows. With SQLite's triggers, that would
// take three times as long, and need a temporary file as large as the table. So
// pauseLog drops them, and Commit adds them again, which logs a change of all
// accounts. No other transaction finds them missing.
func (t *tx) pauseLog(ctx context.Context) error {
	if t.s.dialect.dropTriggers == "" {
		return nil
	}
	if triggers, err := t.s.findTriggers(ctx, t); err != nil || triggers == 0 {
		return err
	}
	t.isLogPaused = true
	return t.runScript(ctx, t.s.dialect.dropTriggers)
}

// A querier is a database or a transaction.
type querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// findTriggers returns the result of Dialect.findTriggers.
func (s *Store) findTriggers(ctx context.Context, q querier) (triggers int64, err error) {
	err = q.QueryRowContext(ctx, s.dialect.findTriggers, s.options.Prefix).Scan(&triggers)
	return triggers, err
}

// setUpFeed is the last step of Open.
func (s *Store) setUpFeed(ctx context.Context) error {
	if s.options.IgnoreTriggers {
		return nil
	}
	var p logPosition
	err := s.retry(ctx, func() (err error) {
		p, err = s.readPosition(ctx)
		return err
	})
	if err != nil {
		return err
	}
	switch {
	case p.triggers != 0:
	case s.options.KeepSchema:
		s.warnOfTriggers(nil)
	default: // the first call of Changes finds the new triggers
		if err := s.AddTriggers(ctx); err != nil {
			s.warnOfTriggers(err)
		}
	}
	s.feed.begin()
	s.feed.end(p.cursor())
	return nil
}

// handleMissingTriggers is called once a minute while the triggers are missing.
// from is the position that the caller of Changes had.
func (s *Store) handleMissingTriggers(ctx context.Context, from logPosition) {
	if from.triggers != 0 {
		s.warnOfTriggers(nil)
	}
	// SQLite's triggers fail each change if somebody has dropped only the log.
	// PostgreSQL's do not, and pg_restore may be about to create them again.
	mayAdd := !s.options.KeepSchema && !s.options.IgnoreTriggers
	if mayAdd && s.dialect.name == sqliteDialect.name {
		_ = s.addTriggers(ctx) // the warning has the remedy
	}
}

// warnOfTriggers warns that the triggers are missing. The cause can be nil.
func (s *Store) warnOfTriggers(cause error) {
	text := "the triggers that log changes are missing, so a server notices changes by other " +
		"programs only after a minute; as the owner of the tables, run `pushstore migrate`"
	if cause != nil {
		text += fmt.Sprintf(" (%v)", errors.Unwrap(cause))
	}
	warn("%s", text)
}

// freeLog deletes all rows of the log but the latest, and reports whether there
// were any. On a full disk, that makes room for logging a removal. An Engine
// that has not read those rows reads all its accounts again.
func (s *Store) freeLog(ctx context.Context) bool {
	const statement = "DELETE FROM {changes} WHERE id < (SELECT max(id) FROM {changes})"
	var deleted int
	err := s.retry(ctx, func() (err error) {
		deleted, err = rowsAffected(s.db.ExecContext(ctx, s.fillTables(statement)))
		return err
	})
	return err == nil && deleted > 0
}
