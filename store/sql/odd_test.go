package sqlstore_test

import (
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/oddity"
	"github.com/xmpp-push/push/internal/test/testenv"
)

func TestOddStanzasAreRestored(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	const seed = 1 // with texts, which are then stored too
	backends(t, func(t *testing.T, d database) {
		oddity.Play(t, seed, func(t *testing.T) push.Store { return d.fast().open(t, nil) })
	})
}
