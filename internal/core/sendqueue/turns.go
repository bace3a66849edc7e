package sendqueue

import (
	"cmp"
	"math"
	"slices"
)

// This file decides whose turn it is, if notifications wait at several places.
//
// The places usually go in a fixed order. In an overload, the later ones would
// then never have a turn. So after three notifications have passed an older
// one, the next turn goes by age. Nobody then waits more than four times as
// long as in the order of arrival. Only a crowd must first let 64 others pass.

// A place is a lane, or the part of a lane for crowds.
type place struct {
	lane    Lane
	inCrowd bool
}

// places contains all places in their usual order.
var places = [...]place{
	{Call, false},
	{Known, false}, {Further, false}, {New, false}, {Retry, false}, {Ignored, false},
	{Known, true}, {Further, true}, {New, true}, {Retry, true}, {Ignored, true},
}

// isBefore reports whether p usually goes before other.
func (p place) isBefore(other place) bool {
	return slices.Index(places[:], p) < slices.Index(places[:], other)
}

const (
	// maxPassed is the number of turns after which one goes by age.
	maxPassed = 3
	// maxPassedCrowd is the number of turns for which a crowd's age is ignored.
	maxPassedCrowd = 64
)

// turns counts the turns that were given out of the order of arrival. Those of
// calls do not count.
type turns struct {
	// passed counts the latest turns that have passed an older notification.
	passed int
	// passedCrowd counts the turns that have passed a crowd, since a crowd has
	// last had a turn in the usual order.
	passedCrowd int
}

// order returns the places in the order in which they get the next slot.
func (q *Queue) order() [len(places)]place {
	order := places
	if q.turns.passed < maxPassed {
		return order
	}
	if q.turns.passedCrowd >= maxPassedCrowd {
		q.sortByAge(order[1:])
	} else {
		q.sortByAge(order[1:numLanes])
		q.sortByAge(order[numLanes:])
	}
	return order
}

// sortByAge sorts places so that the one with the oldest notification is first.
func (q *Queue) sortByAge(s []place) {
	slices.SortFunc(s, func(a, b place) int { return cmp.Compare(q.arrival(a), q.arrival(b)) })
}

// arrival returns the number of the first notification of a place. For an empty
// place, the result is higher than all numbers.
func (q *Queue) arrival(at place) uint64 {
	if p := q.first(at); p != nil {
		return p.number
	}
	return math.MaxUint64
}

// countTurn records that p, which still waits, gets the next slot.
func (q *Queue) countTurn(p *Publish) {
	if p.Lane == Call {
		return
	}
	t := &q.turns
	goesByAge := t.passed == maxPassed
	switch {
	case !q.waiting.hasCrowd(), p.inCrowd && !goesByAge:
		t.passedCrowd = 0
	case !p.inCrowd:
		t.passedCrowd++
	}
	isOlder := func(at place) bool { return q.arrival(at) < p.number }
	if !goesByAge && slices.ContainsFunc(places[1:], isOlder) {
		t.passed++
	} else {
		t.passed = 0
	}
}
