package pushtest_test

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
)

// keeperFaults contains possible mistakes of a Keeper, and the subtest that
// must find each.
var keeperFaults = map[string]string{
	"":                                          "",
	"Kept deletes the states":                   "stored state is returned",
	"invalid UTF-8 is replaced":                 "any bytes and account names are stored",
	"accounts are case-insensitive":             "any bytes and account names are stored",
	"states are cut at 512 KiB":                 "any bytes and account names are stored",
	"states are cut at 1 MiB":                   "a very long state is kept whole or refused",
	"accounts are cut at 255 bytes":             "the longest accounts are kept",
	"the first state is never replaced":         "a later state replaces the earlier one",
	"states are appended":                       "a later state replaces the earlier one",
	"nil is stored as a state":                  "nil deletes the state",
	"nil deletes all states":                    "nil deletes the state",
	"nil for an unknown account is an error":    "nil deletes the state",
	"only the first 64 accounts are returned":   "each of many accounts is returned once",
	"an account is returned twice":              "each of many accounts is returned once",
	"pages are read by offset":                  "Keep may be called during the iteration",
	"a stopped iteration is not released":       "the iteration can stop early",
	"the argument is not copied":                "state is not shared with the caller",
	"the result is not copied":                  "state is not shared with the caller",
	"large states share memory":                 "a returned state does not change later",
	"a failed call changes the state":           "a call whose context is done does all or nothing",
	"the context's error is replaced":           "a call whose context is done does all or nothing",
	"Keep is not atomic":                        "simultaneous calls",
	"the state survives its account":            "removing an account deletes its state",
	"removing a registration deletes the state": "removing an account deletes its state",
}

func TestKeeperFindsFaults(t *testing.T) { findsFaults(t, "TestFaultyKeeper", keeperFaults) }

// TestFaultyKeeper is run by TestKeeperFindsFaults.
func TestFaultyKeeper(t *testing.T) {
	fault, ok := strings.CutSuffix(os.Getenv("PUSHTEST_FAULT"), ".")
	if !ok {
		t.Skip("only for TestKeeperFindsFaults")
	}
	pushtest.Keeper(t, func(*testing.T) push.Keeper {
		return &faultyKeeper{
			Store: push.NewMemoryStore(), fault: fault, states: map[string][]byte{},
		}
	})
}

// faultyKeeper is a Keeper with one mistake.
type faultyKeeper struct {
	push.Store
	fault   string
	mu      sync.Mutex
	states  map[string][]byte
	readers int
}

func (k *faultyKeeper) is(fault string) bool { return k.fault == fault }

func (k *faultyKeeper) Keep(ctx context.Context, account string, state []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if ctx.Err() != nil {
		switch {
		case k.is("the context's error is replaced"):
			return errors.New("the context is done")
		case !k.is("a failed call changes the state"):
			return ctx.Err()
		}
	}
	if k.is("accounts are case-insensitive") {
		account = strings.ToLower(account)
	}
	if k.is("accounts are cut at 255 bytes") {
		account = cut(account, 255)
	}
	if k.is("states are cut at 512 KiB") {
		state = state[:min(len(state), 512<<10)]
	}
	if k.is("states are cut at 1 MiB") {
		state = state[:min(len(state), 1<<20)]
	}
	if k.is("Keep is not atomic") {
		all := maps.Clone(k.states)
		k.mu.Unlock()
		for range 10 {
			runtime.Gosched()
		}
		k.mu.Lock()
		defer func() {
			if delete(all, account); k.states[account] != nil {
				all[account] = k.states[account]
			}
			k.states = all
		}()
	}
	_, ok := k.states[account]
	switch {
	case state == nil && !ok && k.is("nil for an unknown account is an error"):
		return errors.New("unknown account")
	case state == nil && k.is("nil deletes all states"):
		clear(k.states)
	case state == nil && !k.is("nil is stored as a state"):
		delete(k.states, account)
	case ok && k.is("the first state is never replaced"):
	case ok && k.is("states are appended"):
		k.states[account] = append(k.states[account], state...)
	case len(state) > 1024 && k.is("large states share memory"):
		k.states[account] = append(k.states[account][:0], state...)
	case k.is("the argument is not copied"):
		k.states[account] = state
	case k.is("invalid UTF-8 is replaced"):
		k.states[account] = []byte(strings.ToValidUTF8(string(state), "?"))
	default:
		k.states[account] = append([]byte{}, state...)
	}
	return ctx.Err()
}

func (k *faultyKeeper) Kept(ctx context.Context) iter.Seq2[push.Kept, error] {
	return func(yield func(push.Kept, error) bool) {
		if ctx.Err() != nil {
			yield(push.Kept{}, ctx.Err())
			return
		}
		k.mu.Lock()
		if k.readers++; k.is("a stopped iteration is not released") && k.readers > 20 {
			k.mu.Unlock()
			yield(push.Kept{}, errors.New("too many readers"))
			return
		}
		all := maps.Clone(k.states)
		if !k.is("the result is not copied") {
			for a, s := range all {
				if len(s) <= 1024 || !k.is("large states share memory") {
					all[a] = bytes.Clone(s)
				}
			}
		}
		if k.is("Kept deletes the states") {
			clear(k.states)
		}
		k.mu.Unlock()
		names := slices.Sorted(maps.Keys(all))
		for i := 0; i < len(names); i++ {
			if i == 64 && k.is("only the first 64 accounts are returned") {
				return
			}
			if i == 64 && k.is("an account is returned twice") &&
				!yield(push.Kept{Account: names[i-1], State: all[names[i-1]]}, nil) {
				return
			}
			if i > 0 && i%64 == 0 && k.is("pages are read by offset") {
				k.mu.Lock()
				names = slices.Sorted(maps.Keys(k.states))
				k.mu.Unlock()
				if i >= len(names) {
					return
				}
			}
			if !yield(push.Kept{Account: names[i], State: all[names[i]]}, nil) {
				return
			}
		}
		k.mu.Lock()
		k.readers--
		k.mu.Unlock()
	}
}

func (k *faultyKeeper) Remove(ctx context.Context, account string,
	key push.Key) ([]push.Key, error) {
	if key.Service == "" && !k.is("the state survives its account") ||
		k.is("removing a registration deletes the state") {
		if err := k.Keep(ctx, account, nil); err != nil {
			return nil, err
		}
	}
	return k.Store.Remove(ctx, account, key)
}
