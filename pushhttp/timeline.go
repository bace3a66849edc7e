package pushhttp

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// This file describes the events of an account one by one.

// entries returns the entries for the given lines, in the same order.
func (a *accountInfo) entries(lines []line) []entry {
	problems := make(map[uint64]bool) // by line.seq
	for p := range a.findings {
		problems[p.line.seq] = true
	}
	results := make(map[notification]*delivery)
	for _, m := range a.messages {
		for _, f := range m.deliveries {
			if f.notify != nil {
				results[notification{f.key, f.notify.number}] = f
				problems[f.notify.seq] = problems[f.notify.seq] || f.isProblem(a.now)
			}
		}
	}
	var all []entry
	for i := range lines {
		l := &lines[i]
		var e entry
		switch l.kind {
		case lineEvent:
			e = a.eventEntry(l, results)
		case linePublish:
			e = a.publishEntry(l)
		case lineAction:
			e = a.actionEntry(l)
		case lineFailedEnable:
			what, why := l.problem()
			e = entry{Kind: "other", Title: what, Notes: []note{{Mood: "bad", Text: why}}}
		case lineChange, lineDrop:
			e = a.effectEntry(l)
			// The effects of an event are part of the event's entry.
			if last := len(all) - 1; last >= 0 && l.number != 0 && all[last].Number == l.number {
				all[last].Notes = append(all[last].Notes, e.Notes...)
				all[last].hasProblem = all[last].hasProblem || problems[l.seq]
				continue
			}
		default:
			continue
		}
		e.ID = "e" + strconv.FormatUint(l.seq, 10)
		e.Seq = l.seq
		e.At = l.at()
		e.hasProblem = problems[l.seq]
		all = append(all, e)
	}
	return all
}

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

	isOwn      bool // the event is about one message, which the user has sent
	hasProblem bool // something went wrong in the entry or after it
}

type stanzaView struct {
	ID   string `json:"id"`
	From string `json:"from,omitempty"`
	// To is set only for the message of a story, if the user has sent it.
	To    string `json:"to,omitempty"`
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

// eventEntry returns the entry for an event. results has the deliveries to
// which the verdicts have led.
func (a *accountInfo) eventEntry(l *line, results map[notification]*delivery) entry {
	stanzas, more := first(trace.Stanzas(l.event), maxListed)
	e := entry{
		Kind:    "event",
		Title:   l.event.Name(),
		Number:  l.number,
		Session: a.shown.id(l.session()),
		More:    more,
	}
	e.isOwn = isOwn(l.event) || len(stanzas) == 1 && slices.ContainsFunc(l.verdicts, isReflection)
	if l.number != 0 {
		e.Story = pageURL("story", "jid", a.jid, "event", strconv.FormatUint(l.number, 10))
	}
	if ev, ok := l.event.(push.ArchiveAdded); ok && ev.NotArchived {
		e.Title = "not-archived"
	}
	if l.reason != push.ReasonNone {
		e.Token = l.reason.String()
		e.Reason = l.reason.Sentence()
	}
	if l.unreadable {
		e.Reason = push.ReasonStore.Sentence()
	}
	if l.refusesEnable() {
		e.Notes = []note{{Mood: "bad", Device: l.key.Service, Text: "is not allowed"}}
	}
	for _, st := range stanzas {
		e.Stanzas = append(e.Stanzas, stanzaView{
			ID:    a.shown.id(st.ID),
			From:  a.shown.jid(st.From),
			Class: st.Class.String(),
			Held:  st.Held,
		})
	}
	for _, v := range l.verdicts {
		view := verdictView{
			Device: a.names.device(v.Key),
			Notify: v.Notify,
			Rule:   v.Rule.String(),
			Token:  v.Reason.String(),
			Reason: v.Reason.Sentence(),
			Detail: v.Detail,
			Class:  v.Class.String(),
			Count:  v.Count,
		}
		if f := results[notification{v.Key, l.number}]; f != nil {
			w, _ := f.outcome()
			view.Then = []note{{Text: f.label(), Mood: w.mark.mood()}}
		}
		e.Verdicts = append(e.Verdicts, view)
	}
	return e
}

// publishEntry returns the entry for a publish.
func (a *accountInfo) publishEntry(l *line) entry {
	v := &publishView{
		Device: a.names.device(l.key),
		Class:  l.class.String(),
		Count:  int(l.count),
		Try:    int(l.try),
		Done:   l.done,
		Text:   l.publishError().name(),
		Mood:   l.mood(),
		Took:   l.took,
		Retry:  l.retry(),
	}
	if l.done {
		v.Token = l.outcome.String()
		v.Outcome = outcomeText(l.outcome)
	}
	for _, n := range l.events[:min(len(l.events), maxListed)] {
		v.Causes = append(v.Causes, cause{n})
	}
	e := entry{Kind: "publish", Title: "publish", Publish: v}
	if len(l.events) > 0 || l.count > 0 {
		e.Story = pageURL("story", "jid", a.jid, "publish", strconv.FormatUint(l.seq, 10))
	}
	return e
}

// actionEntry returns the entry for the action of an operator.
func (a *accountInfo) actionEntry(l *line) entry {
	done := map[string]string{"ping": "woken", "disable": "switched off", "revive": "enabled again"}
	n := note{Device: a.names.of(l.key), Text: done[l.action()] + " by " + l.detail}
	return entry{Kind: "action", Title: l.action(), Notes: []note{n}}
}

// effectEntry returns the entry for a change or a drop.
func (a *accountInfo) effectEntry(l *line) entry {
	n := note{Mood: l.mood(), Device: a.names.of(l.key)}
	if l.kind == lineChange {
		n.Text = changeSentence(l, "the device").String()
		return entry{Kind: "other", Title: "registration " + l.change.String(), Notes: []note{n}}
	}
	n.Text = plural(int(l.count), "stanza") + " dropped: " + l.reason.Sentence() +
		inBrackets(l.detail).String()
	return entry{Kind: "other", Title: "dropped", Notes: []note{n}}
}

// outcomeTexts describes those outcomes whose tokens an operator would not
// understand.
var outcomeTexts = map[push.Outcome]string{
	push.OutcomeTransient: "not accepted yet",
	push.OutcomeFatal:     "refused for good",
	push.OutcomeTooBig:    "too long, sent again without the text",
	push.OutcomeDropped:   "stopped by the server’s settings",
	push.OutcomePostponed: "delayed by the server",
}

func outcomeText(o push.Outcome) string { return cmp.Or(outcomeTexts[o], o.String()) }

// mood says how the pages mark the line: "good", "wait", "bad", or "" for no
// mark.
func (l *line) mood() string {
	problem, _ := l.problem()
	switch {
	case l.accepted(), l.change == push.ChangeAdded, l.change == push.ChangeEnabled:
		return "good"
	case problem != "", l.change == push.ChangeRemoved:
		return "bad"
	case l.kind == lineChange, l.kind == lineAdvice:
		return ""
	}
	return "wait"
}

// concerns reports whether the entry has a publish or a verdict for a device,
// or stanzas that have found no device. The argument is a result of Device.Key.
func (e *entry) concerns(device string) bool {
	if e.Publish != nil {
		return e.Publish.Key() == device
	}
	if e.Reason != "" {
		return len(e.Stanzas) > 0
	}
	return slices.ContainsFunc(e.Verdicts, func(v verdictView) bool { return v.Key() == device })
}

// selectLines returns the lines of the given events, with their publishes and
// the consequences. It also returns the publishes of the given messages.
func selectLines(lines []line, numbers map[uint64]bool, messages []*message) (out []line) {
	publishes := make(map[*line]bool)
	for _, m := range messages {
		for _, f := range m.deliveries {
			for _, l := range f.publishes {
				publishes[l] = true
			}
		}
	}
	for i := range lines {
		l := &lines[i]
		isEffect := l.number != 0 && numbers[l.number]
		isResult := slices.ContainsFunc(l.events, func(n uint64) bool { return numbers[n] })
		if isEffect || isResult || publishes[l] || followsReply(l, out[max(0, len(out)-16):]) {
			out = append(out, *l)
		}
	}
	return out
}

// followsReply reports whether l is a change that the reply to one of the
// earlier lines has caused. Such a change has the time of the reply.
func followsReply(l *line, earlier []line) bool {
	if l.kind != lineChange || l.number != 0 {
		return false
	}
	return slices.ContainsFunc(earlier, func(o line) bool {
		return o.done && o.key == l.key && o.end == l.nanos
	})
}

// notification identifies the verdict of an event about one device.
type notification struct {
	push.Key
	number uint64
}
