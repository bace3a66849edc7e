package handover

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// This file records which shelves the owner holds. One is its home. The owner
// restores each stray, and deletes it with the account's next write.

// A Shelf is a shelf that the owner holds.
type Shelf struct {
	number int
	// offered contains the accounts that need not be restored again if the
	// reading is repeated. Only the goroutine that reads the shelf uses it.
	offered map[string]bool

	// The shelfSet's mu guards the fields below.
	isRead bool
	strays map[string]bool // by account
}

// Admit reports whether the reader of s sees the account for the first time.
func (s *Shelf) Admit(account string) bool {
	if s.offered[account] {
		return false
	}
	s.offered[account] = true
	return true
}

// ReadShelves calls read for each shelf that has not been read, until a call
// fails. Its context selects the shelf; see [ShelfOf]. Calls of ReadShelves
// must not overlap.
func (h *Handover[A]) ReadShelves(ctx context.Context,
	read func(context.Context, *Shelf) error) error {
	for s := h.shelves.nextUnread(); s != nil; s = h.shelves.nextUnread() {
		c := &choice{shelf: s.number}
		if err := read(c.in(ctx), s); err != nil {
			return err
		}
		h.checkHeeded(c)
		h.shelves.markRead(s)
	}
	h.releaseIfOver()
	return nil
}

// NoteRestored records that the owner has restored an account from s.
func (h *Handover[A]) NoteRestored(s *Shelf, account string) {
	h.overlap.extend()
	ss := &h.shelves
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s.number != ss.home {
		s.strays[account] = true
	}
}

// A Place says where an account's state is written, and where it is deleted.
type Place struct {
	home   int
	strays []int
}

// HasStrays reports whether the account has yet to be deleted from a shelf.
func (p Place) HasStrays() bool { return len(p.strays) > 0 }

// PlaceOf returns the Place for a state that includes all that the owner has
// restored of the account so far.
func (h *Handover[A]) PlaceOf(account string) Place {
	ss := &h.shelves
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.usesOnlyZero {
		return Place{}
	}
	p := Place{home: ss.home}
	for n, s := range ss.held {
		if n != ss.home && s.strays[account] {
			p.strays = append(p.strays, n)
		}
	}
	return p
}

// A Keeper stores a state on the shelf that [ShelfOf] returns. A nil state
// deletes the stored one.
type Keeper interface {
	Keep(ctx context.Context, account string, state []byte) error
}

// Keep stores the state of an account on the home, and only then deletes its
// strays. So a failure loses nothing.
func (h *Handover[A]) Keep(ctx context.Context, k Keeper, p Place, account string,
	state []byte) error {
	home := &choice{shelf: p.home}
	if err := k.Keep(home.in(ctx), account, state); err != nil {
		return err
	}
	if !h.checkHeeded(home) {
		return nil // the next calls would delete what this one has stored
	}
	for _, shelf := range p.strays {
		stray := &choice{shelf: shelf}
		if err := k.Keep(stray.in(ctx), account, nil); err != nil {
			return err
		}
		h.shelves.noteMoved(account, shelf)
	}
	return nil
}

// This part tells the database the shelf of a call.

// A choice travels in the context of a call, so that it passes the server's
// wrappers around the database.
type choice struct {
	shelf    int
	isHeeded atomic.Bool // the database has called ShelfOf
}

type choiceKey struct{}

// in returns a context for which ShelfOf returns c.shelf.
func (c *choice) in(ctx context.Context) context.Context {
	return context.WithValue(ctx, choiceKey{}, c)
}

// ShelfOf returns the shelf that a call with ctx is for, or 0.
func ShelfOf(ctx context.Context) int {
	c, ok := ctx.Value(choiceKey{}).(*choice)
	if !ok {
		return 0
	}
	c.isHeeded.Store(true)
	return c.shelf
}

var errIgnoresShelf = errors.New("Keep or Kept has not called ShelfOf with the Engine's context")

// checkHeeded reports whether a call that has succeeded has used the chosen
// shelf. A wrapper can drop the context, or store the states elsewhere. The call
// has then used shelf 0, so all later writes must use it too.
func (h *Handover[A]) checkHeeded(c *choice) bool {
	if c.isHeeded.Load() || h.cfg.Lease == nil {
		return true
	}
	if isFirst := h.shelves.useOnlyZero(); isFirst {
		h.cfg.Owner.Warn("push: phones can ring twice if two processes overlap", errIgnoresShelf)
	}
	return false
}

// A shelfSet contains the shelves that the owner holds. It is safe for
// simultaneous use.
type shelfSet struct {
	mu   sync.Mutex // guards the fields below
	home int
	held map[int]*Shelf
	// usesOnlyZero is set if the database ignores the choice of a shelf. All
	// states are then written on shelf 0, and none is deleted as a stray.
	usesOnlyZero bool
}

// hold replaces the shelves with those of Status.Shelves, and reports whether
// one of them is new. The home stays if it is among them.
func (ss *shelfSet) hold(numbers []int) (hasGained bool) {
	if len(numbers) == 0 {
		return false
	}
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.held == nil {
		ss.held = make(map[int]*Shelf)
	}
	maps.DeleteFunc(ss.held, func(n int, _ *Shelf) bool { return !slices.Contains(numbers, n) })
	for _, n := range numbers {
		if ss.held[n] == nil {
			ss.held[n] = &Shelf{number: n, offered: map[string]bool{}, strays: map[string]bool{}}
			hasGained = true
		}
	}
	if ss.held[ss.home] == nil {
		ss.home = numbers[0]
	}
	return hasGained
}

// forget removes a shelf that was vacated.
func (ss *shelfSet) forget(number int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	delete(ss.held, number)
}

// nextUnread returns a shelf that has yet to be read, or nil. The home comes
// first, because moving a stray replaces the account's state there.
func (ss *shelfSet) nextUnread() *Shelf {
	ss.mu.Lock()
	defer ss.mu.Unlock()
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
func (ss *shelfSet) markRead(s *Shelf) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s.isRead = true
	s.offered = nil
}

// useOnlyZero sets usesOnlyZero, and reports whether that is a change.
func (ss *shelfSet) useOnlyZero() (isFirst bool) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	isFirst = !ss.usesOnlyZero
	ss.usesOnlyZero = true
	return isFirst
}

// noteMoved records that the account was deleted from a shelf.
func (ss *shelfSet) noteMoved(account string, from int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.held[from]; s != nil {
		delete(s.strays, account)
	}
}

// emptied returns the shelves that the owner no longer needs.
func (ss *shelfSet) emptied() (numbers []int) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for n, s := range ss.held {
		if n != ss.home && s.isRead && (len(s.strays) == 0 || ss.usesOnlyZero) {
			numbers = append(numbers, n)
		}
	}
	return numbers
}
