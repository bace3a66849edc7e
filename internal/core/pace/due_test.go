package pace

import (
	"fmt"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/core/sendqueue"
)

// TestWorkedExample follows the example in the package's comment.
func TestWorkedExample(t *testing.T) {
	o := newCaller(t)
	o.device.Interval = 0
	o.message(1)
	o.holds("[1]", "[]")
	_, isIdle := o.IdleAt()
	expect(t, "is idle", isIdle, false)
	o.sendsAfter(0)
	o.message(2)
	o.message(3)
	o.Withdraw(is(1), read)
	o.holds("[2 3]", "[1]")
	o.end(Transient)
	o.holds("[2 3]", "[]")
	expect(t, "log", o.log, []string{"read [1]"})
	o.sendsWithin(o.cfg.RetryMin)
	o.holds("[]", "[2 3]")
	o.end(Accepted)
	expect(t, "IsPending", o.IsPending(), false)
}

func TestShortestDelayWins(t *testing.T) {
	o := newCaller(t)
	for n, seconds := range []time.Duration{5, 2, 9} {
		o.delay = seconds * time.Second
		o.message(n + 1)
	}
	o.sendsAfter(2 * time.Second)
	o.holds("[]", "[1 2 3]")
	o.end(Accepted)
	o.sleep(time.Hour)
	o.message(4)
	o.sendsAfter(9 * time.Second)
}

func TestWakeUpsAreRationed(t *testing.T) {
	o := newCaller(t)
	o.device.Interval = 0
	for _, wait := range []time.Duration{0, FpushInterval} {
		o.add(0, Arrival{Kind: CountUpdate})
		o.sendsAfter(wait)
		expect(t, "ShowsZero", o.Publish(o.now).ShowsZero, true)
		o.end(Accepted)
	}
	o.add(0, Arrival{Kind: Ping})
	o.sendsAfter(0)
}

func TestTurns(t *testing.T) {
	for turn, want := range map[Turn][2]Step{
		Held: {Wait, Wait}, NoSlot: {Wait, Wait}, CallSlot: {Wait, Queue}, AnySlot: {Queue, Queue},
	} {
		o := newCaller(t)
		var got [2]Step
		o.message(1)
		got[0], _ = o.Poll(o.now, o.user, turn)
		o.call(2)
		got[1], _ = o.Poll(o.now, o.user, turn)
		expect(t, "the steps for a message and a call", got, want)
		again, _ := o.Poll(o.now, o.user, turn)
		expect(t, "the step of a further Poll", again, Wait)
	}
}

func TestOvertake(t *testing.T) {
	for name, c := range map[string]struct {
		first, second func(*caller, int)
		overtakes     bool
	}{
		"message after marker":  {(*caller).marker, (*caller).message, true},
		"call after message":    {(*caller).message, (*caller).call, true},
		"end after call":        {(*caller).call, (*caller).hangUp, true},
		"message after message": {(*caller).message, (*caller).message, false},
		"marker after marker":   {(*caller).marker, (*caller).marker, false},
	} {
		t.Run(name, func(t *testing.T) {
			o := newCaller(t)
			c.first(o, 1)
			o.sendsAfter(0)
			c.second(o, 2)
			expect(t, "overtakes", o.await() == Overtake, c.overtakes)
			if c.overtakes {
				expect(t, "the wait for a reply", o.now.Sub(o.Publish(o.now).Began), time.Second)
				o.reply(Reply{Outcome: Transient})
				o.sendsAfter(0)
				o.holds("[]", "[1 2]")
			}
		})
	}
}

func TestLanes(t *testing.T) {
	o := newCaller(t)
	isIn := func(what string, want sendqueue.Lane) {
		t.Helper()
		expect(t, "the lane of "+what, o.Ticket(o.now).Lane, want)
	}
	o.message(1)
	isIn("a first message", sendqueue.New)
	o.send()
	o.end(Accepted)
	o.message(2)
	isIn("a message after a success", sendqueue.Further)
	o.send()
	o.reply(Reply{Outcome: Transient})
	isIn("a message without a reply", sendqueue.Ignored)
	o.send()
	o.end(Transient)
	isIn("a message after an error", sendqueue.Retry)
	o.call(3)
	isIn("a new call", sendqueue.Call)
	o.send()
	o.end(Transient)
	isIn("a call after an error", sendqueue.Further)
}

// A device that waits in a crowd can leave it for another sender.
func TestNewSenderQueuesAgain(t *testing.T) {
	o := newCaller(t)
	for n, c := range []struct {
		senders sendqueue.Senders
		want    Step
	}{{1, Queue}, {1, Wait}, {2, Queue}} {
		o.add(n+1, Arrival{Class: Important, Senders: c.senders})
		step, _ := o.Poll(o.now, o.user, o.turn)
		expect(t, fmt.Sprint("the step for message ", n+1), step, c.want)
	}
	expect(t, "Senders", o.Ticket(o.now).Senders, 1|2)
}
