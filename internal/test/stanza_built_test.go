package test

import (
	"slices"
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

// TestQueueWithUnpreparedAddresses checks that the addresses in a session's
// queue are prepared, and that the host's slice is not modified for that.
func TestQueueWithUnpreparedAddresses(t *testing.T) {
	a := NewAccount(juliet, &Policy{IncludeSender: true}, nil)
	f := Facts{Now: newYear}
	s := SessionID{Account: juliet, ID: "s1"}
	a.Handle(SessionOpen{Session: s}, f, nil)
	a.Handle(PushEnable{Session: s, Key: phone}, f, nil)
	queue := []Stanza{message("m1"), message("m2")}
	queue[1].From = "Nurse@Example.NET/kitchen"
	before := slices.Clone(queue)
	a.Handle(HibernationStart{Session: s, Stanzas: queue}, f, nil)
	assert.Equal(t, before, queue)

	n, ok := a.Begin(phone, newYear, nil)
	require.True(t, ok)
	assert.Equal(t, "nurse@example.net/kitchen", n.Sender)
}

// TestChatWithoutSender checks that a message without a sender counts as the
// user's own, unless it is a message of a room.
func TestChatWithoutSender(t *testing.T) {
	own := Stanza{To: "romeo@example.net/orchard", Type: MessageChat}
	assert.Equal(t, "romeo@example.net", own.Chat(juliet))
	ofRoom := Stanza{To: juliet + "/balcony", Type: MessageGroupchat}
	assert.Empty(t, ofRoom.Chat(juliet))
}

// TestFirstOfEqualSettingsApplies gives a chat two settings for all clients.
func TestFirstOfEqualSettingsApplies(t *testing.T) {
	info := ChatInfo{Settings: []wishes.ChatSetting{
		{Notify: wishes.NotifyOnMention},
		{Notify: wishes.NotifyNever},
	}}
	when, ok := info.When("client/phone")
	assert.True(t, ok)
	assert.Equal(t, wishes.NotifyOnMention, when)
}

// TestAsksAfterSignOfReading uses a queue with some stanza and then a chat
// state. The chat state can only wake the device if the first stanza may show
// that the user has read something. Otherwise the host is not asked about it.
func TestAsksAfterSignOfReading(t *testing.T) {
	const occupant = "verona@rooms.example.net/capulet"
	marker := func(from string, d Details) Stanza {
		return Stanza{ID: "m1", From: from, To: juliet, Content: ContentDisplayed, Details: &d}
	}
	old := marker(occupant, Details{Private: true, Target: "g1"})
	old.History = true
	state := Stanza{ID: "m2", From: "nurse@example.net/kitchen", To: juliet}
	for name, c := range map[string]struct {
		first Stanza
		asks  bool
	}{
		"own marker":        {marker(juliet+"/laptop", Details{Target: "g1"}), true},
		"private marker":    {marker(occupant, Details{Private: true, Target: "g1"}), true},
		"without a target":  {marker(occupant, Details{Private: true}), false},
		"from the history":  {old, false},
		"from a contact":    {marker("romeo@example.net/orchard", Details{Target: "g1"}), false},
		"a similar address": {marker(juliet+".example.net", Details{Target: "g1"}), false},
	} {
		a := NewAccount(juliet, nil, nil)
		f := Facts{Now: newYear}
		s := SessionID{Account: juliet, ID: "s1"}
		a.Handle(SessionOpen{Session: s}, f, nil)
		a.Handle(PushEnable{Session: s, Key: phone}, f, nil)
		questions := a.Asks(HibernationStart{Session: s, Stanzas: []Stanza{c.first, state}}, f)
		asked := slices.ContainsFunc(questions, func(q ChatQuestion) bool {
			return q.Chat == "nurse@example.net"
		})
		assert.Equal(t, c.asks, asked, name)
	}
}
