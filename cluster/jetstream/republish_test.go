package jetstream

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestEnableRepublish checks that a node changes a log of an earlier version so
// that NATS forwards events. It must keep other settings that somebody edits at
// the same time.
func TestEnableRepublish(t *testing.T) {
	skipShort(t)
	t.Parallel()
	n := only(t, Config{Partitions: 4, Lease: time.Second})
	edited := n.stream.CachedInfo().Config
	edited.RePublish, edited.MaxBytes = nil, 1<<30
	_, err := n.js.UpdateStream(t.Context(), edited)
	require.NoError(t, err)
	n.enableRepublish()
	require.Eventually(t, func() bool {
		s, err := n.js.Stream(t.Context(), n.names.stream)
		if err == nil {
			edited = s.CachedInfo().Config
		}
		return edited.RePublish != nil
	}, time.Minute, 10*time.Millisecond)
	assert.EqualValues(t, 1<<30, edited.MaxBytes)
}
