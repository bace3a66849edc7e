package sqlstore

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file lists, counts, deletes and revives the registrations of all
// accounts, for operators.

// All returns the registrations that f selects, ordered by account, service and
// node, without their Options. It reads page by page and does not use the
// cache. Changes that are made meanwhile may or may not be included. The
// iteration ends after the first error.
func (s *Store) All(ctx context.Context, f Filter) iter.Seq2[push.Registration, error] {
	return func(yield func(push.Registration, error) bool) {
		where, args, err := s.whereClause(ctx, f)
		if err != nil {
			yield(push.Registration{}, fmt.Errorf("sqlstore: list all: %w", err))
			return
		}
		for p, err := range s.pages(ctx, f.Account) {
			var records []record
			if err == nil {
				records, err = s.readPage(ctx, p, where, args...)
			}
			if err != nil {
				yield(push.Registration{}, fmt.Errorf("sqlstore: list all: %w", err))
				return
			}
			for i := range records {
				if !yield(records[i].Registration, nil) {
					return
				}
			}
		}
	}
}

// Filter selects registrations. A registration is selected if it matches every
// field that is set. The zero Filter selects all registrations.
type Filter struct {
	// Account and Service select registrations with these values.
	Account, Service string
	// Before selects registrations whose last enable and last successful
	// publish were both before this time. Successes are stored about once a
	// day.
	//
	// An import counts as use too. So Before spares a registration without a
	// successful publish if it was enabled between the oldest and the newest
	// registration that were imported after this time.
	//
	// The stored times are by the Engine's clock, which push.Engine describes.
	Before time.Time
	// Disabled selects disabled registrations only.
	Disabled bool
}

// whereClause returns an SQL condition for the fields of f, and the arguments
// of the condition. It ignores f.Account. The arguments are numbered from 7.
func (s *Store) whereClause(ctx context.Context, f Filter) (string, []any, error) {
	conditions := []string{"1 = 1"}
	var args []any
	add := func(condition string, values ...any) {
		var numbers []any
		for _, v := range values {
			args = append(args, v)
			numbers = append(numbers, spanArgs+len(args))
		}
		conditions = append(conditions, fmt.Sprintf(condition, numbers...))
	}
	if f.Service != "" {
		add("service = $%d", f.Service)
	}
	if !f.Before.IsZero() {
		add("enabled < $%d", nanos(f.Before))
		add("succeeded < $%d", nanos(f.Before))
		imported, err := s.importedSince(ctx, f.Before)
		if err != nil {
			return "", nil, err
		}
		add("NOT (succeeded = 0 AND enabled BETWEEN $%d AND $%d)", imported.first, imported.last)
	}
	if f.Disabled {
		conditions = append(conditions, "disabled <> 0")
	}
	return strings.Join(conditions, " AND "), args, nil
}

// Purge deletes the registrations that f selects and returns their number. It
// can be used while servers run. It deletes page by page, and keeps a
// registration that is enabled again meanwhile.
//
// If Purge fails, the rows of earlier pages have already been deleted. To
// delete everything about one account, use Remove.
func (s *Store) Purge(ctx context.Context, f Filter) (deleted int, err error) {
	if f == (Filter{}) {
		return 0, ErrFilter
	}
	where, args, err := s.whereClause(ctx, f)
	if err != nil {
		return 0, fmt.Errorf("sqlstore: purge: %w", err)
	}
	statement := "DELETE FROM {registrations} WHERE " + inSpan + " AND " + where
	for gone, err := range s.changePages(ctx, f.Account, statement, args...) {
		if err != nil {
			return deleted, fmt.Errorf("sqlstore: purge: %w", err)
		}
		deleted += len(gone)
	}
	return deleted, nil
}

var _ push.Reviver = (*Store)(nil)

// Revive implements push.Reviver. It changes the rows page by page and can be
// used while servers run.
func (s *Store) Revive(ctx context.Context, r push.Revival) (accounts []string, err error) {
	statement := `UPDATE {registrations}
		SET errors = 0, refusals = 0, failing = 0, disabled = 0, cause = ''
		WHERE disabled <> 0 AND disabled >= $7 AND service = $8 AND ` + inSpan
	args := []any{nanos(r.Since), r.Service}
	if r.Cause != "" {
		statement += " AND cause IN ($9, $10)"
		args = append(args, r.Cause, r.Cause+" (device is back)") // see push.Health
	}
	for changed, err := range s.changePages(ctx, r.Account, statement, args...) {
		// The pages are in order, but the changed rows of a page need not be.
		slices.SortFunc(changed, func(a, b row) int { return cmp.Compare(a.account, b.account) })
		for _, c := range changed {
			if len(accounts) == 0 || accounts[len(accounts)-1] != c.account {
				accounts = append(accounts, c.account)
			}
		}
		if err != nil {
			return accounts, fmt.Errorf("sqlstore: revive: %w", err)
		}
	}
	return accounts, nil
}

// Count returns the number of registrations in each state. Each call reads the
// whole table. For metrics, call Count about once a minute.
func (s *Store) Count(ctx context.Context) (c push.RegistrationCounts, err error) {
	err = s.retry(ctx, func() error {
		return s.db.QueryRowContext(ctx, s.fillTables(`SELECT
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals = 0 AND succeeded <> 0),
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals = 0 AND succeeded = 0),
	count(*) FILTER (WHERE disabled = 0 AND errors + refusals > 0),
	count(*) FILTER (WHERE disabled <> 0)
FROM {registrations}`)).Scan(&c.Enabled, &c.Untried, &c.Failing, &c.Disabled)
	})
	if err != nil {
		return c, fmt.Errorf("sqlstore: count: %w", err)
	}
	return c, nil
}

var _ push.DisabledLister = (*Store)(nil)

// Disabled implements push.DisabledLister. Each call reads the whole table.
func (s *Store) Disabled(ctx context.Context, limit int) (rs []push.Registration, err error) {
	const query = "SELECT " + columns + ` FROM {registrations} WHERE disabled <> 0
		ORDER BY disabled DESC, account, service, node LIMIT $1`
	rs, err = s.queryRegistrations(ctx, query, max(limit, 0))
	if err != nil {
		return nil, fmt.Errorf("sqlstore: list disabled registrations: %w", err)
	}
	return rs, nil
}
