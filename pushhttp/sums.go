package pushhttp

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains what a History counts about all accounts together. h.mu
// must be held for everything in it.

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
	if s.fails < minFailures {
		return false
	}
	if s.sumOfLast(now, 2).accepted == 0 {
		return true
	}
	return len(s.users) >= minFailures && now.Sub(fromNanos(s.failing)) >= time.Minute
}

// service returns the results of a push service that has replied at the given
// time. If there are too many services, it forgets the least recently used one.
func (s *sums) service(name string, at time.Time) *service {
	v := s.services[name]
	if v == nil {
		if len(s.services) >= maxServices {
			names := slices.Collect(maps.Keys(s.services))
			oldest := slices.MinFunc(names, func(a, b string) int {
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

// replied counts the end of a publish.
func (s *sums) replied(
	at time.Time, n *push.Notification, reply push.Reply, res push.Result, took time.Duration,
) {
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
		v.errorAt = at.UnixNano()
		v.said = reply.Detail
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
	v.failing = 0
	v.silent = 0
	v.fails = 0
	v.users = v.users[:0]
	if v == &s.store && s.takes >= slowDatabase {
		s.recordTrouble(v, "became slow", s.slow, name)
	} else if v.trouble != "" {
		v.back = at.UnixNano()
		s.recordTrouble(v, "", v.back, name)
	}
}

// failed records an error of a push service or the database.
func (s *sums) failed(
	v *service, at time.Time, took time.Duration, name, account string, silent bool,
) {
	v.fails++
	sent := at.Add(-took).UnixNano()
	v.failing = cmp.Or(v.failing, sent)
	if silent {
		v.silent = cmp.Or(v.silent, sent)
	} else {
		v.silent = 0
	}
	if len(v.users) < maxHit && !slices.Contains(v.users, account) {
		v.users = append(v.users, account)
	}
	if !v.down(at) {
		return
	}
	if silent {
		s.recordTrouble(v, "stopped answering", v.silent, name)
	} else {
		s.recordTrouble(v, "began to refuse everything", v.failing, name)
	}
}

// stored counts a call of the Store.
func (s *sums) stored(account string, at time.Time, took time.Duration, err error) {
	var one period
	one.answers.add(took)
	if err != nil && !errors.Is(err, push.ErrNotRegistered) {
		one.failed = 1
		s.failed(&s.store, at, took, "", account, true)
	} else {
		one.accepted = 1
		s.timeStore(at, took)
		s.accepted(&s.store, at, "")
	}
	s.store.add(at, at, &one)
}

// timeStore records how long a successful call of the Store took.
func (s *sums) timeStore(at time.Time, took time.Duration) {
	s.takes += (took - s.takes) / 16
	switch {
	case took >= slowDatabase:
		s.slow = cmp.Or(s.slow, at.Add(-took).UnixNano())
		s.lastSlow = at.UnixNano()
	case at.Sub(fromNanos(s.lastSlow)) >= time.Minute:
		// The average of a few very slow calls would stay high for long.
		s.takes = took
		s.slow = 0
	case s.takes < slowDatabase:
		s.slow = 0
	}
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

// changed adds a change, and removes the oldest one if there are too many.
func (s *sums) changed(c change) {
	if len(s.changes) == maxChanges {
		s.changes = s.changes[1:]
	}
	s.changes = append(s.changes, c)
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
		return
	}
	if c := &last[i]; !slices.Contains(c.devices, device) {
		c.devices = append(c.devices[:min(c.off, maxHit)], device)
		c.off++
	}
}
