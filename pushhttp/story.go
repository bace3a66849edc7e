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
		p.fail(w, r, http.StatusNotFound, operator, "This server does not know a user with this name. Look up the user’s address instead.", nil)
		return
	}
	a := p.info(r, name, v.Now)
	v.JID = a.jid
	messages, numbers := a.selectMessages(q.Get("stanza"), q.Get("event"), q.Get("publish"))
	picked := linesOfEvents(a.lines, numbers)
	if len(picked) == 0 {
		p.fail(w, r, http.StatusNotFound, operator, "The history does not contain this message. It may be too old.", nil)
		return
	}
	for _, m := range messages {
		if v.At.IsZero() {
			v.Kind, v.At = m.kind, m.at
			v.Stanza = &stanzaView{ID: a.shownID(m.id), From: a.shownJID(m.from), Class: m.class.String()}
		}
		if len(v.Answers) < maxRows {
			v.Answers = append(v.Answers, a.answers(m)...)
		}
	}
	sortByWeight(v.Answers, v.Now)
	v.Heads = storyHeadlines(v.Answers)
	v.Entries, v.More = first(a.entries(picked), maxStory)
	if v.About = "message " + visible(q.Get("stanza")); q.Get("stanza") == "" {
		v.About = v.Entries[0].Title + " " + strconv.FormatUint(v.Entries[0].Number, 10)
	}
	v.Title = capital(v.About)
	p.render(w, r, http.StatusOK, "story", &v)
}

// selectMessages returns the messages to which a stanza, an event or a publish
// belongs. It also returns the numbers of all events of these messages.
func (a *accountInfo) selectMessages(stanza, event, publish string) (ms []*message, numbers map[uint64]bool) {
	number, _ := strconv.ParseUint(event, 10, 64)
	seq, _ := strconv.ParseUint(publish, 10, 64)
	numbers = map[uint64]bool{number: true}
	if i := slices.IndexFunc(a.lines, func(l line) bool { return l.seq == seq }); i >= 0 {
		for _, n := range a.lines[i].events {
			numbers[n] = true
		}
	}
	for _, m := range a.messages {
		if stanza != "" && a.shownID(m.id) == stanza ||
			slices.ContainsFunc(m.events, func(n uint64) bool { return numbers[n] }) {
			ms = append(ms, m)
		}
	}
	for _, m := range ms {
		for _, n := range m.events {
			numbers[n] = true
		}
	}
	return ms, numbers
}
