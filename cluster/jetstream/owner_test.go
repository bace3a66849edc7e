package jetstream

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file tests the work of a partition's owner.

// TestHandOverWhilePublisherHangs closes the owner of an account whose publish
// never ends. The other node must take over, and publish again.
func TestHandOverWhilePublisherHangs(t *testing.T) {
	skipShort(t)
	t.Parallel()
	conn := newNATS(t)
	svc := new(double.Publisher)
	hang := &double.Publisher{Reply: func(context.Context, *push.Notification) error {
		<-t.Context().Done()
		return nil
	}}
	quick := func(c *Config) { c.Push.Policy.ReplyTimeout = 200 * time.Millisecond }
	a := join(t, conn, "a", hang, quick)
	handle(t, a, enable(juliet))
	handle(t, a, message("m1"))
	awaitSent(t, hang, 1)
	join(t, conn, "b", svc, quick)
	require.NoError(t, closeWithin(t, a, time.Minute))
	awaitSent(t, svc, 1)
}

// TestAdvice checks that Advice reaches the node that has the session, no
// matter which node owns the account.
func TestAdvice(t *testing.T) {
	skipShort(t)
	t.Parallel()
	conn := newNATS(t)
	type advice struct {
		node    string
		session push.SessionID
		timeout time.Duration
	}
	got := make(chan advice, 100)
	var nodes []*Node
	for i := range 3 {
		name := fmt.Sprint("n", i)
		nodes = append(nodes, join(t, conn, name, acceptAll, func(c *Config) {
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
