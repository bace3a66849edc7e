package api

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the questions that the rules ask of the host.

// TestVetoStanzaIsAskedForWhatNotifies checks that the host can veto each
// stanza of a queue that would notify. Some stanzas notify only because of an
// earlier stanza in the same queue.
func TestVetoStanzaIsAskedForWhatNotifies(t *testing.T) {
	const verona = "verona@rooms.example.net"
	plain := func(id string, c Content, target string) Stanza {
		return Stanza{
			ID: id, From: "romeo@example.net/orchard", To: juliet, Content: c,
			Details: &Details{Target: target},
		}
	}
	muted := func(id string) Stanza {
		st := message(id)
		st.Info = &ChatInfo{Settings: []wishes.ChatSetting{{Notify: wishes.NotifyNever}}}
		return st
	}
	own := room("own", "we marry")
	own.From = verona + "/juliet"
	own.Info = &ChatInfo{Nick: "juliet"}
	own.Details = &Details{RoomID: "g1"}
	reaction := plain("reaction", ContentReaction, "g1")
	reaction.From = verona + "/romeo"
	reaction.Type = MessageGroupchat
	receipt := plain("receipt", ContentReceipt, "")
	retraction := plain("retraction", ContentRetraction, "shown")
	shown := AckDelayed{Session: phoneSession, Stanzas: []Stanza{message("shown")}}
	read := Displayed{Account: juliet, Chat: "romeo@example.net"}

	for _, c := range []struct {
		name     string
		before   []Event
		queue    []Stanza
		vetoed   []string
		asked    []string
		notified []string
	}{
		{
			name:     "each message has its own answer",
			queue:    []Stanza{message("m1"), message("m2"), message("m3")},
			vetoed:   []string{"m2"},
			asked:    []string{"m1", "m2", "m3"},
			notified: []string{"m1", "m3"},
		},
		{
			// Whether a later reaction notifies is not known in advance.
			name:     "an unused answer does not apply to the next message",
			queue:    []Stanza{message("m1"), reaction, message("m2")},
			vetoed:   []string{"m2"},
			asked:    []string{"m1", "reaction", "m2"},
			notified: []string{"m1"},
		},
		{name: "receipt", queue: []Stanza{receipt}},
		{name: "muted chat", queue: []Stanza{muted("m1"), muted("m2")}},
		{name: "reaction to another occupant", queue: []Stanza{reaction}},
		{
			name:   "reaction to the user's message in the same queue",
			queue:  []Stanza{own, reaction},
			vetoed: []string{"reaction"},
			asked:  []string{"reaction"},
		},
		{
			name:   "receipt for a device that shows a read message",
			before: []Event{shown, read},
			queue:  []Stanza{receipt},
			vetoed: []string{"receipt"},
			asked:  []string{"receipt"},
		},
		{
			name:   "receipt after a retraction in the same queue",
			before: []Event{shown},
			queue:  []Stanza{retraction, receipt},
			vetoed: []string{"retraction", "receipt"},
			asked:  []string{"retraction", "receipt"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var asked []string
				ask := func(_ *Registration, st Stanza) string {
					asked = append(asked, st.ID)
					if slices.Contains(c.vetoed, st.ID) {
						return "blocked"
					}
					return ""
				}
				e := newEngine(t, Config{
					Publisher: accept,
					Veto:      veto{stanza: ask},
					Policy:    Policy{AlertReactions: true, MinInterval: -1},
				})
				handle(t, e, SessionOpen{Session: phoneSession},
					PushEnable{Session: phoneSession, Key: phone})
				for _, ev := range c.before {
					handle(t, e, ev)
					synctest.Wait()
				}
				asked = nil
				d := handle(t, e, AckDelayed{Session: phoneSession, Stanzas: c.queue})
				assert.ElementsMatch(t, c.asked, asked)
				assert.ElementsMatch(t, c.notified, d.Verdicts[0].Stanzas)
				require.NoError(t, e.Close(t.Context()))
			})
		})
	}
}

// TestAnswersContainMention checks that a Decision says whether the user was
// mentioned, even if the host has told nothing about the room. A recording
// without texts needs that for its replay.
func TestAnswersContainMention(t *testing.T) {
	const room = "verona@rooms.example.net"
	w := &wishes.Wishes{
		Groupchat: true,
		Rooms:     []wishes.Room{{Room: room, Allow: wishes.RoomMentioned, Nick: "capulet"}},
	}
	for body, mentioned := range map[string]Fact{"capulet?": FactYes, "anybody?": FactNo} {
		a := inside.NewAccount(juliet, nil,
			[]Registration{{Account: juliet, Key: phone, Wishes: w}})
		st := message("m1")
		st.From = room + "/romeo"
		st.Type = MessageGroupchat
		st.Body = body
		var d Decision
		a.Handle(RoomMessage{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
		want := ChatAnswer{Chat: room, Mentioned: mentioned}
		assert.Equal(t, []ChatAnswer{want}, d.Answers.Chats, body)
	}
}

// A server can give only the Class of a room's message. The rules must then
// assume a mention, wherever one is needed.
func TestMentionWithOnlyAClass(t *testing.T) {
	f := Facts{Now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
	onMention := []wishes.ChatSetting{{Notify: wishes.NotifyOnMention}}
	for name, c := range map[string]struct {
		body     string
		info     ChatInfo
		notifies bool
	}{
		"a channel of the desktop": {"", ChatInfo{Guest: true}, true},
		"a public room":            {"", ChatInfo{Public: FactYes}, true},
		"a setting of the user":    {"", ChatInfo{Settings: onMention}, true},
		"with the text":            {"hi", ChatInfo{Guest: true}, false},
		"with the server's answer": {"", ChatInfo{Guest: true, Mentioned: FactNo}, false},
	} {
		a := inside.NewAccount(juliet, nil, []Registration{
			{Account: juliet, Service: "push.example.net", Node: "n1"},
		})
		c.info.Nick = "jul"
		st := Stanza{
			ID: "1", From: "verona@rooms.example.net/romeo", To: juliet + "/desk",
			Class: ClassImportant, Body: c.body, Info: &c.info,
		}
		var d Decision
		a.Handle(RoomMessage{Account: juliet, Joined: []string{"desk"}, Stanza: st}, f, &d)
		assert.Equal(t, c.notifies, d.Notifies(), name)
	}
}
