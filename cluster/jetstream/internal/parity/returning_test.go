package parity_test

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// This file lets a node of the cluster go away and come back. The phones must
// fare as with an Engine that has run all the time.

func TestNodeComesBack(t *testing.T) {
	t.Parallel()
	t.Run("after it has hung", func(t *testing.T) {
		both(t, func(w *world) { comeBackTwice(w, (*thirdNode).hang) })
	})
	t.Run("after a restart", func(t *testing.T) {
		both(t, func(w *world) { comeBackTwice(w, (*thirdNode).restart) })
	})
}

// The tablet was set up from the phone's backup, so it has the same client ID.
// Its login must not leave the sleeping phone unbound.
func TestTwinLogsInDuringOutage(t *testing.T) {
	both(t, func(w *world) {
		cfg := push.Config{Policy: push.Policy{MinInterval: -1}}
		w.start(cfg)
		n := newThirdNode(w, cfg)
		p := push.SessionID{Account: juliet, ID: "p"}
		tab := push.SessionID{Account: juliet, ID: "t"}
		n.raise(push.SessionOpen{Session: p, Client: "app", JID: juliet + "/phone"},
			push.PushEnable{Session: p, Key: phone}, push.HibernationStart{Session: p})
		n.kept = []push.Event{push.SessionRestored{
			Session: p, Client: "app", JID: juliet + "/phone", Hibernated: true, Extended: true,
		}}
		n.restart(func() {
			w.until("the session is lost", func() bool {
				return !w.isCluster() || len(w.inspect(juliet).Sessions) == 0
			})
			w.raise(push.SessionOpen{Session: tab, Client: "app", JID: juliet + "/tablet"})
			key := push.Key{Service: phone.Service, Node: "tablet"}
			w.raise(push.PushEnable{Session: tab, Key: key})
		})
		n.raise(push.StanzaQueued{Session: p, Stanza: message(juliet, "1").Stanza})
		w.settle()
		require.Len(w, w.service.Take(), 1)
	})
}

// The tablet has the phone's client ID, and has turned push off. When its node
// comes back, it must not take the phone's registration.
func TestTwinWithoutPushComesBack(t *testing.T) {
	both(t, func(w *world) {
		cfg := push.Config{Policy: push.Policy{MinInterval: -1}}
		w.start(cfg)
		n := newThirdNode(w, cfg)
		p := push.SessionID{Account: juliet, ID: "p"}
		w.raise(push.SessionOpen{Session: p, Client: "app", JID: juliet + "/phone"})
		w.raise(push.PushEnable{Session: p, Key: phone})

		tab := push.SessionID{Account: juliet, ID: "t"}
		key := push.Key{Service: phone.Service, Node: "tablet"}
		n.raise(push.SessionOpen{Session: tab, Client: "app", JID: juliet + "/tablet"},
			push.PushEnable{Session: tab, Key: key}, push.PushDisable{Session: tab, Key: key},
			push.HibernationStart{Session: tab})
		n.kept = []push.Event{push.SessionRestored{
			Session: tab, Client: "app", JID: juliet + "/tablet", Hibernated: true,
		}}
		n.restart(func() {
			w.until("the session is lost", func() bool {
				return !w.isCluster() || len(w.inspect(juliet).Sessions) == 1
			})
		})
		w.raise(push.HibernationStart{Session: p})
		w.raise(push.StanzaQueued{Session: p, Stanza: message(juliet, "1").Stanza})
		w.settle()
		require.Len(w, w.service.Take(), 1)
	})
}

// comeBackTwice plays a story of three phones on a node that goes away.
// Juliet's logs in elsewhere, the nurse's sleeps in a room, and Tybalt's has
// the presence "do not disturb".
func comeBackTwice(w *world, goAway func(n *thirdNode, meanwhile func())) {
	const tybalt = "tybalt@example.com"
	cfg := push.Config{Policy: push.Policy{MinInterval: -1}}
	w.start(cfg)
	n := newThirdNode(w, cfg)
	inRoom := n.logIn(nurse, "s")
	n.raise(push.HibernationStart{Session: inRoom, InRoom: push.FactYes})
	busy := n.logIn(tybalt, "s")
	dnd := push.SessionPresence{Session: busy, DoNotDisturb: true}
	n.raise(dnd)

	for _, id := range []string{"1", "2"} {
		old := n.logIn(juliet, "old"+id)
		newest := push.SessionID{Account: juliet, ID: "new" + id}
		n.kept = []push.Event{
			push.SessionRestored{Session: old, Client: "phone"},
			push.SessionRestored{
				Session: inRoom, Client: "phone",
				Hibernated: true, Extended: true, InRoom: push.FactYes,
			},
			push.SessionRestored{Session: busy, Client: "phone"},
			dnd,
		}
		goAway(n, func() {
			w.until("the sessions are lost", func() bool {
				return !w.isCluster() || len(w.inspect(tybalt).Sessions) == 0
			})
			w.raise(push.SessionOpen{Session: newest, Client: "phone"})
		})
		w.until("do not disturb holds", func() bool {
			sessions := w.inspect(tybalt).Sessions
			return len(sessions) == 1 && sessions[0].DoNotDisturb
		})

		n.raise(push.HibernationStart{Session: old},
			push.StanzaQueued{Session: old, Stanza: message(juliet, id).Stanza},
			push.StanzaQueued{Session: inRoom, Stanza: message(nurse, id).Stanza})
		w.settle()
		sent := w.service.Take()
		require.Len(w, sent, 1, "Juliet's app is open")
		require.Equal(w, nurse, sent[0].Account)
		require.True(w, w.inspect(nurse).Sessions[0].Extended, "the session must stay in its room")
		isBound := func(s push.SessionStatus) bool { return s.IsBound && s.ID == newest.ID }
		require.True(w, slices.ContainsFunc(w.inspect(juliet).Sessions, isBound))
	}
}

// thirdNode is a further node of a cluster, which owns nothing. In the world of
// an Engine, it is that Engine, and never goes away.
type thirdNode struct {
	subject
	w       *world
	cfg     jetstream.Config
	network stoppableNetwork
	kept    []push.Event // with which its server restores the sessions
}

func newThirdNode(w *world, c push.Config) *thirdNode {
	n := &thirdNode{subject: w.subject, w: w}
	if !w.isCluster() {
		return n
	}
	name := "c"
	for i := 0; partition.Chosen([]string{"a", "b", name}, 0) == name; i++ {
		name = fmt.Sprint("c", i)
	}
	n.cfg = jetstream.Config{
		Conn: w.dial(nats.SetCustomDialer(&n.network)),
		Node: name, Partitions: 1, Lease: 2 * time.Second, Push: w.complete(c),
	}
	n.join()
	return n
}

func (n *thirdNode) join() {
	node, err := jetstream.Join(n.w.limited(), n.cfg)
	require.NoError(n.w, err)
	n.w.Cleanup(func() { _ = node.Close(n.w.Context()) })
	n.subject = node
}

func (n *thirdNode) raise(events ...push.Event) {
	for _, ev := range events {
		_, err := n.Handle(n.w.limited(), ev)
		require.NoError(n.w, err, ev.Name())
	}
}

func (n *thirdNode) logIn(account, id string) push.SessionID {
	s := push.SessionID{Account: account, ID: id}
	n.raise(push.SessionOpen{Session: s, Client: "phone"}, push.PushEnable{Session: s, Key: phone})
	return s
}

func (n *thirdNode) hang(meanwhile func()) {
	n.network.Lock()
	defer n.network.Unlock()
	meanwhile()
}

func (n *thirdNode) restart(meanwhile func()) {
	if !n.w.isCluster() {
		meanwhile()
		return
	}
	require.NoError(n.w, n.Close(n.w.limited()))
	meanwhile()
	n.join()
	n.raise(n.kept...)
}

// stoppableNetwork is a nats.CustomDialer whose connections send nothing while
// it is locked.
type stoppableNetwork struct{ sync.Mutex }

func (s *stoppableNetwork) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return stoppableConn{Conn: conn, network: s}, err
}

type stoppableConn struct {
	net.Conn
	network *stoppableNetwork
}

func (c stoppableConn) Write(p []byte) (int, error) {
	c.network.Lock()
	defer c.network.Unlock()
	return c.Conn.Write(p)
}
