package jetstream_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// notifyDevices enables push for some devices of an account, and passes a
// message for that account to the node.
func notifyDevices(t *testing.T, n *jetstream.Node, account string, devices int) {
	t.Helper()
	for i := range devices {
		key := push.Key{Service: phone.Service, Node: fmt.Sprint(i)}
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: account}, Key: key})
	}
	st := push.Stanza{ID: "m1", To: account, Class: push.ClassImportant}
	handle(t, n, push.ArchiveAdded{Account: account, Stanza: st})
}

// TestAccountIsIsolated lets the publishes of one account fail at first, and
// then get no answer. They must neither break the push service nor fill its
// slots.
func TestAccountIsIsolated(t *testing.T) {
	t.Parallel()
	const hostile, devices = "mallory@example.com", 10
	svc := newService()
	var tries atomic.Int64
	publish := func(ctx context.Context, n *push.Notification) error {
		if n.Account != hostile {
			return svc.Publish(ctx, n)
		}
		if tries.Add(1) > devices {
			<-t.Context().Done()
		}
		return errors.New("no answer")
	}
	configure := func(c *jetstream.Config) {
		c.Push.Policy = push.Policy{
			MaxRegistrations: devices,
			ServiceInFlight:  4,
			MinInterval:      -1,
			RetryMin:         10 * time.Millisecond,
			ReplyTimeout:     time.Hour,
			ProbeEvery:       time.Hour,
		}
	}
	n := join(t, start(t, embedded.Config{}), "a", push.PublisherFunc(publish), configure)

	notifyDevices(t, n, hostile, devices)
	hanging := func() bool { return tries.Load() >= devices+2 }
	require.Eventually(t, hanging, time.Minute, time.Millisecond)
	notifyDevices(t, n, juliet, 1)
	assert.Equal(t, juliet, svc.next(t, time.Minute).Account)
	assert.False(t, n.Services()[0].Broken)
	assert.EqualValues(t, devices+2, tries.Load())
}
