package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// These tests use stanzas that a host builds itself, without ParseStanza.

// TestCarriedStaysPrivate checks that the stanza in a notification still says
// that it is a private message in a room.
func TestCarriedStaysPrivate(t *testing.T) {
	match := wishes.Match{Profile: wishes.MatchImportant, Send: new(wishes.WebPush)}
	w := &wishes.Wishes{Push2: &wishes.Push2{Matches: []wishes.Match{match}}}
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})
	st := message("m1")
	st.From = "verona@rooms.example.net/romeo"
	st.Details = &Details{Private: true}
	a.Handle(Offline{Account: juliet, Stanza: st}, Facts{Now: newYear}, nil)

	n, ok := a.Begin(phone, newYear, nil)
	require.True(t, ok)
	require.Len(t, n.Carried, 1)
	assert.Equal(t, &Details{Private: true}, n.Carried[0].Stanza.Details)
}

// TestOwnMessageWithoutBodyIsActivity checks that an important message of the
// user makes its session active, even if the host does not pass on the text.
// The notifications of the other devices then wait for Policy.Grace.
func TestOwnMessageWithoutBodyIsActivity(t *testing.T) {
	for class, waits := range map[Class]bool{ClassImportant: true, ClassPlain: false} {
		policy := &Policy{Grace: time.Minute}
		a := NewAccount(juliet, policy, []Registration{{Account: juliet, Key: phone}})
		f := Facts{Now: newYear}
		laptop := juliet + "/laptop"
		a.Handle(SessionOpen{Session: SessionID{Account: juliet, ID: "s1"}, JID: laptop}, f, nil)
		own := Stanza{ID: "m1", From: laptop, To: "nurse@example.net", Class: class}
		a.Handle(ArchiveAdded{Account: juliet, Stanza: own}, f, nil)
		a.Handle(ArchiveAdded{Account: juliet, Stanza: message("m2")}, f, nil)

		_, sent := a.Begin(phone, newYear, nil)
		assert.Equal(t, waits, !sent, "after an own message of class %v", class)
	}
}

// TestReactionInRoomNeedsPublicMessage checks that a public reaction alerts
// only if the user's message was public too.
func TestReactionInRoomNeedsPublicMessage(t *testing.T) {
	const room = "verona@rooms.example.net"
	for typ, alerts := range map[MessageType]bool{MessageGroupchat: true, MessageChat: false} {
		policy := &Policy{AlertReactions: true}
		a := NewAccount(juliet, policy, []Registration{{Account: juliet, Key: phone}})
		own := message("m1")
		own.From = room + "/capulet"
		own.Kind = KindMessage
		own.Type = typ
		own.Details = &Details{RoomID: "r1", Sender: juliet}
		a.Handle(Offline{Account: juliet, Stanza: own}, Facts{Now: newYear}, nil)

		reaction := Stanza{
			ID: "m2", From: room + "/romeo", To: juliet, Kind: KindMessage,
			Type: MessageGroupchat, Content: ContentReaction, Details: &Details{Target: "r1"},
		}
		var d Decision
		a.Handle(Offline{Account: juliet, Stanza: reaction}, Facts{Now: newYear}, &d)
		require.Len(t, d.Verdicts, 1)
		assert.Equal(t, alerts, d.Verdicts[0].Notify, "after a message of type %v", typ)
	}
}
