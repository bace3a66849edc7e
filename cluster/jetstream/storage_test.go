package jetstream

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestBudgetOfEmptyLog checks that events wait in time if the log was nearly
// empty at the last check, and then grows quickly.
func TestBudgetOfEmptyLog(t *testing.T) {
	const limit = 100 << 20
	var m storageMonitor
	m.update([]storageUsage{{limit: limit, used: 1 << 20, copies: 1}}, 1)
	m.spend(70 << 20)
	assert.Nil(t, m.full.Load())
	m.spend(10 << 20)
	assert.NotNil(t, m.full.Load(), "events must wait if 81% may be in use")
}
