package partition

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// orDefault returns n. If n is 0, it returns short or, in full runs, long.
func orDefault(n, short, long int) int {
	switch {
	case n != 0:
		return n
	case testenv.Full:
		return long
	}
	return short
}

// seeds returns the number of seeds to simulate: short, one with the flag
// -short, or long in full runs.
func seeds(short, long int) int {
	if testing.Short() {
		short = 1
	}
	return orDefault(*simSeeds, short, long)
}

// runSeeds simulates several seeds, and prints the number of a seed that fails.
func runSeeds(t *testing.T, cfg simConfig, seeds int) simStats {
	t.Helper()
	var sum simStats
	start := time.Now()
	first := uint64(1)
	if *simSeed != 0 {
		first, seeds = *simSeed, 1
	}
	for seed := first; seed < first+uint64(seeds); seed++ {
		cfg.seed = seed
		st, failures := simulate(cfg)
		sum.add(st)
		if len(failures) > 0 {
			for _, f := range failures[:min(len(failures), 10)] {
				t.Log(f)
			}
			t.Logf("%+v", st)
			t.Fatalf("seed %d fails; run it alone with: go test -run '%s$' ./internal/partition -seed %d",
				seed, t.Name(), seed)
		}
	}
	t.Logf("%d seeds in %v: %+v", seeds, time.Since(start).Round(time.Millisecond), sum)
	return sum
}

// keptSeeds simulates seeds that have found a fault.
func keptSeeds(t *testing.T, cfg simConfig, seeds ...uint64) {
	t.Helper()
	for _, cfg.seed = range seeds {
		_, failures := simulate(cfg)
		require.Empty(t, failures, "seed %d", cfg.seed)
	}
}

func (s *simStats) add(o simStats) {
	s.Events += o.Events
	s.Accepted += o.Accepted
	s.Refused += o.Refused
	s.Published += o.Published
	s.Twice += o.Twice
	s.Resent += o.Resent
	s.Takeovers += o.Takeovers
	s.Crashes += o.Crashes
	s.Pauses += o.Pauses
	s.Cuts += o.Cuts
	s.Moves += o.Moves
	s.Tunnels += o.Tunnels
	s.Unacked += o.Unacked
	s.Misses += o.Misses
	s.Behind += o.Behind
	s.Parted += o.Parted
	s.Restarts += o.Restarts
	s.MaxTakeover = max(s.MaxTakeover, o.MaxTakeover)
}

// TestSimulationWithoutFaults simulates only delays, joins and leaves. Nothing
// may be lost or published twice.
func TestSimulationWithoutFaults(t *testing.T) {
	testenv.Slow(t)
	st := runSeeds(t, simConfig{
		nodes: 3, parts: 4, accounts: 12, events: orDefault(*simEvents, 3000, 3000), joins: true,
		snapshotEvery: 300,
	}, seeds(10, 70))
	require.Zero(t, st.Twice)
	require.Zero(t, st.Refused)
	require.NotZero(t, st.Moves)
}

// TestSimulationOfOneLink cuts the link between two nodes that are both
// connected to the others. Partitions must not move repeatedly between them. So
// publishes in flight are not sent again.
func TestSimulationOfOneLink(t *testing.T) {
	testenv.Slow(t)
	cfg := simConfig{nodes: 3, parts: 8, accounts: 12, events: 3000, snapshotEvery: 300, part: true}
	cfg.seed = 1
	st, failures := simulate(cfg)
	require.Empty(t, failures)
	require.Zero(t, st.Twice)
	require.Equal(t, cfg.parts, st.Takeovers,
		"number of takeovers; each partition must be taken over once")
}

// TestSimulation simulates crashes, pauses longer than the lease, cut networks,
// lost messages and inaccurate clocks.
func TestSimulation(t *testing.T) {
	testenv.Slow(t)
	cfg := simConfig{
		nodes: 3, parts: 4, accounts: 12, events: orDefault(*simEvents, 5000, 5000), faults: true,
		joins: true, snapshotEvery: 300,
	}
	st := runSeeds(t, cfg, seeds(20, 160))
	if *simSeed == 0 && !testing.Short() { // a few seeds do not cover everything
		require.NotZero(t, st.Crashes*st.Pauses*st.Cuts*st.Behind*st.Parted*st.Restarts)
		// With the seed 42, a node ends while a phone sleeps at another one.
		// With 55, the log accepts a message when its phone is in a later
		// tunnel. With the others, a node misses a move (see phone.outdated).
		keptSeeds(t, cfg, 42, 55, 1323, 1843, 1864)
	}
}

// TestSimulationOfRestarts ends one or all nodes and starts them again after
// some seconds with the same names. No message may be assigned to a session
// that has ended with its node.
func TestSimulationOfRestarts(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("takes seconds")
	}
	cfg := simConfig{
		nodes: 3, parts: 4, accounts: 12, events: orDefault(*simEvents, 5000, 5000), faults: true,
		restarts: true, snapshotEvery: 300,
	}
	st := runSeeds(t, cfg, seeds(10, 160))
	require.NotZero(t, st.Crashes*st.Restarts)
	// With these seeds, a new owner begins with a snapshot that was saved after
	// a stanza was queued and before it was archived. With the seed 25, a node
	// ends while a phone sleeps at another one.
	keptSeeds(t, cfg, 52, 131, 25)
}

// TestSimulationFinds checks that the simulation finds errors. Each case breaks
// one property on purpose, at the place in the simulation where the code relies
// on it.
func TestSimulationFinds(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("takes a minute")
	}
	// The search begins with a seed that is known to find the fault.
	first := map[string]uint64{"C2": 5, "C3": 2, "C4": 14, "C5": 3, "C10": 9}
	for property, what := range map[string]string{
		"C1":  "nodes assign accounts to different partitions",
		"C3":  "the owner does not record replies",
		"C4":  "a restarted node is confused with its previous incarnation",
		"C10": "an isolated node assumes that it knows all registrations",
		"C11": "a client is told that push is enabled before all nodes know it",
		"C5":  "the log accepts records of a previous owner",
		"C2":  "a node whose clock was set back begins an incarnation with a lower number",
	} {
		t.Run(property, func(t *testing.T) {
			cfg := simConfig{
				nodes: 3, parts: 4, accounts: 12, events: 5000, faults: true, snapshotEvery: -1,
				sabotage: property,
			}
			cfg.restarts = property == "C4"
			for cfg.seed = max(first[property], 1); cfg.seed <= 40; cfg.seed++ {
				_, failures := simulate(cfg)
				says := property
				if says == "C11" { // its messages do not leave their node
					says = "C10"
				}
				if i := slices.IndexFunc(failures, func(f string) bool {
					return strings.Contains(f, says+":")
				}); i >= 0 {
					t.Logf("%s: seed %d: %s", what, cfg.seed,
						failures[i][:min(len(failures[i]), 250)])
					return
				}
			}
			t.Errorf("no seed finds the fault: %s", what)
		})
	}
}

// TestSimulationOfEditedLog repeatedly edits the log so that it deletes events
// and acknowledges events without storing them. After each correction, the log
// must contain the registrations that were enabled just before the change, and
// the messages that were accepted before the nodes noticed it.
func TestSimulationOfEditedLog(t *testing.T) {
	testenv.Slow(t)
	accepted, refused := 0, 0
	for seed := range uint64(seeds(5, 50)) {
		s := newSimulation(simConfig{
			seed: seed + 1, nodes: 3, parts: 4, accounts: 0, snapshotEvery: 100,
		})
		s.run(s.now.Add(10 * time.Second))
		type sent struct {
			ref Ref
			id  string
		}
		var must []sent
		num := 0
		var happen func()
		happen = func() {
			if !s.busy {
				return
			}
			num++
			n := s.nodes[s.r.IntN(3)]
			ref := Ref{
				userOf(s.r.IntN(num/4 + 1)), push.Key{Service: "push.example.net", Node: "n1"},
			}
			if !s.sure[ref.Account] {
				id := push.SessionID{Account: ref.Account, ID: ref.Account}
				s.enabling[id.ID] = func() { s.sure[ref.Account] = true }
				n.handle(push.PushEnable{Session: id, Key: ref.Key}, nil)
			} else {
				m := sent{ref, "m" + itoa(num)}
				n.handle(push.ArchiveAdded{
					Account: ref.Account, Stanza: push.Stanza{
						ID: m.id, From: "nurse@example.net/x", To: ref.Account,
						Class: push.ClassImportant,
					},
				}, func(ok bool) {
					if ok {
						must = append(must, m)
					} else {
						refused++
					}
				})
			}
			s.after(time.Duration(s.r.IntN(100))*time.Millisecond, happen)
		}
		happen()
		for range 4 {
			s.run(s.now.Add(time.Duration(5000+s.r.IntN(30000)) * time.Millisecond))
			s.edited, s.wiped = true, s.seq
			s.run(s.now.Add(time.Duration(1500+s.r.IntN(8000)) * time.Millisecond))
			s.edited, s.wiped = false, s.seq
		}
		s.run(s.now.Add(20 * time.Second))
		s.busy = false
		s.run(s.now.Add(30 * time.Second))
		require.Empty(t, s.failures, "seed %d", seed+1)
		lost := 0
		for _, m := range must {
			if s.service[m.ref][m.id].IsZero() {
				lost++
				if lost < 5 {
					t.Logf("seed %d: %s was not notified of %s", seed+1, m.ref.Account, m.id)
				}
			}
		}
		require.Zero(t, lost, "seed %d: number of lost messages, of %d accepted", seed+1, len(must))
		accepted += len(must)
	}
	t.Logf("%d messages accepted, %d refused", accepted, refused)
	assert.NotZero(t, accepted)
}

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
	testenv.Slow(t)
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
