package push

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/xmpp-push/push/internal/names"
)

// This file contains MemoryStore.

var (
	_ Keeper         = (*MemoryStore)(nil)
	_ Reviver        = (*MemoryStore)(nil)
	_ DisabledLister = (*MemoryStore)(nil)
)

// MemoryStore is a Store in memory. After a restart of the process it is empty,
// and phones are not notified until their clients enable push again. Some
// clients do that only when the user opens the app. Use a MemoryStore in tests,
// or if all clients enable push on every connect.
//
// Its methods do not fail and do not wait. A MemoryStore is safe for
// simultaneous use. The zero value is ready to use.
type MemoryStore struct {
	shards [256]memoryShard

	keptMu sync.Mutex
	kept   map[string][]byte
}

// memoryShard holds the registrations of some accounts, encoded by pack.
type memoryShard struct {
	mu       sync.RWMutex
	accounts names.Map[string]
	_        [24]byte // padding to a cache line
}

// NewMemoryStore returns an empty MemoryStore.
func NewMemoryStore() *MemoryStore { return new(MemoryStore) }

func (s *MemoryStore) shard(hash uint64) *memoryShard {
	return &s.shards[hash%uint64(len(s.shards))]
}

// List implements Store. It returns registrations in the order of their keys.
func (s *MemoryStore) List(_ context.Context, account string) ([]Registration, error) {
	hash := names.Hash(account)
	sh := s.shard(hash)
	if sh.accounts.Lacks(hash) {
		return nil, nil
	}
	sh.mu.RLock()
	packed := sh.accounts.Get(account)
	sh.mu.RUnlock()
	if packed == "" {
		return nil, nil
	}
	return unpack(account, packed), nil
}

// Enable implements Store.
func (s *MemoryStore) Enable(_ context.Context, r Registration, limit int) ([]Registration, error) {
	sh := s.shard(names.Hash(r.Account))
	sh.mu.Lock()
	defer sh.mu.Unlock()
	before := unpack(r.Account, sh.accounts.Get(r.Account))
	stored, write, evicted := Enroll(before, r, limit)
	if !write && len(evicted) == 0 {
		return before, nil
	}
	rs := slices.Clone(before)
	if i, ok := findRegistration(rs, r.Key); ok {
		rs[i] = stored
	} else {
		rs = slices.Insert(rs, i, stored)
	}
	rs = slices.DeleteFunc(rs, func(r Registration) bool { return slices.Contains(evicted, r.Key) })
	sh.set(r.Account, rs)
	return before, nil
}

// Remove implements Store.
func (s *MemoryStore) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if k.Service == "" {
		_ = s.Keep(ctx, account, nil) // the error is always nil
	}
	sh := s.shard(names.Hash(account))
	sh.mu.Lock()
	defer sh.mu.Unlock()
	var removed []Key
	rs := slices.DeleteFunc(unpack(account, sh.accounts.Get(account)), func(r Registration) bool {
		if k.Names(r.Key) {
			removed = append(removed, r.Key)
			return true
		}
		return false
	})
	sh.set(account, rs)
	return removed, nil
}

// Update implements Store.
func (s *MemoryStore) Update(_ context.Context, account string, k Key, u Update) error {
	sh := s.shard(names.Hash(account))
	sh.mu.Lock()
	defer sh.mu.Unlock()
	rs := unpack(account, sh.accounts.Get(account))
	i, ok := findRegistration(rs, k)
	if !ok {
		return ErrNotRegistered
	}
	rs[i].Health = u.Apply(rs[i].Health)
	sh.set(account, rs)
	return nil
}

// set replaces the registrations of an account. sh.mu must be held.
func (sh *memoryShard) set(account string, rs []Registration) {
	if len(rs) == 0 {
		sh.accounts.Delete(account)
		return
	}
	if sh.accounts.Get(account) == "" {
		account = strings.Clone(account) // the copy does not keep a whole stanza in memory
	}
	sh.accounts.Set(account, pack(rs))
}

// findRegistration returns the index of the registration with key k, or the
// index at which to insert it.
func findRegistration(rs []Registration, k Key) (int, bool) {
	compare := func(r Registration, k Key) int { return r.Key.Compare(k) }
	return slices.BinarySearchFunc(rs, k, compare)
}

// Keep implements Keeper. The state is available to a later Engine in the same
// process.
func (s *MemoryStore) Keep(_ context.Context, account string, state []byte) error {
	s.keptMu.Lock()
	defer s.keptMu.Unlock()
	if state == nil {
		delete(s.kept, account)
		return nil
	}
	if s.kept == nil {
		s.kept = make(map[string][]byte)
	}
	s.kept[strings.Clone(account)] = bytes.Clone(state)
	return nil
}

// Kept implements Keeper. It returns accounts in alphabetical order.
func (s *MemoryStore) Kept(context.Context) iter.Seq2[Kept, error] {
	return func(yield func(Kept, error) bool) {
		s.keptMu.Lock()
		all := maps.Clone(s.kept)
		s.keptMu.Unlock()
		for _, account := range slices.Sorted(maps.Keys(all)) {
			if !yield(Kept{account, bytes.Clone(all[account])}, nil) {
				return
			}
		}
	}
}

// Cached returns the result of List and true. See Store.
func (s *MemoryStore) Cached(account string) (rs []Registration, ok bool) {
	rs, _ = s.List(context.Background(), account)
	return rs, true
}

// forEach calls f for all registrations. It returns the error of ctx if ctx
// ends first.
func (s *MemoryStore) forEach(ctx context.Context, f func(Registration)) error {
	for i := range s.shards {
		if err := contextOrBackground(ctx).Err(); err != nil {
			return err
		}
		sh := &s.shards[i]
		sh.mu.RLock()
		for account, packed := range sh.accounts.All() {
			for _, r := range unpack(account, packed) {
				f(r)
			}
		}
		sh.mu.RUnlock()
	}
	return nil
}

// Count returns the number of registrations by state. It reads all of them.
func (s *MemoryStore) Count(ctx context.Context) (c RegistrationCounts, err error) {
	if err := s.forEach(ctx, func(r Registration) { c.Add(r.Health) }); err != nil {
		return RegistrationCounts{}, err
	}
	return c, nil
}

// Revive implements Reviver.
func (s *MemoryStore) Revive(_ context.Context, r Revival) (accounts []string, err error) {
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		for account, packed := range sh.accounts.All() {
			rs := unpack(account, packed)
			found := false
			for i := range rs {
				if r.Chooses(rs[i].Key, rs[i].Health) {
					rs[i].Health = Health{Succeeded: rs[i].Health.Succeeded}
					found = true
				}
			}
			if found {
				accounts = append(accounts, account)
				sh.accounts.Set(account, pack(rs))
			}
		}
		sh.mu.Unlock()
	}
	return accounts, nil
}

// Disabled implements DisabledLister. It reads all registrations.
func (s *MemoryStore) Disabled(ctx context.Context, limit int) (all []Registration, err error) {
	err = s.forEach(ctx, func(r Registration) {
		if !r.Health.Disabled.IsZero() {
			all = append(all, r)
		}
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b Registration) int {
		return cmp.Or(b.Health.Disabled.Compare(a.Health.Disabled),
			strings.Compare(a.Account, b.Account), a.Key.Compare(b.Key))
	})
	return all[:min(len(all), max(limit, 0))], nil
}
