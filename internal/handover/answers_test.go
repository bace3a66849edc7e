package handover

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAnswersLastUntilTheShelfIsVacated(t *testing.T) {
	play(t, func(r *rig) {
		r.begin()
		assert.False(r, r.h.RecordsAnswers())
		r.grant(true, 0)
		pass(500 * ms)
		require.True(r, r.h.RecordsAnswers())
		r.h.RecordAnswer("juliet", 1)
		r.h.RecordAnswer("nurse", 2)
		r.h.RecordAnswer("juliet", 3)
		r.fail("renew", true)
		pass(500 * ms)
		r.fail("renew", false)
		r.slow("read 1", 10*second)
		r.grant(false, 0, 1)
		pass(10 * second)
		assert.True(r, r.h.RecordsAnswers())
		assert.Equal(r, []int{1, 3}, r.h.Answers("juliet"))
		pass(10 * second)
		assert.False(r, r.h.RecordsAnswers())
		assert.Empty(r, r.h.Answers("juliet"))
	})
}

func TestAnswersAreLimited(t *testing.T) {
	h := New[int](Config{})
	const all = 3*8192 + 1
	for i := range all {
		h.RecordAnswer("juliet", i)
	}
	answers := h.Answers("juliet")
	require.Len(t, answers, 8192+1)
	assert.IsIncreasing(t, answers)
	assert.Equal(t, all-1, answers[8192])
	h.answers.setRecording(false)
	assert.Empty(t, h.Answers("juliet"))
}
