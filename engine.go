package push

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/summary"
)

// This file contains the Engine and New.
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
// engine_attempt.go, in this order. If it has to wait for the Store, it stays
// in engine_defer.go meanwhile. The other files of the Engine also have names
// that begin with "engine".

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

// wait waits until no operation is running, or until ctx ends.
func (c *opCounter) wait(ctx context.Context) {
	for c.n.Load() > 0 {
		select {
		case <-c.idle:
		case <-ctx.Done():
			return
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
	e := newEngine(cfg)
	if err := e.setStore(cfg.Store); err != nil {
		return nil, err
	}
	e.setHooks()
	for _, o := range e.observers {
		if o.Started != nil {
			e.runHook(o.hook, "", func() { o.Started(e.start, e.cfg.Host, e.cfg.Policy) })
		}
	}
	e.warnOfConfig(&cfg)
	e.planRestore()
	return e, nil
}

// newEngine returns an Engine without a Store and hooks.
func newEngine(cfg Config) *Engine {
	cfg.HookTimeout = durationOrDefault(cfg.HookTimeout, 5*time.Second)
	cfg.StoreTimeout = durationOrDefault(cfg.StoreTimeout, 30*time.Second)
	cfg.MaxDeferred = orDefault(cfg.MaxDeferred, 1<<16)
	cfg.Policy = cfg.Policy.asConfigured() // passed to Observers
	start := time.Now()
	e := &Engine{
		cfg:        cfg,
		policy:     cfg.Policy.resolve(),
		log:        cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		start:      start,
		wall:       start.Round(0),
		closeDone:  make(chan struct{}),
		ops:        opCounter{idle: make(chan struct{}, 1)},
		background: slots{limit: maxBackground},
		reads:      slots{limit: maxReads},
	}
	e.probePort = probe.NewPort(e.sizes)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.sendCtx, e.cancelSends = context.WithCancel(e.ctx)
	for i := range e.shards {
		e.shards[i].init(i)
	}
	return e
}

// setStore makes e use a Store and its optional abilities. The argument store
// can be nil.
func (e *Engine) setStore(store Store) error {
	if store == nil {
		// A MemoryStore is a Keeper too, but the snapshots in this one would be
		// lost with the Engine.
		e.cfg.Store = NewMemoryStore()
	} else {
		e.keeper, _ = findAbility[Keeper](store)
	}
	e.storeCache = cacheOf(e.cfg.Store)
	return e.claim()
}

// setHooks prepares the calls of the host's hooks, Observer and Logger, and the
// checks of Config.Strict.
func (e *Engine) setHooks() {
	cfg := &e.cfg
	e.hooks.init(e.logPanic)
	e.warnings.Report = func(s summary.Summary) { e.logSummary(e.ctx, s) }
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
	if probe.Watching() {
		e.strict = newStrict(e.policy)
		probe.AddEngine(watchedEngine{e})
	} else if cfg.Strict {
		e.strict = newStrict(e.policy)
	}
}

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

// errNotCreated is returned by the methods of a nil or zero Engine.
var errNotCreated = fmt.Errorf("%w: it was not created with New, or New returned an error",
	ErrClosed)
