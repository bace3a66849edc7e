package push

import (
	"maps"
	"slices"
	"sync"
)

// This file records which shelves an Engine holds. engine_handover.go has the
// overview.

// A shelfSet contains the shelves that an Engine holds. One is its home. A
// snapshot on any other one is a stray. The Engine restores it, and deletes it
// with the account's next write. A shelfSet is safe for simultaneous use.
type shelfSet struct {
	mu   sync.Mutex
	home int
	held map[int]*shelf
	// areAlike is set if the Keeper returns the same snapshots for all shelves.
	// There is then nothing to take over.
	areAlike bool
}

// A shelf is an element of a shelfSet.
type shelf struct {
	number int
	// restored contains the accounts that need not be restored again if the
	// reading is repeated. Only the goroutine that reads the shelf uses it.
	restored map[string]bool

	// The shelfSet's mu guards the fields below.
	isRead bool
	strays map[string]bool // by account
}

// hold replaces the shelves with those of LeaseStatus.Shelves. The home stays
// if it is among them.
func (ss *shelfSet) hold(numbers []int) {
	if len(numbers) == 0 {
		return
	}
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.held == nil {
		ss.held = make(map[int]*shelf)
	}
	maps.DeleteFunc(ss.held, func(n int, _ *shelf) bool { return !slices.Contains(numbers, n) })
	for _, n := range numbers {
		if ss.held[n] == nil {
			ss.held[n] = &shelf{number: n, restored: map[string]bool{}, strays: map[string]bool{}}
		}
	}
	if ss.held[ss.home] == nil {
		ss.home = numbers[0]
	}
}

// forget removes a shelf that was vacated.
func (ss *shelfSet) forget(number int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	delete(ss.held, number)
}

// nextUnread returns a shelf that has yet to be read, or nil. The home comes
// first, because moving a stray replaces the account's snapshot there.
func (ss *shelfSet) nextUnread() *shelf {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.areAlike {
		return nil
	}
	if home := ss.held[ss.home]; !home.isRead {
		return home
	}
	for _, s := range ss.held {
		if !s.isRead {
			return s
		}
	}
	return nil
}

// markRead records that all accounts of s are restored.
func (ss *shelfSet) markRead(s *shelf) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s.isRead = true
	s.restored = nil
}

// markAllAlike sets areAlike.
func (ss *shelfSet) markAllAlike() {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.areAlike = true
}

// noteRestored records that an account was restored from s.
func (ss *shelfSet) noteRestored(s *shelf, account string) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s.number != ss.home {
		s.strays[account] = true
	}
}

// placesOf returns the home, and the other shelves that have the account.
func (ss *shelfSet) placesOf(account string) (home int, others []int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for n, s := range ss.held {
		if n != ss.home && s.strays[account] {
			others = append(others, n)
		}
	}
	return ss.home, others
}

// noteMoved records that the account was deleted from the given shelves.
func (ss *shelfSet) noteMoved(account string, from []int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for _, n := range from {
		if s := ss.held[n]; s != nil {
			delete(s.strays, account)
		}
	}
}

// emptied returns the shelves that the Engine no longer needs.
func (ss *shelfSet) emptied() (numbers []int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for n, s := range ss.held {
		if n != ss.home && (s.isRead || ss.areAlike) && len(s.strays) == 0 {
			numbers = append(numbers, n)
		}
	}
	return numbers
}
