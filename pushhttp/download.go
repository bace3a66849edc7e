package pushhttp

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// This file writes the history of an account as a trace.

// trace returns an account's history as a trace for pushreplay.
func (p *Handler) trace(w http.ResponseWriter, r *http.Request, _ string) {
	name, ok := p.resolve(r.FormValue("jid"))
	if !ok || p.cfg.History == nil {
		http.NotFound(w, r)
		return
	}
	if p.cfg.Pseudonyms {
		http.Error(w, "Refused: the file would contain the real addresses of users, "+
			"which these pages hide.", http.StatusForbidden)
		return
	}
	lines := p.cfg.History.linesOf(name)
	if len(lines) == 0 {
		http.Error(w, "This server has no history for this user.", http.StatusNotFound)
		return
	}
	st, err := p.cfg.Engine.Inspect(r.Context(), name)
	if err != nil {
		http.Error(w, devicesUnread, http.StatusServiceUnavailable)
		return
	}
	file := "account-" + time.Now().UTC().Format("20060102T150405") + ".jsonl"
	w.Header().Set("Content-Type", "application/jsonl; charset=utf-8")
	w.Header().Set("Content-Disposition", `attachment; filename="`+file+`"`)
	writeTrace(w, newTracker(lines, &st).status(name), lines, p.cfg.History.allRuns())
}

// allRuns returns the Engines that have used the History. If there are none, it
// returns one zero run.
func (h *History) allRuns() []run {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.runs) == 0 {
		return make([]run, 1)
	}
	return slices.Clone(h.runs)
}

// writeTrace writes the lines of an account, whose state before them was st.
// Each Engine gets its own part, which begins with its configuration.
func writeTrace(w io.Writer, st *push.AccountStatus, lines []line, runs []run) {
	tw := trace.NewWriter(false)
	var text bytes.Buffer
	text.Write(tw.Account(lines[0].at(), st))
	for i, run := range runs {
		end := -1
		if i+1 < len(runs) {
			end = slices.IndexFunc(lines, func(l line) bool { return l.seq > runs[i+1].seq })
		}
		if end == 0 {
			continue
		}
		if end < 0 {
			end = len(lines)
		}
		writeLines(&text, tw, st.Account, lines[:end])
		lines = lines[end:]
		// Readers use the number of lines to detect that some are missing.
		n := int64(bytes.Count(text.Bytes(), []byte("\n")))
		w.Write(tw.First(run.started, run.host, run.policy, n))
		text.WriteTo(w)
		w.Write(tw.Last(run.started, run.host, run.policy, n))
	}
}

// writeLines writes lines in the order of time. A publish and its reply share
// one line in the history. A trace has a line for each.
func writeLines(dst *bytes.Buffer, tw *trace.Writer, name string, lines []line) {
	type written struct {
		at   time.Time
		text []byte
	}
	var all []written
	add := func(at time.Time, text []byte) { all = append(all, written{at, slices.Clone(text)}) }
	for i := range lines {
		l := &lines[i]
		switch {
		case l.kind == isEvent:
			d := &push.Decision{Reason: l.reason, Verdicts: l.verdicts}
			if l.answers != nil {
				d.Answers = *l.answers
			}
			add(l.at(), tw.Event(l.at(), l.number, l.event, trace.RecordedOf(d)))
		case l.kind == isPublish:
			add(l.at(), tw.Sent(l.at(), &trace.Sent{
				User:   name,
				Key:    l.key,
				Class:  l.class.String(),
				Count:  int(l.count),
				Try:    int(l.try),
				Events: l.events,
			}))
		case l.kind == isDrop && l.number == 0 && l.reason == push.ReasonTooOld:
			add(l.at(), tw.Dropped(l.at(), &trace.Dropped{
				User:   name,
				Key:    l.key,
				Class:  l.class.String(),
				Count:  int(l.count),
				Events: l.events,
			}))
		}
		if l.done {
			reply := l.reply()
			reply.Accepted = l.parts
			add(l.ended(), tw.Reply(l.ended(), name, l.key, reply, l.outcome.String()))
		}
	}
	slices.SortStableFunc(all, func(a, b written) int { return a.at.Compare(b.at) })
	for _, l := range all {
		dst.Write(l.text)
	}
}

// reply returns the reply to a publish, without its text.
func (l *line) reply() push.Reply {
	switch {
	case l.outcome == push.OutcomeDropped:
		return push.Reply{Vetoed: l.text}
	case l.outcome == push.OutcomePostponed:
		return push.Reply{NotBefore: l.retry()}
	case l.extra == "":
		return parseReply(l.text)
	}
	return push.Reply{Type: l.extra, Condition: l.text}
}
