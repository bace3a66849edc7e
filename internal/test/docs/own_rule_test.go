package docs

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
)

// This file tests a rule of the host with a table of scenarios. It uses nothing
// else of its folder, so you can copy it.

// quietBot is a rule: the messages of the weather bot notify nobody.
type quietBot struct{}

func (quietBot) VetoStanza(_ *push.Registration, st push.Stanza) string {
	sender, _, _ := strings.Cut(st.From, "/") // From includes the resource
	if sender == "weather@example.net" {
		return "the weather can wait"
	}
	return ""
}

func (quietBot) VetoPublish(context.Context, *push.Notification) string { return "" }

// TestScenarios raises the events of each row after the phone has logged in.
func TestScenarios(t *testing.T) {
	phone := push.SessionID{Account: "juliet@example.com", ID: "c2s-17"}
	login := []push.Event{
		push.SessionOpen{Session: phone},
		push.PushEnable{Session: phone, Key: push.Key{Service: "push.example.net", Node: "phone"}},
	}
	logout := push.SessionClose{Session: phone}
	cut := push.HibernationStart{Session: phone}
	from := func(sender string) push.Event {
		m := push.Stanza{ID: rand.Text(), From: sender, Class: push.ClassImportant}
		return push.ArchiveAdded{Account: phone.Account, Stanza: m}
	}
	romeo := from("romeo@example.net/orchard")
	for name, c := range map[string]struct {
		events []push.Event
		want   int // notifications
	}{
		"connected":    {events: []push.Event{romeo}, want: 0},
		"logged out":   {events: []push.Event{logout, romeo}, want: 1},
		"vetoed":       {events: []push.Event{logout, from("weather@example.net/bot")}, want: 0},
		"two messages": {events: []push.Event{logout, romeo, from("nurse@example.net/a")}, want: 2},
		"never queued": {events: []push.Event{cut, romeo}, want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var recorder pushtest.Recorder
				config := push.Config{Host: "example.com", Publisher: &recorder, Veto: quietBot{}}
				engine, err := push.New(config)
				require.NoError(t, err)
				defer engine.Close(t.Context())
				for _, event := range slices.Concat(login, c.events) {
					_, err := engine.Handle(t.Context(), event)
					require.NoError(t, err)
					synctest.Wait() // lets the Engine publish before the next event
				}
				time.Sleep(time.Minute) // takes no real time
				assert.Len(t, recorder.Take(), c.want)
			})
		})
	}
}
