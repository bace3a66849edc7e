package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the records that the oracle needs.

// A breach is a broken promise.
type breach struct {
	promise, detail string
	story           []string // what has happened to the server and to the user
}

// An entry is a line of the story. Its user is nil if it concerns everybody.
type entry struct {
	at     time.Duration
	user   *user
	format string
	args   []any
}

func (s *server) note(u *user, format string, args ...any) {
	s.story = append(s.story, entry{s.now(), u, format, args})
}

// narrator returns an Observer that adds the decisions and drops to the story.
func (p *process) narrator() *push.Observer {
	note := func(account, format string, args ...any) {
		p.lock()
		defer p.unlock()
		p.note(p.byJID[account], "    "+format, args...)
	}
	o := &push.Observer{Quick: true}
	o.Affected = func(account string, _ time.Time, e *push.Effects) {
		for _, drop := range e.Drops {
			note(account, "%s: dropped, %v", drop.Key.Node, drop.Reason)
		}
	}
	o.Decided = func(_ uint64, at time.Time, ev push.Event, d *push.Decision, _ time.Duration) {
		note(d.Account, "%T", ev)
		for _, v := range d.Verdicts {
			note(d.Account, "%s: notify %v, %v", v.Node, v.Notify, v.Reason)
		}
		o.Affected(d.Account, at, &d.Effects)
	}
	return o
}

func (d *device) breaks(promise, format string, args ...any) {
	d.server.breaks(d.user, promise, d.name+": "+format, args...)
}

// breaks records a breach, unless the promise is already broken.
func (s *server) breaks(u *user, promise, format string, args ...any) {
	if s.breaches[promise] != nil {
		return
	}
	b := &breach{promise: promise, detail: fmt.Sprintf(format, args...)}
	s.breaches[promise] = b
	if u != nil {
		b.detail = u.jid + ": " + b.detail
	}
	for _, e := range s.story {
		if e.user == nil || e.user == u {
			b.story = append(b.story, fmt.Sprint(e.at, ": ", fmt.Sprintf(e.format, e.args...)))
		}
	}
}

// forever is the end of a span that has not ended.
const forever = 100 * 365 * 24 * time.Hour

// A span is a stretch of time, counted from the beginning of the simulation.
type span struct{ from, to time.Duration }

type spans []*span

func (list *spans) add(from, to time.Duration) *span {
	s := &span{from, to}
	*list = append(*list, s)
	return s
}

func (list *spans) begin(now time.Duration) *span { return list.add(now, forever) }

// resume is like begin, but continues the last span if it has only just ended.
func (list *spans) resume(now time.Duration) *span {
	if n := len(*list); n > 0 && (*list)[n-1].to == now {
		last := (*list)[n-1]
		last.to = forever
		return last
	}
	return list.begin(now)
}

func (list spans) overlap(from, to time.Duration) bool {
	return slices.ContainsFunc(list, func(s *span) bool { return s.from <= to && from <= s.to })
}

func overlap(from, to time.Duration, lists []spans) bool {
	return slices.ContainsFunc(lists, func(list spans) bool { return list.overlap(from, to) })
}

// uncovered returns how much of the time between from and to lies in no span.
func uncovered(from, to time.Duration, lists []spans) (sum time.Duration) {
	var all spans
	for _, list := range lists {
		for _, s := range list {
			if s.from < to && from < s.to {
				all = append(all, s)
			}
		}
	}
	slices.SortFunc(all, func(a, b *span) int { return cmp.Compare(a.from, b.from) })
	for _, s := range all {
		sum += max(s.from-from, 0)
		from = max(from, s.to)
	}
	return sum + max(to-from, 0)
}
