package storehealth

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func at(second int64) time.Time { return time.Unix(second, 0) }

func TestMonitor(t *testing.T) {
	var m Monitor
	m.Returned("Enable", at(1), at(2), context.Canceled)
	assert.False(t, m.IsFailing(), "a cancelled call counts")

	m.BeginWait(at(3))
	m.BeginWait(at(4))
	m.MarkFailing("List", at(3))
	m.Returned("Update", at(4), at(5), assert.AnError)
	since, failures, method := m.Failing()
	assert.Equal(t, []any{at(3), 1, "Update"}, []any{since, failures, method})
	assert.Equal(t, at(5), m.LastFailure())
	assert.False(t, m.IsSilent(at(7), 5*time.Second))
	assert.True(t, m.IsSilent(at(8), 5*time.Second))

	m.Returned("Remove", at(8), at(9), nil)
	since, failures, method = m.Failing()
	assert.Equal(t, []any{time.Time{}, 0, ""}, []any{since, failures, method})
	assert.False(t, m.IsSilent(at(9), 5*time.Second))
}

func TestBackoff(t *testing.T) {
	var b Backoff
	for _, pause := range []int64{1, 2, 4, 8, 16, 30, 30} {
		b.BeginPause(at(0))
		assert.False(t, b.IsDue(at(pause-1)))
		assert.True(t, b.IsDue(at(pause)))
		b.EndPause()
	}
	b.ShortenPause(at(1))
	assert.False(t, b.IsPausing(), "ShortenPause has planned a try")
}
