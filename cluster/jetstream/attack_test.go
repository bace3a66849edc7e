package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

func joinErr(t *testing.T, within time.Duration, conn *nats.Conn, name string,
	change ...func(*Config)) error {
	t.Helper()
	cfg := Config{
		Conn: conn, Node: name, Partitions: 8, Lease: 2 * time.Second,
		Push: push.Config{Host: "example.com", Publisher: newService()},
	}
	for _, c := range change {
		c(&cfg)
	}
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	n, err := Join(ctx, cfg)
	if err == nil {
		_ = n.Close(ctx)
	}
	return err
}

// TestJoinNameInUse checks that a node cannot join with the name of another
// node, and that the other node continues.
func TestJoinNameInUse(t *testing.T) {
	t.Parallel()
	svc := newService()
	srv := start(t, embedded.Config{})
	n := join(t, srv, "a", svc)
	err := joinErr(t, time.Minute, srv.Conn(), "a")
	require.ErrorIs(t, err, ErrName)
	assert.ErrorContains(t, err, `"a" has been running since 20`)
	handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
	handle(t, n, message("m1"))
	svc.next(t, time.Minute)
	assert.False(t, n.Status().Outdated)
}

// TestJoinDifferentPartitions checks that a node cannot join if its settings do
// not match those of the cluster.
func TestJoinDifferentPartitions(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	join(t, srv, "a", newService())
	err := joinErr(t, time.Minute, srv.Conn(), "b", func(c *Config) {
		c.Partitions = 16
	})
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "number of partitions cannot be changed")
}

// TestJoinDifferentReplicas checks that the first node determines the number of
// copies. A node with another setting joins, and logs the difference.
func TestJoinDifferentReplicas(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	join(t, srv, "a", newService())
	var out syncBuffer
	require.NoError(t, joinErr(t, 30*time.Second, srv.Conn(), "b", func(c *Config) {
		c.Replicas, c.Push.Logger = 3, slog.New(slog.NewTextHandler(&out, nil))
	}))
	assert.Contains(t, out.String(), "copies=1 configured=3")
}

// TestJoinBadConnection checks that the error for an unsuitable connection
// differs from the error for an unavailable log.
func TestJoinBadConnection(t *testing.T) {
	skipShort(t)
	t.Parallel()
	c := dial(t, ownNATS(t, func(o *server.Options) { o.JetStream = false }))
	// Join tries until its time is up. On a busy machine, that can be before
	// the first answer.
	var err error
	for within := time.Second; within < time.Minute; within *= 2 {
		err = joinErr(t, within, c, "a")
		if !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, nats.ErrTimeout) {
			break
		}
	}
	require.ErrorIs(t, err, ErrUnreachable)
	assert.ErrorContains(t, err, "NATS has no JetStream, or it is not ready")
	c.Close()
	err = joinErr(t, time.Minute, c, "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "is closed")

	forbidden := ownNATS(t, func(o *server.Options) {
		o.Users = []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{
			Publish: &server.SubjectPermission{Allow: []string{"push.>"}},
		}}}
	})
	err = joinErr(t, time.Minute, dial(t, forbidden, nats.UserInfo("u", "p")), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "lacks a permission")
}

// TestJoinSameNameConcurrently lets two nodes join with the same name at the
// same time. The later one continues. The other one gets an error from Join or
// from its next event.
func TestJoinSameNameConcurrently(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	type joined struct {
		n   *Node
		err error
	}
	got := make(chan joined, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for range 2 {
		go func() {
			n, err := Join(ctx, Config{
				Conn: srv.Conn(), Node: "a", Partitions: 4, Lease: time.Second,
				Push: push.Config{Host: "example.com", Publisher: newService()},
			})
			got <- joined{n, err}
		}()
	}
	var nodes []*Node
	refused := 0
	for range 2 {
		j := <-got
		if j.err != nil {
			require.ErrorIs(t, j.err, ErrName)
			refused++
			continue
		}
		t.Cleanup(func() { _ = j.n.Close(context.Background()) })
		nodes = append(nodes, j.n)
	}
	require.NotEmpty(t, nodes, "no node joined")
	require.Eventually(t, func() bool {
		left := refused
		for _, n := range nodes {
			if _, err := n.Handle(ctx, push.PushEnable{
				Session: push.SessionID{Account: juliet}, Key: phone,
			}); errors.Is(err, ErrName) {
				left++
			} else {
				require.NoError(t, err)
			}
		}
		return left == 1
	}, time.Minute, 100*time.Millisecond, "want exactly one node with ErrName")
}

// TestJoinUnusableStreams checks that Join returns an error at once if a stream
// or bucket in NATS has one of the cluster's names but belongs to something
// else, or was changed so that it would lose events. The error contains the
// name.
func TestJoinUnusableStreams(t *testing.T) {
	skipShort(t)
	t.Parallel()
	base := jetstream.StreamConfig{
		Name: "PUSH_LOG", Description: "events of push, partitions=8 version=1",
		Subjects: []string{"push.log.>"}, AllowDirect: true, Discard: jetstream.DiscardNew,
	}
	for name, c := range map[string]struct {
		change func(s *jetstream.StreamConfig)
		says   string
	}{
		"other application": {func(s *jetstream.StreamConfig) {
			s.Description, s.Subjects = "orders", []string{"orders.>"}
		}, "choose another Config.Name"},
		"other subjects": {func(s *jetstream.StreamConfig) {
			s.Subjects = []string{"push.log.1.>"}
		}, "has the subjects"},
		"overlap": {func(s *jetstream.StreamConfig) {
			s.Name, s.Subjects = "ALL", []string{"push.>"}
		}, `choose another Config.Name than "push"`},
		"maximum age": {func(s *jetstream.StreamConfig) {
			s.MaxAge = time.Hour
		}, "max_age is not 0"},
		"interest retention": {func(s *jetstream.StreamConfig) {
			s.Retention = jetstream.InterestPolicy
		}, "retention is not limits"},
		"discard old messages": {func(s *jetstream.StreamConfig) {
			s.Discard, s.MaxBytes = jetstream.DiscardOld, 1<<20
		}, "discard is not new"},
		"no direct access": {func(s *jetstream.StreamConfig) {
			s.AllowDirect = false
		}, "allow_direct is off"},
		"one message per subject": {func(s *jetstream.StreamConfig) {
			s.MaxMsgsPerSubject = 1
		}, "max_msgs_per_subject is set"},
		"message limit": {func(s *jetstream.StreamConfig) {
			s.MaxMsgs = 1000
		}, "max_msgs is set"},
		"memory storage": {func(s *jetstream.StreamConfig) {
			s.Storage = jetstream.MemoryStorage
		}, "storage is not file"},
		"async persistence": {func(s *jetstream.StreamConfig) {
			s.PersistMode = jetstream.AsyncPersistMode
		}, "persist_mode is async"},
		"small message size": {func(s *jetstream.StreamConfig) {
			s.MaxMsgSize = 1000
		}, "max_msg_size is less than a megabyte"},
		"purge denied": {func(s *jetstream.StreamConfig) {
			s.DenyPurge = true
		}, "deny_purge is on"},
		"subject transform": {func(s *jetstream.StreamConfig) {
			s.SubjectTransform = &jetstream.SubjectTransformConfig{
				Source: "push.log.>", Destination: "old.log.>",
			}
		}, "subject_transform is set"},
		"bucket with TTL": {func(s *jetstream.StreamConfig) {
			*s = jetstream.StreamConfig{
				Name: "KV_push_registrations", Subjects: []string{"$KV.push_registrations.>"},
				MaxMsgsPerSubject: 1, MaxAge: time.Hour, AllowDirect: true, AllowRollup: true,
				DenyDelete: true, Discard: jetstream.DiscardNew,
			}
		}, "KV_push_registrations has settings that would lose events"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := start(t, embedded.Config{})
			js := manage(t, srv.Conn())
			cfg := base
			c.change(&cfg)
			_, err := js.CreateStream(t.Context(), cfg)
			require.NoError(t, err)
			err = joinErr(t, 30*time.Second, srv.Conn(), "a")
			require.ErrorIs(t, err, ErrConfig)
			assert.ErrorContains(t, err, c.says)
		})
	}
	t.Run("three copies of one server", func(t *testing.T) {
		t.Parallel()
		err := joinErr(t, 30*time.Second, start(t, embedded.Config{}).Conn(), "a",
			func(c *Config) { c.Replicas = 3 })
		require.ErrorIs(t, err, ErrConfig)
		assert.ErrorContains(t, err, "Config.Replicas is 3, but NATS is a single server")
	})
}

// TestEditedStreamIsReported edits a stream while nodes are running, so that it
// would lose events. The nodes report this, and no other node can join.
func TestEditedStreamIsReported(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	var out syncBuffer
	join(t, srv, "a", newService(), func(c *Config) {
		c.Lease, c.Push.Logger = time.Second, slog.New(slog.NewTextHandler(&out, nil))
	})
	js := manage(t, srv.Conn())
	for _, name := range []string{"PUSH_LOG", "KV_push_registrations", "KV_push_snapshots"} {
		s, err := js.Stream(t.Context(), name)
		require.NoError(t, err)
		cfg := s.CachedInfo().Config
		cfg.MaxAge = time.Hour
		_, err = js.UpdateStream(t.Context(), cfg)
		require.NoError(t, err)
		says := "the stream " + name + " has settings that would lose events: max_age is not 0"
		require.Eventually(t, func() bool {
			return strings.Contains(out.String(), says)
		}, time.Minute, 20*time.Millisecond, "%s", &out)
		err = joinErr(t, 30*time.Second, srv.Conn(), "b")
		require.ErrorIs(t, err, ErrConfig)
		require.ErrorContains(t, err, says)
		cfg.MaxAge = 0
		_, err = js.UpdateStream(t.Context(), cfg)
		require.NoError(t, err)
	}
}

// TestJoinWaitsForThirdServer starts the first node of a cluster while one of
// three servers is missing. The node does not create a log with fewer copies,
// but waits and logs the reason.
func TestJoinWaitsForThirdServer(t *testing.T) {
	skipShort(t)
	t.Parallel()
	addrs := freeAddrs(3)
	run := func(i int) *embedded.Server {
		return start(t, embedded.Config{
			Node: fmt.Sprint("s", i), Cluster: addrs[i],
			Routes: slices.Delete(slices.Clone(addrs), i, i+1), Secret: "s3cret",
		})
	}
	srv := run(0)
	run(1)
	var out syncBuffer
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	joined := make(chan error, 1)
	go func() {
		n, err := Join(ctx, Config{
			Conn: srv.Conn(), Node: "a", Partitions: 4, Push: push.Config{
				Host: "example.com", Publisher: newService(),
				Logger: slog.New(slog.NewTextHandler(&out, nil)),
			},
		})
		if err == nil {
			err = n.Close(ctx)
		}
		joined <- err
	}()
	require.Eventually(t, func() bool {
		return strings.Contains(out.String(), "fewer than 3 servers")
	}, time.Minute, 50*time.Millisecond, "%s", &out)
	run(2)
	require.NoError(t, <-joined)
	js := manage(t, srv.Conn())
	s, err := js.Stream(ctx, "PUSH_LOG")
	require.NoError(t, err)
	assert.Equal(t, 3, s.CachedInfo().Config.Replicas)
}

// syncBuffer is a buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// TestNATSStoreReplaced replaces the store of NATS by an empty one. A node that
// was running before refuses events until another node has created the streams
// again. It then continues, ignores what it has read from the old streams, and
// writes its sessions to the new log.
func TestNATSStoreReplaced(t *testing.T) {
	skipShort(t)
	t.Parallel()
	const secret = "s3cret"
	addr := freeAddrs(1)[0]
	srv := start(t, embedded.Config{Listen: addr, Secret: secret})
	conn := dial(t, clientURL(srv.URL()), nats.UserInfo("push", secret),
		nats.ReconnectWait(20*time.Millisecond))
	svc := newService()
	mine := func(c *Config) { c.Conn, c.Lease = conn, time.Second }
	n := join(t, srv, "a", svc, mine)
	for i := range 30 {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	srv.Close()
	srv = start(t, embedded.Config{Listen: addr, Secret: secret})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	_, err := n.Handle(ctx, message("m0"))
	cancel()
	require.ErrorIs(t, err, ErrUnreachable)
	b := join(t, srv, "b", svc)
	handle(t, b, push.PushEnable{Session: push.SessionID{Account: userAccount(100)}, Key: phone})
	require.Eventually(t, func() bool {
		st := n.Status()
		return st.Lives > 0 && !st.Behind && st.Accounts == 1
	}, time.Minute, 50*time.Millisecond, "the node did not continue with the new streams")
	owned := func(n *Node) int {
		st := n.Status()
		return st.Sum().Owned
	}
	require.Eventually(t, func() bool {
		return owned(n)+owned(b) == 8 && owned(n) > 0
	}, time.Minute, 50*time.Millisecond)
	// After the client has enabled push again, both nodes decide as usual.
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	handle(t, b, message("m1")) // the session at a is known
	handle(t, n, push.SessionClose{Session: session("s1")})
	handle(t, b, message("m2"))
	svc.next(t, time.Minute)
	time.Sleep(500 * time.Millisecond)
	assert.Equal(t, 1, svc.count())
}

// TestMissingLogIsReported deletes the log but not the snapshots. Nodes must
// not treat this as a new cluster. They make no Decisions, and report what to
// do.
func TestMissingLogIsReported(t *testing.T) {
	skipShort(t)
	t.Parallel()
	dir := t.TempDir()
	svc := newService()
	one := func(c *Config) { c.Partitions, c.SnapshotEvery, c.Lease = 1, 2, time.Second }
	func() {
		srv := start(t, embedded.Config{Dir: dir})
		n := join(t, srv, "a", svc, one)
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
		for i := range 10 {
			handle(t, n, message(fmt.Sprint("m", i)))
		}
		require.Eventually(t, func() bool {
			return n.Status().Snapshots > 0
		}, time.Minute, 10*time.Millisecond)
		require.NoError(t, n.Close(t.Context()))
		srv.Close()
	}()
	found, err := filepath.Glob(filepath.Join(dir, "jetstream", "*", "streams", "PUSH_LOG"))
	require.NoError(t, err)
	require.Len(t, found, 1)
	require.NoError(t, os.RemoveAll(found[0]))
	n := join(t, start(t, embedded.Config{Dir: dir}), "a", svc, one)
	require.Eventually(t, func() bool {
		return n.Status().Partitions[0].Phase == cluster.PhaseStuck
	}, time.Minute, 10*time.Millisecond)
	assert.Contains(t, n.Status().Partitions[0].Err,
		"restore a backup of PUSH_LOG, push_snapshots and push_registrations")
}

// TestCloseDuringTakeover checks that nothing is lost or sent twice if nodes
// join and leave in the middle of takeovers.
func TestCloseDuringTakeover(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; TestJoinAndLeave covers a single join and leave")
	}
	t.Parallel()
	svc := newService()
	srv := start(t, embedded.Config{})
	quick := func(c *Config) { c.Push.Policy.MinInterval, c.Lease = -1, 6*time.Second }
	a := join(t, srv, "a", svc, quick)
	const accounts = 20
	for i := range accounts {
		handle(t, a, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	var accepted atomic.Int64
	stop := make(chan struct{})
	var wg sync.WaitGroup
	end := sync.OnceFunc(func() {
		close(stop)
		wg.Wait()
	})
	defer end()
	wg.Go(func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(2 * time.Millisecond):
			}
			u := userAccount(n % accounts)
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			_, err := a.Handle(ctx, push.ArchiveAdded{
				Account: u,
				Stanza:  push.Stanza{ID: fmt.Sprint(n), To: u, Class: push.ClassImportant},
			})
			cancel()
			if assert.NoError(t, err) {
				accepted.Add(1)
			}
		}
	})
	// A new node participates after half a lease, and takes its partitions an
	// eighth of a lease later: leave before, during and after that.
	for i := range 4 {
		n := join(t, srv, fmt.Sprint("x", i), svc, quick)
		time.Sleep(3*time.Second + time.Duration(i)*time.Millisecond*380)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		require.NoError(t, n.Close(ctx))
		cancel()
		_, err := n.Handle(t.Context(), message("late"))
		require.True(t, err == nil || errors.Is(err, push.ErrClosed), "%v", err)
	}
	end()
	told := func() (sum int64) {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		for _, n := range svc.notes {
			sum += int64(n.Count)
		}
		return sum
	}
	if !assert.Eventually(t, func() bool {
		return told() >= accepted.Load()
	}, time.Minute, 50*time.Millisecond, "notifications were lost") {
		t.Fatalf("%d events accepted, %d notified; status: %+v", accepted.Load(), told(),
			a.Status())
	}
	time.Sleep(500 * time.Millisecond)
	assert.Equal(t, accepted.Load(), told())
}
