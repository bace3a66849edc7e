package test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the Engine with a host whose code fails in every way.

var (
	firstSeed = flag.Int("faults.seed", 0, "the first seed of TestFaults/random")
	realTime  = flag.Duration("faults.time", 2*time.Second, "how long TestFaults/parallel runs")
)

// TestFaults checks that a faulty host cannot make the Engine lose a
// notification or send one twice. Each stanza with a Decision to notify must be
// accepted once, dropped with a reason, or be reported or kept by Close. A
// registration never has two publishes in flight.
func TestFaults(t *testing.T) {
	// The race detector of Go 1.26 can crash if there are many timers in
	// virtual time (golang/go#78156).
	t.Run("single", func(t *testing.T) {
		testenv.Slow(t)
		if testing.Short() {
			t.Skip("tries each fault of each hook")
		}
		for _, hook := range faultHooks {
			for _, how := range []string{"panics", "exits", "hangs", "slow", "errs", "nonsense"} {
				t.Run(hook+" "+how, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { playSingleFault(t, hook, how) })
				})
			}
		}
	})
	t.Run("random", func(t *testing.T) {
		testenv.Slow(t)
		seeds := 60
		if testing.Short() {
			seeds = 6
		}
		for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { playRandomFaults(t, seeded(uint64(seed))) })
			})
		}
	})
	t.Run("parallel", playInParallel)
}

func seeded(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

// A fault is what a function of a faultyHost does before its work. The function
// returns the fault's error if it can.
type fault func(ctx context.Context) error

// errNonsense makes a hook return invalid data instead of an error.
var errNonsense = fmt.Errorf("nonsense: %w", ErrEvent)

func panics(context.Context) error { panic("the host's") }

func exits(context.Context) error {
	runtime.Goexit()
	return nil
}

func returns(err error) fault { return func(context.Context) error { return err } }

// sleeps returns a fault that ends after d, or when its context is done.
func sleeps(d time.Duration) fault {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var (
	storeHooks = []string{"List", "Enable", "Remove", "Update", "Keep", "Kept"}
	// faultHooks contains the names of all functions of a faultyHost. Quick is
	// an Observer with that field set.
	faultHooks = append([]string{
		"Publish", "Unread", "PendingSubscriptions", "Elsewhere", "Contact", "Chat", "VetoStanza",
		"VetoPublish", "ResumeTimeout", "Observer", "Quick", "Logger",
	}, storeHooks...)
)

// A faultPlan returns the fault for a call of a hook, or nil. Its calls do not
// overlap.
type faultPlan func(hook, account string) fault

// faultyHost implements every hook. The zero value has no faults.
type faultyHost struct {
	mu   sync.Mutex
	plan faultPlan
	free chan struct{} // closed to release the calls that hang
	hung int           // calls that hang
}

// follow sets the plan, which may be nil, and releases the calls that hang.
func (h *faultyHost) follow(plan faultPlan) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.free != nil {
		close(h.free)
	}
	h.plan = plan
	h.free = make(chan struct{})
	h.hung = 0
}

// hang returns a fault that blocks until the plan is replaced. Only a plan may
// call it.
func (h *faultyHost) hang() fault {
	h.hung++
	free := h.free
	return func(context.Context) error {
		<-free
		return nil
	}
}

// call is called first by each function of the host.
func (h *faultyHost) call(ctx context.Context, hook, account string) error {
	var f fault
	h.mu.Lock()
	if h.plan != nil {
		f = h.plan(hook, account)
	}
	h.mu.Unlock()
	if f == nil {
		return nil
	}
	return f(ctx)
}

// config returns a Config with the host's Publisher, hooks and Observer, and a
// Store that wraps memory.
func (h *faultyHost) config(memory Store) Config {
	publish := func(ctx context.Context, n *Notification) error {
		err := h.call(ctx, "Publish", n.Account)
		if err == errNonsense {
			return (*ReplyError)(nil)
		}
		return err
	}
	store := &double.Store{Store: memory, Before: h.call}
	return Config{
		Host: "example.com", Publisher: PublisherFunc(publish), Store: store.Full(),
		Unread: h, Subscriptions: h, Liveness: h, Contacts: h, Chats: h, Veto: h, Resumption: h,
		Observer: h.observer(false),
	}
}

func (h *faultyHost) Unread(ctx context.Context, account string) (int, error) {
	err := h.call(ctx, "Unread", account)
	if err == errNonsense {
		return math.MinInt, nil
	}
	return 7, err
}

func (h *faultyHost) PendingSubscriptions(ctx context.Context, account string) (int, error) {
	err := h.call(ctx, "PendingSubscriptions", account)
	if err == errNonsense {
		return -5, nil
	}
	return 1, err
}

func (h *faultyHost) Elsewhere(ctx context.Context, account string) ([]Key, error) {
	err := h.call(ctx, "Elsewhere", account)
	if err == errNonsense {
		return []Key{{}, {Service: "nobody's"}, {Service: "nobody's"}}, nil
	}
	return nil, err
}

func (h *faultyHost) Contact(ctx context.Context, account, _ string) (bool, error) {
	return true, h.call(ctx, "Contact", account)
}

func (h *faultyHost) Chat(ctx context.Context, account, _ string) (ChatInfo, error) {
	err := h.call(ctx, "Chat", account)
	if err == errNonsense {
		return ChatInfo{Contact: 77, Public: 99, Nick: "\x00"}, nil
	}
	return ChatInfo{}, err
}

func (h *faultyHost) VetoStanza(r *Registration, _ Stanza) string {
	switch h.call(context.Background(), "VetoStanza", r.Account) {
	case nil:
	case errNonsense:
		*r = Registration{}
	default:
		return "vetoed"
	}
	return ""
}

func (h *faultyHost) VetoPublish(ctx context.Context, n *Notification) string {
	if h.call(ctx, "VetoPublish", n.Account) == errNonsense {
		*n = Notification{Account: "nobody@example.com", Class: n.Class, Count: n.Count}
	}
	return ""
}

func (h *faultyHost) ResumeTimeout(session SessionID, _ time.Duration, _ Reason) {
	_ = h.call(context.Background(), "ResumeTimeout", session.Account)
}

func (h *faultyHost) observer(quick bool) *Observer {
	hook := "Observer"
	if quick {
		hook = "Quick"
	}
	see := func(account string) { _ = h.call(context.Background(), hook, account) }
	return &Observer{
		Quick: quick,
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
	for a := range r.Attrs {
		if a.Key == "account" {
			account = a.Value.String()
		}
	}
	return h.call(ctx, "Logger", account)
}

// A debt stands for the stanzas of an event that must notify a registration.
type debt struct {
	account string
	key     Key
	event   uint64
}

// A promise describes the Decision that has caused a debt.
type promise struct {
	class Class
	at    time.Time
}

// ledger checks the invariant of TestFaults.
type ledger struct {
	t *testing.T
	// expire is Policy.Expire. An event's important stanzas can expire while
	// its other stanzas are still sent.
	expire time.Duration

	mu       sync.Mutex
	owed     map[debt]promise // neither accepted nor dropped, as the Observer has seen
	accepted map[debt]bool    // as the Publisher has seen
	inFlight map[string]bool  // by account and key
}

// newLedger returns a ledger, and puts it in front of the Publisher of cfg. The
// caller must add the ledger's observer to cfg.
func newLedger(t *testing.T, cfg *Config) *ledger {
	l := &ledger{
		t: t, expire: cfg.Policy.Expire,
		owed: map[debt]promise{}, accepted: map[debt]bool{}, inFlight: map[string]bool{},
	}
	publisher := cfg.Publisher
	cfg.Publisher = PublisherFunc(func(ctx context.Context, n *Notification) error {
		l.setInFlight(n, true)
		defer l.setInFlight(n, false)
		err := publisher.Publish(ctx, n)
		if ReplyOf(err).OK() {
			l.accept(n)
		}
		return err
	})
	return l
}

func (l *ledger) setInFlight(n *Notification, inFlight bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	who := fmt.Sprint(n.Account, n.Key)
	assert.NotEqual(l.t, inFlight, l.inFlight[who], "two publishes to %s at the same time", who)
	l.inFlight[who] = inFlight
}

func (l *ledger) accept(n *Notification) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, event := range n.Events {
		d := debt{n.Account, n.Key, event}
		assert.False(l.t, l.accepted[d], "%v was accepted twice", d)
		l.accepted[d] = true
	}
}

func (l *ledger) observer(quick bool) *Observer {
	return &Observer{Quick: quick, Decided: l.decided, Affected: l.affected, Replied: l.replied}
}

func (l *ledger) decided(event uint64, at time.Time, ev Event, d *Decision, _ time.Duration) {
	// A Drop only names an event when none of its stanzas is left. So a plain
	// stanza can be all that is published for an important Verdict.
	limit := ClassUrgent
	if start, ok := ev.(HibernationStart); ok {
		for _, st := range start.Stanzas {
			limit = min(limit, st.Class)
		}
	}
	l.mu.Lock()
	for _, v := range d.Verdicts {
		if v.Notify {
			l.owed[debt{d.Account, v.Key, event}] = promise{min(v.Class, limit), at}
		}
	}
	l.mu.Unlock()
	l.affected(d.Account, at, &d.Effects)
}

func (l *ledger) affected(account string, _ time.Time, e *Effects) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, d := range e.Drops {
		assert.NotEqual(l.t, ReasonNone, d.Reason, "dropped for no reason")
		for _, event := range d.Events {
			delete(l.owed, debt{account, d.Key, event})
		}
	}
}

func (l *ledger) replied(at time.Time, n *Notification, _ Reply, res Result, took time.Duration) {
	if res.Outcome != OutcomeAccepted {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, event := range n.Events {
		d := debt{n.Account, n.Key, event}
		// A call may have become a missed call.
		if p := l.owed[d]; p.class == ClassImportant && at.Add(-took).Sub(p.at) < l.expire {
			assert.GreaterOrEqual(l.t, n.Class, p.class, "the class with which %v was published", d)
		}
		delete(l.owed, d)
	}
}

// lost returns the debts that were neither accepted nor dropped, and that Close
// has neither reported in its error nor left in the Store.
func (l *ledger) lost(closed error, store Keeper) (lost []debt) {
	var unsent *UnsentError
	if closed != nil && assert.ErrorAs(l.t, closed, &unsent) {
		for _, u := range unsent.Unsent {
			l.affected(u.Account, time.Time{}, &Effects{Drops: []Drop{u.Drop}})
		}
	}
	isKept := make(map[debt]bool) // without the event
	for k, err := range store.Kept(l.t.Context()) {
		require.NoError(l.t, err)
		a, err := RestoreAccount(k.Account, nil, k.State)
		require.NoError(l.t, err)
		for _, r := range a.Waiting() {
			isKept[debt{account: k.Account, key: r.Key}] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for d := range l.owed {
		if !l.accepted[d] && !isKept[debt{account: d.account, key: d.key}] {
			lost = append(lost, d)
		}
	}
	return lost
}

// timeToHandle raises an event, and returns how long that has taken. It uses
// another goroutine, because a quick Observer can end that of its caller.
func timeToHandle(t *testing.T, e *Engine, ev Event) time.Duration {
	began := time.Now()
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = e.Handle(t.Context(), ev) })
	wg.Wait()
	return time.Since(began)
}

// victim is the account for which the host of playSingleFault has its fault.
const victim = "victim@example.com"

// playSingleFault gives one hook one fault for one account: first for a while,
// and later during Close. The other accounts must not be affected, and the
// victim must recover.
func playSingleFault(t *testing.T, hook, how string) {
	h := new(faultyHost)
	faults := 0
	faulty := func(called, account string) fault {
		if called != hook || account != victim && account != "" {
			return nil
		}
		faults++
		if how == "hangs" {
			assert.Less(t, h.hung, 3, "too many calls hang")
			return h.hang()
		}
		return map[string]fault{
			"panics": panics, "exits": exits, "slow": sleeps(3 * time.Second),
			"errs": returns(double.ErrDown), "nonsense": returns(errNonsense),
		}[how]
	}
	h.follow(faulty)

	memory := NewMemoryStore()
	cfg := h.config(memory)
	cfg.Logger = slog.New(h)
	cfg.Keep = KeepAll
	cfg.Policy = Policy{WakeForAll: true, Expire: 10 * time.Minute}
	ledger := newLedger(t, &cfg)
	quick := hook == "Quick"
	cfg.Observer = Observers(ledger.observer(quick), h.observer(quick))
	svc := &double.Publisher{Reply: cfg.Publisher.Publish}
	cfg.Publisher = svc
	e := newEngine(t, cfg)

	// The victim has a goroutine of its own, because its events can block.
	events := make(chan Event, 100)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ev := range events {
			took := timeToHandle(t, e, ev)
			if !quick { // a quick Observer promises not to block
				assert.LessOrEqual(t, took, 65*time.Second, ev.Name())
			}
		}
	})
	// play raises a step of playRound, and reports whether that has notified
	// the other account at once.
	play := func(step func(account string) []Event) bool {
		for _, ev := range step(victim) {
			events <- ev
		}
		synctest.Wait()
		began, before := time.Now(), svc.Accepted(juliet)
		handle(t, e, step(juliet)...)
		assert.Zero(t, time.Since(began), "an event of another account has waited")
		pass(10 * time.Millisecond)
		return svc.Accepted(juliet) > before
	}
	for round := range 6 {
		playRound(t, round, play)
	}
	assert.Positive(t, faults, "the hook was never called")

	h.follow(nil)
	pass(time.Hour)
	before := svc.Accepted(victim)
	playRound(t, 6, play)
	assert.Greater(t, svc.Accepted(victim), before, "the victim has not recovered")
	if (how == "panics" || how == "exits") && hook != "Kept" {
		hasPanics := func(st HookStatus) bool { return st.Panics > 0 }
		assert.True(t, slices.ContainsFunc(e.Hooks(), hasPanics), "the panics are not counted")
	}

	pass(2 * time.Minute)
	play(func(account string) []Event { // leaves something for Close
		s := SessionID{Account: account, ID: "last"}
		return []Event{
			SessionOpen{Session: s, Client: "c"}, HibernationStart{Session: s},
			StanzaQueued{Session: s, Stanza: Stanza{ID: "last", To: account}},
		}
	})
	close(events)
	h.follow(faulty)
	began := time.Now()
	closed := closeWithin(t, e, 10*time.Second)
	assert.LessOrEqual(t, time.Since(began), 10*time.Second, "Close returned after its deadline")
	synctest.Wait()
	h.follow(func(called, _ string) fault {
		assert.Equal(t, "Logger", called, "the host was called after Close")
		return nil
	})
	wg.Wait()
	pass(time.Hour)

	for _, d := range ledger.lost(closed, memory) {
		// The ledger shares its calls with the faulty Observer.
		isUnseen := d.account == victim && (hook == "Observer" || hook == "Quick")
		assert.True(t, isUnseen, "%v is lost", d)
	}
	for _, st := range e.Hooks() {
		assert.Zero(t, st.Hanging, "a call that has returned counts as hanging: %s", st.Hook)
	}
}

// playRound passes the steps of a session to play. These steps call every hook.
func playRound(t *testing.T, round int, play func(func(account string) []Event) bool) {
	session := func(account string) SessionID {
		return SessionID{Account: account, ID: fmt.Sprint("s", round)}
	}
	stanza := func(account, id string) Stanza {
		st := message(fmt.Sprint(id, round))
		st.To = account
		return st
	}
	if round%2 == 1 {
		pass(time.Hour) // the accounts are forgotten, and must be read again
		notified := play(func(account string) []Event {
			return []Event{Offline{Account: account, Stanza: stanza(account, "cold")}}
		})
		assert.Equal(t, round != 3, notified, "whether the device is notified in round %d", round)
		pass(4 * time.Second)
	}
	notified := play(func(account string) []Event {
		s := session(account)
		return []Event{
			SessionOpen{Session: s, Client: "c"},
			PushEnable{Session: s, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true}},
			ArchiveAdded{Account: account, Stanza: stanza(account, "archived")},
			HibernationStart{Session: s},
			Offline{Account: account, Stanza: stanza(account, "offline")},
		}
	})
	assert.True(t, notified, "the publish of another account was delayed in round %d", round)
	pass(4 * time.Second)
	play(func(account string) []Event {
		plain := Stanza{ID: fmt.Sprint("plain", round), To: account}
		return []Event{StanzaQueued{Session: session(account), Stanza: plain}}
	})
	pass(100 * time.Millisecond) // the notification waits, and is stored
	play(func(account string) []Event {
		s := session(account)
		evs := []Event{HibernationEnd{Session: s}, SessionClose{Session: s}}
		if round == 2 {
			evs = append(evs, PushDisable{Session: s, Key: phone})
		}
		return evs
	})
	pass(3 * time.Second)
}

// anyFault returns a plan by which 20 of calm calls have a fault. Push services
// sometimes return errors too.
func anyFault(h *faultyHost, rng *rand.Rand, calm int) faultPlan {
	return func(hook, _ string) fault {
		n := rng.IntN(calm)
		switch {
		case hook == "Kept":
			return nil
		case n == 0:
			return panics
		case n == 1:
			return exits
		case hook == "Quick": // promises not to block
			return nil
		case n == 2 && h.hung < 200:
			return h.hang()
		case n < 8:
			return sleeps(time.Duration(n) * time.Second)
		case n < 10:
			ignoresContext := sleeps(time.Duration(n*n) * time.Second)
			return func(context.Context) error { return ignoresContext(context.Background()) }
		case n < 20:
			return returns(double.ErrDown)
		case hook == "Publish":
			return returns(anyReply(rng))
		}
		return nil
	}
}

// anyReply returns a random reply of a push service, which is mostly nil.
func anyReply(rng *rand.Rand) error {
	switch rng.IntN(40) {
	case 0:
		return &ReplyError{Type: "cancel", Condition: "gone"}
	case 1:
		return &ReplyError{Type: "auth", Condition: "forbidden"}
	case 2:
		return &ReplyError{Type: "wait", Condition: "resource-constraint"}
	case 3:
		return &ReplyError{Type: "cancel", Condition: "internal-server-error"}
	}
	return nil
}

// anyEvent returns a random event of an account. Registrations are at the push
// service.
func anyEvent(rng *rand.Rand, account, service string) Event {
	s := SessionID{Account: account, ID: fmt.Sprint("s", rng.IntN(3))}
	st := message(fmt.Sprint("m", rng.IntN(1_000_000)))
	st.To = account
	if rng.IntN(10) == 0 {
		st.Class = ClassUrgent
	} else if rng.IntN(3) == 0 {
		st.Class = ClassPlain
	}
	key := Key{Service: service, Node: fmt.Sprint("n", rng.IntN(8))}
	evs := []Event{
		SessionOpen{Session: s, JID: account + "/x", Client: fmt.Sprint("c", rng.IntN(3))},
		SessionRestored{Session: s, Bound: key, IsBound: true, Hibernated: true},
		SessionActive{Session: s},
		SessionPresence{Session: s, Away: true},
		SessionClose{Session: s}, SessionClose{Session: s},
		PushEnable{Session: s, Key: key, Options: usualRegistration(0, "").Options},
		PushEnable{Session: s, Key: key, Wishes: &wishes.Wishes{IgnoreUnknown: true}},
		PushDisable{Session: s, Key: key},
		PushDisable{Session: s, Key: Key{Service: key.Service}},
		AckDelayed{Session: s, Stanzas: []Stanza{st}},
		Acknowledged{Session: s, IDs: []string{st.ID}},
		HibernationStart{Session: s, Stanzas: []Stanza{st, message(st.ID + "b")}},
		StanzaQueued{Session: s, Stanza: st},
		HibernationEnd{Session: s},
		ArchiveAdded{Account: account, Stanza: st}, ArchiveAdded{Account: account, Stanza: st},
		Offline{Account: account, Stanza: st}, Offline{Account: account, Stanza: st},
		RoomMessage{Account: account, Stanza: st},
		Displayed{Account: account, Chat: "romeo@example.net"},
		ChatChanged{Account: account},
		Ping{Account: account},
		AffiliationNone{Account: account, Key: key},
		AccountRemoved{Account: account},
	}
	return evs[rng.IntN(len(evs))]
}

// playRandomFaults raises random events in an Engine with a random Config,
// while all hooks have random faults. Handle and Close must return in time.
// When the host works again, nothing may wait.
func playRandomFaults(t *testing.T, rng *rand.Rand) {
	h := new(faultyHost)
	faulty := anyFault(h, seeded(rng.Uint64()), 40<<rng.IntN(4))
	memory := NewMemoryStore()
	cfg := h.config(memory)
	cfg.Keep = KeepMode(rng.IntN(3))
	cfg.Policy = Policy{
		ServiceInFlight: 1 + rng.IntN(4), Causes: 1 << 20,
		Expire: 240 * time.Hour, ExpireUrgent: 240 * time.Hour,
	}
	for _, change := range []func(){
		func() { cfg.Unread, cfg.Subscriptions = nil, nil },
		func() { cfg.Chats, cfg.Contacts = nil, nil },
		func() { cfg.Store = struct{ Store }{cfg.Store} }, // no Keeper
		func() { cfg.Liveness = nil },
		func() { cfg.Veto = nil },
		func() { cfg.Resumption = nil },
		func() { cfg.Logger = slog.New(slog.DiscardHandler) },
	} {
		if rng.IntN(2) == 0 {
			change()
		}
	}
	ledger := newLedger(t, &cfg)
	quick := rng.IntN(2) == 0
	// The ledger would miss calls beside a faulty Observer. So in a third of
	// the runs, it checks only the publishes.
	cfg.Observer = h.observer(quick)
	if rng.IntN(3) > 0 {
		cfg.Observer = ledger.observer(quick)
	}
	e, err := New(cfg)
	require.NoError(t, err)

	var all sync.WaitGroup
	crowd := func(events int) {
		for i := range 8 {
			rng := seeded(rng.Uint64())
			account := fmt.Sprintf("user%d@example.com", i/2)
			all.Go(func() {
				for range events {
					ev := anyEvent(rng, account, fmt.Sprintf("push%d.example.net", rng.IntN(2)))
					assert.LessOrEqual(t, timeToHandle(t, e, ev), 2*time.Minute, ev.Name())
					time.Sleep(time.Duration(rng.Int64N(int64(time.Second))) << rng.IntN(8))
				}
			})
		}
	}
	h.follow(faulty)
	crowd(150)
	all.Wait()
	h.follow(nil)
	pass(24 * time.Hour)
	assert.Empty(t, ledger.owed, "notifications were neither published nor dropped")
	assert.NotEmpty(t, ledger.accepted)
	for _, st := range e.Hooks() {
		assert.Zero(t, st.Hanging, st.Hook)
	}
	held := parts(e)
	for _, what := range []string{
		"operations", "background", "deferred", "unwritten", "callback queues", "calls",
		"store queues", "removed in flight", "parts", "waiting for services",
	} {
		assert.Zero(t, held[what], what)
	}

	h.follow(faulty)
	crowd(5)
	time.Sleep(time.Duration(rng.IntN(10)) * time.Second)
	limit := time.Duration(rng.IntN(40)) * time.Second
	began := time.Now()
	closed := closeWithin(t, e, limit)
	assert.LessOrEqual(t, time.Since(began), limit, "Close returned after its deadline")
	all.Wait()
	h.follow(nil)
	pass(time.Hour)
	assert.Zero(t, parts(e)["operations"]+parts(e)["hanging"],
		"operations or hanging hooks remain after Close")
	// An Observer is not called after Close.
	isSkipped := func(st HookStatus) bool {
		return st.Skipped > 0 && strings.HasPrefix(st.Hook, "Observer")
	}
	if !slices.ContainsFunc(e.Hooks(), isSkipped) {
		assert.Empty(t, ledger.lost(closed, memory))
	}
}

// playInParallel raises random events as fast as it can, in real time. The
// Engine's goroutines and timers then overlap with the events, which the race
// detector needs.
func playInParallel(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds of real time")
	}
	h, rng := new(faultyHost), seeded(0)
	h.follow(func(hook, _ string) fault {
		switch n := rng.IntN(50); {
		case n == 0:
			return returns(double.ErrDown)
		case n == 1:
			return sleeps(time.Duration(rng.IntN(int(2 * time.Millisecond))))
		case hook == "Publish":
			return returns(anyReply(rng))
		}
		return nil
	})
	memory := NewMemoryStore()
	cfg := h.config(memory)
	cfg.Store = struct{ Store }{cfg.Store} // Close must report what is left
	cfg.HookTimeout = time.Minute
	cfg.Policy = Policy{
		Delay: 2 * time.Millisecond, RetryMin: time.Millisecond, RetryMax: 20 * time.Millisecond,
		Expire: 300 * time.Millisecond, ExpireUrgent: 50 * time.Millisecond,
		ProbeEvery: 5 * time.Millisecond, RememberFor: 500 * time.Millisecond,
		Causes: 1 << 20, ServiceInFlight: 8,
	}
	ledger := newLedger(t, &cfg)
	cfg.Observer = ledger.observer(false)
	e, err := New(cfg)
	require.NoError(t, err)

	stop := time.Now().Add(*realTime)
	var wg sync.WaitGroup
	for i := range uint64(8) {
		wg.Go(func() {
			rng := seeded(1 + i)
			// On a busy machine, the time can be over before the first event.
			for n := 0; n < 200 || time.Now().Before(stop); n++ {
				account := fmt.Sprintf("user%d@example.com", rng.IntN(40))
				ev := anyEvent(rng, account, fmt.Sprintf("push%d.example.net", rng.IntN(3)))
				if _, err := e.Handle(t.Context(), ev); err != nil {
					assert.ErrorIs(t, err, ErrStore)
				}
			}
		})
	}
	wg.Wait()
	assert.Empty(t, ledger.lost(e.Close(t.Context()), memory))
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	assert.NotEmpty(t, ledger.accepted)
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
	testenv.Slow(t)                    // the race detector could also crash, see TestFaults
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
		h, memory := new(faultyHost), NewMemoryStore()
		var servicesDown, storeDown atomic.Bool
		cfg := h.config(memory)
		cfg.Keep = KeepAll
		working := cfg.Publisher
		cfg.Publisher = PublisherFunc(func(ctx context.Context, n *Notification) error {
			if servicesDown.Load() && strings.HasPrefix(n.Service, "dead") {
				return silent(ctx, n)
			}
			return working.Publish(ctx, n)
		})
		e, err := New(cfg)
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

		faulty := anyFault(h, seeded(1), 400)
		h.follow(func(hook, account string) fault {
			if storeDown.Load() && slices.Contains(storeHooks, hook) {
				return returns(double.ErrDown)
			}
			return faulty(hook, account)
		})
		servicesDown.Store(true)
		numbers := seeded(2)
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
			storeDown.Store(minute >= 20 && minute < 30)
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
		h.follow(nil)
		servicesDown.Store(false)
		pass(time.Hour)
		for i := range strangers {
			do(AccountRemoved{Account: fmt.Sprintf("stranger%d@example.com", i)})
		}
		for i := range residents { // restore their state
			s := resident(i)
			for n := range 3 {
				do(SessionClose{Session: SessionID{Account: s.Account, ID: fmt.Sprint("s", n)}})
			}
			for _, r := range stored(t, memory, s.Account) {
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
		// The heap grows by about a tenth, and by how much depends on chance.
		assert.InDelta(t, before, after, before/5, "heap size in bytes")
		require.NoError(t, e.Close(ctx))
		assert.Empty(t, parts(e))
		runtime.KeepAlive(memory)
	})
}
