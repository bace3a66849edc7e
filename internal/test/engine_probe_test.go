package test

import (
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/probe"
)

// parts returns the number of elements in each data structure of e. It is empty
// if e holds nothing.
func parts(e *push.Engine) map[string]int { return probe.Held(e) }

func sizes(a *push.Account) probe.Sizes { return probe.Largest(a) }

// countEvery sets the minimum time between errors that count, until the test
// ends.
func countEvery(t *testing.T, d time.Duration) {
	was := *probe.CountEvery
	*probe.CountEvery = d
	t.Cleanup(func() { *probe.CountEvery = was })
}
