package handover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type calls = []string

// takeOver lets a process on shelf 1 take over Juliet and the nurse from shelf 0.
func (r *rig) takeOver() []string {
	r.accounts[0] = []string{"juliet", "nurse"}
	r.grant(true, 1)
	require.Equal(r, calls{"read 1"}, r.begin())
	r.grant(false, 0, 1)
	synctest.Sleep(500 * ms)
	return r.took()
}

func TestStraysMoveBeforeTheirShelfIsVacated(t *testing.T) {
	play(t, func(r *rig) {
		assert.Equal(r, calls{"read 0", "restore juliet", "restore nurse"}, r.takeOver())
		require.NoError(r, r.write("romeo"))
		require.NoError(r, r.write("juliet"))
		require.NoError(r, r.write("juliet"))
		synctest.Sleep(time.Minute)
		assert.Equal(r, calls{"keep 1", "keep 1", "delete 0", "keep 1"}, r.took())
		assert.False(r, r.h.PlaceOf("juliet").HasStrays())
		assert.True(r, r.h.PlaceOf("nurse").HasStrays())
		require.NoError(r, r.write("nurse"))
		synctest.Sleep(time.Minute)
		assert.Equal(r, calls{"keep 1", "delete 0", "vacate 0"}, r.took())
	})
}

func TestFailedWriteLeavesTheStray(t *testing.T) {
	for failing, want := range map[string]calls{
		"keep 1":   {"keep 1"},
		"delete 0": {"keep 1", "delete 0"},
	} {
		play(t, func(r *rig) {
			r.takeOver()
			r.fail(failing, true)
			assert.ErrorIs(r, r.write("juliet"), errDown)
			assert.Equal(r, want, r.took())
			assert.True(r, r.h.PlaceOf("juliet").HasStrays())
		})
	}
}

// The state was encoded before the account's stray was restored.
func TestOlderPlaceLeavesTheStray(t *testing.T) {
	play(t, func(r *rig) {
		r.accounts[1] = []string{"juliet"}
		r.begin()
		before := r.h.PlaceOf("juliet")
		r.grant(false, 0, 1)
		synctest.Sleep(500 * ms)
		r.took()
		require.NoError(r, r.h.Keep(r.Context(), r, before, "juliet", []byte("state")))
		assert.Equal(r, calls{"keep 0"}, r.took())
		assert.True(r, r.h.PlaceOf("juliet").HasStrays())
	})
}

func TestHomeIsReadFirst(t *testing.T) {
	for range 20 { // the order of a map differs
		play(t, func(r *rig) {
			r.accounts[2] = []string{"juliet"}
			r.accounts[3] = []string{"juliet"}
			r.accounts[4] = []string{"juliet"}
			r.grant(false, 2, 3, 4, 5, 6)
			assert.Equal(r, "read 2", r.begin()[0])
			require.NoError(r, r.write("juliet"))
			assert.ElementsMatch(r, calls{"keep 2", "delete 3", "delete 4"}, r.took())
		})
	}
}

func TestFailedReadingIsRepeated(t *testing.T) {
	play(t, func(r *rig) {
		r.fail("restore juliet", true)
		assert.Equal(r, calls{"read 0", "restore juliet"}, r.takeOver())
		require.NoError(r, r.write("juliet"))
		synctest.Sleep(500 * ms)
		assert.Equal(r, calls{"keep 1", "delete 0", "read 0", "restore nurse"}, r.took())
	})
}

func TestSlowReadingIsNeitherRepeatedNorVacated(t *testing.T) {
	play(t, func(r *rig) {
		r.slow("read 0", time.Minute)
		r.takeOver()
		synctest.Sleep(59 * second)
		assert.Empty(r, r.took())
		assert.Greater(r, len(r.pauses()), 100, "renewals")
	})
}

func TestFailedVacateIsRepeated(t *testing.T) {
	play(t, func(r *rig) {
		r.grant(false, 0, 1)
		r.begin()
		r.fail("vacate 1", true)
		synctest.Sleep(500 * ms)
		r.fail("vacate 1", false)
		synctest.Sleep(time.Minute)
		assert.Equal(r, calls{"vacate 1", "vacate 1"}, r.took())
	})
}

// Another process uses the shelf between two calls of the Lease.
func TestShelfThatComesBackIsReadAgain(t *testing.T) {
	play(t, func(r *rig) {
		r.grant(false, 0, 1)
		r.begin()
		r.fail("renew", true)
		synctest.Sleep(500 * ms)
		r.fail("renew", false)
		r.grant(false, 0, 1)
		synctest.Sleep(3 * second)
		assert.Equal(r, calls{"vacate 1", "warn", "read 1"}, r.took())
	})
}

// The process was taken for dead.
func TestLostHomeIsReplaced(t *testing.T) {
	play(t, func(r *rig) {
		r.takeOver()
		r.grant(true, 2)
		synctest.Sleep(500 * ms)
		require.NoError(r, r.write("juliet"))
		assert.Equal(r, calls{"read 2", "keep 2"}, r.took())
	})
}

func TestStatusWithoutShelvesChangesNothing(t *testing.T) {
	play(t, func(r *rig) {
		r.takeOver()
		r.grant(false)
		synctest.Sleep(500 * ms)
		require.NoError(r, r.write("juliet"))
		assert.Equal(r, calls{"keep 1", "delete 0"}, r.took())
	})
}

func TestKeepThatIgnoresItsShelf(t *testing.T) {
	play(t, func(r *rig) {
		r.ignores["keep"] = true
		r.takeOver()
		require.NoError(r, r.write("juliet"))
		require.NoError(r, r.write("nurse"))
		synctest.Sleep(time.Minute)
		assert.Equal(r, calls{"keep 0", "warn", "keep 0", "vacate 0"}, r.took())
	})
}

func TestReadThatIgnoresItsShelf(t *testing.T) {
	play(t, func(r *rig) {
		r.ignores["read"] = true
		r.grant(true, 1)
		assert.Equal(r, calls{"read 0", "warn"}, r.begin())
		require.NoError(r, r.write("juliet"))
		assert.Equal(r, calls{"keep 0"}, r.took(), "the next start reads only that shelf")
	})
}

func TestWithoutALease(t *testing.T) {
	play(t, func(r *rig) {
		r.h = New[int](Config{Owner: r})
		r.ignores["read"] = true
		r.ignores["keep"] = true
		assert.Equal(r, calls{"read 0"}, r.begin())
		require.NoError(r, r.write("juliet"))
		r.h.NoteEvent()
		synctest.Sleep(time.Hour)
		assert.Equal(r, calls{"keep 0"}, r.took())
		assert.False(r, r.h.CanHold())
	})
}
