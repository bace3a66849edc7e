package pushhttp

import (
	"bytes"
	"net/http"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// trace returns an account's history as a trace for pushreplay.
func (p *Handler) trace(w http.ResponseWriter, r *http.Request, _ string) {
	name, ok := p.resolve(r.FormValue("jid"))
	if !ok || p.cfg.History == nil {
		http.NotFound(w, r)
		return
	}
	if p.cfg.Pseudonyms {
		http.Error(w, "Refused: the file would contain the real addresses of users, which these pages hide.", http.StatusForbidden)
		return
	}
	lines := p.cfg.History.linesOf(name)
	if len(lines) == 0 {
		http.Error(w, "This server has no history for this user.", http.StatusNotFound)
		return
	}
	st, err := p.cfg.Engine.Inspect(r.Context(), name)
	if err != nil {
		http.Error(w, "This server could not read the user’s devices. Try again later.", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/jsonl; charset=utf-8")
	w.Header().Set("Content-Disposition", `attachment; filename="account-`+
		time.Now().UTC().Format("20060102T150405")+`.jsonl"`)
	tw := trace.NewWriter(false)
	var text bytes.Buffer
	text.Write(tw.Account(lines[0].at(), newTracker(lines, &st).status(name)))
	h := p.cfg.History
	h.mu.Lock()
	runs := slices.Clone(h.runs)
	h.mu.Unlock()
	if len(runs) == 0 {
		runs = make([]run, 1)
	}
	for i, run := range runs { // each Engine has its own config line
		end := slices.IndexFunc(lines, func(l line) bool { return i+1 < len(runs) && l.seq > runs[i+1].seq })
		if end == 0 {
			continue
		} else if end < 0 {
			end = len(lines)
		}
		writeLines(&text, tw, name, lines[:end])
		lines = lines[end:]
		n := int64(bytes.Count(text.Bytes(), []byte("\n"))) // readers use it to detect missing lines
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
			add(l.at(), tw.Sent(l.at(), &trace.Sent{User: name, Key: l.key, Class: l.class.String(),
				Count: int(l.count), Try: int(l.try), Events: l.events}))
		case l.kind == isDrop && l.number == 0 && l.reason == push.ReasonTooOld:
			add(l.at(), tw.Dropped(l.at(), &trace.Dropped{User: name, Key: l.key,
				Class: l.class.String(), Count: int(l.count), Events: l.events}))
		}
		if l.done {
			reply := push.Reply{Type: l.extra, Condition: l.text}
			switch {
			case l.extra == "" && l.text == noAnswer:
				reply = push.Reply{Missing: true}
			case l.outcome == push.OutcomeDropped:
				reply = push.Reply{Vetoed: l.text}
			case l.outcome == push.OutcomePostponed:
				reply = push.Reply{NotBefore: l.retry()}
			}
			add(l.ended(), tw.Reply(l.ended(), name, l.key, reply, l.outcome.String()))
		}
	}
	slices.SortStableFunc(all, func(a, b written) int { return a.at.Compare(b.at) })
	for _, l := range all {
		dst.Write(l.text)
	}
}
