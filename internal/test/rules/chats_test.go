package rules

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the rules about a chat for a host that knows nothing of it.

// roomLine returns the event for a room's message with the given children.
func roomLine(t *testing.T, id, children string) RoomMessage {
	st, err := ParseStanza(id, []byte(`<message type="groupchat" `+
		`from="verona@rooms.example.net/romeo">`+children+`</message>`))
	require.NoError(t, err)
	return RoomMessage{Account: "juliet@example.com", Stanza: st}
}

const replyToJuliet = `<body>a reply</body>` +
	`<reply xmlns="urn:xmpp:reply:0" to="juliet@example.com" id="m0"/>`

// A notification shows a reply to the user rather than a later line of the
// room, whether or not the host has answered for another chat.
func TestReplyIsShownBeforeLaterLine(t *testing.T) {
	reply := roomLine(t, "m1", replyToJuliet)
	later := roomLine(t, "m2", `<body>a later line</body>`)
	for _, answers := range [][]ChatAnswer{nil, {{Chat: "unrelated.invalid", Stanza: -1}}} {
		device := Registration{Account: reply.Account, Key: key("n1")}
		a := inside.NewAccount(reply.Account, &Policy{IncludeBody: true}, []Registration{device})
		a.Handle(reply, Facts{Now: newYear, Chats: answers}, nil)
		a.Handle(later, Facts{Now: newYear.Add(time.Millisecond), Chats: answers}, nil)
		n, ok := a.Begin(device.Key, newYear.Add(time.Minute), new(Effects))
		require.True(t, ok)
		assert.Equal(t, "a reply", n.Body, "answers: %v", answers)
	}
}

// A repeated stanza passes the rules about its chat before R11 silences it.
func TestRepeatedStanzaAllocatesNothing(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	// Go joins short strings on the stack, so only a long domain shows that.
	notice := Offline{
		Account: "juliet@chat.house-of-capulet.verona.example.com",
		Stanza:  Stanza{ID: "m1", From: "news.example.net", Class: ClassImportant},
	}
	for _, ev := range []Event{roomLine(t, "m1", replyToJuliet), notice} {
		device := Registration{Account: ev.Subject().Account, Key: key("n1")}
		a := inside.NewAccount(device.Account, nil, []Registration{device})
		var d Decision
		handle := func() { a.Handle(ev, Facts{Now: newYear}, &d) }
		handle()
		assert.Zero(t, testing.AllocsPerRun(100, handle), ev.Name())
		assert.Equal(t, ReasonSeen, d.Verdicts[0].Reason)
		assert.Empty(t, d.Answers.Chats, "a new Decision would allocate them")
	}
}
