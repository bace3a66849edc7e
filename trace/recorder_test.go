package trace_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// This file tests that a replay can use what a Recorder has recorded.

// TestRecorderReplay checks that the recording of an Engine gives the
// same Decisions in a replay, and that its events give the same recording
// again.
func TestRecorderReplay(t *testing.T) {
	testenv.Slow(t)
	// With the seed 75, an overdue event causes another one.
	forSeeds(t, seeds(8, 25), []uint64{75}, func(t *testing.T, seed uint64) {
		var first tape
		steps := randomLoad(seed, 300)
		synctest.Test(t, func(t *testing.T) {
			decided, stats := run(t, steps, false, trace.RecorderConfig{Create: first.create})
			assert.Zero(t, stats.Dropped)
			sameLines(t, decided, replayed(t, first.joined()), seed)
		})
		require.NotContains(t, first.String(), theBody)
		require.NotContains(t, first.String(), theSecret)

		// A Reader returns stanzas without text. So compare the second and the
		// third recording, which have the same content.
		var second, third tape
		record(t, &first, &second)
		record(t, &second, &third)
		sameLines(t, lines(&second), lines(&third), seed)
		// The times of events lose their nanoseconds in the first recording, so
		// compare the second one.
		sameLines(t, ofAccounts(replayed(t, second.joined())),
			ofAccounts(replayed(t, third.joined())), seed)
	})
}

// record passes the events of a recording to a running Engine, and records it.
func record(t *testing.T, from, to *tape) {
	steps := readSteps(t, from.joined())
	synctest.Test(t, func(t *testing.T) {
		run(t, steps, false, trace.RecorderConfig{Create: to.create})
	})
}

// masked matches replaced secrets, which differ in each recording.
var masked = regexp.MustCompile(`~[0-9a-f]{16}`)

// lines returns the lines of a recording. Publishes, replies and events of the
// Engine itself have no defined order within a moment, so lines sorts them.
func lines(t *tape) []string {
	all := strings.Split(masked.ReplaceAllString(t.String(), "~"), "\n")
	time := func(l string) string {
		at, what, _ := strings.Cut(l, `,"type":`)
		if !strings.HasPrefix(what, `"publish`) && !strings.HasPrefix(what, `"stanza-queued`) {
			return ""
		}
		return at
	}
	for i := 0; i < len(all); i++ {
		n := 1
		for time(all[i]) != "" && i+n < len(all) && time(all[i+n]) == time(all[i]) {
			n++
		}
		slices.Sort(all[i : i+n])
		i += n - 1
	}
	return all
}

// byAccount sorts lines with the same time by account, because their order is
// not defined.
func byAccount(lines []string) []string {
	slices.SortStableFunc(lines, func(a, b string) int {
		if byTime := cmp.Compare(a[:18], b[:18]); byTime != 0 {
			return byTime
		}
		return cmp.Compare(userIn.FindString(a), userIn.FindString(b))
	})
	return lines
}

// ofAccounts sorts Decisions by account, because only the order within an
// account is defined.
func ofAccounts(decided []string) []string {
	slices.SortStableFunc(decided, func(a, b string) int {
		return cmp.Compare(userIn.FindString(a), userIn.FindString(b))
	})
	return decided
}

var userIn = regexp.MustCompile(`[a-z]+@example\.com`)

func sameLines(t *testing.T, want, got []string, seed uint64) {
	t.Helper()
	for i := range min(len(want), len(got)) {
		require.Equal(t, want[i], got[i], "line %d, seed %d", i, seed)
	}
	require.Equal(t, len(want), len(got), "seed %d", seed)
}

// readSteps returns the events of a recording that the function run has made.
// It omits the events that the Engine has raised itself, because the next
// Engine does the same. The nanoseconds tell them apart. They increase with
// each event of the host, and an overdue event has those of an earlier one.
func readSteps(t *testing.T, in io.Reader) (steps []step) {
	lastNanos := -1
	start := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
	r := trace.NewReader(in)
	for {
		rec, err := r.Next()
		if err == io.EOF {
			return steps
		}
		require.NoError(t, err)
		nanos := rec.Time().Nanosecond() % int(time.Millisecond)
		if rec.Event != nil && nanos > lastNanos {
			lastNanos = nanos
			steps = append(steps, step{time.Duration(rec.At-start) * time.Millisecond, rec.Event})
		}
	}
}

func TestRecorderRotates(t *testing.T) {
	// With the seed 57, the order of the sessions' claims matters.
	forSeeds(t, seeds(4, 10), []uint64{57}, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			var files tape
			decided, stats := run(t, randomLoad(seed, 400), true,
				trace.RecorderConfig{Create: files.create, MaxBytes: 8 << 10})
			require.Greater(t, stats.Files, uint64(3))
			sameLines(t, decided, replayed(t, files.joined()), seed)

			// The replay of each file alone gives the same Decisions, except
			// those that depend on notifications from before the file began.
			var single []string
			for _, f := range files.files {
				single = append(single, replayed(t, f)...)
			}
			require.Len(t, single, len(decided))
			for i := range decided {
				queue := strings.HasPrefix(decided[i], "ack-delayed") ||
					strings.HasPrefix(decided[i], "hibernation-start")
				if !queue && !strings.Contains(decided[i], push.ReasonSeen.String()) {
					require.Equal(t, decided[i], single[i])
				}
			}
		})
	})
}

func TestRecorderDropsAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var files tape
		steps := randomLoad(1, 300)
		createSlowly := func(name string) (io.WriteCloser, error) {
			time.Sleep(10 * time.Second) // the queue overflows meanwhile
			return files.create(name)
		}
		_, stats := run(t, steps, false, trace.RecorderConfig{Create: createSlowly, QueueLines: 1})
		assert.NotZero(t, stats.Dropped)
		got := readSteps(t, files.joined())
		assert.Equal(t, steps[len(steps)-1].at, got[len(got)-1].at,
			"the last event is not recorded")
		replayed(t, files.joined())
	})
}

// TestRecorderInvalidJIDs checks that a recording remains readable,
// whatever strings the host uses as JIDs.
func TestRecorderInvalidJIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var files tape
		rec, err := trace.NewRecorder(trace.RecorderConfig{
			Create: files.create, Bodies: true, Options: true,
		})
		require.NoError(t, err)
		o := rec.Observer()
		n := 0
		for _, j := range []string{
			"", "@", "a@b@c", "<x>@example.com", "Ü@example.com", "a/b/c", "juliet@example.com",
			"\xff", "a@-b", "x y", "juliet@example.com/\x00",
		} {
			id := push.SessionID{Account: j, ID: j}
			st := push.Stanza{
				ID: j, From: j, To: j, Body: "]]>&<\x00\xff" + j, Class: push.ClassImportant,
			}
			k := push.Key{Service: j, Node: j}
			for _, ev := range []push.Event{
				push.SessionOpen{Session: id, JID: j + "/\x00"}, push.PushEnable{
					Session: id, Key: k, Options: []push.Field{{Var: j, Values: []string{j, ""}}},
				},
				push.ArchiveAdded{Account: j, Stanza: st}, push.Ping{
					Account: j, Registrations: []push.Key{k},
				}, push.StanzaQueued{Session: id, Stanza: st},
				push.ArchiveAdded{Account: "juliet@example.com", Stanza: st},
				push.AffiliationNone{Account: "juliet@example.com", Key: k},
				push.PushDisable{Session: push.SessionID{Account: "juliet@example.com"}, Key: k},
				push.SessionClose{Session: id},
				push.Displayed{Account: "juliet@example.com", Chat: j},
				push.ChatChanged{Account: "juliet@example.com", Chat: j},
			} {
				n++
				o.Decided(1, time.Now(), ev, &push.Decision{Account: ev.Subject().Account}, 0)
			}
			o.Read(j, time.Now(), []push.Registration{{Account: j, Key: k, Client: j}})
			o.Replied(time.Now(), &push.Notification{Account: j, Key: k},
				push.Reply{Type: j, Condition: j + "x"}, push.Result{}, 0)
		}
		require.NoError(t, rec.Close())
		replayed(t, files.joined())
		st := rec.Stats()
		assert.NotZero(t, st.Unreadable)
		assert.Greater(t, st.Lines, uint64(20))
	})
}

// BenchmarkRecorder measures the time that a Recorder adds to an event. The
// writer is either fast enough or drops lines.
func BenchmarkRecorder(b *testing.B) {
	rec, err := trace.NewRecorder(trace.RecorderConfig{
		Create: func(string) (io.WriteCloser, error) { return nowhere{}, nil },
	})
	require.NoError(b, err)
	o := rec.Observer()
	ev := push.ArchiveAdded{
		Account: "juliet@example.com", Stanza: push.Stanza{
			ID: "m1", From: "romeo@example.net/x", To: "juliet@example.com",
			Class: push.ClassImportant,
		},
	}
	var e push.Event = ev
	d := &push.Decision{
		Account:  ev.Account,
		Verdicts: []push.Verdict{{Key: push.Key{Service: "push.example.net", Node: "n"}}},
	}
	now := time.Now()
	b.ReportAllocs()
	for b.Loop() {
		o.Decided(1, now, e, d, 0)
	}
	b.StopTimer()
	rec.Close()
	b.ReportMetric(float64(rec.Stats().Dropped)/float64(b.N), "dropped/op")
}

type nowhere struct{}

func (nowhere) Write(p []byte) (int, error) { return len(p), nil }
func (nowhere) Close() error                { return nil }

// TestRecorderConcurrent records accounts from many goroutines at the same
// time. The events of each account must be in order.
func TestRecorderConcurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var files tape
		rec, err := trace.NewRecorder(trace.RecorderConfig{
			Create: files.create, MaxBytes: 32 << 10,
		})
		require.NoError(t, err)
		var mu sync.Mutex
		live := make(map[string][]string)
		watch := &push.Observer{Decided: func(_ uint64, _ time.Time, ev push.Event,
			d *push.Decision, _ time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			for _, v := range d.Verdicts {
				live[d.Account] = append(live[d.Account], fmt.Sprint(ev.Name(), " ", v.Node, " ",
					v.Notify, " ", v.Reason, " ", v.Stanzas))
			}
		}}
		e, err := push.New(push.Config{
			Host: "example.com", Observer: push.Observers(rec.Observer(), watch),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			}),
		})
		require.NoError(t, err)
		var all sync.WaitGroup
		for i := range 16 {
			all.Go(func() {
				rnd := rand.New(rand.NewPCG(uint64(i), 1))
				s := push.SessionID{Account: fmt.Sprintf("user%d@example.com", i), ID: "s"}
				evs := []push.Event{
					push.SessionOpen{Session: s, JID: s.Account + "/x"}, push.PushEnable{
						Session: s, Key: push.Key{Service: "push.example.net", Node: "n"},
					},
				}
				for j := range 200 {
					st := push.Stanza{
						ID: fmt.Sprint(j / 2), To: s.Account, Class: push.ClassImportant,
					}
					evs = append(evs, []push.Event{
						push.ArchiveAdded{Account: s.Account, Stanza: st}, push.Offline{
							Account: s.Account, Stanza: st,
						}, push.HibernationStart{Session: s},
						push.Ping{Account: s.Account},
					}[rnd.IntN(4)])
				}
				for _, ev := range evs {
					time.Sleep(time.Duration(rnd.IntN(3)) * time.Millisecond)
					if _, err := e.Handle(t.Context(), ev); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
		require.Zero(t, rec.Stats().Dropped)
		require.Greater(t, rec.Stats().Files, uint64(2))
		got := make(map[string][]string)
		replay := trace.NewReplay(func(l *trace.Line) {
			if l.Kind == "decision" && l.Node != nil {
				got[l.User] = append(got[l.User],
					fmt.Sprint(l.Type, " ", *l.Node, " ", *l.Notify, " ", l.Reason, " ", l.Stanzas))
			}
		})
		require.ErrorIs(t, replay.Run(trace.NewReader(files.joined())), io.EOF)
		require.Len(t, live, 16)
		for account := range live {
			sameLines(t, live[account], got[account], 0)
		}
	})
}

// TestRecorderWithoutSessionClose records a host that never raises
// SessionClose. The data recorded about the account must be limited like that
// of the Engine.
func TestRecorderWithoutSessionClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var steps []step
		for i := range 300 {
			steps = append(steps, step{
				time.Duration(i) * time.Second, push.SessionOpen{
					Session: push.SessionID{Account: "juliet@example.com", ID: fmt.Sprint("s", i)},
					JID:     fmt.Sprint("juliet@example.com/r", i),
				},
			})
			if i == 0 {
				steps = append(steps, step{
					0, push.PushEnable{
						Session: push.SessionID{Account: "juliet@example.com", ID: "s0"},
						Key:     push.Key{Service: "push.example.net", Node: "n9"},
					},
				})
			}
		}
		var files tape
		decided, stats := run(t, steps, true,
			trace.RecorderConfig{Create: files.create, MaxBytes: 8 << 10})
		require.Greater(t, stats.Files, uint64(2))
		assert.Len(t, decided, 300-128)
		sameLines(t, decided, replayed(t, files.joined()), 0)
		last, _, _ := strings.Cut(files.files[len(files.files)-1].String(), `"type":"session-open"`)
		assert.Equal(t, 128, strings.Count(last, `{"session":"s`))
		assert.Contains(t, last, `{"session":"s0"`,
			"the session with a registration must not be dropped")
	})
}
