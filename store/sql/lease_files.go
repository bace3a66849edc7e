package sqlstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"

	"github.com/xmpp-push/push/internal/system/filelock"
)

// This file records the holders of shelves for SQLite.
//
// A lease holds a shelf while it locks the shelf's file, which is empty and lies
// beside the database. The system unlocks it when the process dies. So a lease
// needs no statement, and waits for no writer. A file without a lock shows that
// its shelf is abandoned.

// lookAhead is how many numbers beyond the highest known shelf a survey tries.
// Listing the folder would take long if it has many other files.
//
// Limit: If more processes than this have overlapped, one can overlook the shelf
// of another, which then waits for the next start.
const lookAhead = 4

// fileLedger implements ledger.
type fileLedger struct {
	stem string // the name of each file, without the shelf's number
	// held has the locked files by their shelves. A file is nil if it could not
	// be opened.
	held map[int]*os.File
	// watched has the shelves that another lease held when it was last seen.
	watched map[int]bool
	warning sync.Once
}

func newFileLedger(s *Store, host string) *fileLedger {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", s.options.Prefix, s.options.Owner, host))
	return &fileLedger{
		stem:    fmt.Sprintf("%s-lease-%x-", s.file, sum[:6]),
		held:    make(map[int]*os.File),
		watched: make(map[int]bool),
	}
}

func (r *fileLedger) name(shelf int) string { return fmt.Sprint(r.stem, shelf) }

func (r *fileLedger) expires() bool { return false }

// survey reports all other shelves as abandoned, because only take can tell
// whether a file is locked. A watched shelf counts even if its file is gone,
// because its holder may not have seen this lease.
func (r *fileLedger) survey(context.Context) (map[int]shelfState, error) {
	states := make(map[int]shelfState)
	highest := 0
	for n := range r.watched {
		states[n] = shelfAbandoned
		highest = max(highest, n)
	}
	for n := range r.held {
		states[n] = shelfOwn
		highest = max(highest, n)
	}
	for n := 0; n <= highest+lookAhead; n++ {
		if states[n] == shelfUnused && fileExists(r.name(n)) {
			states[n] = shelfAbandoned
			highest = max(highest, n)
		}
	}
	return states, nil
}

func fileExists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// take counts a shelf as taken if its file cannot be opened, so that the stored
// notifications are sent.
func (r *fileLedger) take(_ context.Context, shelf int) (ok bool, err error) {
	f, err := lockFile(r.name(shelf))
	if errors.Is(err, errFileLocked) {
		r.watched[shelf] = true
		return false, nil
	}
	if err != nil {
		r.warning.Do(func() {
			warn("phones can ring twice if two processes overlap, because a file cannot be "+
				"locked: %v", err)
		})
	}
	delete(r.watched, shelf)
	r.held[shelf] = f
	return true, nil
}

var errFileLocked = errors.New("the file is locked")

// lockFile locks a file, which it creates if necessary.
func lockFile(name string) (*os.File, error) {
	for {
		f, err := os.OpenFile(name, os.O_RDONLY|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		ok, err := filelock.Try(f)
		if err == nil && !ok {
			err = errFileLocked
		}
		if err != nil {
			_ = f.Close()
			return nil, err
		}
		if !isRemoved(f) {
			return f, nil
		}
		_ = filelock.Close(f) // its last holder has removed it meanwhile
	}
}

// isRemoved reports whether the name of f no longer leads to f.
func isRemoved(f *os.File) bool {
	named, err := os.Stat(f.Name())
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	open, err := f.Stat()
	return err == nil && !os.SameFile(named, open)
}

// vacate removes the file before it unlocks it, or it could remove the file of
// the next holder. Windows refuses that, so there the order is reversed, and it
// refuses to remove a file that the next holder has opened.
func (r *fileLedger) vacate(_ context.Context, shelf int) error {
	f := r.held[shelf]
	delete(r.held, shelf)
	if f == nil {
		return nil
	}
	err := os.Remove(f.Name())
	_ = filelock.Close(f)
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return nil
}

// end leaves the files only if another process may be running. A process that
// starts later finds the shelves by their rows.
func (r *fileLedger) end(ctx context.Context) error {
	states, _ := r.survey(ctx)
	isAlone := len(states) == len(r.held)
	for n, f := range r.held {
		if isAlone {
			_ = r.vacate(ctx, n)
		} else if f != nil {
			_ = filelock.Close(f)
		}
	}
	clear(r.held)
	return nil
}
