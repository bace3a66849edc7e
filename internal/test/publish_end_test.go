package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file checks the Result of Account.End.

// TestEndWithoutPublish checks that a reply changes nothing if no publish is in
// flight for its key.
func TestEndWithoutPublish(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	for _, node := range []string{"n1", "unknown"} {
		res := a.End(key(node), Reply{Type: "cancel", Condition: "gone"}, a.now, &a.e)
		assert.Equal(t, Result{Outcome: OutcomeFatal}, res, node)
	}
	assert.Empty(t, a.e)
	assert.Equal(t, registered("n1"), a.Registrations())
}

// TestEndOvertaken checks that a publish counts as overtaken only if a call
// waits for it and it has no reply.
func TestEndOvertaken(t *testing.T) {
	tests := []struct {
		callWaits bool
		reply     Reply
		want      bool
	}{
		{true, Reply{Missing: true}, true},
		{true, Reply{}, false},
		{false, Reply{Missing: true}, false},
	}
	for _, tt := range tests {
		a := newTold(t, nil, registered("n1")...)
		a.message()
		a.begin()
		a.now = a.now.Add(5 * time.Second)
		if tt.callWaits {
			a.message(asIncomingCall)
			require.Len(t, a.Due(a.now, nil, nil), 1)
		}
		assert.Equal(t, tt.want, a.end(tt.reply).Overtaken, "%+v", tt)
	}
}

// TestEndPostponed checks that a notification that the host has delayed is
// tried again at the end of the delay, unless the user has read it meanwhile.
func TestEndPostponed(t *testing.T) {
	until := newYear.Add(time.Hour)
	for _, read := range []bool{false, true} {
		a := newTold(t, nil, registered("n1")...)
		a.message()
		a.begin()
		want := until
		if read {
			a.Handle(Displayed{Account: juliet, Chat: "romeo@example.net"}, Facts{Now: a.now}, nil)
			want = time.Time{}
		}
		assert.WithinDuration(t, want, a.end(Reply{NotBefore: until}).RetryAt, 0)
	}
}

// inFlightAfterError returns an account with a publish in flight. The previous
// notification of the account was rejected the given time ago. The functions in
// change modify the message in flight.
func inFlightAfterError(t *testing.T, ago time.Duration, change ...func(*Stanza)) *toldAccount {
	rs := registered("n1")
	rs[0].Health.Succeeded = newYear
	a := newTold(t, nil, rs...)
	a.message()
	a.begin()
	a.end(Reply{Type: "cancel", Condition: "conflict"})
	a.now = a.now.Add(ago)
	a.message(change...)
	a.begin()
	return a
}

// TestEndBlocked checks the limits of the time after an error in which
// policy-violation is a temporary block. The next try must come after the
// block, which lasts twice as long if it is hit in its second half.
func TestEndBlocked(t *testing.T) {
	blocked := Reply{Type: "cancel", Condition: "policy-violation"}
	for ago, block := range map[time.Duration]time.Duration{
		5*time.Minute - time.Second: 10 * time.Minute,
		5 * time.Minute:             20 * time.Minute,
		time.Hour - time.Second:     20 * time.Minute,
	} {
		a := inFlightAfterError(t, ago)
		res := a.end(blocked)
		assert.Equal(t, OutcomeTransient, res.Outcome, "after %v", ago)
		assert.WithinRange(t, res.RetryAt, a.now.Add(block), a.now.Add(block*3/2), "after %v", ago)
	}
	assert.Equal(t, OutcomeFatal, inFlightAfterError(t, time.Hour).end(blocked).Outcome)
}

// TestEndWaitAfterEarlierError checks that an error continues an earlier one up
// to an hour later, so that the wait for the next try is long.
func TestEndWaitAfterEarlierError(t *testing.T) {
	busy := Reply{Type: "wait", Condition: "resource-constraint"}
	a := inFlightAfterError(t, time.Hour)
	assert.Greater(t, a.end(busy).RetryAt.Sub(a.now), 5*time.Minute)
	a = inFlightAfterError(t, time.Hour+time.Second)
	assert.WithinRange(t, a.end(busy).RetryAt, a.now, a.now.Add(5*time.Second))
}

// TestEndCallAfterEarlierError checks that a call is tried again soon after a
// temporary error. If the push service keeps refusing the device, the call is
// not repeated while it can ring.
func TestEndCallAfterEarlierError(t *testing.T) {
	a := inFlightAfterError(t, 50*time.Minute, asIncomingCall)
	res := a.end(Reply{Type: "wait", Condition: "resource-constraint"})
	assert.WithinRange(t, res.RetryAt, a.now, a.now.Add(5*time.Second))

	a = inFlightAfterError(t, 50*time.Minute, asIncomingCall)
	a.end(Reply{Type: "auth", Condition: "forbidden"})
	assert.Empty(t, a.Due(a.now.Add(59*time.Second), nil, nil))
}

// TestEndDisablesPush2Again tries a disabled registration of Push 2.0 once
// more. A single error must disable it again.
func TestEndDisablesPush2Again(t *testing.T) {
	push2 := &wishes.Push2{
		Client: wishes.NewSecret("c"), Matches: []wishes.Match{{Profile: wishes.MatchAll}},
	}
	a := newTold(t, &Policy{RetryDisabled: time.Hour}, Registration{
		Account: juliet, Key: key(Push2Node + "phone"), Wishes: &wishes.Wishes{Push2: push2},
		Health: Health{Disabled: newYear.Add(-time.Hour)},
	})
	a.message()
	a.begin()
	res := a.end(Reply{Type: "cancel", Condition: "item-not-found"})
	assert.Equal(t, a.now, res.Update.Disabled)
}
