package sqlstore_test

import (
	"testing"

	"github.com/xmpp-push/push"
	crowds "github.com/xmpp-push/push/internal/test/crowd"
)

// TestFeatureCosts is like the test of the same name in package crowd.
func TestFeatureCosts(t *testing.T) {
	crowds.MeasureConfig(t, func(t *testing.T, cfg *push.Config) {
		cfg.Store = newSQLite(t).fast().open(t, nil)
	})
}
