package test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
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
	"github.com/xmpp-push/push/wishes"
)

// This file tests the Engine with a host whose code fails in every way.

type faultKind string

const (
	panics   faultKind = "panics"
	hangs    faultKind = "hangs"
	slow     faultKind = "slow"
	errs     faultKind = "errs"
	nonsense faultKind = "nonsense"
	exits    faultKind = "exits"
)

var faultHooks = []string{
	"Publish", "Unread", "PendingSubscriptions", "Elsewhere", "Contact", "Chat", "VetoStanza",
	"VetoPublish", "ResumeTimeout", "Observer", "Quick", "Logger",
	"List", "Enable", "Remove", "Update", "Keep", "Kept",
}

const victim = "victim@example.com"

// faultyHost is a host in which one function has a fault for one account, while
// on is set.
type faultyHost struct {
	hook  string
	fault faultKind
	mu    sync.Mutex
	on    bool
	free  chan struct{} // closed to release the calls that hang
	calls int           // calls after Close has returned
	done  bool
	// hanging is the number of current calls that hang, and most its maximum.
	hanging, most int
}

var errHost = errors.New("host: no")

// call is called first by each function of the host. It returns whether the
// function must return invalid data.
func (h *faultyHost) call(ctx context.Context, hook, account string) (bad bool, err error) {
	h.mu.Lock()
	if h.done && hook != "Logger" {
		h.calls++
	}
	on := h.on && hook == h.hook && (account == victim || account == "")
	free := h.free
	if on && h.fault == hangs {
		h.hanging++
		h.most = max(h.most, h.hanging)
	}
	h.mu.Unlock()
	if !on {
		return false, nil
	}
	switch h.fault {
	case panics:
		panic("host: " + hook)
	case exits:
		runtime.Goexit()
	case hangs:
		<-free // ignore ctx
		h.mu.Lock()
		h.hanging--
		h.mu.Unlock()
	case slow:
		select {
		case <-time.After(3 * time.Second):
		case <-ctx.Done():
			return false, ctx.Err()
		}
	case errs:
		return false, errHost
	case nonsense:
		return true, nil
	}
	return false, nil
}

func (h *faultyHost) Unread(ctx context.Context, account string) (int, error) {
	bad, err := h.call(ctx, "Unread", account)
	if bad {
		return math.MinInt, nil
	}
	return 7, err
}

func (h *faultyHost) PendingSubscriptions(ctx context.Context, account string) (int, error) {
	bad, err := h.call(ctx, "PendingSubscriptions", account)
	if bad {
		return -5, nil
	}
	return 1, err
}

func (h *faultyHost) Elsewhere(ctx context.Context, account string) ([]Key, error) {
	bad, err := h.call(ctx, "Elsewhere", account)
	if bad {
		return []Key{{}, {Service: "nobody's"}, {Service: "nobody's"}}, nil
	}
	return nil, err
}

func (h *faultyHost) Contact(ctx context.Context, account, jid string) (bool, error) {
	bad, err := h.call(ctx, "Contact", account)
	return !bad, err
}

func (h *faultyHost) Chat(ctx context.Context, account, chat string) (ChatInfo, error) {
	bad, err := h.call(ctx, "Chat", account)
	if bad {
		return ChatInfo{Contact: 77, Public: 99, Nick: "\x00"}, nil
	}
	return ChatInfo{}, err
}

func (h *faultyHost) VetoStanza(r *Registration, st Stanza) string {
	bad, _ := h.call(context.Background(), "VetoStanza", r.Account)
	if bad {
		*r = Registration{}
	}
	return ""
}

func (h *faultyHost) VetoPublish(ctx context.Context, n *Notification) string {
	bad, _ := h.call(ctx, "VetoPublish", n.Account)
	if bad {
		n.Account, n.Key, n.Events = "nobody@example.com", Key{}, nil
	}
	return ""
}

func (h *faultyHost) ResumeTimeout(session SessionID, _ time.Duration, _ Reason) {
	_, _ = h.call(context.Background(), "ResumeTimeout", session.Account)
}

func (h *faultyHost) observer(hook string) *Observer {
	see := func(account string) { _, _ = h.call(context.Background(), hook, account) }
	return &Observer{
		Quick: hook == "Quick",
		Read:  func(account string, _ time.Time, _ []Registration) { see(account) },
		Decided: func(_ uint64, _ time.Time, _ Event, d *Decision, _ time.Duration) {
			see(d.Account)
		},
		Affected: func(account string, _ time.Time, _ *Effects) { see(account) },
		Sent:     func(_ time.Time, n *Notification) { see(n.Account) },
		Stored: func(account string, _ time.Time, _ string, _ time.Duration, _ error) {
			see(account)
		},
		Replied: func(_ time.Time, n *Notification, _ Reply, _ Result, _ time.Duration) {
			see(n.Account)
		},
	}
}

func (h *faultyHost) Enabled(context.Context, slog.Level) bool { return true }
func (h *faultyHost) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h *faultyHost) WithGroup(string) slog.Handler            { return h }
func (h *faultyHost) Handle(ctx context.Context, r slog.Record) error {
	account := "nobody@example.com"
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "account" {
			account = a.Value.String()
		}
		return true
	})
	_, err := h.call(ctx, "Logger", account)
	return err
}

// faultyDisk is the Store of a faultyHost.
type faultyDisk struct {
	*faultyHost
	m *MemoryStore
}

func (s faultyDisk) List(ctx context.Context, account string) ([]Registration, error) {
	bad, err := s.call(ctx, "List", account)
	if err != nil {
		return nil, err
	}
	rs, err := s.m.List(ctx, account)
	if bad {
		rs = append(rs, Registration{}, Registration{Account: "other@example.com", Key: phone},
			Registration{Account: account})
	}
	return rs, err
}

func (s faultyDisk) Enable(ctx context.Context, r Registration, limit int) ([]Registration, error) {
	bad, err := s.call(ctx, "Enable", r.Account)
	if err != nil {
		return nil, err
	}
	before, err := s.m.Enable(ctx, r, limit)
	if bad {
		before = append(before, Registration{},
			Registration{Account: "other@example.com", Key: phone})
	}
	return before, err
}

func (s faultyDisk) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	bad, err := s.call(ctx, "Remove", account)
	if err != nil {
		return nil, err
	}
	removed, err := s.m.Remove(ctx, account, k)
	if bad {
		removed = append(removed, Key{}, Key{Service: "nobody's"})
	}
	return removed, err
}

func (s faultyDisk) Update(ctx context.Context, account string, k Key, u Update) error {
	bad, err := s.call(ctx, "Update", account)
	if bad {
		return fmt.Errorf("what? %w", ErrEvent)
	}
	if err != nil {
		return err
	}
	return s.m.Update(ctx, account, k, u)
}

func (s faultyDisk) Keep(ctx context.Context, account string, state []byte) error {
	if _, err := s.call(ctx, "Keep", account); err != nil {
		return err
	}
	return s.m.Keep(ctx, account, state)
}

func (s faultyDisk) Kept(ctx context.Context) iter.Seq2[Kept, error] {
	bad, err := s.call(ctx, "Kept", "")
	return func(yield func(Kept, error) bool) {
		if err != nil {
			yield(Kept{}, err)
			return
		}
		if bad {
			yield(Kept{Account: "other@example.com", State: []byte("what?")}, nil)
			yield(Kept{}, nil)
		}
	}
}

// faultyService is a Publisher that checks for forbidden publishes.
type faultyService struct {
	*faultyHost
	t        *testing.T
	mu       sync.Mutex
	asked    map[string]time.Time // when the account's latest message was raised
	disabled map[string]bool
	accepted map[string]bool // keys consist of account, node and event
	// Longest time from a message to its publish, for accounts without the
	// fault.
	slowest time.Duration
	open    map[string]int
	got     map[string]int
}

func (s *faultyService) Publish(ctx context.Context, n *Notification) error {
	who := n.Account + " " + n.Node
	s.mu.Lock()
	assert.False(s.t, s.disabled[who], "published to %s, which is disabled", who)
	s.open[who]++
	assert.Equal(s.t, 1, s.open[who], "number of concurrent publishes to %s", who)
	if at, ok := s.asked[n.Account]; ok && n.Account != victim {
		s.slowest = max(s.slowest, time.Since(at))
		delete(s.asked, n.Account)
	}
	s.mu.Unlock()
	bad, err := false, error(nil)
	defer func() {
		s.mu.Lock()
		s.open[who]--
		s.mu.Unlock()
	}()
	bad, err = s.call(ctx, "Publish", n.Account)
	if bad {
		var none *ReplyError
		err = none
	}
	if err == errHost {
		err = &ReplyError{Type: "wait", Condition: "resource-constraint"}
	}
	if ReplyOf(err).OK() && ctx.Err() == nil {
		s.mu.Lock()
		for _, number := range n.Events {
			what := fmt.Sprint(who, " ", number)
			assert.False(s.t, s.accepted[what], "event %s is published twice", what)
			s.accepted[what] = true
		}
		s.got[n.Account] += n.Count
		s.mu.Unlock()
	}
	return err
}

func TestFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("tries each fault of each hook")
	}
	phases := []string{"before", "during", "after"}
	if testenv.Race {
		phases = phases[1:2] // the detector may crash, see TestMemoryAfterFaults
	}
	for _, hook := range faultHooks {
		for _, kind := range []faultKind{panics, hangs, slow, errs, nonsense, exits} {
			for _, phase := range phases {
				t.Run(fmt.Sprintf("%s %s %s Close", hook, kind, phase), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { playFault(t, hook, kind, phase) })
				})
			}
		}
	}
}

func playFault(t *testing.T, hook string, kind faultKind, phase string) {
	h := &faultyHost{hook: hook, fault: kind, on: phase == "before", free: make(chan struct{})}
	svc := &faultyService{
		faultyHost: h, t: t, asked: map[string]time.Time{}, disabled: map[string]bool{},
		accepted: map[string]bool{}, open: map[string]int{}, got: map[string]int{},
	}
	led := &ledger{owed: map[debt]promise{}}
	disk := NewMemoryStore()
	e := newEngine(t, Config{
		Publisher: svc, Store: faultyDisk{h, disk}, Unread: h, Subscriptions: h, Liveness: h,
		Contacts: h, Chats: h, Veto: h, Resumption: h,
		Observer: Observers(led.observer(), h.observer("Observer"), h.observer("Quick")),
		Logger:   slog.New(h), Keep: KeepAll, Policy: Policy{WakeForAll: true},
	})
	always := context.Background()
	// Enable and Remove may take Config.StoreTimeout.
	bound := 2*e.Policy().ReplyTimeout + 5*time.Second
	accounts := []string{victim, "romeo@example.com", "nurse@example.com"}
	var wg sync.WaitGroup
	work := make(map[string]chan Event)
	for _, account := range accounts {
		events := make(chan Event, 100)
		work[account] = events
		wg.Go(func() {
			for ev := range events {
				switch ev := ev.(type) {
				case Offline:
					svc.mu.Lock()
					svc.asked[account] = time.Now()
					svc.mu.Unlock()
				case PushEnable:
					svc.mu.Lock()
					svc.disabled[account+" "+ev.Node] = false
					svc.mu.Unlock()
				}
				began := time.Now()
				_, err := e.Handle(always, ev)
				took := time.Since(began)
				if account == victim {
					// A quick Observer may block its caller, because it
					// promises not to.
					assert.True(t, took <= bound || hook == "Quick" && kind == hangs, "%s took %v",
						ev.Name(), took)
				} else {
					assert.LessOrEqual(t, took, time.Duration(0),
						"%s of an unaffected account took time", ev.Name())
					assert.NoError(t, err, ev.Name())
				}
				if d, ok := ev.(PushDisable); ok && err == nil {
					svc.mu.Lock()
					svc.disabled[account+" "+d.Node] = true
					svc.mu.Unlock()
				}
			}
		})
	}
	send := func(account string, ev Event) { work[account] <- ev }
	wishes := &wishes.Wishes{IgnoreUnknown: true}
	round := func(i int) {
		if i%2 == 1 { // the accounts are forgotten, and read again
			pass(time.Hour)
			for _, account := range accounts {
				send(account, Offline{
					Account: account, Stanza: Stanza{
						ID: fmt.Sprint("cold", i), From: "romeo@example.net", To: account,
						Class: ClassImportant,
					},
				})
			}
			pass(4 * time.Second)
		}
		for _, account := range accounts {
			s := SessionID{Account: account, ID: fmt.Sprint("s", i)}
			st := func(n int) Stanza {
				st := message(fmt.Sprintf("m%d-%d", i, n))
				st.To = account
				return st
			}
			send(account, SessionOpen{Session: s, Client: "c"})
			send(account, PushEnable{Session: s, Key: phone, Wishes: wishes})
			send(account, ArchiveAdded{Account: account, Stanza: st(1)})
			send(account, HibernationStart{Session: s, Stanzas: nil})
			send(account, Offline{Account: account, Stanza: st(2)})
		}
		pass(4 * time.Second)
		for _, account := range accounts {
			s := SessionID{Account: account, ID: fmt.Sprint("s", i)}
			send(account, StanzaQueued{
				Session: s, Stanza: Stanza{ID: fmt.Sprint("p", i), Class: ClassPlain, To: account},
			})
		}
		pass(100 * time.Millisecond) // the notification waits, and is stored
		for _, account := range accounts {
			s := SessionID{Account: account, ID: fmt.Sprint("s", i)}
			send(account, HibernationEnd{Session: s})
			send(account, SessionClose{Session: s})
			if i%3 == 2 {
				send(account, PushDisable{Session: s, Key: phone})
			}
		}
		pass(3 * time.Second)
	}
	set := func(on bool) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.on = on
		if !on {
			close(h.free)
			h.free = make(chan struct{})
		}
	}
	for i := range 6 {
		round(i)
	}
	if phase == "before" {
		assert.LessOrEqual(t, h.most, 3, "too many hanging calls")
		set(false)
	}
	for i := range 2 {
		round(6 + i)
	}
	for _, account := range accounts { // leave something for Close
		s := SessionID{Account: account, ID: "last"}
		send(account, SessionOpen{Session: s, Client: "c"})
		send(account, PushEnable{Session: s, Key: phone})
		send(account, HibernationStart{Session: s, Stanzas: nil})
	}
	pass(2 * time.Minute)
	for _, account := range accounts {
		send(account, StanzaQueued{
			Session: SessionID{Account: account, ID: "last"},
			Stanza:  Stanza{ID: "last", Class: ClassPlain, To: account},
		})
	}
	synctest.Wait()
	if phase == "during" {
		set(true)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	began := time.Now()
	for range 2 {
		wg.Go(func() { _ = e.Close(ctx) })
	}
	err := e.Close(ctx)
	assert.LessOrEqual(t, time.Since(began), 10*time.Second, "Close returned after its deadline")
	for _, events := range work {
		close(events)
	}
	synctest.Wait()
	h.mu.Lock()
	h.done = true
	h.mu.Unlock()
	if phase == "after" {
		set(true)
	}
	pass(time.Hour)
	assert.Zero(t, h.calls, "number of calls of the host's functions after Close")
	if phase != "before" {
		set(false)
	}
	wg.Wait()
	pass(time.Hour)

	assert.LessOrEqual(t, svc.slowest, 10*time.Millisecond,
		"a publish of an unaffected account was delayed")
	var unsent *UnsentError
	if errors.As(err, &unsent) {
		for _, u := range unsent.Unsent {
			for _, number := range u.Events {
				delete(led.owed, debt{u.Account, u.Key, number})
			}
		}
	}
	var after service // the next Engine sends the stored notifications
	kept := 0
	for k, err := range disk.Kept(t.Context()) {
		require.NoError(t, err)
		if waitsIn(t, k) {
			kept++
		}
		for d := range led.owed {
			if d.account == k.Account {
				delete(led.owed, d)
			}
		}
	}
	// Otherwise the Store does not know that its notifications were sent.
	if kept > 0 && hook != "Keep" {
		tooOld := 0
		next := newEngine(t, Config{
			Publisher: &after, Store: disk, Observer: &Observer{
				Affected: func(_ string, _ time.Time, eff *Effects) { tooOld += len(eff.Drops) },
			},
		})
		pass(time.Hour)
		require.NoError(t, next.Close(t.Context()))
		assert.Equal(t, kept, len(after.published())+tooOld)
		for k, err := range disk.Kept(t.Context()) {
			require.NoError(t, err)
			assert.False(t, waitsIn(t, k), "the Store still has a notification that was sent")
		}
	}
	for d := range led.owed {
		assert.True(t, (hook == "Observer" || hook == "Quick") && d.account == victim,
			"%v was neither published nor dropped", d)
	}
	if hook != "Observer" && hook != "Quick" {
		assert.Empty(t, led.problems)
	}
	for _, account := range accounts[1:] {
		assert.GreaterOrEqual(t, svc.got[account], 8, account)
	}
	// Messages of strangers do not notify.
	if phase == "before" && !(kind == nonsense && hook == "Contact") {
		assert.GreaterOrEqual(t, svc.got[victim], 2, "the account with the fault did not recover")
	}
	counted := false
	for _, st := range e.Hooks() {
		counted = counted || st.Panics > 0
		assert.Zero(t, st.Hanging, "a call that has returned counts as hanging: %s", st.Hook)
	}
	if (kind == panics || kind == exits) && phase == "before" && hook != "Kept" {
		assert.True(t, counted, "the panics are not counted")
	}
	require.NoError(t, e.Close(t.Context()))
}

// waitsIn reports whether the stored data contains a pending notification. The
// rest of it only identifies stanzas that have notified.
func waitsIn(t *testing.T, k Kept) bool {
	a, err := RestoreAccount(k.Account, nil, k.State)
	require.NoError(t, err)
	return len(a.Waiting()) > 0
}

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

var stressFor = flag.Duration("stress", 2*time.Second, "how long TestStress runs")

// faultyStore fails from time to time.
type faultyStore struct {
	Store
	rate float64
}

var errFault = errors.New("injected fault")

func (s faultyStore) fault() error {
	if rand.Float64() < s.rate {
		return errFault
	}
	return nil
}

func (s faultyStore) List(ctx context.Context, account string) ([]Registration, error) {
	if err := s.fault(); err != nil {
		return nil, err
	}
	return s.Store.List(ctx, account)
}

func (s faultyStore) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if err := s.fault(); err != nil {
		return nil, err
	}
	return s.Store.Remove(ctx, account, k)
}

func (s faultyStore) Enable(ctx context.Context, r Registration,
	limit int) ([]Registration, error) {
	if err := s.fault(); err != nil {
		return nil, err
	}
	return s.Store.Enable(ctx, r, limit)
}

func (s faultyStore) Update(ctx context.Context, account string, k Key, u Update) error {
	if err := s.fault(); err != nil {
		return err
	}
	return s.Store.Update(ctx, account, k, u)
}

// ledger records the result for each stanza with a Decision to notify.
type ledger struct {
	mu sync.Mutex
	// owed contains the stanzas of an event that were neither published nor
	// dropped yet. Its keys consist of account, key and event number.
	owed map[debt]promise
	// expire is the time after which important stanzas of an event expire,
	// while its other stanzas are still sent. It is zero if the test does not
	// use this.
	expire time.Duration
	// paid and dropped count the results.
	paid, dropped int
	problems      []string
}

type promise struct {
	class Class
	at    time.Time
}

type debt struct {
	account string
	key     Key
	event   uint64
}

func (l *ledger) observer() *Observer {
	drops := func(account string, e *Effects) {
		for _, d := range e.Drops {
			if d.Reason == ReasonNone {
				l.problems = append(l.problems, "dropped for no reason")
			}
			for _, n := range d.Events {
				if _, ok := l.owed[debt{account, d.Key, n}]; ok {
					l.dropped++
				}
				delete(l.owed, debt{account, d.Key, n})
			}
		}
	}
	return &Observer{
		Decided: func(number uint64, at time.Time, _ Event, d *Decision, _ time.Duration) {
			l.mu.Lock()
			defer l.mu.Unlock()
			for _, v := range d.Verdicts {
				if v.Notify {
					l.owed[debt{d.Account, v.Key, number}] = promise{v.Class, at}
				}
			}
			drops(d.Account, &d.Effects)
		},
		Affected: func(account string, _ time.Time, e *Effects) {
			l.mu.Lock()
			defer l.mu.Unlock()
			drops(account, e)
		},
		Replied: func(at time.Time, n *Notification, reply Reply, res Result, took time.Duration) {
			l.mu.Lock()
			defer l.mu.Unlock()
			if res.Outcome != OutcomeAccepted {
				return
			}
			for _, number := range n.Events {
				if owed, ok := l.owed[debt{n.Account, n.Key, number}]; ok {
					l.paid++
					old := l.expire > 0 && at.Add(-took).Sub(owed.at) >= l.expire
					// A call may have expired alone.
					if owed.class > n.Class && owed.class != ClassUrgent && !old {
						l.problems = append(
							l.problems, fmt.Sprintf(
								"event %d has class %v, but was published with class %v after %v",
								number, owed.class, n.Class, at.Add(-took).Sub(owed.at)))
					}
				}
				delete(l.owed, debt{n.Account, n.Key, number})
			}
		},
	}
}

// TestStress passes random events to an Engine from many goroutines, while its
// Store and its push services sometimes fail. Each stanza with a Decision to
// notify must be published, dropped with a reason, or reported by Close.
func TestStress(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	const expire = 300 * time.Millisecond
	l := &ledger{owed: make(map[debt]promise), expire: expire}
	inFlight := sync.Map{}
	publisher := PublisherFunc(func(ctx context.Context, n *Notification) error {
		id := n.Account + n.Service + n.Node
		if _, twice := inFlight.LoadOrStore(id, true); twice {
			l.mu.Lock()
			l.problems = append(l.problems, "two publishes in flight for one registration")
			l.mu.Unlock()
		}
		defer inFlight.Delete(id)
		switch rand.IntN(20) {
		case 0:
			return errors.New("no answer")
		case 1:
			return &ReplyError{Type: "wait", Condition: "resource-constraint"}
		case 2:
			return &ReplyError{Type: "cancel", Condition: "internal-server-error"}
		case 3:
			if rand.IntN(20) == 0 {
				return &ReplyError{Type: "cancel", Condition: "item-not-found"}
			}
		case 4:
			time.Sleep(time.Duration(rand.IntN(int(2 * time.Millisecond))))
		}
		return nil
	})
	e, err := New(Config{
		Host: "example.com", Publisher: publisher, Observer: l.observer(),
		Store: faultyStore{NewMemoryStore(), 0.02}, HookTimeout: time.Minute,
		Policy: Policy{Delay: 2 * time.Millisecond, RetryMin: time.Millisecond,
			RetryMax: 20 * time.Millisecond, Expire: expire,
			ExpireUrgent: 50 * time.Millisecond, ProbeEvery: 5 * time.Millisecond,
			RememberFor: 500 * time.Millisecond, Causes: 1 << 20, ServiceInFlight: 8},
	})
	require.NoError(t, err)

	ctx := t.Context()
	stop := time.Now().Add(*stressFor)
	var wg sync.WaitGroup
	var events, failed int
	var mu sync.Mutex
	for g := range 8 {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(g), 1))
			n, bad := 0, 0
			// On a busy machine, the time can be over before the first event.
			for ; n < 200 || time.Now().Before(stop); n++ {
				account := fmt.Sprintf("user%d@example.com", r.IntN(40))
				s := SessionID{Account: account, ID: fmt.Sprintf("s%d", r.IntN(3))}
				k := Key{Service: fmt.Sprintf("push%d.example.net", r.IntN(3)),
					Node: fmt.Sprintf("n%d", r.IntN(3))}
				st := Stanza{
					ID: fmt.Sprintf("%d-%d", g, r.IntN(n+1)), From: "romeo@example.net",
					To: account, Class: Class(r.IntN(3)),
				}
				var ev Event
				switch r.IntN(20) {
				case 0:
					ev = SessionOpen{Session: s, Client: "c" + s.ID}
				case 1:
					ev = SessionClose{Session: s}
				case 2, 3:
					ev = PushEnable{Session: s, Key: k}
				case 4:
					ev = PushDisable{Session: s, Key: k}
				case 5, 6:
					ev = HibernationStart{
						Session: s, Stanzas: []Stanza{st, {ID: st.ID + "b", Class: ClassImportant}},
					}
				case 7:
					ev = HibernationEnd{Session: s}
				case 8, 9, 10:
					ev = StanzaQueued{Session: s, Stanza: st}
				case 11:
					ev = AckDelayed{Session: s, Stanzas: []Stanza{st}}
				case 12:
					ev = Ping{Account: account}
				case 13:
					if r.IntN(10) == 0 {
						ev = AccountRemoved{Account: account}
						break
					}
					fallthrough
				case 14, 15, 16:
					ev = Offline{Account: account, Stanza: st}
				default:
					ev = ArchiveAdded{Account: account, Stanza: st}
				}
				if _, err := e.Handle(ctx, ev); err != nil {
					bad++
					assert.ErrorIs(t, err, errFault)
					assert.ErrorIs(t, err, ErrStore)
				}
			}
			mu.Lock()
			events, failed = events+n, failed+bad
			mu.Unlock()
		})
	}
	wg.Wait()
	unsent := 0
	if err := e.Close(ctx); err != nil {
		var u *UnsentError
		require.ErrorAs(t, err, &u)
		for _, d := range u.Unsent {
			for _, n := range d.Events {
				unsent++
				delete(l.owed, debt{d.Account, d.Key, n})
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	t.Logf("%d events, %d errors of the Store; %d notifications published, %d dropped, %d unsent at Close",
		events, failed, l.paid, l.dropped, unsent)
	assert.Empty(t, l.problems)
	assert.Empty(t, l.owed, "notifications were neither published, dropped nor reported by Close")
	assert.NotZero(t, l.paid)
}

// chaos is a host whose hooks do anything while on is set.
type chaos struct {
	*MemoryStore
	mu   sync.Mutex
	rng  *rand.Rand
	on   bool
	calm int  // 20 of so many calls have a fault
	away bool // the Store is unavailable
	free chan struct{}
	hung int
}

func (c *chaos) call(ctx context.Context) error {
	c.mu.Lock()
	n, free := c.rng.IntN(c.calm), c.free
	if !c.on || n == 0 && c.hung > 200 {
		n = c.calm
	}
	if n == 0 {
		c.hung++
	}
	c.mu.Unlock()
	switch {
	case n == 0:
		<-free
	case n == 1:
		panic("chaos")
	case n == 2:
		runtime.Goexit()
	case n < 8:
		select {
		case <-time.After(time.Duration(n) * time.Second):
		case <-ctx.Done():
		}
	case n < 10: // ignore ctx
		time.Sleep(time.Duration(n*n) * time.Second)
	case n < 20:
		return errFault
	}
	return nil
}

func (c *chaos) store(ctx context.Context) error {
	c.mu.Lock()
	away := c.on && c.away
	c.mu.Unlock()
	if away {
		return errFault
	}
	return c.call(ctx)
}

func (c *chaos) List(ctx context.Context, account string) ([]Registration, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.List(ctx, account)
}

func (c *chaos) Enable(ctx context.Context, r Registration, limit int) ([]Registration, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.Enable(ctx, r, limit)
}

func (c *chaos) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.Remove(ctx, account, k)
}

func (c *chaos) Update(ctx context.Context, account string, k Key, u Update) error {
	if err := c.store(ctx); err != nil {
		return err
	}
	return c.MemoryStore.Update(ctx, account, k, u)
}

func (c *chaos) Keep(ctx context.Context, account string, state []byte) error {
	if err := c.store(ctx); err != nil {
		return err
	}
	return c.MemoryStore.Keep(ctx, account, state)
}

func (c *chaos) Kept(ctx context.Context) iter.Seq2[Kept, error] { return c.MemoryStore.Kept(ctx) }
func (c *chaos) Cached()                                         {}

func (c *chaos) Unread(ctx context.Context, _ string) (int, error) { return 1, c.call(ctx) }
func (c *chaos) PendingSubscriptions(ctx context.Context, _ string) (int, error) {
	return 1, c.call(ctx)
}
func (c *chaos) Elsewhere(ctx context.Context, _ string) ([]Key, error) { return nil, c.call(ctx) }
func (c *chaos) Contact(ctx context.Context, _, _ string) (bool, error) { return true, c.call(ctx) }
func (c *chaos) Chat(ctx context.Context, _, _ string) (ChatInfo, error) {
	return ChatInfo{}, c.call(ctx)
}
func (c *chaos) VetoPublish(ctx context.Context, _ *Notification) string {
	_ = c.call(ctx)
	return ""
}
func (c *chaos) ResumeTimeout(SessionID, time.Duration, Reason) {
	_ = c.call(context.Background())
}
func (c *chaos) VetoStanza(_ *Registration, st Stanza) string {
	if c.call(context.Background()) != nil {
		return "chaos"
	}
	return ""
}

func (c *chaos) Publish(ctx context.Context, n *Notification) error {
	c.mu.Lock()
	dead := c.on && strings.HasPrefix(n.Service, "dead")
	c.mu.Unlock()
	if dead {
		<-ctx.Done()
		return ctx.Err()
	}
	if err := c.call(ctx); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.on {
		return nil
	}
	switch c.rng.IntN(30) {
	case 0:
		return &ReplyError{Type: "cancel", Condition: "gone"}
	case 1:
		return &ReplyError{Type: "auth", Condition: "forbidden"}
	case 2:
		return &ReplyError{Type: "wait", Condition: "resource-constraint"}
	}
	return nil
}

func (c *chaos) observer(quick bool) *Observer {
	see := func() {
		if !quick {
			_ = c.call(context.Background())
			return
		}
		c.mu.Lock() // a quick Observer promises not to block
		n := c.rng.IntN(c.calm)
		if !c.on {
			n = c.calm
		}
		c.mu.Unlock()
		switch n {
		case 1:
			panic("chaos")
		case 2:
			runtime.Goexit()
		}
	}
	return &Observer{
		Quick: quick, Read: func(string, time.Time, []Registration) {
			see()
		}, Decided: func(uint64, time.Time, Event, *Decision, time.Duration) { see() },
		Affected: func(string, time.Time, *Effects) {
			see()
		}, Sent: func(time.Time, *Notification) { see() },
		Stored: func(string, time.Time, string, time.Duration, error) {
			see()
		}, Replied: func(time.Time, *Notification, Reply, Result, time.Duration) { see() },
	}
}

// anyEvent returns a random event of an account. Registrations are at the push
// service.
func anyEvent(numbers *rand.Rand, name, service string) Event {
	s := SessionID{Account: name, ID: fmt.Sprint("s", numbers.IntN(3))}
	st := message(fmt.Sprint("m", numbers.IntN(1_000_000)))
	st.To = name
	if numbers.IntN(10) == 0 {
		st.Class = ClassUrgent
	} else if numbers.IntN(3) == 0 {
		st.Class = ClassPlain
	}
	key := Key{Service: service, Node: fmt.Sprint("n", numbers.IntN(8))}
	evs := []Event{
		SessionOpen{Session: s, JID: name + "/x", Client: fmt.Sprint("c", numbers.IntN(3))},
		PushEnable{Session: s, Key: key, Options: usualRegistration(0, "").Options},
		PushEnable{
			Session: s, Key: key, Wishes: &wishes.Wishes{IgnoreUnknown: true},
		}, PushDisable{Session: s, Key: key}, PushDisable{
			Session: s, Key: Key{Service: key.Service},
		}, SessionClose{Session: s}, SessionClose{Session: s},
		AckDelayed{Session: s, Stanzas: []Stanza{st}}, Acknowledged{
			Session: s, IDs: []string{st.ID},
		}, HibernationStart{
			Session: s, Stanzas: []Stanza{st},
		}, StanzaQueued{Session: s, Stanza: st}, HibernationEnd{Session: s},
		ArchiveAdded{Account: name, Stanza: st}, ArchiveAdded{Account: name, Stanza: st},
		Offline{Account: name, Stanza: st}, Offline{Account: name, Stanza: st},
		RoomMessage{Account: name, Stanza: st}, Displayed{
			Account: name, Chat: "romeo@example.net", UpTo: "", Session: "",
		}, ChatChanged{Account: name, Chat: ""}, Ping{Account: name},
		AffiliationNone{Account: name, Key: key},
		AccountRemoved{Account: name}, SessionActive{Session: s}, SessionPresence{Session: s,
			Away: true}, SessionRestored{Session: s, Bound: key, IsBound: true, Hibernated: true},
	}
	return evs[numbers.IntN(len(evs))]
}

// TestMemoryAfterFaults simulates an hour with all kinds of events and faults:
// clients that connect and disconnect, push services that are unavailable,
// hooks that panic, hang, fail or end their goroutines, and an unavailable
// Store. After that and some time, the Engine must use as much memory as
// before.
func TestMemoryAfterFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("sets very many timers")
	}
	// TestFaults has far fewer timers, and yet the race detector sometimes
	// crashed in it under load. A check of the detector's own data fails, which
	// code without cgo and unsafe cannot cause. The Go issue with a small
	// example for Go 1.26 is open.
	if testenv.Race {
		t.Skip(
			"the race detector crashes in Go 1.26 with many timers in a bubble (golang/go#78156)")
	}
	if os.Getenv("PUSH_QUIET") == "" { // memory of other tests would be counted
		cmd := exec.Command(os.Args[0], "-test.run=^TestMemoryAfterFaults$", "-test.v")
		cmd.Env = append(os.Environ(), "PUSH_QUIET=1")
		out, err := cmd.CombinedOutput()
		t.Log(string(out))
		require.NoError(t, err)
		return
	}
	residents, strangers, each := 100, 4000, 500
	if testenv.Full {
		residents, strangers, each = 200, 20_000, 3000
	}
	synctest.Test(t, func(t *testing.T) {
		c := &chaos{
			calm: 400, MemoryStore: NewMemoryStore(), rng: rand.New(rand.NewPCG(1, 2)),
			free: make(chan struct{}),
		}
		e, err := New(Config{
			Host: "example.com", Publisher: c, Store: c, Unread: c, Subscriptions: c, Liveness: c,
			Contacts: c, Chats: c, Veto: c, Resumption: c,
			Observer: Observers(c.observer(false), c.observer(true)), Keep: KeepAll,
		})
		require.NoError(t, err)
		ctx := t.Context()
		do := func(ev Event) { _, _ = e.Handle(ctx, ev) }
		resident := func(i int) SessionID {
			return SessionID{Account: fmt.Sprintf("resident%d@example.com", i), ID: "s1"}
		}
		settle := func() {
			for range 110 {
				pass(time.Hour)
			}
		}
		for i := range residents {
			s := resident(i)
			do(SessionOpen{Session: s, JID: s.Account + "/phone", Client: "c"})
			do(PushEnable{Session: s, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true}})
			do(HibernationStart{Session: s})
			do(Offline{Account: s.Account, Stanza: message("first")})
		}
		settle()
		// The runtime keeps memory for the largest number of goroutines that
		// ever existed.
		var crowd sync.WaitGroup
		for range each + 2000 {
			crowd.Go(func() { time.Sleep(time.Second) })
		}
		crowd.Wait()
		before, sizes := heap(), parts(e)

		c.mu.Lock()
		c.on = true
		c.mu.Unlock()
		numbers := rand.New(rand.NewPCG(3, 4))
		account := func() string {
			if numbers.IntN(20) == 0 {
				return resident(numbers.IntN(residents)).Account
			}
			return fmt.Sprintf("stranger%d@example.com", numbers.IntN(strangers))
		}
		service := func() string {
			switch numbers.IntN(10) {
			case 0:
				return fmt.Sprintf("made-up%d.example.net", numbers.IntN(strangers/10))
			case 1:
				return fmt.Sprintf("dead%d.example.net", numbers.IntN(3))
			}
			return phone.Service
		}
		most := 0
		for minute := range 60 {
			c.mu.Lock()
			c.away = minute >= 20 && minute < 30
			c.mu.Unlock()
			var wg sync.WaitGroup
			for range each {
				name := account()
				ev := anyEvent(numbers, name, service())
				if _, ok := ev.(AccountRemoved); ok && name[0] == 'r' {
					continue
				}
				wg.Go(func() { do(ev) })
			}
			pass(time.Minute)
			wg.Wait()
			n := 0
			for _, v := range parts(e) {
				n += v
			}
			most = max(most, n)
		}
		c.mu.Lock()
		c.on = false
		close(c.free)
		c.mu.Unlock()
		pass(time.Hour)
		for i := range strangers {
			do(AccountRemoved{Account: fmt.Sprintf("stranger%d@example.com", i)})
		}
		for i := range residents { // restore their state
			s := resident(i)
			for n := range 3 {
				do(SessionClose{Session: SessionID{Account: s.Account, ID: fmt.Sprint("s", n)}})
			}
			rs, err := c.MemoryStore.List(ctx, s.Account)
			require.NoError(t, err)
			for _, r := range rs {
				do(PushDisable{Session: SessionID{Account: s.Account}, Key: r.Key})
			}
			s.ID = "again"
			do(SessionOpen{Session: s, JID: s.Account + "/phone", Client: "c"})
			do(PushEnable{Session: s, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true}})
			do(HibernationStart{Session: s})
			do(Offline{Account: s.Account, Stanza: message("last")})
		}
		settle()
		after := heap()
		t.Logf("at most %d items held; %v before; heap %.0f KB before, %.0f KB after", most, sizes,
			before/1024, after/1024)
		assert.Equal(t, sizes, parts(e))
		assert.InDelta(t, before, after, before/10, "heap size in bytes")
		require.NoError(t, e.Close(ctx))
		assert.Empty(t, parts(e))
		runtime.KeepAlive(c)
	})
}
