package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file checks what Account.Begin returns, and what Account.Interrupted
// changes.

// asIncomingCall turns a message into the announcement of a call.
func asIncomingCall(st *Stanza) {
	st.Content = ContentCall
	st.Class = ClassUrgent
	st.Details = &Details{Call: &Call{ID: "c1"}}
}

// TestBeginAfterExpiry lets a notification expire between Due and Begin, as it
// does while it waits for a busy push service.
func TestBeginAfterExpiry(t *testing.T) {
	k := key("n1")
	for _, e := range []*Effects{new(Effects), nil} {
		a := newTold(t, &Policy{Expire: time.Minute}, registered("n1")...)
		a.message()
		require.Equal(t, []Key{k}, a.Due(a.now, nil, nil))
		_, ok := a.Begin(k, a.now.Add(2*time.Minute), e)
		assert.False(t, ok)
		if e != nil {
			want := Drop{
				Key: k, Class: ClassImportant, Count: 1, Events: []uint64{1}, Reason: ReasonTooOld,
			}
			assert.Equal(t, []Drop{want}, e.Drops)
		}
	}
}

// TestBeginWhileInFlight checks that a registration has only one publish in
// flight.
func TestBeginWhileInFlight(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	a.message()
	a.begin()
	a.message()
	_, ok := a.Begin(key("n1"), a.now, nil)
	assert.False(t, ok)
	a.end(Reply{})
	a.now = a.now.Add(time.Minute)
	assert.Equal(t, []uint64{2}, a.begin().Events)
}

// TestBeginCallEnd checks that Notification.CallEnd is set for the end of a
// call, even if a message from a session is sent together with it.
func TestBeginCallEnd(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	asleep := SessionRestored{
		Session: phoneSession, IsBound: true, Bound: key("n1"), Hibernated: true,
	}
	a.Handle(asleep, Facts{Now: a.now}, nil)
	a.message(asIncomingCall)
	assert.False(t, a.begin().CallEnd)
	a.end(Reply{})

	a.now = a.now.Add(10 * time.Second)
	a.message(func(st *Stanza) {
		st.Content = ContentCallEnd
		st.Class = ClassPlain
		st.Details = &Details{Call: &Call{ID: "c1", Action: CallRetract}}
	})
	a.Handle(StanzaQueued{Session: phoneSession, Stanza: message("q1")}, Facts{Now: a.now}, nil)
	n := a.begin()
	assert.Equal(t, 2, n.Count)
	assert.True(t, n.CallEnd)
}

// TestRetryDisabledByOtherNode sends a publish before the account learns that
// another node has disabled the registration. That publish must not put off the
// try after Policy.RetryDisabled.
func TestRetryDisabledByOtherNode(t *testing.T) {
	rs := registered("n1")
	a := newTold(t, &Policy{RetryDisabled: 24 * time.Hour}, rs...)
	a.now = newYear.Add(time.Hour)
	a.message()
	a.begin()
	a.end(Reply{Vetoed: "busy"})
	rs[0].Health.Disabled = newYear
	a.Load(rs, a.now, nil)

	a.now = newYear.Add(24 * time.Hour)
	a.message()
	assert.True(t, a.d.Notifies())
}

// TestInterruptedWithEarlierClock checks that an account forgets its stanzas
// and becomes idle after Policy.RememberFor, although its last events seem to
// lie in the future.
func TestInterruptedWithEarlierClock(t *testing.T) {
	a := newTold(t, &Policy{MinInterval: -1}, registered("n1")...)
	a.message()
	a.begin()
	a.end(Reply{})
	ahead := Facts{Now: newYear.Add(1000 * time.Hour)}
	a.Handle(SessionOpen{Session: phoneSession}, ahead, nil)
	a.Handle(SessionClose{Session: phoneSession}, ahead, nil)

	a.Interrupted(newYear, nil)
	a.now = newYear.Add(11 * time.Minute)
	assert.True(t, a.Prune(a.now))
	a.message(func(st *Stanza) { st.ID = "m1" })
	assert.True(t, a.d.Notifies(), "the first message is still remembered")
}
