package pushhttp

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"math/bits"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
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
	// silent counts the retried and failed publishes that had no answer. own
	// counts those that failed for a problem of their device.
	accepted, retried, failed, silent, own uint32
	answers                                latencies
	errors                                 map[string]uint32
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
	p.silent += o.silent
	p.own += o.own
	p.waited += o.waited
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

// latencies counts answers by their time. Element 0 counts the answers that
// took at most a quarter of a millisecond. The limit of each further element is
// twice that of the element before. The last element has no limit.
type latencies [24]uint32

func (l *latencies) add(took time.Duration) {
	l[min(bits.Len64(uint64((max(took, 1)-1)/quarter)), len(l)-1)]++
}

const quarter = 250 * time.Microsecond

// quantile returns an upper limit for the quantile q of the times. It is zero
// if there are no answers.
func (l *latencies) quantile(q float64) time.Duration {
	all := uint64(0)
	for _, n := range l {
		all += uint64(n)
	}
	left := int64(math.Ceil(float64(all) * q))
	for i, n := range l {
		if left -= int64(n); left <= 0 && all > 0 {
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
	for i, r := range [...]*ring{&s.ring, &s.fine} {
		length := int64([...]time.Duration{periodTime, fineTime}[i])
		last := till.UnixNano() / length
		for n := max(from.UnixNano()/length, last-periodCount+1); n <= last; n++ {
			r.writablePeriod(n).add(counts)
		}
	}
}

func periodOf(at time.Time) int64 { return at.UnixNano() / int64(periodTime) }

func startOf(n int64) time.Time { return time.Unix(0, n*int64(periodTime)).UTC() }

// writablePeriod returns period n. It clears an older period that used the same
// place.
func (s *ring) writablePeriod(n int64) *period {
	p := &s[uint64(n)%periodCount] // recordings may have times before 1970
	if p.start != n {
		*p = period{start: n}
	}
	return p
}

// readPeriod returns a copy of period n.
func (s *ring) readPeriod(n int64) period {
	if p := s[uint64(n)%periodCount]; p.start == n {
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

// sums contains the counts of a History.
type sums struct {
	all      series
	store    service       // the database, as if it were a push service
	takes    time.Duration // the average of its last calls
	slow     int64         // when the first slow call began, or zero
	lastSlow int64         // when the last slow call ended
	services map[string]*service
	reasons  map[decision]uint64 // since the start
	changes  []change            // oldest first
	lastWait int64               // the last time at which a user waited
}

type decision struct {
	rule   push.Rule
	reason push.Reason
}

// maxServices limits the number of push services. A limit is necessary, because
// clients choose the names of push services.
const maxServices = 256

// service contains the latest results of a push service.
type service struct {
	series
	used    int64  // the time of the latest reply
	error   string // the latest error
	said    string // the text of that error
	errorAt int64

	// The fields below describe the notifications since the last accepted one.

	failing int64    // when the first of them was sent
	silent  int64    // when the first of them without an answer was sent; 0 after an answer
	fails   int      // their number
	users   []string // their users, up to maxHit

	back    int64  // when the service accepted a notification again after trouble
	trouble string // the trouble in the latest change of the service
}

const (
	maxHit = 100
	// minFailures is the number of notifications that must fail in a row before
	// the push service counts as down. If the service has accepted a
	// notification in the last minutes, notifications of at least minFailures
	// users must have failed.
	minFailures = 3
)

// down reports whether the push service accepts nothing. Devices that are gone
// cause errors too, so a few errors within a minute are not enough.
func (s *service) down(now time.Time) bool {
	recent := s.sumOfLast(now, 2)
	return s.fails >= minFailures && (recent.accepted == 0 ||
		len(s.users) >= minFailures && now.Sub(fromNanos(s.failing)) >= time.Minute)
}

func (s *sums) service(name string, at time.Time) *service {
	v := s.services[name]
	if v == nil {
		if len(s.services) >= maxServices {
			oldest := slices.MinFunc(slices.Collect(maps.Keys(s.services)), func(a, b string) int {
				return cmp.Compare(s.services[a].used, s.services[b].used)
			})
			delete(s.services, oldest)
		}

		v = &service{}
		s.services[name] = v
	}
	v.used = at.UnixNano()
	return v
}

func (s *sums) decided(at time.Time, d *push.Decision) {
	p := s.all.writablePeriod(periodOf(at))
	p.events++
	for i := range d.Verdicts {
		v := &d.Verdicts[i]
		if v.Notify {
			p.notify++
		} else {
			p.skip++
		}
		s.reasons[decision{v.Rule, v.Reason}]++
	}
	if d.Reason != push.ReasonNone {
		s.reasons[decision{push.RuleNone, d.Reason}]++
	}
}

func (s *sums) replied(at time.Time, n *push.Notification, reply push.Reply, res push.Result,
	took time.Duration) {
	v := s.service(n.Service, at)
	var one period
	if !reply.Missing {
		one.answers.add(took)
	}
	switch res.Outcome {
	case push.OutcomeDropped, push.OutcomePostponed: // nothing was sent
		return
	case push.OutcomeAccepted:
		one.accepted = 1
		s.accepted(v, at, n.Service)
	case push.OutcomeTransient, push.OutcomeTooBig:
		one.retried = 1
	default:
		one.failed = 1
	}
	if one.accepted == 0 {
		v.error = strings.TrimPrefix(cut(reply.Type)+"/"+cut(reply.Condition), "/")
		v.errorAt, v.said = at.UnixNano(), reply.Detail
		one.errors = map[string]uint32{v.error: 1}
		if reply.Missing || unreached(reply.Condition) {
			one.silent = 1
		}
		if res.DeviceProblem {
			one.own = 1
		} else {
			s.failed(v, at, took, n.Service, n.Account, one.silent > 0)
		}
	}
	s.all.add(at, at, &one)
	v.add(at, at, &one)
}

// accepted records success of a push service or the database.
func (s *sums) accepted(v *service, at time.Time, name string) {
	v.failing, v.silent, v.fails, v.users = 0, 0, 0, v.users[:0]
	if v == &s.store && s.takes >= slowDatabase {
		s.recordTrouble(v, "became slow", s.slow, name)
	} else if v.trouble != "" {
		v.back = at.UnixNano()
		s.recordTrouble(v, "", v.back, name)
	}
}

// failed records an error of a push service or the database.
func (s *sums) failed(v *service, at time.Time, took time.Duration, name, account string, silent bool) {
	v.fails++
	sent := at.Add(-took).UnixNano()
	v.failing = cmp.Or(v.failing, sent)
	if v.silent = cmp.Or(v.silent, sent); !silent {
		v.silent = 0
	}
	if len(v.users) < maxHit && !slices.Contains(v.users, account) {
		v.users = append(v.users, account)
	}
	switch {
	case !v.down(at):
	case v.silent != 0:
		s.recordTrouble(v, "stopped answering", v.silent, name)
	default:
		s.recordTrouble(v, "began to refuse everything", v.failing, name)
	}
}

func (s *sums) stored(account string, at time.Time, took time.Duration, err error) {
	var one period
	one.answers.add(took)
	if err != nil && !errors.Is(err, push.ErrNotRegistered) {
		one.failed = 1
		s.failed(&s.store, at, took, "", account, true)
	} else {
		one.accepted = 1
		s.takes += (took - s.takes) / 16
		if took >= slowDatabase {
			s.slow, s.lastSlow = cmp.Or(s.slow, at.Add(-took).UnixNano()), at.UnixNano()
		} else if at.Sub(fromNanos(s.lastSlow)) >= time.Minute {
			// The average of a few very slow calls would stay high for long.
			s.takes, s.slow = took, 0
		} else if s.takes < slowDatabase {
			s.slow = 0
		}
		s.accepted(&s.store, at, "")
	}
	s.store.add(at, at, &one)
}

// waited counts a late notification, when its wait is over.
func (s *sums) waited(since, till time.Time) {
	s.lastWait = max(s.lastWait, till.UnixNano())
	s.all.add(since, till, &period{waited: 1})
}

// change is the start or end of trouble with a push service or the database, or
// says that devices were disabled.
type change struct {
	at      int64
	service string   // empty for the database
	trouble string   // empty if the trouble ended
	off     int      // the number of devices that were disabled, if any
	devices []string // some of these devices
}

const maxChanges = 64

func (s *sums) changed(c change) {
	s.changes = append(s.changes[max(len(s.changes)-maxChanges+1, 0):], c)
}

// recordTrouble records the start or end of trouble, unless the latest change
// says the same.
func (s *sums) recordTrouble(v *service, trouble string, at int64, name string) {
	if v.trouble != trouble {
		v.trouble = trouble
		s.changed(change{at: at, service: name, trouble: trouble})
	}
}

// gaveUp records that a device was disabled. It adds the device to a recent
// change of the same service, if there is one that does not count it yet.
func (s *sums) gaveUp(at int64, service, device string) {
	last := s.changes[max(len(s.changes)-4, 0):]
	i := slices.IndexFunc(last, func(c change) bool {
		return c.off > 0 && c.service == service && at-c.at < int64(time.Hour)
	})
	if i < 0 {
		s.changed(change{at: at, service: service, off: 1, devices: []string{device}})
	} else if c := &last[i]; !slices.Contains(c.devices, device) {
		c.off, c.devices = c.off+1, append(c.devices[:min(c.off, maxHit)], device)
	}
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
func (s *series) bars(now time.Time, title string, layers []string, values func(p *period) []uint32) bars {
	b := bars{Title: title, Unit: "in 5 minutes", Layers: make([]layer, len(layers))}
	last := periodOf(now)
	for n := last - periodCount + 1; n <= last; n++ {
		p := s.readPeriod(n)
		one := bar{startOf(n), int(periodTime / time.Second), values(&p)}
		for i, times := range one.Of {
			b.Layers[i] = layer{layers[i], b.Layers[i].Total + uint64(times)}
		}
		b.Bars = append(b.Bars, one)
	}
	return b
}

func (s *series) replies(now time.Time) bars {
	return s.bars(now, "Replies of push services", []string{"accepted", "tried again", "failed"},
		func(p *period) []uint32 { return []uint32{p.accepted, p.retried, p.failed} })
}
