// Package checkpoint keeps the main file of an SQLite database complete, for
// people who copy that file by hand.
//
// SQLite moves its write-ahead log into the main file only after 1,000 pages,
// which takes a small server months. Until then, a copy of the main file alone
// is empty. The checkpoints of this package wait for no other connection, and
// do not shorten the log, because a full disk would not give its space back.
package checkpoint

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

const (
	// delay is how long a change stays only in the log.
	delay = 30 * time.Second
	// MaxBytes is the size up to which a Planner makes checkpoints. A checkpoint
	// damages a copy that is under way. A larger file takes so long to copy that
	// this would happen too often.
	MaxBytes = 10 << 20
)

// A Planner makes a checkpoint soon after a database has changed. A nil Planner
// does nothing. It is safe for simultaneous use.
type Planner struct {
	db        *sql.DB
	driver    *hostcall.Func // recovers the driver's panics
	isPlanned atomic.Bool
}

// New returns a Planner for db, which must be an SQLite file.
func New(db *sql.DB) *Planner {
	return &Planner{db: db, driver: hostcall.New("the SQL driver", nil)}
}

// Plan must be called after each transaction. It does not block.
func (p *Planner) Plan() {
	if p == nil || p.isPlanned.Swap(true) {
		return
	}
	time.AfterFunc(delay, func() {
		p.isPlanned.Store(false)
		_ = p.driver.Guard(p.runPlanned) // the next transaction plans another one
	})
}

// runPlanned makes a checkpoint, unless the file is too large. If a reader or
// another checkpoint is in its way, it plans the next one.
func (p *Planner) runPlanned() error {
	ctx, cancel := context.WithTimeout(context.Background(), delay)
	defer cancel()
	const query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
	var size int64
	if err := p.db.QueryRowContext(ctx, query).Scan(&size); err != nil || size > MaxBytes {
		return err
	}
	isHindered, err := p.run(ctx)
	if isHindered {
		p.Plan()
	}
	return err
}

// run makes a checkpoint. It does nothing if SQLite's own checkpoints are off,
// as tools that replicate the log require.
func (p *Planner) run(ctx context.Context) (isHindered bool, err error) {
	var automatic int
	err = p.db.QueryRowContext(ctx, "PRAGMA wal_autocheckpoint").Scan(&automatic)
	if err != nil || automatic == 0 {
		return false, err
	}
	var isBusy bool
	var frames, moved int
	row := p.db.QueryRowContext(ctx, "PRAGMA wal_checkpoint(PASSIVE)")
	err = row.Scan(&isBusy, &frames, &moved)
	return isBusy || moved < frames, err
}

// Finish is called when a server stops. It completes the main file whatever its
// size, because the program may end without closing the database. It ignores
// errors, because the log still has all changes.
//
// Finish also lets SQLite leave an empty log when the database is closed. A copy
// of the folder then replaces the log of an earlier copy, which would damage the
// newer file. Other programs should leave no log, because they may run as
// another user than the server.
func (p *Planner) Finish(ctx context.Context) {
	if p == nil {
		return
	}
	_, _ = p.run(ctx)
	// The connection that is closed last decides.
	for range max(p.db.Stats().Idle, 1) {
		conn, err := p.db.Conn(ctx)
		if err != nil {
			return
		}
		defer conn.Close() // only then, so that the next connection is another one
		keepEmptyLog(ctx, conn)
	}
}

// keepEmptyLog sets SQLITE_FCNTL_PERSIST_WAL if the driver is modernc.org/sqlite.
func keepEmptyLog(ctx context.Context, conn *sql.Conn) {
	type control interface {
		FileControlPersistWAL(database string, mode int) (int, error)
	}
	var isKept bool
	_ = conn.Raw(func(c any) error {
		if file, ok := c.(control); ok {
			_, err := file.FileControlPersistWAL("main", 1)
			isKept = err == nil
		}
		return nil
	})
	if isKept { // with any limit, closing empties the log (sqlite3WalClose)
		_, _ = conn.ExecContext(ctx, "PRAGMA journal_size_limit = 67108864")
	}
}
