package sqlstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// This file records the holders of shelves for PostgreSQL. An advisory lock
// would end with its connection, and would not pass a pooler.
//
// Each shelf with a holder has a row without an account in the table of pending
// notifications. Its column key_id has the holder's token, and is empty after
// the holder's end. Its state is a heartbeat, which each survey renews.
//
// Limit: A process that starts takes a living holder for dead if that holder has
// not reached the database for leaseExpiry, or has just lost the connection of
// its last heartbeat.

const (
	// leaseExpiry is the age of a heartbeat at which its holder counts as dead.
	leaseExpiry = 10 * time.Second
	// minBeatAge is the age at which a survey renews a heartbeat.
	minBeatAge = 2 * time.Second
	// firstTakeWait is how long a start waits for a write.
	firstTakeWait = time.Second
)

// leasePrefix begins the owner of each such row, and isLease is the SQL
// condition for them.
const (
	leasePrefix = " lease "
	isLease     = "account = '' AND owner LIKE '" + leasePrefix + "%'"
)

// These SQL expressions are parts of a heartbeat.
const (
	databaseTime  = "(extract(epoch FROM clock_timestamp()) * 1000)::bigint"
	databaseStart = "(extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint"
	// newHeartbeat needs the result of process.String in $3, and that of
	// keepsConnections in $6.
	newHeartbeat = "convert_to(concat_ws(' ', " + databaseTime + ", " + databaseStart +
		", CASE WHEN $6::boolean THEN pg_backend_pid() ELSE 0 END, $3::text), 'UTF8')"
)

// A heartbeat shows that the holder of a shelf was alive. Its times are by the
// database's clock, in milliseconds.
type heartbeat struct {
	at            int64
	databaseStart int64 // when the database server that has stored it was started
	// backend is the database's process for the holder's connection. It is zero
	// if the holder may close that connection while it runs.
	backend int
	process process
}

// leaseRow is the row of a shelf, as a survey has read it.
type leaseRow struct {
	owner, token string
	state        []byte
	readAt       int64 // by the database's clock
}

// heartbeat returns the state. If that is damaged, it is very old.
func (row *leaseRow) heartbeat() (b heartbeat) {
	_, _ = fmt.Sscan(string(row.state), &b.at, &b.databaseStart, &b.backend,
		&b.process.space, &b.process.pid, &b.process.id)
	return b
}

// age returns the age of the heartbeat when the row was read.
func (row *leaseRow) age() time.Duration {
	return time.Duration(row.readAt-row.heartbeat().at) * time.Millisecond
}

// rowRegister implements register.
type rowRegister struct {
	s     *Store
	stem  string // the owner of each row, without the shelf's number
	token string
	rows  map[int]leaseRow // the result of the latest survey
	// taken has the lease's shelves, each with the row that it had before.
	taken map[int]leaseRow
	// isStarting is set until the survey that follows the first take.
	isStarting bool
	// steadySince is the time since which all surveys have succeeded, or zero.
	steadySince time.Time
}

func newRowRegister(s *Store, host string) *rowRegister {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", s.options.Owner, host))
	r := &rowRegister{
		s:     s,
		stem:  fmt.Sprintf("%s%x ", leasePrefix, sum[:8]),
		token: rand.Text(),
		taken: make(map[int]leaseRow),
	}
	openTokens.Store(r.token, true)
	return r
}

// openTokens contains the tokens of this process's leases that have not ended.
// The next Engine of the process thus knows of an end that had no time to reach
// the database.
var openTokens sync.Map

func (r *rowRegister) expires() bool { return true }

func (r *rowRegister) survey(ctx context.Context) (map[int]shelfState, error) {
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
func (r *rowRegister) renewAndJudge(ctx context.Context) (map[int]shelfState, error) {
	if err := r.readRows(ctx); err != nil {
		return nil, err
	}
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
		if states[n] != shelfUnused {
			continue
		}
		isAlive, err := r.isAlive(ctx, row)
		if err != nil {
			return nil, err
		}
		states[n] = shelfAbandoned
		if isAlive {
			states[n] = shelfForeign
		}
	}
	return states, nil
}

// readRows sets r.rows.
func (r *rowRegister) readRows(ctx context.Context) error {
	const query = "SELECT owner, key_id, state, " + databaseTime +
		" FROM {kept} WHERE owner > $1 AND owner < $2 AND account = ''"
	result, err := r.s.db.QueryContext(ctx, r.s.fillTables(query), r.stem, r.stem+afterDigits)
	if err != nil {
		return err
	}
	rows, err := collect(result, func(row *leaseRow) error {
		return result.Scan(&row.owner, &row.token, &row.state, &row.readAt)
	})
	if err != nil {
		return err
	}
	r.rows = make(map[int]leaseRow)
	for _, row := range rows {
		if n, err := strconv.Atoi(strings.TrimPrefix(row.owner, r.stem)); err == nil {
			r.rows[n] = row
		}
	}
	return nil
}

// extend renews the heartbeat of a taken shelf. It returns false if another
// lease has taken the shelf since.
func (r *rowRegister) extend(ctx context.Context, shelf int) (ok bool, err error) {
	row, exists := r.rows[shelf]
	before := r.taken[shelf]
	isUnwritten := row.token == before.token && bytes.Equal(row.state, before.state)
	switch {
	case row.token == r.token && row.age() < minBeatAge:
		return true, nil
	case row.token == r.token, isUnwritten, !exists:
		return r.write(ctx, shelf)
	}
	return false, nil
}

// write stores the token and a heartbeat for a shelf, unless its row has changed
// since the survey.
func (r *rowRegister) write(ctx context.Context, shelf int) (ok bool, err error) {
	const upsert = "INSERT INTO {kept} (owner, account, key_id, state) VALUES ($1, '', $2, " +
		newHeartbeat + `) ON CONFLICT (owner, account) DO UPDATE
		SET key_id = excluded.key_id, state = excluded.state
		WHERE {kept}.key_id = $2 OR {kept}.key_id = $4 AND {kept}.state = $5`
	was := r.rows[shelf]
	n, err := r.s.execAlone(ctx, upsert, fmt.Sprint(r.stem, shelf), r.token, thisProcess().String(),
		was.token, was.state, keepsConnections(r.s.db))
	return n > 0, err
}

// keepsConnections reports whether db has so far kept the connections that it
// has just used. With its default settings, it closes all but two after a burst.
func keepsConnections(db *sql.DB) bool {
	stats := db.Stats()
	return stats.MaxIdleClosed == 0 && stats.MaxLifetimeClosed == 0
}

// isAlive reports whether the holder of a row may be alive.
func (r *rowRegister) isAlive(ctx context.Context, row leaseRow) (bool, error) {
	beat := row.heartbeat()
	isRunning := beat.process.isRunning()
	_, isOpen := openTokens.Load(row.token)
	hasEnded := row.token == "" || beat.process == thisProcess() && !isOpen
	switch {
	case hasEnded, row.token == r.token, isRunning == push.FactNo:
		return false, nil
	case !r.isStarting:
		// After an outage of the database, the holder needs time to come back.
		wasDown := r.steadySince.IsZero() || time.Since(r.steadySince) < leaseExpiry
		return wasDown || row.age() < leaseExpiry, nil
	case row.age() >= leaseExpiry:
		return false, nil
	case isRunning == push.FactYes, beat.backend == 0:
		return true, nil
	}
	// A restart after a kill should not wait for the expiry. The connection says
	// nothing if the database has been restarted or replaced since.
	const query = "SELECT EXISTS (SELECT FROM pg_stat_get_activity($1::int)) OR " +
		databaseStart + " <> $2::bigint"
	var mayBeConnected bool
	result := r.s.db.QueryRowContext(ctx, query, beat.backend, beat.databaseStart)
	err := result.Scan(&mayBeConnected)
	return mayBeConnected, err
}

// take counts a shelf as taken at the start even if the write fails, so that a
// read-only or locked table holds up no notification. The next survey repeats
// the write.
func (r *rowRegister) take(ctx context.Context, shelf int) (ok bool, err error) {
	if r.isStarting {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, firstTakeWait)
		defer cancel()
	}
	ok, err = r.write(ctx, shelf)
	if err != nil && !r.isStarting {
		return false, err
	}
	if !ok && err == nil {
		return false, nil
	}
	r.taken[shelf] = r.rows[shelf]
	return true, nil
}

func (r *rowRegister) vacate(ctx context.Context, shelf int) error {
	const remove = "DELETE FROM {kept} WHERE owner = $1 AND account = '' AND key_id = $2"
	if _, err := r.s.execAlone(ctx, remove, fmt.Sprint(r.stem, shelf), r.token); err != nil {
		return err
	}
	delete(r.taken, shelf)
	return nil
}

func (r *rowRegister) end(ctx context.Context) error {
	openTokens.Delete(r.token)
	const abandon = `UPDATE {kept} SET key_id = ''
		WHERE owner > $1 AND owner < $2 AND account = '' AND key_id = $3`
	_, err := r.s.execAlone(ctx, abandon, r.stem, r.stem+afterDigits, r.token)
	return err
}
