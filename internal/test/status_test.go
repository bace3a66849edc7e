package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestStatusDevice checks that the status of a session names its device in the
// same way as the registration that the session has enabled.
func TestStatusDevice(t *testing.T) {
	s := SessionID{Account: juliet, ID: "s1"}
	for want, open := range map[string]SessionOpen{
		"c1":       {Session: s, JID: juliet + "/balcony", Client: "c1"},
		"/balcony": {Session: s, JID: juliet + "/balcony"},
		"":         {Session: s},
	} {
		a := NewAccount(juliet, nil, nil)
		a.Handle(open, Facts{Now: newYear}, nil)
		a.Handle(PushEnable{Session: s, Key: phone}, Facts{Now: newYear}, nil)
		status := a.Status(newYear)
		assert.Equal(t, want, status.Sessions[0].Device())
		assert.Equal(t, want, status.Registrations[0].Client)
	}
	assert.Equal(t, "c1", SessionStatus{Client: "c1", Resource: "balcony"}.Device())
}

// TestStatusSuperseded checks the status of two sessions of one device.
func TestStatusSuperseded(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Client: "c1"}})
	for _, id := range []string{"s1", "s2"} {
		s := SessionID{Account: juliet, ID: id}
		a.Handle(SessionOpen{Session: s, Client: "c1"}, Facts{Now: newYear}, nil)
	}
	assert.Equal(t, []SessionStatus{
		{ID: "s1", Client: "c1", Bound: phone, Superseded: true},
		{ID: "s2", Client: "c1", Bound: phone, IsBound: true},
	}, a.Status(newYear).Sessions)
}

// TestStatusOfPublish checks that Sent is only set while a publish is in
// flight, and that this publish counts in Tries only when it has failed.
func TestStatusOfPublish(t *testing.T) {
	a := NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone}})
	now := newYear
	a.Handle(Offline{Account: juliet, Stanza: message("m1")}, Facts{Now: now}, nil)
	for failed := range 2 {
		_, ok := a.Begin(phone, now, nil)
		require.True(t, ok)
		status := a.Status(now).Registrations[0]
		assert.WithinDuration(t, now, status.Sent, 0)
		assert.Equal(t, failed, status.Tries)

		a.End(phone, Reply{Missing: true}, now, nil)
		status = a.Status(now).Registrations[0]
		assert.Zero(t, status.Sent)
		assert.Equal(t, failed+1, status.Tries)
		now = now.Add(time.Minute)
	}
}
