package push

import (
	"context"
	"errors"
	"time"

	"github.com/xmpp-push/push/internal/backlog"
	"github.com/xmpp-push/push/internal/hostcall"
)

// This file calls the host's hooks.

// maxHanging limits the hanging calls of a hook. These are calls that have
// exceeded their time limit and have not returned yet. At the limit, the hook
// is not called any more until one of them returns.
const maxHanging = 256

// hooks contains a hostcall.Func for each function of the host. The Engine
// calls the functions through package hostcall, because they can panic, hang or
// end their goroutine.
type hooks struct {
	// The hooks for a Decision.
	liveness, contacts, chats, vetoStanza hostcall.Func
	// The Publisher, and the hooks for a publish.
	publisher, vetoPublish, unread, subscriptions hostcall.Func
	// The callbacks.
	resumption, observer, quick, logger hostcall.Func
	// The methods of the Store.
	list, enable, remove, update, keep, kept, disabled, count, revive hostcall.Func
}

// namedHook is a function of the host with its name in HookStatus.
type namedHook struct {
	name string
	*hostcall.Func
}

// named returns all functions with their names.
func (hs *hooks) named() []namedHook {
	return []namedHook{
		{"Publisher.Publish", &hs.publisher},
		{"UnreadCounter.Unread", &hs.unread},
		{"SubscriptionCounter.PendingSubscriptions", &hs.subscriptions},
		{"Liveness.Elsewhere", &hs.liveness},
		{"Contacts.Contact", &hs.contacts},
		{"Chats.Chat", &hs.chats},
		{"Vetoer.VetoStanza", &hs.vetoStanza},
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
		h.Name = h.name
		h.MaxHanging = maxHanging
		h.Report = report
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
		if st, hasFailed := h.Status(); hasFailed {
			list = append(list, HookStatus(st))
		}
	}
	return list
}

// callHook calls a hook and returns its result. If ctx ends or the call takes
// longer than Config.HookTimeout, callHook returns an error.
func callHook[T any](ctx context.Context, e *Engine, h *hostcall.Func, account string,
	f func(ctx context.Context) (T, error)) (T, error) {
	if e.strict != nil {
		// Do not wait for the whole time limit. If the registrations had to be
		// read first, Handle gives up before the hook has exceeded it.
		slow := time.AfterFunc(max(e.cfg.HookTimeout/2, 1), func() {
			e.strict.recordSlow(h, account)
		})
		defer slow.Stop()
	}
	return hostcall.Ask(ctx, h, account, e.cfg.HookTimeout, f)
}

// runHook calls a function of the host that has no result. It returns after
// Config.HookTimeout at the latest.
func (e *Engine) runHook(h *hostcall.Func, account string, f func()) {
	_, _ = callHook(e.ctx, e, h, account, func(context.Context) (struct{}, error) {
		f()
		return struct{}{}, nil
	})
}

// callDecisionHooks calls the hooks that are needed for the Decision on ev, and
// stores their answers in f. It returns false if the Engine was closed in the
// meantime.
//
// s.mu must be held. callDecisionHooks releases it during each call. Meanwhile
// the Engine can make the Decision on a later event of the account.
func (e *Engine) callDecisionHooks(s *shard, en *entry, ev Event, f *Facts,
	behind *backlog.Backlog) bool {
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
		withoutLock(func() { f.Elsewhere = e.callLiveness(en.name, behind) })
	}
	if e.cfg.Chats != nil || e.cfg.Contacts != nil {
		f.Now = e.now()
		if questions := en.Asks(ev, *f); len(questions) > 0 {
			withoutLock(func() { e.callChatHooks(en.name, questions, f, behind) })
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
					questions[i].why = e.callVetoStanza(en.name, &questions[i])
				}
			})
			answers.list = append(answers.list, questions...)
		}
	}
	return !e.closed.Load()
}

// askHook calls a hook before the Decision on an event, unless the event's
// backlog says to skip it.
func askHook[T any](e *Engine, h *hostcall.Func, account string, behind *backlog.Backlog,
	f func(ctx context.Context) (T, error)) (v T, err error) {
	if behind.Skips(h, e.cfg.HookTimeout) {
		h.Skip()
		return v, errSkipped
	}
	began := time.Now()
	v, err = callHook(e.ctx, e, h, account, f)
	if !errors.Is(err, hostcall.ErrHanging) { // otherwise there was no call
		behind.Record(h, time.Since(began), e.cfg.HookTimeout)
	}
	return v, err
}

// errSkipped is returned by askHook if it has not called the hook.
var errSkipped = errors.New("push: the hook was not called, because the event has waited too long")

// warnOfHook logs the error of askHook, unless it is nil or errSkipped.
func (e *Engine) warnOfHook(text, account string, err error) {
	if err != nil && err != errSkipped {
		e.warn(text, account, err)
	}
}

// callLiveness calls the hook Liveness. It returns the registrations that have
// a session on another node.
func (e *Engine) callLiveness(account string, behind *backlog.Backlog) []Key {
	ask := func(ctx context.Context) ([]Key, error) {
		return e.cfg.Liveness.Elsewhere(ctx, account)
	}
	keys, err := askHook(e, &e.hooks.liveness, account, behind, ask)
	e.warnOfHook("push: Liveness failed", account, err)
	return keys
}

// callVetoStanza calls Vetoer.VetoStanza and returns its reason for a veto. It
// returns "" if there is no veto, or if the call failed.
//
// A backlog never skips this hook, because a blocked sender could then make the
// phone ring by sending enough stanzas to cause a backlog.
func (e *Engine) callVetoStanza(account string, q *vetoQuestion) string {
	r, st := q.registration, q.stanza // copies, because a hanging call may modify r later
	ask := func(context.Context) (string, error) { return e.cfg.Veto.VetoStanza(&r, st), nil }
	why, err := callHook(e.ctx, e, &e.hooks.vetoStanza, account, ask)
	if err != nil {
		return ""
	}
	return why
}

// callChatHooks calls the hooks Chats and Contacts for each question, and adds
// the answers to f.Chats.
func (e *Engine) callChatHooks(account string, questions []ChatQuestion, f *Facts,
	behind *backlog.Backlog) {
	for _, q := range questions {
		if e.cfg.Chats == nil && !q.Contact {
			continue
		}
		info, err := e.callChats(account, q.Chat, behind)
		if q.Contact && e.cfg.Contacts != nil {
			if isContact, err := e.callContacts(account, q.Chat, behind); err == nil {
				info.Contact = FactOf(isContact)
			}
		}
		f.Chats = append(f.Chats, q.Answer(info, err))
	}
}

// callChats calls the hook Chats, if there is one.
func (e *Engine) callChats(account, chat string, behind *backlog.Backlog) (ChatInfo, error) {
	if e.cfg.Chats == nil {
		return ChatInfo{}, nil
	}
	ask := func(ctx context.Context) (ChatInfo, error) {
		return e.cfg.Chats.Chat(ctx, account, chat)
	}
	info, err := askHook(e, &e.hooks.chats, account, behind, ask)
	e.warnOfHook("push: Chats failed", account, err)
	return info, err
}

// callContacts calls the hook Contacts.
func (e *Engine) callContacts(account, jid string, behind *backlog.Backlog) (bool, error) {
	ask := func(ctx context.Context) (bool, error) {
		return e.cfg.Contacts.Contact(ctx, account, jid)
	}
	isContact, err := askHook(e, &e.hooks.contacts, account, behind, ask)
	e.warnOfHook("push: Contacts failed", account, err)
	return isContact, err
}
