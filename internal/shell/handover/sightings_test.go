package handover

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSightingsLastUntilTheShelfIsVacated(t *testing.T) {
	play(t, func(r *rig) {
		r.begin()
		assert.False(r, r.h.RecordsSightings())
		r.grant(true, 0)
		synctest.Sleep(500 * ms)
		require.True(r, r.h.RecordsSightings())
		r.h.RecordSighting("juliet", 1)
		r.h.RecordSighting("nurse", 2)
		r.h.RecordSighting("juliet", 3)
		r.fail("renew", true)
		synctest.Sleep(500 * ms)
		r.fail("renew", false)
		r.slow("read 1", 10*second)
		r.grant(false, 0, 1)
		synctest.Sleep(10 * second)
		assert.True(r, r.h.RecordsSightings())
		assert.Equal(r, []int{1, 3}, r.h.Sightings("juliet"))
		synctest.Sleep(10 * second)
		assert.False(r, r.h.RecordsSightings())
		assert.Empty(r, r.h.Sightings("juliet"))
	})
}

func TestSightingsAreLimited(t *testing.T) {
	h := New[int](Config{})
	const all = 3*8192 + 1
	for i := range all {
		h.RecordSighting("juliet", i)
	}
	sightings := h.Sightings("juliet")
	require.Len(t, sightings, 8192+1)
	assert.IsIncreasing(t, sightings)
	assert.Equal(t, all-1, sightings[8192])
	h.sightings.setRecording(false)
	assert.Empty(t, h.Sightings("juliet"))
}
