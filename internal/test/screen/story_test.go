package screen

import (
	"cmp"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// This file plays one story.

// A story is a setup and the names of some steps. The setup begins with the
// phone's app (see apps) and its link. Options can follow, and a mood of the
// push service.
type story struct {
	setup []string
	steps []string
}

var options = []string{
	"alone",   // the laptop is off until Juliet uses it
	"tablet",  // she has a second phone with the app "plain", which is asleep
	"holds",   // the server holds dull stanzas back from the phone (XEP-0352)
	"accepts", // her clients first tell her own account that they answer or decline
	"quick",   // a step takes 0.3 instead of 3 seconds
	"grace",   // Policy.Grace is set; all other settings have their defaults
}

// trouble matches the words of stories that do not happen every day.
var trouble = regexp.MustCompile("busy|slow|mute|down|restart|noack|quick|grace")

// A player plays stories. All its fields are optional.
type player struct {
	log slog.Handler
	// extra is the number of steps to add to the story. pick chooses each one.
	extra int
	pick  func(names ...string) string
	// tamper changes a notification on its way from the service to the phone.
	tamper func(*notification)
	// rewrite changes a stanza on its way to the service.
	rewrite *strings.Replacer
}

type result struct {
	story    story    // as far as it was played
	possible bool     // each step could be taken
	next     []string // the steps that could follow
	kinds    []string // of the faults
}

// play plays s in virtual time.
func (p player) play(t *testing.T, s story) (res result) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t:         t,
			log:       slog.New(cmp.Or(p.log, slog.DiscardHandler)),
			story:     story{setup: s.setup},
			mood:      fine,
			publishes: make(chan *publish),
			tamper:    p.tamper,
			rewrite:   p.rewrite,
		}
		w.setUp()
		res.possible = w.take(s.steps...)
		for range p.extra {
			w.take(p.pick(w.menu().names()...))
		}
		res.story = w.story
		res.next = w.menu().names()
		w.finish()
		res.kinds = w.kinds
	})
	return res
}

// setUp starts the server, and lets the phones enable push.
func (w *world) setUp() {
	setup := w.story.setup
	require.GreaterOrEqual(w.t, len(setup), 2, "a story begins with an app and a link")
	w.start()
	phone := w.addPhone("phone", setup[0])
	w.laptop = &client{name: "laptop", link: out}
	w.clients = append(w.clients, w.laptop)
	if !w.story.has("alone") {
		w.login(w.laptop)
	}
	if w.story.has("tablet") {
		w.hibernate(w.addPhone("tablet", "plain"))
	}
	w.wait(time.Minute)
	switch link(setup[1]) {
	case open:
	case dead:
		phone.link = dead
	case asleep:
		w.hibernate(phone)
	case out:
		w.end(phone)
	default:
		require.Fail(w.t, "unknown link", setup[1])
	}
	w.wait(time.Minute)
	for _, word := range setup[2:] {
		if slices.Contains(badMoods, mood(word)) {
			w.setMood(mood(word))
		} else {
			require.Contains(w.t, options, word)
		}
	}
}

func (w *world) addPhone(name, appName string) *client {
	app, isKnown := apps[appName]
	require.True(w.t, isKnown, "unknown app %q", appName)
	c := &client{name: name, link: out, inactive: name == "phone" && w.story.has("holds")}
	c.screen = &screen{world: w, phone: c, app: app, views: map[*fact]*view{}}
	w.clients = append(w.clients, c)
	w.phones = append(w.phones, c)
	w.login(c)
	return c
}

// take takes the steps with these names, and reports whether all were possible.
func (w *world) take(names ...string) bool {
	// The pauses are odd, so that steps miss the timers of the library.
	pause := 3011 * time.Millisecond
	if w.story.has("quick") {
		pause = 311 * time.Millisecond
	}
	for _, name := range names {
		do, isPossible := w.menu()[name]
		if !isPossible {
			return false
		}
		w.log.Info("STEP " + name)
		w.story = w.story.then(name)
		do()
		w.wait(pause)
	}
	return true
}

// finish lets the push service recover, waits for the last retry, and judges
// the screens.
func (w *world) finish() {
	w.log.Info("END")
	w.setMood(fine)
	w.idle(8*time.Minute + time.Duration(w.days)*time.Hour)
	for _, c := range w.phones {
		c.screen.judgeAtEnd()
		w.flush(c)
	}
	w.stop()
}

func parse(text string) story {
	setup, steps, _ := strings.Cut(text, ":")
	return story{setup: strings.Fields(setup), steps: strings.Fields(steps)}
}

func (s story) String() string {
	return strings.Join(s.setup, " ") + ": " + strings.Join(s.steps, " ")
}

func (s story) has(option string) bool { return slices.Contains(s.setup, option) }

func (s story) mayLackReplies() bool { return s.has("slow") || s.has("mute") || s.has("down") }

// then returns s with one more step.
func (s story) then(name string) story {
	return story{setup: s.setup, steps: append(slices.Clip(s.steps), name)}
}

// hasStepsOf reports whether s has all steps of other, in their order.
func (s story) hasStepsOf(other story) bool {
	missing := other.steps
	for _, name := range s.steps {
		if len(missing) > 0 && missing[0] == name {
			missing = missing[1:]
		}
	}
	return len(missing) == 0
}

// withoutOneWord returns the stories that lack one step or one option of s.
func (s story) withoutOneWord() []story {
	without := func(words []string, i int) []string { return slices.Concat(words[:i], words[i+1:]) }
	var shorter []story
	for i := range slices.Backward(s.steps) {
		shorter = append(shorter, story{setup: s.setup, steps: without(s.steps, i)})
	}
	for i := 2; i < len(s.setup); i++ {
		shorter = append(shorter, story{setup: without(s.setup, i), steps: s.steps})
	}
	return shorter
}
