package pushhttp

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

type answerView struct {
	Device
	Mark  Mark      `json:"mark"`
	Label string    `json:"-"`
	Text  sentence  `json:"text"`
	Next  string    `json:"next,omitempty"` // what the user or operator can do
	At    time.Time `json:"at,omitzero"`
	// Late is set if the notification was accepted late. It is the time from
	// the message to the reply. WhyLate explains the delay.
	Late    time.Duration `json:"late_ns,omitempty"`
	WhyLate sentence      `json:"why_late,omitempty"`
	// WhyTwice explains why the device may have shown the message twice.
	WhyTwice sentence `json:"why_twice,omitempty"`
	Said     string   `json:"notification_text,omitempty"` // about the notification's text
	// Column is the device's column in the table of messages, from 0, or -1.
	Column   int `json:"-"`
	delivery *delivery
}

// These are the results of answerView.weight, from harmless to bad.
const (
	unconcerned = iota
	fine
	suppressed
	delayedOrRetried
	notNotified
)

// weight returns how much the answer matters to somebody who asks why a phone
// did not ring.
func (a *answerView) weight(now time.Time) int {
	switch {
	case a.trouble(now):
		return notNotified
	case a.Late > 0 || a.delivery != nil && a.delivery.failures() != nil:
		return delayedOrRetried
	case a.Mark.mood() == "wait":
		return suppressed
	case a.Mark.mood() == "good":
		return fine
	}
	return unconcerned
}

// sortByWeight moves the answers about trouble to the front.
func sortByWeight(answers []answerView, now time.Time) {
	slices.SortStableFunc(answers, func(a, b answerView) int { return b.weight(now) - a.weight(now) })
}

// Mood says how the pages show the answer: as "bad", "wait", "good" or neutral
// ("").
func (a *answerView) Mood() string {
	return cmp.Or(map[string]string{"late": "wait", "wait": "bad"}[a.Sign()], a.Mark.mood())
}

// trouble reports whether the device should have been notified by now, but was
// not.
func (a *answerView) trouble(now time.Time) bool {
	f := a.delivery
	return a.Mark.trouble() || a.Mark == MarkWaiting && f.notify != nil && f.status != nil && isLate(f.status, now)
}

// concerned reports whether the answer says more than that the message was not
// for the device.
func (a *answerView) concerned() bool {
	return a.Label != MarkUnaware.Label() || a.delivery != nil && a.delivery.publish != nil
}

// State describes the answer in a few words.
func (a *answerView) State() sentence {
	switch {
	case a.Late > 0:
		return sentence{{Text: roundedSpan(a.Late) + " late", Mood: "late"}}
	case a.Mark == MarkWaiting && a.delivery.notify != nil:
		return phrase("*waiting* since %v", a.delivery.notify.at())
	case a.Mark.trouble():
		return phrase("*" + a.Label + "*")
	}
	return phrase(a.Label)
}

// Sign returns the answer's symbol, an element of signs, or "" if it has none.
func (a *answerView) Sign() string { return sign(a.Mark, a.Late) }

// outcome returns the words for the state of the delivery, and the line of the
// history that led to this state.
func (f *delivery) outcome() (w word, l *line) {
	switch l = f.last; {
	case l.accepted() && l.class == push.ClassPlain:
		return wokenWord, l
	case l.reason == push.ReasonRead && f.here:
		return readHereWord, l
	case l.kind == isDrop:
		return cmp.Or(dropWords[l.reason], wordOf(l.reason)), l
	case l.kind == isVerdict:
		if w = wordOf(l.reason); l == f.notify {
			w.text += " The notification has not been sent yet."
		}
	case !l.done:
		w = unansweredWord
	default:
		if w = outcomeWord(l.outcome, l.text); l.retryAt != 0 {
			w.mark = MarkWaiting
		}
	}
	if w.mark == MarkWaiting && f.elsewhere {
		return movedWord, f.notify
	}
	return w, l
}

// label returns the text that the pages show for the result of the delivery.
func (f *delivery) label() string {
	w, l := f.outcome()
	if l.kind == isPublish {
		return w.mark.Label()
	}
	return cmp.Or(reasonLabels[l.reason], w.mark.Label())
}

func (f *delivery) answer(d Device, now time.Time) answerView {
	w, l := f.outcome()
	a := answerView{Device: d, Mark: w.mark, Label: f.label(), Next: w.next,
		At: cmp.Or(fromNanos(l.end), l.at()), Late: f.lateness(), delivery: f}
	switch {
	case l.kind != isPublish:
		a.Text = fill(w.text, d.Name, l.text)
		if l.kind == isVerdict && l.text != "" && !strings.Contains(w.text, "{detail}") {
			a.Text.then("%v", detailText(l.text))
		}
		if l.kind == isDrop && w.mark == MarkOff && f.lost != nil {
			a.Text = phrase("%v. A notification was still waiting at that time.", changeSentence(f.lost, d.Name))
		}
		if failed := f.failures(); failed != nil {
			a.Text.then("Before that, %v%v", failed, quote(f.publish.said))
		}
	case !l.done || l.accepted():
		a.Text = fill(strings.TrimSuffix(w.text, "."), d.Name, "")
		if a.Text.then("at %v", exact(a.At)); a.Late > 0 {
			a.Text.say(", " + roundedSpan(a.Late) + " after the message")
		}
		if n := len(f.publishes); n > 1 {
			a.Text.add(", on try %v", n)
		}
		a.Text.say(".")
	default:
		a.Text = append(fill(w.text, d.Name, errorOf(l)), quote(l.said)...)
		next := l.retry()
		if f.status != nil {
			next = nextTry(f.status, now)
		}
		if l.retryAt != 0 && next.After(now) {
			a.Text.then("The next try is at %v.", exact(next))
		} else if l.retryAt != 0 && !strings.Contains(w.text, triesAgain) {
			a.Text.then("This server tries again now.")
		}
		if f.lost != nil && f.lost.change == push.ChangeDisabled && f.lost.nanos == l.end {
			a.Text.then("So this server disabled the device at %v.", exact(f.lost.at()))
			if a.Next = openApp; f.status != nil && f.status.Health.Disabled.IsZero() {
				a.Text.then("Notifications for the device are on again now.")
				a.Next = ""
			}
		}
	}
	return a
}

// failures describes the tries that the push service did not accept. It returns
// nil if there are none.
func (f *delivery) failures() sentence {
	var failed []string
	for _, l := range f.publishes {
		if l.done && !l.accepted() {
			failed = append(failed, errorOf(l))
		}
	}
	if len(failed) == 0 {
		return nil
	}
	return phrase(plural(len(failed), "try", "tries")+" failed: %v.", strings.Join(slices.Compact(failed), ", "))
}

// answers describes the delivery of a message to each device. If there is no
// device, it returns one answer, which says why nobody was notified.
func (a *accountInfo) answers(m *message) (all []answerView) {
	for _, f := range m.deliveries {
		v := f.answer(a.names.device(f.key), a.now)
		disabled := v.Mark.trouble() && f.status != nil && !f.status.Health.Disabled.IsZero()
		if disabled || v.Mark == MarkWaiting {
			i := slices.IndexFunc(a.services, func(s serviceView) bool { return s.Service == f.key.Service })
			if f.status != nil && f.status.DeviceProblem {
				v.Text.then(ownProblem, f.status.ErrorSince)
				v.Next = ownProblemNext
			} else if i >= 0 && a.services[i].Mood == "bad" {
				if v.Text.then("%v.", a.services[i].trouble().Head); disabled {
					v.Next = "The problem at the push service must be solved first."
				}
			}
		}
		if v.Late > 0 {
			v.WhyLate = f.whyLate(v.Name)
		}
		if f.publish.accepted() {
			v.WhyTwice, v.Said = f.whyTwice(), f.publish.said
		}
		all = append(all, v)
	}
	if len(all) == 0 && m.nobody != push.ReasonNone {
		w := wordOf(m.nobody)
		label := w.mark.Label()
		if m.nobody == push.ReasonNoRegistration && !m.unreceived {
			w, label = connectedWord, "the user was connected"
		}
		v := answerView{Mark: w.mark, Label: label, Text: fill(w.text, "the device", ""),
			Next: w.next, At: m.at}
		if m.nobody == push.ReasonNoRegistration {
			v.Text = append(v.Text, howLost(m.at, a.lines, a.names)...)
		}
		all = append(all, v)
	}
	return all
}

// howLost describes how an account lost its devices. It considers the three
// devices that were the last to change until the given time.
func howLost(till time.Time, lines []line, ns names) (s sentence) {
	seen := make(map[push.Key]bool)
	for i := len(lines) - 1; i >= 0 && len(seen) < 3; i-- {
		l := &lines[i]
		if l.kind != isChange || l.nanos > till.UnixNano() || seen[l.key] {
			continue
		}
		if seen[l.key] = true; l.ends() {
			s.add(" %v at %v.", changeSentence(l, ns.of(l.key)), exact(l.at()))
		}
	}
	return s
}

// lateness returns the time from the message until its notification was
// accepted. It returns zero if the notification was not late.
func (f *delivery) lateness() time.Duration {
	if f.publish.accepted() && f.publish.ended().Sub(f.of.raised) >= lateAfter {
		return f.publish.ended().Sub(f.of.raised)
	}
	return 0
}

// whyLate explains why a notification was late. device is the name of the
// device.
func (f *delivery) whyLate(device string) (s sentence) {
	const long = 5 * time.Second
	m, decided, first := f.of, f.notify.at(), f.publishes[0].at()
	if m.raised != m.at {
		s.then("The message had to wait for the database, which did not answer from %v until %v.",
			exact(m.raised), exact(m.at))
	}
	if decided.Sub(m.at) >= long {
		s.then("This server decided only at %v to send a notification.", exact(decided))
		s.then("%v", fill(wordOf(f.notify.reason).text, device, ""))
	}
	if held, ok := strings.CutPrefix(f.notify.text, delayed); first.Sub(decided) < long {
	} else if ok {
		s.then("This server delayed the notification until %v, because "+delayWords[held]+".", exact(first))
	} else {
		s.then("The notification had to wait until %v, because the push service was busy or did not answer.", exact(first))
	}
	s.then("%v", f.failures())
	return s
}

// whyTwice explains why the device may have shown the message twice. It returns
// nil if there is no such reason.
func (f *delivery) whyTwice() sentence {
	for _, l := range f.publishes {
		if l != f.publish && l.done && (l.text == noAnswer || l.text == "remote-server-timeout") {
			return phrase("The device may have shown this message twice. "+
				"The push service did not answer the notification of %v, but may have delivered it.", exact(l.at()))
		}
	}
	return nil
}
