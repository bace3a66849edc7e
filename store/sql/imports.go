package sqlstore

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/xmpp-push/push"
)

// This file imports the registrations of another server.

// Import stores registrations from another server, in one transaction. If s
// already has one of them, Import replaces it only by one that was enabled
// later. Import does not limit the registrations of an account. For
// Filter.Before, the import counts as use. Each call stores a record of its
// time, so do not call Import for each user.
func (s *Store) Import(ctx context.Context, rs []push.Registration) error {
	defer s.ForgetAll()
	source := func(yield func(push.Registration, error) bool) {
		for i := range rs {
			// After a stalled statement, the caller may be using rs again.
			if err := ctx.Err(); err != nil {
				yield(push.Registration{}, err)
				return
			}
			if !yield(rs[i], nil) {
				return
			}
		}
	}
	return s.write(ctx, "", func(ctx context.Context, t *tx) error {
		if err := s.allowBulk(ctx, t.Tx); err != nil {
			return err
		}
		return s.importAll(ctx, t, source)
	})
}

// ImportFrom is like Import, for registrations that are not all in memory. If
// source yields an error, ImportFrom stores nothing and returns that error. It
// iterates over source again if it has to repeat the transaction. With
// PostgreSQL, source may take up to ten minutes for a registration.
//
// source runs on another goroutine, and a panic there becomes an error.
// ImportFrom waits for source even after ctx has ended. So unlike Import, it
// also waits for a statement that the driver does not cancel.
func (s *Store) ImportFrom(ctx context.Context, source iter.Seq2[push.Registration, error]) error {
	defer s.ForgetAll()
	// write can return before the change does. So busy holds a value while
	// source runs, and for good once ImportFrom has returned.
	busy := make(chan struct{}, 1)
	defer func() { busy <- struct{}{} }()
	return s.write(ctx, "", func(ctx context.Context, t *tx) error {
		if err := s.allowBulk(ctx, t.Tx); err != nil {
			return err
		}
		select {
		case busy <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		defer func() { <-busy }()
		return s.importAll(ctx, t, source)
	})
}

// importAll makes the change of an import in a transaction.
func (s *Store) importAll(ctx context.Context, t *tx,
	source iter.Seq2[push.Registration, error]) error {
	query := upsert + " WHERE excluded.enabled > {registrations}.enabled"
	enabled := never
	count := 0
	for r, err := range source {
		if err != nil {
			return err
		}
		count++
		if count == page { // a small import should not outdate all accounts
			if err := t.pauseLog(ctx); err != nil {
				return err
			}
		}
		if err := s.importOne(ctx, t, query, r); err != nil {
			return fmt.Errorf("sqlstore: import %s: %w", r.Account, err)
		}
		enabled = enabled.union(period{nanos(r.Enabled), nanos(r.Enabled)})
	}
	return recordImport(ctx, t, enabled)
}

func (s *Store) importOne(ctx context.Context, t *tx, query string, r push.Registration) error {
	if len(r.Account)+len(r.Service)+len(r.Node) > MaxKey {
		return ErrTooLong
	}
	sealed, err := s.sealer.sealSecrets(&r)
	if err != nil {
		return err
	}
	row := record{Registration: r, secrets: sealed}
	_, err = t.exec(ctx, query, row.values()...)
	return err
}

// The code below records when registrations were imported, for Filter.Before.
//
// Some apps enable push only once. So a phone that is used daily can be
// imported with an enable that is years old, and without a successful publish.
//
// The table of registrations has no column for the time of the import, and a
// new version of the tables would lock out older servers. So each import adds
// one row to the table of pending notifications. The row has no account, so
// servers skip it. Its owner contains the time of the import, and its state is
// the period in which the imported registrations were enabled.

// A period is a range of times in the form of nanos, including both ends.
type period struct{ first, last int64 }

var (
	never  = period{math.MaxInt64, math.MinInt64}
	always = period{math.MinInt64, math.MaxInt64}
)

// union returns the shortest period that contains p and q.
func (p period) union(q period) period {
	return period{min(p.first, q.first), max(p.last, q.last)}
}

// importOwner returns the owner of the row for an import at the given time.
// Owners sort by that time.
func importOwner(at int64) string { return fmt.Sprintf("%s%019d", importRecord, at) }

// recordImport records that registrations which were enabled in the period p
// are imported now.
func recordImport(ctx context.Context, t *tx, p period) error {
	if p == never {
		return nil
	}
	state := fmt.Append(nil, p.first, p.last)
	_, err := t.exec(ctx, upsertKept, importOwner(nanos(time.Now())), "", state, "")
	return err
}

// importedSince returns the period in which the registrations of all imports
// since the given time were enabled.
func (s *Store) importedSince(ctx context.Context, since time.Time) (period, error) {
	const condition = "owner > $1 AND owner < $2 AND account = '' ORDER BY owner"
	rows := s.keptRows(ctx, condition, func(last keptRow) []any {
		return []any{max(last.owner, importOwner(nanos(since))), importOwner(math.MaxInt64)}
	})
	all := never
	for r, err := range rows {
		if err != nil {
			return never, err
		}
		all = all.union(parseImport(r.state))
	}
	return all, nil
}

// parseImport returns the period in the record of an import.
//
// An earlier version recorded the undo of a purge too, and added a third
// number: the last successful publish of the restored registrations. An undo
// spares no device. But if that number is zero, it looks just like an import.
func parseImport(state []byte) period {
	var p period
	var succeeded int64
	n, _ := fmt.Sscan(string(state), &p.first, &p.last, &succeeded)
	switch {
	case n < 2:
		return always // in doubt, no device is purged
	case succeeded != 0:
		return never
	}
	return p
}
