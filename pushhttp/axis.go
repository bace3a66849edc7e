package pushhttp

import (
	"strconv"
	"time"
)

// axis is the time axis of a chart, from left to right. In charts, x is in per
// cent and y in pixels. So a chart fits every width, and its text keeps its
// size.
type axis struct {
	From, Till time.Time
	Span       string // its length in words
	Marks      []mark
}

// mark is a time that is written below or above a chart.
type mark struct {
	X    percentage
	At   time.Time
	Text string
	// Wide is set if the mark is shown only on wide screens.
	Wide bool
}

// axisTo returns an axis that ends at till. Its length is at least the given
// one, but not more than a day.
func axisTo(till time.Time, length time.Duration) axis {
	all := []struct {
		length, every time.Duration
		name          string
	}{
		{15 * time.Minute, 5 * time.Minute, "15 minutes"}, {time.Hour, 10 * time.Minute, "hour"},
		{3 * time.Hour, 30 * time.Minute, "3 hours"},
		{6 * time.Hour, time.Hour, "6 hours"}, {12 * time.Hour, 2 * time.Hour, "12 hours"},
		{24 * time.Hour, 3 * time.Hour, "24 hours"},
	}
	for len(all) > 1 && all[0].length < length {
		all = all[1:]
	}
	a := axis{From: till.Add(-all[0].length), Till: till, Span: all[0].name}
	for t := a.From.UTC().Truncate(all[0].every).Add(all[0].every); a.at(t) < 90; t = t.Add(all[0].every) {
		m := mark{X: a.at(t), At: t, Text: t.Format("15:04"), Wide: len(a.Marks)%2 == 1}
		if m.Text == "00:00" {
			m.Text = t.Format("2 Jan")
		}
		a.Marks = append(a.Marks, m)
	}
	return a
}

type percentage float64

func (p percentage) String() string {
	return strconv.FormatFloat(min(max(float64(p), 0), 100), 'f', 2, 64) + "%"
}

func (a *axis) at(t time.Time) percentage {
	return percentage(float64(t.Sub(a.From)) / float64(a.Till.Sub(a.From)) * 100)
}

// stretch is a rectangle in a chart. X is its left end, and W its width. Y and
// H are set only for columns. Tip describes the stretch in words.
type stretch struct {
	X, W  percentage
	Class string
	Y, H  float64
	Tip   string
}

// End returns the right end.
func (s stretch) End() percentage { return s.X + s.W }

func (a *axis) stretch(from, till time.Time, class string) stretch {
	x := max(a.at(from), 0)
	return stretch{X: x, W: max(min(a.at(till), 100)-x, 0), Class: class}
}

// period returns a stretch for the period with number n. The stretch does not
// begin before the time kept.
func (a *axis) period(n int64, historyStart time.Time, class string) stretch {
	from := startOf(n)
	if from.Before(historyStart) {
		from = historyStart
	}
	return a.stretch(from, startOf(n+1), class)
}

// eachPeriod calls f with the periods of the axis, oldest first. historyStart
// is the start of the history. For the earlier periods, the method returns one
// stretch.
func (a *axis) eachPeriod(historyStart time.Time, f func(n int64)) (unkept []stretch) {
	first := max(periodOf(a.From), periodOf(historyStart))
	for n := first; n <= periodOf(a.Till); n++ {
		f(n)
	}
	if s := a.stretch(a.From, historyStart, "unkept"); s.W > 0 {
		s.Tip = "not kept"
		return []stretch{s}
	}
	return nil
}

// states draws the state of each period. Successive periods with the same state
// become one stretch.
func (a *axis) states(historyStart time.Time, state func(n int64) string) []stretch {
	var parts []stretch
	unkept := a.eachPeriod(historyStart, func(n int64) {
		s := a.period(n, historyStart, state(n))
		if last := len(parts) - 1; last >= 0 && parts[last].Class == s.Class {
			parts[last].W = s.End() - parts[last].X
		} else {
			parts = append(parts, s)
		}
	})
	return append(unkept, parts...)
}

// part is one layer of a column chart. The chart has a column for each period.
// value returns the layer's value for a period.
type part struct {
	class, word string
	value       func(p *period) uint32
}

// columns draws a column for each period, with the layers on top of each other.
// It also returns the value of the highest column.
func (a *axis) columns(s *series, historyStart time.Time, height float64,
	layers ...part) (drawn []stretch, most uint32) {
	drawn = a.eachPeriod(historyStart, func(n int64) {
		p, sum := s.readPeriod(n), uint32(0)
		for _, l := range layers {
			sum += l.value(&p)
		}
		most = max(most, sum)
	})
	for i := range drawn {
		drawn[i].H = height
	}
	a.eachPeriod(historyStart, func(n int64) {
		p, y := s.readPeriod(n), height
		for _, l := range layers {
			if times := l.value(&p); times > 0 {
				c := a.period(n, historyStart, l.class)
				c.H = float64(times) / float64(most) * height
				y -= c.H
				c.Y, c.Tip = y, startOf(n).Format("15:04 UTC: ")+strconv.Itoa(int(times))+" "+l.word
				drawn = append(drawn, c)
			}
		}
	})
	return drawn, most
}
