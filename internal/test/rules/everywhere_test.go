package rules

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/redact"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// scenarios returns the text of each scenario by its name.
func scenarios(t *testing.T) map[string]string {
	files, err := filepath.Glob("testdata/rules/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	all := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all[strings.TrimSuffix(filepath.Base(file), ".txt")] = string(text)
	}
	return all
}

// eachScenario runs a subtest for each scenario.
func eachScenario(t *testing.T, test func(t *testing.T, text string)) {
	for name, text := range scenarios(t) {
		t.Run(name, func(t *testing.T) { test(t, text) })
	}
}

// decideOnce is a hook for play that omits the checks of story.again.
func decideOnce(s *story) { s.sim.before = nil }

// verdictsInto returns a hook for play that appends a line to list for each
// Decision.
func verdictsInto(list *[]string) func(*story) {
	return func(s *story) {
		next := s.sim.decided
		s.sim.decided = func(a *simAccount, ev Event, d *Decision) {
			*list = append(*list, fmt.Sprintf("%s %s: %+v", short(s.sim.now.Sub(s.start)),
				ev.Name(), trace.RecordedOf(d).Verdicts))
			next(a, ev, d)
		}
	}
}

// TestRulesWithoutTexts runs each scenario with the events as a cluster writes
// them to its log. The verdicts must not change. TestScenariosThroughLog in
// cluster/jetstream adds the encoding.
func TestRulesWithoutTexts(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("plays each scenario twice")
	}
	eachScenario(t, func(t *testing.T, text string) {
		var want, got []string
		play(t, text, nil, decideOnce, verdictsInto(&want))
		play(t, text, nil, decideOnce, verdictsInto(&got), func(s *story) {
			s.sim.spell = func(ev Event) Event { return withoutTexts(s, ev) }
		})
		compare(t, want, got)
	})
}

// withoutTexts returns ev as it is in the log of a cluster.
func withoutTexts(s *story, ev Event) Event {
	return redact.Event(ev, func(list []string, account, room string) []string {
		for _, r := range s.sim.account(account).Registrations() {
			if r.Wishes != nil {
				listed, _ := r.Wishes.Room(room)
				list = append(list, listed.Nick)
			}
		}
		// A cluster has no hooks. Its host puts their answers into Stanza.Info.
		info, ok := s.told[room]
		if !ok {
			info = s.chats[room]
		}
		return append(append(list, info.Nick), info.Nicks...)
	})
}

// idleScenarios contains the scenarios that depend on something that an Engine
// forgets when it prunes an account, or removes an idle one from memory.
// Forgetting it costs at most one more notification. These scenarios are
// recorded in the same way.
var idleScenarios = map[string]string{
	"missed-call":          "a call of a week ago",
	"reply-retry-disabled": "when a disabled registration was last tried",
	"story-flood":          "a notification of a week ago",
}

// closes matches the actions of an Engine that is closed. Its recording ends.
var closes = regexp.MustCompile(`(?m)^\d\S* +(flush|abandon)\b`)

// TestRulesRecorded records each scenario as a Recorder records an Engine, with
// and without texts, and replays the recording. The replay must have the same
// events, verdicts and publishes.
func TestRulesRecorded(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("records and replays each scenario twice")
	}
	eachScenario(t, func(t *testing.T, text string) {
		if end := closes.FindStringIndex(text); end != nil {
			text = text[:end[0]]
		}
		var files [2]closingBuffer
		var recorders [2]*trace.Recorder
		var want []string
		observers := []*Observer{eventsInto(&want)}
		for i := range files {
			var err error
			recorders[i], err = trace.NewRecorder(trace.RecorderConfig{
				Bodies: i == 1, Create: func(string) (io.WriteCloser, error) {
					return &files[i], nil
				},
			})
			require.NoError(t, err)
			observers = append(observers, recorders[i].Observer())
		}
		play(t, text, nil, decideOnce, func(s *story) { observe(s, Observers(observers...)) })
		for i := range files {
			require.NoError(t, recorders[i].Close())
			replay := trace.NewReplay(func(l *trace.Line) {
				if l.Kind == "difference" {
					t.Errorf("event %d, %s: %s", l.Event, l.Type, l.Text)
				}
			})
			var got []string
			replay.Observe(eventsInto(&got))
			require.Equal(t, io.EOF, replay.Run(trace.NewReader(&files[i])))
			assert.Zero(t, replay.Incomparable())
			compare(t, want, got)
		}
	})
}

// eventsInto returns an Observer that appends a line to list for each event. It
// omits the stanzas, and the options that a recording hides.
func eventsInto(list *[]string) *Observer {
	return &Observer{Decided: func(_ uint64, _ time.Time, ev Event, _ *Decision, _ time.Duration) {
		line := ev.Name()
		for f, v := range reflect.ValueOf(ev).Fields() {
			if !v.IsZero() && !slices.Contains([]string{"Stanza", "Stanzas", "Options"}, f.Name) {
				text, _ := json.Marshal(v.Interface())
				line += fmt.Sprintf(" %s=%s", f.Name, text)
			}
		}
		*list = append(*list, line)
	}}
}

type closingBuffer struct{ bytes.Buffer }

func (*closingBuffer) Close() error { return nil }

// observe calls o as an Engine would.
func observe(s *story, o *Observer) {
	sim := s.sim
	if idleScenarios[path.Base(s.t.Name())] != "" {
		sim.spell = func(ev Event) Event {
			if a := sim.account(ev.Subject().Account); a.Prune(sim.now) {
				a.Account = NewAccount(a.name, sim.policy, a.Registrations())
			}
			return ev
		}
	}
	o.Started(sim.now, "example.com", s.policy)
	read := func(a *simAccount) {
		if a.Loaded() {
			o.Read(a.name, sim.now, a.Registrations())
		}
	}
	for _, a := range sim.accounts {
		read(a)
	}
	decided, effects, sent, replied := sim.decided, sim.effects, sim.sent, sim.replied
	sim.decided = func(a *simAccount, ev Event, d *Decision) {
		o.Decided(sim.number, sim.now, ev, d, 0)
		decided(a, ev, d)
	}
	sim.effects = func(a *simAccount, e *Effects) {
		if strings.HasSuffix(s.vectors.verb, "load") {
			read(a)
		}
		if e != &sim.d.Effects {
			o.Affected(a.name, sim.now, e)
		}
		effects(a, e)
	}
	sim.sent = func(f *flight) {
		o.Sent(sim.now, &f.n)
		sent(f)
	}
	sim.replied = func(f *flight, res Result) {
		o.Replied(sim.now, &f.n, f.reply, res, 0)
		replied(f, res)
	}
}
