package push_test

import (
	"testing"

	"github.com/xmpp-push/push/internal/test/rules"
)

// TestScenarios plays the scenario files on an Engine. They cover far more
// cases than TestBusinessRules.
func TestScenarios(t *testing.T) { rules.Check(t, "internal/test/rules/testdata/rules") }
