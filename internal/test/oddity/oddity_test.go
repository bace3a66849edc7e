package oddity

import (
	"fmt"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

func TestNoStanzaSilencesAnother(t *testing.T) {
	seeds := len(stamps)
	if testenv.Full {
		seeds = 200
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			if seed >= 2 {
				testenv.Long(t)
				testenv.Slow(t)
			}
			t.Parallel()
			store := push.NewMemoryStore()
			Play(t, seed, func(*testing.T) push.Store { return store })
		})
	}
}
