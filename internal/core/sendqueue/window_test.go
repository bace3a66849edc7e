package sendqueue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

const ms = time.Millisecond

// A trial gives a window whole rounds of results, while a crowd waits.
type trial struct {
	window
	now     time.Time
	waiting int
}

func newTrial(waiting int) *trial {
	return &trial{base: 64, share: 1, now: time.Unix(1, 0), waiting: waiting}
}

// rounds runs a round for each time of a reply, and returns the slots after
// each round.
func (tr *trial) rounds(times ...time.Duration) (slots []int) {
	for _, took := range times {
		tr.expire(tr.now)
		tr.noteDemand(tr.waiting, 0, tr.now)
		tr.now = tr.now.Add(took)
		for range tr.slots() {
			tr.record(Accepted, tr.now.Add(-took), tr.now)
		}
		slots = append(slots, tr.base+tr.extra)
	}
	return slots
}

func TestWindowGrowsAsNeeded(t *testing.T) {
	for name, c := range map[string]struct {
		waiting int
		trip    time.Duration
		want    []int
	}{
		"no crowd":         {0, 200 * ms, []int{64, 64, 64, 64, 64}},
		"a room":           {5000, 200 * ms, []int{160, 400, 512, 512, 512}},
		"an announcement":  {48_000, 200 * ms, []int{160, 400, 750, 750, 750}},
		"a million":        {1e6, 400 * ms, []int{112, 196, 343, 600, 1024, 1024}},
		"a nearby service": {48_000, 40 * ms, []int{160, 400, 750}},
		"a slow service":   {48_000, 3 * time.Second, []int{64, 64, 64}},
	} {
		tr := newTrial(c.waiting)
		var got []int
		for range c.want {
			got = append(got, tr.rounds(c.trip)...)
		}
		assert.Equal(t, c.want, got, name)
	}
}

func TestWindowFollowsQueueing(t *testing.T) {
	got := newTrial(5000).rounds(200*ms, 200*ms, 500*ms, 1000*ms, 400*ms)
	assert.Equal(t, []int{160, 400, 400, 200, 250}, got)
}

func TestWindowAfterOverload(t *testing.T) {
	tr := newTrial(5000)
	tr.rounds(200*ms, 200*ms, 200*ms)
	tr.noteDemand(tr.waiting, 0, tr.now)
	for range 64 {
		tr.record(Refused, tr.now, tr.now)
	}
	assert.Equal(t, 448, tr.base+tr.extra, "each failure takes a slot")
	for range 448 - 64 {
		tr.record(Accepted, tr.now.Add(-200*ms), tr.now)
	}
	assert.Equal(t, 336, tr.base+tr.extra)
	assert.Equal(t, []int{357, 379}, tr.rounds(200*ms, 200*ms))

	tr.noteDemand(0, 0, tr.now)
	tr.now = tr.now.Add(longestRound)
	tr.expire(tr.now)
	assert.Equal(t, []int{160, 400}, tr.rounds(200*ms, 200*ms), "the next crowd")
}
