package sqlstore

import (
	"context"
	"fmt"
	"math"
	"time"
)

// This file records when registrations were imported, for Filter.Before.
//
// Some apps enable push only once. So a phone that is used daily can be
// imported with an enable that is years old, and without a successful publish.
//
// The table of registrations has no column for the time of the import, and a
// new version of the tables would lock out older servers. So each import adds
// one row to the table of pending notifications. The row has no account, so
// servers skip it. Its owner contains the time of the import, and its state is
// a period. The undo of a purge is recorded like an import.

// A period describes the registrations that were enabled from first to last,
// and have had no successful publish after succeeded. The times have the form
// of nanos.
type period struct{ first, last, succeeded int64 }

var (
	never  = period{first: math.MaxInt64, last: math.MinInt64}
	always = period{math.MinInt64, math.MaxInt64, math.MaxInt64}
)

// union returns the shortest period that contains p and q.
func (p period) union(q period) period {
	return period{min(p.first, q.first), max(p.last, q.last), max(p.succeeded, q.succeeded)}
}

// with returns the shortest period that contains p and the records.
func (p period) with(records []record) period {
	for i := range records {
		enabled := nanos(records[i].Enabled)
		p = p.union(period{enabled, enabled, nanos(records[i].Health.Succeeded)})
	}
	return p
}

// importOwner returns the owner of the row for an import at the given time.
// Owners sort by that time.
func importOwner(at int64) string { return fmt.Sprintf(" imported %019d", at) }

// recordImport records that the registrations of p were imported at the given
// time. It replaces an earlier record with that time.
func recordImport(ctx context.Context, t *tx, at time.Time, p period) error {
	if p == never {
		return nil
	}
	state := fmt.Append(nil, p.first, p.last, p.succeeded)
	_, err := t.exec(ctx, upsertKept, importOwner(nanos(at)), "", state, "")
	return err
}

// importedSince returns the period of all imports since the given time.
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
		var p period
		// Older versions write and read only the first two numbers.
		if n, _ := fmt.Sscan(string(r.state), &p.first, &p.last, &p.succeeded); n < 2 {
			p = always // in doubt, no device is purged
		}
		all = all.union(p)
	}
	return all, nil
}
