package screen

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A limit is the place where a page or a comment admits a kind of fault.
type limit struct {
	story string // has the fault
	file  string
	// place is a heading, a function or a type in the file. If it is empty, the
	// comment at the top of the file states the limit.
	place string
}

// limits contains the accepted kinds of faults.
var limits = map[string]limit{
	"silence: the server holds the line back": {
		story: "plain open holds: line",
		file:  "pushhost/missed.go",
		place: "dueTime",
	},
	"silence: a missed call whose publish is lost, and the app connects": {
		story: "siskin out down: call login",
		file:  "account_calls.go",
		place: "dropRungCalls",
	},
	"no ring: the publish is lost, and the app connects": {
		story: "siskin out down: call peeks",
		file:  "account_calls.go",
		place: "dropRungCalls",
	},
	"no ring: a second call hides the first": {
		story: "siskin open busy: call nurse-call",
		file:  "account_calls_siskin.go",
		place: "alertHidesEnd",
	},
	"rings on: she has answered on a client without push": {
		story: "siskin asleep accepts: call laptop-proceeds",
		file:  "account_calls_siskin.go",
		place: "needsSecondEnd",
	},
	"rings on: the app has connected before her answer was pushed": {
		story: "siskin out: call busy laptop-proceeds login",
		file:  "account_calls_siskin.go",
		place: "dropAnswers",
	},
	"rings on: another call hides the end": {
		story: "siskin asleep slow: call nurse-call hangup",
		file:  "account_calls_siskin.go",
		place: "alertHidesEnd",
	},
	"rings on: an alert hides the end that is tried again": {
		story: "siskin out quick: call line busy hangup",
		file:  "account_calls_siskin.go",
		place: "alertHidesEnd",
	},
	"rings on: the call's publish has failed, and the session had the call": {
		story: "plain asleep busy: call resumes-noack dies laptop-proceeds",
		file:  "account_calls.go",
		place: "ringState",
	},
	"ring: again, after a missing reply": {
		story: "plain asleep mute: call",
		file:  "docs/limits.md",
		place: "Needless alerts",
	},
	"alert: again, after a missing reply": {
		story: "plain asleep mute: romeo",
		file:  "docs/limits.md",
		place: "Needless alerts",
	},
	"alert: for forgotten news": {
		story: "plain out alone: romeo day login-noack",
		file:  "docs/rules.md",
		place: "What the library remembers",
	},
	"alert: she has written on the phone, which has not acknowledged": {
		story: "plain dead: romeo resumes-noack phone-writes",
		file:  "rules.go",
		place: "eventRules",
	},
	"alert: for a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		file:  "pending_cancel.go",
		place: "applyRead",
	},
	"alert: after a restart, for another client's copy of acknowledged news": {
		story: "plain open tablet: romeo restart-keep restart",
		file:  "engine_restore.go",
		place: "restoreOne",
	},
	"alert: after a restart, for an unacknowledged copy from offline storage": {
		story: "plain out alone: romeo restart login-noack",
		file:  "engine_restore.go",
		place: "restoreOne",
	},
	"badge: counts a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		file:  "pending_cancel.go",
		place: "applyRead",
	},
	"badge: too high, after a restart": {
		story: "siskin asleep: romeo restart peeks nurse",
		file:  "session.go",
		place: "open",
	},
	"text: before its correction, and the phone has connected": {
		story: "siskin dead: romeo romeo-corrects login",
		file:  "pending_cancel.go",
		place: "handleCorrection",
	},
	"text: before its correction, with Push 2.0": {
		story: "push2 dead: romeo romeo-corrects",
		file:  "pending_carried.go",
		place: "correctText",
	},
	"no wake-up: the alert's reply is missing": {
		story: "plain asleep mute: romeo minute laptop-marks",
		file:  "pending_cancel.go",
		place: "markStaleIfSent",
	},
	"wake-up: changes nothing": {
		story: "plain asleep: romeo romeo-retracts laptop-writes",
		file:  "pending_cancel.go",
		place: "markStaleIfSent",
	},
	"wake-up: for a call's end that the phone has acknowledged": {
		story: "plain open: call busy hangup",
		file:  "account_calls.go",
		place: "ringState",
	},
	"pause: ended by a call that was not sent": {
		story: "monal out quick slow: romeo call nurse laptop-proceeds",
		file:  "pending_pacer.go",
		place: "schedule",
	},
}

// TestLimits checks that each limit still has its place, and still holds.
func TestLimits(t *testing.T) {
	for kind, l := range limits {
		data, err := os.ReadFile(filepath.Join("../../..", l.file))
		require.NoError(t, err)
		if l.place != "" {
			start := regexp.MustCompile(`(?m)^(#+|type|func|func \(.*?\)) ` + l.place + `\b`)
			assert.True(t, start.Match(data), "%s has no %q, which stated the limit of %q",
				l.file, l.place, kind)
		}

		res := player{}.play(t, parse(l.story))
		assert.Contains(t, res.kinds, kind, "if %q is mended, delete its limit", l.story)
	}
}
