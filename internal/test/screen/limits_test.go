package screen

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A limit is the place where a page or a comment admits a kind of fault.
type limit struct {
	story string // has the fault
	file  string
	words string // are in the file
}

// limits contains the accepted kinds of faults.
var limits = map[string]limit{
	"silence: the server holds the line back": {
		story: "plain open holds: line",
		file:  "pushhost/missed.go",
		words: "a line that is held back from a connected phone is never due",
	},
	"silence: a missed call whose publish is lost, and the app connects": {
		story: "siskin out down: call login",
		file:  "account_calls.go",
		words: "if a push is lost without an error, and the app connects by itself",
	},
	"no ring: the publish is lost, and the app connects": {
		story: "siskin out down: call peeks",
		file:  "account_calls.go",
		words: "if a push is lost without an error, and the app connects by itself",
	},
	"no ring: a second call hides the first": {
		story: "siskin open busy: call nurse-call",
		file:  "account_calls_siskin.go",
		words: "A waiting call hides an earlier call",
	},
	"rings on: she has answered on a client without push": {
		story: "siskin asleep accepts: call laptop-proceeds",
		file:  "account_calls_siskin.go",
		words: "A session without push could be Siskin's own",
	},
	"rings on: the app has connected before her answer was pushed": {
		story: "siskin out: call busy laptop-proceeds login",
		file:  "account_calls_siskin.go",
		words: "The app then rings on, unless its session brings her <accept/>",
	},
	"rings on: another call hides the end": {
		story: "siskin asleep slow: call nurse-call hangup",
		file:  "account_calls_siskin.go",
		words: "A waiting call hides an earlier call, and the end of any",
	},
	"rings on: an alert hides the end that is tried again": {
		story: "siskin out quick: call line busy hangup",
		file:  "account_calls_siskin.go",
		words: "An alert hides an end that is tried again",
	},
	"rings on: the call's publish has failed, and the session had the call": {
		story: "plain asleep busy: call resumes-noack dies laptop-proceeds",
		file:  "account_calls.go",
		words: "an app that rings for the call in its session gets the end late or never",
	},
	"ring: again, after a missing reply": {
		story: "plain asleep mute: call",
		file:  "docs/limits.md",
		words: "The push service's reply gets lost",
	},
	"alert: again, after a missing reply": {
		story: "plain asleep mute: romeo",
		file:  "docs/limits.md",
		words: "The push service's reply gets lost",
	},
	"alert: for forgotten news": {
		story: "plain out alone: romeo day login-noack",
		file:  "docs/rules.md",
		words: "A forgotten stanza can alert again",
	},
	"alert: she has written on the phone, which has not acknowledged": {
		story: "plain dead: romeo resumes-noack phone-writes",
		file:  "rules.go",
		words: "a phone can ring although the user has written in that chat on it",
	},
	"alert: for a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		file:  "pending_cancel.go",
		words: "A marker for it does not read the earlier messages",
	},
	"alert: after a restart, for another client's copy of acknowledged news": {
		story: "plain open tablet: romeo restart-keep restart",
		file:  "engine_keep.go",
		words: "The phone acknowledged the message before the restart",
	},
	"alert: after a restart, for an unacknowledged copy from offline storage": {
		story: "plain out alone: romeo restart login-noack",
		file:  "engine_keep.go",
		words: "the phone does not acknowledge the copy from offline storage",
	},
	"badge: counts a message before the marked one": {
		story: "siskin out alone: romeo login-noack romeo laptop-marks",
		file:  "pending_cancel.go",
		words: "A marker for it does not read the earlier messages",
	},
	"badge: too high, after a restart": {
		story: "siskin asleep: romeo restart peeks nurse",
		file:  "session.go",
		words: "its login does not reset an unread count from before a restart",
	},
	"text: before its correction, and the phone has connected": {
		story: "siskin dead: romeo romeo-corrects login",
		file:  "pending_cancel.go",
		words: "A message that was left to a session can alert with its first text",
	},
	"text: before its correction, with Push 2.0": {
		story: "push2 dead: romeo romeo-corrects",
		file:  "pending_carried.go",
		words: "browsers and Push 2.0 get the old text",
	},
	"no wake-up: the alert's reply is missing": {
		story: "plain asleep mute: romeo minute laptop-marks",
		file:  "pending_cancel.go",
		words: "not woken for an alert that waits for a retry after a lost reply",
	},
	"wake-up: changes nothing": {
		story: "plain asleep: romeo romeo-retracts laptop-writes",
		file:  "pending_cancel.go",
		words: "can be woken once for an alert that it has removed, or never shown",
	},
	"wake-up: for a call's end that the phone has acknowledged": {
		story: "plain open: call busy hangup",
		file:  "account_calls.go",
		words: "can be woken for an end that its session has acknowledged",
	},
	"pause: ended by a call that was not sent": {
		story: "monal out quick slow: romeo call nurse laptop-proceeds",
		file:  "pending_pacer.go",
		words: "the notification no longer waits because of that publish",
	},
}

// TestLimits checks that each limit is still stated, and still holds.
func TestLimits(t *testing.T) {
	for kind, l := range limits {
		data, err := os.ReadFile(filepath.Join("../../..", l.file))
		require.NoError(t, err)
		words := strings.Fields(strings.ReplaceAll(string(data), "//", ""))
		isStated := strings.Contains(strings.Join(words, " "), l.words)
		assert.True(t, isStated, "%s no longer says %q, the limit of %q", l.file, l.words, kind)

		res := player{}.play(t, parse(l.story))
		assert.Contains(t, res.kinds, kind, "if %q is mended, delete its limit", l.story)
	}
}
