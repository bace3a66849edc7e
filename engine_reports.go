package push

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file reports what has happened to the Observer, Resumption and the
// Logger.
//
// Each of them has a hostcall.Queue, which keeps the calls for an account in
// order. The methods below only add calls to these queues. They are called
// while the account is locked, and copy what can change afterwards.

// post makes a call for an account in the background.
func post(q *hostcall.Queue, account string, call func()) {
	q.Add(account, "", call)
	q.Start(account)
}

// waitForReports waits for the pending calls of an account. The caller must not
// hold a mutex.
func (h *hostCode) waitForReports(ctx context.Context, account string) {
	for _, q := range h.usedQueues {
		if hangs := q.Wait(ctx, account); hangs && h.strict != nil {
			h.strict.recordSlow(&q.Func, account)
		}
	}
}

// reportStart calls Observer.Started, and logs the settings that are valid, but
// probably mistakes.
func (h *hostCode) reportStart() {
	if h.observer.Started != nil {
		post(h.reports, "", func() { h.observer.Started(h.start, h.cfg.Host, h.cfg.Policy) })
	}
	h.waitForReports(h.ctx, "")
	h.warnOfSettings(&h.cfg)
}

// reportDecision reports a Decision, but not its Effects. The caller must then
// call waitForReports, which makes the calls of quick Observers without a new
// goroutine, or else start their queue.
func (h *hostCode) reportDecision(number uint64, at time.Time, ev Event, d *Decision,
	took time.Duration) {
	if !h.reportsDecisions {
		return
	}
	evCopy := copyEvent(ev, unedited)
	if decided := h.observer.Decided; decided != nil {
		dCopy := d.clone()
		h.reports.Add(d.Account, "", func() { decided(number, at, evCopy, dCopy, took) })
		if !h.reports.Quick {
			h.reports.Start(d.Account)
		}
	}
	if h.logsDecisions {
		dCopy := d.clone()
		post(&h.hooks.logger, d.Account, func() { h.logDecision(number, evCopy, dCopy) })
	}
}

// advise passes a piece of Advice to Resumption.
func (h *hostCode) advise(a Advice) {
	r := h.cfg.Resumption
	if r == nil {
		return
	}
	// The key is never empty, so only newer Advice for the session replaces it.
	key := "session " + a.Session.ID
	q := &h.hooks.resumption
	q.Add(a.Session.Account, key, func() { r.ResumeTimeout(a.Session, a.Timeout, a.Reason) })
	q.Start(a.Session.Account)
}

// reportAffected reports Effects that do not belong to a Decision.
func (h *hostCode) reportAffected(account string, at time.Time, eff *Effects) {
	if eff.isEmpty() {
		return
	}
	if h.observer.Affected != nil {
		effCopy := eff.clone()
		post(h.reports, account, func() { h.observer.Affected(account, at, effCopy) })
	}
	h.logEffects(account, eff)
}

// reportRead reports the registrations that were read for an account. The
// caller must not change rs afterwards.
func (h *hostCode) reportRead(account string, at time.Time, rs []Registration) {
	if h.observer.Read != nil {
		post(h.reports, account, func() { h.observer.Read(account, at, rs) })
	}
}

// reportStored reports the result of a call of the Store.
func (h *hostCode) reportStored(account string, at time.Time, method string, took time.Duration,
	err error) {
	if h.observer.Stored != nil {
		post(h.reports, account, func() { h.observer.Stored(account, at, method, took, err) })
	}
	const message = "push: store failed"
	if err != nil && h.cfg.Logger != nil && h.warnings.Admit(message, err) {
		h.record(account, slog.LevelWarn, message,
			slog.String("call", method), slog.Duration("took", took), slog.Any("error", err))
	}
}

// reportSent reports that a publish begins.
func (h *hostCode) reportSent(n Notification, at time.Time) {
	if h.observer.Sent != nil {
		sent := n
		post(h.reports, n.Account, func() { h.observer.Sent(at, &sent) })
	}
}

// reportReplied reports the result of a publish.
func (h *hostCode) reportReplied(n *Notification, reply Reply, res Result, at time.Time,
	took time.Duration) {
	h.logReply(n, reply, res, took)
	if h.observer.Replied != nil {
		sent := *n
		result := res // so res itself does not escape to the heap
		post(h.reports, n.Account, func() { h.observer.Replied(at, &sent, reply, result, took) })
	}
}

// Observers combines several Observers. The result calls all of them in order,
// even if one of them panics. An Engine first calls the Observers whose field
// Quick is set. Nil Observers are ignored. The result must not be modified.
func Observers(os ...*Observer) *Observer {
	all := &Observer{}
	for _, o := range os {
		if o == nil {
			continue
		}
		all = &Observer{
			Started:       hostcall.Both3(all.Started, o.Started),
			PolicyChanged: hostcall.Both2(all.PolicyChanged, o.PolicyChanged),
			Read:          hostcall.Both3(all.Read, o.Read),
			Decided:       hostcall.Both5(all.Decided, o.Decided),
			Affected:      hostcall.Both3(all.Affected, o.Affected),
			Sent:          hostcall.Both2(all.Sent, o.Sent),
			Stored:        hostcall.Both5(all.Stored, o.Stored),
			Replied:       hostcall.Both5(all.Replied, o.Replied),
			parts:         append(all.parts, partsOf(o)...),
		}
	}
	return all
}

// partsOf returns the Observers that were combined into o, or else only o.
func partsOf(o *Observer) []*Observer {
	if o.parts != nil {
		return o.parts
	}
	return []*Observer{o}
}

// selectParts returns the parts of o whose field Quick has the given value. o
// can be nil.
func selectParts(o *Observer, quick bool) []*Observer {
	if o == nil {
		return nil
	}
	parts := slices.Clone(partsOf(o))
	return slices.DeleteFunc(parts, func(p *Observer) bool { return p.Quick != quick })
}
