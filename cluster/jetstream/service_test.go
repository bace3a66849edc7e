package jetstream_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// outage is a push service that is temporarily unavailable.
type outage struct {
	*service
	mu          sync.Mutex
	down        bool
	calls, most int // maximum number of concurrent calls since the last check
}

func (o *outage) Publish(ctx context.Context, n *push.Notification) error {
	o.mu.Lock()
	o.calls++
	o.most = max(o.most, o.calls)
	down := o.down
	o.mu.Unlock()
	defer func() {
		o.mu.Lock()
		o.calls--
		o.mu.Unlock()
	}()
	if down {
		time.Sleep(time.Millisecond)
		return errors.New("no answer")
	}
	return o.service.Publish(ctx, n)
}

func (o *outage) set(down bool) (most int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	most, o.most, o.down = o.most, 0, down
	return most
}

// TestServiceDown makes a push service unavailable. Only one notification may
// wait for each registration, however many events there are, and only two
// accounts at a time may check whether the service is back. After that, all
// notifications are sent.
func TestServiceDown(t *testing.T) {
	t.Parallel()
	svc := &outage{service: newService(), down: true}
	n := join(t, start(t, embedded.Config{}), "a", svc, func(c *jetstream.Config) {
		c.Wait = true // all messages must be decided before the service is back
		c.Push.Policy = push.Policy{
			MinInterval: -1, RetryMin: 50 * time.Millisecond, RetryMax: 200 * time.Millisecond,
			ProbeEvery: 20 * time.Millisecond,
		}
	})
	const accounts, messages = 40, 5
	for i := range accounts {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	send := func(id string) {
		for i := range accounts {
			handle(t, n, push.ArchiveAdded{
				Account: userAccount(i),
				Stanza:  push.Stanza{ID: id, To: userAccount(i), Class: push.ClassImportant},
			})
		}
	}
	send("m0")
	require.Eventually(t, func() bool {
		s := n.Services()
		return len(s) == 1 && s[0].Broken && s[0].InFlight <= 2
	}, time.Minute, time.Millisecond)
	svc.set(true)
	for i := range messages - 1 {
		send("m" + string(rune('1'+i)))
	}
	assert.LessOrEqual(t, n.Services()[0].Waiting, accounts)
	assert.LessOrEqual(t, svc.set(false), 2, "number of concurrent probes")
	// The two probes can have begun before their last messages had arrived.
	// Those messages then follow in a further publish.
	var total, publishes int
	for total < accounts*messages {
		total += svc.next(t, time.Minute).Count
		publishes++
	}
	assert.Equal(t, accounts*messages, total)
	assert.LessOrEqual(t, publishes, accounts+2)
}
