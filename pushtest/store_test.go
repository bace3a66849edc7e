package pushtest_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
	"github.com/xmpp-push/push/wishes"
)

// faults contains possible mistakes of a store, and the subtest that must find
// each.
var faults = map[string]string{
	"": "",
	"List returns an error for an unknown account":        "an unknown account has no registrations",
	"the client ID is not stored":                         "enable stores the registration whole",
	"nil options become an empty list":                    "options are kept verbatim",
	"empty values are lost":                               "options are kept verbatim",
	"fields are sorted":                                   "options are kept verbatim",
	"Enable keeps Health":                                 "enable stores the result of Enroll",
	"Enable replaces Health":                              "enable stores the result of Enroll",
	"Enable replaces the whole registration":              "enable stores the result of Enroll",
	"Enable ignores other registrations":                  "enables at the limit keep their order",
	"Enable returns the registrations after the change":   "enable returns the registrations before it",
	"Enable returns nothing if nothing has changed":       "enable returns the registrations before it",
	"wishes are not stored":                               "wishes are kept whole",
	"Remove without a node removes all nodes":             "remove takes one, a service or the account",
	"node is ignored":                                     "services and nodes are distinguished",
	"accounts are case-insensitive":                       "accounts are distinguished",
	"times are truncated to seconds":                      "the limit evicts the one enabled longest ago",
	"the limit is one too high":                           "the limit evicts the one enabled longest ago",
	"disabled registrations are not evicted first":        "the limit evicts disabled registrations first",
	"the new registration is never evicted":               "the limit can evict several, and the new one",
	"all kinds share one limit":                           "the limit applies to each kind of registration",
	"a limit of zero is used as one":                      "a limit below 1 means no limit",
	"Update replaces the counters":                        "update adds to the counters",
	"Update always replaces Failing":                      "update adds to the counters",
	"Update ignores Failing":                              "update adds to the counters",
	"success does not reset Failing":                      "success resets the counters and enables again",
	"success does not reset the counters":                 "success resets the counters and enables again",
	"Remove ignores the node":                             "remove takes one, a service or the account",
	"Remove ignores case":                                 "remove takes one, a service or the account",
	"Remove without a node removes only an empty node":    "remove takes one, a service or the account",
	"Remove without a service removes nothing":            "remove takes one, a service or the account",
	"disabled registrations are not removed":              "remove takes one, a service or the account",
	"Remove returns nothing":                              "remove takes one, a service or the account",
	"Remove returns an error for an unknown registration": "remove of an unknown registration is no error",
	"Remove is not atomic":                                "simultaneous enables and removes leave nothing behind",
	"Update returns nil for an unknown registration":      "update of an unknown registration returns ErrNotRegistered",
	"arguments are not copied":                            "the store copies its arguments",
	"the result of Enable is not copied":                  "the caller may change returned values",
	"the result of List is not copied":                    "the caller may change returned values",
	"a failed call changes the data":                      "a call whose context is done does all or nothing",
	"accounts are cut at 1024 bytes":                      "each field is kept at its limit",
	"services are cut at 255 bytes":                       "each field is kept at its limit",
	"nodes are cut at 64 bytes":                           "each field is kept at its limit",
	"long nodes are refused":                              "each field is kept at its limit",
	"clients are cut at 1024 bytes":                       "each field is kept at its limit",
	"causes are cut at 64 bytes":                          "each field is kept at its limit",
	"the largest wishes are lost":                         "each field is kept at its limit",
	"options are lost above 32 KiB of JSON":               "each field is kept at its limit",
	"the index has 255 bytes of a node":                   "the longest keys are distinguished",
	"counters have 16 bits":                               "large counters and late times are kept",
	"seconds have 32 bits":                                "large counters and late times are kept",
	"wishes are stored as JSON":                           "wishes are kept whole",
	"Enable evicts only for the limit":                    "enable replaces a device of Push 2.0",
	"Update without a change finds no registration":       "success resets the counters and enables again",
	"Remove takes the node NUL literally":                 "remove takes one, a service or the account",
	"Holders ignores the service":                         "the optional method Holders finds the accounts of a key",
	"Holders ignores case":                                "the optional method Holders finds the accounts of a key",
	"Holders omits disabled registrations":                "the optional method Holders finds the accounts of a key",
	"FindNodes minds case":                                "the optional NodeFinder finds nodes by their ends",
	"FindNodes ignores the limit":                         "the optional NodeFinder finds nodes by their ends",
	"FindNodes lets no ends overlap":                      "the optional NodeFinder finds nodes by their ends",
	"Cached is outdated":                                  "enable stores the registration whole",
	"Update is not atomic":                                "simultaneous updates add up",
	"Enable is not atomic":                                "simultaneous enables keep the limit and lose none",
}

func TestStoreFindsFaults(t *testing.T) { findsFaults(t, "TestFaultyStore", faults) }

// findsFaults runs a test once for each fault, whose subtest must then fail.
func findsFaults(t *testing.T, test string, faults map[string]string) {
	if testing.Short() {
		t.Skip("starts a process for each fault")
	}
	for fault, subtest := range faults {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			out, err := runFaulty(test, subtest, fault)
			switch {
			case fault == "" && err != nil:
				t.Errorf("the test fails without a fault: %v\n%s", err, out)
			case fault != "" && err == nil:
				t.Error("the test does not find the fault")
			case fault != "" && !strings.Contains(out,
				"--- FAIL: "+test+"/"+strings.ReplaceAll(subtest, " ", "_")):
				t.Errorf("the subtest %q does not find the fault:\n%s", subtest, out)
			}
		})
	}
}

// runFaulty runs a subtest with a fault in another process, and returns its
// output. If subtest is empty, it runs the whole test.
func runFaulty(test, subtest, fault string) (string, error) {
	c := exec.Command(os.Args[0], "-test.run=^"+test+"$/^"+subtest, "-test.timeout=2m")
	c.Env = append(os.Environ(), "PUSHTEST_FAULT="+fault+".")
	out, err := c.CombinedOutput()
	return string(out), err
}

// TestStoreNamesFaults checks that a failure has the key, the field and both
// values, or a likely cause.
func TestStoreNamesFaults(t *testing.T) {
	for fault, want := range map[string]string{
		"the client ID is not stored":      `"n1"}: Client: got "", want "client-n1"`,
		"nil options become an empty list": `"no form"}: Options: got "a list of 0", want "nil"`,
		"wishes are stored as JSON":        `"n2"}: Wishes.Encryption.Key: got .*, want .*a 16 byte key"`,
		"causes are cut at 64 bytes":       `"n1"}: Health.Cause: got "\w+" .* of 64\), want "\w+" .* of 81\)`,
		"accounts are case-insensitive":    `collation`,
		"nodes are cut at 64 bytes":        `}: Key.Node: got "\w+" .* of 64\), want "\w+" .* of 1040\)`,
	} {
		out, _ := runFaulty("TestFaultyStore", faults[fault], fault)
		assert.Regexp(t, want, out, fault)
	}
}

// delegating inherits methods that know nothing of its registrations.
type delegating struct {
	push.Store
	unused
}

type unused struct{}

func (unused) Holders(context.Context, push.Key) ([]string, error) { return nil, nil }

func (unused) FindNodes(context.Context, string, string, int) ([]push.Registration, error) {
	return nil, nil
}

func TestStoreSkipsInheritedMethods(t *testing.T) {
	pushtest.Store(t, func(*testing.T) push.Store {
		return delegating{Store: push.NewMemoryStore()}
	})
}

// TestFaultyStore is run by TestStoreFindsFaults.
func TestFaultyStore(t *testing.T) {
	fault, ok := strings.CutSuffix(os.Getenv("PUSHTEST_FAULT"), ".")
	if !ok {
		t.Skip("only for TestStoreFindsFaults")
	}
	pushtest.Store(t, func(t *testing.T) push.Store {
		return &faulty{fault: fault, accounts: map[string][]push.Registration{}}
	})
}

// faulty is a Store with one mistake.
type faulty struct {
	fault    string
	mu       sync.Mutex
	accounts map[string][]push.Registration
}

func (s *faulty) is(fault string) bool { return s.fault == fault }

func (s *faulty) name(account string) string {
	if s.is("accounts are case-insensitive") {
		return strings.ToLower(account)
	}
	return account
}

// pause lets another call run in the middle of this one. runtime.Gosched would
// not do, because the other goroutines can be queued at a thread that does not
// run. A processor takes them from there only when it has nothing else to do.
func (s *faulty) pause() {
	s.mu.Unlock()
	time.Sleep(100 * time.Microsecond)
	s.mu.Lock()
}

func clone(rs []push.Registration) []push.Registration {
	rs = slices.Clone(rs)
	for i := range rs {
		rs[i].Options = slices.Clone(rs[i].Options)
		for j := range rs[i].Options {
			rs[i].Options[j].Values = slices.Clone(rs[i].Options[j].Values)
		}
	}
	return rs
}

func (s *faulty) List(_ context.Context, account string) ([]push.Registration, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rs, ok := s.accounts[s.name(account)]
	if !ok && s.is("List returns an error for an unknown account") {
		return nil, errors.New("no such account")
	}
	if s.is("the result of List is not copied") {
		return rs, nil
	}
	return clone(rs), nil
}

func (s *faulty) Cached(string) ([]push.Registration, bool) {
	return nil, s.is("Cached is outdated")
}

func (s *faulty) FindNodes(_ context.Context, prefix, suffix string,
	limit int) (found []push.Registration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fold := strings.ToLower
	if s.is("FindNodes minds case") {
		fold = strings.Clone
	}
	for _, rs := range s.accounts {
		for _, r := range rs {
			if s.is("FindNodes lets no ends overlap") && len(r.Node) < len(prefix+suffix) {
				continue
			}
			node := fold(r.Node)
			if strings.HasPrefix(node, fold(prefix)) && strings.HasSuffix(node, fold(suffix)) {
				found = append(found, r)
			}
		}
	}
	if s.is("FindNodes ignores the limit") {
		return found, nil
	}
	return found[:min(len(found), limit)], nil
}

func (s *faulty) Holders(_ context.Context, k push.Key) (accounts []string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	matches := func(r push.Registration) bool {
		switch s.fault {
		case "Holders ignores the service":
			return r.Node == k.Node
		case "Holders ignores case":
			return r.Service == k.Service && strings.EqualFold(r.Node, k.Node)
		case "Holders omits disabled registrations":
			return r.Key == k && r.Health.Disabled.IsZero()
		}
		return r.Key == k
	}
	for account, rs := range s.accounts {
		if slices.ContainsFunc(rs, matches) {
			accounts = append(accounts, account)
		}
	}
	return accounts, nil
}

func cut(s string, size int) string { return s[:min(len(s), size)] }

func (s *faulty) index(rs []push.Registration, k push.Key) int {
	return slices.IndexFunc(rs, func(r push.Registration) bool {
		if s.is("the index has 255 bytes of a node") {
			return r.Service == k.Service && cut(r.Node, 255) == cut(k.Node, 255)
		}
		return r.Key == k || s.is("node is ignored") && r.Service == k.Service
	})
}

func (s *faulty) Enable(ctx context.Context, r push.Registration,
	limit int) ([]push.Registration, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(r.Service) > 512 || s.is("long nodes are refused") && len(r.Node) > 255 {
		return nil, push.ErrUnstorable
	}
	if err := r.Wishes.Validate(); err != nil {
		return nil, err
	}
	r = s.spoiled(r)
	before := clone(s.accounts[s.name(r.Account)])
	rs := clone(before)
	unchanged := false
	if i := s.index(rs, r.Key); i >= 0 {
		old := rs[i]
		var write bool
		rs[i], write, _ = push.Enroll(before, r, limit)
		unchanged = !write
		if s.is("Enable ignores other registrations") {
			rs[i], _, _ = push.Enroll([]push.Registration{old}, r, 0)
		}
		switch {
		case s.is("Enable keeps Health"):
			rs[i].Health = old.Health
		case s.is("Enable replaces Health"):
			rs[i].Health = r.Health
		case s.is("Enable replaces the whole registration"):
			rs[i] = r
		}
	} else {
		rs = append(rs, r)
	}
	s.accounts[s.name(r.Account)] = rs
	if s.is("Enable is not atomic") {
		s.pause()
		rs = clone(s.accounts[s.name(r.Account)])
	}
	evicted := push.Evict(s.judged(rs), s.limit(limit))
	if s.is("all kinds share one limit") && limit > 0 && len(rs)-len(evicted) > limit {
		evicted = append(evicted, rs[0].Key)
	}
	if !s.is("Enable evicts only for the limit") {
		_, _, sameDevice := push.Enroll(before, r, 0)
		evicted = append(evicted, sameDevice...)
	}
	if s.is("the new registration is never evicted") {
		evicted = slices.DeleteFunc(evicted, func(k push.Key) bool { return k == r.Key })
	}
	if s.is("Enable is not atomic") {
		s.pause()
	}
	s.accounts[s.name(r.Account)] = slices.DeleteFunc(rs, func(o push.Registration) bool {
		return slices.Contains(evicted, o.Key)
	})
	switch {
	case s.is("Enable returns nothing if nothing has changed") && unchanged:
		return nil, nil
	case s.is("Enable returns the registrations after the change"):
		return clone(s.accounts[s.name(r.Account)]), nil
	case s.is("a failed call changes the data") && ctx.Err() != nil:
		return nil, ctx.Err()
	}
	if s.is("the result of Enable is not copied") {
		return before, nil
	}
	return clone(before), nil
}

func (s *faulty) Remove(_ context.Context, account string,
	k push.Key) (removed []push.Key, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	account = s.name(account)
	rs := clone(s.accounts[account])
	if s.is("Remove is not atomic") {
		s.pause()
	}
	left := slices.DeleteFunc(clone(rs), func(r push.Registration) bool {
		named := k.Names(r.Key)
		switch {
		case s.is("Remove without a node removes all nodes"):
			named = k.Service == "" || r.Service == k.Service && (k.Node == "" || r.Node == k.Node)
		case s.is("Remove without a node removes only an empty node"):
			named = k.Service == "" || r.Key == k
		case s.is("Remove without a service removes nothing"):
			named = named && k.Service != ""
		case s.is("Remove takes the node NUL literally"):
			named = named && k.Node != "\x00"
		case s.is("Remove ignores the node"):
			named = k.Service == "" || r.Service == k.Service
		case s.is("Remove ignores case"):
			named = k.Service == "" ||
				strings.EqualFold(r.Service, k.Service) && (k.Node == "" || r.Node == k.Node)
		case s.is("disabled registrations are not removed"):
			named = named && r.Health.Disabled.IsZero()
		}
		if named {
			removed = append(removed, r.Key)
		}
		return named
	})
	s.accounts[account] = left
	if s.is("Remove returns an error for an unknown registration") && len(removed) == 0 {
		return nil, push.ErrNotRegistered
	}
	if s.is("Remove returns nothing") {
		return nil, nil
	}
	return removed, nil
}

// spoiled returns the registration that is stored instead of r.
func (s *faulty) spoiled(r push.Registration) push.Registration {
	if !s.is("arguments are not copied") {
		r = clone([]push.Registration{r})[0]
	}
	switch s.fault {
	case "the client ID is not stored":
		r.Client = ""
	case "wishes are not stored":
		r.Wishes = nil
	case "nil options become an empty list":
		r.Options = append([]push.Field{}, r.Options...)
	case "empty values are lost":
		for i := range r.Options {
			r.Options[i].Values = slices.DeleteFunc(r.Options[i].Values, func(v string) bool {
				return v == ""
			})
		}
	case "fields are sorted":
		slices.SortFunc(r.Options, func(a, b push.Field) int {
			return strings.Compare(a.Var, b.Var)
		})
	case "accounts are cut at 1024 bytes":
		r.Account = cut(r.Account, 1024)
	case "services are cut at 255 bytes":
		r.Service = cut(r.Service, 255)
	case "nodes are cut at 64 bytes":
		r.Node = cut(r.Node, 64)
	case "clients are cut at 1024 bytes":
		r.Client = cut(r.Client, 1024)
	case "causes are cut at 64 bytes":
		r.Health.Cause = cut(r.Health.Cause, 64)
	case "the largest wishes are lost":
		if data, _ := r.Wishes.MarshalBinary(); len(data) == wishes.MaxWishesBytes {
			r.Wishes = nil
		}
	case "options are lost above 32 KiB of JSON":
		if data, _ := json.Marshal(r.Options); len(data) > 32<<10 {
			r.Options = nil
		}
	case "wishes are stored as JSON":
		data, _ := json.Marshal(r.Wishes)
		r.Wishes = nil
		_ = json.Unmarshal(data, &r.Wishes)
	case "counters have 16 bits":
		r.Health.Errors = int(uint16(r.Health.Errors))
	case "seconds have 32 bits":
		r.Enabled = time.Unix(int64(uint32(r.Enabled.Unix())), int64(r.Enabled.Nanosecond()))
	case "times are truncated to seconds":
		r.Enabled = r.Enabled.Truncate(time.Second)
	}
	return r
}

func (s *faulty) limit(limit int) int {
	switch {
	case s.is("the limit is one too high") && limit > 0:
		return limit + 1
	case s.is("a limit of zero is used as one") && limit < 1:
		return 1
	}
	return limit
}

// judged returns the registrations that are passed to Evict.
func (s *faulty) judged(rs []push.Registration) []push.Registration {
	rs = clone(rs)
	if s.is("disabled registrations are not evicted first") {
		for i := range rs {
			rs[i].Health.Disabled = time.Time{}
		}
	}
	return rs
}

func (s *faulty) Update(_ context.Context, account string, k push.Key, u push.Update) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	account = s.name(account)
	rs := clone(s.accounts[account])
	i := s.index(rs, k)
	if s.is("Update is not atomic") {
		s.pause()
	}
	switch {
	case i < 0 && s.is("Update returns nil for an unknown registration"):
		return nil
	case i < 0:
		return push.ErrNotRegistered
	case s.is("Update without a change finds no registration") &&
		u.Apply(rs[i].Health) == rs[i].Health:
		return push.ErrNotRegistered
	case s.is("Update replaces the counters") && u.Errors+u.Refusals > 0:
		rs[i].Health.Errors, rs[i].Health.Refusals = u.Errors, u.Refusals
	case s.is("Update always replaces Failing") && !u.Failing.IsZero():
		rs[i].Health = u.Apply(rs[i].Health)
		rs[i].Health.Failing = u.Failing
	case s.is("Update ignores Failing"):
		u.Failing = time.Time{}
		rs[i].Health = u.Apply(rs[i].Health)
	case s.is("success does not reset Failing") && !u.Succeeded.IsZero():
		failing := rs[i].Health.Failing
		rs[i].Health = u.Apply(rs[i].Health)
		rs[i].Health.Failing = failing
	case s.is("success does not reset the counters") && !u.Succeeded.IsZero():
		rs[i].Health.Succeeded, rs[i].Health.Disabled, rs[i].Health.Cause = u.Succeeded,
			time.Time{}, ""
	default:
		rs[i].Health = u.Apply(rs[i].Health)
	}
	s.accounts[account] = rs
	return nil
}
