package test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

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
		a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})
		st := message("m1")
		st.From = room + "/romeo"
		st.Type = MessageGroupchat
		st.Body = body
		var d Decision
		a.Handle(RoomMessage{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
		want := ChatAnswer{Chat: room, ChatInfo: ChatInfo{Mentioned: mentioned}}
		assert.Equal(t, []ChatAnswer{want}, d.Answers.Chats, body)
	}
}
