package pushhttp

import (
	"math"
	"math/bits"
	"time"
)

// A History counts what happens in periods of five minutes, and keeps the
// counts for six hours. h.mu must be held for everything in this file.

const (
	periodTime  = 5 * time.Minute
	periodCount = 72
	// fineTime is the length of the periods for the charts of a young history.
	fineTime = 5 * time.Second
	// recentPeriods is the number of periods that determine the state of a push
	// service. The current period is one of them.
	recentPeriods = 4
)

// period contains the counts for five minutes, or for fineTime. The counts
// concern all push services, one push service, or the database.
type period struct {
	start int64 // in periods since 1970

	events       uint32
	notify, skip uint32 // decisions to notify a device, and not to
	calls        uint32 // notifications of calls
	waited       uint32 // notifications that were late

	// These fields count the results of publishes, or of calls of the Store.
	// faults counts the retried and failed publishes by their fault. own counts
	// those whose failure says nothing about the push service.
	accepted, retried, failed, own uint32
	faults                         [faultUnsendable + 1]uint32
	answers                        latencies
	errors                         map[string]uint32
}

// maxErrors limits the different errors in a period.
const maxErrors = 6

func (p *period) add(o *period) {
	p.events += o.events
	p.notify += o.notify
	p.skip += o.skip
	p.calls += o.calls
	p.accepted += o.accepted
	p.retried += o.retried
	p.failed += o.failed
	p.own += o.own
	p.waited += o.waited
	for i, n := range o.faults {
		p.faults[i] += n
	}
	for i, n := range o.answers {
		p.answers[i] += n
	}
	for text, times := range o.errors {
		if p.errors == nil {
			p.errors = make(map[string]uint32)
		}
		if p.errors[text] == 0 && len(p.errors) >= maxErrors {
			text = "others"
		}
		p.errors[text] += times
	}
}

func (p *period) notAccepted() uint32 { return p.retried + p.failed }

// unanswered returns the number of publishes that were sent, but had no answer.
func (p *period) unanswered() uint32 { return p.faults[faultSilent] + p.faults[faultNoWayBack] }

// unsent returns the number of publishes that did not get to the push service.
func (p *period) unsent() uint32 { return p.faults[faultUnreached] + p.faults[faultUnsendable] }

// latencies counts answers by their time. Element 0 counts the answers that
// took at most a quarter of a millisecond. The limit of each further element is
// twice that of the element before. The last element has no limit.
type latencies [24]uint32

// add counts an answer.
func (l *latencies) add(took time.Duration) {
	quarters := max(took-1, 0) / quarter
	l[min(bits.Len64(uint64(quarters)), len(l)-1)]++
}

const quarter = 250 * time.Microsecond

// quantile returns an upper limit for the quantile q of the times. It is zero
// if there are no answers.
func (l *latencies) quantile(q float64) time.Duration {
	all := uint64(0)
	for _, n := range l {
		all += uint64(n)
	}
	if all == 0 {
		return 0
	}
	left := int64(math.Ceil(float64(all) * q))
	for i, n := range l {
		left -= int64(n)
		if left <= 0 {
			return quarter << i
		}
	}
	return 0
}

// text returns an upper limit for the quantile q of the times.
func (l *latencies) text(q float64) string {
	if limit := l.quantile(q); limit > 0 {
		return span(max(limit, time.Millisecond))
	}
	return "–"
}

// ring contains the latest periods of one length.
type ring [periodCount]period

// series contains the periods of the last six hours, and shorter periods for
// the last six minutes.
type series struct {
	ring
	fine ring
}

// add adds counts to all periods between two times.
func (s *series) add(from, till time.Time, counts *period) {
	s.ring.addBetween(from, till, periodTime, counts)
	s.fine.addBetween(from, till, fineTime, counts)
}

// addBetween adds counts to all periods between two times. The periods of r
// have the given length.
func (r *ring) addBetween(from, till time.Time, length time.Duration, counts *period) {
	last := till.UnixNano() / int64(length)
	first := max(from.UnixNano()/int64(length), last-periodCount+1)
	for n := first; n <= last; n++ {
		r.writablePeriod(n).add(counts)
	}
}

func periodOf(at time.Time) int64 { return at.UnixNano() / int64(periodTime) }
func startOf(n int64) time.Time   { return time.Unix(0, n*int64(periodTime)).UTC() }

// writablePeriod returns period n. It clears an older period that used the same
// place.
func (r *ring) writablePeriod(n int64) *period {
	p := &r[uint64(n)%periodCount] // recordings may have times before 1970
	if p.start != n {
		*p = period{start: n}
	}
	return p
}

// readPeriod returns a copy of period n.
func (r *ring) readPeriod(n int64) period {
	if p := r[uint64(n)%periodCount]; p.start == n {
		return p
	}
	return period{start: n}
}

// sumOfLast returns the sum of the given number of periods up to now.
func (s *series) sumOfLast(now time.Time, periods int) (sum period) {
	sum.start = periodOf(now) - int64(periods) + 1
	for i := range int64(periods) {
		sum.add(new(s.readPeriod(sum.start + i)))
	}
	return sum
}

type bars struct {
	Title  string  `json:"title"`
	Unit   string  `json:"unit"`
	Layers []layer `json:"layers"`
	Bars   []bar   `json:"bars"`
}

type layer struct {
	Name  string `json:"name"`
	Total uint64 `json:"total"`
}

type bar struct {
	At      time.Time `json:"at"`
	Seconds int       `json:"seconds"`
	Of      []uint32  `json:"of"` // by layer
}

// bars returns a bar chart with a bar for each period. For each period, values
// returns one value for each layer.
func (s *series) bars(
	now time.Time, title string, layers []string, values func(p *period) []uint32,
) bars {
	b := bars{Title: title, Unit: "in 5 minutes"}
	for _, name := range layers {
		b.Layers = append(b.Layers, layer{Name: name})
	}
	last := periodOf(now)
	for n := last - periodCount + 1; n <= last; n++ {
		p := s.readPeriod(n)
		one := bar{At: startOf(n), Seconds: int(periodTime / time.Second), Of: values(&p)}
		for i, times := range one.Of {
			b.Layers[i].Total += uint64(times)
		}
		b.Bars = append(b.Bars, one)
	}
	return b
}

func (s *series) replies(now time.Time) bars {
	return s.bars(now, "Replies of push services", []string{"accepted", "tried again", "failed"},
		func(p *period) []uint32 { return []uint32{p.accepted, p.retried, p.failed} })
}
