package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// This file implements the flag -policy.

// setting is a new value for a field of a policy.
type setting struct {
	name     string // name of the field
	oldValue string // recorded value, or "" before the first call of apply
	field    int    // index of the field
	value    reflect.Value
}

// settings are the values of the flag -policy.
type settings []setting

// set parses NAME=VALUE, such as MinInterval=30s. It also accepts names as in
// recordings, such as min_interval_ms.
func (s *settings) set(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok {
		return errors.New("write NAME=VALUE, such as MinInterval=30s")
	}
	plain := strings.ToLower(strings.ReplaceAll(strings.TrimSuffix(name, "_ms"), "_", ""))
	t := reflect.TypeFor[push.Policy]()
	for i := range t.NumField() {
		f := t.Field(i)
		if !f.IsExported() || strings.ToLower(f.Name) != plain {
			continue
		}
		v := reflect.New(f.Type).Elem()
		var err error
		switch {
		case f.Type == reflect.TypeFor[time.Duration]():
			if strings.HasSuffix(name, "_ms") {
				value += "ms"
			}
			var d time.Duration
			d, err = time.ParseDuration(value)
			v.SetInt(int64(d))
		case f.Type.Kind() == reflect.Bool:
			var b bool
			b, err = strconv.ParseBool(value)
			v.SetBool(b)
		case f.Type.Kind() == reflect.Int:
			var n int
			n, err = strconv.Atoi(value)
			v.SetInt(int64(n))
		case f.Type.Kind() == reflect.String:
			v.SetString(value)
		default:
			return fmt.Errorf("%s cannot be set here", f.Name)
		}
		if err != nil {
			kind := map[reflect.Kind]string{reflect.Int64: "a duration such as 30s", reflect.Int: "a number",
				reflect.Bool: "true or false"}[f.Type.Kind()]
			return fmt.Errorf("%s must be %s, not %q", f.Name, kind, value)
		}
		*s = append(*s, setting{name: f.Name, field: i, value: v})
		return nil
	}
	return fmt.Errorf("a policy has no %q; its fields are those of push.Policy", name)
}

// apply sets the fields of a policy.
func (s settings) apply(p *push.Policy) {
	v := reflect.ValueOf(p).Elem()
	for i := range s {
		if s[i].oldValue == "" {
			if s[i].oldValue = "the default"; !v.Field(s[i].field).IsZero() || s[i].value.Kind() == reflect.Bool {
				s[i].oldValue = fmt.Sprint(v.Field(s[i].field))
			}
		}
		v.Field(s[i].field).Set(s[i].value)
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
	before, after := newPolicyResult(o.user, func(*push.Policy) {}), newPolicyResult(o.user, o.policy.apply)
	read := trace.NewReader(src)
	err := eachRecord(read, func(rec *trace.Record) error { return cmp.Or(before.Step(rec), after.Step(rec)) })
	if err != nil {
		return err
	}
	before.Finish()
	after.Finish()
	reportMissing(read, stderr)

	for _, s := range o.policy {
		fmt.Fprintf(stdout, "With %s %v instead of %s\n", s.name, s.value, s.oldValue)
	}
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
