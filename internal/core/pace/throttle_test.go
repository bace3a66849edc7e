package pace

import (
	"testing"
	"time"
)

// TestWhatEndsAWait checks the table in the comment of throttle. Each cell is
// the time from a publish to the next one.
func TestWhatEndsAWait(t *testing.T) {
	const (
		same  = time.Duration(-2) // as without the event
		pause = interval
		alert = 150 * time.Second
		short = 10 * time.Second
	)
	// These begin a pause, a retry, a block, a hold and a service block.
	columns := [...]Outcome{Accepted, Transient, Blamed, Rejected, ServiceBlock}
	type cells [len(columns)]time.Duration
	rows := []struct {
		name  string
		event func(*caller)
		want  cells
	}{
		{"more urgent stanzas", func(o *caller) { o.call(2) }, cells{0, 0, 0, 0, 0}},
		{"a flush", func(o *caller) { o.Flush(o.now, FlushOptions{Refused: true}) },
			cells{0, 0, 0, 0, 0}},
		{"a flush without Refused", func(o *caller) { o.Flush(o.now, FlushOptions{}) },
			cells{0, same, same, 0, same}},
		{"a restart", func(o *caller) { o.Restart(o.now, interval) },
			cells{pause, pause, pause, pause, pause}},
		{"a recent alert", func(o *caller) { o.message(2) }, cells{pause, alert, alert, same, same}},
		{"a recent alert that is read", func(o *caller) { o.message(2); o.Withdraw(is(2), read) },
			cells{pause, alert, alert, same, same}},
		{"nothing is left", func(o *caller) { o.Withdraw(is(1), read) },
			cells{pause, pause, same, same, same}},
		{"a repeated enable", func(o *caller) { o.RecordEnable(Repeated) },
			cells{pause, same, 0, 0, same}},
		{"a changed enable", func(o *caller) { o.RecordEnable(Changed) },
			cells{pause, same, 0, 0, same}},
		{"a changed enable and an alert", func(o *caller) { o.RecordEnable(Changed); o.message(2) },
			cells{pause, alert, 0, 0, alert}},
		{"a new token", func(o *caller) { o.RecordEnable(NewToken) }, cells{0, 0, 0, 0, 0}},
		{"a shorter Interval", func(o *caller) { o.ChangeSettings(o.cfg, o.cfg, interval, short) },
			cells{short, same, same, short, same}},
	}
	waitAfter := func(outcome Outcome, event func(*caller)) time.Duration {
		o := newCaller(t)
		o.failFor(2 * time.Hour) // so that each wait after a failure is long
		o.end(outcome)
		event(o)
		o.marker(3) // a marker ends no wait by itself
		return o.send()
	}
	for i, outcome := range columns {
		usual := waitAfter(outcome, func(*caller) {})
		expect(t, "the usual wait is long", usual > 10*time.Minute, outcome != Accepted)
		for _, row := range rows {
			want := row.want[i]
			if want == same {
				want = usual
			}
			if got := waitAfter(outcome, row.event); got != want {
				t.Errorf("%s, column %d: the wait is %v, want %v", row.name, i+1, got, want)
			}
		}
	}
}
