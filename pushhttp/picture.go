package pushhttp

import (
	"slices"
	"time"
)

// picture is the chart on the overview. Its rows share one time axis. They show
// the waiting users, the accepted notifications, and the states of the push
// services and of this server.
type picture struct {
	axis
	Since  *mark // when the oldest waiting message arrived
	Groups []group
}

type group struct {
	Name string
	Rows []pictureRow
}

// pictureRow is a row with a name, a chart and the current value.
type pictureRow struct {
	Name, Link, Note string
	// Kind is "steps", "bars" or "states".
	Kind               string
	Parts              []stretch
	Figure, FigureNote sentence
}

// picture adds the chart and the changes to the overview.
func (p *Handler) picture(v *overviewPage, waiting []waiter, off *givenUp) {
	h := p.cfg.History
	if h == nil {
		return
	}
	resumed := p.resumed()
	h.mu.Lock()
	defer h.mu.Unlock()
	pic := &picture{axis: axisOf(h.began(), v.Now, periodCount*periodTime)}
	if len(waiting) > 0 && waiting[0].Since.After(pic.From) {
		pic.Since = &mark{X: pic.at(waiting[0].Since)}
	}
	services, server := group{Name: "Push services"}, group{Name: "This server"}
	sums := p.serviceSums()
	for i := range v.Services {
		if s := sums[v.Services[i].Service]; s != nil {
			services.Rows = append(services.Rows, pic.service(&s.series, &v.Services[i]))
		}
	}
	running := pictureRow{Name: "Running", Kind: "states", Parts: []stretch{{W: 100, Class: "ok"}},
		Figure: phrase("since %v", h.latestRun().started.Round(0).UTC())}
	if c := v.Cluster; c != nil {
		running.Link, running.FigureNote = "#cluster", phrase(c.Running)
	}
	server.Rows = append(server.Rows, running)
	if v.Database != nil {
		server.Rows = append(server.Rows, pic.database(&h.sums.store.series, v.Database))
	}
	pic.Groups = []group{{Rows: []pictureRow{pic.waiting(h, waiting), pic.accepted(h)}},
		services, server}
	if v.Database != nil && v.Database.State != "answers" { // trouble comes first
		pic.Groups[1], pic.Groups[2] = server, services
	}
	pic.Groups = slices.DeleteFunc(pic.Groups, func(g group) bool { return len(g.Rows) == 0 })
	v.Picture, v.Changes = pic, p.changeViews(resumed, off)
}

// waiting draws the number of late notifications. The History counts a
// notification only when its wait is over, so this method adds the
// notifications that still wait.
func (pic *picture) waiting(h *History, waiting []waiter) pictureRow {
	r := pictureRow{Name: "Waiting", Kind: "steps", Figure: phrase("nobody")}
	if n := countUsers(waiting); n > 0 {
		r.Figure = phrase("*" + plural(n, "user") + "*")
	}
	r.Parts, _, _ = pic.columns(&h.sums.all, 32, part{"waits", "waited", func(p *drawnPeriod) uint32 {
		n := p.waited
		for i := range waiting {
			if waiting[i].Since.Before(p.end) {
				n++
			}
		}
		return n
	}})
	return r
}

func (pic *picture) accepted(h *History) pictureRow {
	parts, most, all := pic.columns(&h.sums.all, 64,
		part{"accepted", "accepted", func(p *drawnPeriod) uint32 { return p.accepted }})
	r := pictureRow{Name: "Accepted", Note: "in the last " + pic.Span, Kind: "bars", Parts: parts,
		Figure: phrase(plural(int(all), "notification"))}
	if most < all {
		r.FigureNote = phrase("up to %v in a column", int(most))
	}
	return r
}

// state returns the state of a push service or the database in a period.
func (r *period) state() string {
	switch failed := r.notAccepted() - r.own; {
	case r.accepted > 0 && failed > 0 && failed*5 >= r.accepted:
		return "some"
	case r.accepted > 0:
		return "ok"
	case r.silent*2 > failed:
		return "silent"
	case failed > 0:
		return "refuses"
	}
	return "nothing"
}

func (pic *picture) service(s *series, v *serviceView) pictureRow {
	r := pictureRow{Name: v.Service, Link: v.Link, Kind: "states", Figure: v.state()}
	r.Parts = pic.states(s, func(p *drawnPeriod) string {
		switch {
		case v.Mood != "bad" || v.Since.IsZero() || !p.end.After(v.Since):
			return p.state()
		case v.State == "does not answer":
			return "silent"
		}
		return "refuses"
	})
	if v.Mood == "bad" {
		r.FigureNote = sinceText(v.Since)
	} else if v.State == "answers" && v.P50 != "–" {
		r.FigureNote = phrase("half within " + v.P50)
	}
	return r
}

func (pic *picture) database(store *series, v *databaseView) pictureRow {
	r := pictureRow{Name: "Database", Kind: "states", Figure: phrase(v.State)}
	if v.State != "answers" {
		r.Figure, r.FigureNote = phrase("*"+v.State+"*"), sinceText(v.Since)
	}
	r.Parts = pic.states(store, func(p *drawnPeriod) string {
		now := v.State != "answers" && !v.Since.IsZero() && p.end.After(v.Since)
		switch state := p.state(); {
		case now && v.State == "slow":
			return "slow"
		case now, state == "refuses":
			return "silent"
		case p.answers.quantile(.5) > 2*slowDatabase:
			return "slow"
		default:
			return state
		}
	})
	return r
}

// servicePicture is the chart of a push service's replies.
type servicePicture struct {
	axis
	Parts []stretch
	Most  uint32 // notifications in the highest column
}

func (s *series) picture(now, historyStart time.Time) *servicePicture {
	p := &servicePicture{axis: axisOf(historyStart, now, periodCount*periodTime)}
	p.Parts, p.Most, _ = p.columns(s, 100,
		part{"accepted", "accepted", func(p *drawnPeriod) uint32 { return p.accepted }},
		part{"refused", "not accepted", func(p *drawnPeriod) uint32 { return p.notAccepted() - p.silent }},
		part{"silent", "not answered", func(p *drawnPeriod) uint32 { return p.silent }})
	return p
}
