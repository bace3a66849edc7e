package sendqueue

import "time"

// This file decides how many publishes a push service can take at a time.

// A window counts the slots that a Queue has beyond those of its gate. Each
// publish in flight can ring twice if its reply gets lost, and delays a call if
// the service slows down. So the window is no wider than the crowd needs.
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
type window struct {
	base  int // the slots of the gate
	extra int // the slots beyond them
	round round
	crowd crowd
	// isFull is set while notifications wait for a slot of the window.
	isFull bool
}

// A round contains the results since a window has last been resized.
type round struct {
	began     time.Time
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
}

const (
	// longestRound is the time after which a window closes, because the service
	// is silent, slow or idle.
	longestRound = 2 * time.Second
	// maxQueueing is how long a window lets publishes wait in the service. It
	// allows less if the round trip is shorter.
	maxQueueing = 200 * time.Millisecond
	// minSpacing is the least average time between publishes that a window aims
	// for. So it adds nothing for a service nearby.
	minSpacing = time.Second / 5000

	// A crowd gets at most usualSlots. If it would then need more than
	// crowdRounds, it gets at most mostSlots.
	usualSlots  = 512
	crowdRounds = 64
	mostSlots   = 1024
)

// expire closes the window if its round has taken too long.
func (w *window) expire(now time.Time) {
	if now.Sub(w.round.began) >= longestRound {
		w.beginRound(w.base, now)
	}
}

// noteWaiting records how many notifications wait, because all slots are used.
// The number is zero if no notification could use a further slot.
func (w *window) noteWaiting(n int) {
	w.isFull = n > 0
	w.crowd.size = max(w.crowd.size, n)
}

// accept records a publish that the service has accepted after the given time.
func (w *window) accept(took time.Duration, now time.Time) {
	w.expire(now)
	w.round.accepted++
	w.round.took += took
	w.count(now)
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

// narrow takes a slot away, and lets the window grow only slowly.
func (w *window) narrow() {
	w.extra = max(w.extra-1, 0)
	w.crowd.overloaded = true
}

// count counts a result, and resizes the window if the round is complete.
func (w *window) count(now time.Time) {
	r, c := &w.round, &w.crowd
	slots := w.base + w.extra
	r.results++
	if r.results < slots {
		return
	}
	if r.overloads > slots/32 || r.accepted <= slots/2 {
		c.overloaded = true
		w.beginRound(slots-slots/4, now)
		return
	}
	average := max(r.took/time.Duration(r.accepted), 1)
	if c.trip == 0 || average < c.trip {
		c.trip = average
	}
	// The service does slots publishes in the time average (Little's law).
	allowed := c.trip + min(c.trip, maxQueueing)
	next := int(time.Duration(slots) * allowed / average)
	if !w.isFull {
		next = min(next, slots-slots/4)
	} else if c.overloaded {
		next = min(next, slots+slots/16)
	}
	w.beginRound(min(next, c.neededSlots()), now)
}

// neededSlots returns the most slots that are worth their risk.
func (c *crowd) neededSlots() int {
	forSize := max(usualSlots, c.size/crowdRounds)
	return min(forSize, int(c.trip/minSpacing), mostSlots)
}

// beginRound begins a round with the given slots, including those of the gate.
// If the crowd is over, it forgets what the service has shown, which may be
// different next time.
func (w *window) beginRound(slots int, now time.Time) {
	w.extra = max(slots-w.base, 0)
	w.round = round{began: now}
	if w.extra == 0 && !w.isFull {
		w.crowd = crowd{}
	}
}
