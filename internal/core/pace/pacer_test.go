package pace

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPacerWithdrawAll checks that WithdrawAll prevents a retry of
// the publish in flight.
func TestPacerWithdrawAll(t *testing.T) {
	flight := testList{{noRetryReason: resumed, noRetry: true}, {}}
	p := testPacer{flight: flight, waiting: testList{{}}, state: InFlight}
	expect(t, "p.WithdrawAll()", describe(p.WithdrawAll(disabled).batches), "none:0")
	expect(t, "p.waiting", describe(p.waiting), "")
	expect(t, "p.flight", describe(p.flight), "none:0:resumed! none:0:disabled!")

	p = testPacer{waiting: testList{{}}, withoutText: true}
	p.throttle = throttle{tries: 3, failingSince: 7, retryAt: 9}
	p.Clear()
	expect(t, "p after Clear", p, testPacer{})
}

// TestPacerBeginPublish checks that without a minimum interval, the next
// publish does not wait, even if the clock is set back.
func TestPacerBeginPublish(t *testing.T) {
	p := testPacer{waiting: testList{{}}}
	_, ok := p.Begin(time.Unix(1000, 0), User{}, 0, false)
	require.True(t, ok)
	expect(t, "p.throttle.pausedUntil", p.throttle.pausedUntil, 0)
}

// TestPacerEndPublish checks that endPublish keeps no data of the publish
// in memory, and keeps its list only if another notification is waiting.
func TestPacerEndPublish(t *testing.T) {
	sent := func() testList {
		return testList{{session: "s", text: &text{body: "x"}, carried: []carried[content]{{}}}}
	}
	p := testPacer{flight: sent(), waiting: testList{{}}, state: InFlight}
	p.endPublish()
	expect(t, "p.flight[:1]", p.flight[:1], testList{{}})
	p = testPacer{flight: sent(), waiting: make(testList, 0, 4), state: InFlight}
	p.endPublish()
	expect(t, "p", p, testPacer{})
}

// TestDetach checks that the stanzas of a closed session are merged with those
// that belong to no session, except in final batches.
func TestDetach(t *testing.T) {
	cfg := &Settings{MaxStanzas: 100}
	s, other := "s", "other"
	of := func(from string, n int32, final bool) testBatch {
		return testBatch{session: from, noRetry: final, count: [3]int32{n}, latest: [3]instant{1}}
	}
	for _, c := range []struct {
		batches testList
		want    string
	}{
		{testList{of(other, 1, false), of(s, 2, false)}, "other:1 none:2"},
		{testList{of("", 1, false), of(s, 2, false)}, "none:3"},
		{testList{of("", 1, true), of(s, 2, false)}, "none:1! none:2"},
		{testList{of("", 1, false), of(s, 2, true)}, "none:1 s:2!"},
		{testList{of("", 1, false), of(other, 2, false)}, "none:1 other:2"},
	} {
		before := describe(c.batches)
		expect(t, "detach("+before+")", describe(c.batches.detach(s, cfg)), c.want)
	}
	batches := testList{of(other, 1, false), of(s, 2, true), of(s, 3, false), of("", 4, false)}
	expect(t, "batches.sessionless()", batches.sessionless(), &batches[3])
	expect(t, "batches.countUpdate()", batches.countUpdate(), nil)
}

// TestPacerRestart checks that no notification waits for a time far in the
// future after the clock was set back. A retry is due at once. All other times
// must stay the same.
func TestPacerRestart(t *testing.T) {
	now := time.Unix(1000, 0)
	at := func(after time.Duration) instant { return toInstant(now.Add(after)) }
	// waiting returns two batches. The first has an important stanza and a text
	// of the given time.
	waiting := func(after time.Duration) testList {
		return testList{
			{latest: [3]instant{Plain: at(-time.Second), Important: at(after)}, text: &text{at: at(after)}},
			{latest: [3]instant{Urgent: at(-time.Minute)}, text: &text{at: at(-time.Minute)}},
		}
	}
	for i, c := range []struct{ p, want testPacer }{
		{
			testPacer{sendAt: at(time.Hour), throttle: throttle{pausedUntil: at(time.Hour), retryAt: at(time.Hour)}, waiting: waiting(time.Hour)},
			testPacer{sendAt: at(0), throttle: throttle{pausedUntil: at(time.Second)}, waiting: waiting(0)},
		},
		{
			testPacer{sendAt: at(time.Second), throttle: throttle{pausedUntil: at(time.Millisecond), retryAt: at(time.Second)}, waiting: waiting(0)},
			testPacer{sendAt: at(time.Second), throttle: throttle{pausedUntil: at(time.Millisecond)}, waiting: waiting(0)},
		},
		{testPacer{throttle: throttle{retryAt: at(time.Hour)}}, testPacer{}},
	} {
		c.p.Restart(now, time.Second)
		expect(t, fmt.Sprintf("case %d: p", i), c.p, c.want)
	}
}
