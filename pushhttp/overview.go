package pushhttp

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
)

// overviewPage describes the current state and the last hours of the server.
type overviewPage struct {
	page
	First    sentence      `json:"summary"`
	Troubles []trouble     `json:"-"`
	Database *databaseView `json:"database,omitempty"`
	Waiting  int           `json:"users_waiting"`
	Picture  *picture      `json:"-"`
	Changes  []changeView  `json:"changes"`
	// Differing is the number of differences from a recording, and Differences
	// contains the first ones.
	Differing   int              `json:"decided_otherwise,omitempty"`
	Differences []differenceView `json:"differences,omitempty"`
	Reach       Reach            `json:"history"`
	Figures     []figure         `json:"figures"`
	Decisions   bars             `json:"decisions"`
	Publishes   bars             `json:"replies"`
	Services    []serviceView    `json:"services"`
	Hidden      int              `json:"services_more,omitempty"`
	Reasons     []reasonView     `json:"reasons"`
	Problems    []problemView    `json:"problems"`
	Accounts    []accountRow     `json:"accounts"`
	Busy        []busyView       `json:"busiest_accounts,omitempty"`
	Senders     []busyView       `json:"busiest_senders,omitempty"`
	Off         int              `json:"devices_given_up"`
	Hooks       []hookView       `json:"hooks,omitempty"`
	Misuses     []misuseView     `json:"misuses,omitempty"`
	Cluster     *clusterView     `json:"-"`
}

// hookView is the JSON form of a push.HookStatus.
type hookView struct {
	Hook     string `json:"hook"`
	Panics   uint64 `json:"panics"`
	Overruns uint64 `json:"overruns"`
	Skipped  uint64 `json:"skipped"`
	Hanging  int    `json:"hanging"`
}

type misuseView struct {
	Kind  string `json:"kind"`
	Times uint64 `json:"times"`
	Last  string `json:"-"` // contains JIDs
}

type figure struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Unit  string `json:"unit,omitempty"`
	Note  string `json:"note,omitempty"`
}

type reasonView struct {
	Rule   string `json:"rule"`
	Token  string `json:"reason"`
	Reason string `json:"text"`
	Notify bool   `json:"notify"`
	Times  uint64 `json:"times"`
	Part   string `json:"-"` // the percentage of all decisions
}

const (
	shownServices = 10
	shownAccounts = 10
	shownReasons  = 20
)

func (p *Handler) overview(w http.ResponseWriter, r *http.Request, operator string) {
	v := overviewPage{page: p.page("Overview", "overview", operator)}
	all, waiting, off := p.currentState(r.Context(), v.Now)
	v.Services, v.Hidden = first(all, shownServices)
	v.Waiting, v.Off, v.Database = countUsers(waiting), len(off.all), p.database(v.Now)
	if h := p.cfg.History; h != nil {
		v.Reach = h.Reach()
		h.mu.Lock()
		v.Figures = h.sums.figures(v.Now, all)
		v.Decisions = h.sums.all.bars(v.Now, "Decisions", []string{"to notify", "not to"},
			func(p *period) []uint32 { return []uint32{p.notify, p.skip} })
		v.Publishes = h.sums.all.replies(v.Now)
		v.Reasons = h.sums.reasonViews()
		h.mu.Unlock()
		v.Problems = p.problems(v.Now)
		v.Busy = p.busiestNames(v.Now, "account", "jid", func(l *line, _ string) string { return l.account.name })
		v.Senders = p.busiestNames(v.Now, "find", "q", func(l *line, from string) string {
			if from = addr.Bare(from); from == l.account.name { // a copy for the sender's own archive
				return ""
			}
			return from
		})
		v.Accounts, _ = first(p.accountRows(time.Time{}), shownAccounts)
	}
	if e, ok := p.cfg.Engine.(interface{ Hooks() []push.HookStatus }); ok {
		for _, s := range e.Hooks() {
			v.Hooks = append(v.Hooks, hookView(s))
		}
	}
	if e, ok := p.cfg.Engine.(interface{ Misuses() []push.MisuseStatus }); ok {
		for _, s := range e.Misuses() {
			v.Misuses = append(v.Misuses, misuseView(s))
		}
	}
	if p.cfg.Cluster != nil {
		v.Cluster = p.clusterView()
	}
	p.picture(&v, waiting, &off)
	p.headline(&v, all, waiting, &off)
	p.render(w, r, http.StatusOK, "overview", &v)
}

// reasonViews returns the reasons of decisions, the most frequent first.
func (s *sums) reasonViews() (vs []reasonView) {
	all := uint64(0)
	for d, n := range s.reasons {
		all += n
		vs = append(vs, reasonView{d.rule.String(), d.reason.String(), d.reason.Sentence(),
			d.reason.Notifies(), n, ""})
	}
	slices.SortFunc(vs, func(a, b reasonView) int {
		return cmp.Or(cmp.Compare(b.Times, a.Times), strings.Compare(a.Token+a.Rule, b.Token+b.Rule))
	})
	vs = vs[:min(len(vs), shownReasons)]
	for i := range vs {
		vs[i].Part = percent(vs[i].Times, all)
	}
	return vs
}

// figures returns numbers about the last minutes.
func (s *sums) figures(now time.Time, services []serviceView) []figure {
	sum := s.all.sumOfLast(now, 2)
	seconds := now.Sub(startOf(sum.start)).Seconds()
	per := func(n uint32) string { return strconv.FormatFloat(float64(n)/max(seconds, 1), 'f', 2, 64) }
	answered := sum.accepted + sum.notAccepted()
	waiting, silent := 0, 0
	for i := range services {
		waiting += services[i].InFlight + services[i].Waiting
		if services[i].State == "does not answer" {
			silent++
		}
	}
	const lately = "in the last 5 to 10 minutes"
	return []figure{
		{"events", per(sum.events), "/s", lately},
		{"decided to notify", per(sum.notify), "/s",
			"of " + per(sum.notify+sum.skip) + " decisions a second"},
		{"sent", per(answered), "/s", plural(int(sum.calls), "call") + " " + lately},
		{"not accepted", percent(uint64(sum.notAccepted()), uint64(answered)), "", lately},
		{"due or in flight", strconv.Itoa(waiting), "", "now"},
		{"services that do not answer", strconv.Itoa(silent), "", "now"},
	}
}

type changeView struct {
	At   time.Time `json:"at"`
	Text sentence  `json:"text"`
}

const shownChanges = 10

// changeViews returns the latest changes, newest first. resumed is a sentence
// about the last start. History.mu must be held.
func (p *Handler) changeViews(resumed sentence, off *givenUp) (vs []changeView) {
	h := p.cfg.History
	for _, c := range slices.Backward(h.sums.changes) { // newest first, also for the same time
		v := changeView{At: fromNanos(c.at)}
		switch c.service = p.shownService(c.service); {
		case c.off > 0:
			v.Text = phrase("This server disabled "+plural(c.off, "device")+" at %v.", c.service)
			if n := off.count(c.service, time.Time{}); n > 0 {
				v.Text.then("%v", link{plural(n, "device is", "devices are") + " disabled there now.",
					pageURL("devices", "q", c.service)})
			} else if off.err == nil {
				v.Text.then("None is disabled there now.")
			}
		case c.service == "":
			v.Text = phrase("The database " + cmp.Or(c.trouble, "works again"))
		default:
			v.Text = phrase("%v "+cmp.Or(c.trouble, "accepts notifications again"),
				link{c.service, pageURL("service", "name", c.service)})
		}
		vs = append(vs, v)
	}
	for i, run := range h.runs {
		v := changeView{At: run.started.Round(0).UTC(), Text: phrase("This server was started.")}
		if len(resumed) > 0 && i == len(h.runs)-1 {
			v.Text.then("%v.", resumed)
		}
		vs = append(vs, v)
	}
	slices.SortStableFunc(vs, func(a, b changeView) int { return b.At.Compare(a.At) })
	return vs[:min(len(vs), shownChanges)]
}

// resumed describes what happened to the notifications that were waiting when
// the server was last stopped.
func (p *Handler) resumed() (s sentence) {
	e, ok := p.cfg.Engine.(interface{ Resumed() push.ResumeStatus })
	if !ok {
		return nil
	}
	switch st := e.Resumed(); {
	case !st.Keeps:
		s.say("Any notifications that were waiting before are lost, because the server does not store them")
	case !st.Done:
		s.say("It is still reading the notifications that were waiting")
	case st.Resumed+st.Lost == 0:
		s.say("No notifications were waiting")
	case st.Lost == 0:
		s.say("Notifications for " + plural(st.Resumed, "user") + " were waiting, and none were lost")
	default:
		s.add("Notifications for " + plural(st.Resumed+st.Lost, "user") +
			" were waiting. *Those for " + plural(st.Lost, "user") + " were lost*")
	}
	return s
}

// Difference is a place where the decision for a recorded event differs from
// the recorded one.
type Difference struct {
	At      time.Time
	Account string
	// Text describes the new and the recorded decision.
	Text string
}

type differenceView struct {
	At   time.Time `json:"at"`
	JID  string    `json:"jid"`
	Link string    `json:"-"`
	Text string    `json:"text"`
}

// differences adds the first 50 of Config.Differences to the page, and returns
// a headline about all of them. ok is false if the pages are not about a
// recording.
func (p *Handler) differences(v *overviewPage) (t trouble, ok bool) {
	ds := p.cfg.Differences
	if len(ds) == 0 {
		return trouble{Head: phrase("This version makes the same decisions as the recording")}, ds != nil
	}
	v.Differing = len(ds)
	for _, d := range ds[:min(len(ds), 50)] {
		at, jid := d.At.UTC().Format(formTime), p.shownJID(d.Account)
		if p.cfg.Pseudonyms {
			d.Text = hiddenText
		}
		link := pageURL("account", "jid", jid, "view", "events", "from", at, "to", at)
		v.Differences = append(v.Differences, differenceView{d.At, jid, link, d.Text})
	}
	return trouble{phrase("This version makes a different decision in " + plural(len(ds), "place")),
		phrase("The list below shows the new and the recorded decisions.")}, true
}
