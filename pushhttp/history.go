package pushhttp

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
)

// HistoryConfig limits the size of a History.
type HistoryConfig struct {
	// Lines is the total number of lines to keep. An event takes one line, and
	// one more for each registration in its Decision. A publish takes one line.
	// If zero, the default of 100,000 is used. The minimum is 16.
	//
	// A line uses about 0.3 kB of memory. A larger event, such as one with a
	// queue of stanzas, takes as many lines as it needs. The default uses about
	// 30 MB, and never more than 100 MB.
	Lines int
	// PerAccount limits the lines of one account, so that a busy account does
	// not displace the history of others. If zero, the default of 10,000 is
	// used. The minimum is 16.
	PerAccount int
}

// History keeps recent events of an Engine in memory. Set push.Config.Observer
// to the result of its method Observer.
//
// A History contains neither the text of messages nor the values of publish
// options. The current state of accounts comes from the Engine. A History is
// safe for simultaneous use.
type History struct {
	cfg HistoryConfig

	// mu guards the fields below.
	mu       sync.Mutex
	all      []*line // oldest first
	lines    int     // the number of lines in all, without those that were removed
	room     int     // the memory that the lines use, in units of lineBytes
	accounts map[string]*account
	seq      uint64 // the number of the latest line
	sums     sums
	mask     *trace.Mask
	evicted  bool  // whether lines were removed
	spare    *line // a removed line, whose memory can be used again

	// runs are the Engines that have used the History, one after another. Each
	// Engine numbers its events from 1. base is added to the numbers of the
	// latest Engine's events to make them unique. highest is the highest number
	// after this addition.
	runs          []run
	base, highest uint64
}

// run describes an Engine that has used the History.
type run struct {
	started time.Time
	seq     uint64 // the number of the latest line before it was started
	host    string
	policy  push.Policy
}

// NewHistory returns an empty History.
func NewHistory(cfg HistoryConfig) *History {
	cfg.Lines = max(cmp.Or(cfg.Lines, 100_000), 16)
	cfg.PerAccount = max(cmp.Or(cfg.PerAccount, 10_000), 16)
	return &History{cfg: cfg, accounts: make(map[string]*account), mask: trace.NewMask(), sums: sums{
		services: make(map[string]*service), reasons: make(map[decision]uint64),
	}}
}

// account is the history of one account.
type account struct {
	name    string
	lines   []*line // oldest first
	room    int     // the memory that the lines use, in units of lineBytes
	evicted bool    // whether lines were removed
	// unread is the time of the first failure to read the account's
	// registrations from the Store. read is the time at which the registrations
	// could be read again.
	unread, read int64
}

// Observer returns the Observer to pass to the Engine.
func (h *History) Observer() *push.Observer {
	return &push.Observer{
		Quick: true, Started: h.start, Decided: h.decided, Affected: h.affected, Sent: h.sent,
		Replied: h.replied, Stored: h.stored,
	}
}

// start records that an Engine was started.
func (h *History) start(at time.Time, host string, p push.Policy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.base, h.runs = h.highest, append(h.runs, run{at, h.seq, host, p})
}

// now returns the time according to the Engine's clock, which all lines use.
func (h *History) now() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	started := h.latestRun().started
	return started.Round(0).Add(time.Since(started))
}

// latestRun returns the latest Engine. If there is none, the result starts now.
// h.mu must be held.
func (h *History) latestRun() *run {
	if len(h.runs) == 0 {
		return &run{started: time.Now()}
	}
	return &h.runs[len(h.runs)-1]
}

func (h *History) decided(number uint64, at time.Time, ev push.Event, d *push.Decision, _ time.Duration) {
	ev, bytes := h.storedForm(ev)
	var answers *push.Answers
	if a := &d.Answers; !a.None() {
		answers = &push.Answers{Elsewhere: slices.Clone(a.Elsewhere),
			Vetoes: slices.Clone(a.Vetoes), Chats: slices.Clone(a.Chats)}
		bytes += referredBytes(reflect.ValueOf(answers))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	number += h.base
	h.highest = max(h.highest, number)
	h.sums.decided(at, d)
	a := h.account(d.Account)
	l := h.add(a, at, line{kind: isEvent, number: number, event: ev, reason: d.Reason, answers: answers,
		end: a.postponed(at), room: int32(len(d.Verdicts) + bytes/lineBytes)})
	l.verdicts = append(l.verdict[:0], d.Verdicts...)
	ids := l.stanza[:0]
	for i := range l.verdicts {
		v, from := &l.verdicts[i], len(ids)
		for _, id := range v.Stanzas[:min(len(v.Stanzas), maxQueue)] {
			ids = append(ids, cut(id))
		}
		v.Detail, v.Stanzas = cut(v.Detail), ids[from:]
	}
	h.effects(a, at, number, &d.Effects)
}

func (h *History) affected(name string, at time.Time, e *push.Effects) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(name)
	h.effects(a, at, 0, e)
	h.forget(a)
}

func (h *History) effects(a *account, at time.Time, number uint64, e *push.Effects) {
	for i := range e.Changes {
		c := &e.Changes[i]
		h.add(a, at, line{kind: isChange, number: number, key: c.Key, reason: c.Reason,
			text: cut(c.Detail), change: c.Kind, extra: c.Session})
		if c.Kind == push.ChangeDisabled {
			h.sums.gaveUp(at.UnixNano(), c.Service, a.name+" "+c.Node)
		}
	}
	for i := range e.Drops {
		d := &e.Drops[i]
		if l := a.latest(isPublish, d.Key); l != nil && l.retryAt != 0 && l.since > 0 {
			h.sums.waited(fromNanos(l.since), at)
			l.since = 0
		}
		h.add(a, at, line{kind: isDrop, number: number, key: d.Key, reason: d.Reason,
			text: cut(d.Detail), class: d.Class, count: int32(d.Count), events: h.numbers(d.Events)})
	}
	for i := range e.Advice {
		ad := &e.Advice[i]
		h.add(a, at, line{kind: isAdvice, number: number, reason: ad.Reason, took: ad.Timeout,
			extra: ad.Session.ID})
	}
}

func (h *History) sent(at time.Time, n *push.Notification) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n.Class >= push.ClassUrgent {
		h.sums.all.writablePeriod(periodOf(at)).calls++
	}
	h.add(h.account(n.Account), at, line{kind: isPublish, key: n.Key, class: n.Class, count: int32(n.Count),
		try: int32(n.Try), events: h.numbers(n.Events), said: saidIn(n, &h.latestRun().policy)})
}

func (h *History) replied(at time.Time, n *push.Notification, reply push.Reply, res push.Result,
	took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(n.Account)
	if reply.Detail = cut(reply.Detail); reply.Missing { // the Publisher's error can contain anything
		reply.Condition, reply.Detail = noAnswer, ""
	}
	h.sums.replied(at, n, reply, res, took)
	l := a.latest(isPublish, n.Key)
	if l == nil || l.done { // the line of the publish was removed
		h.forget(a)
		return
	}
	l.done, l.outcome, l.took, l.end = true, res.Outcome, took, at.UnixNano()
	if !res.RetryAt.IsZero() {
		l.retryAt = res.RetryAt.UnixNano()
	}
	if l.since = n.Since.UnixNano(); l.retryAt == 0 && !n.Since.IsZero() && (n.Try > 1 || at.Sub(n.Since) >= lateAfter) {
		h.sums.waited(n.Since, at)
	}
	l.text, l.extra = cut(cmp.Or(reply.Vetoed, reply.Condition)), cut(reply.Type)
	if !l.accepted() {
		l.said = reply.Detail
	}
}

// latest returns the latest line of kind k about a device, or nil. It only
// searches the last 4,096 lines. That is enough, because a publish gets its
// reply before so many lines are added.
func (a *account) latest(k kind, device push.Key) *line {
	for _, l := range slices.Backward(a.lines[max(len(a.lines)-4096, 0):]) {
		if l.kind == k && l.key == device {
			return l
		}
	}
	return nil
}

// forget removes an account that has no lines. While the registrations of an
// account cannot be read, forget keeps the account, unless there are too many
// accounts.
func (h *History) forget(a *account) {
	if len(a.lines) == 0 && (a.unread == 0 || len(h.accounts) > h.cfg.Lines) {
		delete(h.accounts, a.name)
	}
}

// stored records how a call of the Store ended.
func (h *History) stored(account string, at time.Time, call string, took time.Duration, err error) {
	if errors.Is(err, context.Canceled) {
		return // the caller no longer needed the result
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sums.stored(account, at, took, err)
	if call != "Store.List" {
		return
	}
	switch a := h.accounts[account]; {
	case err == nil && a != nil && a.unread != 0:
		a.read = at.UnixNano()
	case err == nil || a == nil && len(h.accounts) >= h.cfg.Lines:
	default: // events of the account now wait until it can be read
		if a = h.account(account); a.unread == 0 || a.read != 0 {
			a.unread, a.read = at.Add(-took).UnixNano(), 0
		}
	}
}

// postponed returns zero if the decision on an event of the account was made
// without delay. If the event had to wait for the database, postponed returns
// the time at which the database failed. The argument decided is the time of
// the decision.
func (a *account) postponed(decided time.Time) int64 {
	const atOnce = 100 * time.Millisecond // from reading the account to deciding its events
	if a.read == 0 {
		return 0
	}
	if decided.UnixNano()-a.read <= int64(atOnce) {
		return a.unread
	}
	a.unread, a.read = 0, 0
	return 0
}

// acted records an action of an operator.
func (h *History) acted(at time.Time, act *Action) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(act.Account)
	if l := a.latest(isChange, act.Key); act.Kind == "disable" && l != nil && l.change == push.ChangeRemoved {
		l.text, l.operator = cut(act.Operator), true
	}
	h.add(a, at, line{kind: isAction, key: act.Key, text: cut(act.Operator), extra: act.Kind})
}

// numbers converts event numbers of the latest Engine to event numbers of the
// History.
func (h *History) numbers(events []uint64) []uint64 {
	out := slices.Clone(events)
	for i := range out {
		out[i] += h.base
	}
	return out
}

func (h *History) account(name string) *account {
	a := h.accounts[name]
	if a == nil {
		a = &account{name: name}
		h.accounts[name] = a
	}
	return a
}

// knows reports whether the history contains an account.
func (h *History) knows(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.accounts[name] != nil
}

// spelling returns an account's name as the host spells it. The address can
// have another spelling, because hosts need not prepare their addresses. If the
// history does not contain the account, spelling returns the address.
func (h *History) spelling(address string) string {
	if h == nil || h.knows(address) {
		return address
	}
	return cmp.Or(h.findAccount(func(name string) bool { return addr.Same(name, address) }), address)
}

// Reach describes how far back a History goes. Since is the time of the oldest
// line, or zero if the History is empty. Whole reports whether the History is
// complete, which means that no older lines were removed.
type Reach struct {
	Since time.Time
	Whole bool
	// Lines and Accounts are the numbers of lines and accounts in the History.
	Lines, Accounts int
}

// Reach returns how far back the history goes.
func (h *History) Reach() Reach {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := Reach{Lines: h.room, Accounts: len(h.accounts), Whole: !h.evicted}
	if h.lines > 0 {
		r.Since = h.all[0].at()
	}
	return r
}

// keptSince returns the time at which the history of an account starts. start
// reports whether this is the time at which the server was started. An empty
// name means all accounts.
func (h *History) keptSince(name string) (since time.Time, start bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	lines, evicted := h.all, h.evicted
	if a := h.accounts[name]; a != nil && len(a.lines) > 0 {
		lines, evicted = a.lines, a.evicted
	}
	if evicted && len(lines) > 0 {
		return lines[0].at(), false
	}
	return h.began(), true
}

// began returns the time at which the first Engine that used the History was
// started. If no Engine has used it, began returns the current time. h.mu must
// be held.
func (h *History) began() time.Time {
	if len(h.runs) == 0 {
		return time.Now()
	}
	return h.runs[0].started.Round(0).UTC()
}

// walk calls f with the lines of all accounts, newest first, until f returns
// false. h.mu is held during each call.
func (h *History) walk(f func(l *line) bool) { h.eachLine(&h.all, f) }

// linesOf returns copies of an account's lines, oldest first.
func (h *History) linesOf(name string) (ls []line) {
	h.mu.Lock()
	a := cmp.Or(h.accounts[name], new(account))
	ls = make([]line, 0, len(a.lines))
	h.mu.Unlock()
	h.eachLine(&a.lines, func(l *line) bool {
		c := *l
		c.verdicts = slices.Clone(l.verdicts)
		for i := range c.verdicts {
			c.verdicts[i].Stanzas = slices.Clone(c.verdicts[i].Stanzas)
		}
		ls = append(ls, c)
		return true
	})
	slices.Reverse(ls)
	return ls
}

// eachLine calls f with the given lines, newest first, until f returns false.
// h.mu is held during each call. After every 512 lines, h.mu is released for a
// moment, so that the Engine does not have to wait long.
func (h *History) eachLine(lines *[]*line, f func(l *line) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	latest := h.seq
	for i, l := range slices.Backward(slices.Clone(*lines)) {
		if i%512 == 0 {
			h.mu.Unlock()
			h.mu.Lock()
		}
		if !l.removed() && l.seq <= latest && !f(l) { // the memory of a removed line can have a new one
			return
		}
	}
}

// findAccount returns an account for which f returns true, or "".
func (h *History) findAccount(f func(name string) bool) string {
	h.mu.Lock()
	names := slices.Collect(maps.Keys(h.accounts))
	h.mu.Unlock()
	return append(slices.DeleteFunc(names, func(name string) bool { return !f(name) }), "")[0]
}
