package pace

import (
	"testing"
	"time"
)

func TestInherit(t *testing.T) {
	old := newCaller(t)
	old.failFor(0)
	old.session = "bound"
	old.message(2)
	old.session = "ended"
	old.message(3)

	o := newCaller(t)
	o.Inherit(&old.testPacer, "bound", o.cfg)
	old.holds("[]", "[1]")
	o.holds("[2 3]", "[]")
	expect(t, "2 keeps its session", o.Waiting().ContainsFrom("bound", idOf(2)), true)
	expect(t, "3 has no session", o.Waiting().ContainsFrom("", idOf(3)), true)
	o.sendsAfter(interval)
	expect(t, "Try", o.Publish(o.now).Try, 1)

	// A successor keeps its own stanzas, and the shorter delay.
	next := newCaller(t)
	next.delay = time.Hour
	next.message(4)
	o.end(Lost)
	next.Inherit(&o.testPacer, "", o.cfg)
	next.sendsAfter(interval)
	next.holds("[]", "[2 3 4]")
}

func TestOrphan(t *testing.T) {
	old := newCaller(t)
	old.failFor(time.Hour)
	old.message(2)
	o := newCaller(t)
	o.now = old.now
	o.testPacer = old.Orphan()
	old.WithdrawAll(disabled)
	o.holds("[]", "[1]")
	o.end(Transient)
	o.sendsWithin(o.cfg.RetryMin)
	o.holds("[]", "[1]")
}

// A new request outdates only the publish in flight.
func TestRecordRenewal(t *testing.T) {
	o := newCaller(t)
	o.message(1)
	o.RecordRenewal()
	o.send()
	expect(t, "IsRenewed after an earlier request", o.Publish(o.now).IsRenewed, false)
	o.end(TooBig)
	o.send()
	expect(t, "WithoutText", o.Publish(o.now).WithoutText, true)

	o.RecordRenewal()
	expect(t, "IsRenewed", o.Publish(o.now).IsRenewed, true)
	o.end(Transient)
	o.send()
	expect(t, "IsRenewed for the retry", o.Publish(o.now).IsRenewed, false)
	expect(t, "WithoutText for the retry", o.Publish(o.now).WithoutText, false)
}

func TestAwaitEarlierPublish(t *testing.T) {
	o := newCaller(t)
	o.AwaitEarlierPublish()
	o.message(1)
	step, _ := o.Poll(o.now.Add(time.Hour), o.user, o.turn)
	expect(t, "the step for a message", step, Wait)
	o.call(2)
	expect(t, "the step for a call", o.await(), Overtake)
	o.EndEarlierPublish()
	o.sendsAfter(0)
	o.holds("[]", "[1 2]")
}
