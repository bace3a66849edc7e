package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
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
	if err != nil {
		text = respell(text)
		if new(push.Policy).Set(text) != nil {
			return err
		}
	}
	*s = append(*s, text)
	return nil
}

// respell translates a setting that push.Policy.Set has refused. Scripts can
// rely on the values that package flag accepts, and on zero for the default of
// a setting that cannot be off.
func respell(text string) string {
	name, value, _ := strings.Cut(text, "=")
	if d, err := time.ParseDuration(value); err == nil && d == 0 {
		return name + "=default"
	}
	switch value {
	case "1", "t", "T":
		return name + "=yes"
	case "f", "F":
		return name + "=no"
	}
	return text
}

// apply changes a policy.
func (s settings) apply(p *push.Policy) {
	for _, text := range s {
		_ = p.Set(text) // the method set has checked it
	}
}

// needsOtherMentions reports whether s changes how or when a server with the
// recorded policy looks for mentions.
func (s settings) needsOtherMentions(recorded push.Policy) bool {
	tried := recorded
	s.apply(&tried)
	return tried.NoTextMentions != recorded.NoTextMentions ||
		tried.SkipEncryptedMentions != recorded.SkipEncryptedMentions ||
		tried.ChatInterval > 0 && recorded.ChatInterval <= 0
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
	// verdicts contains the verdicts that have not been compared yet.
	verdicts map[verdictKey]push.Verdict
}

type verdictKey struct {
	at      int64 // Unix time in milliseconds
	event   uint64
	account string
	key     push.Key
}

func newPolicyResult(user string, change func(*push.Policy)) *policyResult {
	t := &policyResult{
		Replay:   trace.NewReplay(func(*trace.Line) {}),
		user:     user,
		verdicts: make(map[verdictKey]push.Verdict),
	}
	t.Try(change)
	t.Observe(&push.Observer{Decided: t.decided, Sent: t.sent})
	return t
}

func (t *policyResult) decided(number uint64, at time.Time, _ push.Event, d *push.Decision,
	_ time.Duration) {
	if t.user != "" && d.Account != t.user {
		return
	}
	for _, v := range d.Verdicts {
		v.Stanzas = nil
		t.verdicts[verdictKey{at.UnixMilli(), number, d.Account, v.Key}] = v
	}
}

func (t *policyResult) sent(at time.Time, n *push.Notification) {
	if t.user != "" && n.Account != t.user {
		return
	}
	t.sentByClass[min(n.Class, push.ClassUrgent)]++
	if n.Class >= push.ClassImportant {
		t.delays = append(t.delays, at.Sub(n.Since))
	}
}

// delayQuantile returns the time within which a fraction q of the notifications
// was sent. For example, q is 0.5 for the median.
func (t *policyResult) delayQuantile(q float64) time.Duration {
	if len(t.delays) == 0 {
		return 0
	}
	slices.Sort(t.delays)
	i := min(int(q*float64(len(t.delays))), len(t.delays)-1)
	return t.delays[i].Round(100 * time.Millisecond)
}

// maxListed limits the number of differences that are printed.
const maxListed = 20

// comparePolicies replays a recording with the recorded policy and with the
// changes of the flag -policy, and prints the differences.
func comparePolicies(src io.Reader, o options, stdout, stderr io.Writer) error {
	var recorded push.Policy // the last, if the server was restarted
	before := newPolicyResult(o.user, func(p *push.Policy) { recorded = *p })
	after := newPolicyResult(o.user, o.policy.apply)
	var changed changes
	hasRooms := false
	read := trace.NewReader(src)
	err := eachRecord(read, o.progress, func(rec *trace.Record) error {
		if isAboutRoom(rec.Event) {
			hasRooms = true
		}
		if err := before.Step(rec); err != nil {
			return err
		}
		if err := after.Step(rec); err != nil {
			return err
		}
		changed.compare(before, after)
		return nil
	})
	if err != nil {
		return err
	}
	before.Finish()
	after.Finish()
	reportMissing(read, stderr)
	if hasRooms && o.policy.needsOtherMentions(recorded) {
		warnf(stderr, "-policy: a recording has only the mentions that the server has found, "+
			"so the result for rooms can be wrong")
	}

	o.policy.describe(stdout, recorded)
	fmt.Fprintf(stdout, "if each notification is accepted at once:\n\n")
	printTotals(stdout, before, after)
	changed.print(stdout, before, after, o.zone)
	return nil
}

// isAboutRoom reports whether ev has a message of a room. ev can be nil.
func isAboutRoom(ev push.Event) bool {
	_, isRoomMessage := ev.(push.RoomMessage)
	return isRoomMessage || slices.ContainsFunc(trace.Stanzas(ev), func(st push.Stanza) bool {
		return st.Type == push.MessageGroupchat
	})
}

// printTotals prints the numbers and delays of notifications with two policies.
func printTotals(w io.Writer, before, after *policyResult) {
	row := func(name string, was, is any) {
		fmt.Fprintf(w, "  %-34s %10v  instead of %v\n", name, is, was)
	}
	was, is := before.sentByClass, after.sentByClass
	row("notifications of messages", was[push.ClassImportant], is[push.ClassImportant])
	row("notifications of calls", was[push.ClassUrgent], is[push.ClassUrgent])
	row("silent wake-ups", was[push.ClassPlain], is[push.ClassPlain])
	row("half of the messages within", before.delayQuantile(.5), after.delayQuantile(.5))
	row("99 % of the messages within", before.delayQuantile(.99), after.delayQuantile(.99))
}

// changes contains the devices that only one of two policies notifies of an
// event, or that only one of them notifies without a delay. Its size does not
// depend on the length of the recording.
type changes struct {
	count int
	first []change // the earliest, at most maxListed, in their order
}

// A change is a verdict with the recorded policy, and with the new one.
type change struct {
	verdictKey
	was, is push.Verdict
}

// compare takes the verdicts out of two results, and adds those that differ.
func (c *changes) compare(before, after *policyResult) {
	// A device has no verdicts while a policy keeps it from being registered.
	for k := range before.verdicts {
		if _, ok := after.verdicts[k]; !ok {
			after.verdicts[k] = push.Verdict{Reason: push.ReasonNoRegistration}
		}
	}
	for k, is := range after.verdicts {
		was := before.verdicts[k]
		if is.Notify != was.Notify || is.Waits() != was.Waits() {
			c.add(change{verdictKey: k, was: was, is: is})
		}
	}
	clear(before.verdicts)
	clear(after.verdicts)
}

func (c *changes) add(n change) {
	c.count++
	i, _ := slices.BinarySearchFunc(c.first, n, func(a, b change) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.event, b.event), a.key.Compare(b.key))
	})
	c.first = slices.Insert(c.first, i, n)
	c.first = c.first[:min(len(c.first), maxListed)]
}

// print prints the changes between two results.
func (c *changes) print(w io.Writer, before, after *policyResult, zone *time.Location) {
	sameTotals := before.sentByClass == after.sentByClass &&
		slices.Equal(before.delays, after.delays) // printTotals has sorted them
	if c.count == 0 && !sameTotals {
		fmt.Fprintln(w, "\nEach event notifies the same devices. The totals differ, because "+
			"notifications\nare sent at other times, and one can stand for several events.")
		return
	}
	fmt.Fprintf(w, "\n%s decided otherwise\n", are(c.count, "notification"))
	for _, k := range c.first {
		v := k.is
		result := "no longer notified"
		switch {
		case v.Waits():
			result = "now delayed"
		case v.Notify && k.was.Notify:
			result = "no longer delayed"
		case v.Notify:
			result = "now notified"
		}
		fmt.Fprintf(w, "  %s  %s  %s %s: %s%s\n",
			time.UnixMilli(k.at).In(zone).Format(time.DateTime), printable(k.account),
			key(k.key.Service, k.key.Node), result, v.Reason.Sentence(), detail(v.Detail))
	}
	if more := c.count - maxListed; more > 0 {
		fmt.Fprintf(w, "  and %d more\n", more)
	}
}
