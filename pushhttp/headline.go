package pushhttp

import (
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push"
)

type trouble struct{ Head, More sentence }

func summary(ts []trouble) (s sentence) {
	for _, t := range ts {
		s.then("%v.", t.Head)
		s.then("%v", t.More)
	}
	return s
}

// headline sets the headlines of the overview: the current problems, the worst
// first. If there are no problems, the headline says since when there have been
// none.
func (p *Handler) headline(v *overviewPage, services []serviceView, waiting []waiter, off *givenUp) {
	say := func(t trouble) { v.Troubles = append(v.Troubles, t) }
	if v.Cluster != nil {
		v.Troubles = v.Cluster.Troubles
	}
	if d := v.Database; d != nil && d.State != "answers" {
		say(d.trouble())
	}
	for _, own := range []bool{false, true} {
		if ws := slices.DeleteFunc(slices.Clone(waiting), func(w waiter) bool { return w.DeviceProblem != own }); len(ws) > 0 {
			say(p.waitingTrouble(ws))
		}
	}
	failing := make(map[string]bool)
	for i := range services {
		if s := &services[i]; s.Mood == "bad" && len(failing) < 4 {
			failing[s.Service] = true
			say(s.trouble())
		}
	}
	if t := off.trouble(v.Now, failing); t.Head != nil {
		say(t)
	}
	for _, h := range v.Hooks {
		if h.Hanging > 0 {
			say(trouble{phrase("*The server’s own function " + h.Hook + " does not finish*"),
				phrase(plural(h.Hanging, "call has", "calls have") +
					" not finished yet. Look at the server’s log, or ask the authors of the server.")})
		}
	}
	if len(v.Troubles) == 0 {
		say(p.allWell(v.Now, off))
	}
	if t, ok := p.differences(v); ok {
		v.Troubles = append([]trouble{t}, v.Troubles...)
	}
	v.First = summary(v.Troubles)
}

func (p *Handler) allWell(now time.Time, off *givenUp) (t trouble) {
	if _, known := p.cfg.Engine.(waitingEngine); !known {
		return trouble{phrase("No problem is known"), phrase(waitingUnknown)}
	}
	var well time.Time
	if h := p.cfg.History; h != nil {
		well = h.wellSince(now)
	}
	t.Head.add("All is well%v: nobody is waiting"+p.node(), sinceText(well))
	if n := len(off.all); n > 0 {
		t.More.add("This server has disabled %v, %v of them in the last 24 hours.",
			link{plural(n, "device"), "devices"}, off.count("", now.Add(-aDay)))
	}
	return t
}

// wellSince returns the end of the latest problem, or the start of the server.
// The result is not after now, although the replay of a trace goes on.
func (h *History) wellSince(now time.Time) time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := max(h.sums.lastWait, h.began().UnixNano())
	for _, c := range h.sums.changes {
		if c.trouble == "" && c.off == 0 {
			at = max(at, c.at)
		}
	}
	return fromNanos(min(at, now.UnixNano()))
}

func (d *databaseView) trouble() (t trouble) {
	now, since, more := "does not answer", "has not answered", "The server’s log shows the errors."
	if d.State == "slow" {
		now, since, more = "is slow", "has been slow", "An answer takes "+span(d.Takes)+" on average."
	}
	if t.Head = phrase("*The database " + now + "*"); !d.Since.IsZero() {
		t.Head = phrase("*The database "+since+"* since %v", d.Since)
	}
	t.More.then(more)
	t.More.then("Until this is repaired, some users get their notifications late.")
	if d.Deferred > 0 {
		t.More.then(plural(d.Deferred, "event is", "events are") + " waiting for the database.")
	}
	return t
}

func (p *Handler) waitingTrouble(waiting []waiter) (t trouble) {
	services := countDistinct(waiting, func(w waiter) string { return w.Service })
	n, oldest := countUsers(waiting), &waiting[0]
	t.Head.add("*" + plural(n, "user is", "users are") + " waiting*" + p.node() + " ")
	switch {
	case oldest.DeviceProblem:
		t.Head.say("because of a problem with the device")
	case services > 1:
		t.Head.say("for " + plural(services, "push service"))
	default:
		t.Head.add("for %v", link{oldest.Service, pageURL("service", "name", oldest.Service)})
	}
	t.Head.add(map[bool]string{true: ", the first"}[n > 1]+" since %v", oldest.Since)
	jid := p.shownJID(oldest.account)
	t.More.add(map[bool]string{true: "The users are %v", false: "The user is %v"}[n > 1], link{jid, accountAt(jid, time.Time{})})
	if n > 1 {
		t.More.add(" and %v", link{plural(n-1, "more user"), "waiting"})
	}
	t.More.say(". This server keeps their notifications and tries to send them again.")
	return t
}

// trouble returns a headline about a push service that refuses everything or
// does not answer.
func (v *serviceView) trouble() (t trouble) {
	if t.Head.add("%v %v", link{v.Service, v.Link}, v.headline()); v.Users > 0 {
		t.Head.say(", which affects " + plural(v.Users, "user"))
	}
	if v.Off > 0 {
		t.More.then("This server has disabled %v.",
			link{plural(v.Off, "device"), pageURL("devices", "q", v.Service)})
	}
	t.More.then("%v", v.lastError())
	return t
}

// trouble returns a headline if at least a tenth of all devices were disabled
// in the last day. Without a fault, only lost phones are disabled, which are
// far fewer. The argument failing contains the push services that have a
// headline of their own. Their devices are not counted.
func (g *givenUp) trouble(now time.Time, failing map[string]bool) (t trouble) {
	lately := slices.DeleteFunc(slices.Clone(g.all), func(r push.Registration) bool {
		return now.Sub(r.Health.Disabled) >= aDay || failing[r.Service]
	})
	n := len(lately)
	if n < minFailures || 10*n < g.devices {
		return t
	}
	of := map[bool]string{true: " of " + strconv.Itoa(g.devices)}[g.devices > 0]
	t.Head.add("*This server has disabled "+strconv.Itoa(n)+of+" devices* since %v", lately[n-1].Health.Disabled)
	if name := lately[0].Service; countDistinct(lately, func(r push.Registration) string { return r.Service }) == 1 {
		t.Head.add(", all at %v", link{name, pageURL("service", "name", name)})
	}
	t.More.add("Their push services no longer accept notifications for them. "+
		"The users must open the app to get notifications again. %v", link{"Show the devices and the reasons", "devices"})
	return t
}
