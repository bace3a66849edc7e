package pushhttp

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file describes the connections of an account, and makes their page.

// connection serves the page of a session.
func (p *Handler) connection(w http.ResponseWriter, r *http.Request, operator string) {
	name, _ := p.resolve(r.FormValue("jid"))
	id := r.FormValue("id")
	v := connectionPage{
		page:    p.page("Connection "+visible(id), "session", operator),
		JID:     p.shown().jid(name),
		ID:      id,
		Summary: "This connection has ended.",
	}
	a := p.info(r, name, v.Now)
	if a.err != nil {
		v.Summary = "This server does not know whether the connection has ended."
	}
	for _, s := range a.sessions() {
		if s.ID == id {
			v.Session = &s
			v.Summary = "The connection is " + s.State + "."
		}
	}
	v.Steps = a.steps(id)
	known := v.Session != nil || len(v.Steps) > 0
	if id == "" || !known {
		p.notFound(w, r, operator, "This server does not know this connection.")
		return
	}
	if !wantsJSON(r) {
		p.redirect(w, connectionURL(v.JID, id))
		return
	}
	numbers := make(map[uint64]bool)
	for i := range a.lines {
		if l := &a.lines[i]; p.shown().id(l.session()) == id {
			numbers[l.number] = true
		}
	}
	entries := a.entries(selectLines(a.lines, numbers, nil))
	slices.Reverse(entries)
	v.Entries, v.More = first(entries, maxStory)
	p.render(w, r, http.StatusOK, "", &v)
}

// connectionPage describes a session as JSON. Browsers are redirected to the
// page of its account.
type connectionPage struct {
	page
	JID     string       `json:"jid"`
	ID      string       `json:"id"`
	Session *sessionView `json:"session,omitempty"`
	Summary string       `json:"summary"`
	Steps   []stepView   `json:"steps"`
	Entries []entry      `json:"events"`
	More    int          `json:"more_events,omitempty"`
}

// connectionURL returns the address at which browsers find a session.
func connectionURL(jid, id string) string {
	return pageURL("account", "jid", jid, "session", id) + "#connection"
}

type sessionView struct {
	ID       string  `json:"id"`
	Resource string  `json:"resource,omitempty"`
	Client   string  `json:"client,omitempty"`
	Device   *Device `json:"device,omitempty"`
	State    string  `json:"state"` // "connected" or "asleep"
	Long     bool    `json:"extended"`
	Link     string  `json:"-"`

	DoNotDisturb bool `json:"do_not_disturb,omitempty"`
}

// sessions describes the current sessions of the account.
func (a *accountInfo) sessions() (out []sessionView) {
	for _, s := range a.status.Sessions {
		out = append(out, a.session(s))
	}
	return out
}

func (a *accountInfo) session(s push.SessionStatus) sessionView {
	id := a.shown.id(s.ID)
	v := sessionView{
		ID:           id,
		Client:       s.Client,
		Long:         s.Extended,
		DoNotDisturb: s.DoNotDisturb,
		State:        "connected",
		Link:         connectionURL(a.jid, id),
		// The Engine keeps no resource of a session that has a client ID.
		Resource: cmp.Or(s.Resource, a.track.session(s.ID).Resource),
	}
	if s.Hibernated {
		v.State = "asleep"
	}
	if s.IsBound {
		v.Device = new(a.names.device(s.Bound))
	}
	return v
}

type stepView struct {
	At   time.Time `json:"at"`
	What string    `json:"what"`
}

// maxSteps limits the steps of a session. Older ones are omitted.
const maxSteps = 30

// steps returns what happened to a session, oldest first. id is the session's
// ID as shown on the pages.
func (a *accountInfo) steps(id string) (steps []stepView) {
	for i := range a.lines {
		l := &a.lines[i]
		what := ""
		switch {
		case l.refusesEnable() && a.shown.id(l.session()) == id:
			what = "asked for notifications through a push service that is not allowed"
		case l.kind == lineEvent && a.shown.id(l.session()) == id:
			what = stepWords[l.event.Name()]
		case l.kind == lineAdvice && a.shown.id(l.effectSession()) == id && l.took > 0:
			what = "can continue this connection for up to " + span(l.took)
		}
		if what != "" {
			steps = append(steps, stepView{At: l.at(), What: what})
		}
	}
	return steps[max(len(steps)-maxSteps, 0):]
}

// stepWords describes the events of a session, by their names.
var stepWords = map[string]string{
	"session-open":      "connected",
	"session-restored":  "continued after a restart of the server",
	"session-close":     "ended",
	"push-enable":       "switched notifications on",
	"push-disable":      "switched notifications off",
	"ack-delayed":       "did not confirm its messages in time",
	"acknowledged":      "confirmed its messages",
	"hibernation-start": "fell asleep",
	"hibernation-end":   "connected again",
}
