package pace

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/core/waitfor"
)

// TestOutcomes checks whether a stanza returns after each Outcome, and how long
// the next publish waits.
func TestOutcomes(t *testing.T) {
	const retry = 20 * time.Minute
	for outcome, c := range map[Outcome]struct {
		returns     bool
		least, most time.Duration
	}{
		Accepted:     {false, interval, interval},
		Vetoed:       {false, interval, interval},
		Abandoned:    {false, interval, interval},
		Rejected:     {false, retry / 2, retry},
		Disabled:     {false, interval, interval},
		Lost:         {true, interval, interval},
		TooBig:       {true, 0, 0},
		Postponed:    {true, time.Hour, time.Hour},
		Transient:    {true, retry / 2, retry},
		Blamed:       {true, retry / 2, retry},
		ServiceBlock: {true, 20 * time.Minute, 30 * time.Minute},
	} {
		t.Run(fmt.Sprint(outcome), func(t *testing.T) {
			o := newCaller(t)
			o.cfg.RetryMin = retry
			o.cfg.RetryMax = retry
			o.message(1)
			o.sendsAfter(0)
			retryAt := o.reply(Reply{Outcome: outcome, NotBefore: o.now.Add(time.Hour)})
			expect(t, "IsPending", o.IsPending(), c.returns)
			if !c.returns {
				assert.Zero(t, retryAt)
				o.message(2)
			}
			wait := o.send()
			assert.True(t, c.least <= wait && wait <= c.most, "the next publish waits for %v", wait)
			publish := o.Publish(o.now)
			expect(t, "End has foreseen the publish", retryAt.Equal(publish.Began), c.returns)
			expect(t, "is the second try", publish.Try == 2, c.returns && outcome != Postponed)
			expect(t, "WithoutText", publish.WithoutText, outcome == TooBig)
		})
	}
}

func TestWaitsDoubleUpToRetryMax(t *testing.T) {
	o := newCaller(t)
	o.device.Interval = 0
	o.cfg.SlowsDown = false
	for n := 1; n <= 2; n++ { // the waits begin anew after a success
		o.message(n)
		o.sendsAfter(0)
		for try := range 25 {
			o.end(Transient)
			o.sendsWithin(min(o.cfg.RetryMin<<try, o.cfg.RetryMax))
		}
		o.end(Accepted)
	}
}

func TestDevicesRetryAtDifferentTimes(t *testing.T) {
	retryAt := func(d Device) time.Time {
		o := newCaller(t)
		o.device = d
		o.failFor(0)
		return o.end(Transient)
	}
	first := retryAt(Device{})
	expect(t, "the retry of the same device", retryAt(Device{}), first)
	expect(t, "the retry in whole milliseconds", first.Truncate(time.Millisecond), first)
	for _, d := range []Device{{Account: "a"}, {Service: "a"}, {Node: "a"}} {
		assert.NotEqual(t, first, retryAt(d), "%+v", d)
	}
}

// A wait is a quarter of the outage, but at most an hour.
func TestLongOutage(t *testing.T) {
	o := newCaller(t)
	start := o.now
	o.failFor(time.Hour)
	for o.now.Sub(start) < 47*time.Hour {
		o.end(Transient)
		o.sendsWithin(min(o.now.Sub(start)/4, time.Hour))
	}
	o.now = start.Add(48*time.Hour - time.Minute)
	assert.Zero(t, o.end(Transient), "the next try of a message that expires before it")
}

// A new notification does not inherit the long waits of an outage that is over.
func TestOutageEnds(t *testing.T) {
	for outcome, after := range map[Outcome]time.Duration{
		Accepted: interval, Disabled: interval, Abandoned: 2 * time.Hour,
	} {
		o := newCaller(t)
		o.failFor(6 * time.Hour)
		o.end(outcome)
		o.sleep(after)
		o.marker(2)
		o.sendsAfter(0)
		o.end(Transient)
		o.sendsAfter(interval)
	}
}

// TestRecentAlert follows the example in the comment of limitRetryWait.
func TestRecentAlert(t *testing.T) {
	o := newCaller(t)
	o.failFor(6 * time.Hour)
	o.end(Transient)
	o.sleep(10 * time.Minute)
	o.message(2)
	o.sendsAfter(0)
	for _, wait := range []time.Duration{150 * time.Second, 5 * time.Minute, 15 * time.Minute} {
		o.end(Transient)
		o.sendsAfter(wait)
	}
}

func TestRecentAlertKeepsWait(t *testing.T) {
	// Each try may have rung.
	o := newCaller(t)
	o.failFor(6 * time.Hour)
	o.message(2)
	o.end(Transient)
	o.sendsAfter(newAlertWait)
	o.reply(Reply{Outcome: Transient, MayHaveRung: true})
	o.sendsWithin(30 * time.Minute)

	o = newCaller(t)
	o.device.IsNearlyDisabled = true
	o.failFor(6 * time.Hour)
	o.end(Blamed)
	o.message(2)
	o.sendsWithin(time.Hour)

	// No retry has shown whether the error has begun a service block.
	o = newCaller(t)
	o.device.UsesFpush = true
	o.failFor(6 * time.Hour)
	o.end(Blamed)
	o.Withdraw(is(1), read)
	o.message(2)
	o.sendsAfter(11 * time.Minute)
}

// A try in the second half of a service block lengthens that block.
func TestServiceBlock(t *testing.T) {
	for sinceError, block := range map[time.Duration]time.Duration{
		4 * time.Minute: 10 * time.Minute,
		5 * time.Minute: 20 * time.Minute,
	} {
		o := newCaller(t)
		o.failFor(0)
		expect(t, "MayBeBlocked", o.Publish(o.now).MayBeBlocked, false)
		o.end(Transient)
		o.sleep(sinceError)
		o.sendsAfter(0)
		expect(t, "MayBeBlocked", o.Publish(o.now).MayBeBlocked, true)
		assert.WithinRange(t, o.end(ServiceBlock), o.now.Add(block), o.now.Add(block*3/2))
	}
}

func TestHostDelay(t *testing.T) {
	delay := func(o *caller) { o.reply(Reply{Outcome: Postponed, NotBefore: o.now.Add(time.Hour)}) }
	for name, c := range map[string]struct {
		steps func(*caller)
		want  time.Duration
	}{
		"further message": {func(o *caller) { delay(o); o.message(2) }, time.Hour},
		"call":            {func(o *caller) { delay(o); o.call(2) }, 0},
		"ended":           {func(o *caller) { delay(o); o.EndHostDelay() }, time.Second},
		"ended in flight": {func(o *caller) { o.EndHostDelay(); delay(o) }, time.Second},
		"read":            {func(o *caller) { delay(o); o.Withdraw(is(1), read); o.message(2) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			o := newCaller(t)
			o.failFor(0)
			c.steps(o)
			o.sendsAfter(c.want)
		})
	}
	o := newCaller(t)
	o.call(1)
	o.sendsAfter(0)
	o.reply(Reply{Outcome: Postponed, NotBefore: o.now.Add(5 * time.Second)})
	expect(t, "HeldBack of a call", o.HeldBack(o.now, o.user), waitfor.Host)
	o.sendsAfter(5 * time.Second)
}
