package sendqueue

import (
	"slices"
	"time"
)

// This file tells a steady stream from a crowd.

// loadSeconds is the number of seconds that a load remembers.
const loadSeconds = 10

// A load measures how many notifications keep arriving. A crowd ends by itself,
// but a stream must get the slots that it needs, or its backlog would grow for
// ever. The zero value is a load of zero.
type load struct {
	// rate is the number of notifications that more than half of the latest
	// seconds have reached. So a crowd that arrives within four seconds does
	// not raise it, and a short stall of the server does not lower it.
	rate int

	second  int64            // the current one, as a Unix time
	current int              // the notifications of that second
	earlier [loadSeconds]int // those of the seconds before it, latest first
}

// count counts a notification.
func (l *load) count() { l.current++ }

// advance ends the seconds before now, and updates the rate.
func (l *load) advance(now time.Time) {
	ended := min(now.Unix()-l.second, loadSeconds+1)
	if ended == 0 {
		return
	}
	l.second = now.Unix()
	for range ended {
		copy(l.earlier[1:], l.earlier[:])
		l.earlier[0] = l.current
		l.current = 0
	}
	sorted := l.earlier
	slices.Sort(sorted[:])
	l.rate = sorted[(loadSeconds-1)/2]
}

// slots returns how many publishes the load keeps in flight, if each takes the
// given time (Little's law).
func (l *load) slots(took time.Duration) int {
	return int(time.Duration(l.rate) * took / time.Second)
}
