package double

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// LeaseExpiry is how long a Lease of Shelves lasts without a renewal.
const LeaseExpiry = 10 * time.Second

// Shelves is a push.MemoryStore that is also a push.Leaser, made as
// docs/stores.md describes. Each Engine needs its own wrapper around it, such as
// a FullStore, because New refuses a second Engine for one Keeper.
type Shelves struct {
	*push.MemoryStore // has the registrations, and shelf 0
	// Lasting makes a Lease last until its end, as a lock on a file does. An
	// idle Engine then renews it rarely, so that virtual weeks pass quickly.
	Lasting bool

	mu      sync.Mutex
	further map[int]*push.MemoryStore  // the other shelves
	holders map[string]map[int]holding // by Host and shelf
}

// holding says who holds a shelf, and for how long.
type holding struct {
	by    *lease
	until time.Time
}

// NewShelves returns Shelves that use s.
func NewShelves(s *push.MemoryStore) *Shelves {
	return &Shelves{
		MemoryStore: s,
		further:     make(map[int]*push.MemoryStore),
		holders:     make(map[string]map[int]holding),
	}
}

// Shelf returns a Keeper with the states of one shelf.
func (s *Shelves) Shelf(n int) push.Keeper {
	if n == 0 {
		return s.MemoryStore
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.further[n] == nil {
		s.further[n] = push.NewMemoryStore()
	}
	return s.further[n]
}

// Keep implements push.Keeper.
func (s *Shelves) Keep(ctx context.Context, account string, state []byte) error {
	return s.Shelf(push.ShelfOf(ctx)).Keep(ctx, account, state)
}

// Kept implements push.Keeper.
func (s *Shelves) Kept(ctx context.Context) iter.Seq2[push.Kept, error] {
	return s.Shelf(push.ShelfOf(ctx)).Kept(ctx)
}

// Remove implements push.Store.
func (s *Shelves) Remove(ctx context.Context, account string, k push.Key) ([]push.Key, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, shelf := range s.further {
		if _, err := shelf.Remove(ctx, account, k); err != nil {
			return nil, err
		}
	}
	return s.MemoryStore.Remove(ctx, account, k)
}

// Lease implements push.Leaser.
func (s *Shelves) Lease(host string) push.Lease {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.holders[host] == nil {
		s.holders[host] = make(map[int]holding)
	}
	return &lease{mu: &s.mu, holders: s.holders[host], isLasting: s.Lasting}
}

// lease implements push.Lease.
type lease struct {
	mu        *sync.Mutex
	holders   map[int]holding
	isLasting bool
	hasEnded  bool
}

func (l *lease) Renew(context.Context) (push.LeaseStatus, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hasEnded {
		return push.LeaseStatus{}, errors.New("the lease has ended")
	}
	now := time.Now()
	own := holding{by: l, until: now.Add(LeaseExpiry)}
	if l.isLasting {
		own.until = now.AddDate(100, 0, 0)
	}
	isOwn := func(h holding) bool { return h.by == l }
	if !slices.ContainsFunc(slices.Collect(maps.Values(l.holders)), isOwn) {
		lowest := 0
		for l.holders[lowest].until.After(now) {
			lowest++
		}
		l.holders[lowest] = own
	}
	status := push.LeaseStatus{Expires: !l.isLasting, Seed: "seed"}
	for _, n := range slices.Sorted(maps.Keys(l.holders)) {
		if h := l.holders[n]; !isOwn(h) && h.until.After(now) {
			status.Shared = true
			continue
		}
		l.holders[n] = own
		status.Shelves = append(status.Shelves, n)
	}
	return status, nil
}

func (l *lease) Vacate(_ context.Context, shelf int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holders[shelf].by == l {
		delete(l.holders, shelf)
	}
	return nil
}

func (l *lease) End(context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hasEnded = true
	for n, h := range l.holders {
		if h.by == l {
			l.holders[n] = holding{}
		}
	}
	return nil
}

// WithLeaser returns s with the ability push.Leaser of l.
func (s FullStore) WithLeaser(l push.Leaser) push.Store {
	return struct {
		FullStore
		push.Leaser
	}{s, l}
}
