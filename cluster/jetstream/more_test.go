package jetstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// TestJoinAndLeave starts and closes nodes under load. Nothing may be lost or
// published twice.
func TestJoinAndLeave(t *testing.T) {
	skipShort(t)
	t.Parallel()
	svc := newService()
	srv := start(t, embedded.Config{})
	// The lease must be long enough for a busy machine. Another test covers
	// nodes that count as dead by mistake.
	quick := func(c *Config) { c.Push.Policy.MinInterval, c.Lease = -1, 6*time.Second }
	nodes := []*Node{join(t, srv, "n0", svc, quick), join(t, srv, "n1", svc, quick)}
	var mu sync.RWMutex
	pick := func(i int) *Node {
		mu.RLock()
		defer mu.RUnlock()
		return nodes[i%len(nodes)]
	}
	const accounts = 40
	for i := range accounts {
		handle(t, pick(i),
			push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	stop := make(chan struct{})
	var accepted [accounts]atomic.Int64
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(g), 1))
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				case <-time.After(time.Millisecond):
				}
				i := r.IntN(accounts)
				ev := push.ArchiveAdded{
					Account: userAccount(i), Stanza: push.Stanza{
						ID: fmt.Sprint(g, "-", n), To: userAccount(i), Class: push.ClassImportant,
					},
				}
				for {
					ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
					d, err := pick(r.IntN(100)).Handle(ctx, ev)
					cancel()
					if errors.Is(err, push.ErrClosed) {
						continue // it is leaving now
					}
					if assert.NoError(t, err) && assert.Zero(t, d.Reason) {
						accepted[i].Add(1)
					}
					break
				}
			}
		})
	}
	rounds := 2
	if testenv.Full {
		rounds = 15
	}
	for round := range rounds {
		n := join(t, srv, fmt.Sprint("x", round), svc, quick)
		mu.Lock()
		nodes = append(nodes, n)
		mu.Unlock()
		time.Sleep(4 * time.Second)
		mu.Lock()
		leaving := nodes[0]
		nodes = nodes[1:]
		mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		require.NoError(t, leaving.Close(ctx))
		cancel()
	}
	close(stop)
	wg.Wait()
	told := func() map[string]int {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		m := make(map[string]int)
		for _, n := range svc.notes {
			m[n.Account] += n.Count
		}
		return m
	}
	sum := 0
	require.Eventually(t, func() bool {
		m := told()
		sum = 0
		for i := range accounts {
			sum += int(accepted[i].Load())
			if m[userAccount(i)] < int(accepted[i].Load()) {
				return false
			}
		}
		return true
	}, time.Minute, 50*time.Millisecond, "notifications were lost")
	time.Sleep(time.Second)
	m := told()
	for i := range accounts {
		assert.EqualValues(t, accepted[i].Load(), m[userAccount(i)], userAccount(i))
	}
	t.Logf(
		"%d nodes joined and %d left; %d events accepted, %d publishes, each stanza published once",
		rounds, rounds, sum, svc.count())
}

// verdicts collects the notifications, from all nodes that make Decisions.
type verdicts struct {
	mu   sync.Mutex
	list []string
	// raised contains the stanzas of StanzaQueued events, by session. Events
	// that a node raises because they are missing are not compared, because
	// they depend on the time.
	raised map[queued]bool
	// archived contains the accounts and IDs of the archived stanzas. If the
	// session has ended, the missing event is a second ArchiveAdded.
	archived [][2]string
}

type queued struct{ session, stanza string }

func (v *verdicts) observer() *push.Observer {
	return &push.Observer{Decided: func(_ uint64, _ time.Time, ev push.Event, d *push.Decision,
		_ time.Duration) {
		v.mu.Lock()
		defer v.mu.Unlock()
		if q, ok := ev.(push.StanzaQueued); ok && !v.raised[queued{q.Session.ID, q.Stanza.ID}] {
			return
		}
		if a, ok := ev.(push.ArchiveAdded); ok {
			id := [2]string{a.Account, a.Stanza.ID}
			if slices.Contains(v.archived, id) {
				return
			}
			v.archived = append(v.archived, id)
		}
		for _, x := range d.Verdicts {
			if x.Notify {
				v.list = append(v.list, fmt.Sprint(d.Account, " ", x.Service, "/", x.Node, " ",
					x.Class, " ", x.Rule, " ", x.Stanzas, " by ", ev.Name()))
			}
		}
		for _, c := range d.Changes {
			// An Engine binds a session only when it has read the Store, and a
			// short session can end before that. Verdicts show the bindings.
			if c.Kind == push.ChangeBound {
				continue
			}
			v.list = append(v.list,
				fmt.Sprint(d.Account, " ", c.Service, "/", c.Node, " ", c.Kind, " ", c.Reason))
		}
	}}
}

func (v *verdicts) sorted() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Sorted(slices.Values(v.list))
}

// TestDifferential passes the same events to one Engine and to three random
// nodes, whose partitions move in the meantime. Both must notify the same
// registrations of the same stanzas, with the same classes and reasons.
// Notifications that a resumption can still drop are not compared, because this
// depends on the speed of the publishes.
func TestDifferential(t *testing.T) {
	skipShort(t)
	t.Parallel()
	traces := map[string][]push.Event{
		"recording of Prosody": recording(t), "random 1": randomEvents(1, 1500),
	}
	traces["random 2"] = randomEvents(2, 1500)
	for name, events := range traces {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			policy := push.Policy{MinInterval: -1}
			raised := make(map[queued]bool)
			for _, ev := range events {
				if q, ok := ev.(push.StanzaQueued); ok {
					raised[queued{q.Session.ID, q.Stanza.ID}] = true
				}
			}
			one, three := verdicts{raised: raised}, verdicts{raised: raised}
			svc := newService()
			e, err := push.New(push.Config{
				Host: "example.com", Publisher: svc, Policy: policy, Observer: one.observer(),
			})
			require.NoError(t, err)
			for _, ev := range events {
				_, err := e.Handle(t.Context(), ev)
				require.NoError(t, err)
			}
			srv := start(t, embedded.Config{})
			svc3 := newService()
			var nodes []*Node
			for i := range 3 {
				nodes = append(nodes,
					join(t, srv, fmt.Sprint("n", i), svc3, func(c *Config) {
						c.Push.Policy, c.Push.Observer, c.Wait, c.Lease = policy, three.observer(),
							true, 10*time.Second
					}))
			}
			r := rand.New(rand.NewPCG(7, 7))
			// A session belongs to one node, but may be resumed at another one.
			home := make(map[push.SessionID]int)
			for _, ev := range events {
				n := r.IntN(3)
				if id := ev.Subject(); id.ID != "" {
					if _, resumed := ev.(push.HibernationEnd); !resumed {
						if at, ok := home[id]; ok {
							n = at
						}
					}
					home[id] = n
				}
				handle(t, nodes[n], ev)
			}
			want, got := one.sorted(), three.sorted()
			require.Equal(t, want, got)
			kept := int64(0)
			for _, n := range nodes {
				kept += n.Status().Kept
			}
			t.Logf("%d events, %d of them not written to the log; %d equal verdicts and changes",
				len(events), kept, len(want))
			assert.NotEmpty(t, want)
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			_ = e.Close(ctx)
		})
	}
}

func recording(t *testing.T) []push.Event {
	data, err := os.ReadFile("../../trace/testdata/prosody-0.12.3.jsonl")
	require.NoError(t, err)
	r := trace.NewReader(strings.NewReader(string(data)))
	var list []push.Event
	for {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) {
			return list
		}
		require.NoError(t, err)
		if rec.Event != nil {
			list = append(list, rec.Event)
		}
	}
}

// randomEvents returns random events for some accounts with phones.
func randomEvents(seed uint64, n int) []push.Event {
	r := rand.New(rand.NewPCG(seed, 3))
	type device struct {
		id                push.SessionID
		key               push.Key
		open, hibernating bool
		number            int
	}
	var devices []*device
	for a := range 12 {
		for d := range 2 {
			devices = append(devices, &device{
				id:  push.SessionID{Account: userAccount(a)},
				key: push.Key{Service: "push.example.net", Node: fmt.Sprint("n", a, "-", d)},
			})
		}
	}
	var list []push.Event
	stanza := func(account string) push.Stanza {
		return push.Stanza{
			ID: fmt.Sprint("m", len(list)), From: "romeo@example.net/x", To: account,
			Class: push.Class(r.IntN(3)),
		}
	}
	for len(list) < n {
		d := devices[r.IntN(len(devices))]
		switch k := r.IntN(20); {
		case k < 3 && !d.open:
			d.number++
			d.open, d.hibernating = true, false
			d.id.ID = fmt.Sprint(d.key.Node, "s", d.number)
			list = append(list,
				push.SessionOpen{Session: d.id, JID: d.id.Account + "/" + d.key.Node})
			if r.IntN(4) > 0 {
				list = append(list, push.PushEnable{Session: d.id, Key: d.key})
			}
		case k < 5 && d.open && !d.hibernating:
			d.hibernating = true
			list = append(list,
				push.HibernationStart{Session: d.id, Stanzas: []push.Stanza{stanza(d.id.Account)}})
		case k < 7 && d.hibernating:
			d.hibernating = false
			list = append(list, push.HibernationEnd{Session: d.id})
		case k < 8 && d.open:
			d.open, d.hibernating = false, false
			list = append(list, push.SessionClose{Session: d.id})
		case k < 9 && d.open && !d.hibernating:
			list = append(list,
				push.AckDelayed{Session: d.id, Stanzas: []push.Stanza{stanza(d.id.Account)}})
		case k == 9 && r.IntN(10) == 0:
			list = append(list,
				push.PushDisable{Session: push.SessionID{Account: d.id.Account}, Key: d.key})
		case k == 10:
			list = append(list, push.Offline{Account: d.id.Account, Stanza: stanza(d.id.Account)})
		default:
			st := stanza(d.id.Account)
			list = append(list, push.ArchiveAdded{Account: d.id.Account, Stanza: st})
			if d.hibernating {
				list = append(list, push.StanzaQueued{Session: d.id, Stanza: st})
			}
		}
	}
	return list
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
