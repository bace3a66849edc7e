// Package apps plays the stanzas that real apps send for a call, and judges the
// bytes that Juliet's phone gets. Romeo calls, and she has a second device, the
// desk. Each app is a model that follows its source. No real app runs here.
//
// senders_test.go says what the apps send, and phones_test.go what they read.
package apps

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// An outcome is what Juliet notices of her phone.
type outcome struct {
	rings   int  // how often it has begun to ring
	ringsOn bool // it rings five seconds after the end of the story
	missed  int  // notifications that say "missed call"
	alerts  int  // other alerts
	hangsUp bool // a push has made it end or reject a call that she has answered
}

// A story is played with each app, kind of phone and state of the phone.
type story struct {
	name string
	play func(*world, sender)
	want func(*world, sender) outcome
}

var stories = []story{{
	name: "he gives up",
	play: func(w *world, app sender) {
		w.call(app, conversations, 10*time.Second)
		w.romeoSends(app, app.giveUp)
	},
	want: func(w *world, _ sender) outcome {
		// An app that has connected gets the end in its session.
		if w.kind.showsMissed && !w.state.connects() {
			return outcome{rings: 1, missed: 1}
		}
		return outcome{rings: 1}
	},
}, {
	name: "she declines",
	play: func(w *world, app sender) {
		w.call(conversations, app, 30*time.Second)
		w.deskSends(app, app.decline)
	},
	want: ringsOnce,
}, {
	name: "her desk is busy",
	play: func(w *world, app sender) {
		app.ring = ""
		w.call(conversations, app, 100*time.Millisecond)
		w.deskSends(app, app.decline)
	},
	want: ringsOnce,
}, {
	name: "he gives up after she has declined",
	play: func(w *world, app sender) {
		w.call(siskin, app, 5*time.Second)
		w.deskSends(app, app.decline)
		w.romeoSends(siskin, siskin.giveUp)
	},
	want: ringsOnce,
}, {
	name: "he declines her call",
	play: func(w *world, app sender) {
		w.deskSends(dino, propose)
		w.romeoSends(app, app.decline)
	},
	want: func(*world, sender) outcome { return outcome{} },
}, {
	name: "she answers",
	play: func(w *world, app sender) {
		w.call(monal, app, 5*time.Second)
		w.deskSends(app, app.answer)
		w.romeoSends(monal, "initiate>full")
		w.afterwards = func() {
			w.deskSends(app, app.finish)
			w.romeoSends(monal, "finish>full")
		}
	},
	want: afterAnswer,
}, {
	name: "he gives up while she answers",
	play: func(w *world, app sender) {
		w.call(app, conversations, 5*time.Second)
		w.deskSends(conversations, conversations.answer)
		w.romeoSends(app, app.giveUp)
	},
	want: func(w *world, _ sender) outcome { return afterAnswer(w, conversations) },
}}

func ringsOnce(*world, sender) outcome { return outcome{rings: 1} }

// afterAnswer returns the outcome if she answers with the given app. Its cases
// are the limits that package push states for Siskin and Snikket.
func afterAnswer(w *world, app sender) outcome {
	o := outcome{rings: 1}
	switch {
	case !w.kind.usesMartin:
	// Monal sends no <accept/>, which would stop a connected app.
	case app == monal:
		o.hangsUp = w.state == open
		o.ringsOn = w.state.connects()
	case !w.kind.matchesCaller:
	// A dead connection looks like one that stalls.
	case w.state == dead:
		o.ringsOn = true
	// A session without push could be the phone's own.
	case w.state == asleep, w.state == out:
		o.ringsOn = !app.hasPush
	}
	return o
}

func TestCalls(t *testing.T) { playCalls(t, allSetups(false)) }

func TestCallsIfAllIsArchived(t *testing.T) {
	testenv.Long(t)
	playCalls(t, allSetups(true))
}

func playCalls(t *testing.T, setups []setup) {
	for _, s := range stories {
		for _, app := range callers {
			t.Run(s.name+"/"+app.name, func(t *testing.T) {
				for _, setup := range setups {
					play(t, setup, func(w *world) {
						s.play(w, app)
						assert.Equal(w, s.want(w, app), w.finish(), "%v", setup)
					})
				}
			})
		}
	}
}

// TestSiskinKeepsItsOwnCall lets her answer on the phone. Siskin enables push
// only once, so the server may not recognise its session. An end that names the
// caller would then hang up.
func TestSiskinKeepsItsOwnCall(t *testing.T) {
	for _, client := range []pushhost.Client{
		{JID: juliet + "/phone"},
		{JID: juliet + "/renamed"},
		{JID: juliet + "/phone", ID: "phone"}, // the server has begun to set IDs
		{JID: juliet + "/x7Ab", ID: "renamed"},
	} {
		for _, wasOpen := range []bool{false, true} {
			play(t, setup{kind: siskinPhone, state: out}, func(w *world) {
				if wasOpen {
					w.phone = w.open(client)
				}
				w.call(monal, siskin, 5*time.Second)
				if !wasOpen {
					w.phone = w.open(client)
				}
				w.answerOnPhone()
				assert.Equal(w, outcome{rings: 1}, w.finish(), "%v, open: %v", client, wasOpen)
			})
		}
	}
}

// TestAnsweredCallSurvives plays rare stories in which a pushed end would make
// Siskin or Snikket end her conversation.
func TestAnsweredCallSurvives(t *testing.T) {
	for _, c := range []struct {
		name  string
		setup setup
		play  func(*world)
	}{{
		name:  "the phone is bound to the registration of a namesake",
		setup: setup{kind: siskinPhone, state: out},
		play: func(w *world) {
			namesake := w.login("phone")
			w.enable(namesake, enable(otherService, ""))
			namesake.Close()
			w.call(monal, dino, 5*time.Second)
			w.connect()
			w.answerOnPhone()
		},
	}, {
		name:  "the desk declines after the phone has answered",
		setup: setup{kind: siskinPhone, state: resumes},
		play: func(w *world) {
			w.call(monal, conversations, 5*time.Second)
			w.answerOnPhone()
			w.deskSends(conversations, conversations.decline)
		},
	}, {
		name:  "a tablet declines after the desk has answered",
		setup: setup{kind: snikketPhone, state: resumes},
		play: func(w *world) {
			w.call(dino, monal, 5*time.Second)
			w.deskSends(monal, monal.answer)
			w.send(conversations, juliet+"/tablet", romeoFull, conversations.decline)
		},
	}, {
		name:  "a push overtakes the accept on a connection that stalls",
		setup: setup{kind: siskinPhone, state: open},
		play: func(w *world) {
			w.call(dino, conversations, 5*time.Second)
			w.route(conversations, w.desk.jid, juliet, "accept")
			w.route(conversations, w.desk.jid, romeoFull, "proceed")
			w.wait(1500 * time.Millisecond)
			w.acknowledge(w.phone)
		},
	}} {
		play(t, c.setup, func(w *world) {
			c.play(w)
			assert.False(w, w.finish().hangsUp, c.name)
		})
	}
}

// TestReading checks that each app's way to read a chat lowers the badge.
func TestReading(t *testing.T) {
	for _, app := range slices.Concat(callers, readers) {
		for _, kind := range kinds {
			for _, state := range []state{asleep, out} {
				play(t, setup{kind: kind, state: state}, func(w *world) {
					w.romeoSends(monal, "text>bare")
					w.wait(30 * time.Second)
					w.deskSends(app, app.read)
					w.wait(time.Minute)
					w.send(monal, "nurse@example.net/a", w.desk.jid, "text>bare")

					where := fmt.Sprintf("%s, %v", app.name, w.setup)
					assert.Equal(w, outcome{alerts: 2}, w.finish(), where)
					if kind != push2Phone { // Push 2.0 has no badge
						assert.Equal(w, 1, w.badge, where)
					}
				})
			}
		}
	}
}
