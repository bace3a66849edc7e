package pushhttp

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// entry describes something that happened to an account: an event with its
// decisions, a publish, or another change.
type entry struct {
	ID    string    `json:"-"` // the ID of the HTML element
	Seq   uint64    `json:"-"`
	At    time.Time `json:"at"`
	Kind  string    `json:"kind"` // "event", "publish", "action" or "other"
	Title string    `json:"title"`
	// Story is the address of the page about the message or event.
	Story string `json:"story,omitempty"`

	Number   uint64        `json:"number,omitempty"`
	Session  string        `json:"session,omitempty"`
	Token    string        `json:"reason,omitempty"` // why there are no verdicts
	Reason   string        `json:"text,omitempty"`
	Stanzas  []stanzaView  `json:"stanzas,omitempty"`
	More     int           `json:"more_stanzas,omitempty"`
	Verdicts []verdictView `json:"verdicts,omitempty"`
	Publish  *publishView  `json:"publish,omitempty"`
	Notes    []note        `json:"notes,omitempty"`
}

type stanzaView struct {
	ID    string `json:"id"`
	From  string `json:"from,omitempty"`
	Class string `json:"class"`
	Held  bool   `json:"held,omitempty"`
}

type verdictView struct {
	Device
	Notify bool   `json:"notify"`
	Rule   string `json:"rule"`
	Token  string `json:"reason"`
	Reason string `json:"text"`
	Detail string `json:"detail,omitempty"`
	Class  string `json:"class"`
	Count  int    `json:"count"`
	// Then is the result of the notification.
	Then []note `json:"then,omitempty"`
}

type publishView struct {
	Device
	Class   string        `json:"class"`
	Count   int           `json:"count"`
	Try     int           `json:"try"`
	Causes  []cause       `json:"events,omitempty"`
	Done    bool          `json:"answered"`
	Token   string        `json:"outcome,omitempty"`
	Outcome string        `json:"text,omitempty"`
	Text    string        `json:"error,omitempty"`
	Mood    string        `json:"-"`
	Took    time.Duration `json:"took_ns,omitempty"`
	Retry   time.Time     `json:"retry_at,omitzero"`
}

type cause struct {
	Number uint64 `json:"number"`
}

// note says what an event has caused, for example that a device was woken.
type note struct {
	Mood   string `json:"-"`
	Device string `json:"device,omitempty"`
	Text   string `json:"text"`
}

// maxListed limits the stanzas that are shown for an event, and the events that
// are shown for a publish.
const maxListed = 12

// entries returns the entries for the given lines, in the same order.
func (a *accountInfo) entries(lines []line) (es []entry) {
	type notification struct {
		push.Key
		number uint64
	}
	became := make(map[notification]*delivery)
	for _, m := range a.messages {
		for _, f := range m.deliveries {
			if f.notify != nil {
				became[notification{f.key, f.notify.number}] = f
			}
		}
	}
	for i := range lines {
		l := &lines[i]
		seq := strconv.FormatUint(l.seq, 10)
		e := entry{ID: "e" + seq, Seq: l.seq, At: l.at()}
		switch l.kind {
		case isEvent:
			e.Kind, e.Title, e.Number, e.Session = "event", l.event.Name(), l.number,
				a.shownID(l.event.Subject().ID)
			e.Story = pageURL("story", "jid", a.jid, "event", strconv.FormatUint(l.number, 10))
			if l.reason != push.ReasonNone {
				e.Token, e.Reason = l.reason.String(), l.reason.Sentence()
			}
			var q []push.Stanza
			q, e.More = first(trace.Stanzas(l.event), maxListed)
			for _, st := range q {
				e.Stanzas = append(e.Stanzas, stanzaView{a.shownID(st.ID), a.shownJID(st.From),
					st.Class.String(), st.Held})
			}
			for _, d := range l.verdicts {
				v := verdictView{
					Device: a.names.device(d.Key), Notify: d.Notify, Rule: d.Rule.String(),
					Token:  d.Reason.String(),
					Reason: d.Reason.Sentence(), Detail: d.Detail, Class: d.Class.String(), Count: d.Count,
				}
				if f := became[notification{d.Key, l.number}]; f != nil {
					w, _ := f.outcome()
					v.Then = []note{{Text: f.label(), Mood: w.mark.mood()}}
				}
				e.Verdicts = append(e.Verdicts, v)
			}
		case isPublish:
			v := &publishView{
				Device: a.names.device(l.key), Class: l.class.String(), Count: int(l.count), Try: int(l.try),
				Done: l.done, Text: errorOf(l), Mood: l.mood(), Took: l.took, Retry: l.retry(),
			}
			if l.done {
				v.Token, v.Outcome = l.outcome.String(), outcomeText(l.outcome)
			}
			for _, n := range l.events[:min(len(l.events), maxListed)] {
				v.Causes = append(v.Causes, cause{n})
			}
			e.Kind, e.Title, e.Publish = "publish", "publish", v
			if len(l.events) > 0 {
				e.Story = pageURL("story", "jid", a.jid, "publish", seq)
			}
		case isAction:
			e.Kind, e.Title = "action", l.extra
			e.Notes = []note{{"", a.names.of(l.key),
				map[string]string{"ping": "woken", "disable": "switched off"}[l.extra] + " by " + l.text}}
		case isChange, isDrop:
			n := note{l.mood(), a.names.of(l.key), changeText(l)}
			e.Kind, e.Title = "other", "registration "+l.change.String()
			if l.kind == isDrop {
				e.Title, n.Text = "dropped", withDetail(plural(int(l.count), "stanza")+" dropped: "+
					l.reason.Sentence(), l.text)
			}
			if last := len(es) - 1; last >= 0 && l.number != 0 && es[last].Number == l.number {
				es[last].Notes = append(es[last].Notes, n) // an effect of the event
				continue
			}
			e.Notes = []note{n}
		default:
			continue
		}
		es = append(es, e)
	}
	return es
}

var outcomeTexts = map[push.Outcome]string{
	push.OutcomeTransient: "not accepted yet", push.OutcomeFatal: "refused for good",
	push.OutcomeTooBig:  "too long, sent again without the text",
	push.OutcomeDropped: "stopped by the server’s settings", push.OutcomePostponed: "delayed by the server’s settings",
}

func outcomeText(o push.Outcome) string { return cmp.Or(outcomeTexts[o], o.String()) }

// noAnswer is used as the error condition if there was no reply.
const noAnswer = "no answer"

func errorOf(l *line) string { return strings.Trim(l.extra+"/"+l.text, "/") }

func withDetail(text, detail string) string {
	return strings.TrimSuffix(text+" ("+detail+")", " ()")
}

// mood says how the pages mark the line: "good", "wait", "bad", or "" for no
// mark.
func (l *line) mood() string {
	switch what, _ := l.problem(); {
	case l.accepted(), l.kind == isChange && (l.change == push.ChangeAdded || l.change == push.ChangeEnabled):
		return "good"
	case what != "", l.kind == isChange && l.change == push.ChangeRemoved:
		return "bad"
	case l.kind == isChange, l.kind == isAdvice:
		return ""
	}
	return "wait"
}

// includesEntry reports whether the filter includes an entry.
func (f *filter) includesEntry(e *entry) bool {
	isBad := func(n note) bool { return n.Mood == "bad" }
	mine := f.Device == "" || e.Publish != nil && e.Publish.Key() == f.Device
	bad := e.Publish != nil && e.Publish.Done && e.Publish.Mood != "good" ||
		slices.ContainsFunc(e.Notes, isBad)
	for _, v := range e.Verdicts {
		mine = mine || v.Key() == f.Device
		bad = bad || slices.ContainsFunc(v.Then, isBad)
	}
	return f.within(e.At) && mine && (bad || f.Only != "trouble" && f.Only != "untold")
}

// changeText returns a sentence about the change of a device.
func changeText(l *line) string {
	if l.operator {
		return "switched off by the operator " + l.text
	}
	what := strings.Replace(l.change.String(), "removed", "switched off", 1)
	return withDetail(what+": "+l.reason.Sentence(), l.text)
}

// linesOfEvents returns the lines of the given events, with their publishes and
// the consequences.
func linesOfEvents(lines []line, numbers map[uint64]bool) (out []line) {
	for i := range lines {
		l := &lines[i]
		keep := l.number != 0 && numbers[l.number] ||
			slices.ContainsFunc(l.events, func(n uint64) bool { return numbers[n] }) ||
			// The reply to a publish can disable a device. Such a change has
			// the time of the reply.
			l.kind == isChange && l.number == 0 && slices.ContainsFunc(out[max(0, len(out)-16):],
				func(o line) bool { return o.done && o.key == l.key && o.end == l.nanos })
		if keep {
			out = append(out, *l)
		}
	}
	return out
}

// first returns the first n items, and the number of the others.
func first[T any](all []T, n int) ([]T, int) { return all[:min(len(all), n)], max(len(all)-n, 0) }
