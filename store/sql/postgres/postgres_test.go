package postgres

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// After the pause, the calls that have waited must not all log in at once.
func TestRefusalAdmitsOneLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &refusal{at: time.Now()}
		assert.False(t, r.admit(), "during the pause")

		time.Sleep(unreadyPause)
		assert.True(t, r.admit(), "the first login after the pause")
		assert.False(t, r.admit(), "the second login after the pause")

		time.Sleep(unreadyPause)
		assert.True(t, r.admit(), "a login when the first one hangs")
	})
}
