package jetstream

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// This file tests the work of a partition's owner.

// TestHandOverWhilePublisherHangs closes the owner of an account whose publish
// never ends. The other node must take over, and publish again.
func TestHandOverWhilePublisherHangs(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	svc := newService()
	hang := push.PublisherFunc(func(ctx context.Context, n *push.Notification) error {
		_ = svc.Publish(ctx, n)
		<-t.Context().Done()
		return nil
	})
	quick := func(c *Config) { c.Push.Policy.ReplyTimeout = 200 * time.Millisecond }
	a := join(t, srv, "a", hang, quick)
	handle(t, a, push.PushEnable{Session: session(""), Key: phone})
	handle(t, a, message("m1"))
	svc.next(t, time.Minute)
	join(t, srv, "b", svc, quick)
	require.NoError(t, closeWithin(t, a, time.Minute))
	svc.next(t, time.Minute)
}

// TestAdvice checks that Advice reaches the node that has the session, no
// matter which node owns the account.
func TestAdvice(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	svc := newService()
	type advice struct {
		node    string
		session push.SessionID
		timeout time.Duration
	}
	got := make(chan advice, 100)
	var nodes []*Node
	for i := range 3 {
		name := fmt.Sprint("n", i)
		nodes = append(nodes, join(t, srv, name, svc, func(c *Config) {
			c.Lease = 6 * time.Second
			c.Push.Resumption = resumption(func(s push.SessionID, d time.Duration) {
				got <- advice{name, s, d}
			})
		}))
	}
	for i := range 12 {
		id := push.SessionID{Account: userAccount(i), ID: "s1"}
		n := i % 3
		handle(t, nodes[n], push.SessionOpen{Session: id, JID: id.Account + "/x"})
		handle(t, nodes[n], push.PushEnable{Session: id, Key: phone})
		handle(t, nodes[n], push.HibernationStart{Session: id})
		select {
		case a := <-got:
			assert.Equal(t, advice{fmt.Sprint("n", n), id, 72 * time.Hour}, a)
		case <-time.After(time.Minute):
			require.FailNow(t, "no Advice after HibernationStart")
		}
	}
}

type resumption func(push.SessionID, time.Duration)

func (f resumption) ResumeTimeout(s push.SessionID, d time.Duration, _ push.Reason) { f(s, d) }
