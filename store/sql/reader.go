package sqlstore

import (
	"context"
	"slices"
	"strings"
	"sync"
)

// This file reads several accounts with one query. Reads that begin while a
// query is running wait for it, and then share the next one.
//
// After a restart, a message to all users makes the Engine read every account.
// With SQLite, a query costs the process several times as much as a row.

const (
	// groupSize limits the accounts of one query.
	groupSize = 64
	// maxGroups limits the waiting groups. Further callers make their own
	// queries.
	maxGroups = 64
)

// selectAccounts is like selectAccount, for groupSize accounts.
var selectAccounts = "SELECT " + columns + " FROM {registrations} WHERE account IN (?" +
	strings.Repeat(", ?", groupSize-1) + ")"

// reader collects reads into groups.
type reader struct {
	mu      sync.Mutex // guards the fields below
	busy    bool       // a query is running
	waiting []*group   // oldest first
}

// group contains accounts that are read with one query.
type group struct {
	accounts []any
	// done is closed when records is set. records is nil if the query has
	// failed.
	done    chan struct{}
	records map[string][]record
}

// readRecords returns the rows of an account.
func (s *Store) readRecords(ctx context.Context, account string) ([]record, error) {
	if s.prepared == nil {
		return s.readAlone(ctx, account)
	}
	g, first := s.reader.join(account)
	if first {
		defer func() {
			if g := s.reader.next(); g != nil {
				go s.readGroups(g)
			}
		}()
	}
	if g == nil {
		return s.readAlone(ctx, account)
	}
	select {
	case <-g.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if g.records == nil { // the error may concern another account, or be transient
		return s.readAlone(ctx, account)
	}
	return g.records[account], nil
}

// readAlone reads the rows of an account with a query of its own.
func (s *Store) readAlone(ctx context.Context, account string) (records []record, err error) {
	err = s.retry(ctx, func() error {
		rows, err := s.queryAccount(ctx, account)
		if err != nil {
			return err
		}
		records, err = scan(rows)
		return err
	})
	return records, err
}

// readGroups reads g, and then the waiting groups.
func (s *Store) readGroups(g *group) {
	for ; g != nil; g = s.reader.next() {
		g.records = s.readGroup(g.accounts)
		close(g.done)
	}
}

// readGroup returns the rows of some accounts, or nil after an error.
func (s *Store) readGroup(accounts []any) map[string][]record {
	args := make([]any, groupSize) // the rest is NULL, which matches no row
	copy(args, accounts)
	rows, err := s.prepared[selectAccounts].Query(args...)
	if err != nil {
		return nil
	}
	records, err := scan(rows)
	if err != nil {
		return nil
	}
	byAccount := make(map[string][]record, len(accounts))
	for _, r := range records {
		byAccount[r.Account] = append(byAccount[r.Account], r)
	}
	return byAccount
}

// join adds an account to a waiting group, and returns that group. If it
// returns nil, the caller must make its own query. If first is set, later reads
// wait for that query, and the caller must call next when it has ended.
func (r *reader) join(account string) (g *group, first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.busy {
		r.busy = true
		return nil, true
	}
	if n := len(r.waiting); n == 0 || len(r.waiting[n-1].accounts) == groupSize {
		if n == maxGroups {
			return nil, false
		}
		r.waiting = append(r.waiting, &group{done: make(chan struct{})})
	}
	g = r.waiting[len(r.waiting)-1]
	g.accounts = append(g.accounts, account)
	return g, false
}

// next is called when a query has ended. It returns the group that the caller
// must read now, or nil.
func (r *reader) next() *group {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.waiting) == 0 {
		r.busy = false
		return nil
	}
	g := r.waiting[0]
	r.waiting = slices.Delete(r.waiting, 0, 1)
	return g
}
