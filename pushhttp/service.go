package pushhttp

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// serviceView describes a push service. Its numbers are of the last 15 to 20
// minutes.
type serviceView struct {
	Service string `json:"service"`
	// State is "answers", "busy", "errors lately", "refuses everything", "does
	// not answer" or "not used lately".
	State    string    `json:"state"`
	Mood     string    `json:"-"`
	InFlight int       `json:"in_flight"`
	Waiting  int       `json:"waiting"`
	Accepted uint32    `json:"accepted"`
	Failed   uint32    `json:"failed"`
	P50      string    `json:"p50"`
	P99      string    `json:"p99"`
	Last     string    `json:"last_error,omitempty"`
	Said     string    `json:"last_error_text,omitempty"`
	LastAt   time.Time `json:"last_error_at,omitzero"`
	Used     time.Time `json:"used_at,omitzero"`
	// Since is when the service stopped accepting notifications. Users is the
	// number of users with notifications that the service has not accepted
	// since.
	Since time.Time `json:"failing_since,omitzero"`
	Users int       `json:"users_affected,omitempty"`
	// Off is the number of the service's devices that were disabled (see
	// givenUp). Back is when the service accepted notifications again, if that
	// was recently.
	Off  int       `json:"devices_given_up"`
	Back time.Time `json:"accepting_since,omitzero"`
	Link string    `json:"-"`
}

// serviceOf describes a push service. waiting contains the devices that wait
// for it.
func serviceOf(st push.ServiceStatus, s *service, waiting []waiter, off *givenUp, now time.Time) serviceView {
	sum := s.sumOfLast(now, recentPeriods)
	v := serviceView{
		Service: st.Service, Link: pageURL("service", "name", st.Service),
		InFlight: st.InFlight, Waiting: max(st.Waiting, len(waiting)),
		Users:    max(countUsers(waiting), len(s.users)),
		Accepted: sum.accepted, Failed: sum.notAccepted(), P50: sum.answers.text(.5),
		P99:  sum.answers.text(.99),
		Last: s.error, Said: s.said, LastAt: fromNanos(s.errorAt), Used: fromNanos(s.used),
		Since: fromNanos(cmp.Or(s.silent, s.failing)), Off: off.count(st.Service, time.Time{}),
	}
	offLately := off.count(st.Service, now.Add(-aDay))
	if v.Failed > 0 && s.back > s.errorAt {
		v.Back = fromNanos(s.back)
	}
	all := v.Accepted + v.Failed
	switch {
	case st.Broken && (v.Waiting+v.InFlight > 0 || all > 0), s.down(now) && s.silent != 0 && sum.silent >= minFailures:
		v.State, v.Mood = "does not answer", "bad"
	case s.down(now) && (all >= minFailures || offLately >= minFailures): // devices that were disabled cause no further errors
		v.State, v.Mood = "refuses everything", "bad"
	case s.fails >= minFailures, (v.Failed-sum.own)*5 >= all && v.Failed > sum.own && v.Back.IsZero():
		v.State, v.Mood = "errors lately", "wait"
	case v.Waiting > 0 && v.Back.IsZero():
		v.State, v.Mood = "busy", "wait"
	case all > 0:
		v.State, v.Mood = "answers", "good"
	default:
		v.State = "not used lately"
	}
	return v
}

// serviceViews returns all push services. Services with trouble come first.
func (p *Handler) serviceViews(now time.Time, waiting []waiter, off *givenUp) (vs []serviceView) {
	known, waits := make(map[string]push.ServiceStatus), make(map[string][]waiter)
	var services map[string]*service
	started, running := now, p.cfg.Engine.Services()
	if h := p.cfg.History; h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		services, started = p.serviceSums(), h.began()
	}
	for name := range services {
		known[name] = push.ServiceStatus{}
	}
	for _, w := range waiting {
		if known[w.Service] = (push.ServiceStatus{}); !w.DeviceProblem {
			waits[w.Service] = append(waits[w.Service], w)
		}
	}
	for _, r := range off.all {
		known[r.Service] = push.ServiceStatus{}
	}
	for _, s := range running {
		known[p.shownService(s.Service)] = s
	}
	for name, st := range known {
		st.Service = name
		v := serviceOf(st, cmp.Or(services[name], &service{}), waits[name], off, now)
		if w := waits[name]; v.State == "does not answer" && len(w) > 0 && w[0].Since.Before(started) {
			v.Since = w[0].Since // it failed before the server was started
		}
		if p.cfg.Pseudonyms {
			v.Said = ""
		}
		vs = append(vs, v)
	}
	weight := map[string]int{"bad": 3, "wait": 2, "good": 1}
	slices.SortFunc(vs, func(a, b serviceView) int {
		return cmp.Or(weight[b.Mood]-weight[a.Mood], strings.Compare(a.Service, b.Service))
	})
	return vs
}

// serviceSums returns the counts of each push service, by its name on the
// pages. History.mu must be held.
func (p *Handler) serviceSums() map[string]*service {
	all := make(map[string]*service, len(p.cfg.History.sums.services))
	for name, s := range p.cfg.History.sums.services {
		all[p.shownService(name)] = s
	}
	return all
}

// currentState returns the current push services, the waiting devices, and the
// devices that were disabled (see givenUp).
func (p *Handler) currentState(ctx context.Context, now time.Time) ([]serviceView, []waiter, givenUp) {
	waiting, off := p.waiters(now), p.givenUp(ctx)
	return p.serviceViews(now, waiting, &off), waiting, off
}

type servicePage struct {
	page
	Service serviceView     `json:"service"`
	First   sentence        `json:"summary"`
	Head    sentence        `json:"-"`
	Told    sentence        `json:"-"`
	Hours   *servicePicture `json:"-"`
	Off     int             `json:"devices_given_up"`
	// Causes are the errors for which devices were disabled. Revived is the
	// result of switching them on again.
	Causes    []string        `json:"-"`
	Revived   string          `json:"-"`
	CanRevive bool            `json:"-"`
	Replies   bars            `json:"replies"`
	Errors    []conditionView `json:"errors"`
	Waiting   []waitingView   `json:"waiting"`
	Hidden    int             `json:"waiting_more,omitempty"`
}

type conditionView struct {
	Text  string `json:"condition"`
	Times uint32 `json:"times"`
	Means string `json:"means"`
}

// maxRows limits tables that have no further pages.
const maxRows = 50

func (p *Handler) service(w http.ResponseWriter, r *http.Request, operator string) {
	name := r.URL.Query().Get("name")
	v := servicePage{page: p.page(visible(name), "service", operator)}
	all, waiting, off := p.currentState(r.Context(), v.Now)
	i := slices.IndexFunc(all, func(s serviceView) bool { return s.Service == name })
	revived, err := strconv.Atoi(r.URL.Query().Get("revived"))
	if i < 0 && err == nil { // no device of the service is disabled any more
		i, all = len(all), append(all, serviceView{Service: name, State: "not used lately", P50: "–"})
	}
	if i < 0 {
		p.fail(w, r, http.StatusNotFound, operator,
			"This server does not know a push service with this name. It has sent nothing to it lately.", nil)
		return
	}
	v.Service = all[i]
	v.Head, v.Told, v.Off, v.Causes = all[i].headline(), all[i].explain(all), all[i].Off, off.causes(name)
	v.First = summary([]trouble{{phrase("%v %v", name, v.Head), v.Told}})
	if h := p.cfg.History; h != nil {
		h.mu.Lock()
		if s := p.serviceSums()[name]; s != nil {
			v.Replies, v.Hours = s.replies(v.Now), s.picture(v.Now, h.began())
			sum := s.sumOfLast(v.Now, 12)
			for text, times := range sum.errors {
				v.Errors = append(v.Errors, conditionView{text, times, meaning(text)})
			}
		}
		h.mu.Unlock()
		slices.SortFunc(v.Errors, func(a, b conditionView) int {
			return cmp.Or(cmp.Compare(b.Times, a.Times), strings.Compare(a.Text, b.Text))
		})
	}
	for i := range waiting {
		if waiting[i].Service == name {
			v.Waiting = append(v.Waiting, p.waitingView(&waiting[i], v.Now))
		}
	}
	v.Waiting, v.Hidden = first(v.Waiting, maxRows)
	_, can := p.cfg.Engine.(reviver) // a Node of cluster/jetstream cannot
	v.CanRevive = can && v.CanAct
	if err == nil {
		v.Revived = "The devices of " + plural(revived, "user") + " are enabled again."
	}
	p.render(w, r, http.StatusOK, "service", &v)
}

// headline returns the words that follow the service's name in a headline: the
// state of the service, and since when it has been in this state.
func (v *serviceView) headline() sentence {
	switch {
	case v.Mood == "bad" && !v.Since.IsZero():
		return phrase(map[string]string{"does not answer": "*has not answered* since %v",
			"refuses everything": "*has refused everything* since %v"}[v.State], v.Since)
	case v.State == "answers" && !v.Back.IsZero():
		return phrase("accepts notifications again%v", sinceText(v.Back))
	}
	return v.state()
}

// state describes the state of the service, in words that can follow its name
// in a sentence.
func (v *serviceView) state() sentence {
	text := map[string]string{"busy": "is busy", "errors lately": "answers with errors",
		"not used lately": "has not been used lately"}[v.State]
	return sentence{{Text: cmp.Or(text, v.State),
		Mood: map[string]string{"bad": "bad", "wait": "late"}[v.Mood]}}
}

// lastError describes the latest error of a push service that has trouble. It
// returns nil if there was no reply.
func (v *serviceView) lastError() sentence {
	if _, condition, _ := strings.Cut(v.Last, "/"); unreached(condition) {
		return phrase("This server could not reach the service (%v).%v", condition, quote(v.Said))
	} else if v.State == "does not answer" {
		return nil
	}
	return phrase("Its last answer was %v.%v", v.Last, quote(v.Said))
}

// explain explains the trouble of a push service. It compares the service with
// the others to find out whether the trouble is on this server.
func (v *serviceView) explain(all []serviceView) (s sentence) {
	switch v.State {
	case "does not answer":
		s = v.lastError()
		if slices.ContainsFunc(all, func(o serviceView) bool {
			return o.Service != v.Service && o.Accepted > 0
		}) {
			s.then("Other push services answer, so this server’s own connection works. The problem is at this push service, or on the way to it.")
		} else {
			s.then("No other push service has answered lately. Check this server’s own connection first.")
		}
		s.then("This server keeps the notifications, and sends them when the service answers again.")
	case "refuses everything":
		s.then("The service answers, so the connection to it works. %v", v.lastError())
		if v.Off > 0 {
			s.then("This server has disabled *" + plural(v.Off, "device") +
				"* because of such answers. They get no notifications until they are enabled again.")
		}
	default:
		if v.Said != "" {
			s.add("Its last error was %v, at %v.%v", v.Last, v.LastAt, quote(v.Said))
		}
	}
	return s
}
