package api

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests what an account remembers of phone calls.

// TestAccountHandleAllocs checks that Decisions about calls and the user's own
// actions allocate no memory if they notify nobody.
func TestAccountHandleAllocs(t *testing.T) {
	const account = "juliet@example.com"
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	session := SessionID{Account: account, ID: "1"}
	key := Key{Service: "push.example.net", Node: "n1"}
	a := inside.NewAccount(account, &Policy{AlertReactions: true}, nil)
	a.Handle(SessionOpen{Session: session, JID: account + "/phone"}, Facts{Now: now}, nil)
	a.Handle(PushEnable{Session: session, Key: key, Wishes: &wishes.Wishes{IgnoreUnknown: true}},
		Facts{Now: now}, nil)
	info := &ChatInfo{
		Nick: "juliet", Settings: []wishes.ChatSetting{{Notify: wishes.NotifyOnMention}},
	}
	for name, xml := range map[string]string{
		"reaction":                 `<message from="romeo@example.net/x" to="juliet@example.com" type="chat" id="1"><reactions xmlns="urn:xmpp:reactions:0" id="m1"><reaction>🌹</reaction></reactions></message>`,
		"removed reaction":         `<message from="romeo@example.net/x" to="juliet@example.com" type="chat" id="1"><reactions xmlns="urn:xmpp:reactions:0" id="m1"/></message>`,
		"correction in a room":     `<message from="verona@rooms.example.net/romeo" to="juliet@example.com" type="groupchat" id="1"><body>hi juliet</body><replace xmlns="urn:xmpp:message-correct:0" id="m1"/></message>`,
		"draft":                    `<message from="bot@example.net/x" to="juliet@example.com" type="chat" id="1"><body>hi</body><replace xmlns="urn:xmpp:message-correct:0" id="m1"/><no-store xmlns="urn:xmpp:hints"/></message>`,
		"own message in a room":    `<message from="verona@rooms.example.net/juliet" to="juliet@example.com" type="groupchat" id="1"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="g1"/></message>`,
		"own message":              `<message from="juliet@example.com/laptop" to="romeo@example.net" type="chat" id="1"><body>hi</body></message>`,
		"own chat state":           `<message from="juliet@example.com/laptop" to="romeo@example.net" type="chat"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`,
		"call for attention":       `<message from="romeo@example.net/x" to="juliet@example.com"><attention xmlns="urn:xmpp:attention:0"/></message>`,
		"request to confirm login": `<message from="files.example.net" to="juliet@example.com"><confirm xmlns="http://jabber.org/protocol/http-auth" id="k1"/></message>`,
	} {
		st, err := ParseStanza("a1", []byte(xml))
		require.NoError(t, err)
		st.Info = info
		var ev Event = ArchiveAdded{Account: account, Stanza: st}
		var d Decision
		a.Handle(ev, Facts{Now: now}, &d)
		assert.False(t, d.Notifies(), name)
		assert.Zero(t, testing.AllocsPerRun(100, func() {
			a.Handle(ev, Facts{Now: now}, &d)
		}), name)
	}
}

// TestContactMemoryIsBounded writes to a thousand contacts, and checks that the
// account's memory stays small.
func TestContactMemoryIsBounded(t *testing.T) {
	const account = "juliet@example.com"
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	a := inside.NewAccount(account, nil, []Registration{
		{Account: account, Service: "push.example.net", Node: "n1",
			Wishes: &wishes.Wishes{IgnoreUnknown: true}},
	})
	size := func(n int) int {
		for i := range n {
			st, err := ParseStanza(
				"", fmt.Appendf(nil, `<message from="juliet@example.com/laptop" to="friend%d@example.net" type="chat"><body>hi</body></message>`, i))
			require.NoError(t, err)
			a.Handle(ArchiveAdded{Account: account, Stanza: st}, Facts{Now: now}, nil)
		}
		data, err := a.MarshalBinary()
		require.NoError(t, err)
		return len(data)
	}
	some := size(256)
	assert.Greater(t, some, 4*256, "the snapshot does not contain all contacts")
	assert.InDelta(t, some, size(1000), 64)
}

// callStanza returns a stanza of Romeo about the call c1.
func callStanza(id string, content Content, action CallAction) Stanza {
	return Stanza{
		ID: id, From: "romeo@example.net/orchard", To: juliet, Kind: KindMessage,
		Class: content.Class(), Content: content,
		Details: &Details{Call: &Call{ID: "c1", Action: action}},
	}
}

// TestCallStartIsForgotten checks that an account with a session remembers a
// call for RememberFor plus MaxResume, and no longer.
func TestCallStartIsForgotten(t *testing.T) {
	a := inside.NewAccount(juliet, &Policy{RememberFor: time.Minute, MaxResume: time.Hour}, nil)
	f := Facts{Now: newYear}
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	call := callStanza("m1", ContentCall, CallPropose)
	a.Handle(ArchiveAdded{Account: juliet, Stanza: call}, f, nil)
	sizeAfter := func(age time.Duration) int {
		a.Prune(newYear.Add(age))
		data, err := a.MarshalBinary()
		require.NoError(t, err)
		return len(data)
	}
	withCall := sizeAfter(0)
	assert.Equal(t, withCall, sizeAfter(time.Minute+time.Hour))
	assert.Less(t, sizeAfter(time.Minute+time.Hour+time.Second), withCall)
}

// TestCallWithoutDetails uses stanzas of a host that sets no Details. An app
// that rings only for the push is still rung after it has resumed its session.
// An end that names no call ends none.
func TestCallWithoutDetails(t *testing.T) {
	call := callStanza("m1", ContentCall, CallPropose)
	call.Details = nil
	end := callStanza("m2", ContentCallEnd, CallRetract)
	end.Details = nil
	a := newTold(t, nil)
	for _, ev := range []Event{
		SessionOpen{Session: phoneSession},
		PushEnable{Session: phoneSession, Key: phone, Wishes: &wishes.Wishes{Jingle: true}},
		HibernationStart{Session: phoneSession, Stanzas: []Stanza{call, end}},
		HibernationEnd{Session: phoneSession},
	} {
		a.Handle(ev, Facts{Now: a.now}, nil)
	}
	assert.Equal(t, ClassUrgent, a.begin().Class)
}

// TestCallEndAsksOnlyForRinging checks that the Vetoer is asked about the end
// of a call only for the devices that ring.
func TestCallEndAsksOnlyForRinging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked []Key
		onlyPhoneRings := func(r *Registration, st Stanza) string {
			if st.Content == ContentCallEnd {
				asked = append(asked, r.Key)
			} else if r.Key != phone {
				return "no calls"
			}
			return ""
		}
		store := NewMemoryStore()
		keep(t, store, juliet, phone, node("tablet"))
		e := newEngine(t, Config{
			Publisher: accept, Store: store, Veto: veto{stanza: onlyPhoneRings},
		})
		handle(t, e,
			ArchiveAdded{Account: juliet, Stanza: callStanza("m1", ContentCall, CallPropose)},
			ArchiveAdded{Account: juliet, Stanza: callStanza("m2", ContentCallEnd, CallRetract)})
		assert.Equal(t, []Key{phone}, asked)
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestMessagesDoNotPushOutCall lets more messages follow a waiting call than a
// notification of Push 2.0 can include. The device could not ring without the
// call.
func TestMessagesDoNotPushOutCall(t *testing.T) {
	now := time.Unix(1e9, 0)
	match := wishes.Match{Profile: wishes.MatchImportant, Send: new(wishes.WebPush)}
	w := &wishes.Wishes{Push2: &wishes.Push2{Matches: []wishes.Match{match}}}
	a := inside.NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})

	call := incoming("call")
	a.Handle(Offline{Account: juliet, Stanza: call}, Facts{Now: now}, nil)
	for i := range 20 {
		a.Handle(Offline{Account: juliet, Stanza: message(fmt.Sprint(i))}, Facts{Now: now}, nil)
	}
	n, ok := a.Begin(phone, now, nil)
	require.True(t, ok)
	require.Len(t, n.Carried, 8)
	assert.Equal(t, ClassUrgent, n.Carried[0].Stanza.Class)
}

// TestMissedCallWithoutID reports a missed call whose stanza has no ID. That
// must not end a ringing call, whose stanza has no ID either.
func TestMissedCallWithoutID(t *testing.T) {
	ringing := callStanza("", ContentCall, CallPropose)
	missed := callStanza("", ContentCall, CallPropose)
	missed.Details.Call.ID = "c0"
	missed.Details.Call.Sent = newYear.Add(-time.Hour)
	a := newTold(t, nil, registered("n1")...)
	classOf := func(ev Event) Class {
		a.raiseLater(ev)
		require.Len(t, a.d.Verdicts, 1)
		return a.d.Verdicts[0].Class
	}
	require.Equal(t, ClassUrgent, classOf(ArchiveAdded{Account: juliet, Stanza: ringing}))
	require.Equal(t, ClassImportant, classOf(ArchiveAdded{Account: juliet, Stanza: missed}))
	assert.Equal(t, ClassUrgent, classOf(Offline{Account: juliet, Stanza: ringing}))
}

// A call without a caller and without an ID must leave a readable snapshot.
func TestSnapshotOfNamelessCall(t *testing.T) {
	a := inside.NewAccount(juliet, nil, registered("phone"))
	call := incoming("m1")
	call.From = ""
	call.Details = &Details{Call: new(Call)}
	a.Handle(Offline{Account: juliet, Stanza: call}, Facts{Now: newYear}, nil)
	a.Due(newYear.Add(time.Hour), nil, nil) // the call is missed
	state, err := a.MarshalBinary()
	require.NoError(t, err)
	_, err = inside.RestoreAccount(juliet, nil, state)
	assert.NoError(t, err)
}
