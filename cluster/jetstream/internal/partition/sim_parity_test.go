package partition

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside/redact"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file plays the story of sim_story_test.go on a simulated cluster and on
// a single Engine, and compares their alerts. Meanwhile owners crash, snapshots
// are taken, nodes stop as planned, and the push service replies to any node. In
// some runs, the nodes learn of chats from hooks, which often fail.

// alertCounts counts the alerts by their account and the scene of their cause.
type alertCounts map[string]int

func (c alertCounts) add(n *push.Notification, sceneOf func(event uint64) int) {
	if n.Class == push.ClassPlain {
		return
	}
	causes := make(map[string]bool)
	for _, number := range n.Events {
		causes[causeOf(n.Account, sceneOf(number))] = true
	}
	for cause := range causes {
		c[cause]++
	}
}

func causeOf(account string, scene int) string {
	return fmt.Sprintf("%s in scene %d", account, scene)
}

// alertsOfEngine plays scenes on an Engine.
func alertsOfEngine(t *testing.T, scenes []scene, policy push.Policy) alertCounts {
	alerts := make(alertCounts)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var mu sync.Mutex
		sceneOf := make(map[uint64]int)
		var published []push.Notification
		publish := func(_ context.Context, n *push.Notification) error {
			mu.Lock()
			defer mu.Unlock()
			published = append(published, *n)
			return nil
		}
		decided := func(n uint64, at time.Time, _ push.Event, _ *push.Decision, _ time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			sceneOf[n] = int(at.Sub(began) / sceneTime)
		}
		engine, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(), Policy: policy,
			Publisher: push.PublisherFunc(publish), Observer: &push.Observer{Decided: decided},
		})
		require.NoError(t, err)
		for _, sc := range scenes {
			for _, ev := range sc.alone {
				_, err := engine.Handle(t.Context(), ev)
				require.NoError(t, err)
			}
			time.Sleep(sceneTime)
		}
		require.NoError(t, engine.Close(t.Context()))
		for i := range published {
			alerts.add(&published[i], func(n uint64) int { return sceneOf[n] })
		}
	})
	return alerts
}

// alertsOfCluster plays scenes on s. Its further nodes only own partitions.
func (s *simulation) alertsOfCluster(scenes []scene) alertCounts {
	s.run(s.now.Add(10 * time.Second))
	began := s.now
	for i, sc := range scenes {
		for _, r := range sc.reports {
			n := s.nodes[r.node]
			s.after(r.after, func() {
				ev := r.event
				if s.cfg.hooks {
					ev = n.withAnswers(ev, i)
				}
				if _, ok := ev.(push.HibernationStart); ok && s.cfg.sabotage == "no Disconnected" &&
					sc.stopped != noNode {
					return
				}
				n.handle(n.local.Redact(ev, s.policy), nil)
			})
		}
		switch {
		case i == cutScene:
			s.nodes[cutNode].cut = true
		case i == cutScene+3:
			s.nodes[cutNode].cut = false
		case sc.stopped != noNode:
			s.Stats.Stops++
			s.note("scene %d: %s is restarted", i, s.nodes[sc.stopped].name)
			s.after(closeAt, func() { s.leave(s.nodes[sc.stopped]) })
			s.after(startAt, s.nodes[sc.stopped].start)
		case i > cutScene+3 && s.r.IntN(3) == 0:
			s.crashOwner()
		}
		s.run(s.now.Add(sceneTime))
	}
	sceneOf := make(map[uint64]int)
	for _, m := range slices.Concat(s.log...) {
		sceneOf[m.Seq] = int(m.Time.Sub(began) / sceneTime)
	}
	alerts := make(alertCounts)
	for i := range s.published {
		alerts.add(&s.published[i], func(n uint64) int { return sceneOf[n/MaxEvents] })
	}
	return alerts
}

// withAnswers is like Node.withAnswers in package jetstream. It first removes
// what the story says about the chats, except for nicknames.
func (n *simNode) withAnswers(ev push.Event, scene int) push.Event {
	s := n.s
	account := ev.Subject().Account
	return redact.Stanzas(ev, func(st *push.Stanza) {
		told := st.Info
		st.Info = nil
		if told != nil && told.Nick != "" {
			st.Info = &push.ChatInfo{Nick: told.Nick}
		}
		if !NeedsAnswer(account, st) {
			return
		}
		q := push.ChatQuestion{Chat: st.Chat(account)}
		info, inquiry := n.answers.Find(account, q, st, n.clock(), n.clock())
		if inquiry != nil {
			answer := push.ChatAnswer{Failed: s.r.IntN(5) == 0}
			if known := storyChats[q.Chat]; known != nil && !answer.Failed {
				answer.ChatInfo = *known
			}
			info = n.answers.Store(inquiry, answer, n.clock(), 10*time.Minute)
			if answer.Failed && info == nil {
				s.unanswered[causeOf(account, scene)] = q.Chat
			}
		}
		AddAnswer(st, info)
	})
}

// crashOwner ends a node without clients while the reports of a scene arrive
// or wait, and starts it again later.
func (s *simulation) crashOwner() {
	owners := s.nodes[cutNode+1:]
	n := owners[s.r.IntN(len(owners))]
	s.Stats.Crashes++
	s.after(time.Duration(s.r.IntN(1000))*time.Millisecond, func() { n.up = false })
	s.after(time.Duration(2+s.r.IntN(15))*time.Second, n.start)
}

// compareWithEngine returns the differences between the alerts of a cluster
// and those of an Engine. A cluster may repeat a publish whose owner has died.
// If a hook fails, and its node knows no earlier answer, the rules lack the same
// facts as in an Engine. So a muted chat alerts, and a private group does not
// alert a phone that is outside it.
func compareWithEngine(t *testing.T, seed uint64, sabotage string) (differences []string) {
	scenes := newScenes(seed, 12, 60)
	s := newSimulation(simConfig{
		seed: seed, nodes: 6, parts: 6, snapshotEvery: 5, strays: true, sabotage: sabotage,
		hooks: seed%2 == 0,
	})
	got := s.alertsOfCluster(scenes)
	want := alertsOfEngine(t, scenes, *s.policy)
	var repeats []string
	for _, cause := range slices.Sorted(maps.Keys(got)) {
		if want[cause] == 0 && s.unanswered[cause] == "" {
			differences = append(differences, "needless: "+cause)
		}
		for range got[cause] - max(want[cause], 1) {
			repeats = append(repeats, cause)
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(want)) {
		if got[cause] == 0 && s.unanswered[cause] != privateGroup {
			differences = append(differences, "missing: "+cause)
		}
	}
	if len(repeats) > s.Stats.Resent {
		differences = append(differences, fmt.Sprintf("double: %q", repeats))
	}
	t.Logf("seed %d: %d alerts are due; %d crashes, %d stops, %d failed hooks, "+
		"%d stray replies, %d repeats",
		seed, len(want), s.Stats.Crashes, s.Stats.Stops, len(s.unanswered), s.Stats.Strays,
		len(repeats))
	return append(differences, s.failures...)
}

func TestSimulationEqualsEngine(t *testing.T) {
	testenv.Slow(t)
	first, count := uint64(1), uint64(seeds(4, 60))
	if *simSeed != 0 {
		first, count = *simSeed, 1
	}
	for seed := first; seed < first+count; seed++ {
		require.Empty(t, compareWithEngine(t, seed, ""), "run it alone with -seed %d", seed)
	}
}

func TestSimulationFindsDifferences(t *testing.T) {
	testenv.Long(t)
	for _, sabotage := range []string{"first version", "no relay", "no Disconnected"} {
		assert.NotEmpty(t, compareWithEngine(t, 1, sabotage), sabotage)
	}
}

// A simCarrier is the relay.Carrier of a node.
type simCarrier struct{ s *simulation }

func (c simCarrier) Carry(tag string, r relay.Reply) {
	for _, n := range c.s.nodes {
		if n.exchange.Tag() == tag && c.s.cfg.sabotage != "no relay" {
			n.in(time.Millisecond, func() { n.exchange.Receive(r) })
		}
	}
}

func (simCarrier) IsClosed() bool { return false }

// simWaiter is a relay.Waiter.
type simWaiter func()

func (w simWaiter) Receive(relay.Reply) { w() }

// replyAnywhere lets the reply to a publish of n arrive twice, on any nodes
// with clients. It calls end once, as a Router returns once.
func (n *simNode) replyAnywhere(end func(push.Reply)) {
	s := n.s
	exchange := n.exchange
	id := exchange.NewID(nil)
	timedOut := true
	exchange.Await(id, simWaiter(func() {
		exchange.Forget(id)
		timedOut = false
		end(push.Reply{})
	}))
	for range 2 {
		other := s.nodes[s.r.IntN(clientNodes)]
		for other.leaving { // a push service connects to another node
			other = s.nodes[s.r.IntN(clientNodes)]
		}
		if other == n {
			n.in(s.delay(), func() { exchange.Receive(relay.Reply{ID: id}) })
			continue
		}
		s.Stats.Strays++
		other.in(s.delay(), func() { other.exchange.Pass(relay.Reply{ID: id}) })
	}
	n.in(30*time.Second, func() {
		if timedOut {
			exchange.Forget(id)
			end(push.Reply{Missing: true})
		}
	})
}
