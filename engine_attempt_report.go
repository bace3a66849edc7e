package push

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/xmpp-push/push/internal/words"
)

// This file reports the result of an attempt to the operator and to Observers.

// deviceProblemAfter is how long a push service must repeat an error of type
// wait before the error can count as a problem of the device.
const deviceProblemAfter = 2 * time.Hour

// noteFailure updates r.failure after a reply, and returns its field
// deviceProblem. The argument accepted is serviceQueue.accepted. r can be nil.
//
// Errors of type wait never disable a registration. But some services send them
// for a fault that lasts, such as a field that they do not know (ejabberd issue
// 2043).
func (r *registration) noteFailure(reply Reply, accepted instant, now time.Time) bool {
	if r == nil {
		return false
	}
	if reply.OK() {
		r.failure = nil
	}
	if reply.Type == "" {
		return false
	}
	f := r.failure
	if f == nil || f.reply.Type != reply.Type || f.reply.Condition != reply.Condition {
		f = &failure{since: now}
	}
	f.reply = reply
	r.failure = f
	// A success soon after the first error can precede an outage for everybody.
	othersWork := accepted > toInstant(f.since.Add(deviceProblemAfter/2))
	if reply.Type == "wait" && now.Sub(f.since) >= deviceProblemAfter && othersWork {
		f.deviceProblem = true
	}
	return f.deviceProblem
}

// reportReplied adds the callbacks for the result of an attempt. The shard's mu
// must be held.
func (e *Engine) reportReplied(en *entry, a *attempt, reply Reply, res Result, now time.Time) {
	took := now.Sub(a.started)
	if e.cfg.Logger != nil && (res.Outcome != OutcomeAccepted || e.logsDecisions) {
		reply, res := reply, res // allocated only if they are needed
		en.addCallback(&e.hooks.logger, "", func() { e.logReply(a, reply, res, took) })
	}
	if e.cfg.Logger != nil && res.DeviceProblem {
		text := reply.Detail
		en.addCallback(&e.hooks.logger, "", func() {
			e.log.Warn("push: the push service accepts other devices, but not this one",
				"account", a.account, "service", a.key.Service, "node", a.key.Node, "text", text)
		})
	}
	n := cmp.Or(a.observed, &a.n) // a.observed is nil if the Publisher was not called
	for _, o := range e.observers {
		if o.Replied != nil {
			reply, res := reply, res
			en.addCallback(o.hook, "", func() { o.Replied(now, n, reply, res, took) })
		}
	}
}

// logReply logs the result of an attempt.
func (e *Engine) logReply(a *attempt, reply Reply, res Result, took time.Duration) {
	level := slog.LevelInfo
	switch {
	case res.Outcome == OutcomeAccepted:
		level = slog.LevelDebug
	case reply.Failure == ErrNoWayBack && res.RetryAt.IsZero():
		level = slog.LevelWarn // only the operator can make replies possible
	}
	attrs := []slog.Attr{
		slog.String("account", a.account),
		slog.String("service", a.key.Service),
		slog.String("node", a.key.Node),
		slog.String("class", a.class.String()),
		slog.Int("stanzas", int(a.count)),
		slog.Int("try", int(a.try)),
		slog.String("error", reply.problem()),
		slog.Duration("took", took),
	}
	if reply.Detail != "" && !reply.Missing {
		attrs = append(attrs, slog.String("text", reply.Detail))
	}
	e.log.LogAttrs(context.Background(), level, "push: publish "+res.Outcome.String(), attrs...)
}

// problem says for the log why a publish was not accepted.
func (r Reply) problem() string {
	switch {
	case !r.NotBefore.IsZero():
		return "delayed by the host"
	case r.Failure != 0:
		return r.Detail // contains the words of the Failure
	case r.Missing && r.Detail != "":
		return "no answer: " + r.Detail
	case r.Missing:
		return "no answer"
	case r.Vetoed != "":
		return "vetoed by the host"
	}
	return words.Cut(r.Condition, 64)
}
