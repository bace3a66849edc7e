package jetstream_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

func TestEnableAtOtherService(t *testing.T) {
	t.Parallel()
	observed := make(chan push.Reason, 10)
	decided := func(_ uint64, _ time.Time, _ push.Event, d *push.Decision, _ time.Duration) {
		observed <- d.Reason
	}
	n := join(t, start(t, embedded.Config{}), "a", newService(), func(c *jetstream.Config) {
		c.Wait = true
		c.Push.Policy.AllowedServices = "other.example"
		c.Push.Observer = &push.Observer{Decided: decided}
	})
	_, err := n.Handle(t.Context(), push.PushEnable{Session: session(""), Key: phone})
	require.ErrorIs(t, err, push.ErrServiceNotAllowed)
	assert.Equal(t, push.ReasonServiceNotAllowed, <-observed)
	assert.Equal(t, push.ReasonNoRegistration, handle(t, n, message("m1")).Reason)
}
