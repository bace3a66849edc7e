package test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

var chaosSeed = flag.Int("chaos", 0, "the first seed of TestChaos")

// books is a Publisher that checks the publishes of TestChaos.
type books struct {
	*chaos
	t        *testing.T
	mu       sync.Mutex
	open     map[string]bool // registrations with a publish in flight
	accepted map[debt]bool
}

func (b *books) Publish(ctx context.Context, n *Notification) error {
	account, key, events := n.Account, n.Key, n.Events
	who := fmt.Sprint(account, key)
	b.mu.Lock()
	assert.False(b.t, b.open[who], "two publishes to %s at the same time", who)
	b.open[who] = true
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.open, who)
	}()
	err := b.chaos.Publish(ctx, n)
	if err == nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, number := range events {
			d := debt{account, key, number}
			assert.False(b.t, b.accepted[d], "%v was accepted twice", d)
			b.accepted[d] = true
		}
	}
	return err
}

// TestChaos passes random events to Engines whose hosts fail in all ways. Each
// stanza with a Decision to notify must be accepted once, dropped with a
// reason, or be reported or kept by Close. Handle and Close must return in
// time. When the host works again, nothing may wait.
func TestChaos(t *testing.T) {
	if testenv.Race {
		t.Skip("see TestMemoryAfterFaults")
	}
	seeds := 60
	if testing.Short() {
		seeds = 6
	}
	for seed := *chaosSeed; seed < *chaosSeed+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				playChaos(t, rand.New(rand.NewPCG(uint64(seed), 0)))
			})
		})
	}
}

func playChaos(t *testing.T, rng *rand.Rand) {
	host := &chaos{
		MemoryStore: NewMemoryStore(), rng: rand.New(rand.NewPCG(rng.Uint64(), 0)),
		calm: 40 << rng.IntN(4), free: make(chan struct{}),
	}
	b := &books{chaos: host, t: t, open: make(map[string]bool), accepted: make(map[debt]bool)}
	led := &ledger{owed: make(map[debt]promise)}
	cfg := Config{
		Host: "example.com", Publisher: b, Store: host, Keep: KeepMode(rng.IntN(3)),
		Policy: Policy{ServiceInFlight: 1 + rng.IntN(4), Causes: 1 << 20, Expire: 240 * time.Hour, ExpireUrgent: 240 * time.Hour},
	}
	for _, set := range []func(){
		func() { cfg.Unread, cfg.Subscriptions = host, host }, func() {
			cfg.Liveness = host
		}, func() { cfg.Chats, cfg.Contacts = host, host },
		func() { cfg.Veto = host }, func() { cfg.Resumption = host }, func() {
			cfg.Logger = slog.New(slog.DiscardHandler)
		},
	} {
		if rng.IntN(2) == 0 {
			set()
		}
	}
	watch := led.observer()
	watch.Quick = rng.IntN(2) == 0
	cfg.Observer = watch
	if rng.IntN(3) == 0 { // while this one hangs, the ledger is left out too
		cfg.Observer = Observers(watch, host.observer(!watch.Quick))
	}
	counts := rng.IntN(3) > 0
	if !counts { // only a quick Observer, which the Engine calls from its own goroutines
		cfg.Observer = host.observer(true)
	}
	e, err := New(cfg)
	require.NoError(t, err)

	account := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
	var all sync.WaitGroup
	raise := func(rng *rand.Rand, i, n int) {
		for range n {
			ev := anyEvent(rng, account(i), fmt.Sprintf("push%d.example.net", rng.IntN(2)))
			began := time.Now()
			var one sync.WaitGroup
			// The Observer can end the goroutine.
			one.Go(func() { _, _ = e.Handle(t.Context(), ev) })
			one.Wait()
			assert.LessOrEqual(t, time.Since(began), 2*time.Minute, ev.Name())
			time.Sleep(time.Duration(rng.Int64N(int64(time.Second))) << rng.IntN(8))
		}
	}
	crowd := func(n int) {
		for i := range 8 {
			rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
			all.Go(func() { raise(rng, i/2, n) })
		}
	}
	works := func(yes bool) {
		host.mu.Lock()
		defer host.mu.Unlock()
		if host.on = !yes; yes {
			close(host.free)
			host.free = make(chan struct{})
		}
	}
	complete := func() bool { // reports whether the ledger was called for everything
		return counts && !slices.ContainsFunc(e.Hooks(), func(h HookStatus) bool {
			return h.Skipped > 0 && strings.HasPrefix(h.Hook, "Observer")
		})
	}
	works(false)
	crowd(150)
	all.Wait()
	works(true)
	pass(24 * time.Hour)
	if complete() {
		assert.Empty(t, led.owed, "notifications were neither published nor dropped")
		assert.Empty(t, led.problems)
	}
	for _, h := range e.Hooks() {
		assert.Zero(t, h.Hanging, h.Hook)
	}
	held := parts(e)
	for _, what := range []string{
		"operations", "background", "deferred", "unwritten", "callback queues", "calls",
		"store queues", "removed in flight", "parts", "waiting for services",
	} {
		assert.Zero(t, held[what], what)
	}

	works(false)
	crowd(5)
	time.Sleep(time.Duration(rng.IntN(10)) * time.Second)
	limit := time.Duration(rng.IntN(40)) * time.Second
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	began := time.Now()
	err = e.Close(ctx)
	assert.LessOrEqual(t, time.Since(began), limit, "Close returned after its deadline")
	all.Wait()
	works(true)
	pass(time.Hour)
	assert.Zero(t, parts(e)["operations"]+parts(e)["hanging"],
		"operations or hanging hooks remain after Close")
	if !complete() {
		return
	}
	var unsent *UnsentError
	if errors.As(err, &unsent) {
		for _, u := range unsent.Unsent {
			for _, number := range u.Events {
				delete(led.owed, debt{u.Account, u.Key, number})
			}
		}
	}
	for k, err := range host.Kept(t.Context()) {
		require.NoError(t, err)
		a, err := RestoreAccount(k.Account, nil, k.State)
		require.NoError(t, err)
		for _, r := range a.Waiting() {
			for d := range led.owed {
				if d.account == k.Account && d.key == r.Key {
					delete(led.owed, d)
				}
			}
		}
	}
	for d := range led.owed {
		assert.True(t, b.accepted[d], "%v was neither accepted nor reported or kept by Close", d)
	}
}
