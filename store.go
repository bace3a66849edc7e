package push

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/names"
	"github.com/xmpp-push/push/internal/packed"
	"github.com/xmpp-push/push/wishes"
)

// This file contains the interface Store, and its implementation in memory.

// RegistrationCounts holds the number of registrations by state.
type RegistrationCounts struct {
	Enabled  int // registrations whose last publish succeeded
	Untried  int // registrations without any success or error
	Failing  int // enabled registrations with errors
	Disabled int // disabled registrations
}

// Add adds a registration with health h.
func (c *RegistrationCounts) Add(h Health) {
	switch {
	case !h.Disabled.IsZero():
		c.Disabled++
	case h.Errors+h.Refusals > 0:
		c.Failing++
	case h.Succeeded.IsZero():
		c.Untried++
	default:
		c.Enabled++
	}
}

// Store stores registrations. An Engine calls it from many goroutines, but
// makes only one call for an account at a time. Other processes may change the
// same data at any time.
//
// A method may block until ctx is done. The Engine does not wait longer than
// Config.StoreTimeout. If a method returns an error, either nothing was
// changed, or the change was being committed and may have been made. It is safe
// to repeat the call.
//
// Implementations must copy arguments that they keep. The caller may modify
// returned values.
//
// A Store can have optional abilities: [Keeper], [Reviver], [DisabledLister]
// and the method
//
//	Cached(account string) (rs []Registration, ok bool)
//
// Cached returns the result of List if it is known without waiting, and
// otherwise false. If a Store has this method, the Engine decides most events
// without starting a goroutine.
//
// A Store that wraps another one, for example to count calls, hides the
// abilities of the inner Store. To keep them, give the wrapper the method
//
//	Unwrap() Store
//
// The Engine looks for each ability in the wrapper first, then in the result of
// Unwrap, and so on. The methods of an inner Store are called directly. So a
// wrapper that renames accounts, adds registrations or encrypts data must
// implement the abilities itself, and should not have Unwrap. The Engine asks
// an inner Cached only whether an account has no registrations. It reads all
// registrations through the wrapper's List.
type Store interface {
	// List returns the registrations of an account, including disabled ones, in
	// any order. For an unknown account, List returns no registrations and no
	// error.
	List(ctx context.Context, account string) ([]Registration, error)
	// Enable adds r to the account's registrations, or replaces the
	// registration with the same key. It also removes registrations beyond
	// limit. Enroll returns the changes to make. A limit below 1 means no
	// limit.
	//
	// If Enroll finds nothing to write, a Store that several processes share
	// should still store r.Enabled. Otherwise a removal that another process
	// repeats after an outage can delete the registration.
	//
	// Enable returns the registrations that the account had before, as List
	// would. Reading and changing must be one transaction. The changes must be
	// durable when Enable returns.
	Enable(ctx context.Context, r Registration, limit int) (before []Registration, err error)
	// Remove removes the registrations for which k.Names returns true, and
	// returns their keys. This includes registrations that cannot be read, and
	// that List therefore omits. It is not an error if there are no such
	// registrations. If Remove fails after it has removed some registrations,
	// it returns their keys together with the error.
	Remove(ctx context.Context, account string, k Key) (removed []Key, err error)
	// Update applies u to the Health of one registration. It returns
	// ErrNotRegistered if the registration does not exist.
	Update(ctx context.Context, account string, k Key, u Update) error
}

// maxWrappers limits the calls of Unwrap, which could return the Store itself.
const maxWrappers = 100

// findAbility returns the outermost Store that implements T: s itself, or one
// that s wraps.
func findAbility[T any](s Store) (found T, ok bool) {
	for range maxWrappers {
		found, ok = s.(T)
		wrapper, wraps := s.(interface{ Unwrap() Store })
		if ok || !wraps {
			break
		}
		s = wrapper.Unwrap()
		if hostcall.IsNil(s) {
			break
		}
	}
	return found, ok
}

// cacheOf returns the function that the Engine calls as the method Cached of s.
// It returns nil if s does not have this ability.
func cacheOf(s Store) func(account string) ([]Registration, bool) {
	type cache interface {
		Cached(account string) ([]Registration, bool)
	}
	if c, ok := s.(cache); ok {
		return c.Cached
	}
	inner, ok := findAbility[cache](s)
	if !ok {
		return nil
	}
	return func(account string) ([]Registration, bool) {
		rs, ok := inner.Cached(account)
		return nil, ok && len(rs) == 0 // the wrapper's List may change rs
	}
}

// Keeper is an optional ability of a Store. It stores pending notifications
// when an Engine is closed or its process is killed, and returns them to the
// next Engine. The Engine calls its methods by the same rules as those of a
// Store.
//
// Only one Engine may use a Keeper at a time, because two Engines would both
// send the stored notifications. The function New returns an error if another
// Engine in the same process uses the Keeper. If several processes share a
// database, each process must get back only the state that it stored itself.
// Package sqlstore has Options.Owner for that.
type Keeper interface {
	// Keep replaces the stored state of an account. It must be durable when
	// Keep returns. If state is nil, Keep deletes the stored state. It is not
	// an error if nothing was stored.
	//
	// The state is an encoded Account. It can contain the text of messages if
	// the policy lets push services see it. A Store that encrypts registrations
	// should encrypt it too. When the Store removes all registrations of an
	// account, it also deletes the account's state.
	Keep(ctx context.Context, account string, state []byte) error
	// Kept returns the stored state of each account once, in any order. The
	// iteration ends after the first error. Keep may be called during the
	// iteration, even for the account just returned.
	Kept(ctx context.Context) iter.Seq2[Kept, error]
}

// Kept is the stored state of one account.
type Kept struct {
	Account string
	State   []byte
}

// Revival selects disabled registrations. An operator enables them again after
// the cause of their errors was fixed, such as a push service that had lost its
// secrets.
type Revival struct {
	// Service is the push service whose errors disabled the registrations.
	Service string
	// Cause is the error condition that disabled them, such as "forbidden". If
	// empty, all conditions are selected.
	Cause string
	// Since is when the fault began. Registrations that were disabled before
	// are not selected. If zero, there is no such limit.
	Since time.Time
}

// Chooses reports whether r selects the registration with key k and health h.
func (r Revival) Chooses(k Key, h Health) bool {
	if h.Disabled.IsZero() || h.Disabled.Before(r.Since) {
		return false
	}
	return k.Service == r.Service && (r.Cause == "" || h.Cause == r.Cause)
}

// Reviver is an optional ability of a Store: it enables disabled registrations
// again. MemoryStore and package sqlstore implement it.
type Reviver interface {
	// Revive resets the Health of the registrations that r selects, and returns
	// their accounts. If Revive fails after it has changed some accounts, it
	// returns these accounts together with the error.
	Revive(ctx context.Context, r Revival) (accounts []string, err error)
}

// DisabledLister is an optional ability of a Store. MemoryStore and package
// sqlstore implement it.
type DisabledLister interface {
	// Disabled returns up to limit disabled registrations, the most recently
	// disabled first. The returned registrations need not include their
	// Options.
	Disabled(ctx context.Context, limit int) ([]Registration, error)
}

// This part contains MemoryStore.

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
	stored, _, evicted := Enroll(before, r, limit)
	stored.Enabled = r.Enabled // several Engines can share s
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

// This part encodes the registrations in a MemoryStore.

// pack encodes the registrations of one account, to save memory. The strings
// that unpack returns are parts of the encoded string. So unpack makes only
// three allocations, even for many registrations.
func pack(rs []Registration) string {
	fields, values := 0, 0
	for i := range rs {
		fields += len(rs[i].Options)
		for _, f := range rs[i].Options {
			values += len(f.Values)
		}
	}
	b := make([]byte, 0, 256)
	b = packed.AppendInts(b, len(rs), fields, values)
	for i := range rs {
		r := &rs[i]
		b = packed.AppendStrings(b, r.Service, r.Node, r.Client)
		b = appendHealth(appendTime(b, r.Enabled), &r.Health)
		if r.Wishes == nil {
			b = packed.AppendInts(b, 0)
		} else {
			encoded, _ := r.Wishes.AppendBinary(nil) // the error is always nil
			b = append(packed.AppendInts(b, len(encoded)), encoded...)
		}
		if r.Options == nil {
			b = packed.AppendInts(b, 0)
			continue
		}
		b = packed.AppendInts(b, len(r.Options)+1)
		for _, f := range r.Options {
			b = packed.AppendStrings(b, f.Var, f.Type)
			b = packed.AppendInts(b, len(f.Values))
			b = packed.AppendStrings(b, f.Values...)
		}
	}
	return string(b)
}

// unpack is the inverse of pack.
func unpack(account, all string) []Registration {
	if all == "" {
		return nil
	}
	u := packed.Decoder{Rest: all}
	rs := make([]Registration, u.Int())
	fields := make([]Field, u.Int())
	values := make([]string, u.Int())
	for i := range rs {
		r := &rs[i]
		r.Account = account
		r.Service = u.String()
		r.Node = u.String()
		r.Client = u.String()
		r.Enabled = readTime(&u)
		readHealth(&u, &r.Health)
		if encoded := u.String(); encoded != "" {
			r.Wishes = new(wishes.Wishes)
			if err := r.Wishes.UnmarshalBinary([]byte(encoded)); err != nil {
				panic(err) // pack has written invalid data
			}
		}
		n := u.Int() - 1
		if n < 0 {
			continue
		}
		r.Options, fields = fields[:n:n], fields[n:]
		for j := range r.Options {
			f := &r.Options[j]
			f.Var = u.String()
			f.Type = u.String()
			n := u.Int()
			f.Values, values = values[:n:n], values[n:]
			for k := range f.Values {
				f.Values[k] = u.String()
			}
		}
	}
	return rs
}

// yearOne is the zero time in Unix seconds.
const yearOne = -62135596800

// appendHealth appends h in the format that readHealth reads. Usually only
// h.Succeeded is set. Otherwise appendHealth finds the fields by reflection, so
// that a new field needs no change here.
func appendHealth(b []byte, h *Health) []byte {
	if *h == (Health{Succeeded: h.Succeeded}) {
		return appendTime(append(b, 0), h.Succeeded)
	}
	b = append(b, 1)
	v := reflect.ValueOf(h).Elem()
	for i := range v.NumField() {
		switch f := v.Field(i); {
		case f.CanInt():
			b = binary.AppendVarint(b, f.Int())
		case f.Kind() == reflect.String:
			b = packed.AppendStrings(b, f.String())
		default: // another type needs a case here and in readHealth
			b = appendTime(b, *f.Addr().Interface().(*time.Time))
		}
	}
	return b
}

func readHealth(u *packed.Decoder, h *Health) {
	if u.Int() == 0 {
		h.Succeeded = readTime(u)
		return
	}
	v := reflect.ValueOf(h).Elem()
	for i := range v.NumField() {
		switch f := v.Field(i); {
		case f.CanInt():
			f.SetInt(u.Signed())
		case f.Kind() == reflect.String:
			f.SetString(u.String())
		default:
			*f.Addr().Interface().(*time.Time) = readTime(u)
		}
	}
}

// appendTime appends t in the format that readTime reads.
func appendTime(b []byte, t time.Time) []byte {
	b = binary.AppendUvarint(b, uint64(t.Unix()-yearOne))
	return binary.AppendUvarint(b, uint64(t.Nanosecond()))
}

func readTime(u *packed.Decoder) time.Time {
	return time.Unix(int64(u.Uint64())+yearOne, int64(u.Uint64())).UTC()
}
