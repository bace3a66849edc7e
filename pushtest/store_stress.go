package pushtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// This file tests a Store with random calls and with simultaneous calls.

// model is a simple implementation of push.Store. randomCalls compares the
// tested Store with it.
type model map[string][]push.Registration

func (m model) enable(r push.Registration, limit int) []push.Key {
	stored, _, evicted := push.Enroll(m[r.Account], r, limit)
	rs := slices.DeleteFunc(m[r.Account], func(o push.Registration) bool { return o.Key == r.Key })
	rs = append(rs, stored)
	m[r.Account] = slices.DeleteFunc(rs, func(o push.Registration) bool {
		return slices.Contains(evicted, o.Key)
	})
	return evicted
}

func (m model) remove(account string, k push.Key) (removed []push.Key) {
	m[account] = slices.DeleteFunc(m[account], func(r push.Registration) bool {
		if !k.Names(r.Key) {
			return false
		}
		removed = append(removed, r.Key)
		return true
	})
	return removed
}

func (m model) update(account string, k push.Key, u push.Update) error {
	i := slices.IndexFunc(m[account], func(r push.Registration) bool { return r.Key == k })
	if i < 0 {
		return push.ErrNotRegistered
	}
	m[account][i].Health = u.Apply(m[account][i].Health)
	return nil
}

func randomCalls(t *storeTest) {
	rng := rand.New(rand.NewPCG(1, 0))
	m := model{}
	accounts := []string{"romeo", "juliet", "nurse"}
	for i := range 400 {
		account := accounts[rng.IntN(len(accounts))]
		r := t.registration(
			account, fmt.Sprint("push", rng.IntN(2)), fmt.Sprint("n", rng.IntN(4)),
			time.Duration(rng.IntN(1000))*time.Microsecond,
		)
		r.Client = fmt.Sprint("client ", rng.IntN(2))
		at := baseTime.Add(time.Duration(i) * time.Second)
		var u push.Update
		switch rng.IntN(8) {
		case 0, 1, 2:
			limit := rng.IntN(5)
			want := m.enable(r, limit)
			t.wantKeys(
				fmt.Sprintf("call %d: evicted at limit %d", i, limit), t.enable(r, limit), want...,
			)
			for j := range m[r.Account] {
				t.acceptEnabled(&m[r.Account][j], r)
			}
			continue
		case 3:
			k := [...]push.Key{r.Key, r.Key, {Service: r.Service}, {}}[rng.IntN(4)]
			t.wantKeys(
				fmt.Sprintf("call %d: removed", i), t.remove(r.Account, k),
				m.remove(r.Account, k)...,
			)
			continue
		case 4:
			u = push.Update{Errors: 1 + rng.IntN(2), Failing: at}
		case 5:
			u.Refusals = 1
		case 6:
			u = push.Update{Disabled: at, Cause: fmt.Sprint("cause ", i), Errors: rng.IntN(2)}
		case 7:
			u.Succeeded = at
		}
		want := m.update(r.Account, r.Key, u)
		if got := t.Update(context.Background(), r.Account, r.Key, u); !errors.Is(got, want) {
			t.Fatalf("call %d: Update(%+v): got %v, want %v", i, u, got, want)
		}
		t.want(account, m[r.Account]...)
	}
	for _, account := range accounts {
		t.want(account, m[t.account(account)]...)
	}
}

// atOnce runs f(0) to f(n-1), each in its own goroutine.
func atOnce(n int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

func concurrentUpdates(t *storeTest) {
	a := t.device("n1", 0)
	b := t.device("n2", 0)
	t.enable(a, 5)
	t.enable(b, 5)
	const goroutines, each = 8, 10
	atOnce(goroutines, func(int) {
		for range each {
			if err := t.Update(context.Background(), a.Account, a.Key,
				push.Update{Errors: 1, Refusals: 2}); err != nil {
				t.Error(err)
			}
			if _, err := t.List(context.Background(), a.Account); err != nil {
				t.Error(err)
			}
		}
	})
	a.Health.Errors = goroutines * each
	a.Health.Refusals = 2 * goroutines * each
	t.want("romeo", a, b)
}

func concurrentEnables(t *storeTest) {
	const goroutines, each, limit = 8, 10, 3
	all := make([]push.Registration, goroutines*each)
	befores := make([][]push.Registration, len(all))
	atOnce(goroutines, func(g int) {
		for i := g; i < len(all); i += goroutines {
			r := t.device(fmt.Sprint(i), time.Duration(i)*time.Second)
			before, err := t.Enable(context.Background(), r, limit)
			if err != nil {
				t.Errorf("Enable: %v", err)
				return
			}
			rs, err := t.List(context.Background(), r.Account)
			if err != nil || len(rs) > limit {
				t.Errorf("List: %v, and %d registrations at a limit of %d", err, len(rs), limit)
			}
			all[i] = r
			befores[i] = before
		}
	})
	if t.Failed() {
		return
	}
	// Each call of Enable must begin with the state that another call has left,
	// and the last call must leave the final state. Otherwise the effect of a
	// call was lost, or another call saw only a part of it.
	count := map[string]int{}
	state := func(rs []push.Registration) string {
		sortByKey(rs)
		var keys []push.Key
		for _, r := range rs {
			keys = append(keys, r.Key)
		}
		return fmt.Sprint(keys)
	}
	for i, before := range befores {
		count[state(before)]--
		m := model{t.account("romeo"): before}
		m.enable(all[i], limit)
		count[state(m[t.account("romeo")])]++
	}
	left := t.list(t.account("romeo"))
	if len(left) != limit {
		t.Errorf("%d registrations are left, want %d", len(left), limit)
	}
	count[state(nil)]++
	count[state(left)]--
	for s, n := range count {
		if n != 0 {
			t.Errorf("enables returned the state %s %d times more often than it occurred", s, -n)
		}
	}
}

// concurrentRemoves enables and removes registrations at the same time. Each
// registration must be removed exactly once.
func concurrentRemoves(t *storeTest) {
	const goroutines, each = 4, 20
	var (
		mu      sync.Mutex
		removed = map[push.Key]int{}
	)
	remove := func() {
		keys, err := t.Remove(context.Background(), t.account("romeo"), push.Key{})
		if err != nil {
			t.Errorf("Remove: %v", err)
		}
		mu.Lock()
		defer mu.Unlock()
		for _, k := range keys {
			removed[k]++
		}
	}
	atOnce(goroutines, func(g int) {
		for i := range each {
			r := t.device(fmt.Sprint(g, "-", i), 0)
			if _, err := t.Enable(context.Background(), r, 0); err != nil {
				t.Errorf("Enable: %v", err)
			}
			if i%3 == g%3 {
				remove()
			}
		}
	})
	remove()
	t.want("romeo")
	for g := range goroutines {
		for i := range each {
			k := push.Key{Service: "push.example.net", Node: fmt.Sprint(g, "-", i)}
			if removed[k] != 1 {
				t.Errorf("%v was enabled once and removed %d times", k, removed[k])
			}
		}
	}
}

func concurrentAccounts(t *storeTest) {
	const goroutines, rounds = 8, 5
	atOnce(goroutines, func(g int) {
		account := fmt.Sprint("user", g)
		ctx := context.Background()
		for i := range rounds {
			r := t.registration(
				account, "push.example.net", fmt.Sprint("n", i), time.Duration(i)*time.Second,
			)
			if before, err := t.Enable(ctx, r, 2); err != nil || len(before) != min(i, 2) {
				t.Errorf("Enable: got %d registrations and %v, want %d",
					len(before), err, min(i, 2))
			}
			if err := t.Update(ctx, r.Account, r.Key, push.Update{Errors: i + 1}); err != nil {
				t.Errorf("Update: %v", err)
			}
			rs, err := t.List(ctx, r.Account)
			if err != nil || len(rs) != min(i+1, 2) {
				t.Errorf("List: got %d registrations and %v, want %d", len(rs), err, min(i+1, 2))
			}
			for _, got := range rs {
				if got.Key == r.Key && got.Health.Errors != i+1 {
					t.Errorf("List after Update: %s: Health.Errors: got %d, want %d",
						describeKey(r.Key), got.Health.Errors, i+1)
				}
			}
		}
	})
}
