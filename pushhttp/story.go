package pushhttp

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"
)

// storyPage describes one message, event or notification.
type storyPage struct {
	page
	JID   string    `json:"jid"`
	About string    `json:"about"`
	At    time.Time `json:"at,omitzero"`
	Kind  string    `json:"kind,omitempty"`
	Label string    `json:"-"`
	// Earlier is set if the message arrived before the history starts, at the
	// time At or later.
	Earlier  bool   `json:"before_history,omitempty"`
	TimeNote string `json:"-"`
	// Owner is the node that owns the account, unless that is this node.
	Owner     string       `json:"owner,omitempty"`
	OwnerNote sentence     `json:"-"`
	Stanza    *stanzaView  `json:"stanza,omitempty"`
	Answers   []answerView `json:"answers"` // those with trouble first
	Heads     []sentence   `json:"summary"`
	Entries   []entry      `json:"events"`
	More      int          `json:"more_events,omitempty"`
}

// maxStory limits the entries of a page.
const maxStory = 100

// story serves the page of a message.
func (p *Handler) story(w http.ResponseWriter, r *http.Request, operator string) {
	q := r.URL.Query()
	v := storyPage{page: p.page("Message", "story", operator)}
	name, ok := p.resolve(q.Get("jid"))
	if !ok || p.cfg.History == nil {
		p.notFound(w, r, operator, unknownUser)
		return
	}
	a := p.info(r, name, v.Now)
	v.JID = a.jid
	v.Owner = a.owner
	v.OwnerNote = ownerNote(a.owner)
	messages, numbers := a.selectMessages(q)
	v.Entries, v.More = first(a.entries(linesOf(a.lines, numbers, messages)), maxStory)
	if len(v.Entries) == 0 && len(messages) == 0 {
		why := cmp.Or(v.OwnerNote.String(), "It may be too old.")
		p.notFound(w, r, operator, "The history does not contain this message. "+why)
		return
	}
	if len(messages) > 0 {
		v.setMessage(a, messages[0])
	}
	for _, m := range messages {
		if len(v.Answers) < maxRows {
			v.Answers = append(v.Answers, a.answers(m)...)
		}
	}
	sortByWeight(v.Answers, v.Now)
	v.Heads = storyHeadlines(v.Answers)
	switch {
	case q.Get("stanza") != "":
		v.About = "message " + visible(q.Get("stanza"))
	case len(v.Entries) == 0 || v.Kind == kindEarlier:
		v.About = v.Label
	default:
		v.About = v.Entries[0].Title + " " + strconv.FormatUint(v.Entries[0].Number, 10)
	}
	v.Title = capital(v.About)
	p.render(w, r, http.StatusOK, "story", &v)
}

// setMessage sets the fields that say which message the page is about.
func (v *storyPage) setMessage(a *accountInfo, m *message) {
	v.Kind = m.kind
	v.Label = m.label()
	v.At = m.at
	v.Earlier = m.earlier
	v.TimeNote = m.timeNote()
	v.Stanza = &stanzaView{
		ID:    a.shownID(m.id),
		From:  a.shownJID(m.from),
		To:    a.shownJID(m.to),
		Class: m.class.String(),
	}
}

// selectMessages returns the messages that a query of the page names: by their
// stanza, by an event, by a publish, or by the time of an earlier message. It
// also returns the numbers of all events of these messages.
func (a *accountInfo) selectMessages(q url.Values) ([]*message, map[uint64]bool) {
	// A field that is not a number gives zero, which selects nothing.
	number, _ := strconv.ParseUint(q.Get("event"), 10, 64)
	seq, _ := strconv.ParseUint(q.Get("publish"), 10, 64)
	since, _ := strconv.ParseInt(q.Get("earlier"), 10, 64)
	numbers := map[uint64]bool{number: true}
	if i := slices.IndexFunc(a.lines, func(l line) bool { return l.seq == seq }); i >= 0 {
		for _, n := range a.lines[i].events {
			numbers[n] = true
		}
	}
	var selected []*message
	for _, m := range a.messages {
		switch {
		case m.id != "" && a.shownID(m.id) == q.Get("stanza"),
			m.kind == kindEarlier && m.at.UnixNano() == since,
			m.hasPublish(seq),
			slices.ContainsFunc(m.events, func(n uint64) bool { return numbers[n] }):
			selected = append(selected, m)
		}
	}
	for _, m := range selected {
		for _, n := range m.events {
			numbers[n] = true
		}
	}
	return selected, numbers
}

// hasPublish reports whether the line with the number seq is a publish of m.
func (m *message) hasPublish(seq uint64) bool {
	for _, f := range m.deliveries {
		if slices.ContainsFunc(f.publishes, func(l *line) bool { return l.seq == seq }) {
			return true
		}
	}
	return false
}
