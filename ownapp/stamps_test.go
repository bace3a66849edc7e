package ownapp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// This file checks the times that a sender or a host can choose.

// oddTimes have no form in JSON, or none in UTC.
var oddTimes = []time.Time{
	time.Date(0, 1, 1, 0, 0, 0, 0, time.FixedZone("", 3600)),
	time.Date(2000, 1, 1, 0, 0, 0, 0, time.FixedZone("", 24*3600)),
	time.Date(9999, 12, 31, 23, 59, 0, 0, time.FixedZone("", -3600)),
}

func delayedAt(t time.Time) string {
	return `<delay xmlns="urn:xmpp:delay" stamp="` + t.Format(time.RFC3339) + `"/>`
}

// An invalid stamp counts as none, so it does not hide the server's own.
func TestCallWithInvalidStamp(t *testing.T) {
	for _, odd := range oddTimes {
		with(t, tablet, func(t *testing.T, w *world) {
			now := time.Now()
			w.receive(romeo, callPropose+delayedAt(odd))
			it := w.itemIn(w.one(time.Second))
			assert.Equal(t, kindCall, it.Kind, odd)
			assert.WithinDuration(t, now, it.Started, 0, odd)

			earlier := now.Add(-time.Hour)
			w.receive(nurse, callPropose+delayedAt(odd)+delayedAt(earlier))
			it = w.itemIn(w.one(time.Hour))
			assert.Equal(t, kindMissedCall, it.Kind, odd)
			assert.WithinDuration(t, earlier, it.Started, 0, odd)
		})
	}
}

func TestCallByHandWithInvalidTime(t *testing.T) {
	for _, odd := range oddTimes {
		with(t, tablet, func(t *testing.T, w *world) {
			now := time.Now()
			_, err := w.host.Handle(t.Context(), push.Offline{Account: juliet, Stanza: callAt(odd)})
			require.NoError(t, err)
			it := w.itemIn(w.one(time.Second))
			assert.Equal(t, kindCall, it.Kind, odd)
			assert.WithinDuration(t, now, it.Started, 0, odd)
		})
	}
}

func callAt(sent time.Time) push.Stanza {
	return push.Stanza{
		From: romeo, Class: push.ClassUrgent, Content: push.ContentCall,
		Details: &push.Details{Call: &push.Call{ID: "c1", Sent: sent}},
	}
}

// A Vetoer can put any time into a notification.
func TestInvalidTimesAreLeftOut(t *testing.T) {
	for _, odd := range oddTimes {
		with(t, tablet, func(t *testing.T, w *world) {
			require.NoError(t, w.publisher.Publish(t.Context(), &push.Notification{
				Account: juliet, Key: tablet, Class: push.ClassUrgent, Count: 1,
				Carried: []push.Carried{{Stanza: callAt(odd), Time: odd}},
			}))
			it := w.itemIn(w.one(0))
			assert.Equal(t, "c1", it.CallID, odd)
			assert.Zero(t, it.Time, odd)
			assert.Zero(t, it.Started, odd)
		})
	}
}

func TestCallOfRoomCannotStartLater(t *testing.T) {
	with(t, tablet, func(t *testing.T, w *world) {
		now := time.Now()
		w.host.Message(juliet, "", pushhost.XML(`<message type="groupchat" id="c" `+
			`from="ball@rooms.example.net/tybalt"><invite xmlns="urn:xmpp:call-invites:0" id="c"/>`+
			delayedAt(now.AddDate(99, 0, 0))+`</message>`))
		it := w.itemIn(w.one(time.Hour))
		assert.Equal(t, kindMissedCall, it.Kind)
		assert.WithinDuration(t, now, it.Started, 0)
	})
}
