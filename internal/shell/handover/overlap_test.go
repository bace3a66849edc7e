package handover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// holdBeside starts beside another process, and holds Juliet's alert.
func (r *rig) holdBeside() {
	r.grant(true, 1)
	r.begin()
	require.True(r, r.h.CanHold())
	r.h.Hold("juliet")
}

func TestHoldLastsUntilTheShelfIsRead(t *testing.T) {
	play(t, func(r *rig) {
		r.holdBeside()
		r.h.Hold("nurse")
		synctest.Sleep(time.Hour)
		assert.Empty(r, r.took())
		r.slow("read 0", 5100*ms)
		r.grant(false, 0, 1)
		synctest.Sleep(5149 * ms)
		assert.Equal(r, calls{"read 0"}, r.took())
		synctest.Sleep(ms)
		assert.ElementsMatch(r, calls{"release juliet", "release nurse"}, r.took())
		synctest.Sleep(time.Hour)
		assert.Equal(r, calls{"vacate 0"}, r.took())
	})
}

func TestHoldLastsWhileAThirdProcessRuns(t *testing.T) {
	play(t, func(r *rig) {
		r.holdBeside()
		r.grant(true, 0, 1)
		synctest.Sleep(time.Minute)
		assert.Equal(r, calls{"read 0", "vacate 0"}, r.took())
		r.grant(false, 1)
		synctest.Sleep(500 * ms)
		assert.Equal(r, calls{"release juliet"}, r.took())
	})
}

func TestHoldHurriesTheRenewal(t *testing.T) {
	play(t, func(r *rig) {
		r.holdBeside()
		for range 10 {
			synctest.Sleep(10 * ms)
			r.h.Hold("juliet")
		}
		synctest.Sleep(600 * ms)
		assert.Equal(r, pauses{50 * ms, 50 * ms, 50 * ms, 500 * ms}, r.pauses())
	})
}

// The running renewal may have looked before the other process ended.
func TestHoldDuringARenewalHurriesTheNext(t *testing.T) {
	play(t, func(r *rig) {
		r.status.Expires = false
		r.begin()
		r.slow("renew", 100*ms)
		synctest.Sleep(3650 * ms)
		r.h.Hold("juliet")
		r.h.NoteEvent()
		synctest.Sleep(second)
		assert.Equal(r, pauses{500 * ms, 3100 * ms, 150 * ms}, r.pauses())
	})
}

func TestLoneProcessHoldsUntilTheNextRenewal(t *testing.T) {
	play(t, func(r *rig) {
		r.accounts[0] = []string{"juliet"}
		r.begin()
		r.h.Hold("juliet")
		synctest.Sleep(49 * ms)
		assert.Empty(r, r.took())
		synctest.Sleep(ms)
		assert.Equal(r, calls{"release juliet"}, r.took())
	})
}

func TestHoldWaitsForAProcessThatHasComeAndGone(t *testing.T) {
	play(t, func(r *rig) {
		r.begin()
		synctest.Sleep(2 * second)
		r.grant(false, 0, 1)
		r.slow("read 1", second)
		r.h.Hold("juliet")
		synctest.Sleep(second)
		assert.Equal(r, calls{"read 1"}, r.took())
		synctest.Sleep(50 * ms)
		assert.Contains(r, r.took(), "release juliet")
	})
}

func TestHoldEndsIfTheDatabaseFails(t *testing.T) {
	for _, failing := range []string{"renew", "read 0"} {
		play(t, func(r *rig) {
			r.holdBeside()
			r.fail(failing, true)
			r.grant(false, 0, 1)
			synctest.Sleep(9 * second)
			assert.NotContains(r, r.took(), "release juliet", failing)
			synctest.Sleep(3100 * ms)
			assert.Contains(r, r.took(), "release juliet", failing)
		})
	}
}

func TestHoldLastsWhileAccountsAreRestored(t *testing.T) {
	play(t, func(r *rig) {
		r.accounts[0] = []string{"a", "b", "c"}
		for _, account := range r.accounts[0] {
			r.slow("restore "+account, 8*second)
		}
		r.holdBeside()
		r.grant(false, 0, 1)
		synctest.Sleep(24 * second)
		assert.NotContains(r, r.took(), "release juliet")
		synctest.Sleep(50 * ms)
		assert.Contains(r, r.took(), "release juliet")
	})
}

func TestHoldIsNoUseWithoutASeed(t *testing.T) {
	play(t, func(r *rig) {
		r.status.Seed = ""
		r.grant(true, 1)
		r.begin()
		assert.False(r, r.h.CanHold())
	})
}
