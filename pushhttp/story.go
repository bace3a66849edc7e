package pushhttp

import (
	"net/http"
	"slices"
	"strconv"
	"time"
)

// storyPage describes one message, event or notification.
type storyPage struct {
	page
	JID     string       `json:"jid"`
	About   string       `json:"about"`
	At      time.Time    `json:"at,omitzero"`
	Kind    string       `json:"kind,omitempty"`
	Stanza  *stanzaView  `json:"stanza,omitempty"`
	Answers []answerView `json:"answers"` // those with trouble first
	Heads   []sentence   `json:"summary"`
	Entries []entry      `json:"events"`
	More    int          `json:"more_events,omitempty"`
}

// maxStory limits the entries of a page.
const maxStory = 100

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
	messages, numbers := a.selectMessages(q.Get("stanza"), q.Get("event"), q.Get("publish"))
	picked := linesOfEvents(a.lines, numbers)
	if len(picked) == 0 {
		p.notFound(w, r, operator, "The history does not contain this message. It may be too old.")
		return
	}
	if len(messages) > 0 {
		m := messages[0]
		v.Kind = m.kind
		v.At = m.at
		v.Stanza = &stanzaView{
			ID:    a.shownID(m.id),
			From:  a.shownJID(m.from),
			Class: m.class.String(),
		}
	}
	for _, m := range messages {
		if len(v.Answers) < maxRows {
			v.Answers = append(v.Answers, a.answers(m)...)
		}
	}
	sortByWeight(v.Answers, v.Now)
	v.Heads = storyHeadlines(v.Answers)
	v.Entries, v.More = first(a.entries(picked), maxStory)
	if id := q.Get("stanza"); id != "" {
		v.About = "message " + visible(id)
	} else {
		v.About = v.Entries[0].Title + " " + strconv.FormatUint(v.Entries[0].Number, 10)
	}
	v.Title = capital(v.About)
	p.render(w, r, http.StatusOK, "story", &v)
}

// selectMessages returns the messages to which a stanza, an event or a publish
// belongs. It also returns the numbers of all events of these messages.
func (a *accountInfo) selectMessages(stanza, event, publish string) ([]*message, map[uint64]bool) {
	// An argument that is not a number gives zero, which selects nothing.
	number, _ := strconv.ParseUint(event, 10, 64)
	seq, _ := strconv.ParseUint(publish, 10, 64)
	numbers := map[uint64]bool{number: true}
	if i := slices.IndexFunc(a.lines, func(l line) bool { return l.seq == seq }); i >= 0 {
		for _, n := range a.lines[i].events {
			numbers[n] = true
		}
	}
	var selected []*message
	for _, m := range a.messages {
		hasID := stanza != "" && a.shownID(m.id) == stanza
		if hasID || slices.ContainsFunc(m.events, func(n uint64) bool { return numbers[n] }) {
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
