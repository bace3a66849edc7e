package partition

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// overload simulates three nodes with too little processor time. Each is
// suspended again and again, for up to the given time. Each node has 40
// connected phones, which receive messages all the time. Then the first node
// dies. overload returns how many phones of the other nodes were notified, and
// the number of these phones.
func overload(seed uint64, longest time.Duration) (needless, of int, failures []string) {
	s := newSimulation(simConfig{seed: seed, nodes: 3, parts: 8, accounts: 0, snapshotEvery: 300})
	s.run(s.now.Add(10 * time.Second))
	const phones = 120
	for i := range phones {
		n := s.nodes[i%3]
		p := &phone{
			account: userOf(i), key: push.Key{Service: "push.example.net", Node: "n1"}, node: n,
			run: n.run, session: "s1", moving: make(map[time.Time]bool),
		}
		s.phones = append(s.phones, p)
		n.handle(push.SessionOpen{Session: p.id(), JID: p.account + "/phone"}, nil)
		n.handle(push.PushEnable{Session: p.id(), Key: p.key}, nil)
	}
	s.run(s.now.Add(5 * time.Second))
	var stop func(n *simNode)
	stop = func(n *simNode) {
		if !s.busy || !n.up {
			return
		}
		d := time.Duration(s.r.Int64N(int64(longest)))
		s.pause(n, d)
		s.after(d+time.Duration(50+s.r.IntN(500))*time.Millisecond, func() { stop(n) })
	}
	for _, n := range s.nodes {
		stop(n)
	}
	num := 0
	var send func()
	send = func() {
		if !s.busy {
			return
		}
		p, n := s.phones[s.r.IntN(phones)], s.nodes[1+s.r.IntN(2)]
		num++
		n.do(n.run, func() {
			n.handle(push.ArchiveAdded{
				Account: p.account, Stanza: push.Stanza{
					ID: "m" + itoa(num), From: "nurse@example.net/x", To: p.account,
					Class: push.ClassImportant,
				},
			}, nil)
		})
		s.after(50*time.Millisecond, send)
	}
	send()
	s.run(s.now.Add(time.Minute))
	s.nodes[0].up = false
	s.run(s.now.Add(time.Minute))
	s.busy = false
	s.run(s.now.Add(30 * time.Second))
	for i, p := range s.phones {
		rang := len(s.service[p.ref()]) > 0
		switch {
		case i%3 == 0 && !rang:
			s.fail("%s was not notified, although its node is dead", p.account)
		case i%3 != 0:
			of++
			if rang {
				needless++
			}
		}
	}
	return needless, of, s.failures
}

// TestSimulationOfOverload checks that on overloaded machines at most one of 20
// phones is notified although it is connected to a live node.
func TestSimulationOfOverload(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second")
	}
	for _, longest := range []time.Duration{2 * time.Second, 4 * time.Second, 6 * time.Second} {
		needless, of := 0, 0
		for seed := range uint64(seeds(5, 50)) {
			n, all, failures := overload(seed+1, longest)
			require.Empty(t, failures, "seed %d", seed+1)
			needless, of = needless+n, of+all
		}
		t.Logf("nodes suspended for up to %v: %d of %d phones were notified although they were connected",
			longest, needless, of)
		assert.LessOrEqual(t, needless, of/20, "%v", longest)
	}
}

func userOf(i int) string { return "user" + itoa(i) + "@example.com" }

func itoa(n int) string { return strconv.Itoa(n) }
