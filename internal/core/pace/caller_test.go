package pace

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/core/waitfor"
)

// A caller drives a Pacer through its exported methods, as the package's
// comment describes. The tests number their stanzas from 1.
type caller struct {
	testPacer
	t      *testing.T
	now    time.Time
	cfg    *Settings
	device Device
	user   User
	turn   Turn

	session  string        // from which stanzas come
	delay    time.Duration // for which they wait for further ones
	grace    time.Duration
	showsOne bool

	waited waitfor.Cause // the last result of Begin
	log    []string      // the stanzas that were dropped or missed
}

const (
	interval = time.Minute
	forever  = time.Duration(-1)
)

func newCaller(t *testing.T) *caller {
	return &caller{
		t: t, now: time.Unix(1e9, 0), turn: AnySlot,
		device: Device{Account: "juliet@example.com", Interval: interval},
		user:   User{MaxGrace: time.Hour},
		cfg: &Settings{
			Expire:   [3]time.Duration{2 * time.Hour, 48 * time.Hour, time.Minute},
			RetryMin: 10 * time.Second, RetryMax: 5 * time.Minute, SlowsDown: true,
			ShowsSender: true, ShowsBody: true, MaxStanzas: 100,
		},
	}
}

func idOf(n int) uint64 { return uint64(n) << 3 }

// is matches stanza n.
func is(n int) func(Stanza) bool { return func(st Stanza) bool { return st.ID() == idOf(n) } }

// numbers returns the numbers of the stanzas, as in "[1 2]".
func numbers(b Bundle[string, content]) string {
	var all []uint64
	for _, id := range slices.Sorted(b.IDs) {
		all = append(all, id>>3)
	}
	return fmt.Sprint(all)
}

// holds checks the stanzas that wait and are in flight.
func (o *caller) holds(waiting, flight string) {
	o.t.Helper()
	expect(o.t, "waiting", numbers(o.Waiting()), waiting)
	expect(o.t, "in flight", numbers(o.Flight()), flight)
}

func (o *caller) sleep(d time.Duration) { o.now = o.now.Add(d) }

func (o *caller) note(what string, b Bundle[string, content]) {
	if !b.IsEmpty() {
		o.log = append(o.log, what+" "+numbers(b))
	}
}

// add completes a as stanza n, and returns the result of Schedule.
func (o *caller) add(n int, a Arrival) waitfor.Cause {
	a.ID = idOf(n)
	a.Event = uint64(n)
	a.At = toInstant(o.now)
	a.CallBegan = a.At
	a.From = fmt.Sprint("sender ", n)
	a.Body = fmt.Sprint("body ", n)
	o.Add(o.session, &a, &content{class: a.Class, body: a.Body}, o.cfg)
	return o.Schedule(Timing{
		SendAt: toInstant(o.now.Add(o.delay)), Grace: o.grace, Class: a.Class,
		IsCall: a.Class == Urgent || a.EndsCall, IsRationed: a.Kind == CountUpdate,
	}, o.user, o.describe, o.cfg)
}

func (o *caller) describe() Device { return o.device }

func (o *caller) marker(n int)  { o.add(n, Arrival{Class: Plain}) }
func (o *caller) message(n int) { o.add(n, Arrival{Class: Important}) }
func (o *caller) call(n int)    { o.add(n, Arrival{Class: Urgent}) }
func (o *caller) hangUp(n int)  { o.add(n, Arrival{EndsCall: true}) }

// await sleeps until Poll returns a step. It returns Wait if none will come.
func (o *caller) await() Step {
	for range 100 {
		next := o.Next(o.user, o.turn, o.cfg)
		if next.IsZero() {
			return Wait
		}
		o.sleep(max(next.Sub(o.now), 0))
		missed := func(b Bundle[string, content]) { o.note("missed", b) }
		o.note("expired", o.Expire(o.now, missed, o.cfg))
		step, fetched := o.Poll(o.now, o.user, o.turn)
		o.note("fetched", fetched)
		if step != Wait {
			return step
		}
	}
	o.t.Fatal("Next returns times at which nothing happens")
	return Wait
}

// send begins the next publish, and returns how long it has waited for that.
func (o *caller) send() time.Duration {
	o.t.Helper()
	start := o.now
	if o.await() != Queue {
		return forever
	}
	require.True(o.t, o.LeaveQueue(o.now, o.user), "LeaveQueue")
	var ok bool
	o.waited, ok = o.Begin(o.now, o.user, o.device.Interval, o.showsOne)
	require.True(o.t, ok, "Begin")
	return o.now.Sub(start)
}

// sendsAfter checks the result of send.
func (o *caller) sendsAfter(want time.Duration) {
	o.t.Helper()
	expect(o.t, "the wait for the next publish", o.send().String(), want.String())
}

// sendsWithin checks that the result of send is a jitter of limit.
func (o *caller) sendsWithin(limit time.Duration) {
	o.t.Helper()
	if wait := o.send(); wait < limit/2 || wait > limit {
		o.t.Errorf("the next publish has waited for %v, want %v to %v", wait, limit/2, limit)
	}
}

// end ends the publish in flight with a reply of the push service.
func (o *caller) end(outcome Outcome) time.Time {
	return o.reply(Reply{Outcome: outcome, IsAnswered: true})
}

func (o *caller) reply(r Reply) time.Time {
	drop := func(b Bundle[string, content], why Reason) { o.note(reasonNames[why], b) }
	return o.End(o.now, r, o.user, o.describe, o.cfg, drop)
}

// failFor lets message 1 fail for at least d. Its last try is then in flight.
func (o *caller) failFor(d time.Duration) {
	o.message(1)
	o.sendsAfter(0)
	for end := o.now.Add(d); o.now.Before(end); {
		o.end(Transient)
		require.Positive(o.t, o.send())
	}
}
