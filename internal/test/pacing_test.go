package test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestGraceWithOddClocks checks that only real activity delays a notification,
// and only with Policy.Grace, whatever the clock shows.
func TestGraceWithOddClocks(t *testing.T) {
	laptop := SessionID{Account: juliet, ID: "laptop"}
	t.Run("no activity, and the clock begins in 1970", func(t *testing.T) {
		a := newTold(t, &Policy{Grace: time.Hour}, registered("phone")...)
		a.now = time.Unix(60, 0)
		a.Handle(SessionOpen{Session: laptop}, Facts{Now: a.now}, nil)
		a.message()
		assert.Equal(t, []Key{phone}, a.Due(a.now, nil, nil))
	})
	t.Run("no grace, and the clock is set back", func(t *testing.T) {
		a := newTold(t, nil, registered("phone")...)
		a.Handle(SessionOpen{Session: laptop}, Facts{Now: a.now}, nil)
		a.Handle(SessionActive{Session: laptop}, Facts{Now: a.now}, nil)
		a.now = a.now.Add(-time.Hour)
		a.message()
		assert.Equal(t, []Key{phone}, a.Due(a.now, nil, nil))
	})
}

// TestShareOfEachService checks that the account's share of one push service
// does not limit its publishes to the others.
func TestShareOfEachService(t *testing.T) {
	var regs []Registration
	var want []Key
	for _, service := range []string{"a.example.net", "b.example.net", "c.example.net"} {
		key := Key{Service: service, Node: "phone"}
		regs = append(regs, Registration{Account: juliet, Key: key})
		want = append(want, key)
	}
	a := newTold(t, &Policy{ServiceInFlight: 2}, regs...)
	a.message()
	assert.Equal(t, want, a.Due(a.now, nil, nil))
}

// TestRetryWaitGrowsBeyondRetryMax checks when a quarter of the time since the
// first failure becomes the wait: as soon as it exceeds the default RetryMax.
func TestRetryWaitGrowsBeyondRetryMax(t *testing.T) {
	secondWait := func(failing time.Duration) time.Duration {
		a := newTold(t, nil, registered("phone")...)
		a.message()
		a.begin()
		a.end(Reply{Missing: true})
		a.now = a.now.Add(failing)
		a.begin()
		return a.end(Reply{Missing: true}).RetryAt.Sub(a.now)
	}
	assert.LessOrEqual(t, secondWait(20*time.Minute), 10*time.Second)
	assert.GreaterOrEqual(t, secondWait(20*time.Minute+time.Second), 5*time.Minute/2)
}

// TestCloseAfterBackoff closes an Engine with a Keeper after an error reply. A
// notification whose wait for the next try is over is still sent. It does not
// wait for Policy.MinInterval.
func TestCloseAfterBackoff(t *testing.T) {
	for _, c := range []struct {
		after     time.Duration
		publishes int
	}{
		{after: 0, publishes: 1},
		{after: time.Nanosecond, publishes: 2},
		{after: time.Second, publishes: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			svc := &service{answer: func(n *Notification) error {
				if n.Try == 1 {
					return &ReplyError{Type: "wait", Condition: "resource-constraint"}
				}
				return nil
			}}
			// The shortest possible wait has no random part.
			policy := Policy{MinInterval: time.Minute, RetryMin: time.Nanosecond}
			e := newEngine(t, Config{Publisher: svc, Store: NewMemoryStore(), Policy: policy})
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
			handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
			pass(c.after)
			require.NoError(t, e.Close(t.Context()))
			assert.Len(t, svc.published(), c.publishes, "closed after %v", c.after)
		})
	}
}

// TestPacingOfAlteredSnapshot flips one or two bits of a snapshot at a time. If
// the result is still accepted, the account must retry its publish and reach
// the time of its wake-up without a panic.
func TestPacingOfAlteredSnapshot(t *testing.T) {
	policy := &Policy{WakeBefore: time.Hour}
	a := newTold(t, policy)
	a.Account = restoredHandmade(t, policy) // has a fixed key for its hashes
	a.raiseLater(SessionRestored{
		Session: phoneSession, JID: juliet + "/phone", IsBound: true, Bound: node("n1"),
		Hibernated: true, Extended: true,
	})
	a.message()
	a.begin()
	data, err := a.MarshalBinary()
	require.NoError(t, err)
	sections := data[len(summed(nil)):]
	for i := range 8 * len(sections) {
		for _, bits := range []byte{0b1, 0b11} {
			altered := slices.Clone(sections)
			altered[i/8] ^= bits << (i % 8)
			b, err := RestoreAccount(juliet, policy, summed(altered))
			if err != nil {
				continue
			}
			assert.NotPanics(t, func() {
				b.Load(a.Registrations(), a.now, nil)
				b.End(node("n1"), Reply{Missing: true}, a.now, nil)
				b.Due(a.now.Add(72*time.Hour), nil, nil)
			}, "bits %b at %d", bits, i)
		}
	}
}
