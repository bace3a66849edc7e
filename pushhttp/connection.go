package pushhttp

import (
	"net/http"
	"slices"
	"time"
)

type stepView struct {
	At   time.Time `json:"at"`
	What string    `json:"what"`
}

// maxSteps limits the steps of a session. Older ones are omitted.
const maxSteps = 30

// steps returns what happened to a session, oldest first. id is the session's
// ID as shown on the pages.
func (p *Handler) steps(lines []line, id string) (steps []stepView) {
	for i := range lines {
		switch l := &lines[i]; {
		case l.kind == isEvent && p.shownID(l.event.Subject().ID) == id && stepWords[l.event.Name()] != "":
			steps = append(steps, stepView{l.at(), stepWords[l.event.Name()]})
		case l.kind == isAdvice && p.shownID(l.extra) == id && l.took > 0:
			steps = append(steps, stepView{l.at(), "can continue this connection for up to " + span(l.took)})
		}
	}
	return steps[max(len(steps)-maxSteps, 0):]
}

var stepWords = map[string]string{
	"session-open": "connected", "session-restored": "continued after a restart of the server", "session-close": "ended",
	"push-enable": "switched notifications on", "push-disable": "switched notifications off",
	"ack-delayed": "did not confirm its messages in time", "acknowledged": "confirmed its messages",
	"hibernation-start": "fell asleep", "hibernation-end": "connected again",
}

// connectionPage describes a session as JSON. Browsers are redirected to the
// page of its account.
type connectionPage struct {
	page
	JID     string       `json:"jid"`
	ID      string       `json:"id"`
	Session *sessionView `json:"session,omitempty"`
	First   string       `json:"summary"`
	Steps   []stepView   `json:"steps"`
	Entries []entry      `json:"events"`
	More    int          `json:"more_events,omitempty"`
}

func (p *Handler) connection(w http.ResponseWriter, r *http.Request, operator string) {
	name, _ := p.resolve(r.FormValue("jid"))
	id := r.FormValue("id")
	v := connectionPage{
		page: p.page("Connection "+visible(id), "session", operator),
		JID:  p.shownJID(name), ID: id, First: "This connection has ended.",
	}
	a := p.info(r, name, v.Now)
	for _, s := range a.sessions() {
		if s.ID == id {
			v.Session, v.First = &s, "The connection is "+s.State+"."
		}
	}
	if v.Steps = p.steps(a.lines, id); id == "" || v.Session == nil && len(v.Steps) == 0 {
		p.fail(w, r, http.StatusNotFound, operator, "This server does not know this connection.", nil)
		return
	}
	if !wantsJSON(r) {
		p.redirect(w, pageURL("account", "jid", v.JID, "session", id)+"#connection")
		return
	}
	numbers := make(map[uint64]bool)
	for i := range a.lines {
		if l := &a.lines[i]; l.kind == isEvent && p.shownID(l.event.Subject().ID) == id {
			numbers[l.number] = true
		}
	}
	v.Entries = a.entries(linesOfEvents(a.lines, numbers))
	slices.Reverse(v.Entries)
	v.Entries, v.More = first(v.Entries, maxStory)
	p.render(w, r, http.StatusOK, "", &v)
}
