package pushhttp

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/words"
)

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
	// operator is set if an operator switched the device off. The operator's
	// name is then in the field text.
	operator bool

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

// ends reports whether a change disables or removes its device.
func (l *line) ends() bool {
	return l.change == push.ChangeDisabled || l.change == push.ChangeRemoved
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
// of its data in bytes. The text of messages is replaced by zeros, and the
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
	st.Body = zeros[:min(len(st.Body), len(zeros))]
	st.XML = ""
	st.ID = cut(st.ID)
	st.From = cut(st.From)
	st.To = cut(st.To)
	if d := st.Details; d != nil && (len(d.Mentions) > 0 || d.Hidden != "") {
		own := *d
		own.Mentions = nil // the answers contain their effect
		own.Hidden = zeros[:min(len(d.Hidden), len(zeros))]
		st.Details = &own
	}
	return len(st.ID) + len(st.From) + len(st.To) + len(st.MessageID) +
		referredBytes(reflect.ValueOf(st.Details)) + referredBytes(reflect.ValueOf(st.Info))
}

// recent returns the latest lines of an account. They are enough to find a
// publish, because it gets its reply before so many lines are added.
func (a *account) recent() []*line { return a.lines[max(len(a.lines)-4096, 0):] }

// zeros replaces the text of messages. Because the length stays the same, a
// replay makes the same decisions.
var zeros = string(make([]byte, 2048))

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
