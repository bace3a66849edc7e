package pushhttp

import (
	"errors"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// listPage is a page with a searchable list. The list contains waiting devices,
// given-up devices (see givenUp), push services or accounts.
type listPage struct {
	page
	Kind     string        `json:"-"`
	Query    string        `json:"query,omitempty"`
	Only     string        `json:"only,omitempty"`
	At       time.Time     `json:"around,omitzero"`
	Total    int           `json:"total"`
	From     int           `json:"from"`
	Services []serviceView `json:"services,omitempty"`
	Accounts []accountRow  `json:"accounts,omitempty"`
	Devices  []deviceRow   `json:"devices,omitempty"`
	Waiting  []waitingView `json:"waiting,omitempty"`
	Next     string        `json:"next,omitempty"`
	Before   string        `json:"-"`
	Note     sentence      `json:"note,omitempty"`
}

// deviceRow is a device that was disabled (see givenUp).
type deviceRow struct {
	JID    string    `json:"jid"`
	Link   string    `json:"-"`
	Device Device    `json:"device"`
	Since  time.Time `json:"since"`
	Cause  string    `json:"cause"`
	Means  string    `json:"means"`
}

// waitingView describes a device that waits for a notification.
type waitingView struct {
	JID    string `json:"jid"`
	Link   string `json:"-"`
	Device string `json:"device"`
	// Since is when the oldest waiting message arrived. Tries is the number of
	// failed notifications for the waiting messages.
	Service  string    `json:"service"`
	Since    time.Time `json:"since"`
	Tries    int       `json:"tries"`
	Messages int       `json:"messages"`
	// Asked is set while the reply of the push service is awaited.
	Asked bool `json:"asked"`
	// Next is the time of the next try. It is zero if other devices come first.
	Next time.Time `json:"next_try_at,omitzero"`
}

func (p *Handler) waitingView(w *waiter, now time.Time) waitingView {
	jid := p.shownJID(w.account)
	v := waitingView{
		JID: jid, Link: pageURL("account", "jid", jid), Device: deviceName(&w.Registration),
		Service: w.Service, Since: w.Since, Tries: w.Tries, Messages: max(w.Waiting, 1), Asked: w.InFlight,
	}
	if !w.InFlight {
		v.Next = nextTry(&w.RegistrationStatus, now)
	}
	return v
}

// listRows is the number of rows on a page.
const listRows = 50

func (p *Handler) list(w http.ResponseWriter, r *http.Request, operator string) {
	q, kind := r.URL.Query(), path.Base(r.URL.Path)
	v := listPage{Kind: kind, Query: strings.TrimSpace(q.Get("q")), Only: q.Get("only")}
	v.page = p.page(map[string]string{"services": "Push services", "accounts": "Users",
		"waiting": "Waiting", "devices": "Disabled"}[kind], "list", operator)
	switch kind {
	case "services":
		all, _, _ := p.currentState(r.Context(), v.Now)
		v.Services = rowsOf(&v, q, all, func(s serviceView) bool { return s.Mood == "bad" || s.Mood == "wait" },
			func(s serviceView) []string { return []string{s.Service} })
	case "accounts":
		if p.cfg.History == nil {
			break
		}
		v.At = formDate(q.Get("at"), time.UTC)
		v.Accounts = rowsOf(&v, q, p.accountRows(v.At), func(a accountRow) bool { return a.Trouble != "" },
			func(a accountRow) []string { return []string{a.JID, a.Trouble} })
		v.Note = p.unkept("", v.At)
	case "waiting":
		if _, known := p.cfg.Engine.(waitingEngine); !known {
			v.Note.say(waitingUnknown)
		}
		for _, w := range rowsOf(&v, q, p.waiters(v.Now), nil, func(w waiter) []string {
			return []string{p.shownJID(w.account), deviceName(&w.Registration), w.Service, w.Node}
		}) {
			v.Waiting = append(v.Waiting, p.waitingView(&w, v.Now))
		}
	case "devices":
		off := p.givenUp(r.Context())
		v.Note = off.note()
		for _, r := range rowsOf(&v, q, off.all, nil, func(r push.Registration) []string {
			return []string{p.shownJID(r.Account), deviceName(&r), r.Service, r.Node, r.Health.Cause}
		}) {
			jid := p.shownJID(r.Account)
			v.Devices = append(v.Devices, deviceRow{
				jid, pageURL("account", "jid", jid), Device{r.Service, r.Node, deviceName(&r)},
				r.Health.Disabled.UTC(), r.Health.Cause,
				meaning("cancel/" + strings.TrimSuffix(r.Health.Cause, backMark)),
			})
		}
	}
	p.render(w, r, http.StatusOK, "list", &v)
}

// note returns a sentence that introduces the list of devices.
func (g *givenUp) note() sentence {
	switch {
	case errors.Is(g.err, push.ErrNoLister):
		return phrase("This page cannot show the devices, because the server’s database does not list them.")
	case g.err != nil:
		return phrase("*The database does not answer.*")
	case len(g.all) > maxGivenUp:
		return phrase("This list shows only the latest %v devices.", maxGivenUp)
	case len(g.all) == 0:
		return phrase("The server disables a device if its push service no longer accepts notifications for it.")
	}
	return phrase("This server disabled these devices, because their push services no longer accepted notifications for them. Ask the users to open the app. This switches notifications on again.")
}

// rowsOf returns the rows of one page, and sets the links to the other pages.
// It selects the rows with a text that contains v.Query. If v.Only is
// "trouble", it selects only rows for which trouble returns true.
func rowsOf[T any](v *listPage, q url.Values, all []T, trouble func(T) bool,
	texts func(T) []string) (rows []T) {
	matches := func(t string) bool { return strings.Contains(strings.ToLower(t), strings.ToLower(v.Query)) }
	for _, row := range all {
		if (v.Only != "trouble" || trouble == nil || trouble(row)) && slices.ContainsFunc(texts(row), matches) {
			rows = append(rows, row)
		}
	}
	v.Total = len(rows)
	from, _ := strconv.Atoi(q.Get("from"))
	v.From = max(min(from, (v.Total-1)/listRows*listRows), 0)
	end := min(v.From+listRows, v.Total)
	page := func(from int) string {
		return v.Kind + "?" + changeQuery(q, "from", strconv.Itoa(from)).Encode()
	}
	if end < v.Total {
		v.Next = page(end)
	}
	if v.From > 0 {
		v.Before = page(max(v.From-listRows, 0))
	}
	return rows[v.From:end]
}
