package jetstream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// load sends messages to phones without a session until it is stopped. Several
// goroutines pass them to random processes.
type load struct {
	f        *fleet
	accounts []string
	mu       sync.Mutex
	accepted map[string]int
	n        atomic.Int64
	stop     chan struct{}
	once     sync.Once
	wg       sync.WaitGroup
}

func userAccount(i int) string { return fmt.Sprintf("user%d@example.com", i) }

// register adds a registration without a session to each account.
func (f *fleet) register(accounts []string) {
	sem := make(chan struct{}, 32)
	var wg sync.WaitGroup
	for i, a := range accounts {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			f.must(i, push.PushEnable{
				Session: push.SessionID{Account: a},
				Key:     push.Key{Service: "push.example.net", Node: "n1"},
			})
		})
	}
	wg.Wait()
}

func (f *fleet) load(accounts, goroutines int, pause time.Duration) *load {
	l := &load{f: f, accepted: make(map[string]int), stop: make(chan struct{})}
	f.t.Cleanup(l.halt)
	for i := range accounts {
		l.accounts = append(l.accounts, userAccount(i))
	}
	f.register(l.accounts)
	began := time.Now()
	for g := range goroutines {
		l.wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(g), 7))
			for {
				select {
				case <-l.stop:
					return
				case <-time.After(pause):
				}
				a := l.accounts[r.IntN(len(l.accounts))]
				id := fmt.Sprint("m", l.n.Add(1))
				first, at := r.IntN(len(f.procs)), time.Now()
				h := f.must(first, push.ArchiveAdded{
					Account: a, Stanza: push.Stanza{
						ID: id, From: "romeo@example.net/x", To: a, Class: push.ClassImportant,
					},
				})
				if h.Decision == "no-registration" {
					f.t.Errorf("a node (n%d or a later one) does not know the registration of %s, %v after the load began and %v after the call",
						first, a, time.Since(began), time.Since(at))
				}
				l.mu.Lock()
				l.accepted[a]++
				l.mu.Unlock()
			}
		})
	}
	return l
}

// halt stops the load.
func (l *load) halt() {
	l.once.Do(func() { close(l.stop) })
	l.wg.Wait()
}

// end stops the load and checks the result. Nothing may be lost. A message may
// only be sent twice if it was in flight when an owner ended.
func (l *load) end(t *testing.T) {
	t.Helper()
	l.halt()
	missing := func() (n int) {
		for a, want := range l.accepted {
			n += max(want-l.f.toldOf(a), 0)
		}
		return n
	}
	assert.Eventually(t, func() bool { return missing() == 0 }, time.Minute, 50*time.Millisecond)
	time.Sleep(time.Second)
	accepted, twice := 0, 0
	for a, want := range l.accepted {
		accepted += want
		twice += max(l.f.toldOf(a)-want, 0)
	}
	lost := missing()
	l.f.mu.Lock()
	defer l.f.mu.Unlock()
	slices.Sort(l.f.took)
	var worst time.Duration
	if len(l.f.took) > 0 {
		worst = l.f.took[len(l.f.took)-1]
	}
	t.Logf("events %d, accepted %d, publishes %d, stanzas twice %d (publishes sent again %d), lost %d; takeovers %d, longest %v",
		l.n.Load(), accepted, l.f.publishes, twice, l.f.resent, lost, len(l.f.took), worst)
	if lost > 0 {
		for a, want := range l.accepted {
			if got := l.f.told[a]; got < want {
				t.Logf("%s of partition %d: %d events accepted, %d notified", a,
					partition.Of(a, l.f.procs[0].cfg.Partitions), want, got)
			}
		}
		for _, p := range l.f.procs {
			st, err := p.status()
			if err != nil {
				continue
			}
			for _, ps := range st.Partitions {
				if ps.Owned || ps.Phase != "idle" || ps.Err != "" {
					t.Logf("%s %+v", p.cfg.Name, ps)
				}
			}
		}
	}
	assert.Zero(t, lost, "number of lost messages")
	if l.f.resent == 0 {
		assert.Zero(t, twice,
			"messages were published twice, although nothing was in flight when an owner ended")
	}
}

// TestKill kills whole processes one after another, like kill -9. No accepted
// event may be lost. A phone that was connected to the killed process must be
// notified within ten seconds.
func TestKill(t *testing.T) {
	t.Parallel() // mostly waits for leases and elections
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(200, 4, 5*time.Millisecond)
	var times []time.Duration
	for round := range rounds(50) {
		victim := round % len(f.procs)
		account := fmt.Sprintf("victim%d@example.com", round)
		id := push.SessionID{Account: account, ID: "s1"}
		f.procs[victim].must(t, push.SessionOpen{Session: id, JID: account + "/phone"})
		f.procs[victim].must(t, push.PushEnable{Session: id, Key: phone})
		time.Sleep(200 * time.Millisecond)
		f.procs[victim].kill()
		at := time.Now()
		h := f.must((victim+1)%3, push.ArchiveAdded{
			Account: account, Stanza: push.Stanza{
				ID: "call", From: "romeo@example.net/x", To: account, Class: push.ClassImportant,
			},
		})
		require.NotEqual(t, "no-registration", h.Decision, "a node does not know the registration")
		require.Eventually(t, func() bool {
			return f.toldOf(account) > 0
		}, time.Minute, 10*time.Millisecond,
			"round %d: the phone of the killed node was not notified", round)
		took := time.Since(at)
		times = append(times, took)
		t.Logf("round %d: %s killed, its phone notified after %v", round, f.procs[victim].cfg.Name,
			took.Round(10*time.Millisecond))
		f.procs[victim].start()
		f.owned()
	}
	l.end(t)
	slices.Sort(times)
	t.Logf("time from kill to notification: median %v, longest %v", times[len(times)/2],
		times[len(times)-1])
	if !testenv.Full {
		return // the speed depends more on the machine than on the code
	}
	// About 10 s on an idle machine, because the NATS servers need up to 9 s
	// for an election.
	assert.Less(t, times[len(times)-1], 20*time.Second)
}

// TestKillSingle kills a single process with an embedded server, between a
// Decision and its publish, and between a publish and its reply. Nothing may be
// lost.
func TestKillSingle(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1, func(c *childConfig) { c.Lease = time.Second }, nil)
	f.start()
	f.owned()
	f.slow.Store(int64(50 * time.Millisecond)) // so that a publish is always in flight
	l := f.load(50, 4, time.Millisecond)
	for range rounds(12) {
		time.Sleep(700 * time.Millisecond)
		f.procs[0].kill()
		f.procs[0].start()
		f.owned()
	}
	l.end(t)
}

// TestStop suspends a process for longer than the lease. When it continues, it
// must not change what the next owner has decided.
func TestStop(t *testing.T) {
	t.Parallel() // mostly waits for leases and elections
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	f.slow.Store(int64(30 * time.Millisecond)) // so that a publish is always in flight
	l := f.load(200, 4, 5*time.Millisecond)
	for round := range rounds(5) {
		p := f.procs[round%3]
		p.signal(syscall.SIGSTOP)
		time.Sleep(7 * time.Second)
		p.signal(syscall.SIGCONT)
		time.Sleep(2 * time.Second)
		f.owned()
	}
	l.end(t)
}

// TestOverloadedNodes simulates overloaded machines. Each process is suspended
// most of the time. The nodes must wait for late replies, and nothing may be
// lost.
func TestOverloadedNodes(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(50, 2, 10*time.Millisecond)
	before := l.n.Load()
	for end := time.Now().Add(8 * time.Second); time.Now().Before(end); {
		for _, p := range f.procs {
			p.signal(syscall.SIGSTOP)
		}
		time.Sleep(200 * time.Millisecond)
		for _, p := range f.procs {
			p.signal(syscall.SIGCONT)
		}
		time.Sleep(20 * time.Millisecond)
	}
	t.Logf("%d events accepted meanwhile", l.n.Load()-before)
	f.owned()
	l.end(t)
}
