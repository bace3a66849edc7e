package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestInterruptedShortensWaits lets another process take over during a long
// outage. The new process may reach the push service, so the waits between its
// tries begin anew.
func TestInterruptedShortensWaits(t *testing.T) {
	a := newTold(t, nil, registered("phone")...)
	a.message()
	for a.now.Before(newYear.Add(6 * time.Hour)) {
		a.begin()
		a.now = a.end(Reply{Missing: true}).RetryAt
	}
	a.Interrupted(a.now, nil)
	assert.Equal(t, 2, a.begin().Try)
	res := a.end(Reply{Missing: true})
	assert.WithinRange(t, res.RetryAt, a.now, a.now.Add(10*time.Second))
}

// TestInterruptedWakeAfterClockWasSetBack checks that a silent wake-up does not
// wait for the time of the previous one if that time is now in the future.
func TestInterruptedWakeAfterClockWasSetBack(t *testing.T) {
	a := newTold(t, nil, registered("phone")...)
	bounce := func(st *Stanza) {
		st.Class = ClassPlain
		st.Content = ContentError
	}
	a.message(bounce)
	require.Equal(t, ClassPlain, a.begin().Class)
	a.end(Reply{})

	a.now = a.now.Add(-time.Hour)
	a.Interrupted(a.now, nil)
	a.message(bounce)
	assert.WithinRange(t, a.Next(), a.now, a.now.Add(20*time.Second))
}

// TestCallWaitsForLoad checks that a restored account sends nothing before its
// registrations were read, not even a call that waits behind another publish.
func TestCallWaitsForLoad(t *testing.T) {
	a := newTold(t, nil, registered("phone")...)
	a.message()
	a.begin()
	a.message(func(st *Stanza) { st.Class = ClassUrgent })
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	restored, err := RestoreAccount(juliet, nil, data)
	require.NoError(t, err)

	now := a.now.Add(5 * time.Second)
	assert.Empty(t, restored.Due(now, nil, nil))
	restored.Load(a.Registrations(), now, nil)
	assert.Equal(t, []Key{phone}, restored.Due(now, nil, nil))
}
