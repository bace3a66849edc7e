package screen

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// A limit is the place where a page or a comment admits a kind of fault.
type limit struct {
	story string // has the fault
	place string // the function, type or section that states the limit
}

// limits contains the accepted kinds of faults.
var limits = map[string]limit{
	"silence: the server holds the line back": {
		story: "plain open holds: line",
		place: "dueTime",
	},
	"silence: a missed call whose publish is lost, and the app connects": {
		story: "siskin out down: call login",
		place: "recordRingSign",
	},
	"no ring: the publish is lost, and the app connects": {
		story: "siskin out down: call peeks",
		place: "recordRingSign",
	},
	"no ring: a second call hides the first": {
		story: "siskin open busy: call nurse-call",
		place: "showsOneStanza",
	},
	"rings on: she has answered on a client without push": {
		story: "siskin asleep accepts: call laptop-proceeds",
		place: "needsSecondEnd",
	},
	"rings on: the app has connected before her answer was pushed": {
		story: "siskin out: call busy laptop-proceeds login",
		place: "dropAnswers",
	},
	"rings on: another call hides the end": {
		story: "siskin asleep slow: call nurse-call hangup",
		place: "showsOneStanza",
	},
	"rings on: an alert hides the end that is tried again": {
		story: "siskin out quick: call line busy hangup",
		place: "showsOneStanza",
	},
	"rings on: the call's publish has failed, and the session had the call": {
		story: "plain asleep busy: call resumes-noack dies laptop-proceeds",
		place: "ringState",
	},
	"ring: again, after a missing reply": {
		story: "plain asleep mute: call",
		place: "docs/limits.md, Needless alerts",
	},
	"alert: again, after a missing reply": {
		story: "plain asleep mute: romeo",
		place: "docs/limits.md, Needless alerts",
	},
	"alert: for forgotten news": {
		story: "plain out alone: romeo day restart login-noack",
		place: "docs/rules.md, What the library remembers",
	},
	"alert: she has written on the phone, which has not acknowledged": {
		story: "plain dead: romeo resumes-noack phone-writes",
		place: "eventRules",
	},
	"alert: for a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		place: "applyRead",
	},
	"alert: after a restart, for another client's copy of acknowledged news": {
		story: "plain open tablet: romeo restart-keep restart",
		place: "restoreOne",
	},
	"alert: after a restart, for an unacknowledged copy from offline storage": {
		story: "plain out alone: romeo " + strings.Repeat("minute ", 10) + "restart login-noack",
		place: "restoreOne",
	},
	"badge: counts a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		place: "applyRead",
	},
	"badge: too high, after a restart": {
		story: "siskin asleep: romeo restart peeks nurse",
		place: "open",
	},
	"text: before its correction, and the phone has connected": {
		story: "siskin dead: romeo romeo-corrects login",
		place: "handleCorrection",
	},
	"no wake-up: the alert's reply is missing": {
		story: "plain asleep mute: romeo minute laptop-marks",
		place: "markStaleIfSent",
	},
	"wake-up: changes nothing": {
		story: "plain asleep: romeo romeo-retracts laptop-writes",
		place: "markStaleIfSent",
	},
	"wake-up: for a call's end that the phone has acknowledged": {
		story: "plain open: call busy hangup",
		place: "ringState",
	},
	"pause: ended by a call that was not sent": {
		story: "monal out quick slow: romeo call nurse laptop-proceeds",
		place: "schedule",
	},
}

// TestLimits checks that each limit still holds.
func TestLimits(t *testing.T) {
	for kind, l := range limits {
		res := player{}.play(t, parse(l.story))
		assert.Contains(t, res.kinds, kind, "if %q is mended, delete its limit here and at %s",
			l.story, l.place)
	}
}
