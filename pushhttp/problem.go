package pushhttp

import (
	"cmp"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/detail"
	"github.com/xmpp-push/push/internal/operator/metrics"
	"github.com/xmpp-push/push/trace"
)

// This file says what is a problem, for all pages and for pushreplay. The
// answer never depends on what an operator has asked for.

// maxAckWait is the longest wait for a connected client's acknowledgement that
// counts as a delay on purpose. A server usually waits 30 seconds.
const maxAckWait = 2 * time.Minute

// isProblem reports whether the device needed a notification of the message,
// and has not got it in time and at the first try. A delay on purpose does not
// count.
func (f *delivery) isProblem(now time.Time) bool {
	w, _ := f.outcome()
	switch {
	case f.notify == nil:
		return w.mark.trouble() && f.of.alerts
	case w.mark.trouble(), f.failures() != nil:
		return true
	case f.publish.accepted():
		began := max(f.of.decided.UnixNano(), f.notify.nanos-int64(maxAckWait))
		onPurpose := time.Duration(max(f.publish.due-began, 0))
		return f.of.alerts && f.lateness()-onPurpose >= lateAfter
	}
	return w.mark == MarkWaiting && f.status != nil && metrics.IsLate(f.status, now)
}

// missed reports whether the user needed a notification of m, but this server
// found no device of hers.
func (m *message) missed() bool {
	return len(m.deliveries) == 0 && m.alerts && m.nobodyWord().mark.trouble()
}

// hasProblem reports whether m has a problem on any device.
func (m *message) hasProblem(now time.Time) bool {
	for _, f := range m.deliveries {
		if f.isProblem(now) {
			return true
		}
	}
	return m.missed()
}

// isBackground reports whether a user's page leaves m out of its headlines, and
// by default out of its list. A wake-up that has failed must not hide a message
// that the user has missed.
func (m *message) isBackground(now time.Time) bool {
	return m.silent && !(m.alerts && m.hasProblem(now))
}

// problem describes the problem that a line reports by itself, and its reason.
// If the line reports no problem, both texts are empty.
func (l *line) problem() (what, why string) {
	switch {
	case l.done && !l.accepted() && l.sent():
		return "notification " + outcomeText(l.outcome), l.publishError().name()
	case l.kind == lineChange && l.change == push.ChangeDisabled:
		return "device disabled", l.detail
	case l.kind == lineChange && l.change == push.ChangeRemoved && l.reason == push.ReasonLimit:
		return "device switched off", "the user has too many devices"
	case l.unreadable, l.reason == push.ReasonStore:
		return "nobody notified", "the stored devices could not be read"
	case l.refusesEnable():
		return "request for notifications refused", "the push service is not allowed"
	case l.kind == lineFailedEnable:
		return "request for notifications failed", cmp.Or(l.detail, "it could not be stored")
	case l.kind == lineDrop && l.reason == push.ReasonTooOld:
		return "notification dropped", "it had to wait for too long"
	}
	return "", ""
}

// A finding is a problem of an account.
type finding struct {
	line *line     // shows the problem
	at   time.Time // of the line, or the arrival of the message
	text string
}

// findings iterates over the problems of an account: first those that its lines
// report, and then those of its messages.
func (a *accountInfo) findings(yield func(finding) bool) {
	for i := range a.lines {
		l := &a.lines[i]
		what, why := l.problem()
		if what != "" && !yield(finding{l, l.at(), strings.TrimSuffix(what+": "+why, ": ")}) {
			return
		}
	}
	for _, m := range a.messages {
		if m.missed() {
			text := m.label() + " missed: " + m.nobodyWord().mark.Label()
			if !yield(finding{m.undelivered, m.at, text}) {
				return
			}
		}
		for _, f := range m.deliveries {
			if f.isProblem(a.now) && !yield(finding{f.last, m.at, f.describeProblem()}) {
				return
			}
		}
	}
}

// describeProblem returns a few words about the problem of a delivery.
func (f *delivery) describeProblem() string {
	switch w, _ := f.outcome(); {
	case w.mark.trouble():
		cause := inBrackets(detail.Condition(f.cause))
		return f.of.label() + " missed: " + f.label() + cause.String()
	case f.lateness() > 0:
		return f.of.label() + ": " + roundedSpan(f.lateness()) + " late"
	}
	return f.of.label() + ": " + f.label()
}

// ProblemFilter returns a function that reports whether a line of a replay's
// output shows a problem that the pages show too. h must be the Observer of r,
// and must still have the line's event. now is the time of the last record that
// r has processed. The function is valid until r goes on, and its calls must
// not overlap.
func (h *History) ProblemFilter(r *trace.Replay, now time.Time) func(*trace.Line) bool {
	problems := make(map[string]map[replayLine]bool) // by account
	return func(l *trace.Line) bool {
		if problems[l.User] == nil {
			problems[l.User] = make(map[replayLine]bool)
			a := h.info(l.User, r.Inspect(l.User, now), now)
			a.deriveFields()
			for p := range a.findings {
				problems[l.User][a.replayLineOf(p.line)] = true
			}
		}
		key := push.Key{Service: l.Service, Node: *cmp.Or(l.Node, new(""))}
		return problems[l.User][replayLine{l.Kind, l.At, l.Event, key}]
	}
}

// replayLine identifies a trace.Line of an account.
type replayLine struct {
	kind  string
	at    int64
	event uint64
	key   push.Key
}

// replayLineOf returns the line that a replay outputs for l.
func (a *accountInfo) replayLineOf(l *line) replayLine {
	r := replayLine{at: l.at().UnixMilli(), key: l.key}
	switch {
	case l.kind == lineEvent, l.kind == lineVerdict:
		r.kind = "decision"
		r.event = l.number - a.runs.before(l.seq).base
		if l.kind == lineEvent {
			r.key = push.Key{}
		}
	case l.kind == lineChange:
		r.kind = "registration"
	case l.kind == lineDrop:
		r.kind = "drop"
	case l.done && !l.accepted():
		r.kind = "reply"
		r.at = l.ended().UnixMilli()
	default:
		r.kind = "publish"
	}
	return r
}
