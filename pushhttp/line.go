package pushhttp

import (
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
	key     push.Key
	// verdicts and answers are copied from the Decision about an event. answers
	// is nil if no hook of the host returned anything.
	verdicts []push.Verdict
	answers  *push.Answers
	text     string   // the reason's detail, the error condition or the operator
	extra    string   // the error type, the session of a change or an advice, or the action
	said     string   // publish: a sentence about its text, or the error's text if it failed
	events   []uint64 // publish and drop: the numbers of the events that caused it

	took    time.Duration // publish: until the reply; advice: the timeout
	retryAt int64         // publish: the next try
	since   int64         // publish: when its oldest stanza arrived; zero after a drop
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

// accepted reports whether the line is a publish that was accepted.
func (l *line) accepted() bool { return l != nil && l.done && l.outcome == push.OutcomeAccepted }

// sent reports whether the line is a publish that the host has neither stopped
// nor delayed.
func (l *line) sent() bool {
	return l.kind == isPublish && l.outcome != push.OutcomeDropped && l.outcome != push.OutcomePostponed
}

func (l *line) at() time.Time    { return time.Unix(0, l.nanos).UTC() }
func (l *line) ended() time.Time { return time.Unix(0, l.end).UTC() }
func (l *line) retry() time.Time { return fromNanos(l.retryAt) }

// add adds a line to an account. If the account or the whole history has too
// many lines, add first removes the oldest ones. h.mu must be held.
func (h *History) add(a *account, at time.Time, l line) *line {
	l.room++
	for a.room > 0 && a.room+int(l.room) > h.cfg.PerAccount {
		h.removeOldest(a)
	}
	for h.room > 0 && h.room+int(l.room) > h.cfg.Lines {
		oldest := h.all[0].account
		if h.removeOldest(oldest); oldest != a {
			h.forget(oldest)
		}
	}
	h.seq++
	l.account, l.seq, l.nanos, l.run = a, h.seq, at.UnixNano(), uint8(len(h.runs))
	added := h.spare
	if h.spare = nil; added == nil {
		added = new(line)
	}
	*added = l
	h.all, a.lines = append(h.all, added), append(a.lines, added)
	h.lines, h.room, a.room = h.lines+1, h.room+int(l.room), a.room+int(l.room)
	return added
}

// removeOldest removes the oldest line of an account. The line stays in h.all
// until the older lines in h.all have been removed.
func (h *History) removeOldest(a *account) {
	l := a.lines[0]
	a.lines[0], a.lines = nil, a.lines[1:]
	h.lines, h.room, a.room = h.lines-1, h.room-int(l.room), a.room-int(l.room)
	a.evicted, h.evicted = true, true
	l.account = nil
	if len(h.all) > h.lines+h.lines/4 {
		h.all = slices.DeleteFunc(h.all, (*line).removed)
	}
	for len(h.all) > 0 && h.all[0].removed() {
		h.spare, h.all[0], h.all = h.all[0], nil, h.all[1:]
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
			if f := v.Field(i); f.Kind() >= reflect.Array && f.Type() != reflect.TypeFor[time.Time]() {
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
			o.Var, o.Values = cut(o.Var), o.Values[:min(len(o.Values), 8)]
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
	st.ID, st.From, st.To, st.XML = cut(st.ID), cut(st.From), cut(st.To), ""
	if d := st.Details; d != nil && (len(d.Mentions) > 0 || d.Hidden != "") {
		own := *d
		own.Mentions = nil // the answers contain their effect
		own.Hidden = zeros[:min(len(d.Hidden), len(zeros))]
		st.Details = &own
	}
	return len(st.ID) + len(st.From) + len(st.To) + len(st.MessageID) +
		referredBytes(reflect.ValueOf(st.Details)) + referredBytes(reflect.ValueOf(st.Info))
}

// zeros replaces the text of messages. Because the length stays the same, a
// replay makes the same decisions.
var zeros = string(make([]byte, 2048))
