package prosody

import (
	"bytes"
	"errors"
	"io"
	"slices"

	"github.com/xmpp-push/push/trace"
)

// asProsody changes a policy to the behaviour of mod_cloud_notify. Important
// stanzas wait for a batch, there is no delay between publishes, and every
// stanza wakes the device.
func asProsody(p trace.Policy) trace.Policy {
	p.DelayImportant, p.MinInterval, p.WakeForAll = true, -1, true
	return p
}

// ours contains the results of this library for a trace.
type ours struct {
	// The reason; if no stanza notifies, the reason for the first one.
	verdicts  map[verdictOf]string
	decisions []decision // the Decisions to notify
	publishes []publish
	drops     []drop
}

// verdictOf identifies the verdict about a registration for an event.
type verdictOf struct {
	event int
	address
}

// decision is a Decision to notify a registration about stanzas. A ping has
// none.
type decision struct {
	event int
	address
	class   string
	stanzas []string
}

// publish is a notification that was sent, with the numbers of its events.
type publish struct {
	at int64
	address
	class  string
	events []int
}

// drop is a notification, or a part of one, that is never sent.
type drop struct {
	at int64
	address
	reason string
	events []int
}

// replay replays a trace with this library.
func replay(text []byte) (*ours, error) { return replayUnder(text, asProsody) }

// replayUnder is like replay, but policy changes the trace's policy.
func replayUnder(text []byte, policy func(trace.Policy) trace.Policy) (*ours, error) {
	o := &ours{verdicts: map[verdictOf]string{}}
	r := trace.NewReplay(func(l *trace.Line) {
		a := address{user: l.User, service: l.Service}
		if l.Node != nil {
			a.node = *l.Node
		}
		var events []int
		for _, e := range l.Events {
			events = append(events, int(e))
		}
		switch l.Kind {
		case "decision":
			o.verdicts[verdictOf{int(l.Event), a}] = l.Reason
			if *l.Notify {
				o.decisions = append(o.decisions,
					decision{int(l.Event), a, l.Class, slices.Clone(l.Stanzas)})
			}
		case "drop":
			o.drops = append(o.drops, drop{l.At, a, l.Reason, events})
		case "publish":
			o.publishes = append(o.publishes, publish{l.At, a, l.Class, events})
		}
	})
	in := trace.NewReader(bytes.NewReader(text))
	for {
		rec, err := in.Next()
		if errors.Is(err, io.EOF) {
			r.Finish()
			return o, nil
		}
		if err != nil {
			return o, err
		}
		if rec.Config != nil {
			rec.Config.Policy = policy(rec.Config.Policy)
		}
		if err := r.Step(rec); err != nil {
			return o, err
		}
	}
}
