package sendqueue

import (
	"cmp"
	"time"
)

// This file decides how many publishes a push service can take at a time.

// A window counts the slots that a Queue has beyond those of its gate. Each
// publish in flight can ring twice if its reply gets lost, and delays a call if
// the service slows down. So the window is no wider than a crowd or a steady
// stream needs.
//
// The window changes in rounds. A round has one result for each slot, and so
// lasts one round trip. If notifications still wait at its end, the slots
// double, unless the replies show that the service queues the publishes. A
// service with a round trip of 0.2 s is treated like this:
//
//	average time of a reply   0.2 s   0.3 s   0.4 s   0.8 s
//	factor for the slots      2       1.3     1       0.5
//
// Each failure takes a slot away at once. If more than one result in 32 shows
// an overload, the slots shrink by a quarter, and grow only slowly for the rest
// of the crowd.
//
// A crowd gets at most 512 or 1,024 slots. A stream gets those that it keeps
// busy, and up to as many again while it has a backlog. If that is more than a
// crowd would get, each late reply takes a slot away at once.
//
// The reply times of a healthy service are scattered, and that must not cost a
// stream its slots. So an early reply gives back a slot that a late one has
// taken, and an overdue publish that is accepted excuses another overdue one.
type window struct {
	base  int     // the slots of the gate
	extra int     // the slots beyond them
	share float64 // the argument of Queue.SetShare
	round round
	crowd crowd
	load  load
	// waiting is the number of notifications that wait for a slot of the window.
	waiting int
}

// A round contains the results since a window has last been resized.
type round struct {
	began     time.Time
	slots     int // when it began
	waiting   int // the notifications that waited then
	taken     int // the slots that late replies have taken away
	results   int
	overloads int           // the results that were a sign of overload
	accepted  int           // the results that were no failure
	took      time.Duration // the sum of the times of the accepted publishes
}

// A crowd is what a window has learned since notifications began to wait.
type crowd struct {
	size       int           // the most notifications that have waited
	trip       time.Duration // the lowest average time of a round, or zero
	overloaded bool          // the service has shown its limit
	excuses    int           // the overdue publishes that a stream may overlook
	// since is the time of the latest call of relearn, or zero. The times of
	// publishes that had begun earlier do not count.
	since time.Time
	// relearnAt is the earliest time for the next call of relearn.
	relearnAt time.Time
}

// allowed returns how long a reply may take without shrinking the window.
func (c *crowd) allowed() time.Duration { return c.trip + min(c.trip, maxQueueing) }

const (
	// longestRound is the time after which a window closes, because the service
	// is silent, slow or idle.
	longestRound = 2 * time.Second
	// maxQueueing is how long a window lets publishes wait in the service. It
	// allows less if the round trip is shorter.
	maxQueueing = 200 * time.Millisecond
	// minSpacing is the least average time between the publishes of a crowd
	// that a window aims for. So it adds nothing for a service nearby.
	minSpacing = time.Second / 5000

	// A crowd gets at most usualSlots. If it would then need more than
	// crowdRounds, it gets at most mostSlots.
	usualSlots  = 512
	crowdRounds = 64
	mostSlots   = 1024

	// mostStreamSlots is the limit for a stream.
	mostStreamSlots = 4096
	// relearnAfter is the least time between two calls of relearn, and between
	// an overload and the next call.
	relearnAfter = 10 * time.Second
)

// slots returns the number of slots, including those of the gate.
func (w *window) slots() int { return w.base + w.extra }

// expire brings the load up to date, and closes the window if its round has
// taken too long.
func (w *window) expire(now time.Time) {
	w.load.advance(now)
	if now.Sub(w.round.began) >= longestRound {
		w.beginRound(w.base, now)
	}
}

// close closes the window, because the service or its link has failed. The load
// may have caused that, so it must last anew before it counts.
func (w *window) close(now time.Time) {
	w.load = load{}
	w.beginRound(w.base, now)
}

// noteWaiting records how many notifications wait, because all slots are used.
// The number is zero if no notification could use a further slot.
func (w *window) noteWaiting(n int) {
	w.waiting = n
	w.crowd.size = max(w.crowd.size, n)
}

// accept records a publish that the service has accepted after the given time.
func (w *window) accept(took time.Duration, now time.Time) {
	w.expire(now)
	if now.Add(-took).Before(w.crowd.since) {
		return
	}
	if w.isTooWideFor(took) {
		w.extra--
		w.round.taken++
	} else if w.round.taken > 0 && took <= w.crowd.trip {
		w.extra++
		w.round.taken--
	}
	w.round.accepted++
	w.round.took += took
	w.count(now)
}

// isTooWideFor reports whether a reply that has taken the given time shows that
// the service cannot take the slots that a stream has beyond those of a crowd.
func (w *window) isTooWideFor(took time.Duration) bool {
	allowed := w.crowd.allowed()
	if allowed == 0 || took <= allowed {
		return false
	}
	fitting := int(time.Duration(w.round.slots) * allowed / took)
	return w.slots() > max(fitting, w.crowdSlots(), w.base)
}

// fail records a publish that has failed. The failure is no sign of overload if
// it concerns only the device.
func (w *window) fail(isOverload bool, now time.Time) {
	w.expire(now)
	w.extra = max(w.extra-1, 0)
	if isOverload {
		w.round.overloads++
	}
	w.count(now)
}

// passOver records a publish that is overdue, because the service has answered
// a much later one. The service may have dropped it, so it is a sign of
// overload, unless a stream has an excuse for it.
func (w *window) passOver(now time.Time) {
	trip := cmp.Or(w.crowd.trip, patience) // relearn leaves it unknown for a round
	isStream := w.load.slots(trip) > w.base
	if isStream && w.crowd.excuses > 0 {
		w.crowd.excuses--
		return
	}
	w.fail(true, now)
}

// acceptOverdue records that the service has accepted an overdue publish after
// all. The window keeps few excuses, so that it soon notices if the service
// begins to drop publishes.
func (w *window) acceptOverdue() {
	w.crowd.excuses = min(w.crowd.excuses+1, w.slots()/8)
}

// narrow takes a slot away, and lets the window grow only slowly.
func (w *window) narrow() {
	w.extra = max(w.extra-1, 0)
	w.crowd.overloaded = true
}

// count counts a result, and resizes the window if the round is complete.
func (w *window) count(now time.Time) {
	r, c := &w.round, &w.crowd
	slots := w.slots()
	r.results++
	if r.results < slots {
		return
	}
	if r.overloads > slots/32 || r.accepted <= slots/2 {
		c.overloaded = true
		c.relearnAt = now.Add(relearnAfter)
		w.beginRound(slots-slots/4, now)
		return
	}
	average := max(r.took/time.Duration(r.accepted), 1)
	if c.trip == 0 || average < c.trip {
		c.trip = average
	}
	// The service does slots publishes in the time average (Little's law).
	next := int(time.Duration(slots) * c.allowed() / average)
	needsMore := w.needsMore()
	if !needsMore {
		// A stream keeps its slots, or the next round would have a backlog.
		next = min(next, slots, max(slots-slots/4, w.streamSlots()))
	} else if c.overloaded {
		next = min(next, slots+slots/16)
	}
	isHeldBack := needsMore && next <= slots+slots/8 && next < w.load.slots(average)
	if isHeldBack && !now.Before(c.relearnAt) {
		w.relearn(average, now)
		return
	}
	w.beginRound(min(next, max(w.crowdSlots(), w.streamSlots())), now)
}

// needsMore reports whether the notifications that wait at the end of a round
// call for more slots. In a stream, some must have waited at its beginning too.
// A newer backlog can mean that the service has just slowed down, which the
// round's replies do not show yet.
func (w *window) needsMore() bool {
	return w.waiting > 0 && (w.round.waiting > 0 || !w.carriesStream())
}

// relearn forgets what the service has shown. A stream does not end, so it
// would otherwise suffer for ever from an overload that is over, or from a way
// that has become longer. The argument average is that of the latest round.
//
// The window shrinks just so far that the next publishes do not wait in the
// service, and show its true round trip. With fewer slots, an overloaded
// service would stand idle.
func (w *window) relearn(average time.Duration, now time.Time) {
	busy := int(time.Duration(w.slots()) * w.crowd.trip / average)
	w.crowd = crowd{
		size:      w.crowd.size,
		excuses:   w.crowd.excuses,
		since:     now,
		relearnAt: now.Add(relearnAfter),
	}
	w.beginRound(busy-busy/8, now)
}

// crowdSlots returns the most slots that are worth their risk for a crowd.
func (w *window) crowdSlots() int {
	c := &w.crowd
	forSize := max(w.part(usualSlots), c.size/crowdRounds)
	return min(forSize, w.part(int(c.trip/minSpacing)), w.part(mostSlots))
}

// streamSlots returns the most slots that are worth their risk for the load.
func (w *window) streamSlots() int {
	busy := w.load.slots(w.crowd.trip)
	spare := min(busy/8+w.waiting, busy)
	return min(busy+spare, w.part(mostStreamSlots))
}

// carriesStream reports whether the window is open, and the load alone would
// fill the gate.
func (w *window) carriesStream() bool {
	return w.extra > 0 && w.load.slots(w.crowd.trip) > w.base
}

// part returns this node's part of a single server's slots.
func (w *window) part(slots int) int { return int(float64(slots) * w.share) }

// beginRound begins a round with the given slots, including those of the gate.
// If the crowd is over, it forgets what the service has shown, which may be
// different next time.
func (w *window) beginRound(slots int, now time.Time) {
	w.extra = max(slots-w.base, 0)
	w.round = round{began: now, slots: w.slots(), waiting: w.waiting}
	if w.extra == 0 && w.waiting == 0 {
		w.crowd = crowd{}
	}
}
