package api

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// Whoever writes 1M may mean a month, and must not get a minute.
func TestUnitThatMayMeanMonths(t *testing.T) {
	var p Policy
	for _, text := range []string{"1M", " 1.5 M ", "1M2d", "P1M", "1mo", "1 month"} {
		assert.Error(t, p.Set("max-resume="+text), text)
	}
	for _, text := range []string{"90m", "90 MIN", "1H30M"} {
		require.NoError(t, p.Set("max-resume="+text))
		assert.Equal(t, 90*time.Minute, p.MaxResume)
	}
}
