package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestClaimNumbers checks that the numbers of claims can be read and restored,
// and that they decide which session takes a registration over.
func TestClaimNumbers(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Client: "c1"}})
	f := Facts{Now: newYear}
	open := func(id string) {
		a.Handle(SessionOpen{Session: SessionID{Account: juliet, ID: id}, Client: "c1"}, f, nil)
	}
	open("s1")
	open("s2")
	assert.Greater(t, a.ClaimNumber("s2"), a.ClaimNumber("s1"))
	a.SetClaimNumber("unknown", 50)
	assert.Zero(t, a.ClaimNumber("unknown"))

	a.SetClaimNumber("s1", 100)
	assert.EqualValues(t, 100, a.ClaimNumber("s1"))
	open("s3")
	assert.Greater(t, a.ClaimNumber("s3"), a.ClaimNumber("s1"))

	var d Decision
	a.Handle(SessionClose{Session: SessionID{Account: juliet, ID: "s3"}}, f, &d)
	require.Len(t, d.Changes, 1)
	assert.Equal(t, "s1", d.Changes[0].Session)
}

// TestSessionWithoutDevice uses a session with neither a client ID nor a
// resource. Its registrations do not count as those of one device.
func TestSessionWithoutDevice(t *testing.T) {
	for _, jid := range []string{"", juliet, juliet + "/"} {
		a := NewAccount(juliet, nil, nil)
		f := Facts{Now: newYear}
		s := SessionID{Account: juliet, ID: "s1"}
		a.Handle(SessionOpen{Session: s, JID: jid}, f, nil)
		for _, n := range []string{"n1", "n2", "n1"} {
			f.Now = f.Now.Add(time.Minute)
			a.Handle(PushEnable{Session: s, Key: key(n)}, f, nil)
		}
		for _, r := range a.Registrations() {
			assert.Empty(t, r.Client, "JID %q, node %s", jid, r.Node)
		}

		st := message("m1")
		st.From = "verona@rooms.example.net/romeo"
		st.Type = MessageGroupchat
		var d Decision
		a.Handle(RoomMessage{Account: juliet, Joined: []string{s.ID}, Stanza: st}, f, &d)
		require.Len(t, d.Verdicts, 2)
		assert.Equal(t, ReasonLive, d.Verdicts[0].Reason, "JID %q", jid)
		assert.Equal(t, ReasonGroupchat, d.Verdicts[1].Reason, "JID %q", jid)
	}
}

// TestRestoredWithoutDevice checks why a session with neither a client ID nor a
// resource is said to be bound: the host has named its registration.
func TestRestoredWithoutDevice(t *testing.T) {
	a := OpenAccount(juliet, nil)
	s := SessionID{Account: juliet, ID: "s1"}
	a.Handle(SessionRestored{Session: s, Bound: phone, IsBound: true}, Facts{Now: newYear}, nil)
	var e Effects
	a.Load([]Registration{{Account: juliet, Key: phone}}, newYear, &e)
	assert.Equal(t, []Change{
		{Key: phone, Kind: ChangeBound, Session: s.ID, Rule: RuleBind, Reason: ReasonRestored},
	}, e.Changes)
}

// TestOldSessionIsNoTwin lets a device with a sleeping session log in again and
// enable a new node. The sleeping session gets the old registration back only
// if it has another resource, because it may then be another device.
func TestOldSessionIsNoTwin(t *testing.T) {
	for resource, bound := range map[string]bool{"/phone": false, "/tablet": true} {
		a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Client: "c1"}})
		older := SessionID{Account: juliet, ID: "s1"}
		newer := SessionID{Account: juliet, ID: "s2"}
		for _, ev := range []Event{
			SessionOpen{Session: older, JID: juliet + "/phone", Client: "c1"},
			HibernationStart{Session: older},
			SessionOpen{Session: newer, JID: juliet + resource, Client: "c1"},
			PushEnable{Session: newer, Key: key("n2")},
		} {
			a.Handle(ev, Facts{Now: newYear}, nil)
		}
		assert.Equal(t, bound, a.Status(newYear).Sessions[0].IsBound, resource)
	}
}
