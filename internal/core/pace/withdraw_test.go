package pace

import (
	"slices"
	"testing"
	"time"
)

// TestWithdraw withdraws stanzas that wait, and those whose publish then fails.
func TestWithdraw(t *testing.T) {
	type bundle = Bundle[string, content]
	all := func(Stanza) bool { return true }
	for name, c := range map[string]struct {
		withdraw      func(*caller) bundle
		removed, left string
	}{
		"one":    {func(o *caller) bundle { return o.Withdraw(is(2), read) }, "[2]", "[1 3]"},
		"from":   {func(o *caller) bundle { return o.WithdrawFrom("a", all, read) }, "[1 2]", "[3]"},
		"resume": {func(o *caller) bundle { return o.WithdrawSession("a", read) }, "[1 2]", "[3]"},
		"replace alerts": {
			func(o *caller) bundle { return o.ReplaceSession("a", read, o.cfg) }, "[]", "[1 2 3]",
		},
		"replace marker": {
			func(o *caller) bundle { return o.ReplaceSession("b", read, o.cfg) }, "[3]", "[1 2]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			fill := func() *caller {
				o := newCaller(t)
				o.session = "a"
				o.message(1)
				o.message(2)
				o.session = "b"
				o.marker(3)
				return o
			}
			o := fill()
			expect(t, "removed", numbers(c.withdraw(o)), c.removed)
			o.holds(c.left, "[]")

			for _, outcome := range []Outcome{Transient, Postponed} {
				o = fill()
				o.sendsAfter(0)
				expect(t, "removed in flight", numbers(c.withdraw(o)), "[]")
				o.end(outcome)
				o.holds(c.left, "[]")
				expect(t, "dropped", slices.Contains(o.log, "read "+c.removed), c.removed != "[]")
			}
		})
	}
}

func TestWithdrawSparesStanzaWithoutID(t *testing.T) {
	o := newCaller(t)
	o.add(0, Arrival{Class: Important, IsUnread: true})
	o.message(1)
	o.Withdraw(func(Stanza) bool { return true }, read)
	expect(t, "Counts", o.Waiting().Counts(), Counts{All: 1, Alerts: 1, UnreadWithoutID: 1})
	expect(t, "ShowsZero, to remove the badge later", o.Publish(o.now).ShowsZero, true)
}

// The stanzas of a class expire with the newest one. An older one loses its
// content when it would have expired alone.
func TestExpire(t *testing.T) {
	o := newCaller(t)
	o.marker(1)
	o.message(2)
	o.sleep(time.Hour)
	o.message(3)
	expire := func(after time.Duration, want string) {
		t.Helper()
		o.sleep(after)
		expect(t, "Next", o.Next(o.user, Held, o.cfg), o.now)
		expect(t, "expired", numbers(o.Expire(o.now, nil, o.cfg)), want)
	}
	expire(time.Hour, "[1]")
	expire(46*time.Hour, "[]")
	expect(t, "contents", bodies(o.Waiting()), []string{"body 3"})
	expire(time.Hour, "[2 3]")
	o.sendsAfter(forever)
}

// A resumed session delivers its stanzas, unless it turns out to lack one.
func TestUndoWithdrawal(t *testing.T) {
	for _, c := range []struct {
		id      int
		reason  Reason
		waiting string
	}{
		{1, resumed, "[1]"},
		{2, resumed, "[]"}, // the publish does not have that stanza
		{1, read, "[]"},    // it was withdrawn for another reason
	} {
		o := newCaller(t)
		o.session = "phone"
		o.message(1)
		o.send()
		o.WithdrawSession("phone", resumed)
		o.UndoWithdrawal("phone", idOf(c.id), c.reason)
		o.end(Transient)
		o.holds(c.waiting, "[]")
	}
}

func TestRetryHasRepeatedStanzaOnce(t *testing.T) {
	o := newCaller(t)
	o.message(1)
	o.send()
	o.add(1, Arrival{Class: Important, Repeat: read})
	o.end(Transient)
	o.holds("[1]", "[]")
	expect(t, "dropped", o.log, []string{"read [1]"})
}

// An event has not ended while one of its stanzas is pending.
func TestEndedEvents(t *testing.T) {
	o := newCaller(t)
	for n, event := range []uint64{7, 8, 8} {
		o.Add("", &Arrival{At: toInstant(o.now), ID: idOf(n + 1), Event: event}, nil, o.cfg)
	}
	gone := o.Withdraw(func(st Stanza) bool { return st.ID() != idOf(3) }, read)
	expect(t, "Events", gone.Events(), []uint64{7, 8})
	expect(t, "EndedEvents", gone.EndedEvents(&o.testPacer), []uint64{7})
}
