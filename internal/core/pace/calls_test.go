package pace

import (
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/core/waitfor"
)

func TestExpiredCallIsMissed(t *testing.T) {
	o := newCaller(t)
	o.call(1)
	o.call(2)
	known := func(id uint64) bool { return id == idOf(2) }
	withdraw := func() string { return numbers(o.WithdrawExpiredCalls(o.now, known, read, o.cfg)) }
	expect(t, "withdrawn while it can ring", withdraw(), "[]")
	o.sleep(time.Minute)
	expect(t, "withdrawn", withdraw(), "[2]")
	o.sendsAfter(0)
	expect(t, "log", o.log, []string{"missed [1]"})
	expect(t, "Class", o.Publish(o.now).Class, Important)
	o.NumberParts(func(_ uint8, c *content) { expect(t, "class of content", c.class, Important) })
}

func TestCallExpiresFromItsBeginning(t *testing.T) {
	o := newCaller(t)
	began := toInstant(o.now.Add(-time.Second))
	o.Add("", &Arrival{Class: Urgent, At: toInstant(o.now), CallBegan: began}, nil, o.cfg)
	expect(t, "Next", o.Next(o.user, Held, o.cfg), o.now.Add(59*time.Second))
}

func TestMissedCallWaitsLikeMessage(t *testing.T) {
	o := newCaller(t)
	o.user.DoNotDisturb = true
	o.call(1)
	o.sendsAfter(0)
	o.MissCalls(is(1))
	o.end(Lost)
	o.call(2)
	expect(t, "HeldBack", o.HeldBack(o.now, o.user), 0)
	o.MissCalls(is(2))
	expect(t, "HeldBack", o.HeldBack(o.now, o.user), waitfor.DoNotDisturb)
	o.holds("[1 2]", "[]")
}

// A call does not share the long waits of an outage.
func TestCallIsRetriedSoon(t *testing.T) {
	o := newCaller(t)
	o.failFor(6 * time.Hour)
	o.end(Transient)
	o.call(2)
	o.sendsAfter(0)
	o.end(Transient)
	o.sendsWithin(2 * o.cfg.RetryMin)
}

func TestAlertDoesNotHideEndOfCall(t *testing.T) {
	for showsOne, want := range map[bool]string{false: "[1 2]", true: "[1]"} {
		o := newCaller(t)
		o.showsOne = showsOne
		o.hangUp(1)
		o.message(2)
		o.sendsAfter(0)
		expect(t, "in flight", numbers(o.Flight()), want)
	}
}

func TestRingSigns(t *testing.T) {
	for _, c := range []struct {
		inFlight, afterwards []Sign
		want                 Ring
	}{
		{[]Sign{Connected}, nil, NotRung},
		{[]Sign{NoReply}, nil, MayHaveRung},
		{[]Sign{Received}, nil, ProbablyRang},
		{[]Sign{Connected, NoReply}, nil, ProbablyRang},
		{[]Sign{NoReply}, []Sign{Connected}, ProbablyRang},
		{[]Sign{Connected, OtherReply, NoReply}, nil, MayHaveRung},
		{[]Sign{OtherReply}, []Sign{Connected, Received}, NotRung},
	} {
		o := newCaller(t)
		o.call(1)
		o.sendsAfter(0)
		for _, s := range c.inFlight {
			o.RecordSign(s)
		}
		o.end(Transient)
		for _, s := range c.afterwards {
			o.RecordSign(s)
		}
		if got := o.Ring(); got != c.want {
			t.Errorf("%+v: Ring() = %v", c, got)
		}
		o.sendsWithin(o.cfg.RetryMin)
		o.call(2)
		expect(t, "Ring of a new call", o.RecordSign(Received), NotRung)
	}
}
