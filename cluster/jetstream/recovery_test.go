package jetstream_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// TestAccountCannotDelayRecovery lets a push service work again after an
// outage. The publishes of one account still get no answer. They must not keep
// the service from being tried with another account's publish.
func TestAccountCannotDelayRecovery(t *testing.T) {
	t.Parallel()
	const hostile, devices = "mallory@example.com", 3
	svc := newService()
	var hanging atomic.Int64
	publish := func(ctx context.Context, n *push.Notification) error {
		switch n.Account {
		case juliet:
			return svc.Publish(ctx, n)
		case hostile:
			hanging.Add(1)
			<-t.Context().Done()
		}
		return errors.New("no answer")
	}
	configure := func(c *jetstream.Config) {
		c.Push.Policy = push.Policy{
			BreakAfter:   2,
			ProbeEvery:   10 * time.Millisecond,
			RetryMin:     time.Hour,
			RetryMax:     time.Hour,
			ReplyTimeout: time.Hour,
		}
	}
	n := join(t, start(t, embedded.Config{}), "a", push.PublisherFunc(publish), configure)

	notifyDevices(t, n, "a@example.com", 1)
	notifyDevices(t, n, "b@example.com", 1)
	isBroken := func() bool { return len(n.Services()) == 1 && n.Services()[0].Broken }
	require.Eventually(t, isBroken, time.Minute, time.Millisecond)
	notifyDevices(t, n, hostile, devices)
	require.Eventually(t, func() bool { return hanging.Load() > 0 }, time.Minute, time.Millisecond)
	notifyDevices(t, n, juliet, 1)
	assert.Equal(t, juliet, svc.next(t, 20*time.Second).Account)
}
