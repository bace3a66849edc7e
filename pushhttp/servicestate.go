package pushhttp

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// These are the values of serviceView.State.
const (
	serviceAnswers = "answers"
	serviceBusy    = "busy"
	serviceErrors  = "errors lately"
	serviceRefuses = "refuses everything"
	serviceSilent  = "does not answer"
	serviceUnused  = "not used lately"
)

// serviceWords says how the pages show each state: its mood, the words that
// follow the service's name, and the words that a time follows.
var serviceWords = map[string]struct{ mood, now, since string }{
	serviceAnswers: {mood: "good", now: "answers"},
	serviceBusy:    {mood: "wait", now: "is busy"},
	serviceErrors:  {mood: "wait", now: "answers with errors"},
	serviceRefuses: {mood: "bad", now: "refuses everything", since: "has refused everything"},
	serviceSilent:  {mood: "bad", now: "does not answer", since: "has not answered"},
	serviceUnused:  {now: "has not been used lately"},
}

// serviceView describes a push service. Its numbers are of the last 15 to 20
// minutes.
type serviceView struct {
	Service  string    `json:"service"`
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
func serviceOf(
	st push.ServiceStatus, s *service, waiting []waiter, off *givenUp, now time.Time,
) serviceView {
	sum := s.sumOfLast(now, recentPeriods)
	v := serviceView{
		Service:  st.Service,
		Link:     serviceURL(st.Service),
		InFlight: st.InFlight,
		Waiting:  max(st.Waiting, len(waiting)),
		Users:    max(countUsers(waiting), len(s.users)),
		Accepted: sum.accepted,
		Failed:   sum.notAccepted(),
		P50:      sum.answers.text(.5),
		P99:      sum.answers.text(.99),
		Last:     s.error,
		Said:     s.said,
		LastAt:   fromNanos(s.errorAt),
		Used:     fromNanos(s.used),
		Since:    fromNanos(cmp.Or(s.silent, s.failing)),
		Off:      off.count(st.Service, time.Time{}),
	}
	if v.Failed > 0 && s.back > s.errorAt {
		v.Back = fromNanos(s.back)
	}
	all := v.Accepted + v.Failed
	isUsed := v.Waiting+v.InFlight > 0 || all > 0
	// Devices that were disabled cause no further errors.
	hasDisabled := off.count(st.Service, now.Add(-aDay)) >= minFailures
	manyFail := v.Failed > sum.own && (v.Failed-sum.own)*5 >= all
	switch {
	case st.Broken && isUsed, s.down(now) && s.silent != 0 && sum.silent >= minFailures:
		v.State = serviceSilent
	case s.down(now) && (all >= minFailures || hasDisabled):
		v.State = serviceRefuses
	case s.fails >= minFailures, manyFail && v.Back.IsZero():
		v.State = serviceErrors
	case v.Waiting > 0 && v.Back.IsZero():
		v.State = serviceBusy
	case all > 0:
		v.State = serviceAnswers
	default:
		v.State = serviceUnused
	}
	v.Mood = serviceWords[v.State].mood
	return v
}

// serviceURL returns the address of the page about a push service.
func serviceURL(name string) string { return pageURL("service", "name", name) }

// serviceLink returns a link to the page about a push service.
func serviceLink(name string) link { return link{Text: name, To: serviceURL(name)} }

// findService returns the push service with the given name, or nil.
func findService(all []serviceView, name string) *serviceView {
	for i := range all {
		if all[i].Service == name {
			return &all[i]
		}
	}
	return nil
}

// serviceViews returns all push services. Services with trouble come first.
func (p *Handler) serviceViews(now time.Time, waiting []waiter, off *givenUp) []serviceView {
	known := make(map[string]push.ServiceStatus)
	waitingAt := make(map[string][]waiter)
	for _, w := range waiting {
		known[w.Service] = push.ServiceStatus{}
		if !w.DeviceProblem {
			waitingAt[w.Service] = append(waitingAt[w.Service], w)
		}
	}
	for _, r := range off.all {
		known[r.Service] = push.ServiceStatus{}
	}
	for _, s := range p.cfg.Engine.Services() {
		known[p.shownService(s.Service)] = s
	}
	var sums map[string]*service
	started := now
	if h := p.cfg.History; h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		sums = p.serviceSums()
		started = h.began()
	}
	for name := range sums {
		if _, ok := known[name]; !ok {
			known[name] = push.ServiceStatus{}
		}
	}
	var all []serviceView
	for name, st := range known {
		st.Service = name
		waiting := waitingAt[name]
		v := serviceOf(st, cmp.Or(sums[name], &service{}), waiting, off, now)
		if v.State == serviceSilent && len(waiting) > 0 && waiting[0].Since.Before(started) {
			v.Since = waiting[0].Since // it failed before the server was started
		}
		if p.cfg.Pseudonyms {
			v.Said = ""
		}
		all = append(all, v)
	}
	weight := map[string]int{"bad": 3, "wait": 2, "good": 1}
	slices.SortFunc(all, func(a, b serviceView) int {
		return cmp.Or(weight[b.Mood]-weight[a.Mood], strings.Compare(a.Service, b.Service))
	})
	return all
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

// headline returns the words that follow the service's name in a headline: the
// state of the service, and since when it has been in this state.
func (v *serviceView) headline() sentence {
	switch {
	case v.Mood == "bad" && !v.Since.IsZero():
		return phrase("*"+serviceWords[v.State].since+"* since %v", v.Since)
	case v.State == serviceAnswers && !v.Back.IsZero():
		return phrase("accepts notifications again since %v", v.Back)
	}
	return v.state()
}

// state describes the state of the service, in words that can follow its name
// in a sentence.
func (v *serviceView) state() sentence {
	p := piece{Text: serviceWords[v.State].now}
	switch v.Mood {
	case "bad":
		p.Mood = "bad"
	case "wait":
		p.Mood = "late"
	}
	return sentence{p}
}

// lastError describes the latest error of a push service that has trouble. It
// returns nil if there was no reply.
func (v *serviceView) lastError() sentence {
	_, condition, _ := strings.Cut(v.Last, "/")
	switch {
	case unreached(condition):
		return phrase("This server could not reach the service (%v).%v", condition, quote(v.Said))
	case v.State == serviceSilent:
		return nil
	}
	return phrase("Its last answer was %v.%v", v.Last, quote(v.Said))
}

// explain explains the trouble of a push service. It compares the service with
// the others to find out whether the trouble is on this server.
func (v *serviceView) explain(all []serviceView) (s sentence) {
	switch v.State {
	case serviceSilent:
		s = v.lastError()
		othersAnswer := slices.ContainsFunc(all, func(o serviceView) bool {
			return o.Service != v.Service && o.Accepted > 0
		})
		if othersAnswer {
			s.then("Other push services answer, so this server’s own connection works. " +
				"The problem is at this push service, or on the way to it.")
		} else {
			s.then("No other push service has answered lately. " +
				"Check this server’s own connection first.")
		}
		s.then("This server keeps the notifications, and sends them when the service " +
			"answers again.")
	case serviceRefuses:
		s.then("The service answers, so the connection to it works. %v", v.lastError())
		if v.Off > 0 {
			s.then("This server has disabled *" + plural(v.Off, "device") +
				"* because of such answers. They get no notifications until they are " +
				"enabled again.")
		}
	default:
		if v.Said != "" {
			s.add("Its last error was %v, at %v.%v", v.Last, v.LastAt, quote(v.Said))
		}
	}
	return s
}
