package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/deadline"
	"github.com/xmpp-push/push/internal/names"
	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/setting"
	"github.com/xmpp-push/push/internal/summary"
)

// This file contains the Engine, New, and the shards that hold the accounts.
//
// The host is the program that uses the Engine. The Engine calls the host's
// code in three ways:
//
//   - Hooks, such as Vetoer and Chats, are called before a Decision or a
//     publish, because the Engine needs their answers.
//   - Callbacks (Observer, Resumption, Logger) are called afterwards, to report
//     what the Engine has done.
//   - The Store stores registrations, and the Publisher sends notifications.
//
// Each account belongs to a shard. The Engine holds the shard's mutex while it
// makes a Decision, because that is fast. It never holds a mutex while the
// host's code runs, because that code can be slow or hang.
//
// An event passes through engine_handle.go, engine_publish.go and
// engine_attempt.go, in this order. The other files of the Engine also have
// names that begin with "engine".

// Engine handles events, decides whom to notify, and publishes. It keeps an
// account in memory while the account has a session or something is pending. It
// reads the registrations of other accounts from the Store when an event
// concerns them. A panic or a hanging call in the host's code affects only that
// call; see [Config].
//
// [New] returns an Engine. A nil or zero Engine behaves like a closed Engine. A
// nil context never ends. An Engine is safe for simultaneous use.
type Engine struct {
	probePort

	cfg    Config
	policy *Policy
	log    *slog.Logger
	// observers contains up to three elements, in the order in which they are
	// called: the Observers with Quick, the Logger, and the other Observers.
	observers []*observer
	hooks     hooks
	watchdog  watchdog
	strict    *strictChecker // nil unless Config.Strict is set
	misuses   misuses
	warnings  summary.Limiter // for repeated failures
	// storeCache is the result of cacheOf. It can be nil.
	storeCache func(account string) ([]Registration, bool)
	keeper     Keeper // the Store or one that it wraps, or nil
	// hookNeeds contains the needs for which the host has a hook. If an event
	// has one of them, hooks are called before the Decision.
	hookNeeds needs
	// reportsEffects is set if an Observer, Resumption or the Logger exists.
	reportsEffects bool
	// reportsDecisions is set if an Observer or the Logger receives Decisions.
	reportsDecisions bool
	logsDecisions    bool // the Logger receives Decisions

	start  time.Time // when New was called
	wall   time.Time // start without its monotonic clock reading
	shards [shardCount]shard

	// Close sets the following fields in this order.
	closing        atomic.Bool // Handle accepts no more events
	sendingStopped atomic.Bool // no more notifications are sent
	closed         atomic.Bool // the Engine has stopped

	closeDone chan struct{} // closed when Close has finished
	ops       opCounter
	// doneChans contains unused channels for callbackRun.done.
	doneChans sync.Pool

	// ctx is the context for all calls of the host's code. Close cancels it.
	ctx    context.Context
	cancel context.CancelFunc
	// sendCtx is the context for calls of the Publisher. Close cancels it
	// earlier than ctx.
	sendCtx     context.Context
	cancelSends context.CancelFunc

	queues     serviceQueues
	background slots // for writes of Health and snapshots
	reads      slots // for reads of registrations
	storeStats storeStats
	// deferredCount is the number of events that wait for the Store.
	deferredCount atomic.Int64
	// deferredWeight is the sum of the weights of these events.
	deferredWeight atomic.Int64
	// unwrittenCount is the number of registrations whose latest Health is not
	// in the Store yet.
	unwrittenCount atomic.Int64
	restoring      restoreProgress
	// sendFailed is set when the Publisher has returned without a reply before
	// its time was up. This can mean that the host cannot send at all.
	sendFailed atomic.Bool
	// sendWorked is set when a publish has got a reply, or has waited for one
	// until its context ended. This shows that the host can send.
	sendWorked atomic.Bool
	// warnedNoContact is set when the Engine has logged that Policy.Contact is
	// missing.
	warnedNoContact atomic.Bool
}

// Host returns Config.Host.
func (e *Engine) Host() string { return e.cfg.Host }

// Policy returns the policy with all defaults filled in. Settings that are
// turned off are zero.
func (e *Engine) Policy() Policy { return *e.policy.resolve() }

// The method now returns the current time. The result never goes back, even if
// the system clock does.
func (e *Engine) now() time.Time { return e.wall.Add(time.Since(e.start)) }

func (e *Engine) shard(account string) *shard {
	return &e.shards[names.Hash(account)%shardCount]
}

const shardCount = 64

// The method accounts iterates over the accounts in memory. It holds the mutex
// of the account's shard while it calls yield.
func (e *Engine) accounts(yield func(*shard, *entry) bool) {
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		for _, en := range s.accounts.All() {
			if !yield(s, en) {
				s.mu.Unlock()
				return
			}
		}
		s.mu.Unlock()
	}
}

// shard contains the accounts whose names have the same hash modulo shardCount.
type shard struct {
	mu       sync.Mutex // guards the fields below and the accounts
	accounts names.Map[*entry]
	// queue contains the accounts for which the method tick must do something
	// later, ordered by time.
	queue      deadline.Queue[*entry]
	timer      *time.Timer // calls tick
	timerAt    time.Time   // when timer fires, or zero
	lastNumber uint64      // the result of the last call of nextNumber
	// registrationChanges counts the changes to registrations of the shard's
	// accounts. If the count changes during a call of the Store's method
	// Cached, the result of the call may be outdated.
	registrationChanges atomic.Uint64
	closing             bool // the shard accepts no more events
	// timedCalls is the head of the list of running calls with a time limit.
	timedCalls timedCall
	_          [64]byte // keeps the mutexes of two shards in different cache lines
}

// entry is an account in memory.
type entry struct {
	deadline.Item // the position in shard.queue
	*Account
	stored storedSnapshot
	// pruneAt is when the method tick calls Prune, or zero. It does so at no
	// other time, so that a replay can do the same (see Account.NextPrune).
	pruneAt instant
	// inHooks is the number of events for which hooks are running. While it is
	// not zero, the account stays in memory.
	inHooks int
	// raisingOverdue is set while the goroutine of startRaisingOverdue runs.
	raisingOverdue bool
	// restored is set when the account is restored from a snapshot. It is reset
	// when the registrations have been read.
	restored bool
	// callbacks contains the pending callbacks. It is nil if there are none.
	callbacks *callbackQueue
	// storeQueue contains the pending Store calls. It is nil if there are none.
	storeQueue *storeQueue
}

// addAccount adds an account without sessions and registrations to the shard.
// s.mu must be held.
func (s *shard) addAccount(e *Engine, name string) *entry {
	name = strings.Clone(name) // name may refer to a whole stanza
	both := &struct {
		entry   entry
		account Account
	}{account: *openAccount(name, e.policy)}
	en := &both.entry
	en.Account = &both.account
	s.accounts.Set(name, en)
	return en
}

// canDecide reports whether the Engine can already make the Decision on an
// event with the needs n. If not, the event must wait until the Store has
// returned the account's registrations. The shard's mu must be held.
func (en *entry) canDecide(n needs) bool {
	return (en.Loaded() || n&needsRegistrations == 0) &&
		(en.storeQueue == nil || len(en.storeQueue.deferred) == 0)
}

// nextNumber returns a number for a new event. Each event of an Engine gets a
// different number. s.mu must be held.
func (s *shard) nextNumber() uint64 {
	s.lastNumber += shardCount
	return s.lastNumber
}

// reschedule is called after an account has changed. It sets the time at which
// the method tick must process the account next. If the account is no longer
// needed, reschedule removes it from memory instead. s.mu must be held.
func (s *shard) reschedule(e *Engine, en *entry, now time.Time) {
	next := earlier(en.Next(), en.overdueAt(now))
	if e.keeper != nil {
		e.scheduleSnapshot(en, now)
		next = earlier(next, en.stored.updateAt.time())
	}
	if l := en.storeQueue; l != nil {
		next = earlier(next, earlier(l.nextRead, l.nextWrite))
	}
	if en.callbacks.hasOnlySkipped() {
		next = earlier(next, now.Add(e.cfg.HookTimeout))
	}
	if en.Idle(now) && !en.isBusy() {
		s.queue.Set(en, time.Time{})
		if s.accounts.Get(en.name) == en {
			s.accounts.Delete(en.name)
		}
		return
	}
	if at := earlier(en.pruneAt.time(), en.NextPrune(now)); !at.IsZero() {
		en.pruneAt = toInstant(at)
		next = earlier(next, at)
	}
	// If tick will process the account earlier anyway, keep that time. An
	// unnecessary call of tick costs less than a change of the queue.
	if at := en.At(); next.IsZero() || at.IsZero() || next.Before(at) {
		s.queue.Set(en, next)
		s.armTimer(e, now)
	}
}

// isBusy reports whether any hooks, callbacks or Store calls of the account are
// running or pending. The shard's mu must be held.
func (en *entry) isBusy() bool {
	return en.inHooks > 0 || en.callbacks.isBusy() || en.storeQueue.isBusy() || en.stored.isBusy()
}

// armTimer sets the shard's timer to the earliest time in s.queue. s.mu must be
// held.
func (s *shard) armTimer(e *Engine, now time.Time) {
	next := s.queue.Next()
	if next.IsZero() || !s.timerAt.IsZero() && !next.Before(s.timerAt) || e.closed.Load() {
		return
	}
	s.timerAt = next
	setTimer(&s.timer, next.Sub(now), func() { e.tick(s) })
}

// setTimer makes the timer t call f in its own goroutine after d. If *t is nil,
// setTimer creates the timer. Otherwise it only changes the time, and ignores
// f.
//
// setTimer never passes zero to package time. In a test with testing/synctest,
// the timer would then call f at once, which occasionally crashes the race
// detector (Go 1.26).
func setTimer(t **time.Timer, d time.Duration, f func()) {
	if d = max(d, 1); *t == nil {
		*t = time.AfterFunc(d, f)
	} else {
		(*t).Reset(d)
	}
}

// stopTimer stops t, which can be nil.
func stopTimer(t *time.Timer) {
	if t != nil {
		t.Stop()
	}
}

// storedSnapshot describes the snapshot of an account in the Keeper. The
// shard's mu guards the fields.
type storedSnapshot struct {
	// updateAt is the time of the next update. It is zero during an update, and
	// if no update is necessary.
	updateAt instant
	// checksum is the checksum of the stored snapshot. It is zero if the last
	// update failed, because the content is then unknown.
	checksum uint32
	exists   bool // the Keeper has a snapshot
	updating bool // an update is running
	// upToDate is set when updateSnapshot has found that the stored snapshot is
	// already the current one.
	upToDate bool
	// forHistory makes Close store a snapshot even if the account has no unsent
	// notifications (see selectHistories).
	forHistory bool
	fails      uint8 // consecutive failed updates
}

// isBusy reports whether the Keeper has a snapshot or is being called. The
// account then stays in memory, so that the snapshot is deleted when it is no
// longer needed.
func (k *storedSnapshot) isBusy() bool { return k.exists || k.updating }

// opCounter counts the running operations of an Engine. An operation is
// anything that may call the host's code or change an account. Close waits
// until no operation is running.
type opCounter struct {
	n    atomic.Int64
	idle chan struct{} // gets a value when n becomes zero; has a buffer of one
}

func (c *opCounter) add() { c.n.Add(1) }

func (c *opCounter) done() {
	if c.n.Add(-1) == 0 {
		select {
		case c.idle <- struct{}{}:
		default:
		}
	}
}

// contextOrBackground returns ctx, or context.Background() if ctx is nil.
func contextOrBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// New returns a running Engine, or an error that lists everything wrong with
// cfg. An Engine has no goroutines while it has nothing to do.
//
// New logs a warning if cfg has no Store, or if a duration is so short that it
// must lack its unit.
//
// New calls only Observer.Started, the Logger, and the Store's method Unwrap.
// The notifications that a [Keeper] has kept from an earlier Engine are read
// and sent at the first call of Handle, Inspect, Resumed, Close or another
// method that concerns accounts. So the Publisher and the hooks can use a
// variable that the host sets before that call, such as the result of New.
//
// If there is no such call within a second, the Engine starts by itself. The
// host's code can then run without synchronization with what the caller has
// done after New, and the race detector can report that. To rule this out, call
// [Engine.Resumed] as soon as the variables are set.
func New(cfg Config) (*Engine, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.HookTimeout = durationOrDefault(cfg.HookTimeout, 5*time.Second)
	cfg.StoreTimeout = durationOrDefault(cfg.StoreTimeout, 30*time.Second)
	cfg.MaxDeferred = orDefault(cfg.MaxDeferred, 1<<16)
	cfg.Policy = cfg.Policy.asConfigured() // passed to Observers
	e := &Engine{cfg: cfg, policy: cfg.Policy.resolve(), log: cfg.Logger, start: time.Now()}
	e.wall = e.start.Round(0)
	e.hooks.init(e.logPanic)
	e.warnings.Report = func(s summary.Summary) { e.logSummary(e.ctx, s) }
	e.background.limit = maxBackground
	e.reads.limit = maxReads
	e.probePort = probe.NewPort(e.sizes)
	watched := probe.Watching()
	if watched || cfg.Strict {
		e.strict = newStrict(e.policy)
	}
	e.ops.idle = make(chan struct{}, 1)
	e.closeDone = make(chan struct{})
	if e.cfg.Store == nil {
		e.cfg.Store = NewMemoryStore()
	}
	e.storeCache = cacheOf(e.cfg.Store)
	// Use cfg.Store here, because e.cfg.Store can be the default MemoryStore.
	// That is a Keeper too, but its snapshots would be lost with the Engine.
	if k, ok := findAbility[Keeper](cfg.Store); ok {
		e.keeper = k
		if err := e.claim(); err != nil {
			return nil, err
		}
	}
	if e.log == nil {
		e.log = slog.New(slog.DiscardHandler)
	}
	_ = e.hooks.logger.Guard(func() error {
		e.logsDecisions = e.log.Enabled(context.Background(), slog.LevelDebug)
		return nil
	})
	e.setObservers()
	e.reportsEffects = cfg.Resumption != nil || cfg.Logger != nil || cfg.Observer != nil
	if cfg.Veto != nil || cfg.Chats != nil || cfg.Contacts != nil {
		e.hookNeeds |= needsRegistrations
	}
	if cfg.Liveness != nil {
		e.hookNeeds |= needsOtherNodes
	}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.sendCtx, e.cancelSends = context.WithCancel(e.ctx)
	for i := range e.shards {
		e.shards[i].lastNumber = uint64(i)
		e.shards[i].timedCalls.next, e.shards[i].timedCalls.prev = &e.shards[i].timedCalls, &e.shards[i].timedCalls
	}
	for _, o := range e.observers {
		if o.Started != nil {
			e.runHook(o.hook, "", func() { o.Started(e.start, cfg.Host, cfg.Policy) })
		}
	}
	if cfg.Keep == KeepAll && cfg.Store != nil && e.keeper == nil {
		e.misuses.add("store", errNoKeeper.Error())
		e.warn("push: pending notifications will be lost in a restart", "", errNoKeeper)
	}
	if cfg.Store == nil {
		e.warn("push: registrations will be lost in a restart", "", errNoStore)
	}
	if err := missingUnits(&cfg); err != nil {
		e.warn("push: a duration seems to lack its unit", "", err)
	}
	e.restoring.readsAllowedChan = make(chan struct{})
	if e.keeper == nil {
		e.restoring.allowReads()
	} else {
		e.ops.add() // for restoreAll
		e.restoring.waiting.Store(true)
		e.restoring.timer = time.AfterFunc(restoreAfter, e.startRestore)
	}
	if watched {
		probe.AddEngine(watchedEngine{e})
	}
	return e, nil
}

// missingUnits returns an error that lists the durations of cfg that can only
// be a number without its unit, or nil. Go and encoding/json take such a number
// for nanoseconds.
func missingUnits(cfg *Config) error {
	var found []string
	check := func(prefix string, fields any) {
		for name, f := range setting.Fields(fields) {
			least := time.Millisecond
			switch name {
			case "Expire", "ExpireImportant", "MaxResume", "DisableAfter", "RetryDisabled":
				least = time.Second // these last hours, which are millions of milliseconds
			}
			if d, _ := f.Interface().(time.Duration); 0 < d && d < least {
				found = append(found, prefix+name+" is "+d.String())
			}
		}
	}
	check("Config.", cfg)
	check("Policy.", &cfg.Policy)
	for service, t := range *cmp.Or(cfg.Policy.Services, new(ServiceTable)) {
		check("Policy.Services["+strconv.Quote(service)+"].", &t)
	}
	if found == nil {
		return nil
	}
	return errors.New("push: " + strings.Join(found, ", ") + "; a number without a unit counts as " +
		"nanoseconds, so multiply it by a unit such as time.Second, or use Policy.SetMap")
}

// restoreAfter is how long after New an unused Engine calls startRestore.
const restoreAfter = time.Second

// ensureStarted is called by the exported methods that concern accounts. It
// calls startRestore if necessary. It returns false if New has not created e.
func (e *Engine) ensureStarted() bool {
	if e == nil {
		return false
	}
	if e.restoring.waiting.Load() {
		e.startRestore()
	}
	return e.policy != nil
}

// errNoStore is logged if Config.Store is nil. See docs/clients.md for the
// apps.
var errNoStore = errors.New("push: Config.Store is nil; phones whose apps enable push only once, " +
	"such as Siskin and Snikket, stay silent after a restart")

// errNoKeeper is logged if Config.Keep cannot have an effect.
var errNoKeeper = errors.New("push: Config.Keep is KeepAll, but Config.Store is not a Keeper; " +
	"if it wraps one, give it the method Unwrap() push.Store")

// errNotCreated is returned by the methods of a nil or zero Engine.
var errNotCreated = fmt.Errorf("%w: it was not created with New, or New returned an error", ErrClosed)
