package pushhttp

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/redact"
	"github.com/xmpp-push/push/internal/setting"
	"github.com/xmpp-push/push/internal/words"
	"github.com/xmpp-push/push/trace"
)

// This file contains History, the Observer that fills it, and the lines that it
// keeps for each account.

// HistoryConfig limits the size of a History.
type HistoryConfig struct {
	// Lines is the total number of lines to keep. An event takes one line, and
	// one more for each registration in its Decision. A publish takes one line.
	// If zero, the default of 100,000 is used. The minimum is 16.
	//
	// A line uses about 0.3 kB of memory. A larger event, such as one with a
	// queue of stanzas, takes as many lines as it needs. The default uses about
	// 34 MB, and never more than 100 MB.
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
	policy  push.Policy // the policy before the first of the changes
	// changes contains the latest changes of the policy, oldest first. Its
	// elements are never modified.
	changes []policyChange
}

// maxPolicyChanges limits run.changes.
const maxPolicyChanges = 1000

// policyChange describes a call of Engine.SetPolicy.
type policyChange struct {
	at     time.Time
	seq    uint64 // the number of the latest line before the change
	policy push.Policy
	names  []string // the settings that have changed
}

// latestPolicy returns the Engine's policy after all changes.
func (r *run) latestPolicy() *push.Policy {
	if len(r.changes) == 0 {
		return &r.policy
	}
	return &r.changes[len(r.changes)-1].policy
}

// NewHistory returns an empty History.
func NewHistory(cfg HistoryConfig) *History {
	cfg.Lines = max(cmp.Or(cfg.Lines, 100_000), 16)
	cfg.PerAccount = max(cmp.Or(cfg.PerAccount, 10_000), 16)
	return &History{
		cfg:      cfg,
		accounts: make(map[string]*account),
		mask:     trace.NewMask(),
		sums: sums{
			services: make(map[string]*service),
			reasons:  make(map[decision]uint64),
		},
	}
}

// account is the history of one account.
type account struct {
	name    string
	lines   []*line // oldest first
	room    int     // the memory that the lines use, in units of lineBytes
	evicted bool    // whether lines were removed
	outage  outage
}

// outage is a time in which the Store did not return the registrations of an
// account. Its times are zero if there was no such time, or if it has not
// ended.
type outage struct{ began, ended int64 }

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

// forget removes an account that has no lines. While the registrations of an
// account cannot be read, forget keeps the account, unless there are too many
// accounts.
func (h *History) forget(a *account) {
	if len(a.lines) == 0 && (a.outage.began == 0 || len(h.accounts) > h.cfg.Lines) {
		delete(h.accounts, a.name)
	}
}

// account returns the history of an account, and creates it if necessary. h.mu
// must be held.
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
	known := h.findAccount(func(name string) bool { return addr.Same(name, address) })
	return cmp.Or(known, address)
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
	lines := h.all
	evicted := h.evicted
	if a := h.accounts[name]; a != nil && len(a.lines) > 0 {
		lines = a.lines
		evicted = a.evicted
	}
	if evicted && len(lines) > 0 {
		return lines[0].at(), false
	}
	return h.began(), true
}

// latestFailure returns the failure of the latest publish to a device that has
// ended. The result is zero if that publish was accepted or is not in the
// history. h can be nil.
func (h *History) latestFailure(name string, device push.Key) failure {
	if h == nil {
		return failure{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	a := cmp.Or(h.accounts[name], new(account))
	for _, l := range slices.Backward(a.recent()) {
		if l.done && l.sent() && l.key == device {
			return l.failure()
		}
	}
	return failure{}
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
func (h *History) linesOf(name string) []line {
	h.mu.Lock()
	a := cmp.Or(h.accounts[name], new(account))
	lines := make([]line, 0, len(a.lines))
	h.mu.Unlock()
	h.eachLine(&a.lines, func(l *line) bool {
		c := *l
		c.verdicts = slices.Clone(l.verdicts)
		for i := range c.verdicts {
			c.verdicts[i].Stanzas = slices.Clone(c.verdicts[i].Stanzas)
		}
		lines = append(lines, c)
		return true
	})
	slices.Reverse(lines)
	return lines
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
		// While h.mu was released, the line may have been removed, and its
		// memory used for a new line.
		if l.removed() || l.seq > latest {
			continue
		}
		if !f(l) {
			return
		}
	}
}

// findAccount returns an account for which f returns true, or "".
func (h *History) findAccount(f func(name string) bool) string {
	h.mu.Lock()
	names := slices.Collect(maps.Keys(h.accounts))
	h.mu.Unlock()
	if i := slices.IndexFunc(names, f); i >= 0 {
		return names[i]
	}
	return ""
}

// Observer returns the Observer to pass to the Engine.
func (h *History) Observer() *push.Observer {
	return &push.Observer{
		Quick:         true,
		Started:       h.start,
		PolicyChanged: h.policyChanged,
		Decided:       h.decided,
		Affected:      h.affected,
		Sent:          h.sent,
		Replied:       h.replied,
		Stored:        h.stored,
	}
}

// start records that an Engine was started.
func (h *History) start(at time.Time, host string, p push.Policy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.base = h.highest
	h.runs = append(h.runs, run{started: at, seq: h.seq, host: host, policy: p})
}

// policyChanged records that the latest Engine has another policy.
func (h *History) policyChanged(at time.Time, p push.Policy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.latestRun()
	change := policyChange{at: at, seq: h.seq, policy: p}
	for _, c := range setting.Changes(r.latestPolicy().Settings(), p.Settings()) {
		change.names = append(change.names, c.Name)
	}
	r.changes = append(r.changes, change)
	if len(r.changes) > maxPolicyChanges {
		r.policy = r.changes[0].policy
		r.changes = r.changes[1:]
	}
}

// decided records an event and its Decision.
func (h *History) decided(
	number uint64, at time.Time, ev push.Event, d *push.Decision, _ time.Duration,
) {
	ev, bytes := h.storedForm(ev)
	var answers *push.Answers
	if !d.Answers.None() {
		answers = &push.Answers{
			Elsewhere: slices.Clone(d.Answers.Elsewhere),
			Vetoes:    slices.Clone(d.Answers.Vetoes),
			Chats:     slices.Clone(d.Answers.Chats),
		}
		bytes += referredBytes(reflect.ValueOf(answers))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if number != 0 { // a node does not number an event that it refuses
		number += h.base
	}
	h.highest = max(h.highest, number)
	h.sums.decided(at, d)
	a := h.account(d.Account)
	l := h.add(a, at, line{
		kind:    isEvent,
		number:  number,
		event:   ev,
		reason:  d.Reason,
		answers: answers,
		end:     a.postponed(at),
		room:    int32(len(d.Verdicts) + bytes/lineBytes),
	})
	l.setVerdicts(d.Verdicts)
	if e, ok := ev.(push.PushEnable); ok && l.refusesEnable() {
		l.key = push.Key{Service: cut(e.Service), Node: cut(e.Node)}
	}
	h.effects(a, at, number, &d.Effects)
}

// affected records effects that no event has caused.
func (h *History) affected(name string, at time.Time, e *push.Effects) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(name)
	h.effects(a, at, 0, e)
	h.forget(a)
}

// effects adds a line for each effect. number is the number of the event that
// caused them, or zero. h.mu must be held.
func (h *History) effects(a *account, at time.Time, number uint64, e *push.Effects) {
	for i := range e.Changes {
		c := &e.Changes[i]
		h.add(a, at, line{
			kind:      isChange,
			number:    number,
			key:       c.Key,
			reason:    c.Reason,
			text:      cut(c.Detail),
			change:    c.Kind,
			extra:     c.Session,
			requester: a.requesterOf(c),
		})
		if c.Kind == push.ChangeDisabled {
			h.sums.gaveUp(at.UnixNano(), c.Service, a.name+" "+c.Node)
		}
	}
	for i := range e.Drops {
		d := &e.Drops[i]
		if l := a.latest(isPublish, d.Key); l != nil && l.due != 0 {
			h.sums.waited(fromNanos(l.due), at)
			l.due = 0
		}
		h.add(a, at, line{
			kind:   isDrop,
			number: number,
			key:    d.Key,
			reason: d.Reason,
			text:   cut(d.Detail),
			class:  d.Class,
			count:  int32(d.Count),
			events: h.numbers(d.Events),
		})
	}
	for _, advice := range e.Advice {
		h.add(a, at, line{
			kind:   isAdvice,
			number: number,
			reason: advice.Reason,
			took:   advice.Timeout,
			extra:  advice.Session.ID,
		})
	}
}

// sent records the start of a publish.
func (h *History) sent(at time.Time, n *push.Notification) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n.Class >= push.ClassUrgent {
		h.sums.all.writablePeriod(periodOf(at)).calls++
	}
	a := h.account(n.Account)
	h.add(a, at, line{
		kind:   isPublish,
		key:    n.Key,
		class:  n.Class,
		count:  int32(n.Count),
		try:    int32(n.Try),
		since:  toNanos(n.Since),
		events: h.eventsOf(a, n),
		said:   saidIn(n, h.latestRun().latestPolicy()),
	})
}

// replied records the end of a publish in the line of its start.
func (h *History) replied(
	at time.Time, n *push.Notification, reply push.Reply, res push.Result, took time.Duration,
) {
	reply = shownReply(reply)
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(n.Account)
	h.sums.replied(at, n, reply, res, took)
	l := a.latest(isPublish, n.Key)
	if l == nil || l.done { // the line of the publish was removed
		h.forget(a)
		return
	}
	l.setReply(at, reply, res, took)
	l.parts = reply.Accepted
	l.carried = uint8(min(len(n.Carried), len(l.parts)))
	due := cmp.Or(n.Due, n.Since)
	if due.IsZero() || !l.sent() {
		return
	}
	if !res.RetryAt.IsZero() {
		l.due = due.UnixNano() // the wait is counted when it is over
	} else if n.Try > 1 || at.Sub(due) >= lateAfter {
		h.sums.waited(due, at)
	}
}

// stored records how a call of the Store ended. The node of a cluster has no
// Store, and reports a failed enable as the call "Node.Enable".
func (h *History) stored(name string, at time.Time, call string, took time.Duration, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil && strings.HasSuffix(call, ".Enable") {
		h.add(h.account(name), at, line{kind: isFailedEnable})
	}
	// If a call was canceled, the caller no longer needed the result.
	if call == "Node.Enable" || errors.Is(err, context.Canceled) {
		return
	}
	h.sums.stored(name, at, call, took, err)
	if call != "Store.List" {
		return
	}
	a := h.accounts[name]
	if err == nil {
		if a != nil && a.outage.began != 0 {
			a.outage.ended = at.UnixNano()
		}
		return
	}
	if a == nil && len(h.accounts) >= h.cfg.Lines {
		return
	}
	// The events of the account now wait until it can be read.
	a = h.account(name)
	if a.outage.began == 0 || a.outage.ended != 0 {
		a.outage = outage{began: at.Add(-took).UnixNano()}
	}
}

// acted records an action of an operator.
func (h *History) acted(at time.Time, act *Action) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.account(act.Account)
	l := a.latest(isChange, act.Key)
	if act.Kind == "disable" && l != nil && l.change == push.ChangeRemoved {
		l.text = cut(act.Operator)
		l.operator = true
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

// eventsOf returns the numbers of the events that have caused a notification.
// h.mu must be held.
func (h *History) eventsOf(a *account, n *push.Notification) []uint64 {
	numbers := h.numbers(n.Events)
	if len(h.runs) == 0 || !n.Since.Before(h.latestRun().started) {
		return numbers
	}
	// The notification is older than the Engine. Some of its numbers are those
	// of the previous Engine, and can mean other events now.
	causes := make(map[uint64]bool)
	for _, l := range a.recent() {
		for i := range l.verdicts {
			if v := &l.verdicts[i]; v.Notify && v.Key == n.Key && l.seq > h.latestRun().seq {
				causes[l.number] = true
			}
		}
	}
	return slices.DeleteFunc(numbers, func(number uint64) bool { return !causes[number] })
}

// line is an entry of the history. It describes one thing that happened to an
// account. Its kind determines which fields are set.
//
// Times are in nanoseconds since 1970. A time.Time contains a pointer, which
// the garbage collector would have to follow.
type line struct {
	nanos   int64  // when it happened
	seq     uint64 // increases from line to line
	number  uint64 // the number of the event
	account *account
	event   push.Event // without text of messages and values of options
	key     push.Key   // the device; an event has one only if it is a refused PushEnable
	// verdicts and answers are copied from the Decision about an event. answers
	// is nil if no hook of the host returned anything.
	verdicts []push.Verdict
	answers  *push.Answers
	text     string   // the reason's detail, the error condition or the operator
	extra    string   // the error type, the action, or the session that the line concerns
	said     string   // publish: a sentence about its text, or the error's text if it failed
	events   []uint64 // publish and drop: the numbers of the events that caused it

	took    time.Duration // publish: until the reply; advice: the timeout
	retryAt int64         // publish: the next try
	since   int64         // publish: when its oldest stanza arrived
	due     int64         // publish: since when it has been due, until its wait is counted
	// end is when the reply to a publish arrived. For an event that waited for
	// the database, end is the time at which the database failed.
	end   int64
	count int32
	try   int32
	room  int32 // the memory that the line uses, in units of lineBytes
	kind  kind
	run   uint8 // changes when another Engine begins to use the History

	reason  push.Reason
	class   push.Class
	outcome push.Outcome
	change  push.ChangeKind
	done    bool // publish: there is a reply
	// parts is Reply.Accepted of a publish. carried is its number of parts.
	parts   [len(push.Reply{}.Accepted)]bool
	carried uint8
	// operator is set if an operator switched the device off. The operator's
	// name is then in the field text.
	operator  bool
	requester requester // change: who has asked for the removal

	// If there is only one verdict and one stanza ID, verdicts uses the memory
	// of the fields below. This saves allocations.
	verdict [1]push.Verdict
	stanza  [1]string
}

type kind uint8

const (
	isEvent   kind = iota
	isVerdict      // made by messagesOf; the history has verdicts in the lines of events
	isPublish
	isChange
	isDrop
	isAdvice
	isAction
	// isFailedEnable means that an app could not enable push. If the key has a
	// service, the app's command to that service has failed. Otherwise this
	// server could not store the app's request.
	isFailedEnable
)

// setVerdicts copies the verdicts about an event into its line.
func (l *line) setVerdicts(verdicts []push.Verdict) {
	l.verdicts = append(l.verdict[:0], verdicts...)
	ids := l.stanza[:0]
	for i := range l.verdicts {
		v := &l.verdicts[i]
		from := len(ids)
		for _, id := range v.Stanzas[:min(len(v.Stanzas), maxQueue)] {
			ids = append(ids, cut(id))
		}
		v.Stanzas = ids[from:]
		v.Detail = cut(v.Detail)
	}
}

// setReply completes the line of a publish.
func (l *line) setReply(at time.Time, reply push.Reply, res push.Result, took time.Duration) {
	l.done = true
	l.end = at.UnixNano()
	l.took = took
	l.outcome = res.Outcome
	l.text = cut(cmp.Or(reply.Vetoed, reply.Condition))
	l.extra = cut(reply.Type)
	l.retryAt = toNanos(res.RetryAt)
	if !l.accepted() {
		l.said = reply.Detail
	}
}

// accepted reports whether the line is a publish that was accepted.
func (l *line) accepted() bool { return l != nil && l.done && l.outcome == push.OutcomeAccepted }

// unconfirmed reports whether the line is a publish that counts as accepted
// without a reply. A push service of Push 2.0 replies only with errors.
func (l *line) unconfirmed() bool { return l.accepted() && l.key.IsPush2() && !l.key.IsWebPush() }

// resultFor returns the line of a publish as it applies to its nth newest
// message, counted from 1. If the publish has failed, but the push service has
// accepted the part for that message, the result is a success. Parts have no
// IDs, so they are matched by their order.
func (l *line) resultFor(n int) *line {
	if i := int(l.carried) - n; i < 0 || !l.parts[i] {
		return l
	}
	part := *l
	part.setReply(l.ended(), push.Reply{}, push.Result{}, l.took)
	part.said = ""
	return &part
}

// sent reports whether the line is a publish that the host has neither stopped
// nor delayed.
func (l *line) sent() bool {
	return l.kind == isPublish &&
		l.outcome != push.OutcomeDropped && l.outcome != push.OutcomePostponed
}

// binds reports whether a change concerns only a session of its device.
func (l *line) binds() bool {
	return l.change == push.ChangeBound || l.change == push.ChangeUnbound ||
		l.reason == push.ReasonDeviceBack
}

// enables reports whether a change means that a client has enabled push.
func (l *line) enables() bool {
	return !l.binds() && (l.change == push.ChangeAdded || l.change == push.ChangeUpdated)
}

// ends reports whether a change disables or removes its device.
func (l *line) ends() bool {
	return l.change == push.ChangeDisabled || l.change == push.ChangeRemoved
}

// endsFailure reports whether the line is a change after which earlier failures
// of its device no longer matter.
func (l *line) endsFailure() bool {
	isNew := l.change == push.ChangeAdded || l.change == push.ChangeEnabled
	return l.kind == isChange && (isNew || l.ends())
}

// refusesEnable reports whether the line is a client's request for a push
// service that the policy does not allow.
func (l *line) refusesEnable() bool {
	return l.kind == isEvent && l.reason == push.ReasonServiceNotAllowed
}

// session returns the ID of the session that an event is about, or "".
func (l *line) session() string {
	if l.kind != isEvent {
		return ""
	}
	return l.event.Subject().ID
}

// toNanos converts a time for a line. Zero stays zero.
func toNanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// fromNanos converts a time of a line. Zero stays zero.
func fromNanos(n int64) time.Time {
	if n == 0 {
		return time.Time{}
	}
	return time.Unix(0, n).UTC()
}

func (l *line) at() time.Time    { return time.Unix(0, l.nanos).UTC() }
func (l *line) ended() time.Time { return time.Unix(0, l.end).UTC() }
func (l *line) retry() time.Time { return fromNanos(l.retryAt) }

// add adds a line to an account. If the account or the whole history has too
// many lines, add first removes the oldest ones. h.mu must be held.
func (h *History) add(a *account, at time.Time, l line) *line {
	l.room++
	h.makeRoom(a, int(l.room))
	h.seq++
	l.seq = h.seq
	l.account = a
	l.nanos = at.UnixNano()
	l.run = uint8(len(h.runs))

	added := h.spare
	h.spare = nil
	if added == nil {
		added = new(line)
	}
	*added = l
	h.all = append(h.all, added)
	h.lines++
	h.room += int(l.room)
	a.lines = append(a.lines, added)
	a.room += int(l.room)
	return added
}

// makeRoom removes old lines until a new line of an account fits.
func (h *History) makeRoom(a *account, room int) {
	for a.room > 0 && a.room+room > h.cfg.PerAccount {
		h.removeOldest(a)
	}
	for h.room > 0 && h.room+room > h.cfg.Lines {
		oldest := h.all[0].account
		h.removeOldest(oldest)
		if oldest != a {
			h.forget(oldest)
		}
	}
}

// removeOldest removes the oldest line of an account. The line stays in h.all
// until the older lines in h.all have been removed.
func (h *History) removeOldest(a *account) {
	l := a.lines[0]
	l.account = nil
	a.lines[0] = nil
	a.lines = a.lines[1:]
	a.room -= int(l.room)
	a.evicted = true
	h.lines--
	h.room -= int(l.room)
	h.evicted = true

	if len(h.all) > h.lines+h.lines/4 {
		h.all = slices.DeleteFunc(h.all, (*line).removed)
	}
	for len(h.all) > 0 && h.all[0].removed() {
		h.spare = h.all[0]
		h.all[0] = nil
		h.all = h.all[1:]
	}
}

func (l *line) removed() bool { return l.account == nil }

// lineBytes is the approximate size of a typical line in memory.
const lineBytes = 400

// referredBytes returns the approximate number of bytes that a value refers to,
// for example in strings and slices.
func referredBytes(v reflect.Value) (n int) {
	switch v.Kind() {
	case reflect.String:
		return v.Len()
	case reflect.Pointer:
		if !v.IsNil() {
			return int(v.Type().Elem().Size()) + referredBytes(v.Elem())
		}
	case reflect.Slice:
		n = v.Len() * int(v.Type().Elem().Size())
		for i := range v.Len() {
			n += referredBytes(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Field(i)
			isNumber := f.Kind() < reflect.Array
			if !isNumber && f.Type() != reflect.TypeFor[time.Time]() {
				n += referredBytes(f)
			}
		}
	}
	return n
}

const (
	maxText   = 256 // bytes of each text from clients and servers
	maxQueue  = 256 // stanzas or other items of an event
	maxFields = 32  // publish options of a registration
	maxValues = 8   // values of a publish option
)

func cut(s string) string { return words.Cut(s, maxText) }

// storedForm returns an event as the history keeps it, and the approximate size
// of its data in bytes. The text of messages is replaced by a stand-in, and the
// values of publish options by random tokens. Long texts and lists are cut.
func (h *History) storedForm(ev push.Event) (kept push.Event, bytes int) {
	switch e := ev.(type) {
	case push.StanzaQueued:
		bytes = removeText(&e.Stanza)
		return e, bytes
	case push.ArchiveAdded:
		bytes = removeText(&e.Stanza)
		return e, bytes
	case push.Offline:
		bytes = removeText(&e.Stanza)
		return e, bytes
	//lint:ignore SA1019 older hosts still raise it
	case push.Groupchat:
		bytes = removeText(&e.Stanza)
		return e, bytes
	case push.RoomMessage:
		e.Joined = firstItems(e.Joined)
		bytes = removeText(&e.Stanza) + referredBytes(reflect.ValueOf(e.Joined))
		return e, bytes
	case push.AckDelayed:
		e.Stanzas = removeTexts(e.Stanzas)
		ev = e
	case push.HibernationStart:
		e.Stanzas = removeTexts(e.Stanzas)
		ev = e
	case push.Acknowledged:
		e.IDs = firstItems(e.IDs)
		ev = e
	case push.Ping:
		e.Registrations = firstItems(e.Registrations)
		ev = e
	case push.PushEnable:
		e.Options = h.mask.Fields(e.Options[:min(len(e.Options), maxFields)])
		for i := range e.Options {
			o := &e.Options[i]
			o.Var = cut(o.Var)
			o.Values = o.Values[:min(len(o.Values), maxValues)]
		}
		ev = e
	default:
	}
	return ev, referredBytes(reflect.ValueOf(ev))
}

func firstItems[T any](all []T) []T { return slices.Clone(all[:min(len(all), maxQueue)]) }

func removeTexts(all []push.Stanza) []push.Stanza {
	all = firstItems(all)
	for i := range all {
		removeText(&all[i])
	}
	return all
}

// removeText removes the text of a stanza. It returns the approximate size of
// the remaining data in bytes.
func removeText(st *push.Stanza) (bytes int) {
	st.Body = standIn(st, st.Body)
	st.XML = ""
	st.ID = cut(st.ID)
	st.From = cut(st.From)
	st.To = cut(st.To)
	if d := st.Details; d != nil && (len(d.Mentions) > 0 || d.Hidden != "") {
		own := *d
		own.Mentions = nil // the answers contain their effect
		own.Hidden = standIn(st, d.Hidden)
		st.Details = &own
	}
	return len(st.ID) + len(st.From) + len(st.To) + len(st.MessageID) + len(st.OriginID) +
		referredBytes(reflect.ValueOf(st.Details)) + referredBytes(reflect.ValueOf(st.Info))
}

// standIn returns what the history keeps instead of a text of st. That is
// usually a row of zeros of the same length. If the rules compare the text with
// others, it is a hash, so that a replay finds the same echoes.
func standIn(st *push.Stanza, text string) string {
	if text != "" && redact.MayBeGreeting(st) {
		return strconv.FormatUint(maphash.String(standInSeed, text), 16)
	}
	return zeros[:min(len(text), len(zeros))]
}

var (
	zeros = string(make([]byte, 2048))
	// standInSeed never leaves the process, so a download does not let anybody
	// find a short text by trying.
	standInSeed = maphash.MakeSeed()
)

// recent returns the latest lines of an account. They are enough to find a
// publish, because it gets its reply before so many lines are added.
func (a *account) recent() []*line { return a.lines[max(len(a.lines)-4096, 0):] }

// latest returns the latest of the recent lines of kind k about a device, or
// nil.
func (a *account) latest(k kind, device push.Key) *line {
	for _, l := range slices.Backward(a.recent()) {
		if l.kind == k && l.key == device {
			return l
		}
	}
	return nil
}

// A requester says who has asked for the removal of a device.
type requester uint8

const (
	byNoSession     requester = iota // the server, or the history lacks the request
	byDevice                         // a session of the device
	byApp                            // a session that may belong to another device
	byAppForService                  // like byApp, but the request named no device
)

// requesterOf returns who has asked for the change c. It has to search for the
// request, because a removal comes later if the account was not in memory.
func (a *account) requesterOf(c *push.Change) requester {
	if c.Reason != push.ReasonDisabledByUser {
		return byNoSession
	}
	request := a.latestDisable(c.Key)
	isOfSession := func(l *line) bool {
		return l.kind == isChange && l.key == c.Key && l.extra == request.Session.ID
	}
	switch {
	case request.Session.ID == "":
		return byNoSession
	case request.Node == push.Push2Node, slices.ContainsFunc(a.recent(), isOfSession):
		return byDevice
	case request.Node == "" && c.Node != "":
		return byAppForService
	}
	return byApp
}

// latestDisable returns the latest of the recent requests that can have removed
// a device, or the zero PushDisable.
func (a *account) latestDisable(device push.Key) push.PushDisable {
	for _, l := range slices.Backward(a.recent()) {
		e, ok := l.event.(push.PushDisable)
		if !ok {
			continue
		}
		matches := e.Names(device)
		if e.Node == push.Push2Node { // its Service can be empty
			matches = device.IsPush2()
		}
		if matches {
			return e
		}
	}
	return push.PushDisable{}
}

// postponed returns the time at which the database failed, if an event of the
// account had to wait for it. Otherwise it returns zero. The argument decided
// is the time of the decision.
func (a *account) postponed(decided time.Time) int64 {
	const atOnce = 100 * time.Millisecond // from reading the account to deciding its events
	if a.outage.ended == 0 {
		return 0
	}
	if decided.UnixNano()-a.outage.ended <= int64(atOnce) {
		return a.outage.began
	}
	a.outage = outage{}
	return 0
}
