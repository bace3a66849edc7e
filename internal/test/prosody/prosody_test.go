package prosody

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

func size(quick, long int) int {
	if testenv.Full {
		return long
	}
	return quick
}

var (
	seeds     = flag.Int("seeds", size(5, 20), "number of random traces; 20 with PUSH_TEST_FULL=1")
	firstSeed = flag.Uint64("seed", 1, "seed of the first random trace")
	events    = flag.Int("events", size(4000, 10000),
		"events of a random trace; 10000 with PUSH_TEST_FULL=1")
	shortenIn = flag.Duration("shorten", 15*time.Second,
		"how long to look for the shortest trace that shows a difference")
)

// rareCases contains random traces with situations that the first seeds do not
// reach. Each trace has only the events that lead to its situation. A change of
// Generate or optionsFor can take the situations out of these traces.
var rareCases = []struct {
	seed      uint64
	events    int
	situation string
}{
	{16, 1997, "the user reads a room that has passed on an invitation"},
	{32, 3433, "an event reports a stanza again, and ends the wait of its notification"},
	{188, 3006, "a stanza is reported again while its notification is pending"},
	{210, 553, "the user reads a chat by answering a confirmation"},
	{340, 1090, "a call that the user has ended is stored offline"},
	{434, 325, "a call rings in the last second of its minute"},
	{448, 3690, "a device is woken for the end of a call before the call"},
}

// TestAgainstProsody replays random traces with mod_cloud_notify and this
// library.
func TestAgainstProsody(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	needProsody(t)
	var total tally
	run := func(t *testing.T, name string, seed uint64, o Options) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var trace bytes.Buffer
			require.NoError(t, Generate(&trace, seed, o))
			c, err := compareTrace(trace.Bytes())
			if err != nil {
				t.Fatal(explain(trace.Bytes(), err))
			}
			total.add(c)
		})
	}
	t.Run("traces", func(t *testing.T) {
		for i := range *seeds {
			seed := *firstSeed + uint64(i)
			run(t, fmt.Sprintf("seed %d", seed), seed, optionsFor(seed))
		}
		if *firstSeed != 1 {
			return // the flag -seed asks for particular traces
		}
		for _, rare := range rareCases {
			o := optionsFor(rare.seed)
			o.Events = rare.events
			run(t, fmt.Sprintf("seed %d: %s", rare.seed, rare.situation), rare.seed, o)
		}
	})
	t.Log(total.String())
}

// TestAgainstProsodyDefaultPolicy is like TestAgainstProsody, but uses the
// default policy. With that policy, notifications are sent at other times than
// by Prosody, and some stanzas wake no device.
func TestAgainstProsodyDefaultPolicy(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	needProsody(t)
	var total tally
	// With the seed 96, a registration is removed while its notification waits.
	var list []uint64
	if *firstSeed == 1 {
		list = append(list, 96)
	}
	for i := range max(*seeds/4, 2) {
		list = append(list, *firstSeed+uint64(i))
	}
	for _, seed := range list {
		var random bytes.Buffer
		require.NoError(t, Generate(&random, seed, optionsFor(seed)))
		c, err := compareUnder(random.Bytes(), func(p trace.Policy) trace.Policy { return p }, true)
		require.NoError(t, err, "seed %d", seed)
		total.add(c)
	}
	t.Log(total.String())
}

// TestGenerate checks that the same seed gives the same trace, and that traces
// contain all types of events and all kinds of stanzas.
func TestGenerate(t *testing.T) {
	testenv.Slow(t)
	o := Options{Events: 20000, Registrations: 8, Clients: true, Services: true, Held: true}
	var a, b bytes.Buffer
	require.NoError(t, errors.Join(Generate(&a, 1, o), Generate(&b, 1, o)))
	if !bytes.Equal(a.Bytes(), b.Bytes()) {
		t.Error("Generate returned different traces for the same seed")
	}
	var want []string
	for _, e := range []push.Event{
		push.SessionOpen{}, push.SessionClose{}, push.PushEnable{}, push.PushDisable{},
		push.AckDelayed{}, push.HibernationStart{},
		push.StanzaQueued{}, push.HibernationEnd{}, push.ArchiveAdded{}, push.Offline{},
		push.RoomMessage{}, push.Ping{},
		push.AffiliationNone{}, push.AccountRemoved{},
	} {
		want = append(want, `"type":"`+e.Name()+`"`)
	}
	for _, m := range messages {
		want = append(want, `"id":"`+m.kind+`.`)
	}
	want = append(want, `"id":"sent-call.`, `"id":"received-call.`, `"id":"presence.`, `"id":"iq.`,
		`"held":true`, `"client":`)
	for _, w := range want {
		if !bytes.Contains(a.Bytes(), []byte(w)) {
			t.Errorf("the trace does not contain %s", w)
		}
	}
}

// optionsFor returns different options for each seed. They vary the time
// between events, the number of registrations, and whether there are events
// that Prosody does not support.
func optionsFor(seed uint64) Options {
	o := Options{Events: *events}
	o.Gap = []time.Duration{
		150 * time.Millisecond, 300 * time.Millisecond, time.Second, 10 * time.Second,
	}[seed%4]
	if seed%3 == 0 {
		o.Registrations = 8
	}
	if seed%5 == 0 {
		o.Clients, o.Services, o.Held = true, true, true
	}
	return o
}

// TestRecording compares this library and the driver with a recording of a real
// server.
func TestRecording(t *testing.T) {
	testenv.Slow(t)
	needProsody(t)
	trace, err := os.ReadFile("../../../trace/testdata/prosody-0.12.3.jsonl")
	require.NoError(t, err)
	prosody, err := drive(trace, "push_max_errors=3", "push_max_hibernation_timeout=20",
		"smacks_hibernation_time=8")
	require.NoError(t, err)
	checkObserved(t, trace, prosody)
	ours, err := replay(trace)
	require.NoError(t, err)
	c, err := compare(trace, prosody, ours, false)
	require.NoError(t, err)
	var total tally
	total.add(c)
	t.Log(total.String())
}

// compareTrace replays a trace with both sides. This library uses Prosody's
// timing.
func compareTrace(trace []byte) (*comparison, error) {
	return compareUnder(trace, asProsody, false)
}

// compareUnder replays a trace with both sides. policy changes the policy of
// this library.
func compareUnder(text []byte, policy func(trace.Policy) trace.Policy,
	atOnce bool) (*comparison, error) {
	var prosody []byte
	var failed error
	done := make(chan struct{})
	go func() {
		prosody, failed = drive(text)
		close(done)
	}()
	ours, err := replayUnder(text, policy)
	<-done
	if err := errors.Join(failed, err); err != nil {
		return nil, err
	}
	return compare(text, prosody, ours, atOnce)
}

// needProsody skips the test if Prosody is not installed.
func needProsody(t testing.TB) {
	if _, err := drive([]byte(`{"type":"config","host":"` + host + `"}` + "\n")); err != nil {
		testenv.Missing(t, "this test needs Prosody's modules; "+
			"on Debian: apt-get install lua5.4 prosody prosody-modules\n%v", err)
	}
}

// drive replays a trace with mod_cloud_notify.
func drive(trace []byte, args ...string) ([]byte, error) {
	cmd := exec.Command("lua5.4", append([]string{"driver.lua"}, args...)...)
	cmd.Stdin = bytes.NewReader(trace)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("driver.lua: %w\n%s", err, stderr.Bytes())
	}
	return out, nil
}

// checkObserved compares the publishes of the driver with those of the recorded
// server.
func checkObserved(t *testing.T, trace, prosody []byte) {
	type push struct {
		address
		stanza    string
		important bool
	}
	count := map[push]int{}
	observed := 0
	err := eachLine(trace, func(b []byte) error {
		if !isObserved(b) {
			return nil
		}
		var l prosodyLine
		if err := json.Unmarshal(b, &l); err != nil {
			return err
		}
		observed++
		count[push{address{l.User, l.Service, l.Node}, l.Stanza, l.Important}]++
		return nil
	})
	require.NoError(t, err)
	c := &comparison{prosody: map[int]map[notice]int64{}, classes: map[stanzaOf]string{}}
	require.NoError(t, c.readProsody(prosody))
	for _, l := range c.batches {
		count[push{address{l.User, l.Service, l.Node}, l.Stanza, l.Important}]--
	}
	for p, n := range count {
		if n != 0 {
			t.Errorf("the recorded server sent %d more publishes than the driver for %+v", n, p)
		}
	}
	t.Logf("the driver and the recorded server sent the same publishes: %d", observed)
}

// tally contains the sums for several comparisons.
type tally struct {
	sync.Mutex
	counts                               map[string]int
	traces, events, theirs, ours, agreed int
}

func (t *tally) add(c *comparison) {
	t.Lock()
	defer t.Unlock()
	t.traces++
	t.events += len(c.events)
	t.theirs += len(c.batches)
	t.ours += len(c.publishes)
	t.agreed += c.agreed
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	for k, n := range c.counts {
		t.counts[k] += n
	}
}

func (t *tally) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d traces, %d events, publishes: Prosody %d, ours %d\n", t.traces, t.events,
		t.theirs, t.ours)
	fmt.Fprintf(&b, "%8d  both notify, of the same stanza for the same event\n", t.agreed)
	for _, k := range slices.Sorted(maps.Keys(t.counts)) {
		fmt.Fprintf(&b, "%8d  %s\n", t.counts[k], k)
	}
	return b.String()
}

// explain adds to the error the shortest trace with a difference, and the
// results of both sides.
func explain(trace []byte, err error) string {
	var d *difference
	if !errors.As(err, &d) || *shortenIn == 0 {
		return err.Error()
	}
	short, shortErr := shorten(trace, d)
	if short == nil {
		return err.Error()
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%v\n\nShortest trace with this difference: %v\n\n%s\nProsody:\n", err,
		shortErr, short)
	prosody, _ := drive(short)
	b.Write(prosody)
	b.WriteString("\nours:\n")
	ours, _ := replay(short)
	for _, d := range ours.decisions {
		fmt.Fprintf(&b, "decision %+v\n", d)
	}
	for _, p := range ours.publishes {
		fmt.Fprintf(&b, "publish %+v\n", p)
	}
	return b.String()
}

// shorten removes lines from a trace that are not necessary for the difference.
// It stops after the duration of the flag -shorten.
func shorten(trace []byte, d *difference) ([]byte, error) {
	end := time.Now().Add(*shortenIn)
	lines, err := linesWithXML(trace)
	if err != nil {
		return nil, err
	}
	config, lines := lines[0], lines[1:]
	var last error
	differs := func(lines []string) bool {
		if !plausible(lines) {
			return false
		}
		_, err := compareTrace([]byte(config + strings.Join(lines, "")))
		var other *difference
		if !errors.As(err, &other) || other.kind() != d.kind() {
			return false
		}
		last = err
		return true
	}
	// First try to keep only the lines about the account, until a few seconds
	// after the difference.
	sessions := map[string]bool{}
	var own []string
	var until int64
	for i, text := range lines {
		var l line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			return nil, err
		}
		if i+1 == d.event {
			until = l.At + 3000
		} else if until > 0 && l.At > until {
			break
		}
		if strings.HasPrefix(l.JID, d.notice.user+"/") {
			sessions[l.Session] = true
		}
		if l.User == d.notice.user || sessions[l.Session] {
			own = append(own, text)
		}
	}
	if differs(own) {
		lines = own
	} else if !differs(lines) {
		return nil, nil
	}
	// Then remove smaller and smaller parts, sessions, and stanzas in queues.
	for range 2 {
		for size := len(lines) / 2; size > 0; size /= 2 {
			for from := len(lines) - size; from >= 0 && time.Now().Before(end); from -= size {
				less := slices.Concat(lines[:from], lines[from+size:])
				if differs(less) {
					lines = less
					from = min(from, len(lines))
				}
			}
		}
		for id := range sessions {
			less := slices.DeleteFunc(slices.Clone(lines), func(text string) bool {
				return strings.Contains(text, `"session":"`+id+`"`)
			})
			if len(less) < len(lines) && time.Now().Before(end) && differs(less) {
				lines = less
			}
		}
	}
	for i := range lines {
		var l line
		if err := json.Unmarshal([]byte(lines[i]), &l); err != nil {
			return nil, err
		}
		for j := len(l.Queue) - 1; j >= 0 && time.Now().Before(end); j-- {
			less, short := slices.Clone(lines), l
			short.Queue = slices.Delete(slices.Clone(l.Queue), j, j+1)
			text, err := encode(short)
			if err != nil {
				return nil, err
			}
			if less[i] = string(text); differs(less) {
				lines, l = less, short
			}
		}
	}
	differs(lines)
	return []byte(config + strings.Join(lines, "")), last
}

// plausible reports whether a server could have written the trace. Events may
// only concern open sessions, and each resource may only have one session.
func plausible(lines []string) bool {
	sessions, resources := map[string]string{}, map[string]bool{}
	for _, text := range lines {
		var l line
		if json.Unmarshal([]byte(text), &l) != nil {
			return false
		}
		jid := sessions[l.Session]
		switch {
		case l.Type == "session-open":
			if resources[l.JID] {
				return false
			}
			sessions[l.Session], resources[l.JID] = l.JID, true
		case l.Session != "" && jid == "":
			return false
		case l.Type == "session-close":
			delete(sessions, l.Session)
			delete(resources, jid)
		}
	}
	return true
}

// linesWithXML returns the lines of a trace, and adds the XML where a stanza
// has none.
func linesWithXML(trace []byte) ([]string, error) {
	var lines []string
	xml := map[string]string{}
	fill := func(s *stanza) {
		if s.XML == "" {
			s.XML = xml[s.ID]
		}
		xml[s.ID] = s.XML
	}
	err := eachLine(trace, func(b []byte) error {
		if isObserved(b) {
			return nil
		}
		var l line
		if err := json.Unmarshal(b, &l); err != nil {
			return err
		}
		if l.Type == "config" {
			lines = append(lines, string(b)+"\n")
			return nil
		}
		if l.Stanza != nil {
			fill(l.Stanza)
		}
		for i := range l.Queue {
			fill(&l.Queue[i])
		}
		text, err := encode(l)
		lines = append(lines, string(text))
		return err
	})
	return lines, err
}

// BenchmarkProsody measures the processor time for an event in mod_cloud_notify
// and in this library, and their ratio. Both use the same trace, which is
// parsed before. The result for this library is the best of five runs, and
// includes pacing and explanations.
func BenchmarkProsody(b *testing.B) {
	needProsody(b)
	for _, c := range []struct{ accounts, events int }{{4, 10_000}, {2000, 200_000}} {
		b.Run(fmt.Sprintf("accounts=%d/events=%d", c.accounts, c.events), func(b *testing.B) {
			var data bytes.Buffer
			err := Generate(&data, 1, Options{
				Events: c.events, Accounts: c.accounts, Gap: 300 * time.Millisecond,
			})
			require.NoError(b, err)
			var recs []*trace.Record
			for r := trace.NewReader(bytes.NewReader(data.Bytes())); ; {
				rec, err := r.Next()
				if err == io.EOF {
					break
				}
				require.NoError(b, err)
				recs = append(recs, rec)
			}
			var theirs, ours float64
			for b.Loop() {
				out, err := drive(data.Bytes(), "-measure")
				if err != nil {
					b.Fatal(err)
				}
				var m struct{ Events, Microseconds float64 }
				if err := json.Unmarshal(out, &m); err != nil {
					b.Fatal(err)
				}
				theirs += m.Microseconds * 1000 / m.Events
				best := math.Inf(1)
				for range 5 {
					best = min(best, replayTime(b, recs))
				}
				ours += best
			}
			n := float64(b.N)
			b.ReportMetric(theirs/n, "prosody-ns/event")
			b.ReportMetric(ours/n, "push-ns/event")
			b.ReportMetric(theirs/ours, "ratio")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// replayTime returns the processor time for an event of a trace, in
// nanoseconds.
func replayTime(b *testing.B, recs []*trace.Record) float64 {
	published := 0
	r := trace.NewReplay(func(l *trace.Line) {
		if l.Kind == "publish" {
			published++
		}
	})
	start := testenv.ProcessorTime(b)
	for _, rec := range recs {
		if err := r.Step(rec); err != nil {
			b.Fatal(err)
		}
	}
	took := testenv.ProcessorTime(b) - start
	if published == 0 {
		b.Fatal("nothing was published")
	}
	return float64(took.Nanoseconds()) / float64(len(recs))
}
