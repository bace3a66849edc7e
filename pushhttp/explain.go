package pushhttp

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push/trace"
)

// Explanation describes what happened to a message for each device of its
// recipient.
type Explanation struct {
	Account string
	// Kind is a word such as "message", "call" or "wake-up".
	Kind, From string
	At         time.Time
	Answers    []Answer
}

// Answer describes what happened to a message for one device.
type Answer struct {
	Device
	Mark Mark
	// Text is an explanation in one sentence. Next says what the user or
	// operator can do. Next can be empty.
	Text, Next string
}

// Explain describes what happened to the message with the stanza ID id. The
// result has an Explanation for each account in the history that received this
// message. It is safe for simultaneous use.
func (h *History) Explain(id string) (all []Explanation) {
	var accounts []string
	var now time.Time // the time of the latest line, since the history can be a recording
	h.walk(func(l *line) bool {
		now = cmp.Or(now, l.at())
		for _, st := range trace.Stanzas(l.event) {
			if st.ID == id && !slices.Contains(accounts, l.account.name) {
				accounts = append(accounts, l.account.name)
			}
		}
		return true
	})
	slices.Sort(accounts)
	for _, name := range accounts {
		a := &accountInfo{Handler: new(Handler), jid: name, now: now, lines: h.linesOf(name)}
		a.deriveFields()
		for _, m := range a.messages {
			if m.id == id {
				all = append(all, a.explanation(m))
			}
		}
	}
	return all
}

// explanation returns the Explanation of a message.
func (a *accountInfo) explanation(m *message) Explanation {
	e := Explanation{Account: a.jid, Kind: m.kind, From: m.from, At: m.at}
	for _, v := range a.answers(m) {
		answer := Answer{Device: v.Device, Mark: v.Mark, Text: v.Text.String(), Next: v.Next}
		e.Answers = append(e.Answers, answer)
	}
	return e
}
