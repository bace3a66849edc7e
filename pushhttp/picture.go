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
	Since  *mark // when the oldest waiting notification was due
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

// picture returns the chart of the overview. History.mu must be held.
func (p *Handler) picture(v *overviewPage, waiting []waiter) *picture {
	h := p.cfg.History
	pic := &picture{axis: axisOf(h.began(), v.Now, periodCount*periodTime)}
	if len(waiting) > 0 && waiting[0].Since.After(pic.From) {
		pic.Since = &mark{X: pic.at(waiting[0].Since)}
	}
	users := group{Rows: []pictureRow{pic.waiting(h, waiting), pic.accepted(h)}}

	services := group{Name: "Push services"}
	sums := p.serviceSums()
	for i := range v.Services {
		if s := sums[v.Services[i].Service]; s != nil {
			services.Rows = append(services.Rows, pic.service(&s.series, &v.Services[i]))
		}
	}

	server := group{Name: "This server", Rows: []pictureRow{runningRow(h, v.Cluster)}}
	if v.Database != nil {
		server.Rows = append(server.Rows, pic.database(&h.sums.store.series, v.Database))
	}

	pic.Groups = []group{users, services, server}
	if v.Database != nil && v.Database.State != databaseAnswers { // trouble comes first
		pic.Groups = []group{users, server, services}
	}
	pic.Groups = slices.DeleteFunc(pic.Groups, func(g group) bool { return len(g.Rows) == 0 })
	return pic
}

// runningRow returns the row that says since when the server has been running.
// The cluster can be nil.
func runningRow(h *History, cluster *clusterView) pictureRow {
	r := pictureRow{
		Name:   "Running",
		Kind:   "states",
		Parts:  []stretch{{W: 100, Class: "ok"}},
		Figure: phrase("since %v", h.latestRun().started.Round(0).UTC()),
	}
	if cluster != nil {
		r.Link = "#cluster"
		r.FigureNote = phrase(cluster.Running)
	}
	return r
}

// waiting draws the number of late notifications. The History counts a
// notification only when its wait is over, so this method adds the
// notifications that still wait.
func (pic *picture) waiting(h *History, waiting []waiter) pictureRow {
	r := pictureRow{Name: "Waiting", Kind: "steps", Figure: phrase("nobody")}
	if n := countUsers(waiting); n > 0 {
		r.Figure = phrase("*" + plural(n, "user") + "*")
	}
	count := func(p *drawnPeriod) uint32 {
		n := p.waited
		for i := range waiting {
			if waiting[i].Since.Before(p.end) {
				n++
			}
		}
		return n
	}
	r.Parts, _, _ = pic.columns(&h.sums.all, 32, part{"waits", "waited", count})
	return r
}

// accepted draws the number of accepted notifications.
func (pic *picture) accepted(h *History) pictureRow {
	parts, most, all := pic.columns(&h.sums.all, 64,
		part{"accepted", "accepted", func(p *drawnPeriod) uint32 { return p.accepted }})
	r := pictureRow{
		Name:   "Accepted",
		Note:   "in the last " + pic.Span,
		Kind:   "bars",
		Parts:  parts,
		Figure: phrase(plural(int(all), "notification")),
	}
	if most < all {
		r.FigureNote = phrase("up to %v in a column", int(most))
	}
	return r
}

// state returns the state of a push service or the database in a period.
func (p *period) state() string {
	failed := p.notAccepted() - p.own
	switch {
	case p.accepted > 0 && failed*5 >= p.accepted:
		return "some"
	case p.accepted > 0:
		return "ok"
	case failed == 0:
		return "nothing"
	case p.faults[faultUnreached]*2 > failed:
		return "unreached"
	case (p.unanswered()+p.faults[faultUnreached])*2 > failed:
		return "silent"
	}
	return "refuses"
}

// service draws the states of a push service.
func (pic *picture) service(s *series, v *serviceView) pictureRow {
	r := pictureRow{Name: v.Service, Link: v.Link, Kind: "states", Figure: v.state()}
	r.Parts = pic.states(s, func(p *drawnPeriod) string {
		if v.Mood == "bad" && !v.Since.IsZero() && p.end.After(v.Since) {
			return serviceWords[v.State].drawn
		}
		return p.state()
	})
	if v.Mood == "bad" {
		r.FigureNote = sinceText(v.Since)
	} else if v.State == serviceAnswers && v.P50 != "–" {
		r.FigureNote = phrase("half within " + v.P50)
	}
	return r
}

// database draws the states of the database.
func (pic *picture) database(store *series, v *databaseView) pictureRow {
	r := pictureRow{Name: "Database", Kind: "states", Figure: phrase(v.State)}
	if v.State != databaseAnswers {
		r.Figure = phrase("*" + v.State + "*")
		r.FigureNote = sinceText(v.Since)
	}
	r.Parts = pic.states(store, func(p *drawnPeriod) string {
		inTrouble := v.State != databaseAnswers && !v.Since.IsZero() && p.end.After(v.Since)
		switch {
		case inTrouble && v.State == databaseSlow:
			return "slow"
		case inTrouble, p.state() == "refuses":
			return "silent"
		case p.answers.quantile(.5) > 2*slowDatabase:
			return "slow"
		}
		return p.state()
	})
	return r
}

// servicePicture is the chart of a push service's replies.
type servicePicture struct {
	axis
	Parts []stretch
	Most  uint32 // notifications in the highest column
}

// picture returns the chart of a push service's replies.
func (s *series) picture(now, historyStart time.Time) *servicePicture {
	accepted := func(p *drawnPeriod) uint32 { return p.accepted }
	refused := func(p *drawnPeriod) uint32 { return p.faults[faultRefused] }
	p := &servicePicture{axis: axisOf(historyStart, now, periodCount*periodTime)}
	p.Parts, p.Most, _ = p.columns(s, 100,
		part{"accepted", "accepted", accepted},
		part{"refused", "refused", refused},
		part{"silent", "not answered", (*drawnPeriod).unanswered},
		part{"unreached", "did not reach the service", (*drawnPeriod).unsent})
	return p
}
