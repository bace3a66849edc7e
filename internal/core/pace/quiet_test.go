package pace

import (
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/core/waitfor"
	"github.com/xmpp-push/push/wishes"
)

const grace = 10 * time.Minute

// newQuietCaller returns a caller whose user is active on another device, so
// that message 1 waits.
func newQuietCaller(t *testing.T) *caller {
	o := newCaller(t)
	o.grace = grace
	o.user.LastActive = toSeconds(o.now)
	expect(t, "Schedule", o.add(1, Arrival{Class: Important}), waitfor.Grace)
	return o
}

func TestQuietTime(t *testing.T) {
	own := &wishes.Push2{Matches: []wishes.Match{{Grace: grace / 2}, {Grace: time.Hour}}}
	for name, c := range map[string]struct {
		event func(*caller)
		want  time.Duration
	}{
		"nothing":          {func(*caller) {}, grace},
		"active again":     {func(o *caller) { o.user.LastActive += 60 }, grace + time.Minute},
		"do not disturb":   {func(o *caller) { o.user.DoNotDisturb = true }, forever},
		"shorter grace":    {func(o *caller) { o.grace = time.Minute; o.message(2) }, time.Minute},
		"longer grace":     {func(o *caller) { o.grace = time.Hour; o.message(2) }, grace},
		"shorter MaxGrace": {func(o *caller) { o.user.MaxGrace = time.Minute }, time.Minute},
		"client's grace":   {func(o *caller) { o.user.MaxGrace = 0; o.user.Push2 = own }, grace / 2},
		"restart":          {func(o *caller) { o.AwaitReconnect(o.now.Add(time.Hour)) }, time.Hour},
		"flush":            {func(o *caller) { o.Flush(o.now, FlushOptions{}) }, grace},
		"flush with Quiet": {func(o *caller) { o.Flush(o.now, FlushOptions{Quiet: true}) }, 0},
		"awaited stanza":   {func(o *caller) { o.add(2, Arrival{IgnoresQuiet: true}) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			o := newQuietCaller(t)
			c.event(o)
			o.sendsAfter(c.want)
		})
	}
}

func TestWaiverIsForOneNotification(t *testing.T) {
	o := newQuietCaller(t)
	o.Flush(o.now, FlushOptions{Quiet: true})
	o.sendsAfter(0)
	o.message(2)
	o.end(Accepted)
	o.sendsAfter(grace)
}

func TestQuietTimeBeginsInQueue(t *testing.T) {
	o := newCaller(t)
	o.message(1)
	expect(t, "step", o.await(), Queue)
	expect(t, "LeaveQueue", o.LeaveQueue(o.now, User{DoNotDisturb: true}), false)
	_, ok := o.Begin(o.now, User{DoNotDisturb: true}, interval, false)
	expect(t, "Begin", ok, false)
	o.sendsAfter(0) // she may be disturbed again
}

func TestFetch(t *testing.T) {
	for name, c := range map[string]struct {
		event func(*caller)
		want  time.Duration
		log   []string
	}{
		"stays connected": {func(*caller) {}, forever, []string{"fetched [1]"}},
		"do not disturb": {
			func(o *caller) { o.user.DoNotDisturb = true }, forever, []string{"fetched [1]"},
		},
		"is gone":     {func(o *caller) { o.user.IsConnected = false }, grace, nil},
		"was gone":    {(*caller).EndFetch, grace, nil},
		"new message": {func(o *caller) { o.message(2) }, grace, nil},
	} {
		t.Run(name, func(t *testing.T) {
			o := newQuietCaller(t)
			o.user.IsConnected = true
			o.BeginFetch(o.now, o.user)
			c.event(o)
			o.sendsAfter(c.want)
			expect(t, "log", o.log, c.log)
		})
	}
}

// A call and its end leave the alerts behind, also if they are tried again.
func TestCallSkipsQuietTime(t *testing.T) {
	for _, add := range []func(*caller, int){(*caller).call, (*caller).hangUp} {
		o := newQuietCaller(t)
		start := o.now
		add(o, 2)
		o.sendsAfter(0)
		o.end(Transient)
		o.sendsWithin(o.cfg.RetryMin)
		o.holds("[1]", "[2]")
		o.end(Accepted)
		o.sendsAfter(grace - o.now.Sub(start))
		expect(t, "text", o.text(), Text{Sender: "sender 1", Body: "body 1"})
	}
}
