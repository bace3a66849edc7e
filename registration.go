package push

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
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

// Key identifies a registration within its account: a push service and the node
// that the client was given there (XEP-0357 §5).
type Key struct {
	// Service is the JID of the push service (XEP-0357's app server), in
	// prepared form. For a registration with a Web Push endpoint it is the
	// endpoint's origin; see IsWebPush.
	Service string
	// Node is the value that the push service gave the client. It may be empty.
	//
	// For a registration of Push 2.0, Node is Push2Node followed by the
	// device's name: the client ID from SASL2, or else the resource. A device
	// has one such registration.
	Node string
}

// Push2Node is the prefix of Node for registrations of Push 2.0. A client of
// XEP-0357 cannot enable a node with this prefix.
const Push2Node = NSPush2 + "#"

// IsPush2 reports whether k identifies a registration of Push 2.0.
func (k Key) IsPush2() bool { return strings.HasPrefix(k.Node, Push2Node) }

// IsWebPush reports whether k identifies a registration with a Web Push
// endpoint. Its Service is the endpoint's origin, such as
// https://push.example.net, and not a JID. Package webpush publishes to it. A
// Publisher without that ability returns ErrWebPush.
func (k Key) IsWebPush() bool { return k.IsPush2() && strings.HasPrefix(k.Service, "https://") }

// silentOnSuccess reports whether the push service replies to a publish only if
// there is an error. This is the case in Push 2.0, where a publish is a
// message. Web Push endpoints are an exception, because they always reply.
func (k Key) silentOnSuccess() bool { return k.IsPush2() && !k.IsWebPush() }

// checkOptions returns an error if the options w do not fit a registration with
// key k.
func (k Key) checkOptions(w *wishes.Wishes) error {
	if k.IsPush2() != (w != nil && w.Push2 != nil) {
		return fmt.Errorf("push: Wishes.Push2 must be set if and only if the node begins with %s", Push2Node)
	}
	return w.Validate()
}

// Compare compares two keys by service, then by node. The verdicts of a
// Decision are sorted in this order.
func (k Key) Compare(o Key) int {
	return cmp.Or(cmp.Compare(k.Service, o.Service), cmp.Compare(k.Node, o.Node))
}

// Names reports whether o is removed when a client disables k. If k has no
// node, it stands for all registrations at the service (XEP-0357 §6), except
// registrations of Push 2.0. If k has no service, it stands for all
// registrations of the account.
func (k Key) Names(o Key) bool {
	return k.Service == "" || o.Service == k.Service && (k.Node == "" && !o.IsPush2() ||
		o.Node == k.Node || k.Node == noNode && o.Node == "")
}

// noNode is a special value of Key.Node in the arguments of Key.Names and
// Store.Remove. There an empty Node stands for all nodes of the service, but
// noNode stands only for the registration whose Node is empty. Clients cannot
// send this value.
const noNode = "\x00"

// Field is a field of a publish-options form (XEP-0004), exactly as the client
// sent it.
type Field struct {
	Var    string   `json:"var"`
	Type   string   `json:"type,omitempty"`
	Values []string `json:"values"`
}

// Registration is a push service that is notified of an account's events. There
// is usually one for each of the user's devices.
type Registration struct {
	Account string
	Key
	// Options are the publish options. They are sent with each publish,
	// unchanged. They contain the push service's secret: do not log them.
	Options []Field
	// Wishes are further options that the client sent, or nil.
	Wishes *wishes.Wishes
	// Client identifies the device that enabled the registration last. It is
	// the client ID of the device's session. If the session has no client ID,
	// Client is a slash and the resource. If the device is unknown, Client is
	// empty. If several devices are known to have the same ID, " shared:" and a
	// hash of the resource follow the ID.
	Client string
	// Enabled is when the client last enabled the registration. If an account
	// has too many registrations, the ones that were enabled longest ago are
	// removed.
	Enabled time.Time
	Health  Health
}

// Health counts the errors that a push service returned for one registration.
type Health struct {
	// Errors counts consecutive errors, other than refusals. Enough of them
	// disable the registration.
	Errors int
	// Refusals counts consecutive refusals, which are the errors forbidden,
	// not-authorized and not-allowed.
	Refusals int
	// Failing is the time of the first error since the last success, or zero.
	// It is only set for registrations of Push 2.0, which are disabled only
	// after errors over a long time.
	Failing time.Time
	// Succeeded is the time of a successful publish, or zero. It is updated
	// about once a day.
	Succeeded time.Time
	// Disabled is the time at which errors disabled the registration. It is
	// zero while the registration is enabled. Enabling the registration again
	// sets Disabled to zero.
	Disabled time.Time
	// Cause is the error condition that disabled the registration, such as
	// "item-not-found".
	Cause string
}

// RenewAfter limits how often Registration.Enabled is updated if nothing else
// in the registration changes. Clients enable push on every connect. Without
// this limit, each connect would cost a write.
const RenewAfter = 24 * time.Hour

// Enroll returns the changes that enabling r makes to an account's
// registrations. It is for implementations of Store.
//
//   - stored is the registration to write. It replaces a registration with the
//     same key. If write is false, the Store already contains it.
//   - evicted lists the keys of the registrations to remove: other
//     registrations of Push 2.0 for the same device, and registrations beyond
//     limit (see Evict). The list can include r's own key, if r was enabled
//     before all others.
//
// If several processes enable registrations, the result does not depend on
// their order.
func Enroll(before []Registration, r Registration,
	limit int) (stored Registration, write bool, evicted []Key) {
	stored, write = r, true
	for _, o := range before {
		if o.sameDevice(r) {
			evicted = append(evicted, o.Key)
		}
	}
	after := slices.Clone(before)
	if i := slices.IndexFunc(before, func(o Registration) bool { return o.Key == r.Key }); i >= 0 {
		later := func(o Registration) bool { return o.Enabled.After(before[i].Enabled) }
		stored, write = r.renew(before[i], limit > 0 && slices.ContainsFunc(before, later))
		after[i] = stored
	} else {
		after = append(after, r)
	}
	after = slices.DeleteFunc(after, func(o Registration) bool { return o.sameDevice(r) })
	return stored, write, append(evicted, Evict(after, limit)...)
}

// enableAfter is called when r is enabled after o. It ensures that r.Enabled is
// later than o.Enabled, even if the system clock was set back in between.
// Otherwise the limit on registrations could remove r, although r was enabled
// last. enableAfter reports whether it changed r.
func (r *Registration) enableAfter(o *Registration) bool {
	if o.Key == r.Key || !o.Enabled.After(r.Enabled) {
		return false
	}
	r.Enabled = o.Enabled.Add(time.Millisecond)
	return true
}

// sameDevice reports whether r and o are registrations of Push 2.0 for one
// device at different services. A device keeps only one of them.
func (r Registration) sameDevice(o Registration) bool {
	return r.IsPush2() && r.Node == o.Node && r.Service != o.Service
}

// renew returns the registration that replaces old when r is enabled. Both have
// the same key. If write is false, the Store already contains the result. This
// is the case if r differs from old only in the time Enabled, and the
// difference is less than RenewAfter. renew then returns old.
//
// The argument reordered is true if enabling r changes the order of the
// account's registrations. The new time must then be stored.
//
// A request to enable push says nothing about errors of the push service, so
// renew keeps the error counters. Otherwise a client that enables push on every
// connect would never reach the limits. If old is disabled, renew resets the
// counters. If r.Health is set, it replaces old.Health.
func (r Registration) renew(old Registration, reordered bool) (stored Registration, write bool) {
	switch {
	case r.Health != Health{}:
		return r, true
	case !old.Health.Disabled.IsZero():
		r.Health = Health{Succeeded: old.Health.Succeeded}
		return r, true
	}
	if d := r.Enabled.Sub(old.Enabled); r.sameRequest(old) && !reordered && d >= 0 && d < RenewAfter {
		return old, false
	}
	r.Health = old.Health
	return r, true
}

// sameRequest reports whether r and o contain the same options from the same
// client.
func (r Registration) sameRequest(o Registration) bool {
	return r.Client == o.Client && r.Wishes.Equal(o.Wishes) &&
		(r.Options == nil) == (o.Options == nil) &&
		slices.EqualFunc(r.Options, o.Options, func(f, g Field) bool {
			return f.Var == g.Var && f.Type == g.Type && slices.Equal(f.Values, g.Values)
		})
}

// Evict selects registrations to remove if there are more than limit. It
// returns the keys of disabled registrations first, then of those that were
// enabled longest ago. Ties are broken by key. A limit below 1 means no limit.
func Evict(rs []Registration, limit int) []Key {
	if limit < 1 || len(rs) <= limit {
		return nil
	}
	order := slices.Clone(rs)
	slices.SortFunc(order, func(a, b Registration) int {
		if ad, bd := a.Health.Disabled.IsZero(), b.Health.Disabled.IsZero(); ad != bd {
			if bd {
				return -1
			}
			return 1
		}
		return cmp.Or(a.Enabled.Compare(b.Enabled), a.Key.Compare(b.Key))
	})
	keys := make([]Key, 0, len(rs)-limit)
	for _, r := range order[:len(rs)-limit] {
		keys = append(keys, r.Key)
	}
	return keys
}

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
		if s = wrapper.Unwrap(); hostcall.IsNil(s) {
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

// Update describes a change to a registration's Health.
type Update struct {
	// Errors and Refusals are added to the counters, which stay at 0 or above.
	// Negative values take back earlier errors.
	Errors, Refusals int
	// Failing sets Health.Failing, unless Health.Failing is already set.
	Failing time.Time
	// Disabled, if set, disables the registration at that time because of
	// Cause. Errors and Refusals can be set at the same time.
	Disabled time.Time
	Cause    string
	// Succeeded, if set, sets Health.Succeeded and resets all other fields. It
	// enables a disabled registration again.
	Succeeded time.Time
}

// Apply returns the Health that results when u is applied to h.
func (u Update) Apply(h Health) Health {
	if !u.Succeeded.IsZero() {
		return Health{Succeeded: u.Succeeded}
	}
	h.Errors = max(h.Errors+u.Errors, 0)
	h.Refusals = max(h.Refusals+u.Refusals, 0)
	if h.Failing.IsZero() {
		h.Failing = u.Failing
	}
	if !u.Disabled.IsZero() {
		h.Disabled, h.Cause = u.Disabled, u.Cause
	}
	return h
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

var _ Keeper = (*MemoryStore)(nil)

// Keep implements Keeper. The state is available to a later Engine in the same
// process.
func (s *MemoryStore) Keep(_ context.Context, account string, state []byte) error {
	s.keptMu.Lock()
	defer s.keptMu.Unlock()
	switch {
	case state == nil:
		delete(s.kept, account)
	case s.kept == nil:
		s.kept = map[string][]byte{strings.Clone(account): bytes.Clone(state)}
	default:
		s.kept[strings.Clone(account)] = bytes.Clone(state)
	}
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
func (s *MemoryStore) Remove(ctx context.Context, account string, k Key) (removed []Key, err error) {
	if k.Service == "" {
		_ = s.Keep(ctx, account, nil) // the error is always nil
	}
	sh := s.shard(names.Hash(account))
	sh.mu.Lock()
	defer sh.mu.Unlock()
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
	return slices.BinarySearchFunc(rs, k, func(r Registration, k Key) int { return r.Key.Compare(k) })
}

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

func unpack(account, all string) []Registration {
	if all == "" {
		return nil
	}
	u := packed.Decoder{Rest: all}
	rs := make([]Registration, u.Int())
	fields, values := make([]Field, u.Int()), make([]string, u.Int())
	for i := range rs {
		r := &rs[i]
		r.Account = account
		r.Service, r.Node, r.Client, r.Enabled = u.String(), u.String(), u.String(), readTime(&u)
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
			f.Var, f.Type = u.String(), u.String()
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
	for v, i := reflect.ValueOf(h).Elem(), 0; i < v.NumField(); i++ {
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
	for v, i := reflect.ValueOf(h).Elem(), 0; i < v.NumField(); i++ {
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

// Revival selects disabled registrations. They are to be enabled again after
// the cause of the errors was fixed, for example when a push service had lost
// its secrets.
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
	return !h.Disabled.IsZero() && k.Service == r.Service &&
		(r.Cause == "" || h.Cause == r.Cause) && !h.Disabled.Before(r.Since)
}

// Reviver is an optional ability of a Store: it enables disabled registrations
// again. MemoryStore and package sqlstore implement it.
type Reviver interface {
	// Revive resets the Health of the registrations that r selects, and returns
	// their accounts. If Revive fails after it has changed some accounts, it
	// returns these accounts together with the error.
	Revive(ctx context.Context, r Revival) (accounts []string, err error)
}

var _ Reviver = (*MemoryStore)(nil)

// Revive implements Reviver.
func (s *MemoryStore) Revive(_ context.Context, r Revival) (accounts []string, err error) {
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		for account, packed := range sh.accounts.All() {
			rs, found := unpack(account, packed), false
			for i := range rs {
				if r.Chooses(rs[i].Key, rs[i].Health) {
					rs[i].Health, found = Health{Succeeded: rs[i].Health.Succeeded}, true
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

// DisabledLister is an optional ability of a Store. MemoryStore and package
// sqlstore implement it.
type DisabledLister interface {
	// Disabled returns up to limit disabled registrations, the most recently
	// disabled first. The returned registrations need not include their
	// Options.
	Disabled(ctx context.Context, limit int) ([]Registration, error)
}

// ErrNoLister is returned by Engine.Disabled and Engine.Count if the Store does
// not support them.
var ErrNoLister = errors.New("push: the Store cannot list disabled registrations")

// Disabled returns the disabled registrations of all accounts, the most
// recently disabled first. The parameter limit is the maximum number of
// results. The error is ErrNoLister if the Store is not a DisabledLister, or
// wraps ErrStore.
func (e *Engine) Disabled(ctx context.Context, limit int) ([]Registration, error) {
	if !e.ensureStarted() {
		return nil, errNotCreated
	}
	l, ok := findAbility[DisabledLister](e.cfg.Store)
	if !ok {
		return nil, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.disabled, e.cfg.StoreTimeout,
		func(ctx context.Context) ([]Registration, error) { return l.Disabled(ctx, limit) })
}

// Disabled implements DisabledLister. It reads all registrations.
func (s *MemoryStore) Disabled(ctx context.Context, limit int) (all []Registration, err error) {
	if err := s.forEach(ctx, func(r Registration) {
		if !r.Health.Disabled.IsZero() {
			all = append(all, r)
		}
	}); err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b Registration) int {
		return cmp.Or(b.Health.Disabled.Compare(a.Health.Disabled),
			strings.Compare(a.Account, b.Account), a.Key.Compare(b.Key))
	})
	return all[:min(len(all), max(limit, 0))], nil
}

var _ DisabledLister = (*MemoryStore)(nil)

// Count returns the number of registrations in the Store by state. The error is
// ErrNoLister if the Store cannot count, or wraps ErrStore.
func (e *Engine) Count(ctx context.Context) (RegistrationCounts, error) {
	if !e.ensureStarted() {
		return RegistrationCounts{}, errNotCreated
	}
	s, ok := findAbility[interface {
		Count(ctx context.Context) (RegistrationCounts, error)
	}](e.cfg.Store)
	if !ok {
		return RegistrationCounts{}, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.count, e.cfg.StoreTimeout, s.Count)
}
