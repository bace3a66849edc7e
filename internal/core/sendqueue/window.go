package sendqueue

import "time"

// This file decides how many publishes a push service can take at a time.
//
// Each publish in flight can ring twice if its reply gets lost, and delays a
// call if the service slows down. So no slot is granted without need.

// A window counts the slots that a Queue has beyond those of its gate.
//
// After each round trip, the window gets the slots that the notifications need,
// but no more than fit the service. The notifications need the slots that their
// arrivals keep busy, and a limited number more for a backlog. Slots fit if the
// service, at the rate that it has just shown, would queue a publish for at
// most 0.3 s. If more than one result in 16 shows an overload, only three
// quarters of the slots fit, and afterwards they grow slowly. If late replies
// or an overload hold the arrivals back, the window measures the service anew,
// at most every ten seconds.
type window struct {
	base   int     // the slots of the gate
	extra  int     // the slots beyond them
	share  float64 // the argument of Queue.SetShare
	round  round
	lesson lesson
	// waiting and inUse are the latest arguments of noteDemand.
	waiting, inUse int
}

// A round contains what has happened since a window has last been resized. It
// has one result for each slot, and so lasts one round trip.
type round struct {
	began   time.Time
	slots   int // when it began
	arrived int // the notifications that were added
	backlog int // the most notifications that have waited
	before  int // the backlog of the previous round

	results  int
	accepted int
	refused  int           // with an error that an overload can cause
	missing  int           // without a reply, or overdue
	took     time.Duration // the sum of the times of the accepted publishes
	held     time.Duration // the sum of the times of all results
}

// A lesson is what a window has learned since notifications began to wait.
type lesson struct {
	backlog    int           // the largest one of a round
	trip       time.Duration // the lowest average time of a round, or zero
	credit     int           // the missing replies that are still tolerated
	overloaded bool          // the service has shown its limit
	// since is the time of the latest call of relearn, or zero. The results of
	// earlier publishes do not count.
	since time.Time
	// relearnAt is the earliest time for the next call of relearn.
	relearnAt time.Time
}

// allowed returns how long a reply may take without shrinking the window.
func (l *lesson) allowed() time.Duration {
	if l.trip > longTrip {
		return l.trip + maxQueueing*2/3
	}
	return l.trip + min(l.trip*3/2, maxQueueing)
}

// clip limits the time of a reply, so that a few slow replies do not look like
// a queue in the service.
func (l *lesson) clip(took time.Duration) time.Duration {
	if l.trip == 0 {
		return took
	}
	return min(took, 2*l.allowed())
}

const (
	// longestRound is the time after which a window closes, because the service
	// is silent, slow or idle.
	longestRound = 2 * time.Second
	// maxQueueing is how long a window lets publishes wait in the service. It
	// allows less if the round trip is shorter than 0.2 s.
	maxQueueing = 300 * time.Millisecond
	// longTrip is the round trip above which it allows less too. Such a trip
	// may include a queue, because a crowd's first publishes leave together.
	longTrip = 450 * time.Millisecond
	// relearnAfter is the least time between two calls of relearn, and between
	// an overload and the next call.
	relearnAfter = 10 * time.Second

	// byChance is the number of failures that may exceed the tolerated share.
	byChance = 4
	// maxCredit limits lesson.credit.
	maxCredit = 24

	// A backlog gets at most usualSpare slots. If it would then need more than
	// backlogRounds, it gets at most mostSpare.
	usualSpare    = 512
	backlogRounds = 64
	mostSpare     = 1024
	// amplePace is the number of publishes a second that suffices for a backlog
	// which then ends within a second. So a nearby service needs few slots.
	amplePace = 5000
	// mostSlots is the limit for any load.
	mostSlots = 4096
)

// slots returns the number of slots, including those of the gate.
func (w *window) slots() int { return w.base + w.extra }

// expire closes the window if its round has taken too long.
func (w *window) expire(now time.Time) {
	if now.Sub(w.round.began) >= longestRound {
		w.close(now)
	}
}

// close begins a round with only the slots of the gate.
func (w *window) close(now time.Time) { w.beginRound(w.base, now) }

// noteDemand records how many notifications wait for a slot of the window, and
// how many slots are in use. A closed window begins a round for a new backlog,
// which may then open it.
func (w *window) noteDemand(waiting, inUse int, now time.Time) {
	isNew := waiting > 0 && w.waiting == 0 && w.round.backlog == 0
	w.waiting = waiting
	w.inUse = inUse
	if isNew && w.extra == 0 {
		w.close(now)
	}
	w.round.backlog = max(w.round.backlog, waiting)
	w.lesson.backlog = max(w.lesson.backlog, waiting)
}

// record counts the result of a first try that began at the given time, and
// resizes the window if the round is complete. Each failure takes a slot away
// for the rest of the round.
func (w *window) record(result Result, began, now time.Time) {
	w.expire(now)
	if began.Before(w.lesson.since) {
		return
	}
	r := &w.round
	took := now.Sub(began)
	r.results++
	r.held += took
	switch result {
	case Accepted:
		r.accepted++
		r.took += w.lesson.clip(took)
	case Refused, Unsendable:
		r.refused++
	case Missing:
		r.missing++
	}
	if result != Accepted {
		w.extra = max(w.extra-1, 0)
	}
	if r.results >= w.slots() {
		w.resize(now)
	}
}

// narrow takes a slot away, and lets the window grow only slowly.
func (w *window) narrow() {
	w.extra = max(w.extra-1, 0)
	w.round.slots = w.slots()
	w.lesson.overloaded = true
}

// resize applies the rule to a complete round, and begins the next one.
func (w *window) resize(now time.Time) {
	r, l := &w.round, &w.lesson
	// A missing reply shows only after a second, and so in another round than
	// its publish. That is why its tolerance carries over.
	tolerated := r.results / 16
	l.credit = min(l.credit+tolerated-r.missing, maxCredit)
	if r.refused > tolerated+byChance || l.credit < -byChance || r.accepted <= r.results/2 {
		l.credit = 0
		l.overloaded = true
		l.relearnAt = now.Add(relearnAfter)
		w.beginRound(w.slots()*3/4, now)
		return
	}
	average := max(r.took/time.Duration(r.accepted), 1)
	if l.trip == 0 || average < l.trip {
		l.trip = average
	}
	// Little's law gives the slots that fit the service, and those of the load.
	fit := scale(r.slots, l.allowed(), average)
	load := scale(r.arrived, r.held/time.Duration(r.results), max(now.Sub(r.began), average))
	if l.overloaded {
		fit = min(fit, r.slots+r.slots/16)
	}
	// With prompt replies, relearn would only learn the same trip again.
	isHeldBack := l.overloaded || average > (l.trip+3*l.allowed())/4
	if isHeldBack && r.backlog > 0 && fit < load && !now.Before(l.relearnAt) {
		w.relearn(average, now)
		return
	}
	w.beginRound(min(fit, w.needed(min(load, r.slots)), w.part(mostSlots)), now)
}

// needed returns the most slots that are worth their risk in the next round, if
// the arrivals have kept the given number busy.
//
// An open window grows only by a backlog that two rounds have had. A newer one
// can mean that the service has just slowed down, which the replies do not show
// yet.
func (w *window) needed(busy int) int {
	r, l := &w.round, &w.lesson
	n := r.slots + r.backlog
	if r.backlog == 0 {
		n = min(n, max(r.slots*3/4, busy+busy/8, w.inUse))
	} else if r.slots > w.base {
		n = min(n, r.slots+r.before)
	}
	spare := min(max(w.part(usualSpare), l.backlog/backlogRounds), w.part(mostSpare))
	forSize := spare - min(busy, w.part(w.base)) // spare includes the gate, even if that is busy
	forPace := scale(max(w.part(amplePace), l.backlog), l.trip, time.Second)
	return min(n, busy+min(forSize, forPace))
}

// relearn forgets what the service has shown. A load that does not end would
// otherwise suffer for ever from an overload that is over, or from a way that
// has become longer. The argument average is that of the latest round.
//
// The window shrinks just so far that the next publishes do not wait in the
// service, and show its true round trip. With fewer slots, an overloaded
// service would stand idle.
func (w *window) relearn(average time.Duration, now time.Time) {
	busy := scale(w.round.slots, w.lesson.trip, average)
	w.lesson = lesson{backlog: w.lesson.backlog, since: now, relearnAt: now.Add(relearnAfter)}
	w.beginRound(busy-busy/8, now)
}

// part returns this node's part of a single server's slots.
func (w *window) part(slots int) int { return int(float64(slots) * w.share) }

// scale returns n*a/b.
func scale(n int, a, b time.Duration) int { return int(time.Duration(n) * a / b) }

// beginRound begins a round with the given slots, including those of the gate.
// If the backlog is over, it forgets what the service has shown, which may be
// different next time.
func (w *window) beginRound(slots int, now time.Time) {
	w.extra = max(slots-w.base, 0)
	w.round = round{began: now, slots: w.slots(), before: w.round.backlog}
	if w.extra == 0 && w.waiting == 0 {
		w.lesson = lesson{}
	}
}
