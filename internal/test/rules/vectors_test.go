package rules

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

const vectorsFile = "../../../examples/vectors/vectors.jsonl"

// vectors writes the scenarios in the format of examples/vectors, for authors
// of other servers in any language. Each line has the trace format, with its
// results.
type vectors struct {
	*story
	w     *trace.Writer
	lines []*vector
	// endpoints contains the random tokens of endpoints so far.
	endpoints []string
}

// vector is a line. Raw fields have the trace format.
type vector struct {
	Type     string          `json:"type"`
	Scenario string          `json:"scenario,omitempty"`
	Host     string          `json:"host,omitempty"`
	Replies  string          `json:"replies,omitempty"`
	Started  int             `json:"started,omitempty"`
	Policy   json.RawMessage `json:"policy,omitempty"`

	At         *int64          `json:"at,omitempty"`
	Nanos      int64           `json:"ns,omitempty"`
	Number     uint64          `json:"number,omitempty"`
	User       string          `json:"user,omitempty"`
	Session    string          `json:"session,omitempty"`
	JID        string          `json:"jid,omitempty"`
	Client     string          `json:"client,omitempty"`
	Superseded bool            `json:"superseded,omitempty"`
	Hibernated bool            `json:"hibernated,omitempty"`
	Extended   bool            `json:"extended,omitempty"`
	Until      *int64          `json:"until,omitempty"`
	Extendable bool            `json:"extendable,omitempty"`
	InRoom     Fact            `json:"in_room,omitempty"`
	Joined     []string        `json:"joined,omitempty"`
	Unarchived bool            `json:"not_archived,omitempty"`
	Service    string          `json:"service,omitempty"`
	Node       string          `json:"node,omitempty"`
	Options    json.RawMessage `json:"options,omitempty"`
	Wishes     json.RawMessage `json:"wishes,omitempty"`
	Endpoint   string          `json:"endpoint,omitempty"`
	Targets    json.RawMessage `json:"registrations,omitempty"`
	Chat       string          `json:"chat,omitempty"`
	UpTo       string          `json:"up_to,omitempty"`
	Answered   bool            `json:"answered,omitempty"`
	Away       bool            `json:"away,omitempty"`
	Dnd        bool            `json:"dnd,omitempty"`
	IDs        []string        `json:"ids,omitempty"`
	ErrorType  string          `json:"error_type,omitempty"`
	Condition  string          `json:"condition,omitempty"`
	Missing    bool            `json:"missing,omitempty"`
	Failure    string          `json:"failure,omitempty"`
	Accepted   []int           `json:"accepted,omitempty"`
	Vetoed     string          `json:"vetoed,omitempty"`
	NotBefore  *int64          `json:"not_before,omitempty"`
	Queue      *[]vectorStanza `json:"queue,omitempty"`
	Stanza     *vectorStanza   `json:"stanza,omitempty"`
	Answers    json.RawMessage `json:"answers,omitempty"`

	Decided json.RawMessage `json:"decided,omitempty"`
	Then    []*outcome      `json:"then,omitempty"`
}

type vectorStanza struct {
	ID   string `json:"id"`
	XML  string `json:"xml"`
	Held bool   `json:"held,omitempty"`

	NotQueued bool `json:"not_queued,omitempty"`
	// Fields are never written, because the XML shows them.
	Fields json.RawMessage `json:"fields,omitempty"`
}

// outcome is a result of a line other than the Decision.
type outcome struct {
	At      int64    `json:"at"`
	Kind    string   `json:"kind"`
	User    string   `json:"user"`
	Session string   `json:"session,omitempty"`
	Service string   `json:"service,omitempty"`
	Node    string   `json:"node,omitempty"`
	Change  string   `json:"change,omitempty"`
	Class   string   `json:"class,omitempty"`
	Count   int      `json:"count,omitempty"`
	Unread  int      `json:"unread,omitempty"`
	Try     int      `json:"try,omitempty"`
	Sender  string   `json:"sender,omitempty"`
	Body    string   `json:"body,omitempty"`
	Events  []uint64 `json:"events,omitempty"`
	Seconds *int64   `json:"seconds,omitempty"`
	Reason  string   `json:"reason,omitempty"`
}

// notInVectors matches the lines of a scenario that a vector cannot express.
var notInVectors = regexp.MustCompile(`(?m)^(alone|unread|\d\S* +(reload|remove|prune|restart))\b`)

// begin is a hook for play. It writes the first lines, and records all results
// from then on.
func (v *vectors) begin(s *story) {
	v.story = s
	v.w = trace.NewWriter(true)
	policy, err := json.Marshal(trace.Policy(v.policy))
	require.NoError(v.t, err)
	v.lines = append(v.lines,
		&vector{Type: "config", Host: "example.com", Replies: "trace", Policy: policy})
	for _, a := range v.sim.accounts {
		st := a.Status(v.start)
		for i := range st.Registrations {
			r := &st.Registrations[i]
			for _, t := range []*time.Time{
				&r.Enabled, &r.Health.Failing, &r.Health.Succeeded, &r.Health.Disabled,
			} {
				if !t.IsZero() {
					*t = v.time(*t)
				}
			}
		}
		if len(st.Registrations) > 0 {
			v.add(v.w.Account(v.time(v.start), &st))
		}
	}
	decided, effects, sent, replied := v.sim.decided, v.sim.effects, v.sim.sent, v.sim.replied
	v.sim.decided = func(a *simAccount, ev Event, d *Decision) {
		v.event(a, ev, d)
		decided(a, ev, d)
	}
	v.sim.effects = func(a *simAccount, e *Effects) {
		v.affected(a, e)
		effects(a, e)
	}
	v.sim.sent = func(f *flight) {
		v.then(publishOutcome(v.time(v.sim.now), &f.n))
		sent(f)
	}
	v.sim.replied = func(f *flight, res Result) {
		if !f.recalled {
			reply := f.reply
			if !reply.NotBefore.IsZero() {
				reply.NotBefore = v.time(reply.NotBefore)
			}
			v.add(v.w.Reply(v.time(v.sim.now), f.a.name, f.k, reply, ""))
		}
		replied(f, res)
	}
}

func publishOutcome(at time.Time, n *Notification) *outcome {
	return &outcome{
		At: at.UnixMilli(), Kind: "publish", User: n.Account, Service: n.Service, Node: n.Node,
		Class: n.Class.String(), Count: n.Count, Unread: n.Unread, Try: n.Try,
		Sender: n.Sender, Body: n.Body, Events: n.Events,
	}
}

// time returns t relative to the beginning of the scenario.
func (v *vectors) time(t time.Time) time.Time { return time.UnixMilli(1e12).Add(t.Sub(v.start)) }

// stamped makes the times in a stanza (XEP-0203) relative to the beginning of
// the scenario.
func (v *vectors) stamped(text string) string {
	return stamps.ReplaceAllStringFunc(text, func(s string) string {
		at, err := time.Parse(time.RFC3339, stamps.FindStringSubmatch(s)[1])
		if err != nil {
			return s
		}
		return `stamp="` + v.time(at).UTC().Format(time.RFC3339Nano) + `"`
	})
}

var stamps = regexp.MustCompile(`stamp="([^"]*)"`)

// hiddenKeys matches the keys that a recording hides. An Engine accepts only a
// key of the right length.
var hiddenKeys = regexp.MustCompile(`"(key|auth)":"secret"`)

var endpointTokens = regexp.MustCompile(`"endpoint":"[^"]*"`)

// numberEndpoint replaces a random token, so that each run gives the same file.
func (v *vectors) numberEndpoint(field []byte) []byte {
	if !slices.Contains(v.endpoints, string(field)) {
		v.endpoints = append(v.endpoints, string(field))
	}
	return fmt.Appendf(nil, `"endpoint":"e%d"`, 1+slices.Index(v.endpoints, string(field)))
}

// add adds a line in the trace format.
func (v *vectors) add(data []byte) *vector {
	l := new(vector)
	data = endpointTokens.ReplaceAllFunc(data, v.numberEndpoint)
	data = hiddenKeys.ReplaceAll(data, []byte(`"$1":"sixteen byte key"`))
	in := json.NewDecoder(bytes.NewReader(data))
	in.DisallowUnknownFields()
	require.NoError(v.t, in.Decode(l), "add the field to the type vector:\n%s", data)
	v.lines = append(v.lines, l)
	return l
}

func (v *vectors) event(a *simAccount, ev Event, d *Decision) {
	l := v.add(v.w.Event(v.time(v.sim.now), v.sim.number, ev, trace.RecordedOf(d)))
	if l.Until != nil {
		*l.Until -= v.start.UnixMilli() - 1e12
	}
	// Use the original stanzas, because other servers have their own parsers.
	original := func(st *vectorStanza) {
		st.XML = v.stamped(v.xml[a.name+" "+st.ID])
		st.Fields = nil
	}
	if l.Stanza != nil {
		original(l.Stanza)
	}
	for i := 0; l.Queue != nil && i < len(*l.Queue); i++ {
		original(&(*l.Queue)[i])
	}
}

func (v *vectors) then(o *outcome) {
	l := v.lines[len(v.lines)-1]
	o.At = v.time(v.sim.now).UnixMilli()
	l.Then = append(l.Then, o)
}

func (v *vectors) affected(a *simAccount, e *Effects) {
	for _, c := range e.Changes {
		v.then(&outcome{
			Kind: "registration", User: a.name, Session: c.Session, Service: c.Service,
			Node: c.Node, Change: c.Kind.String(), Reason: c.Reason.String(),
		})
	}
	for _, d := range e.Drops {
		v.then(&outcome{
			Kind: "drop", User: a.name, Service: d.Service, Node: d.Node, Class: d.Class.String(),
			Count: d.Count, Events: d.Events, Reason: d.Reason.String(),
		})
	}
	for _, ad := range e.Advice {
		seconds := int64(ad.Timeout / time.Second)
		v.then(&outcome{
			Kind: "resume-timeout", User: a.name, Session: ad.Session.ID, Seconds: &seconds,
			Reason: ad.Reason.String(),
		})
	}
}

// write writes the scenario to to.
func (v *vectors) write(to *bytes.Buffer, name string) {
	// In a trace, a new start time means that all state is discarded.
	v.lines[0].Scenario, v.lines[0].Started = name, 1+int(crc32.ChecksumIEEE([]byte(name))>>1)
	out := json.NewEncoder(to)
	out.SetEscapeHTML(false)
	for _, l := range v.lines {
		require.NoError(v.t, out.Encode(l))
	}
}

// current checks that the file has the content got, or updates it.
func current(t *testing.T, got []byte) {
	if *update {
		require.NoError(t, os.WriteFile(vectorsFile, got, 0o644))
		return
	}
	want, err := os.ReadFile(vectorsFile)
	require.NoError(t, err)
	if !bytes.Equal(got, want) {
		t.Errorf("%s is outdated; update it with\n\t.ci/rules -update",
			vectorsFile)
	}
}

// TestReplayVectors replays the vectors from the file alone, as pushreplay
// does. TestRules has shown that an Engine has their Decisions and publishes,
// so the replay must have them too.
func TestReplayVectors(t *testing.T) {
	testenv.Slow(t)
	text, err := os.ReadFile(vectorsFile)
	require.NoError(t, err)
	const first = `{"type":"config"`
	for _, rest := range strings.Split(string(text), first)[1:] {
		var config vector
		require.NoError(t, json.NewDecoder(strings.NewReader(first+rest)).Decode(&config))
		t.Run(config.Scenario, func(t *testing.T) { replayVector(t, first+rest) })
	}
}

func replayVector(t *testing.T, text string) {
	r := trace.NewReplay(func(l *trace.Line) {
		if l.Kind == "difference" {
			t.Errorf("at %d, event %d, %s: %s", l.At, l.Event, l.Type, l.Text)
		}
	})
	var want, got []string
	r.Observe(&Observer{Sent: func(at time.Time, n *Notification) {
		got = append(got, fmt.Sprint(*publishOutcome(at, n)))
	}})
	in := trace.NewReader(strings.NewReader(text))
	var end int64
	for line := range strings.Lines(text) {
		var v vector
		require.NoError(t, json.Unmarshal([]byte(line), &v))
		for _, o := range v.Then {
			end = o.At
			if o.Kind == "publish" {
				want = append(want, fmt.Sprint(*o))
			}
		}
		rec, err := in.Next()
		require.NoError(t, err, line)
		if rec.Event != nil {
			require.NoError(t, CheckEvent(rec.Event), line)
		}
		require.NoError(t, r.Step(rec))
	}
	r.Advance(time.UnixMilli(end))
	slices.Sort(want)
	slices.Sort(got)
	compare(t, want, got)
}
