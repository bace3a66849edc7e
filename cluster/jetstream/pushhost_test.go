package jetstream

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests package pushhost with the nodes of a cluster.

// hostOf returns a Host that passes its events to e.
func hostOf(t *testing.T, e pushhost.Engine) *pushhost.Host {
	host, _, err := pushhost.New(push.Config{}, func(push.Config) (pushhost.Engine, error) {
		return e, nil
	})
	require.NoError(t, err)
	return host
}

// Snikket for iOS mutes a room on one node, and sends its next list to another.
// That room stays silent and a new one notifies, also after all nodes have
// stopped.
func TestSnikketRooms(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	broker := restrictedNATS(t, nil)
	svc := new(double.Publisher)
	startNode := func(name string) *pushhost.Host {
		return hostOf(t, join(t, dial(t, broker), name, svc, func(c *Config) { c.Wait = true }))
	}
	listFamily := func(host *pushhost.Host, joined string) {
		s := host.Open(pushhost.Client{JID: juliet + "/phone"})
		s.ToClient(pushhost.XML(`<presence from="` + joined + `@rooms.example.net/Jule">` +
			`<x xmlns="http://jabber.org/protocol/muc#user"><status code="110"/></x></presence>`))
		answer := s.FromClient(pushhost.XML(`<iq type="set" id="1">` +
			`<enable xmlns="urn:xmpp:push:0" jid="push-ios.snikket.net" node="phone">` +
			`<groupchat xmlns="tigase:push:filter:groupchat:0">` +
			`<room jid="family@rooms.example.net" allow="always"/></groupchat></enable></iq>`))
		require.NoError(t, answer.Err)
		s.Close()
		require.NoError(t, host.Wait(t.Context(), juliet))
	}
	checkRooms := func(host *pushhost.Host, id string) {
		for room, want := range map[string]bool{"family": true, "muted": false, "new": true} {
			line := push.Stanza{
				ID: room + id, From: room + "@rooms.example.net/nurse", To: juliet,
				Type: push.MessageGroupchat, Class: push.ClassImportant,
			}
			d, err := host.Handle(t.Context(), push.RoomMessage{Account: juliet, Stanza: line})
			require.NoError(t, err)
			require.Len(t, d.Verdicts, 1)
			assert.Equal(t, want, d.Verdicts[0].Notify, "%s: %s", line.ID, d.Verdicts[0].Reason)
		}
	}

	a := startNode("a")
	b := startNode("b")
	listFamily(a, "muted")
	listFamily(b, "family")
	checkRooms(a, "1")
	checkRooms(b, "2")
	require.NoError(t, a.Close(t.Context()))
	require.NoError(t, b.Close(t.Context()))

	c := startNode("c")
	defer c.Close(t.Context())
	checkRooms(c, "3")
	isPublished := func() bool { return svc.Accepted(juliet) >= 6 }
	assert.Eventually(t, isPublished, time.Minute, 10*time.Millisecond)
}

// TestLongOutage stops two of three NATS servers for longer than a node and
// pushhost wait for the log. Meanwhile one sleeping phone after another gets a
// message. Each must be notified when the servers are back.
func TestLongOutage(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	t.Parallel()
	const (
		outage = max(timing.AppendFor, 30*time.Second) + 2*time.Second
		pause  = time.Second / 2 // between two messages
	)
	addrs := freeAddrs(3)
	var configs []embedded.Config
	var servers []*embedded.Server
	for i, addr := range addrs {
		configs = append(configs, embedded.Config{
			Node: fmt.Sprint("n", i), Dir: t.TempDir(), Cluster: addr, Routes: addrs,
			Secret: "s3cret", Wait: time.Minute,
		})
		servers = append(servers, start(t, configs[i]))
	}
	svc := new(double.Publisher)
	n := join(t, servers[0].Conn(), "a", svc)
	host := hostOf(t, n)
	defer host.Close(t.Context()) // before the servers stop
	phones := sleepingPhones(t, host, int(outage/pause))

	// A leader that survives would keep the events, and store them later.
	follower, leader := 1, 2
	if leaderOtherThan(t, n, "n0") == "n1" {
		follower, leader = leader, follower
	}
	servers[follower].Close()
	servers[leader].Close()
	for _, s := range phones {
		account := s.ID().Account
		const format = `<message type="chat" from="romeo@example.net/a" to="%s"><body>Hi</body>` +
			`<stanza-id xmlns="urn:xmpp:sid:0" by="%[1]s" id="m1"/></message>`
		m := pushhost.XML(fmt.Sprintf(format, account))
		host.Message(account, "m1", m)
		s.ToClient(m) // a session that has ended ignores it
		time.Sleep(pause)
	}
	require.Empty(t, svc.Published(), "the log has worked without a majority")
	start(t, configs[1])
	start(t, configs[2])

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		var silent []string
		for _, s := range phones {
			if account := s.ID().Account; svc.Accepted(account) == 0 {
				silent = append(silent, account)
			}
		}
		assert.Empty(c, silent, "phones that were not notified")
	}, 3*time.Minute, 100*time.Millisecond)
}

// sleepingPhones returns the sessions of phones that have enabled push, each
// for an account of its own. Half of them have ended, and the others are
// hibernated.
func sleepingPhones(t *testing.T, host *pushhost.Host, count int) (phones []*pushhost.Session) {
	var wg sync.WaitGroup
	for i := range count {
		s := host.Open(pushhost.Client{JID: userAccount(i) + "/phone"})
		phones = append(phones, s)
		wg.Go(func() {
			assert.NoError(t, untilReached(t, func() error {
				_, err := host.Handle(t.Context(), push.PushEnable{Session: s.ID(), Key: phone})
				return err
			}))
			s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="1"/>`))
			if i%2 == 0 {
				s.Close()
			} else {
				s.Disconnected()
			}
			_ = host.Wait(t.Context(), userAccount(i)) // pushhost repairs a failure
		})
	}
	wg.Wait()
	return phones
}

// leaderOtherThan makes a server step down if it leads the log. It returns the
// name of the leader.
func leaderOtherThan(t *testing.T, n *Node, server string) (leader string) {
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		info, err := n.info(t.Context(), timing.Election, n.names.stream)
		require.NoError(c, err)
		leader = info.Cluster.Leader
		if leader == server {
			const stepDown = "$JS.API.STREAM.LEADER.STEPDOWN.PUSH_LOG"
			_, _ = n.conn.Request(stepDown, nil, timing.Election)
		}
		require.NotContains(c, []string{server, ""}, leader)
	}, 2*time.Minute, 100*time.Millisecond)
	return leader
}

// countingNode counts the calls of Handle.
type countingNode struct {
	*Node
	calls atomic.Int32
}

func (n *countingNode) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	n.calls.Add(1)
	return n.Node.Handle(ctx, ev)
}

// A node that has left its cluster gets no event twice, not even a removal.
func TestNoRepeatAfterLeaving(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{ErrName, ErrVersion} {
		n := &countingNode{Node: join(t, restrictedConn(t), "a", acceptAll)}
		host := hostOf(t, n)
		n.leave(fmt.Errorf("%w: for a test", cause))
		host.Raise(push.AccountRemoved{Account: juliet})
		err := host.Close(t.Context()) // makes the last try of a repair
		assert.ErrorContains(t, err, "removals that have not been made")
		assert.EqualValues(t, 1, n.calls.Load(), cause)
	}
}
