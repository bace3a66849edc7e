package pushhttp

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
)

// busyView is an account or a sender with many messages. Events is the number
// of events that they caused.
type busyView struct {
	JID      string `json:"jid"`
	Link     string `json:"-"`
	Messages int    `json:"messages"`
	Events   int    `json:"events"`
}

// busiestNames returns the five accounts or senders that caused most events in
// the last 15 minutes. nameOf returns the account or sender of an event, or "".
// It is called with the event and with the sender of the event's stanza. Each
// result links to the given page, with the account or sender as the query
// parameter param.
func (p *Handler) busiestNames(
	now time.Time, page, param string, nameOf func(l *line, from string) string,
) []busyView {
	since := now.Add(-15 * time.Minute).UnixNano()
	counts := make(map[string]busyView)
	seen := make(map[[2]string]bool) // by name and stanza ID
	p.cfg.History.walk(func(l *line) bool {
		if l.nanos < since {
			return false
		}
		if l.kind != isEvent {
			return true
		}
		var st push.Stanza
		if stanzas := trace.Stanzas(l.event); len(stanzas) == 1 {
			st = stanzas[0]
		}
		name := nameOf(l, st.From)
		if name == "" {
			return true
		}
		v := counts[name]
		v.JID = name
		v.Events++
		if message := [2]string{name, st.ID}; st.ID != "" && !seen[message] {
			seen[message] = true
			v.Messages++
		}
		counts[name] = v
		return true
	})
	vs := slices.SortedFunc(maps.Values(counts), func(a, b busyView) int {
		return cmp.Or(b.Events-a.Events, strings.Compare(a.JID, b.JID))
	})
	vs = vs[:min(len(vs), 5)]
	for i := range vs {
		vs[i].JID = p.shownJID(vs[i].JID)
		vs[i].Link = pageURL(page, param, vs[i].JID)
	}
	return vs
}

// recipientOf returns the account of an event.
func recipientOf(l *line, _ string) string { return l.account.name }

// senderOf returns the sender of an event's stanza. It returns "" if the stanza
// is a copy for the sender's own archive.
func senderOf(l *line, from string) string {
	if sender := addr.Bare(from); sender != l.account.name {
		return sender
	}
	return ""
}

// Problem is an event that may need an operator's attention.
type Problem struct {
	At       time.Time `json:"at"`
	Account  string    `json:"-"`
	push.Key `json:"-"`
	What     string `json:"what"`
	Why      string `json:"why"`
	// Times is how often the problem occurred in a row. At is the last time.
	Times int `json:"times"`
}

// problem describes the problem that a line reports, and its reason. If the
// line reports no problem, both texts are empty.
func (l *line) problem() (what, why string) {
	switch {
	case l.done && !l.accepted() && l.sent():
		return "notification " + outcomeText(l.outcome), errorOf(l)
	case l.kind == isChange && l.change == push.ChangeDisabled:
		return "device disabled", l.text
	case l.kind == isChange && l.change == push.ChangeRemoved && l.reason == push.ReasonLimit:
		return "device switched off", "the user has too many devices"
	case l.refusesEnable():
		return "request for notifications refused", "the push service is not allowed"
	case l.kind == isDrop && l.reason == push.ReasonTooOld:
		return "notification dropped", "it had to wait for too long"
	}
	return "", ""
}

type problemView struct {
	Problem
	Shown string `json:"account"`
}

// problems returns the problems of the last hour. It combines problems with the
// same service and reason, and returns the latest twelve.
func (p *Handler) problems(now time.Time) (vs []problemView) {
	since := now.Add(-time.Hour).UnixNano()
	p.cfg.History.walk(func(l *line) bool {
		if what, why := l.problem(); what != "" {
			vs = addProblem(vs, Problem{
				At:      l.at(),
				Account: l.account.name,
				Key:     l.key,
				What:    what,
				Why:     why,
				Times:   1,
			})
		}
		return l.nanos >= since
	})
	for i := range vs {
		vs[i].Shown = p.shownJID(vs[i].Account)
	}
	return vs
}

// addProblem counts a problem that is in the list, or adds it if there is room.
func addProblem(vs []problemView, p Problem) []problemView {
	for i := range vs {
		if v := &vs[i]; v.Service == p.Service && v.What == p.What && v.Why == p.Why {
			v.Times++
			return vs
		}
	}
	if len(vs) == 12 {
		return vs
	}
	return append(vs, problemView{Problem: p})
}

type accountRow struct {
	JID       string    `json:"jid"`
	Link      string    `json:"-"`
	Seen      time.Time `json:"seen_at"`
	Lines     int       `json:"lines"`
	Trouble   string    `json:"trouble,omitempty"`
	TroubleAt time.Time `json:"trouble_at,omitzero"`
}

// accountRows returns the accounts in the history, ordered by their latest
// line. If at is not zero, it only considers lines from around that time.
func (p *Handler) accountRows(at time.Time) (rows []accountRow) {
	isNear := func(t time.Time) bool {
		return at.Sub(t) <= time.Minute && t.Sub(at) < 2*time.Minute
	}
	index := make(map[*account]int)
	p.cfg.History.walk(func(l *line) bool {
		if !at.IsZero() && !isNear(l.at()) {
			return true
		}
		i, known := index[l.account]
		if !known {
			i = len(rows)
			index[l.account] = i
			jid := p.shownJID(l.account.name)
			rows = append(rows, accountRow{
				JID:   jid,
				Link:  accountAt(jid, at),
				Seen:  l.at(),
				Lines: l.account.room,
			})
		}
		if what, why := l.problem(); what != "" && rows[i].Trouble == "" {
			rows[i].Trouble = strings.TrimSuffix(what+": "+why, ": ")
			rows[i].TroubleAt = l.at()
		}
		return true
	})
	if !at.IsZero() { // those with trouble first
		slices.SortStableFunc(rows, func(a, b accountRow) int {
			return b.TroubleAt.Compare(a.TroubleAt)
		})
	}
	return rows
}

// accountAt returns the address of an account's page. If at is not zero, the
// page shows the messages from around that time.
func accountAt(jid string, at time.Time) string {
	if at.IsZero() {
		return pageURL("account", "jid", jid)
	}
	from, till := searchPeriod(at)
	return pageURL("account", "jid", jid, "at", at.UTC().Format(formTime),
		"from", from.UTC().Format(formTime), "to", till.UTC().Format(formTime))
}
