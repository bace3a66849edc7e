package sqlstore

import (
	"context"
	"fmt"
)

// This file names the records in the table {kept}.
//
// The table is for the states of accounts. The Store's own records are there
// too, because a new table would need a new version, which older programs
// refuse. They have no account, and their owner begins with a space. So a
// program skips the kinds that it does not know.
//
//	kind           rest of owner          account  key_id     state
//	(shelf 0)      Options.Owner          a JID    its key    an account's state
//	shelfRecord    shelf, Options.Owner   a JID    its key    an account's state
//	leaseRecord    hash, shelf                     the token  a heartbeat
//	seedRecord                                                LeaseStatus.Seed
//	repliesRecord  time, random, process           its key    a batch of replies
//	importRecord   time                                       a period
//
// Earlier versions also write the owner " changed", so no new kind may use it.

// A recordKind is the beginning of the column owner.
type recordKind = string

const (
	shelfRecord   recordKind = " shelf "    // see lease.go
	leaseRecord   recordKind = " lease "    // see lease_table.go
	seedRecord    recordKind = " seed"      // see lease.go
	repliesRecord recordKind = " replies "  // see replies.go
	importRecord  recordKind = " imported " // see imports.go
)

// afterDigits follows all numbers in the order of texts.
const afterDigits = ":"

// isTransientRecord is the SQL condition for the records that belong to the
// running processes, and so to no copy of the table.
const isTransientRecord = "account = '' AND " +
	"(owner LIKE '" + leaseRecord + "%' OR owner LIKE '" + repliesRecord + "%')"

// maxLoneWrites limits the simultaneous statements of execAlone. If writes hang,
// the leases of many Hosts would otherwise leave no connection for reads.
const maxLoneWrites = 4

// execAlone runs a statement once, and returns the number of affected rows. It
// is for the records of running processes, which must not wait in the writer
// behind thousands of changes.
func (s *Store) execAlone(ctx context.Context, query string, args ...any) (int, error) {
	select {
	case s.loneWrites <- struct{}{}:
		defer func() { <-s.loneWrites }()
	case <-ctx.Done():
		return 0, fmt.Errorf("earlier writes have not returned: %w", ctx.Err())
	}
	conn, err := s.db.Conn(ctx)
	if err != nil {
		return 0, err
	}
	n, err := rowsAffected(conn.ExecContext(ctx, s.fillTables(query), args...))
	release(conn, err)
	return n, err
}
