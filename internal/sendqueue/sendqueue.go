// Package sendqueue decides which notification is sent next to one push
// service. It has no clock, goroutines or locks.
//
// A service can ignore some devices and answer for all others. Such a publish
// keeps its slot for half a minute. Three rules keep it from delaying others:
//
//   - Notifications wait in lanes. The lanes whose publishes are likely to be
//     slow come last, and cannot use all slots.
//   - A publish loses its slot when the service answers a much later one.
//   - If all slots are stuck, the newest first try is sent nevertheless, once a
//     second. Its reply shows that the service works.
//
// A publish can also be slow before it is sent, because it waits for the host's
// code. It then lends its slot, and gets the next free one when it is ready.
package sendqueue

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/deadline"
)

// A Lane contains one kind of notification. Lower lanes go first.
type Lane uint8

const (
	// Call is for a phone call or its end. It has slots of its own, and is also
	// sent to a broken service.
	Call Lane = iota
	// Known is for a device for which the service has accepted a publish.
	Known
	// Further is for a device for which the service has answered a moment ago.
	// Some services then hold their reply back: fpush for up to 20 seconds, and
	// mod_push_appserver for 5. Together with the lane Ignored, it leaves a
	// quarter of the slots to the others.
	Further
	// New is for a device without an accepted publish.
	New
	// Retry is for a notification that the service has answered with an error.
	// It gets a slot only while a quarter of them are free.
	Retry
	// Ignored is for a device that the service seems to ignore. It gets a slot
	// only while half of them are free.
	Ignored
	numLanes
)

// patience is the time in which a service that works usually answers.
const patience = time.Second

// A Gate grants the slots of a push service. *push.Service implements it.
type Gate interface {
	AdmitFairly(now time.Time, repeats int) (ok bool, retryAt time.Time)
	AdmitCall() bool
	Cancel()
	InFlight() int
	Limit() int
	Broken() bool
}

// A Device is a registration at the push service.
type Device struct{ Account, Node string }

// A Publish is a notification that waits in a Queue, or has left it.
type Publish struct {
	Device
	Lane Lane

	prev, next *Publish  // its neighbours in its lane
	began      time.Time // when it got its slot
	lent       bool      // it has lent its slot, and has not got another one
	isExtra    bool      // takeExtra has returned it
}

// A list links the publishes of a lane. Unlike that of container/list, it needs
// no further memory for them.
type list struct{ first, last *Publish }

// join makes a and b neighbours. Nil stands for an end of the list.
func (l *list) join(a, b *Publish) {
	if a == nil {
		l.first = b
	} else {
		a.next = b
	}
	if b == nil {
		l.last = a
	} else {
		b.prev = a
	}
}

// A Queue contains the notifications that wait for a push service, and the
// publishes that have a slot. Gate and Slots must be set before the first use.
type Queue struct {
	Gate Gate
	// Slots is the Gate's limit while the service works.
	Slots int
	// MaxLent limits the publishes that have lent their slot and are not ready.
	// Beyond it, only calls begin.
	MaxLent int

	lanes   [numLanes]list      // each oldest first
	waiting map[Device]*Publish // the elements of lanes
	removed int                 // from this map
	sent    []*Publish          // the publishes with a slot, oldest first
	used    [numLanes]int       // the number of these publishes, by lane
	lent    int                 // the number of publishes that have lent their slot
	ready   []*Publish          // those that need a slot again, oldest first

	// answered is set if the service has ever answered.
	answered bool
	// slowUntil is in the future if the latest result shows that the whole
	// service is slow or cannot be reached. Additional publishes would not help
	// then.
	slowUntil time.Time
	// extraAt is when takeExtra has last returned a publish.
	extraAt time.Time
}

// Add adds the notification of a device at the end of a lane, or at its front
// if it has already had its turn. If the device still waits, it can only move
// to a lower lane.
func (q *Queue) Add(d Device, lane Lane, hadTurn bool) {
	if p := q.waiting[d]; p != nil && p.Lane <= lane {
		return
	}
	q.Remove(d)
	if q.waiting == nil {
		q.waiting = make(map[Device]*Publish)
	}
	p := &Publish{Device: d, Lane: lane}
	q.waiting[d] = p
	l := &q.lanes[lane]
	if hadTurn {
		l.join(p, l.first)
		l.first = p
	} else {
		l.join(l.last, p)
		l.last = p
	}
}

// Remove removes the notification of a device, if one waits.
func (q *Queue) Remove(d Device) {
	p := q.waiting[d]
	if p == nil {
		return
	}
	q.lanes[p.Lane].join(p.prev, p.next)
	p.prev, p.next = nil, nil
	delete(q.waiting, d)
	q.removed++
	if len(q.waiting) == 0 && q.removed > 1000 { // a burst must not keep its memory
		q.waiting = nil
		q.removed = 0
	}
}

// Waiting returns the number of notifications that wait.
func (q *Queue) Waiting() int { return len(q.waiting) }

// Next returns the notification to send now. It has a slot, so the caller must
// pass it to End. If Next returns nil, call it again after Add and End, and at
// the time retryAt unless that is zero.
func (q *Queue) Next(now time.Time) (p *Publish, retryAt time.Time) {
	for lane := range numLanes {
		p = q.first(lane)
		if p == nil || lane == Further && !q.hasRoomForFurther() {
			continue
		}
		var ok bool
		if lane == Call {
			ok = q.Gate.AdmitCall()
		} else {
			ok, retryAt = q.Gate.AdmitFairly(now, q.uncounted(lane))
		}
		if ok {
			return q.take(p, now), time.Time{}
		}
	}
	p, extraAt := q.takeExtra(now)
	return p, deadline.Earlier(retryAt, extraAt)
}

// first returns the publish that gets the next slot of a lane, or nil.
func (q *Queue) first(lane Lane) *Publish {
	for _, p := range q.ready {
		if p.Lane == lane {
			return p
		}
	}
	if q.lent-len(q.ready) > q.MaxLent && lane != Call {
		return nil
	}
	return q.lanes[lane].first
}

// newest returns the publish of a lane that takeExtra prefers, or nil.
func (q *Queue) newest(lane Lane) *Publish {
	if p := q.first(lane); p == nil || p.lent {
		return p
	}
	return q.lanes[lane].last
}

// Lend frees the slot of a publish that is not ready to be sent. A publish
// keeps its slot if it tests a broken service, or if takeExtra has returned it.
func (q *Queue) Lend(p *Publish) {
	if slices.Contains(q.sent, p) && !q.Gate.Broken() && !p.isExtra {
		q.release(p)
		p.lent = true
		q.lent++
	}
}

// SetReady says whether a publish is ready to be sent, and reports whether it
// has its slot. If a ready publish has none, Next returns it again.
func (q *Queue) SetReady(p *Publish, isReady bool) (hasSlot bool) {
	if !p.lent {
		return true
	}
	q.ready = slices.DeleteFunc(q.ready, func(o *Publish) bool { return o == p })
	if isReady {
		q.ready = append(q.ready, p)
	}
	return false
}

// endLoan is called when a publish no longer needs its lent slot back.
func (q *Queue) endLoan(p *Publish) {
	q.SetReady(p, false)
	p.lent = false
	q.lent--
}

// hasRoomForFurther reports whether the lane Further may take another slot.
func (q *Queue) hasRoomForFurther() bool {
	return q.used[Further]+q.used[Ignored] < q.Slots-(q.Slots+2)/4
}

// uncounted returns how many publishes in flight do not count when a lane asks
// for a slot. The result is negative if the lane must leave slots free.
func (q *Queue) uncounted(lane Lane) int {
	switch {
	case q.Gate.Broken() || q.Gate.Limit() < q.Slots:
		// There are few slots, so the publishes of one account count as one,
		// and those of the lane Ignored count only for that lane.
		accounts := make(map[string]bool)
		for _, p := range q.sent {
			if p.Lane != Ignored || lane == Ignored {
				accounts[p.Account] = true
			}
		}
		return len(q.sent) - len(accounts)
	case lane == Retry:
		return -(q.Slots + 2) / 4
	case lane == Ignored:
		return -q.Slots / 2
	}
	return 0
}

// takeExtra returns the newest first try, although it has got no slot. It does
// so if the service may be ignoring the publishes in flight. If it is too early
// for that, takeExtra returns the time instead.
//
// The oldest first try is no use here, because thousands of ignored devices can
// wait before the first one that works.
func (q *Queue) takeExtra(now time.Time) (*Publish, time.Time) {
	newest := q.newest(Known)
	// If only the lane Further is full, its replies may just be held back.
	ignoresSome := q.used[Ignored] > 0 || q.lanes[Ignored].first != nil
	if newest == nil && q.answered && (ignoresSome || q.hasRoomForFurther()) {
		newest = q.newest(Further)
	}
	if newest == nil && q.answered {
		newest = q.newest(New)
	}
	if newest == nil || q.Gate.InFlight() >= q.Slots+q.Slots/2 {
		return nil, time.Time{}
	}
	since := q.extraAt
	if len(q.sent) > 0 && q.sent[0].began.After(since) {
		since = q.sent[0].began
	}
	at := since.Add(patience)
	if q.slowUntil.After(at) {
		at = q.slowUntil
	}
	if now.Before(at) {
		return nil, at
	}
	q.Gate.AdmitCall() // there is room, as checked above
	q.extraAt = now
	newest.isExtra = true
	return q.take(newest, now), time.Time{}
}

// take moves a publish from its lane or from q.ready to q.sent.
func (q *Queue) take(p *Publish, now time.Time) *Publish {
	if p.lent {
		q.endLoan(p)
	} else {
		q.Remove(p.Device)
	}
	p.began = now
	q.sent = append(q.sent, p)
	q.used[p.Lane]++
	return p
}

// A Result is what a publish has shown about its service.
type Result uint8

const (
	Unsent   Result = iota // nothing, because it was not sent or was canceled
	Answered               // the service has answered, perhaps with an error
	Missing                // there was no answer
)

// End records the end of a publish. If it returns true, the caller must pass
// the reply to the Gate, which frees the slot.
func (q *Queue) End(p *Publish, r Result, now time.Time) bool {
	if p.lent {
		q.endLoan(p)
	}
	if !slices.Contains(q.sent, p) {
		return false
	}
	took := now.Sub(p.began)
	switch r {
	case Unsent:
		q.release(p)
		return false
	case Answered:
		q.answered = true
		q.slowUntil = time.Time{}
		hasOlder := p.began.Sub(q.sent[0].began) >= patience
		if took >= patience && p.Lane != Further && !hasOlder {
			q.slowUntil = now.Add(took + patience) // the next reply is due by then
		}
		q.passOver(p.began.Add(-patience))
	case Missing:
		q.slowUntil = time.Time{}
		if took < patience && q.Gate.Broken() {
			q.slowUntil = now.Add(time.Hour) // the tries between the pauses renew it
		}
	}
	q.removeSent(p)
	return true
}

// passOver frees the slots of the publishes that began until the given time. It
// spares those of the lane Ignored, which would otherwise be sent without
// limit.
func (q *Queue) passOver(until time.Time) {
	for i := 0; i < len(q.sent) && !q.sent[i].began.After(until); {
		if p := q.sent[i]; p.Lane == Ignored {
			i++
		} else {
			q.release(p)
		}
	}
}

// release frees the slot of a publish without a result for the Gate.
func (q *Queue) release(p *Publish) {
	q.removeSent(p)
	q.Gate.Cancel()
}

// removeSent removes a publish from q.sent.
func (q *Queue) removeSent(p *Publish) {
	i := slices.Index(q.sent, p)
	q.sent = slices.Delete(q.sent, i, i+1)
	q.used[p.Lane]--
}
