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
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// This file tests nodes that work together, join and leave.

// A Node implements the interfaces that pushhttp requires of an Engine and of a
// cluster.
var (
	_ pushhttp.Engine  = (*Node)(nil)
	_ pushhttp.Cluster = (*Node)(nil)
)

// TestEventWithoutRegistration checks that such an event stays on its node.
func TestEventWithoutRegistration(t *testing.T) {
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll)
	// A new node does not know yet that the account has no registrations.
	require.Eventually(t, func() bool {
		return handle(t, n, message("m0")).Reason == push.ReasonNoRegistration
	}, time.Minute, 100*time.Millisecond)
	assert.EqualValues(t, 1, n.Status().Kept)
}

// TestWrongUse checks that wrong use returns an error at once, as with an
// Engine. Such events do not count as accepted, and cause no panic.
func TestWrongUse(t *testing.T) {
	t.Parallel()
	conn := restrictedConn(t)
	n := join(t, conn, "a", acceptAll)
	var nobody *push.Offline
	for name, ev := range map[string]push.Event{
		"nil": nil, "a pointer": &push.Offline{Account: juliet}, "a nil pointer": nobody,
		"no account":                      push.Ping{},
		"no session":                      push.SessionOpen{Session: session("")},
		"no service":                      push.PushEnable{Session: session("s1")},
		"AffiliationNone without service": push.AffiliationNone{Account: juliet},
	} {
		_, err := n.Handle(t.Context(), ev)
		require.ErrorIs(t, err, push.ErrEvent, name)
	}
	assert.Zero(t, n.Status().Accepted)
	assert.Zero(t, n.Status().Appends)

	var none context.Context
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	_, err := n.Handle(none, push.PushEnable{Session: session("s1"), Key: phone})
	require.NoError(t, err)
	st, err := n.Inspect(none, juliet)
	require.NoError(t, err)
	assert.Len(t, st.Registrations, 1)
	st, err = n.Inspect(none, "")
	require.NoError(t, err)
	assert.Empty(t, st.Registrations)
	sum, err := n.Export(none, push.NewMemoryStore())
	require.NoError(t, err)
	assert.Equal(t, 1, sum)

	for _, unmade := range []*Node{nil, {}} {
		_, err := unmade.Handle(t.Context(), message("m1"))
		require.ErrorIs(t, err, push.ErrClosed)
		_, err = unmade.Inspect(t.Context(), juliet)
		require.ErrorIs(t, err, push.ErrClosed)
		_, err = unmade.Import(t.Context(), push.NewMemoryStore(), nil)
		require.ErrorIs(t, err, push.ErrClosed)
		_, err = unmade.Export(t.Context(), push.NewMemoryStore())
		require.ErrorIs(t, err, push.ErrClosed)
		assert.Empty(t, unmade.Status())
		assert.Empty(t, unmade.Services())
		assert.Empty(t, unmade.Hooks())
		assert.Empty(t, unmade.Host())
		assert.Empty(t, unmade.Owner(juliet))
		assert.Empty(t, unmade.Policy())
		require.NoError(t, unmade.Close(t.Context()))
	}
	require.NoError(t, n.Close(none))
	_, err = n.Handle(none, message("m1"))
	require.ErrorIs(t, err, push.ErrClosed)
	for _, unmade := range []*embedded.Server{nil, {}} {
		assert.Nil(t, unmade.Conn())
		unmade.Close()
	}
}

func TestSeveralNodes(t *testing.T) {
	t.Parallel()
	svc := new(double.Publisher)
	conn := restrictedConn(t)
	var nodes []*Node
	for i := range 3 {
		nodes = append(nodes, join(t, conn, fmt.Sprint("n", i), svc))
	}
	a, b, c := nodes[0], nodes[1], nodes[2]
	logIn(t, a)
	// The other node knows at once that there is a registration with a
	// connected session.
	handle(t, b, message("m1"))
	handle(t, a, push.HibernationStart{Session: session("s1")})
	handle(t, c, message("m2"))
	handle(t, a, push.StanzaQueued{Session: session("s1"), Stanza: message("m2").Stanza})
	assert.Equal(t, 1, awaitSent(t, svc, 1).Count)
	// The session is resumed at b, and continues there.
	handle(t, b, push.HibernationEnd{Session: session("s1")})
	handle(t, a, message("m3"))
	handle(t, b, push.SessionClose{Session: session("s1")})
	handle(t, c, message("m3"))
	handle(t, c, message("m3"))
	assert.Equal(t, 1, awaitSent(t, svc, 2).Count)
	// The owner has decided all events when it answers a later one.
	handle(t, c, push.PushDisable{Session: session(""), Service: "other.example"})
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, n := range nodes {
			assert.Empty(c, waitingAccounts(t, n))
		}
	}, time.Minute, 10*time.Millisecond)
	assert.Len(t, svc.Published(), 2)

	// All nodes name the one that has Juliet's registration.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, n := range nodes {
			counts, err := n.Count(t.Context())
			require.NoError(c, err)
			for _, asked := range nodes {
				named := asked.Owner(juliet) == n.Status().Node
				assert.Equal(c, counts != push.RegistrationCounts{}, named)
			}
		}
	}, time.Minute, 50*time.Millisecond)
}

// TestJoinAndLeave starts and closes nodes under load, also in the middle of
// takeovers. Nothing may be lost or published twice.
func TestJoinAndLeave(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	svc := new(double.Publisher)
	conn := restrictedConn(t)
	// The lease must be long enough for a busy machine. Another test covers
	// nodes that count as dead by mistake.
	quick := func(c *Config) { c.Push.Policy.MinInterval, c.Lease = -1, 6*time.Second }
	nodes := []*Node{join(t, conn, "n0", svc, quick), join(t, conn, "n1", svc, quick)}
	var mu sync.RWMutex
	pick := func(i int) *Node {
		mu.RLock()
		defer mu.RUnlock()
		return nodes[i%len(nodes)]
	}
	const accounts = 40
	for i := range accounts {
		handle(t, pick(i), enable(userAccount(i)))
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
				ev := messageTo(userAccount(i), fmt.Sprint(g, "-", n))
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
	rounds := 4
	if testenv.Full {
		rounds = 16
	}
	for round := range rounds {
		n := join(t, conn, fmt.Sprint("x", round), svc, quick)
		mu.Lock()
		nodes = append(nodes, n)
		mu.Unlock()
		// A new node participates after half a lease, and takes its partitions
		// an eighth of a lease later. It leaves before or during that, or another
		// node leaves.
		time.Sleep(3*time.Second + time.Duration(round%4)*380*time.Millisecond)
		mu.Lock()
		if round%2 == 0 {
			slices.Reverse(nodes)
		}
		leaving := nodes[0]
		nodes = nodes[1:]
		mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		require.NoError(t, leaving.Close(ctx))
		cancel()
	}
	close(stop)
	wg.Wait()
	require.Eventually(t, func() bool {
		for i := range accounts {
			if svc.Accepted(userAccount(i)) < int(accepted[i].Load()) {
				return false
			}
		}
		return true
	}, time.Minute, 50*time.Millisecond, "notifications were lost")
	time.Sleep(time.Second)
	for i := range accounts {
		assert.EqualValues(t, accepted[i].Load(), svc.Accepted(userAccount(i)), userAccount(i))
	}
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
	testenv.Long(t)
	t.Parallel()
	traces := map[string][]push.Event{
		"recording of Prosody": recording(t), "random 1": randomEvents(1, 1500),
	}
	traces["random 2"] = randomEvents(2, 1500)
	traces["a node comes back"] = comingBackTwice()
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
			e, err := push.New(push.Config{
				Host: "example.com", Store: push.NewMemoryStore(),
				Publisher: acceptAll, Policy: policy, Observer: one.observer(),
			})
			require.NoError(t, err)
			playOnEngine(t, events, e)
			conn := restrictedConn(t)
			nodes := playOnThree(t, events, func(i int) *Node {
				return join(t, conn, fmt.Sprint("n", i), acceptAll, func(c *Config) {
					c.Push.Policy = policy
					c.Push.Observer = three.observer()
					c.Wait = true
					c.Lease = 10 * time.Second
				})
			})
			assert.ElementsMatch(t, julietsSessions(t, e), julietsSessions(t, nodes[0]))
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

// playOnEngine passes the events to e, and sets whileAway.want.
func playOnEngine(t *testing.T, events []push.Event, e *push.Engine) {
	for _, ev := range events {
		away, isAway := ev.(*whileAway)
		if isAway {
			ev = away.Event
		}
		_, err := e.Handle(t.Context(), ev)
		require.NoError(t, err)
		if isAway {
			away.want = julietsSessions(t, e)
		}
	}
}

// playOnThree starts three nodes, and passes each event to a random one.
func playOnThree(t *testing.T, events []push.Event, start func(int) *Node) []*Node {
	nodes := []*Node{start(0), start(1), start(2)}
	r := rand.New(rand.NewPCG(7, 7))
	// A session belongs to one node, but may be resumed at another one.
	home := map[push.SessionID]int{oldPhone: 0, sleepingTablet: 0}
	for _, ev := range events {
		id := ev.Subject()
		if away, ok := ev.(*whileAway); ok {
			require.NoError(t, closeWithin(t, nodes[0], time.Minute))
			areLost := func() bool { return len(julietsSessions(t, nodes[1])) == 0 }
			require.Eventually(t, areLost, time.Minute, 50*time.Millisecond)
			home[id] = 1
			handle(t, nodes[1], away.Event)
			nodes[0] = start(0)
			for _, ev := range away.kept {
				handle(t, nodes[0], ev)
			}
			assert.ElementsMatch(t, away.want, julietsSessions(t, nodes[0]))
			continue
		}
		n := r.IntN(3)
		_, resumed := ev.(push.HibernationEnd)
		if at, ok := home[id]; ok && id.ID != "" && !resumed {
			n = at
		}
		home[id] = n
		handle(t, nodes[n], ev)
	}
	return nodes
}

// whileAway is an event that happens while the first node restarts. An Engine
// keeps running.
type whileAway struct {
	push.Event
	kept []push.Event         // with which the node's server restores its sessions
	want []push.SessionStatus // the sessions that the Engine has afterwards
}

// These sessions are on the first node.
var (
	oldPhone       = session("old phone")
	sleepingTablet = session("tablet")
)

// comingBackTwice returns a story in which Juliet's phone logs in while the
// node of its old session is away. Her tablet sleeps in a room on that node,
// with "do not disturb". TestNodeComesBack in package parity lets a node hang.
func comingBackTwice() []push.Event {
	dnd := push.SessionPresence{Session: sleepingTablet, DoNotDisturb: true}
	list := []push.Event{
		push.SessionOpen{Session: sleepingTablet, Client: "tablet"},
		push.PushEnable{Session: sleepingTablet, Service: phone.Service, Node: "n2"},
		dnd,
		push.HibernationStart{Session: sleepingTablet, InRoom: push.FactYes},
	}
	kept := []push.Event{
		push.SessionRestored{Session: oldPhone, Client: "phone"},
		push.SessionRestored{
			Session: sleepingTablet, Client: "tablet",
			Hibernated: true, Extended: true, InRoom: push.FactYes,
		},
		dnd,
	}
	for _, id := range []string{"1", "2"} {
		list = append(list,
			push.SessionOpen{Session: oldPhone, Client: "phone"},
			push.PushEnable{Session: oldPhone, Key: phone},
			&whileAway{Event: push.SessionOpen{Session: session(id), Client: "phone"}, kept: kept},
			push.HibernationStart{Session: oldPhone},
			push.StanzaQueued{Session: oldPhone, Stanza: message(id).Stanza},
			push.StanzaQueued{Session: sleepingTablet, Stanza: message(id).Stanza},
			// Only the room keeps the tablet's session extended after an alert.
			push.SessionPresence{Session: sleepingTablet},
			push.StanzaQueued{Session: sleepingTablet, Stanza: message("alert" + id).Stanza},
			push.SessionClose{Session: oldPhone},
			push.SessionClose{Session: session(id)},
			dnd)
	}
	return list
}

type accountInspector interface {
	Inspect(ctx context.Context, account string) (push.AccountStatus, error)
}

func julietsSessions(t *testing.T, in accountInspector) []push.SessionStatus {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	st, err := in.Inspect(ctx, juliet)
	assert.NoError(t, err)
	return st.Sessions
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

// TestCloseWhileReading closes a node during a takeover. The node first reads
// the log, so that it can release the partition. That can take long, and must
// not count as a log that does not answer.
func TestCloseWhileReading(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := fakeNode(t.Context(), nil)
		n.members.init(partition.Origin{Node: "a"}, &Config{Lease: time.Second}, nil)
		l := newLocalPartition(n, 0, partition.Origin{Node: "a"}, &partition.Config{})
		n.partitions = []*localPartition{l}
		l.phase.Store(int32(partition.PhaseReading))
		go func() {
			for range 60 {
				time.Sleep(timing.Leave / 2)
				n.counts.read.Add(1)
			}
			l.phase.Store(int32(partition.PhaseIdle))
		}()
		require.NoError(t, n.handOver(t.Context()))
		assert.True(t, l.idle())
		l.phase.Store(int32(partition.PhaseReading))
		require.NoError(t, n.handOver(t.Context()), "the last node has nobody to hand over to")
		assert.False(t, l.idle())
	})
}

// TestHandleWhileClosing passes an event to a node that is closed at the same
// moment. Handle has not noticed that yet, and must not wait for ever.
func TestHandleWhileClosing(t *testing.T) {
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	require.NoError(t, n.Close(t.Context()))
	n.closed.Store(false)
	defer n.closed.Store(true)
	n.storage.full.Store(new(storageUsage)) // events wait
	got := make(chan error, 1)
	go func() {
		// Other events of an account without registrations may skip the log.
		_, err := n.Handle(context.Background(), push.PushEnable{
			Session: push.SessionID{Account: "juliet@example.com"},
			Service: "push.example.net",
		})
		got <- err
	}()
	select {
	case err := <-got:
		require.Error(t, err)
	case <-time.After(time.Minute):
		require.FailNow(t, "Handle does not return")
	}
}

// TestCloseDuringHook closes a node while an Observer hangs. Close must return
// soon after its context has ended, whatever HookTimeout is.
func TestCloseDuringHook(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	end, called := make(chan struct{}), make(chan struct{}, 1)
	n := join(t, restrictedConn(t), "a", acceptAll, func(c *Config) {
		c.Push.HookTimeout = 50 * time.Second
		c.Push.Observer = &push.Observer{Decided: func(uint64, time.Time, push.Event,
			*push.Decision, time.Duration) {
			called <- struct{}{}
			<-end
		}}
	})
	t.Cleanup(func() { close(end) })
	_, err := n.Handle(t.Context(), message("m1"))
	require.NoError(t, err)
	<-called
	// A later deadline would race with timing.Leave, after which the last node
	// closes without an error.
	require.ErrorIs(t, closeWithin(t, n, 0), context.DeadlineExceeded)
}

// TestCloseWhileAnnouncing closes a node that waits until it knows all other
// nodes. Close must not wait for that, and the node must confirm nothing.
func TestCloseWhileAnnouncing(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	answers, err := n.conn.SubscribeSync(n.names.node("a", "answer"))
	require.NoError(t, err)
	// With the lease of this node, the log has answered only recently.
	other := partition.Origin{Node: "b", Incarnation: 1}
	n.members.receive(&partition.Heartbeat{Origin: other, Lease: time.Hour, Leaving: true})
	result := make(chan error, 1)
	go func() {
		_, err := n.Handle(t.Context(), enable(juliet))
		result <- err
	}()
	isWritten := func() bool { return n.registered(juliet) }
	require.Eventually(t, isWritten, time.Minute, time.Millisecond)

	require.Error(t, closeWithin(t, n, 0))
	require.ErrorIs(t, <-result, push.ErrClosed)
	require.NoError(t, n.conn.FlushTimeout(time.Minute))
	sent, _, err := answers.Pending()
	require.NoError(t, err)
	assert.Zero(t, sent)
}

// TestCloseWhilePinging closes a node that waits for a hanging node.
func TestCloseWhilePinging(t *testing.T) {
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll, func(c *Config) { c.Lease = time.Hour })
	pings, err := n.conn.SubscribeSync(n.names.node("b", "here"))
	require.NoError(t, err)
	last := &partition.Heartbeat{Node: "b", Incarnation: 1}
	n.members.ReceiveHeartbeat(time.Now().Add(-time.Hour), last)
	n.work.Go(n.pingSilent)
	_, err = pings.NextMsg(time.Minute)
	require.NoError(t, err)
	_ = closeWithin(t, n, 0)
}
