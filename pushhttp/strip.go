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
	grounds := make(map[push.Key]stretch) // the latest stretch of each strip, without its end
	turn := func(at time.Time) {          // ends the stretches of devices whose state has changed
		for k, s := range strips {
			was, is := grounds[k], t.state(k)
			if is == was.Class && at.Before(ax.Till) {
				continue
			}
			if was.W = min(ax.at(at), 100) - was.X; was.Class != "" && was.W > 0 {
				s.Ground = append(s.Ground, was)
			}
			grounds[k] = stretch{X: max(ax.at(at), 0), Class: is}
		}
	}
	for i := range v.Devices {
		strips[v.Devices[i].key()] = new(strip)
	}
	turn(ax.From)
	for i := range a.lines {
		if l := &a.lines[i]; l.at().Before(ax.Till) &&
			(l.kind == isChange || l.kind == isEvent && l.event.Subject().ID != "") {
			t.follow(l)
			turn(l.at())
		}
	}
	turn(ax.Till)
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
