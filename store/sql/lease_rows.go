package sqlstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"sync"
	"time"
)

// This file records the holders of shelves for PostgreSQL. An advisory lock
// would end with its connection, and would not pass a pooler. So each holder has
// a row with a heartbeat (lease_table.go), which its surveys renew.
//
// A holder that has not ended its lease counts as dead when its heartbeat has
// expired. There are two proofs that save this wait:
//
//   - Its process ran on this machine, and is gone (lease_process.go).
//   - It ran in this process, and its end has not reached the database.
//
// A closed connection proves nothing, because pools close connections too.
//
// Limit: A process that starts takes a living holder for dead if that holder has
// not reached the database for leaseExpiry.

const (
	// leaseExpiry is the age of a heartbeat at which its holder counts as dead.
	leaseExpiry = 10 * time.Second
	// minBeatAge is the age at which a survey renews a heartbeat.
	minBeatAge = 2 * time.Second
	// firstTakeWait is how long a start waits for a write.
	firstTakeWait = time.Second
)

// rowLedger implements ledger.
type rowLedger struct {
	table leaseTable
	token string
	rows  map[int]leaseRow // the result of the latest survey
	// taken has the lease's shelves, each with the row that it had before.
	taken map[int]leaseRow
	// isStarting is set until the survey that follows the first take.
	isStarting bool
	// steadySince is the time since which all surveys have succeeded, or zero.
	steadySince time.Time
}

func newRowLedger(table leaseTable) *rowLedger {
	r := &rowLedger{table: table, token: rand.Text(), taken: make(map[int]leaseRow)}
	openTokens.Store(r.token, true)
	return r
}

// openTokens contains the tokens of this process's leases that have not ended.
var openTokens sync.Map

func (r *rowLedger) expires() bool { return true }

func (r *rowLedger) survey(ctx context.Context) (map[int]shelfState, error) {
	r.isStarting = len(r.taken) == 0 && (r.isStarting || r.rows == nil)
	states, err := r.renewAndJudge(ctx)
	if err != nil {
		r.steadySince = time.Time{}
	} else if r.steadySince.IsZero() {
		r.steadySince = time.Now()
	}
	return states, err
}

// renewAndJudge does the work of survey.
func (r *rowLedger) renewAndJudge(ctx context.Context) (map[int]shelfState, error) {
	rows, err := r.table.read(ctx)
	if err != nil {
		return nil, err
	}
	r.rows = rows
	states := make(map[int]shelfState)
	for n := range r.taken {
		ok, err := r.extend(ctx, n)
		if err != nil {
			return nil, err
		}
		states[n] = shelfOwn
		if !ok {
			states[n] = shelfForeign
			delete(r.taken, n)
		}
	}
	for n, row := range r.rows {
		switch {
		case states[n] != shelfUnused:
		case r.isAlive(row):
			states[n] = shelfForeign
		default:
			states[n] = shelfAbandoned
		}
	}
	return states, nil
}

// extend renews the heartbeat of a taken shelf. It returns false if another
// lease has taken the shelf since.
func (r *rowLedger) extend(ctx context.Context, shelf int) (ok bool, err error) {
	row, exists := r.rows[shelf]
	before := r.taken[shelf]
	isUnwritten := row.token == before.token && bytes.Equal(row.state, before.state)
	age, _ := row.heartbeat()
	switch {
	case row.token == r.token && age < minBeatAge:
		return true, nil
	case row.token == r.token, isUnwritten, !exists:
		return r.table.write(ctx, shelf, r.token, row)
	}
	return false, nil
}

// isAlive reports whether the holder of a row may be alive.
func (r *rowLedger) isAlive(row leaseRow) bool {
	age, by := row.heartbeat()
	_, isOpen := openTokens.Load(row.token)
	hasEnded := row.token == "" || by == thisProcess() && !isOpen
	// After an outage of the database, the holder needs time to come back.
	wasDown := r.steadySince.IsZero() || time.Since(r.steadySince) < leaseExpiry
	switch {
	case hasEnded, by.isDead():
		return false
	case row.token == r.token: // a write that seemed to fail
		return false
	case wasDown && !r.isStarting:
		return true
	}
	return age < leaseExpiry
}

// take counts a shelf as taken at the start even if the write fails, so that a
// read-only or locked table holds up no notification. The next survey repeats
// the write.
func (r *rowLedger) take(ctx context.Context, shelf int) (ok bool, err error) {
	if r.isStarting {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, firstTakeWait)
		defer cancel()
	}
	ok, err = r.table.write(ctx, shelf, r.token, r.rows[shelf])
	if err != nil && !r.isStarting {
		return false, err
	}
	if !ok && err == nil {
		return false, nil
	}
	r.taken[shelf] = r.rows[shelf]
	return true, nil
}

func (r *rowLedger) vacate(ctx context.Context, shelf int) error {
	if err := r.table.remove(ctx, shelf, r.token); err != nil {
		return err
	}
	delete(r.taken, shelf)
	return nil
}

func (r *rowLedger) end(ctx context.Context) error {
	openTokens.Delete(r.token)
	return r.table.abandon(ctx, r.token)
}
