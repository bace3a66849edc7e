package jetstream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the work of a partition's owner.

// TestHandOverWhilePublisherHangs gives away the partition of an account whose
// publish never ends. Meanwhile the owner must serve the other accounts. Close
// must hand the partition over in time, and the next owner publishes again.
func TestHandOverWhilePublisherHangs(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := restrictedConn(t)
	svc := new(double.Publisher)
	hang := &double.Publisher{Reply: func(_ context.Context, n *push.Notification) error {
		if n.Account == juliet {
			<-t.Context().Done()
		}
		return nil
	}}
	patient := func(c *Config) {
		c.Partitions = 1
		c.Lease = 6 * time.Second
		c.Push.Policy.ReplyTimeout = time.Hour
	}
	a := join(t, conn, "a", hang, patient)
	handle(t, a, enable(juliet))
	handle(t, a, enable(nurse))
	handle(t, a, message("m1"))
	awaitSent(t, hang, 1)
	a.startHandOver(t.Context())
	b := join(t, conn, "b", svc, patient)
	handle(t, b, messageTo(nurse, "m1"))
	assert.Equal(t, nurse, awaitSent(t, hang, 2).Account)
	require.NoError(t, closeWithin(t, a, 20*time.Second))
	assert.Equal(t, juliet, awaitSent(t, svc, 1).Account)
}

// A node that has lost a partition no longer counts its notifications.
func TestServicesAfterHandOver(t *testing.T) {
	t.Parallel()
	svc := &double.Publisher{Reply: func(context.Context, *push.Notification) error {
		return errors.New("not connected")
	}}
	n := join(t, restrictedConn(t), "a", svc, func(c *Config) {
		c.Push.Policy = push.Policy{BreakAfter: 1, ProbeEvery: time.Hour, RetryMin: time.Hour,
			RetryMax: time.Hour}
	})
	awaitStatus := func(waiting int) {
		t.Helper()
		want := []push.ServiceStatus{{Service: phone.Service, Waiting: waiting, Broken: true}}
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.Equal(c, want, n.Services())
		}, time.Minute, time.Millisecond)
	}
	for waiting, account := range []string{juliet, nurse} {
		handle(t, n, enable(account))
		handle(t, n, messageTo(account, "m1"))
		awaitStatus(waiting)
	}
	n.startHandOver(t.Context())
	awaitStatus(0)
}

// TestPartitionRegained lets a node lose its partition and take it over again.
// The publishes that it has begun before must not keep their devices silent.
func TestPartitionRegained(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	replies, reply := context.WithCancel(t.Context())
	defer reply()
	svc := &double.Publisher{Reply: func(context.Context, *push.Notification) error {
		<-replies.Done()
		return nil
	}}
	n := join(t, restrictedConn(t), "a", svc, func(c *Config) { c.Partitions = 1 })
	l := n.partitions[0]
	await := func(what string, condition func() bool) {
		t.Helper()
		require.Eventually(t, func() (ok bool) {
			l.run(func() { ok = condition() })
			return ok
		}, time.Minute, time.Millisecond, what)
	}
	occupyAppender := func(appends int) {
		n.appender.mu.Lock()
		defer n.appender.mu.Unlock()
		n.appender.inFlight += appends
		n.appender.sendDue()
	}
	handle(t, n, enable(juliet))
	handle(t, n, enable(nurse))

	// Juliet's publish waits for its reply, and the nurse's waits for the log.
	handle(t, n, message("m1"))
	awaitSent(t, svc, 1)
	l.run(func() {
		_, err := n.Handle(t.Context(), messageTo(nurse, "m1"))
		assert.NoError(t, err)
		occupyAppender(maxInFlight)
	})
	await("both publishes have begun", func() bool { return len(l.attempts) == 2 })
	l.run(func() { l.owner.LogReplaced(time.Now()) })
	occupyAppender(-maxInFlight)

	assert.Equal(t, nurse, awaitSent(t, svc, 2).Account)
	reply()
	assert.Equal(t, juliet, awaitSent(t, svc, 3).Account)
	await("nothing is in flight", func() bool { return l.owner.InFlight() == 0 })
}

// TestAdvice checks that Advice reaches the node that has the session, no
// matter which node owns the account.
func TestAdvice(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := restrictedConn(t)
	type advice struct {
		node    string
		session push.SessionID
		timeout time.Duration
	}
	got := make(chan advice, 100)
	var seen sync.Map // an owner repeats an Advice if the confirmation is late
	var nodes []*Node
	for i := range 3 {
		name := fmt.Sprint("n", i)
		nodes = append(nodes, join(t, conn, name, acceptAll, func(c *Config) {
			c.Lease = 6 * time.Second
			c.Push.Resumption = resumption(func(s push.SessionID, d time.Duration) {
				a := advice{name, s, d}
				if _, isRepeated := seen.LoadOrStore(a, true); !isRepeated {
					got <- a
				}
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

// TestAdviceToAbsentNode advises a node that is connecting to NATS again. The
// owner must keep trying, and must not delay its advice to other nodes.
func TestAdviceToAbsentNode(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := restrictedConn(t)
	var advised atomic.Bool
	// With such a long lease, the node sends hardly any other messages.
	n := join(t, conn, "a", acceptAll, func(c *Config) {
		c.Lease = time.Hour
		c.Push.Resumption = resumption(func(push.SessionID, time.Duration) { advised.Store(true) })
	})
	b := partition.Heartbeat{Node: "b", Incarnation: 1, Version: 1}
	n.receiveHeartbeat(&nats.Msg{Data: partition.Encode(partition.First, b)})
	before := conn.Stats().OutMsgs
	l := n.partitionOf(juliet)
	l.run(func() {
		l.advise(partition.Advice{Node: "b", Session: session("s1")})
		l.advise(partition.Advice{Node: "a", Session: session("s2")})
	})
	const patience = 30 * time.Second // the owner gives up after a minute
	assert.Eventually(t, advised.Load, patience, time.Millisecond, "node a waits for node b")
	require.Eventually(t, func() bool {
		return conn.Stats().OutMsgs > before+100
	}, patience, time.Millisecond, "the owner has stopped trying")
	_, err := conn.Subscribe(n.names.node("b", "advice"), func(m *nats.Msg) { _ = m.Respond(nil) })
	require.NoError(t, err)
	assert.Eventually(t, l.idle, patience, time.Millisecond)
}

type resumption func(push.SessionID, time.Duration)

func (f resumption) ResumeTimeout(s push.SessionID, d time.Duration, _ push.Reason) { f(s, d) }
