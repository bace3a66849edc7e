package pushhttp

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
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
// the last 15 minutes. name returns the account or sender of an event, or "".
// It is called with the event and with the sender of the event's stanza. Each
// result links to the given page, with the account or sender as the query
// parameter param.
func (p *Handler) busiestNames(now time.Time, page, param string,
	name func(l *line, from string) string) []busyView {
	since := now.Add(-15 * time.Minute).UnixNano()
	all, seen := make(map[string]busyView), make(map[[2]string]bool)
	p.cfg.History.walk(func(l *line) bool {
		if l.kind != isEvent || l.nanos < since {
			return l.nanos >= since
		}
		var st push.Stanza
		if sts := trace.Stanzas(l.event); len(sts) == 1 {
			st = sts[0]
		}
		if n := name(l, st.From); n != "" {
			v, message := all[n], [2]string{n, st.ID}
			v.JID, v.Events = n, v.Events+1
			if st.ID != "" && !seen[message] {
				seen[message] = true
				v.Messages++
			}
			all[n] = v
		}
		return true
	})
	vs := slices.SortedFunc(maps.Values(all), func(a, b busyView) int {
		return cmp.Or(b.Events-a.Events, strings.Compare(a.JID, b.JID))
	})
	vs = vs[:min(len(vs), 5)]
	for i := range vs {
		vs[i].JID = p.shownJID(vs[i].JID)
		vs[i].Link = pageURL(page, param, vs[i].JID)
	}
	return vs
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
			i := slices.IndexFunc(vs, func(v problemView) bool {
				return v.Service == l.key.Service && v.What == what && v.Why == why
			})
			if i >= 0 {
				vs[i].Times++
			} else if len(vs) < 12 {
				vs = append(vs, problemView{Problem{l.at(), l.account.name, l.key, what, why, 1},
					p.shownJID(l.account.name)})
			}
		}
		return l.nanos >= since
	})
	return vs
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
	index := make(map[*account]int)
	p.cfg.History.walk(func(l *line) bool {
		if !at.IsZero() && (l.at().Sub(at) >= 2*time.Minute || at.Sub(l.at()) > time.Minute) {
			return true
		}
		i, known := index[l.account]
		if !known {
			i = len(rows)
			index[l.account] = i
			jid := p.shownJID(l.account.name)
			rows = append(rows, accountRow{JID: jid, Link: accountAt(jid, at), Seen: l.at(),
				Lines: l.account.room})
		}
		if what, why := l.problem(); what != "" && rows[i].Trouble == "" {
			rows[i].Trouble, rows[i].TroubleAt = strings.TrimSuffix(what+": "+why, ": "), l.at()
		}
		return true
	})
	if !at.IsZero() { // those with trouble first
		slices.SortStableFunc(rows, func(a, b accountRow) int { return b.TroubleAt.Compare(a.TroubleAt) })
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
