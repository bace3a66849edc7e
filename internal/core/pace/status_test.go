package pace

import (
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/core/waitfor"
)

// A wanted delay makes a notification due later, but a failure does not.
func TestStatus(t *testing.T) {
	o := newCaller(t)
	o.device.Interval = 0
	o.delay = 3 * time.Second
	arrived := o.now
	due := arrived.Add(o.delay)
	o.message(1)
	o.Poll(o.now, o.user, o.turn)
	want := Status{Since: arrived, Due: due, NextTry: due, Batches: 1}
	expect(t, "while it waits", o.Status(o.user, o.cfg), want)

	o.sendsAfter(o.delay)
	expect(t, "the first try has waited for", o.waited, waitfor.Stanzas)
	want = Status{Since: arrived, Due: due, Sent: due, Batches: 1}
	expect(t, "in flight", o.Status(o.user, o.cfg), want)

	retryAt := o.end(Transient)
	o.Poll(o.now, o.user, o.turn)
	want = Status{Since: arrived, Due: due, NextTry: retryAt, Failures: 1, Batches: 1}
	expect(t, "after a failure", o.Status(o.user, o.cfg), want)

	o.send()
	expect(t, "the retry has waited for", o.waited, waitfor.Stanzas|waitfor.Retry)
	expect(t, "failures during the retry", o.Status(o.user, o.cfg).Failures, 1)
}

func TestStatusOfExpiringAlert(t *testing.T) {
	o := newCaller(t)
	o.user.DoNotDisturb = true
	o.message(1)
	st := o.Status(o.user, o.cfg)
	expect(t, "Expiring", st.Expiring, true)
	expect(t, "NextTry", st.NextTry, o.now.Add(o.cfg.Expire[Important]))
}
