package push

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/words"
)

// This file calls the host's hooks, and limits the time of all calls of the
// host's code.

// maxHanging limits the hanging calls of a hook. These are calls that have
// exceeded their time limit and have not returned yet. At the limit, the hook
// is not called any more until one of them returns.
const maxHanging = 256

// hooks contains a hostcall.Func for each function of the host. The Engine
// calls the functions through package hostcall, because they can panic, hang or
// end their goroutine.
type hooks struct {
	liveness, contacts, chats, vetoStanza decisionHook

	vetoPublish, unread, subscriptions, publisher, resumption, observer, quick, logger hostcall.Func
	// The methods of the Store.
	list, enable, remove, update, keep, kept, disabled, count, revive hostcall.Func
}

// namedHook is a function of the host with its name in HookStatus.
type namedHook struct {
	name string
	*hostcall.Func
}

// The method named returns all functions with their names.
func (hs *hooks) named() []namedHook {
	return []namedHook{
		{"Publisher.Publish", &hs.publisher},
		{"UnreadCounter.Unread", &hs.unread},
		{"SubscriptionCounter.PendingSubscriptions", &hs.subscriptions},
		{"Liveness.Elsewhere", &hs.liveness.Func},
		{"Contacts.Contact", &hs.contacts.Func},
		{"Chats.Chat", &hs.chats.Func},
		{"Vetoer.VetoStanza", &hs.vetoStanza.Func},
		{"Vetoer.VetoPublish", &hs.vetoPublish},
		{"Resumption.ResumeTimeout", &hs.resumption},
		{"Observer", &hs.observer},
		{"Observer (quick)", &hs.quick},
		{"Logger", &hs.logger},
		{"Store.List", &hs.list},
		{"Store.Enable", &hs.enable},
		{"Store.Remove", &hs.remove},
		{"Store.Update", &hs.update},
		{"Keeper.Keep", &hs.keep},
		{"Keeper.Kept", &hs.kept},
		{"Store.Disabled", &hs.disabled},
		{"Store.Count", &hs.count},
		{"Store.Revive", &hs.revive},
	}
}

// init sets the names of the functions. report is called for the first panic of
// each function.
func (hs *hooks) init(report func(hook, panicked, stack string)) {
	for _, h := range hs.named() {
		h.Name, h.MaxHanging, h.Report = h.name, maxHanging, report
	}
}

// HookStatus counts the failures of one of the host's functions.
type HookStatus struct {
	// Hook is the function's name, such as "Vetoer.VetoStanza".
	Hook string
	// Panics is the number of recovered panics.
	Panics uint64
	// Overruns is the number of calls that exceeded their time limit.
	Overruns uint64
	// Skipped is the number of calls that were not made because earlier calls
	// were hanging.
	Skipped uint64
	// Hanging is the number of calls that exceeded their time limit and have
	// not returned yet.
	Hanging int
}

// Hooks returns the failures of the host's functions so far.
func (e *Engine) Hooks() []HookStatus {
	var list []HookStatus
	for _, h := range e.hooks.named() {
		if st, wrong := h.Status(); wrong {
			list = append(list, HookStatus(st))
		}
	}
	return list
}

// logPanic logs the first panic of a hook. It uses a new goroutine, because the
// Logger may block.
func (e *Engine) logPanic(hook, panicked, stack string) {
	go func() {
		_ = e.hooks.logger.Guard(func() error {
			e.log.LogAttrs(context.Background(), slog.LevelError,
				"push: the host's code panicked; later panics of this hook are only counted",
				slog.String("hook", hook), slog.String("panic", words.Cut(panicked, 200)),
				slog.String("stack", stack))
			return nil
		})
	}()
}

// callHook calls a hook and returns its result. If ctx ends or the call takes
// longer than Config.HookTimeout, callHook returns an error.
func callHook[T any](ctx context.Context, e *Engine, h *hostcall.Func, account string,
	f func(ctx context.Context) (T, error)) (T, error) {
	if e.strict != nil {
		// Do not wait for the whole time limit. If the registrations had to be
		// read first, Handle gives up before the hook has exceeded it.
		defer time.AfterFunc(max(e.cfg.HookTimeout/2, 1), func() { e.strict.recordSlow(h, account) }).Stop()
	}
	return hostcall.Ask(ctx, h, account, e.cfg.HookTimeout, f)
}

// callStoreMethod calls a method of the Store that does not concern a single
// account. If ctx ends or the call takes longer than limit, callStoreMethod
// returns an error.
func callStoreMethod[T any](ctx context.Context, h *hostcall.Func, limit time.Duration,
	f func(ctx context.Context) (T, error)) (T, error) {
	v, err := hostcall.Ask(contextOrBackground(ctx), h, "", limit, f)
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrStore, err)
	}
	return v, err
}

// runHook calls a function of the host that has no result. It returns after
// Config.HookTimeout at the latest.
func (e *Engine) runHook(h *hostcall.Func, account string, f func()) {
	_, _ = callHook(e.ctx, e, h, account, func(context.Context) (struct{}, error) {
		f()
		return struct{}{}, nil
	})
}

// warn logs a failure of the host's code or configuration.
func (e *Engine) warn(text, account string, err error) {
	e.runHook(&e.hooks.logger, account, func() {
		e.log.LogAttrs(context.Background(), slog.LevelWarn, text, slog.String("account", account),
			slog.Any("error", err))
	})
}

// callDecisionHooks calls the hooks that are needed for the Decision on ev, and
// stores their answers in f. It returns false if the Engine was closed in the
// meantime.
//
// If ev has waited behind other events, since is the time at which it began to
// wait; see askHook. Otherwise since is zero.
//
// s.mu must be held. callDecisionHooks releases it during each call. Meanwhile
// the Engine can make the Decision on a later event of the account.
func (e *Engine) callDecisionHooks(s *shard, en *entry, ev Event, f *Facts, since time.Time) bool {
	withoutLock := func(callHooks func()) {
		en.inHooks++
		e.ops.add()
		s.mu.Unlock()
		callHooks()
		s.mu.Lock()
		e.ops.done()
		en.inHooks--
	}
	if _, n := subjectAndNeeds(ev); n&needsOtherNodes != 0 && e.cfg.Liveness != nil {
		withoutLock(func() { f.Elsewhere = e.callLiveness(en.name, since) })
	}
	if e.cfg.Chats != nil || e.cfg.Contacts != nil {
		f.Now = e.now()
		if questions := en.Asks(ev, *f); len(questions) > 0 {
			withoutLock(func() { e.callChatHooks(en.name, questions, f, since) })
		}
	}
	if e.cfg.Veto != nil {
		answers := new(vetoes)
		f.Veto = answers.veto
		// If the account has changed during a call, there can be new questions.
		for !e.closed.Load() {
			f.Now = e.now()
			questions := en.asksVeto(ev, f, answers)
			if len(questions) == 0 {
				break
			}
			withoutLock(func() {
				for i := range questions {
					questions[i].why = e.callVetoStanza(en.name, &questions[i], since)
				}
			})
			answers.list = append(answers.list, questions...)
		}
	}
	return !e.closed.Load()
}

// isFarBehind reports whether an event that began to wait at the time since has
// waited so long that the Engine no longer waits for the host's code.
func (e *Engine) isFarBehind(since time.Time) bool {
	return !since.IsZero() && time.Since(since)/4 >= e.cfg.HookTimeout
}

// decisionHook is a hook that is called before a Decision.
type decisionHook struct {
	hostcall.Func
	timedOut atomic.Int64 // when a call last exceeded its time limit, as an instant
}

// askHook calls a hook for an event that began to wait at the time since, which
// can be zero.
//
// The events of an account wait behind each other, so their timeouts would add
// up, and a phone call could ring minutes late. So the hook counts as failed if
// it has timed out while the event waited, or if the event is far behind.
func askHook[T any](e *Engine, h *decisionHook, account string, since time.Time,
	f func(ctx context.Context) (T, error)) (v T, err error) {
	began := e.now()
	if e.isFarBehind(since) || !since.IsZero() && instant(h.timedOut.Load()) > toInstant(since) &&
		began.Sub(since) >= e.cfg.HookTimeout/5 {
		h.Skip()
		return v, errSkipped
	}
	v, err = callHook(e.ctx, e, &h.Func, account, f)
	if now := e.now(); err != nil && now.Sub(began) >= e.cfg.HookTimeout {
		h.timedOut.Store(int64(toInstant(now)))
	}
	return v, err
}

// errSkipped is returned by askHook if it has not called the hook.
var errSkipped = errors.New("push: the hook was not called, because the event has waited too long")

// callLiveness calls the hook Liveness. It returns the registrations that have
// a session on another node.
func (e *Engine) callLiveness(account string, since time.Time) []Key {
	keys, err := askHook(e, &e.hooks.liveness, account, since, func(ctx context.Context) ([]Key, error) {
		return e.cfg.Liveness.Elsewhere(ctx, account)
	})
	if err != nil && err != errSkipped {
		e.warn("push: Liveness failed", account, err)
	}
	return keys
}

// callVetoStanza calls Vetoer.VetoStanza and returns its reason for a veto. It
// returns "" if there is no veto, or if the call failed.
func (e *Engine) callVetoStanza(account string, q *vetoQuestion, since time.Time) string {
	r, st := q.registration, q.stanza // copies, because a hanging call may modify r later
	why, err := askHook(e, &e.hooks.vetoStanza, account, since, func(context.Context) (string, error) {
		return e.cfg.Veto.VetoStanza(&r, st), nil
	})
	if err != nil {
		return ""
	}
	return why
}

// callChatHooks calls the hooks Chats and Contacts for each question, and adds
// the answers to f.Chats.
func (e *Engine) callChatHooks(account string, questions []ChatQuestion, f *Facts, since time.Time) {
	if since.IsZero() { // each question waits behind the earlier ones
		since = e.now()
	}
	warn := func(name string, err error) {
		if err != nil && err != errSkipped {
			e.warn("push: "+name+" failed", account, err)
		}
	}
	for _, q := range questions {
		if e.cfg.Chats == nil && !q.Contact {
			continue
		}
		var info ChatInfo
		var err error
		if e.cfg.Chats != nil {
			info, err = askHook(e, &e.hooks.chats, account, since, func(ctx context.Context) (ChatInfo, error) {
				return e.cfg.Chats.Chat(ctx, account, q.Chat)
			})
			warn("Chats", err)
		}
		if q.Contact && e.cfg.Contacts != nil {
			is, failed := askHook(e, &e.hooks.contacts, account, since, func(ctx context.Context) (bool, error) {
				return e.cfg.Contacts.Contact(ctx, account, q.Chat)
			})
			if warn("Contacts", failed); failed == nil {
				info.Contact = FactOf(is)
			}
		}
		f.Chats = append(f.Chats, q.Answer(info, err))
	}
}

// timedCall is a running call of the host's code that has a time limit. Each
// shard has a list of its timedCalls, which the shard's mu guards.
//
// The watchdog checks all lists with a single timer. A timer for each call
// would cost more, because almost all calls return at once.
type timedCall struct {
	next, prev *timedCall // neighbours in the shard's list, or nil
	deadline   instant
	owner      interface {
		// overrun is called once if the call does not return before the
		// deadline. s.mu is held.
		overrun(e *Engine, s *shard, now time.Time)
	}
}

// watchdog is a timer that calls checkTimedCalls at the earliest deadline of
// all timedCalls, or earlier.
type watchdog struct {
	next  atomic.Int64 // the time for which timer is set, as an instant, or zero
	mu    sync.Mutex   // guards timer
	timer *time.Timer
}

// watchCall adds c to the shard's list of running calls. Call c.unlink when the
// call has returned. s.mu must be held.
func (e *Engine) watchCall(s *shard, c *timedCall, deadline time.Time) {
	c.unlink()
	c.deadline = toInstant(deadline)
	c.prev, c.next = &s.timedCalls, s.timedCalls.next
	c.next.prev, s.timedCalls.next = c, c
	if next := e.watchdog.next.Load(); next == 0 || int64(c.deadline) < next {
		e.watchdog.schedule(e, c.deadline)
	}
}

// unlink removes c from its list. It does nothing if c is not in a list.
func (c *timedCall) unlink() {
	if c.next != nil {
		c.prev.next, c.next.prev = c.next, c.prev
		c.next, c.prev = nil, nil
	}
}

// schedule sets the timer to the given time, unless it is already set to an
// earlier time.
func (w *watchdog) schedule(e *Engine, at instant) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if old := w.next.Load(); old != 0 && old <= int64(at) || e.closed.Load() {
		return
	}
	w.next.Store(int64(at))
	setTimer(&w.timer, at.time().Sub(e.now()), e.checkTimedCalls)
}

// checkTimedCalls is called when the watchdog's timer fires. It calls the
// method overrun of each timedCall that has exceeded its deadline.
func (e *Engine) checkTimedCalls() {
	e.ops.add()
	defer e.ops.done()
	e.watchdog.next.Store(0)
	if e.closed.Load() {
		return
	}
	var next instant
	for i := range e.shards {
		s := &e.shards[i]
		s.mu.Lock()
		now := e.now()
		var late []*timedCall
		for c := s.timedCalls.next; c != &s.timedCalls; c = c.next {
			if c.deadline <= toInstant(now) {
				late = append(late, c)
			} else if next == 0 || c.deadline < next {
				next = c.deadline
			}
		}
		for _, c := range late {
			c.unlink()
			c.owner.overrun(e, s, now)
		}
		s.mu.Unlock()
	}
	if next != 0 {
		e.watchdog.schedule(e, next)
	}
}
