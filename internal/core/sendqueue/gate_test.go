package sendqueue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var start = time.Unix(1000, 0)

// testGate returns a gate with 64 slots, whose first pause takes ten seconds.
func testGate(breakAfter int) gate {
	return newGate(Limits{Slots: 64, BreakAfter: breakAfter, ProbeEvery: 10 * time.Second})
}

func TestGateSlots(t *testing.T) {
	g := testGate(2)
	for range 64 {
		ok, _ := g.admit(start, 0)
		require.True(t, ok)
	}
	ok, retryAt := g.admit(start, 0)
	assert.False(t, ok)
	assert.Zero(t, retryAt)
	for range 64 {
		require.True(t, g.admitCall())
	}
	assert.False(t, g.admitCall())
}

// TestGateEnd checks which results count against a push service.
func TestGateEnd(t *testing.T) {
	tests := []struct {
		result Result
		counts bool // against the service
		clears bool // earlier failures
	}{
		{Accepted, false, true},
		{Rejected, false, true},
		{Refused, false, true},
		{Unsent, false, false},
		{Unsendable, false, false},
		{Missing, true, false},
	}
	for _, tt := range tests {
		g := testGate(2)
		publish := func(account string, r Result) {
			g.admitCall()
			g.end(account, r, start)
		}
		for range 10 {
			publish("first", Missing)
		}
		assert.False(t, g.isBroken(), "after the failures of one account")
		publish("second", tt.result)
		assert.Equal(t, tt.counts, g.isBroken(), "after %d", tt.result)
		publish("third", Missing)
		assert.Equal(t, !tt.clears, g.isBroken(), "after %d and a missing reply", tt.result)
		assert.Zero(t, g.inFlight)
	}
}

// TestGateLimit follows the limit through an outage.
func TestGateLimit(t *testing.T) {
	g := newGate(Limits{Slots: 3, BreakAfter: 1})
	limits := []int{g.limit()}
	for _, r := range []Result{Missing, Accepted, Accepted, Accepted} {
		g.admitCall()
		g.end("a", r, start)
		limits = append(limits, g.limit())
	}
	assert.Equal(t, []int{3, 1, 2, 3, 3}, limits)
}

// TestGatePauses checks that the pauses grow only with each probe, and not with
// a call, or with a publish that was sent before the service broke.
func TestGatePauses(t *testing.T) {
	g := testGate(2)
	fail := func(now time.Time, accounts ...string) {
		for _, account := range accounts {
			g.end(account, Missing, now)
		}
	}
	for range 4 {
		g.admitCall()
	}
	fail(start, "a", "b")
	fail(start.Add(15*time.Second), "c", "d") // these were sent before it broke

	for _, step := range []struct{ at, until int }{{25, 45}, {30, 45}, {45, 85}} { // seconds
		now := start.Add(time.Duration(step.at) * time.Second)
		g.admitCall()
		g.admitCall()
		fail(now, "a", "b")
		_, until := g.admit(now, 0)
		assert.EqualValues(t, step.until, until.Sub(start).Seconds(), "at %d s", step.at)
	}
}

// TestGatePausesAfterCancel cancels the publishes that were admitted when the
// service broke. The pauses between the tries must still grow.
func TestGatePausesAfterCancel(t *testing.T) {
	g := testGate(1)
	for range 5 {
		g.admitCall()
	}
	g.end("a", Missing, start)
	for range 4 {
		g.cancel()
	}
	now := start
	for range 2 {
		_, now = g.admit(now, 0)
		ok, _ := g.admit(now, 0)
		require.True(t, ok)
		g.end("a", Missing, now)
	}
	_, next := g.admit(now, 0)
	assert.Greater(t, next.Sub(now), 10*time.Second)
}

// TestGatePauseNeedsTwoAccounts checks that a broken service is paused only
// when the tries of two accounts have failed.
func TestGatePauseNeedsTwoAccounts(t *testing.T) {
	g := testGate(2)
	fail := func(account string, now time.Time) {
		ok, _ := g.admit(now, 0)
		require.True(t, ok, account)
		g.end(account, Missing, now)
	}
	fail("a", start)
	fail("b", start)

	now := start.Add(10 * time.Second)
	for range 3 {
		fail("a", now)
	}
	fail("b", now)
	ok, until := g.admit(now, 0)
	assert.False(t, ok)
	assert.Equal(t, now.Add(20*time.Second), until)
}
