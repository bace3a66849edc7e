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

// markIntervals are the possible times between two marks.
var markIntervals = []time.Duration{
	time.Second, 2 * time.Second, 5 * time.Second, 15 * time.Second, 30 * time.Second,
	time.Minute, 2 * time.Minute, 5 * time.Minute, 15 * time.Minute, 30 * time.Minute,
	time.Hour, 2 * time.Hour, 6 * time.Hour,
}

// axisOf returns an axis for the time from the start of the history until till.
// The axis is at least a second long, and not longer than limit.
func axisOf(historyStart, till time.Time, limit time.Duration) axis {
	length := min(max(till.Sub(historyStart), time.Second), limit)
	a := axis{From: till.Add(-length), Till: till, Span: span(length.Round(time.Second))}
	var every time.Duration
	for _, every = range markIntervals {
		if length <= 5*every {
			break
		}
	}
	layout := time.TimeOnly
	if every >= time.Minute {
		layout = "15:04"
	}
	// On a phone, a time needs the outer 8 % of the axis, and the word at its
	// end another 10 %.
	for t := a.From.UTC().Truncate(every); a.at(t) < 82; t = t.Add(every) {
		m := mark{X: a.at(t), At: t, Text: t.Format(layout), Wide: len(a.Marks)%2 == 1}
		if m.Text == "00:00" {
			m.Text = t.Format("2 Jan")
		}
		if m.X > 8 {
			a.Marks = append(a.Marks, m)
		}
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

// drawnPeriod is a period with its place on an axis.
type drawnPeriod struct {
	period
	stretch
	end time.Time
}

// periods returns the periods of s on the axis, oldest first. It returns the
// short periods if they cover the whole axis.
func (a *axis) periods(s *series) (all []drawnPeriod) {
	r := &s.ring
	length := periodTime
	if a.Till.Sub(a.From) < (periodCount-1)*fineTime {
		r = &s.fine
		length = fineTime
	}
	for t := a.From.UTC().Truncate(length); !t.After(a.Till); t = t.Add(length) {
		end := t.Add(length)
		x := max(a.at(t), 0)
		all = append(all, drawnPeriod{
			period: r.readPeriod(t.UnixNano() / int64(length)),
			stretch: stretch{
				X:   x,
				W:   min(a.at(end), 100) - x,
				Tip: clock(t) + " to " + clock(end) + " UTC: ",
			},
			end: end,
		})
	}
	return all
}

// appendStretch appends s, or lengthens the last stretch if s continues it.
func appendStretch(all []stretch, s stretch) []stretch {
	if len(all) > 0 {
		last := &all[len(all)-1]
		touches := s.X-last.End() < 1e-9
		if touches && last.Class == s.Class {
			last.W = s.End() - last.X
			return all
		}
	}
	return append(all, s)
}

// states draws the state of each period.
func (a *axis) states(s *series, state func(p *drawnPeriod) string) (parts []stretch) {
	for _, p := range a.periods(s) {
		parts = appendStretch(parts, stretch{X: p.X, W: p.W, Class: state(&p)})
	}
	return parts
}

// part is one layer of a column chart. The chart has a column for each period.
// value returns the layer's value for a period.
type part struct {
	class, word string
	value       func(p *drawnPeriod) uint32
}

// columns draws a column for each period, with the layers on top of each other.
// It also returns the value of the highest column, and the sum of all.
func (a *axis) columns(
	s *series, height float64, layers ...part,
) (drawn []stretch, most, all uint32) {
	for _, p := range a.periods(s) {
		sum := uint32(0)
		for _, l := range layers {
			times := l.value(&p)
			if times == 0 {
				continue
			}
			sum += times
			drawn = append(drawn, stretch{
				X:     p.X,
				W:     p.W,
				Class: l.class,
				Y:     float64(sum),
				H:     float64(times),
				Tip:   p.Tip + strconv.Itoa(int(times)) + " " + l.word,
			})
		}
		most = max(most, sum)
		all += sum
	}
	// Convert the counts to pixels, now that the highest column is known.
	for i, c := range drawn {
		drawn[i].Y = height - c.Y/float64(most)*height
		drawn[i].H = c.H / float64(most) * height
	}
	return drawn, most, all
}
