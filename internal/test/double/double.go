// Package double contains the Store and the Publisher that the tests of all
// modules use in place of a database and a push service. It also has a log file
// and a certificate for them.
//
// A Publisher that needs no record is a push.PublisherFunc. A Store that only
// hides the optional abilities of s is struct{ push.Store }{s}.
package double

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push"
)

// Publisher records notifications, and replies as the test decides. The zero
// value accepts every notification. The methods are safe for simultaneous use.
type Publisher struct {
	// Reply returns the result of a publish, and may block. If nil, the publish
	// succeeds. Use SetReply to change it while the Publisher is in use.
	Reply func(ctx context.Context, n *push.Notification) error

	mu        sync.Mutex
	published []push.Notification
	accepted  map[string]int
}

// Publish records a shallow copy of n, and then calls Reply.
func (p *Publisher) Publish(ctx context.Context, n *push.Notification) error {
	recorded := *n
	p.mu.Lock()
	p.published = append(p.published, recorded)
	reply := p.Reply
	p.mu.Unlock()

	if reply != nil {
		if err := reply(ctx, n); err != nil {
			return err
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.accepted == nil {
		p.accepted = make(map[string]int)
	}
	p.accepted[recorded.Account] += recorded.Count
	return nil
}

// SetReply replaces Reply for the publishes that begin from now on.
func (p *Publisher) SetReply(reply func(ctx context.Context, n *push.Notification) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Reply = reply
}

// Published returns the recorded notifications, oldest first. It includes those
// whose publish has failed or has not ended.
func (p *Publisher) Published() []push.Notification {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.published)
}

// Take is like Published, but also forgets the notifications.
func (p *Publisher) Take() []push.Notification {
	p.mu.Lock()
	defer p.mu.Unlock()
	published := p.published
	p.published = nil
	return published
}

// Accepted returns the sum of Count over the successful publishes of an
// account. Take does not reset it.
func (p *Publisher) Accepted(account string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.accepted[account]
}

// A Hook is called before a method of a Store, with the name of that method.
// The account is empty for Kept, Revive, Disabled and Count. A Hook may block.
// If it returns an error, the method returns that error and changes nothing.
type Hook func(ctx context.Context, method, account string) error

// ErrDown is the error of the Hook that Failing returns.
var ErrDown = errors.New("connection refused")

// Failing returns a Hook that makes the given methods fail with ErrDown while
// down is set. Without methods, it applies to all.
func Failing(down *atomic.Bool, methods ...string) Hook {
	return only(methods, func(context.Context) error {
		if down.Load() {
			return ErrDown
		}
		return nil
	})
}

// Slow returns a Hook that delays the given methods by d, even if their context
// is done. Without methods, it applies to all.
func Slow(d time.Duration, methods ...string) Hook {
	return only(methods, func(context.Context) error {
		time.Sleep(d)
		return nil
	})
}

// Hanging returns a Hook that blocks the given methods until release is closed.
// They fail if their context is done first, which is the only way out if
// release is nil. Without methods, it applies to all.
func Hanging(release <-chan struct{}, methods ...string) Hook {
	return only(methods, func(ctx context.Context) error {
		select {
		case <-release:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// only returns a Hook that calls f for the given methods, or for all if none is
// given.
func only(methods []string, f func(context.Context) error) Hook {
	return func(ctx context.Context, method, _ string) error {
		if len(methods) > 0 && !slices.Contains(methods, method) {
			return nil
		}
		return f(ctx)
	}
}

// Store wraps another Store, with faults that a test controls. It hides the
// optional abilities of the inner Store; see Full and Cached. Do not change its
// fields while it is in use.
type Store struct {
	// Store is the inner Store.
	push.Store
	// Before is called first in each method, if it is not nil.
	Before Hook

	// Each of these functions, if it is not nil, is called instead of the
	// method of the inner Store. OnKeep and OnKept need Full.
	OnList   func(ctx context.Context, account string) ([]push.Registration, error)
	OnEnable func(ctx context.Context, r push.Registration, limit int) ([]push.Registration, error)
	OnRemove func(ctx context.Context, account string, k push.Key) ([]push.Key, error)
	OnUpdate func(ctx context.Context, account string, k push.Key, u push.Update) error
	OnKeep   func(ctx context.Context, account string, state []byte) error
	OnKept   func(ctx context.Context) iter.Seq2[push.Kept, error]
}

// NewStore returns a Store that wraps an empty push.MemoryStore. The Hook may
// be nil.
func NewStore(before Hook) *Store {
	return &Store{Store: push.NewMemoryStore(), Before: before}
}

// WithoutKeeper returns an empty push.MemoryStore that is not a push.Keeper.
// So Engine.Close sends all that it can, and reports the rest.
func WithoutKeeper() push.Store {
	return &struct {
		*push.MemoryStore
		Keep struct{} // hides the method
	}{MemoryStore: push.NewMemoryStore()}
}

func (s *Store) before(ctx context.Context, method, account string) error {
	if s.Before == nil {
		return nil
	}
	return s.Before(ctx, method, account)
}

// List implements push.Store.
func (s *Store) List(ctx context.Context, account string) ([]push.Registration, error) {
	if err := s.before(ctx, "List", account); err != nil {
		return nil, err
	}
	if s.OnList != nil {
		return s.OnList(ctx, account)
	}
	return s.Store.List(ctx, account)
}

// Enable implements push.Store.
func (s *Store) Enable(ctx context.Context, r push.Registration,
	limit int) ([]push.Registration, error) {
	if err := s.before(ctx, "Enable", r.Account); err != nil {
		return nil, err
	}
	if s.OnEnable != nil {
		return s.OnEnable(ctx, r, limit)
	}
	return s.Store.Enable(ctx, r, limit)
}

// Remove implements push.Store.
func (s *Store) Remove(ctx context.Context, account string, k push.Key) ([]push.Key, error) {
	if err := s.before(ctx, "Remove", account); err != nil {
		return nil, err
	}
	if s.OnRemove != nil {
		return s.OnRemove(ctx, account, k)
	}
	return s.Store.Remove(ctx, account, k)
}

// Update implements push.Store.
func (s *Store) Update(ctx context.Context, account string, k push.Key, u push.Update) error {
	if err := s.before(ctx, "Update", account); err != nil {
		return err
	}
	if s.OnUpdate != nil {
		return s.OnUpdate(ctx, account, k, u)
	}
	return s.Store.Update(ctx, account, k, u)
}

// Full returns s with the optional abilities, except for Cached. The inner
// Store must have those that are called, as a push.MemoryStore does.
func (s *Store) Full() FullStore { return FullStore{s} }

// FullStore is a Store that is also a push.Keeper, a push.Reviver and a
// push.DisabledLister, and that counts its registrations.
type FullStore struct{ *Store }

// Keep implements push.Keeper.
func (s FullStore) Keep(ctx context.Context, account string, state []byte) error {
	if err := s.before(ctx, "Keep", account); err != nil {
		return err
	}
	if s.OnKeep != nil {
		return s.OnKeep(ctx, account, state)
	}
	return s.Store.Store.(push.Keeper).Keep(ctx, account, state)
}

// Kept implements push.Keeper.
func (s FullStore) Kept(ctx context.Context) iter.Seq2[push.Kept, error] {
	if err := s.before(ctx, "Kept", ""); err != nil {
		return func(yield func(push.Kept, error) bool) { yield(push.Kept{}, err) }
	}
	if s.OnKept != nil {
		return s.OnKept(ctx)
	}
	return s.Store.Store.(push.Keeper).Kept(ctx)
}

// Revive implements push.Reviver.
func (s FullStore) Revive(ctx context.Context, r push.Revival) ([]string, error) {
	if err := s.before(ctx, "Revive", ""); err != nil {
		return nil, err
	}
	return s.Store.Store.(push.Reviver).Revive(ctx, r)
}

// Disabled implements push.DisabledLister.
func (s FullStore) Disabled(ctx context.Context, limit int) ([]push.Registration, error) {
	if err := s.before(ctx, "Disabled", ""); err != nil {
		return nil, err
	}
	return s.Store.Store.(push.DisabledLister).Disabled(ctx, limit)
}

// Count returns the number of registrations by state.
func (s FullStore) Count(ctx context.Context) (push.RegistrationCounts, error) {
	if err := s.before(ctx, "Count", ""); err != nil {
		return push.RegistrationCounts{}, err
	}
	return s.Store.Store.(counter).Count(ctx)
}

type counter interface {
	Count(context.Context) (push.RegistrationCounts, error)
}

// Cached returns s with a method Cached that calls f. The Engine still finds
// the other abilities of s.
func Cached(s push.Store, f func(account string) ([]push.Registration, bool)) push.Store {
	return &cachedStore{Store: s, cached: f}
}

type cachedStore struct {
	push.Store
	cached func(account string) ([]push.Registration, bool)
}

func (s *cachedStore) Cached(account string) ([]push.Registration, bool) {
	return s.cached(account)
}

func (s *cachedStore) Unwrap() push.Store { return s.Store }
