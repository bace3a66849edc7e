package test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
)

// TestSentenceOfUnknownReason checks that each Reason without a name shows its
// number.
func TestSentenceOfUnknownReason(t *testing.T) {
	assert.Equal(t, "reason(255)", Reason(255).Sentence())
	for i := range 256 {
		if r := Reason(i); strings.HasPrefix(r.String(), "reason(") {
			assert.Equal(t, r.String(), r.Sentence())
		}
	}
}
