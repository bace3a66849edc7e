package sqlstore

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"
)

// This file notices by itself that another program may have deleted a
// registration, so that a stolen phone falls silent without a Listener.
//
// Before the cache returns devices, the Store reads a mark that changes with
// each deletion, at most once in markInterval. If the mark has changed, the
// cached accounts with devices are read again. An idle Store reads nothing.
//
// The mark has two parts. The row of Announce shows the work of pushstore at
// once. The other part shows plain SQL and other servers. With SQLite, that is
// the time of the files' last change. With PostgreSQL, it is the statistics'
// count of deleted rows, which can lag by ten seconds (PGSTAT_IDLE_INTERVAL in
// src/backend/utils/activity/pgstat.c). The Store's own changes count too.

const (
	// markInterval is how long the Store trusts a mark, or an account that it
	// has read.
	markInterval = time.Second
	// markWait is how long callers wait for a mark. After that, and after an
	// error, the cache answers, as it does without a database.
	markWait = 200 * time.Millisecond
	// markTimeout limits the query for a mark.
	markTimeout = 5 * time.Second
)

// RereadAfter returns how long an Engine may notify a device without calling
// List again. See push.Store.
func (s *Store) RereadAfter() time.Duration { return 3 * time.Second }

// A deletionWatch contains the latest mark. It is safe for simultaneous use.
type deletionWatch struct {
	mu      sync.Mutex
	mark    string
	beganAt time.Time     // when the latest check began
	running chan struct{} // closed at the end of that check; nil afterwards
	// Accounts that were read before validFrom may have lost a device. A mark
	// can change before the commit is visible. So validFrom follows the checks
	// until settledAt, which is markInterval after the latest change.
	validFrom, settledAt time.Time
}

// judge reports whether devices that were read at the given time can be trusted.
// isKnown is false if that needs a check, or the end of one.
func (w *deletionWatch) judge(readAt time.Time) (isValid, isKnown bool) {
	if time.Since(readAt) < markInterval {
		return true, true
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	age := time.Since(w.beganAt)
	isKnown = age < markInterval
	if w.running != nil {
		isKnown = age >= markWait
	}
	return !readAt.Before(w.validFrom), isKnown
}

// isCurrent reports whether the cache may return l. It checks the mark if
// necessary.
func (s *Store) isCurrent(ctx context.Context, l listing) bool {
	if len(l.registrations) == 0 {
		return true
	}
	if isValid, isKnown := s.deletions.judge(l.readAt); isKnown {
		return isValid
	}
	select {
	case <-s.startCheck():
	case <-time.After(markWait):
	case <-ctx.Done():
	}
	isValid, _ := s.deletions.judge(l.readAt)
	return isValid
}

// startCheck starts to read the mark, unless that is under way. It returns a
// channel that is closed at the end.
func (s *Store) startCheck() <-chan struct{} {
	w := &s.deletions
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running != nil {
		return w.running
	}
	w.running = make(chan struct{})
	w.beganAt = time.Now()
	go func() {
		var mark string
		defer func() { w.endCheck(mark) }()
		_ = s.hostCode.Guard(func() (err error) {
			mark, err = s.readMark()
			return err
		})
	}()
	return w.running
}

// endCheck records the result of a check. The mark is empty after an error.
func (w *deletionWatch) endCheck(mark string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.running)
	w.running = nil
	if mark == "" {
		return
	}
	if mark != w.mark {
		w.mark = mark
		w.settledAt = w.beganAt.Add(markInterval)
	}
	w.validFrom = w.settledAt
	if w.beganAt.Before(w.settledAt) {
		w.validFrom = w.beganAt
	}
}

// readMark returns the current mark. It waits for no writer.
func (s *Store) readMark() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), markTimeout)
	defer cancel()
	query := "SELECT (" + selectNote + "), " + s.dialect.countDeleted
	var announced []byte
	var deleted int64
	row := s.db.QueryRowContext(ctx, s.fillTables(query), announceOwner)
	if err := row.Scan(&announced, &deleted); err != nil {
		return "", err
	}
	mark := fmt.Sprintf("%q %d", announced, deleted)
	if s.file != "" {
		mark += describeFile(s.file) + describeFile(s.file+"-wal")
	}
	return mark, nil
}

// describeFile returns a text that changes with a file. It does not open the
// file, because closing it would end SQLite's locks.
func describeFile(name string) string {
	info, err := os.Stat(name)
	if err != nil {
		return " none"
	}
	return fmt.Sprintf(" %d %d", info.Size(), info.ModTime().UnixNano())
}
