package pushlink

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	crowds "github.com/xmpp-push/push/internal/test/crowd"
	"github.com/xmpp-push/push/pushhost"
)

// TestCrowdTimes measures when the last phone of a crowd rings. docs/figures.md
// has the command. The limit for incoming streams must not delay the replies.
func TestCrowdTimes(t *testing.T) {
	t.Run("pushlink", func(t *testing.T) { crowds.Measure(t, viaLink, crowds.Enable, crowds.Limit) })
	t.Run("pushlink2", func(t *testing.T) {
		// The two seconds for an error begin after the ping's round trip, which
		// is at most a tenth of them.
		limit := func(n int) time.Duration { return crowds.LimitPush2(n) * 11 / 10 }
		crowds.Measure(t, viaLink, crowds.EnablePush2, limit)
	})
}

// TestStreamTimes is like the test of the same name in package crowd.
func TestStreamTimes(t *testing.T) {
	crowds.MeasureStreams(t, viaLink, crowds.Enable, crowds.Narrow)
}

// TestFeatureCosts is like the test of the same name in package crowd.
func TestFeatureCosts(t *testing.T) { crowds.MeasureCosts(t, viaLink, crowds.Enable) }

// viaLink is a crowd.Setup.
func viaLink(t *testing.T, p *crowds.Phones, trip time.Duration) *pushhost.Host {
	w := newWorld(t)
	l, r := w.home(), w.remote(crowds.Service)
	r.answerWith(func(e element) [][]byte {
		if phone, ok := crowds.PhoneIn(e.data); ok {
			p.Ring(phone, time.Now().Add(trip/2))
		}
		for _, reply := range result(e) {
			time.AfterFunc(trip, func() { r.write(string(reply)) })
		}
		return nil
	})
	h, _, err := pushhost.New(push.Config{Host: home, Store: push.NewMemoryStore(), Publisher: l},
		push.New)
	require.NoError(t, err)
	return h
}
