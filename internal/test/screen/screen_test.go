// Package screen plays stories through package pushhost, and judges them by
// what Juliet's phones show. A story is a setup and some steps:
//
//	siskin asleep busy: call hangup recovers
//
// story_test.go explains the words before the colon, and steps_test.go has the
// steps. The oracle (oracle_test.go) knows what has happened, what the push
// service has passed on, and what the pages promise. It never asks the library
// for its state or its reasons. Each kind of fault that it finds needs a stated
// limit in limits_test.go, and a count in testdata.
//
// The tests fail for a new kind of fault or a higher count, and print the
// shortest story. Trace that story, and mend the rule. If the fault has to
// stay, state its limit, and name that function or section in the table limits.
// Then write the new counts, and read their diff.
//
//	go test -v                 print each kind with its shortest story
//	go test -update            write the counts
//	go test -run Story -v -story 'plain open: call hangup'
//	go test -run Explore -steps 4 -setup 'siskin asleep' -show 5 -timeout 1h
package screen

import (
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

var (
	updateFlag = flag.Bool("update", false, "write the counts to testdata")
	showFlag   = flag.Int("show", 1, "the number of stories to print for each kind")
	storyFlag  = flag.String("story", "", "the story that TestStory traces")
	stepsFlag  = flag.Int("steps", 0, "the number of steps that TestExplore adds to each opening")
	setupFlag  = flag.String("setup", "", "a regular expression for the openings of TestExplore")
	randomFlag = flag.Int("random", 0, "the number of random stories in TestExplore")
)

// firstOpenings are the stories in which nothing has happened yet.
var firstOpenings = []string{
	"plain asleep:", "plain out:", "plain out alone:", "plain open:", "plain dead:",
	"siskin asleep:", "siskin out:", "siskin out alone:", "siskin open:", "siskin dead:",
	"push2 asleep:", "push2 out alone:", "push2 dead:",
	"monal asleep:", "monal out alone:",
	"plain open holds:", "siskin open holds busy:",
	"plain open tablet:", "siskin out alone tablet:",
	"plain asleep busy:", "plain open busy:", "siskin out busy:", "push2 asleep busy:",
	"siskin asleep slow:", "plain asleep mute:", "siskin out down:",
}

// laterOpenings lead to a second call, login or restart, or into Monal's pause.
var laterOpenings = []string{
	"plain asleep: call hangup",
	"siskin out: call laptop-proceeds",
	"push2 asleep: call minute",
	"siskin out alone: romeo peeks",
	"plain dead: romeo login",
	"plain asleep: romeo restart-keep",
	"siskin out alone: call restart",
	"monal asleep: romeo nurse",
}

func TestMain(m *testing.M) {
	// A story runs one goroutine at a time, and leaves an Engine as garbage.
	// These settings only save time.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	// An Engine contains a sync.Pool, so it outlasts one collection. Without a
	// limit, each collection would therefore allow a larger heap than the last.
	debug.SetMemoryLimit(512 << 20)
	m.Run()
}

// TestShortStories plays all stories of up to two steps.
func TestShortStories(t *testing.T) {
	r := newReport(t)
	for _, opening := range firstOpenings {
		r.explore(parse(opening), 2)
	}
	r.check("testdata/short.txt")
}

// TestLongerStories plays all stories of up to three steps, and some that have
// more.
func TestLongerStories(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	r := newReport(t)
	for _, opening := range firstOpenings {
		r.explore(parse(opening), 3)
	}
	for _, opening := range laterOpenings {
		r.explore(parse(opening), 2)
	}
	for seed := range 2000 {
		r.add(playRandom(t, seed))
	}
	r.check("testdata/longer.txt")
}

// TestAnswersInTwoStanzas plays calls that she answers or declines as most apps
// do: with one stanza to her own account, and one to the caller.
func TestAnswersInTwoStanzas(t *testing.T) {
	testenv.Long(t)
	r := newReport(t)
	for _, app := range []string{"plain", "siskin", "push2"} {
		for _, link := range []string{"asleep", "out", "open", "dead"} {
			for _, answer := range []string{"laptop-proceeds", "laptop-rejects"} {
				r.explore(parse(app+" "+link+" accepts: call "+answer), 1)
			}
		}
	}
	r.check("testdata/accepts.txt")
}

// TestMendedStories plays stories that once had a fault.
func TestMendedStories(t *testing.T) {
	for _, text := range []string{
		"plain asleep: call hangup laptop-writes minute laptop-writes",
		"plain asleep: call login dies hangup",
		"plain open busy: call dies hangup",
		"plain open holds busy: line laptop-line line noticed",
		"plain open holds grace: line laptop-line line noticed",
		"plain open: call hangup noticed romeo",
		"plain open busy: call hangup",
		"plain asleep: call resumes laptop-proceeds noticed minute finish",
		"plain out alone: call restart hangup",
		"siskin out quick: call romeo hangup",
		"siskin out: call busy hangup laptop-writes",
		"siskin asleep busy: romeo romeo romeo-retracts",
		"siskin asleep accepts: call laptop-rejects",
		"siskin asleep: call resumes laptop-rejects",
		"push2 out quick: line call peeks",
	} {
		res := player{}.play(t, parse(text))
		assert.True(t, res.possible, text)
		assert.Empty(t, res.kinds, text)
	}
}

// TestOracle checks that the oracle notices if notifications are wrong.
func TestOracle(t *testing.T) {
	drop := func(c push.Class) func(*notification) {
		return func(n *notification) { n.isLost = n.class == c }
	}
	finds := func(kind, text string, tamper func(*notification)) {
		t.Helper()
		assert.Empty(t, player{}.play(t, parse(text)).kinds, text)
		assert.Contains(t, player{tamper: tamper}.play(t, parse(text)).kinds, kind, text)
	}
	finds("silence: a message", "plain open tablet: romeo", drop(push.ClassImportant))
	finds("silence: a room's line", "push2 asleep: line", drop(push.ClassImportant))
	finds("silence: a missed call", "plain out busy: call hangup", drop(push.ClassImportant))
	finds("late: an alert", "monal dead: romeo", drop(push.ClassImportant))
	finds("no ring", "siskin open: call", drop(push.ClassUrgent))
	finds("rings on", "push2 out: call hangup", drop(push.ClassPlain))
	finds("no wake-up", "plain asleep: romeo laptop-marks", drop(push.ClassPlain))

	alert := func(n *notification) { n.class = push.ClassImportant }
	finds("alert: for a read message", "plain asleep: romeo laptop-marks", alert)
	finds("alert: for a retracted message", "plain out: romeo romeo-retracts", alert)
	finds("alert: for news that was shown", "plain out: romeo romeo-corrects", alert)
	finds("alert: for an answered call", "plain out: call laptop-rejects", alert)
	ring := func(n *notification) { n.class = push.ClassUrgent }
	finds("ring: the call is over", "plain out: call hangup", ring)
	finds("ring: again", "plain out: call romeo", ring)
	finds("badge: too high", "plain out: romeo", func(n *notification) { n.badge++ })
	finds("badge: too low", "plain out: romeo", func(n *notification) { n.badge-- })
	fromNurse := func(n *notification) { n.Sender = nurse }
	finds("text: a wrong sender", "siskin out: romeo", fromNurse)
	early := func(n *notification) { n.at = n.at.Truncate(time.Minute) }
	finds("pause: too short", "monal out: romeo nurse", early)
	fromJuliet := func(n *notification) { n.Sender = juliet }
	finds("rings on", "siskin out: call hangup", fromJuliet)
	anHourEarly := func(n *notification) { n.at = n.at.Add(-time.Hour) }
	finds("wake-up: changes nothing", "plain asleep: romeo day day", anHourEarly)
}

// TestOracleReadsTheWire checks that the oracle notices if stanzas are wrong.
func TestOracleReadsTheWire(t *testing.T) {
	for _, c := range []struct{ kind, story, old, new string }{
		{"no ring", "siskin out: call", `type="voip"`, ""},
		{"ring: the call is over", "siskin out: call hangup", ` iv=`, ` type="voip" iv=`},
		{"no ring", "push2 out: call", "<voip/>", ""},
		{"ring: the call is over", "push2 out: call hangup", "</priority>", "</priority><voip/>"},
		{"silence: a message", "plain out: romeo", "last-message-body", "x"},
		{"badge: too low", "plain out: romeo", "message-count", "x"},
	} {
		p := player{rewrite: strings.NewReplacer(c.old, c.new)}
		assert.Contains(t, p.play(t, parse(c.story)).kinds, c.kind, c.story)
	}
}

// TestExplore plays as many stories as its flags say. It has no counts to
// compare, so it fails only for a kind without a limit.
func TestExplore(t *testing.T) {
	if *stepsFlag == 0 && *randomFlag == 0 {
		t.Skip("needs -steps or -random")
	}
	r := newReport(t)
	selected, err := regexp.Compile(*setupFlag)
	require.NoError(t, err)
	for _, opening := range slices.Concat(firstOpenings, laterOpenings) {
		if selected.MatchString(opening) {
			r.explore(parse(opening), *stepsFlag)
		}
	}
	for seed := range *randomFlag {
		r.add(playRandom(t, seed))
	}
	fmt.Print(r)
	r.checkKinds()
}

// TestStory prints the steps and the faults of a story, in the library's log.
func TestStory(t *testing.T) {
	if *storyFlag == "" {
		t.Skip("needs -story")
	}
	log := slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{Level: slog.LevelDebug})
	res := player{log: log}.play(t, parse(*storyFlag))
	assert.True(t, res.possible, "after %q, the steps are %v", res.story, res.next)
	fmt.Printf("faults: %q\n", res.kinds)
}

// explore plays s, and each story that continues it by up to depth steps.
func (r *report) explore(s story, depth int) {
	res := player{}.play(r.t, s)
	require.True(r.t, res.possible, "%v", s)
	r.add(res)
	if depth == 0 {
		return
	}
	for _, name := range res.next {
		r.explore(s.then(name), depth-1)
	}
}

// playRandom plays a story of 5 to 12 steps. Each second one has no trouble.
func playRandom(t *testing.T, seed int) result {
	random := rand.New(rand.NewPCG(1, uint64(seed)))
	pick := func(words ...string) string {
		if seed%2 == 0 {
			words = slices.DeleteFunc(slices.Clone(words), trouble.MatchString)
		}
		return words[random.IntN(len(words))]
	}
	setup := []string{
		pick("plain", "siskin", "monal", "push2"),
		pick("asleep", "out", "open", "dead"),
		pick("", "", "alone"),
		pick("", "", "tablet"),
		pick("", "", "", "holds"),
		pick("", "", "quick"),
		pick("", "", "", "busy", "slow", "mute", "down"),
	}
	p := player{extra: 5 + random.IntN(8), pick: pick}
	return p.play(t, parse(strings.Join(setup, " ")))
}
