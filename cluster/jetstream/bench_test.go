package jetstream

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// taker is implemented by an Engine and a Node.
type taker interface {
	Handle(ctx context.Context, ev push.Event) (push.Decision, error)
}

var syncEvery = flag.Duration("sync-every", 0, "embedded.Config.SyncEvery in benchmarks")

// benchCluster starts servers and nodes in this process.
func benchCluster(b *testing.B, servers int, wait bool, host push.Config) []*Node {
	b.Helper()
	addrs := freeAddrs(servers)
	nodes := make([]*Node, servers)
	running := make([]*embedded.Server, servers)
	// Close all nodes before the first server, because a node needs most of the
	// servers to hand over its partitions.
	b.Cleanup(func() {
		var wg sync.WaitGroup
		for _, n := range nodes {
			if n != nil {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
					defer cancel()
					_ = n.Close(ctx)
				})
			}
		}
		wg.Wait()
		for _, s := range running {
			if s != nil {
				s.Close()
			}
		}
	})
	var wg sync.WaitGroup
	for i := range servers {
		wg.Go(func() {
			cfg := embedded.Config{Dir: b.TempDir(), Node: fmt.Sprint("n", i), SyncEvery: *syncEvery}
			if servers > 1 {
				cfg.Cluster, cfg.Routes, cfg.Secret = addrs[i], addrs, "s3cret"
			}
			srv, err := embedded.Start(cfg)
			if !assert.NoError(b, err) {
				return
			}
			running[i] = srv
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			nodes[i], err = Join(ctx, Config{
				Conn: srv.Conn(), Node: cfg.Node, Wait: wait, Push: host,
			})
			assert.NoError(b, err)
		})
	}
	wg.Wait()
	if b.Failed() {
		b.FailNow()
	}
	// Wait until each partition has its final owner, so that none moves during
	// the measurement.
	for settled := 0; settled < 64; {
		time.Sleep(50 * time.Millisecond)
		settled = 0
		for _, n := range nodes {
			st := n.Status()
			for _, p := range st.Partitions {
				if p.Owned && p.Owner == st.Node && len(st.Nodes) == servers {
					settled++
				}
			}
		}
	}
	return nodes
}

var silent = push.Config{Host: "example.com", Publisher: acceptAll}

const benchAccounts = 2000

// live creates accounts with a connected phone. Their events cause no
// notifications, like most events on a real server.
func live(b *testing.B, t func(i int) taker) {
	b.Helper()
	var wg sync.WaitGroup
	sem := make(chan struct{}, 64)
	for i := range benchAccounts {
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			id := push.SessionID{Account: userAccount(i), ID: "s1"}
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			_, err := t(i).Handle(ctx, push.SessionOpen{Session: id, JID: id.Account + "/phone"})
			assert.NoError(b, err)
			_, err = t(i).Handle(ctx, push.PushEnable{Session: id, Key: phone})
			assert.NoError(b, err)
		})
	}
	wg.Wait()
}

// benchRun is part of all IDs, so that no stanza repeats one from an earlier
// run.
var benchRun int

func benchEvent(i int) push.Event {
	a := userAccount(i % benchAccounts)
	return push.ArchiveAdded{Account: a, Stanza: push.Stanza{
		ID:   fmt.Sprintf("b2f0c7d4-7f5e-4d6e-%04d-%012d", benchRun, i),
		From: "romeo@example.net/orchard", To: a, Class: push.ClassImportant,
	}}
}

// drive passes b.N events to t from many goroutines, and reports the latencies.
func drive(b *testing.B, goroutines int, t func(i int) taker) {
	b.Helper()
	benchRun++
	var next atomic.Int64
	took := make([][]time.Duration, goroutines)
	b.ResetTimer()
	var wg sync.WaitGroup
	for g := range goroutines {
		wg.Go(func() {
			for {
				i := int(next.Add(1)) - 1
				if i >= b.N {
					return
				}
				start := time.Now()
				_, err := t(i).Handle(context.Background(), benchEvent(i))
				if !assert.NoError(b, err) {
					return
				}
				took[g] = append(took[g], time.Since(start))
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	all := slices.Concat(took...)
	slices.Sort(all)
	if len(all) > 0 {
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), "p50-µs")
		b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), "p99-µs")
	}
}

// BenchmarkEvents measures the events per second that a cluster accepts and
// decides, and the latency of Handle. It also measures a plain Engine. The
// callers pass events as fast as possible. With many callers, more events share
// an append to the log. In the mode "wait", each caller waits for the Decision.
//
// On two cores with -benchtime 20000x, besides the rates in docs/figures.md:
//
//	                                   one node     three nodes  plain Engine
//	events a second, 32 callers        14,300       9,500        324,000
//	the Decision, 8 callers: p50, p99  0.6, 3.4 ms  2.2, 8.7 ms
//	bytes of an event in each log      121 to 138   124 to 153
func BenchmarkEvents(b *testing.B) {
	b.Run("engine", func(b *testing.B) {
		cfg := silent
		cfg.Store = push.NewMemoryStore()
		e, err := push.New(cfg)
		require.NoError(b, err)
		live(b, func(int) taker { return e })
		used := testenv.ProcessorTime(b)
		drive(b, 32, func(int) taker { return e })
		b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "events/s")
		spent := testenv.ProcessorTime(b) - used
		b.ReportMetric(float64(spent.Nanoseconds())/1e3/float64(b.N), "cpu-µs/event")
	})
	for _, servers := range []int{1, 3} {
		for _, wait := range []bool{false, true} {
			mode, callers := "full", []int{2048, 512, 32, 1}
			if wait {
				mode, callers = "wait", []int{8}
			}
			// The function runs once, and uses the cluster for all its
			// benchmarks.
			b.Run(fmt.Sprintf("nodes=%d,%s", servers, mode), func(b *testing.B) {
				nodes := benchCluster(b, servers, wait, silent)
				at := func(i int) taker { return nodes[i%servers] }
				live(b, at)
				for _, n := range callers {
					b.Run(fmt.Sprint("callers=", n), func(b *testing.B) {
						measure(b, nodes, n, at)
					})
				}
			})
		}
	}
}

func measure(b *testing.B, nodes []*Node, goroutines int, at func(i int) taker) {
	b.Helper()
	sum := func() (s Status) {
		for _, n := range nodes {
			st := n.Status()
			s.Decided += st.Decided
			s.Appends += st.Appends
			s.Bytes += st.Bytes
			s.Accepted += st.Accepted
		}
		return s
	}
	before, used := sum(), testenv.ProcessorTime(b)
	start := time.Now()
	drive(b, goroutines, at)
	accepted := time.Since(start)
	for sum().Decided-before.Decided < int64(b.N) {
		if time.Since(start) > time.Minute {
			b.Fatal("not all events were decided within a minute; a partition may have moved")
		}
		time.Sleep(time.Millisecond)
	}
	decided := time.Since(start)
	after := sum()
	spent := testenv.ProcessorTime(b) - used
	b.ReportMetric(float64(spent.Nanoseconds())/1e3/float64(b.N), "cpu-µs/event")
	b.ReportMetric(float64(b.N)/accepted.Seconds(), "accepted/s")
	b.ReportMetric(float64(b.N)/decided.Seconds(), "decided/s")
	b.ReportMetric(float64(after.Appends-before.Appends)/float64(b.N), "appends/event")
	b.ReportMetric(float64(after.Bytes-before.Bytes)/float64(b.N), "bytes/event")
}

// BenchmarkRinging measures the events per second that a cluster accepts,
// decides and publishes, if each event notifies a phone and the Publisher
// returns at once. In the mode "full", 512 goroutines pass events as fast as
// possible. In the mode "calm", each node gets 1,100 events per second. In the
// mode "quiet", the whole cluster gets ten, and in the mode "idle" none.
//
// On two cores with -benchtime 20000x, where the processor time is that of all
// nodes and NATS servers:
//
//	                                        one node       three nodes
//	calm: from Handle to publish, p50, p99  0.5, 38 ms     13, 152 ms
//	quiet: the same                         0.8, 1.2 ms    1.9, 3.1 ms
//	quiet: processor time                   6% of a core   14% of a core
//	idle: the same                          4% of a core   9% of a core
func BenchmarkRinging(b *testing.B) {
	for _, servers := range []int{1, 3} {
		b.Run(fmt.Sprintf("nodes=%d", servers), func(b *testing.B) {
			r := &rings{since: make(map[string]time.Time)}
			nodes := benchCluster(b, servers, false, push.Config{
				Host: "example.com", Publisher: r, Policy: push.Policy{MinInterval: -1},
			})
			at := func(i int) taker { return nodes[i%servers] }
			live(b, at)
			for i := range benchAccounts {
				_, err := at(i).Handle(b.Context(), push.SessionClose{
					Session: push.SessionID{Account: userAccount(i), ID: "s1"},
				})
				require.NoError(b, err)
			}
			// Notify each phone once before, because the first success of a day
			// is written to the registration.
			r.begin(b)
			for i := range benchAccounts {
				_, err := at(i).Handle(b.Context(), benchEvent(i))
				require.NoError(b, err)
			}
			r.wait(b, benchAccounts)
			b.Run("full", func(b *testing.B) {
				r.begin(b)
				measure(b, nodes, 512, at)
				r.end(b, b.N)
			})
			b.Run("calm", func(b *testing.B) { r.pace(b, b.N, 1100*servers, at) })
			b.Run("quiet", func(b *testing.B) { r.pace(b, min(b.N, 100), 10, at) })
			b.Run("idle", func(b *testing.B) {
				r.begin(b)
				time.Sleep(time.Duration(min(b.N, 10)) * time.Second)
				r.reportLoad(b)
			})
		})
	}
}

// pace raises events at a fixed rate per second, and reports the time from
// Handle to the publish.
func (r *rings) pace(b *testing.B, events, rate int, at func(i int) taker) {
	r.begin(b)
	var wg sync.WaitGroup
	for i := range events {
		time.Sleep(time.Until(r.began.Add(time.Duration(i) * time.Second / time.Duration(rate))))
		wg.Go(func() {
			r.raised(userAccount(i % benchAccounts))
			_, err := at(i).Handle(context.Background(), benchEvent(i))
			assert.NoError(b, err)
		})
	}
	wg.Wait()
	r.end(b, events)
	r.reportLoad(b)
	b.ReportMetric(float64(r.took[len(r.took)/2].Microseconds()), "p50-µs")
	b.ReportMetric(float64(r.took[len(r.took)*99/100].Microseconds()), "p99-µs")
}

// reportLoad reports how much of one core was used since begin.
func (r *rings) reportLoad(b *testing.B) {
	spent := testenv.ProcessorTime(b) - r.used
	b.ReportMetric(100*spent.Seconds()/time.Since(r.began).Seconds(), "%core")
}

// rings is a Publisher that counts the events of its notifications, and
// measures the time since they were raised.
type rings struct {
	mu    sync.Mutex
	num   int
	since map[string]time.Time // time of the account's oldest event without a notification
	took  []time.Duration
	began time.Time
	used  time.Duration
}

func (r *rings) raised(account string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.since[account].IsZero() {
		r.since[account] = time.Now()
	}
}

func (r *rings) Publish(_ context.Context, n *push.Notification) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.num += n.Count
	if since := r.since[n.Account]; !since.IsZero() {
		r.took = append(r.took, time.Since(since))
		delete(r.since, n.Account)
	}
	return nil
}

func (r *rings) begin(b *testing.B) {
	r.mu.Lock()
	defer r.mu.Unlock()
	benchRun++
	r.num = 0
	r.took = nil
	r.began = time.Now()
	r.used = testenv.ProcessorTime(b)
}

// wait waits until want events have caused notifications.
func (r *rings) wait(b *testing.B, want int) {
	b.Helper()
	for rung := 0; rung < want; time.Sleep(time.Millisecond) {
		r.mu.Lock()
		rung = r.num
		r.mu.Unlock()
		if time.Since(r.began) > time.Minute {
			b.Fatalf("%d of %d events notified a phone", rung, want)
		}
	}
}

func (r *rings) end(b *testing.B, events int) {
	b.Helper()
	r.wait(b, events)
	b.ReportMetric(float64(events)/time.Since(r.began).Seconds(), "rung/s")
	spent := testenv.ProcessorTime(b) - r.used
	b.ReportMetric(float64(spent.Nanoseconds())/1e3/float64(events), "cpu-µs/rung")
	slices.Sort(r.took)
}

// BenchmarkKept measures events of accounts without registrations. Such events
// do not leave the node, so one takes only 0.5 µs.
func BenchmarkKept(b *testing.B) {
	n := benchCluster(b, 1, false, silent)[0]
	ev := push.ArchiveAdded{
		Account: "nobody@example.com", Stanza: push.Stanza{ID: "m1", To: "nobody@example.com"},
	}
	for n.Status().Kept == 0 { // a new node does not know yet that the account has no registrations
		_, err := n.Handle(b.Context(), ev)
		require.NoError(b, err)
		time.Sleep(50 * time.Millisecond)
	}
	before := n.Status()
	b.ReportAllocs()
	for b.Loop() {
		_, err := n.Handle(b.Context(), ev)
		if !assert.NoError(b, err) {
			return
		}
	}
	if st := n.Status(); st.Accepted != before.Accepted || st.Appends-before.Appends > 64 {
		b.Fatalf("events of an account without registrations left the node: %+v", st)
	}
}
