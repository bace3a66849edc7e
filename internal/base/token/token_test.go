package token_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/token"
)

const whole = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"

// Recordings contain these forms, so they must not change.
func TestForms(t *testing.T) {
	assert.Equal(t, "7c1d0f…9e21", token.Short(whole))
	assert.Equal(t, "7c1d0f…d2bc3…9e21", token.Masked(whole))
	for _, node := range []string{"", "phone", "Юлия на телефоне", push.Push2Node + whole} {
		assert.Equal(t, node, token.Short(node))
		assert.Equal(t, node, token.Masked(node))
	}
}

func TestSimilarTokensDiffer(t *testing.T) {
	similar := strings.Replace(whole, "93d2", "93d3", 1)
	for _, node := range []string{whole, token.Masked(whole)} {
		assert.False(t, token.Matches(node, similar))
		assert.False(t, token.Matches(node, token.Masked(similar)))
	}
}

func FuzzMatches(f *testing.F) {
	for _, node := range []string{whole, "", "phone", whole[:17], "\xff" + whole, "é" + whole} {
		f.Add(node)
	}
	f.Fuzz(func(t *testing.T, node string) {
		node = strings.ToValidUTF8(node, "?") // a request has no other nodes
		masked := token.Masked(node)
		for _, text := range []string{node, masked, token.Short(node)} {
			assert.True(t, token.Matches(node, text), text)
			assert.True(t, token.Matches(masked, text), text)
		}
		assert.Equal(t, masked, token.Masked(masked))
	})
}
