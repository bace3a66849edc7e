package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// This file implements the flag -policy.

// settings are the values of the flag -policy, each as NAME=VALUE.
type settings []string

// set adds a setting, such as MinInterval=30s. Beyond what push.Policy.Set
// accepts, a name can be written as in recordings, such as min_interval_ms.
func (s *settings) set(text string) error {
	if name, value, ok := strings.Cut(text, "_ms="); ok && !strings.Contains(name, "=") {
		text = name + "=" + value + "ms"
	}
	err := new(push.Policy).Set(text)
	if name, value, _ := strings.Cut(text, "="); err != nil {
		// Scripts can rely on the values that package flag accepts, and on zero
		// for the default of a setting that cannot be off.
		if d, notDuration := time.ParseDuration(value); notDuration == nil && d == 0 {
			text = name + "=default"
		} else if b, notBool := strconv.ParseBool(value); notBool == nil && len(value) == 1 {
			text = name + "=" + map[bool]string{true: "yes", false: "no"}[b]
		}
		if new(push.Policy).Set(text) != nil {
			return err
		}
	}
	*s = append(*s, text)
	return nil
}

// apply changes a policy.
func (s settings) apply(p *push.Policy) {
	for _, text := range s {
		_ = p.Set(text) // the method set has checked it
	}
}

// describe prints the settings that s changes in the recorded policy.
func (s settings) describe(w io.Writer, p push.Policy) {
	recorded := maps.Collect(p.Settings())
	s.apply(&p)
	same := true
	for name, value := range p.Settings() {
		if value != recorded[name] {
			same = false
			fmt.Fprintf(w, "With %s %s instead of %s\n", name, printable(cmp.Or(value, "none")),
				printable(cmp.Or(recorded[name], "none")))
		}
	}
	if same {
		fmt.Fprintln(w, "With the same settings as in the recording")
	}
}

// policyResult contains the results of a replay with one policy.
type policyResult struct {
	*trace.Replay
	user string // if not empty, only this account counts
	// sentByClass is the number of notifications of each class.
	sentByClass [push.ClassUrgent + 1]int
	// delays contains the delays of the notifications that users see.
	delays []time.Duration
	// verdicts contains the verdict for each event and device.
	verdicts map[verdictKey]push.Verdict
	// eventTimes contains the time of each event, by its number.
	eventTimes map[uint64]time.Time
}

type verdictKey struct {
	event   uint64
	account string
	key     push.Key
}

func newPolicyResult(user string, change func(*push.Policy)) *policyResult {
	t := &policyResult{user: user, verdicts: make(map[verdictKey]push.Verdict), eventTimes: make(map[uint64]time.Time)}
	t.Replay = trace.NewReplay(func(*trace.Line) {})
	t.Try(change)
	t.Observe(&push.Observer{
		Decided: func(number uint64, at time.Time, _ push.Event, d *push.Decision, _ time.Duration) {
			if user != "" && d.Account != user {
				return
			}
			for _, v := range d.Verdicts {
				v.Stanzas = nil
				t.verdicts[verdictKey{number, d.Account, v.Key}] = v
				t.eventTimes[number] = at
			}
		},
		Sent: func(at time.Time, n *push.Notification) {
			if user != "" && n.Account != user {
				return
			}
			t.sentByClass[min(n.Class, push.ClassUrgent)]++
			if n.Class >= push.ClassImportant {
				t.delays = append(t.delays, at.Sub(n.Since))
			}
		},
	})
	return t
}

// delayQuantile returns the time within which a fraction q of the notifications
// was sent. For example, q is 0.5 for the median.
func (t *policyResult) delayQuantile(q float64) time.Duration {
	if len(t.delays) == 0 {
		return 0
	}
	slices.Sort(t.delays)
	return t.delays[min(int(q*float64(len(t.delays))), len(t.delays)-1)].Round(100 * time.Millisecond)
}

// maxListed limits the number of differences that are printed.
const maxListed = 20

// comparePolicies replays a recording with the recorded policy and with the
// changes of the flag -policy, and prints the differences.
func comparePolicies(src io.Reader, o options, stdout, stderr io.Writer) error {
	var recorded push.Policy // the last, if the server was restarted
	before := newPolicyResult(o.user, func(p *push.Policy) { recorded = *p })
	after := newPolicyResult(o.user, o.policy.apply)
	read := trace.NewReader(src)
	err := eachRecord(read, func(rec *trace.Record) error { return cmp.Or(before.Step(rec), after.Step(rec)) })
	if err != nil {
		return err
	}
	before.Finish()
	after.Finish()
	reportMissing(read, stderr)

	o.policy.describe(stdout, recorded)
	fmt.Fprintf(stdout, "if each notification is accepted at once:\n\n")
	row := func(name string, a, b any) { fmt.Fprintf(stdout, "  %-34s %10v  instead of %v\n", name, b, a) }
	row("notifications of messages", before.sentByClass[push.ClassImportant], after.sentByClass[push.ClassImportant])
	row("notifications of calls", before.sentByClass[push.ClassUrgent], after.sentByClass[push.ClassUrgent])
	row("silent wake-ups", before.sentByClass[push.ClassPlain], after.sentByClass[push.ClassPlain])
	row("half of the messages within", before.delayQuantile(.5), after.delayQuantile(.5))
	row("99 % of the messages within", before.delayQuantile(.99), after.delayQuantile(.99))

	var other []verdictKey
	for k, v := range before.verdicts {
		if after.verdicts[k].Notify != v.Notify {
			other = append(other, k)
		}
	}
	slices.SortFunc(other, func(a, b verdictKey) int {
		return cmp.Or(before.eventTimes[a.event].Compare(before.eventTimes[b.event]), cmp.Compare(a.event, b.event),
			a.key.Compare(b.key))
	})
	fmt.Fprintf(stdout, "\n%s decided otherwise\n", plural(len(other), "notification")+
		verb(len(other), " is", " are"))
	for _, k := range other[:min(len(other), maxListed)] {
		v, word := after.verdicts[k], "no longer"
		if v.Notify {
			word = "now"
		}
		fmt.Fprintf(stdout, "  %s  %s  %s %s notified: %s\n",
			before.eventTimes[k.event].In(o.zone).Format("2006-01-02 15:04:05"), printable(k.account),
			key(k.key.Service, k.key.Node), word, v.Reason.Sentence())
	}
	if more := len(other) - maxListed; more > 0 {
		fmt.Fprintf(stdout, "  and %d more\n", more)
	}
	return nil
}
