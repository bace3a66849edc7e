package sqlstore

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// This file reads and writes the rows of lease_rows.go in PostgreSQL.
//
// Each shelf with a holder has a leaseRecord. Its column key_id has the holder's
// token, and is empty after the holder's end. Its state is a heartbeat: the
// database's time in milliseconds, two numbers, and the holder's process. The
// numbers are written as zeros, and ignored.

// leaseRow is the row of a shelf, as a survey has read it.
type leaseRow struct {
	token  string
	state  []byte
	readAt int64 // by the database's clock, in milliseconds
}

// heartbeat returns the age of the state when the row was read, and its writer.
// A damaged state is very old.
func (row *leaseRow) heartbeat() (age time.Duration, by process) {
	var at, unused int64
	_, _ = fmt.Sscan(string(row.state), &at, &unused, &unused, &by.space, &by.pid, &by.id)
	return time.Duration(row.readAt-at) * time.Millisecond, by
}

// A leaseTable contains the rows of one Host and Owner.
type leaseTable interface {
	// read returns all rows, by their shelves.
	read(ctx context.Context) (map[int]leaseRow, error)
	// write stores a token and a new heartbeat for a shelf. It returns false
	// instead if the shelf has a row with another token that differs from was.
	write(ctx context.Context, shelf int, token string, was leaseRow) (ok bool, err error)
	// remove deletes the row of a shelf, if it has the token.
	remove(ctx context.Context, shelf int, token string) error
	// abandon clears the token in all rows that have it.
	abandon(ctx context.Context, token string) error
}

// postgresLeases implements leaseTable.
type postgresLeases struct {
	s    *Store
	stem string // the owner of each row, without the shelf's number
}

func newPostgresLeases(s *Store, host string) postgresLeases {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", s.options.Owner, host))
	return postgresLeases{s: s, stem: fmt.Sprintf("%s%x ", leaseRecord, sum[:8])}
}

const databaseTime = "(extract(epoch FROM clock_timestamp()) * 1000)::bigint"

func (t postgresLeases) read(ctx context.Context) (map[int]leaseRow, error) {
	const query = "SELECT owner, key_id, state, " + databaseTime +
		" FROM {kept} WHERE owner > $1 AND owner < $2 AND account = ''"
	result, err := t.s.db.QueryContext(ctx, t.s.fillTables(query), t.stem, t.stem+afterDigits)
	if err != nil {
		return nil, err
	}
	type ownedRow struct {
		owner string
		leaseRow
	}
	list, err := collect(result, func(row *ownedRow) error {
		return result.Scan(&row.owner, &row.token, &row.state, &row.readAt)
	})
	if err != nil {
		return nil, err
	}
	rows := make(map[int]leaseRow)
	for _, row := range list {
		if n, err := strconv.Atoi(strings.TrimPrefix(row.owner, t.stem)); err == nil {
			rows[n] = row.leaseRow
		}
	}
	return rows, nil
}

func (t postgresLeases) write(ctx context.Context, shelf int, token string,
	was leaseRow) (ok bool, err error) {
	const heartbeat = "convert_to(concat_ws(' ', " + databaseTime + ", 0, 0, $3::text), 'UTF8')"
	const upsert = "INSERT INTO {kept} (owner, account, key_id, state) VALUES ($1, '', $2, " +
		heartbeat + `) ON CONFLICT (owner, account) DO UPDATE
		SET key_id = excluded.key_id, state = excluded.state
		WHERE {kept}.key_id = $2 OR {kept}.key_id = $4 AND {kept}.state = $5`
	owner := fmt.Sprint(t.stem, shelf)
	n, err := t.s.execAlone(ctx, upsert, owner, token, thisProcess().String(), was.token, was.state)
	return n > 0, err
}

func (t postgresLeases) remove(ctx context.Context, shelf int, token string) error {
	const remove = "DELETE FROM {kept} WHERE owner = $1 AND account = '' AND key_id = $2"
	_, err := t.s.execAlone(ctx, remove, fmt.Sprint(t.stem, shelf), token)
	return err
}

func (t postgresLeases) abandon(ctx context.Context, token string) error {
	const abandon = `UPDATE {kept} SET key_id = ''
		WHERE owner > $1 AND owner < $2 AND account = '' AND key_id = $3`
	_, err := t.s.execAlone(ctx, abandon, t.stem, t.stem+afterDigits, token)
	return err
}
