package push

import (
	"context"
	"time"

	"github.com/xmpp-push/push/internal/inside/door"
	"github.com/xmpp-push/push/internal/shell/line"
)

// This file gives a dispatcher to the node of a cluster, which has accounts but
// no Engine.

// clusterAccounts is the accountOwner that a node implements. The methods
// follow the same rules, but call functions instead of a job.
type clusterAccounts interface {
	// Begin calls accountState.Begin. If there is a notification, it calls
	// began.
	Begin(ctx context.Context, account string, k Key, began func(n Notification, now time.Time))
	// View calls f, which does not change the account.
	View(account string, f func(a door.Account, now time.Time))
	// End calls accountState.End. Then it calls ended, before it reports the
	// Effects. The argument a is nil if the node has lost the account.
	End(account string, k Key, reply Reply, ended func(a door.Account, res Result, now time.Time))
}

// nodeOwner implements accountOwner.
type nodeOwner struct{ accounts clusterAccounts }

func (o nodeOwner) beginJob(ctx context.Context, j *publishJob) {
	o.accounts.Begin(ctx, j.account, j.key, j.begin)
}

func (o nodeOwner) renewJob(j *publishJob) {
	o.accounts.View(j.account, func(a door.Account, now time.Time) { j.renew(stateOf(a), now) })
}

func (o nodeOwner) endJob(r jobResult) {
	o.accounts.End(r.account, r.key, r.reply, func(a door.Account, res Result, now time.Time) {
		r.report(stateOf(a), res, now)
	})
}

// accountSkew returns zero, because the accounts of a cluster use a system
// clock themselves.
func (nodeOwner) accountSkew() time.Duration { return 0 }

// A nodeDispatcher is a dispatcher with the methods that only a node needs. The
// node knows it as an inside.Dispatcher.
type nodeDispatcher struct{ *dispatcher }

// newNodeDispatcher returns the dispatcher of a node, or an error that lists
// everything wrong with cfg. It calls Observer.Started. It does not use
// cfg.Store.
func newNodeDispatcher(cfg Config, accounts clusterAccounts) (*nodeDispatcher, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	h := new(hostCode)
	h.init(cfg)
	h.reportStart()
	return &nodeDispatcher{newDispatcher(h, nodeOwner{accounts}, true)}, nil
}

// Update calls dispatcher.update.
func (d *nodeDispatcher) Update(a door.Account, k Key, now time.Time) {
	d.update(stateOf(a), k, now, false)
}

// SetShare says which part of the cluster's accounts are the node's, from 0 to
// 1. The node gets that part of the slots for a crowd or a stream.
func (d *nodeDispatcher) SetShare(share float64) { d.scheduler.SetShare(share) }

// Stop ends the dispatcher. It cancels the publishes in flight. Until ctx ends,
// it waits for their results to be recorded, and for the pending calls of the
// Observer, Resumption and the Logger. It does not wait for calls that hang.
func (d *nodeDispatcher) Stop(ctx context.Context) {
	d.scheduler.CancelPublishes()
	d.ops.Wait(ctx)
	d.stop(ctx)
}

// Policy does the same as [Engine.Policy].
func (d *nodeDispatcher) Policy() Policy { return *d.policy.Load().resolve() }

// Hooks does the same as [Engine.Hooks].
func (d *nodeDispatcher) Hooks() []HookStatus { return d.hooks.status() }

// VetoStanza calls the method of Config.Veto, which must not be nil, and
// returns its reason for a veto. If the call fails, the result is empty. The
// context only says whether a phone call waits.
func (d *nodeDispatcher) VetoStanza(ctx context.Context, r Registration, st Stanza) string {
	return d.callVetoStanza(d.hookContext(line.WorkOf(ctx), st.isCall()), r, st)
}

// ChatQuestion returns the question that the rules can have about the chat of
// st, and reports whether the host has a hook for it. filtersStrangers is set
// if a device of the account may ignore strangers.
func (d *nodeDispatcher) ChatQuestion(account string, st Stanza,
	filtersStrangers bool) (ChatQuestion, bool) {
	prepared := st.prepared(account)
	q := ChatQuestion{Chat: prepared.chat(account)}
	q.Contact = d.cfg.Contacts != nil &&
		prepared.dependsOnContact(account, q.Chat, filtersStrangers, d.policy.Load())
	return q, st.belongsToChat() && (d.cfg.Chats != nil || q.Contact)
}

// AskChat calls the hooks Chats and Contacts for a result of ChatQuestion.
func (d *nodeDispatcher) AskChat(ctx context.Context, account string, q ChatQuestion,
	st Stanza) ChatAnswer {
	work := new(line.Work) // a late Vetoer can still use that of ctx
	work.CallWaits().Set(st.isCall())
	answer := d.callChatHooks(line.WithWork(ctx, work), account, []ChatQuestion{q})[0]
	if !answer.Expires.IsZero() && d.skew() != 0 { // the log has the time of the wall clock
		answer.Expires = time.Now().Add(answer.Expires.Sub(d.now()))
	}
	return answer
}

// Observer returns the functions with which the owner of the accounts reports
// what it does. They copy their arguments and never block. The dispatcher
// passes the reports to Config.Observer and Config.Logger, in order for each
// account. Only Read, Decided, Affected and Stored are set.
func (d *nodeDispatcher) Observer() *Observer {
	decided := func(number uint64, at time.Time, ev Event, dec *Decision, took time.Duration) {
		d.logEffects(dec.Account, &dec.Effects)
		d.logSlip(dec)
		d.reportDecision(number, at, ev, dec, took)
		d.hooks.quick.Start(dec.Account)
	}
	return &Observer{
		Read: d.reportRead, Decided: decided, Affected: d.reportAffected, Stored: d.reportStored,
	}
}

// Advise passes a piece of Advice to Config.Resumption, if there is one. It
// does not wait for the call.
func (d *nodeDispatcher) Advise(a Advice) { d.advise(a) }

// Wait waits until the reports and the Advice for an account have reached the
// host, or until ctx ends. It does not wait for a call that hangs.
func (d *nodeDispatcher) Wait(ctx context.Context, account string) {
	d.waitForReports(ctx, account)
}

// NoteSlip is like clusterDoor.Slip, but also logs each kind of mistake once.
func (d *nodeDispatcher) NoteSlip(ev Event, account string) string {
	decision := Decision{Account: account, Reason: ReasonNoRegistration}
	decision.Detail = slipOf(ev, &decision).String()
	d.logSlip(&decision)
	return decision.Detail
}
