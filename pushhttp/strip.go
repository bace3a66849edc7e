package pushhttp

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// strip is a timeline of one device, usually for a day. It shows the state of
// the device and the result of each message.
type strip struct {
	Ground []stretch // the class is "connected", "asleep" or "off"
	Marks  []stripMark
}

type stripMark struct {
	X    percentage
	Sign string
	Call bool
	Tip  string
	Link string
}

// signs are the symbols for results. If there is no room for two signs, the
// strip shows the one that comes later in this list.
var signs = []string{"conn", "ok", "late", "wait", "stop"}

// maxMarks is the number of marks that fit on a strip.
const maxMarks = 96

// sign returns the sign for a result, or "" if the result has no sign. late is
// not zero if the notification was accepted late.
func sign(m Mark, late time.Duration) string {
	if late > 0 {
		return "late"
	}
	return marks[m].sign
}

func (a *accountInfo) strips(v *accountPage) map[push.Key]*strip {
	ax, t := &v.Axis.axis, newTracker(a.lines, &a.status)
	strips := make(map[push.Key]*strip)
	for i := range v.Devices {
		strips[v.Devices[i].key()] = new(strip)
	}
	x := percentage(0)
	extend := func(till time.Time) { // draws the current states from x until the given time
		end := min(ax.at(till), 100)
		for k, s := range strips {
			if state := t.state(k); state != "" && end > x {
				s.Ground = appendStretch(s.Ground, stretch{X: x, W: end - x, Class: state})
			}
		}
		x = max(x, end)
	}
	for i := range a.lines {
		if l := &a.lines[i]; l.kind == isChange || l.kind == isEvent && l.event.Subject().ID != "" {
			extend(l.at())
			t.follow(l)
		}
	}
	extend(ax.Till)
	for _, m := range a.messages {
		for _, f := range m.deliveries {
			if s := strips[f.key]; s != nil && !m.at.Before(ax.From) && !m.at.After(ax.Till) {
				a.mark(s, ax.at(m.at), f)
			}
		}
	}
	return strips
}

func (a *accountInfo) mark(s *strip, x percentage, f *delivery) {
	m := f.of
	w, _ := f.outcome()
	k := stripMark{X: x, Sign: sign(w.mark, f.lateness()), Call: m.kind == "call"}
	if k.Sign == "" || m.silent && w.mark != MarkFailed { // the ground shows when a device was off
		return
	}
	if n := len(s.Marks); n > 0 && x-s.Marks[n-1].X < 100.0/maxMarks {
		if d := slices.Index(signs, k.Sign) - slices.Index(signs, s.Marks[n-1].Sign); d < 0 ||
			d == 0 && !k.Call {
			return
		}
		s.Marks = s.Marks[:n-1]
	}
	k.Tip = clock(m.at) + " UTC " + kindLabel(m.kind) + ": " + f.label()
	if k.Sign != "ok" && k.Sign != "conn" {
		k.Link = a.messageLink(m)
	}
	s.Marks = append(s.Marks, k)
}
