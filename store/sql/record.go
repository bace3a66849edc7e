package sqlstore

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file converts between registrations and their rows.

// record is a row of the table of registrations. Its Options and Wishes are
// only in secrets.
type record struct {
	push.Registration
	secrets
}

// row is the primary key of a row.
type row struct {
	account string
	push.Key
}

func (r *row) values() []any { return []any{&r.account, &r.Service, &r.Node} }

// These are the columns of the table of registrations. A new column also needs
// an element in record.values, and a migration for each dialect.
const (
	columns     = "account, service, node, " + dataColumns
	dataColumns = "options, wishes, key_id, client, enabled, " +
		"errors, refusals, failing, succeeded, disabled, cause"
)

// values returns pointers to the values of the columns, in their order. They
// are the arguments for reading or writing a row.
func (r *record) values() []any {
	h := &r.Health
	return []any{
		&r.Account, &r.Service, &r.Node,
		&r.options, &r.wishes, &r.keyID, &r.Client, (*nanoTime)(&r.Enabled),
		&h.Errors, &h.Refusals,
		(*nanoTime)(&h.Failing), (*nanoTime)(&h.Succeeded), (*nanoTime)(&h.Disabled), &h.Cause,
	}
}

const selectAccount = "SELECT " + columns + " FROM {registrations} WHERE account = $1"

var upsert = insertStatement("{registrations}", columns, 1) +
	" ON CONFLICT (account, service, node) DO UPDATE SET (" + dataColumns + ") = " +
	"(excluded." + strings.ReplaceAll(dataColumns, ", ", ", excluded.") + ")"

// insertStatement returns a statement that inserts the given number of rows.
// Its parameters have the form "($1, $2), ($3, $4)".
func insertStatement(table, columns string, rows int) string {
	width := strings.Count(columns, ",") + 1
	var b strings.Builder
	fmt.Fprintf(&b, "INSERT INTO %s (%s) VALUES ", table, columns)
	for i := range rows * width {
		switch {
		case i == 0:
			b.WriteString("(")
		case i%width == 0:
			b.WriteString("), (")
		default:
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "$%d", i+1)
	}
	b.WriteString(")")
	return b.String()
}

// scan reads all rows of a query for columns, and closes them. It takes both
// results of the query.
func scan(rows *sql.Rows, err error) ([]record, error) {
	if err != nil {
		return nil, err
	}
	return collect(rows, func(r *record) error { return rows.Scan(r.values()...) })
}

// queryOnce runs a query outside of a transaction, and returns its rows. values
// returns pointers to the places for the columns of a row.
func queryOnce[T any](ctx context.Context, s *Store, values func(*T) []any,
	query string, args ...any) ([]T, error) {
	rows, err := s.db.QueryContext(ctx, s.fillTables(query), args...)
	if err != nil {
		return nil, err
	}
	return collect(rows, func(row *T) error { return rows.Scan(values(row)...) })
}

// queryAll is like queryOnce, but tries again after a transient error.
func queryAll[T any](ctx context.Context, s *Store, values func(*T) []any,
	query string, args ...any) (all []T, err error) {
	err = s.retry(ctx, func() (err error) {
		all, err = queryOnce(ctx, s, values, query, args...)
		return err
	})
	return all, err
}

// queryRegistrations runs a query for columns. It leaves the secrets out.
func (s *Store) queryRegistrations(ctx context.Context, query string,
	args ...any) ([]push.Registration, error) {
	records, err := queryAll(ctx, s, (*record).values, query, args...)
	rs := make([]push.Registration, len(records))
	for i := range records {
		rs[i] = records[i].Registration
	}
	return rs, err
}

// collect calls read with a new value for each row, and returns these values.
// It closes the rows.
func collect[T any](rows *sql.Rows, read func(*T) error) ([]T, error) {
	defer rows.Close()
	var all []T
	for rows.Next() {
		var zero T
		all = append(all, zero)
		if err := read(&all[len(all)-1]); err != nil {
			return nil, err
		}
	}
	return all, rows.Err()
}

// decrypt returns the registrations of the records, and an error for each
// record that it cannot read.
func (s *Store) decrypt(records []record) (rs []push.Registration, corrupt []*CorruptError) {
	for i := range records {
		r := records[i].Registration
		if err := s.sealer.unsealSecrets(records[i].secrets, &r); err != nil {
			corrupt = append(corrupt, &CorruptError{r.Account, r.Key, err})
			continue
		}
		rs = append(rs, r)
	}
	return rs, corrupt
}

// storableCause replaces characters that the database cannot store. The cause
// comes from the host's Publisher and may contain anything.
func (s *Store) storableCause(cause string) string {
	if s.lacksCharacters {
		cause = strings.Map(func(r rune) rune {
			if r > '~' {
				return '?'
			}
			return r
		}, cause)
	}
	return strings.ReplaceAll(strings.ToValidUTF8(cause, "?"), "\x00", "?")
}

// nanos returns t in the form that the database stores: Unix time in
// nanoseconds, or 0 for the zero time.
func nanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// nanoTime is a time in the same form. It implements sql.Scanner and
// driver.Valuer.
type nanoTime time.Time

func (t nanoTime) Value() (driver.Value, error) { return nanos(time.Time(t)), nil }

func (t *nanoTime) Scan(value any) error {
	n, ok := value.(int64)
	if !ok {
		return fmt.Errorf("a time is stored as %T, not as an integer", value)
	}
	*t = nanoTime{}
	if n != 0 {
		*t = nanoTime(time.Unix(0, n).UTC())
	}
	return nil
}
