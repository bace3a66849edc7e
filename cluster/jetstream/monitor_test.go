package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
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
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests limits of the storage, edited streams and missing copies.

// largeEvent returns an event that takes about size bytes in the log.
func largeEvent(account string, number, size int) push.Event {
	return push.StanzaQueued{
		Session: push.SessionID{Account: account, ID: "s1"},
		Stanza: push.Stanza{
			ID:   fmt.Sprint("m", number),
			From: "romeo@example.net/" + strings.Repeat("x", size),
			To:   account,
		},
	}
}

// TestStorageLimit uses a store with a limit, and several times as many events
// as it can store. The events must wait until the log was shortened, and all
// must be accepted in the end. A refused one is repeated, as a host does.
func TestStorageLimit(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	t.Run("of the account", func(t *testing.T) {
		t.Parallel()
		overfill(t, start(t, embedded.Config{MaxBytes: 16 << 20}).Conn())
	})
	t.Run("of the server", func(t *testing.T) {
		t.Parallel()
		s := restrictedNATS(t, func(o *server.Options) { o.JetStreamMaxStore = 24 << 20 })
		overfill(t, dial(t, s))
	})
}

// overfill passes 40 MB of events to a node.
func overfill(t *testing.T, conn *nats.Conn) {
	n := join(t, conn, "a", acceptAll, func(c *Config) {
		c.SnapshotEvery = 1 << 30
	})
	const events, accounts = 2000, 64 // in all partitions together
	for i := range accounts {
		handle(t, n, enable(userAccount(i)))
	}
	var wg sync.WaitGroup
	var accepted, next atomic.Int64
	for range 64 {
		wg.Go(func() {
			for i := next.Add(1); i <= events && !t.Failed(); i = next.Add(1) {
				ev := largeEvent(userAccount(int(i%accounts)), int(i), 20_000)
				if !assert.NoError(t, handlePatiently(t, n, ev), "event %d", i) {
					return
				}
				accepted.Add(1)
			}
		})
	}
	wg.Wait()
	st := n.Status()
	assert.EqualValues(t, events, accepted.Load())
	assert.Greater(t, st.Bytes, int64(30<<20))
}

// TestLogFitsIntoServers checks the limit of a log with three copies. NATS then
// reports the lack of storage with another error than a single server.
func TestLogFitsIntoServers(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := dial(t, threeServers(t)[0])
	join(t, conn, "a", acceptAll)
	assert.EqualValues(t, 68<<20, logOf(t, conn).CachedInfo().Config.MaxBytes)
}

// TestLogWithoutLimit uses a log that an earlier version has created.
func TestLogWithoutLimit(t *testing.T) {
	t.Parallel()
	conn := newNATS(t)
	require.NoError(t, joinErr(t, time.Minute, conn, "a"))
	cfg := logOf(t, conn).CachedInfo().Config
	cfg.MaxBytes = -1
	_, err := manage(t, conn).UpdateStream(t.Context(), cfg)
	require.NoError(t, err)
	var said strings.Builder
	require.NoError(t, joinErr(t, time.Minute, conn, "a", func(c *Config) {
		c.Push.Logger = slog.New(slog.NewTextHandler(&said, nil))
	}))
	assert.Contains(t, said.String(), "the log has no limit")
}

// slowDialer makes connections that receive nothing while it is locked.
type slowDialer struct{ sync.Mutex }

func (d *slowDialer) Dial(network, address string) (net.Conn, error) {
	c, err := net.Dial(network, address)
	return slowConn{c, d}, err
}

type slowConn struct {
	net.Conn
	dialer *slowDialer
}

func (c slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.dialer.Lock()
	defer c.dialer.Unlock()
	return n, err
}

// TestStorageLimitWithLateAnswers delays the answers of NATS, as an overloaded
// machine does. The node repeats its appends, and NATS stores each copy. The
// copies must leave room for the snapshots, or the log can never be shortened.
func TestStorageLimitWithLateAnswers(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	t.Parallel()
	s := restrictedNATS(t, nil)
	require.NoError(t, s.GlobalAccount().UpdateJetStreamLimits(
		map[string]server.JetStreamAccountLimits{"": {MaxStore: 16 << 20, MaxMemory: -1}}))
	var answers slowDialer
	n := join(t, dial(t, s, nats.SetCustomDialer(&answers)), "a", acceptAll)
	const accounts = 32 // enough for all partitions
	for i := range accounts {
		handle(t, n, enable(userAccount(i)))
	}
	for i := 0; n.Status().Bytes < 12<<20; i++ {
		handle(t, n, largeEvent(userAccount(i%accounts), i, 120_000))
	}

	answers.Lock()
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second) // five tries
	defer cancel()
	var wg sync.WaitGroup
	for i := range accounts {
		wg.Go(func() { _, _ = n.Handle(ctx, largeEvent(userAccount(i), -1, 120_000)) })
	}
	wg.Wait()
	used := s.GlobalAccount().JetStreamUsage().Store
	answers.Unlock()
	assert.Less(t, used, uint64(15500<<10), "bytes in the store of 16 MB")
	handle(t, n, largeEvent(userAccount(0), -2, 120_000))
}

// TestStorageFullOfOtherData fills the store with data of another program. Then
// it does not help to shorten the log, and the error must say which limit is
// reached. When there is space again, events are accepted.
func TestStorageFullOfOtherData(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	t.Parallel()
	srv := start(t, embedded.Config{MaxBytes: 32 << 20})
	svc := new(double.Publisher)
	n := join(t, srv.Conn(), "a", svc, func(c *Config) { c.Lease = time.Second })
	handle(t, n, enable(juliet))
	js := manage(t, srv.Conn())
	_, err := js.CreateStream(t.Context(),
		jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders"}})
	require.NoError(t, err)
	for err == nil {
		_, err = js.Publish(t.Context(), "orders", make([]byte, 100<<10))
	}
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err = n.Handle(ctx, message("m1"))
		// The node may have checked the limit just before.
		return errors.Is(err, ErrUnreachable) &&
			strings.Contains(err.Error(), "the account in NATS has 31 of 32 MB, and hardly any of it is used by events; raise the limit")
	}, time.Minute, 20*time.Millisecond, "%v", err)
	require.NoError(t, js.DeleteStream(t.Context(), "ORDERS"))
	handle(t, n, message("m2"))
	awaitSent(t, svc, 1)
}

// TestBudgetOfEmptyLog checks that events wait in time if the log was nearly
// empty at the last check, and then grows quickly.
func TestBudgetOfEmptyLog(t *testing.T) {
	const limit = 100 << 20
	var m storageMonitor
	m.update([]storageUsage{{limit: limit, used: 1 << 20, copies: 1}}, 1)
	m.spend(70 << 20)
	assert.Nil(t, m.full.Load())
	m.spend(10 << 20)
	assert.NotNil(t, m.full.Load(), "events must wait if 81% may be in use")
}

// TestEditedStreamIsReported edits a stream while nodes are running, so that it
// would lose events. The nodes report this, and no other node can join.
func TestEditedStreamIsReported(t *testing.T) {
	t.Parallel()
	conn := newNATS(t)
	var out double.Log
	join(t, conn, "a", acceptAll, func(c *Config) {
		c.Lease, c.Push.Logger = time.Second, slog.New(slog.NewTextHandler(&out, nil))
	})
	js := manage(t, conn)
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
		err = joinErr(t, 30*time.Second, conn, "b")
		require.ErrorIs(t, err, ErrConfig)
		require.ErrorContains(t, err, says)
		cfg.MaxAge = 0
		_, err = js.UpdateStream(t.Context(), cfg)
		require.NoError(t, err)
	}
}

// TestEditedRetention sets the retention of the log to "interest". NATS then
// deletes the whole log, and acknowledges events without storing them. Nodes
// soon refuse events and report the reason. After the setting is corrected,
// every phone is notified of its accepted messages, even if it enabled push
// just before.
func TestEditedRetention(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := newNATS(t)
	svc := new(double.Publisher)
	a := join(t, conn, "a", svc, func(c *Config) { c.Push.Policy.MinInterval = -1 })
	b := join(t, conn, "b", svc, func(c *Config) { c.Push.Policy.MinInterval = -1 })
	nodes := []*Node{a, b}
	js := manage(t, conn)
	const phones = 40
	for i := range phones {
		handle(t, nodes[i%2], enable(userAccount(i)))
	}
	editStream(t, js, "PUSH_LOG", func(c *jetstream.StreamConfig) {
		c.Retention = jetstream.InterestPolicy
	})
	accepted := make(map[string]int)
	var refused error
	begun := time.Now()
	for i := 0; refused == nil; i++ {
		require.Less(t, time.Since(begun), 2*time.Minute, "the nodes do not notice the setting")
		account := userAccount(i % phones)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := nodes[i/phones%2].Handle(ctx, messageTo(account, fmt.Sprint("m", i)))
		cancel()
		if err == nil {
			accepted[account]++
			time.Sleep(2 * time.Millisecond)
		} else if strings.Contains(err.Error(), "retention is not limits") { // not merely slow
			refused = err
		}
	}
	assert.ErrorIs(t, refused, ErrUnreachable)
	require.Eventually(t, func() bool {
		return len(a.Status().Edited)*len(b.Status().Edited) == 1
	}, time.Minute, 10*time.Millisecond)
	assert.Contains(t, a.Status().Edited[0], "retention is not limits")

	editStream(t, js, "PUSH_LOG", func(c *jetstream.StreamConfig) {
		c.Retention = jetstream.LimitsPolicy
	})
	missing := func() (list []string) {
		for account, want := range accepted {
			if told := svc.Accepted(account); told < want {
				list = append(list, fmt.Sprintf("%s %d of %d", account, told, want))
			}
		}
		return list
	}
	assert.Eventually(t, func() bool {
		return len(missing()) == 0
	}, time.Minute, 20*time.Millisecond)
	assert.Empty(t, missing(), "accepted messages did not notify their phones")
	assert.NotEmpty(t, accepted)
	require.Eventually(t, func() bool {
		return len(a.Status().Edited)+len(b.Status().Edited) == 0
	}, time.Minute, 10*time.Millisecond)
	handle(t, a, push.ArchiveAdded{
		Account: userAccount(0), Stanza: push.Stanza{
			ID: "after", From: "romeo@example.net/x", Class: push.ClassImportant,
		},
	})
}

// TestEditedCopies reduces the number of copies of the log. Nodes report this
// and continue.
func TestEditedCopies(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := freeAddrs(3)
	var first *embedded.Server
	for i, addr := range addrs {
		srv := start(t, embedded.Config{
			Node: fmt.Sprint("n", i), Cluster: addr, Routes: addrs, Secret: "s3cret",
		})
		if i == 0 {
			first = srv
		}
	}
	n := join(t, first.Conn(), "a", acceptAll)
	js := manage(t, first.Conn())
	require.Empty(t, n.Status().Edited)
	for name, copies := range map[string]int{"PUSH_LOG": 1, "KV_push_snapshots": 1} {
		editStream(t, js, name, func(c *jetstream.StreamConfig) { c.Replicas = copies })
		says := "the stream " + name + " has 1 of 3 copies"
		require.Eventually(t, func() bool {
			return strings.Contains(strings.Join(n.Status().Edited, "\n"), says)
		}, 2*time.Minute, 20*time.Millisecond)
	}
	require.NoError(t, handlePatiently(t, n, enable(juliet)))
}

// TestCheckCopies checks that a missing copy of the log is logged after a
// minute, and then repeated from time to time, with the name of the server.
func TestCheckCopies(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	var m copyMonitor
	log := &nodeLog{Logger: slog.New(slog.NewTextHandler(&out, nil))}
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	during := func(d time.Duration, off bool) (said int) {
		out.Reset()
		for end := now.Add(d); now.Before(end); now = now.Add(time.Second) {
			s1 := jetstream.PeerInfo{Offline: off, Current: !off, Active: time.Millisecond}
			m.check(leaderInfo("LOG", s1), now, log)
		}
		return strings.Count(out.String(), "server=s1")
	}
	m.check(&jetstream.StreamInfo{}, now, log) // one server has no copy
	assert.Equal(t, copyStatus{all: 1}, *m.status.Load())
	assert.Zero(t, during(59*time.Second, true), "a server that restarts must not be reported")
	assert.Equal(t, copyStatus{3, []string{"s1"}}, *m.status.Load())
	assert.Zero(t, during(time.Second, false))
	assert.Zero(t, during(59*time.Second, true))
	assert.Equal(t, 2, during(15*time.Minute, true))

	out.Reset()
	removed := withoutS1(leaderInfo("KV_push_snapshots", jetstream.PeerInfo{}))
	m.check(removed, now, log)
	m.check(removed, now.Add(time.Minute), log)
	assert.Contains(t, out.String(), "buckets of snapshots and registrations")
	assert.Contains(t, out.String(), `server="(no server for copy 3)"`)
}

// withoutS1 removes the server s1 from a result of leaderInfo.
func withoutS1(info *jetstream.StreamInfo) *jetstream.StreamInfo {
	info.Cluster.Replicas = info.Cluster.Replicas[1:]
	return info
}

// leaderInfo returns the description of a stream by its leader s0. The copy of
// s2 is complete.
func leaderInfo(stream string, s1 jetstream.PeerInfo) *jetstream.StreamInfo {
	s1.Name = "s1"
	s2 := jetstream.PeerInfo{Name: "s2", Current: true, Active: time.Millisecond}
	return &jetstream.StreamInfo{
		Config:  jetstream.StreamConfig{Name: stream, Replicas: 3},
		Cluster: &jetstream.ClusterInfo{Leader: "s0", Replicas: []*jetstream.PeerInfo{&s1, &s2}},
	}
}

// TestLateCopies gives a new node two descriptions of a bucket, or one. The
// copies of the log are always complete.
func TestLateCopies(t *testing.T) {
	const bucket, lately = "KV_push_registrations", time.Millisecond
	const second, third = "(no server for copy 2)", "(no server for copy 3)"
	type peer = jetstream.PeerInfo
	complete := leaderInfo(bucket, peer{Current: true, Active: lately})
	lagging := leaderInfo(bucket, peer{Lag: 1, Active: lately})
	offline := leaderInfo(bucket, peer{Current: true, Offline: true, Active: lately})
	silent := leaderInfo(bucket, peer{Current: true, Active: 5 * time.Second})
	replaced := leaderInfo(bucket, peer{Current: true, Active: 2 * time.Second})
	leaderless := leaderInfo(bucket, peer{Current: true, Active: lately})
	leaderless.Cluster.Leader = ""
	removed := withoutS1(leaderInfo(bucket, peer{}))
	last := leaderInfo(bucket, peer{})
	last.Cluster.Replicas = nil
	for name, c := range map[string]struct {
		first, then *jetstream.StreamInfo
		seconds     int // for which the node gets the description then
		late        string
	}{
		"complete":                {first: complete},
		"lags from the start":     {first: lagging, late: "s1"},
		"silent since the start":  {first: replaced, late: "s1"},
		"no leader at the start":  {first: leaderless, late: "s1 s2"},
		"catches up":              {lagging, complete, 1, ""},
		"lags briefly":            {complete, lagging, 10, ""},
		"lags for long":           {complete, lagging, 11, "s1"},
		"stops":                   {complete, offline, 1, "s1"},
		"hangs":                   {complete, silent, 8, "s1"},
		"returns with a lag":      {offline, lagging, 1, "s1"},
		"returns, with no leader": {offline, leaderless, 1, "s1"},
		"short election":          {complete, leaderless, 10, ""},
		"long election":           {complete, leaderless, 11, "s0 s1 s2"},
		"is removed":              {offline, removed, 1, third},
		"two are removed":         {complete, last, 1, second + " " + third},
		"is replaced":             {removed, complete, 1, ""},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Now()
			m := copyMonitor{started: now}
			log := &nodeLog{Logger: slog.New(slog.DiscardHandler)}
			check := func(info *jetstream.StreamInfo) {
				now = now.Add(time.Second)
				m.check(info, now, log)
				m.check(leaderInfo("LOG", peer{Current: true, Active: lately}), now, log)
			}
			check(c.first)
			for range c.seconds {
				check(c.then)
			}
			assert.Equal(t, c.late, strings.Join(m.status.Load().outdated, " "))
		})
	}
}

// The log's leader finds that s1 is gone. A machine with an empty folder takes
// its place, and gets the log first.
func TestLostServerMustProveEachCopy(t *testing.T) {
	const bucket, lately = "KV_push_registrations", time.Millisecond
	type peer = jetstream.PeerInfo
	complete := peer{Current: true, Active: lately}
	leaderless := leaderInfo(bucket, complete)
	leaderless.Cluster.Leader = ""
	outdated := leaderInfo(bucket, peer{Current: true, Active: 3 * time.Second})
	for name, c := range map[string]struct {
		loss peer
		then *jetstream.StreamInfo // the bucket after the loss
	}{
		"offline, and the bucket has no leader": {peer{Offline: true, Active: lately}, leaderless},
		"silent, and the bucket has no leader":  {peer{Active: 7 * time.Second}, leaderless},
		"the old machine has answered lately":   {peer{Offline: true, Active: lately}, outdated},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Now()
			m := copyMonitor{started: now.Add(-time.Hour)}
			log := &nodeLog{Logger: slog.New(slog.DiscardHandler)}
			late := func(ofBucket *jetstream.StreamInfo, inLog peer) []string {
				now = now.Add(time.Second)
				m.check(ofBucket, now, log)
				m.check(leaderInfo("LOG", inLog), now, log)
				return m.status.Load().outdated
			}
			assert.Equal(t, []string{"s1"}, late(leaderInfo(bucket, complete), c.loss))
			assert.Equal(t, []string{"s1"}, late(c.then, complete))
			assert.Empty(t, late(leaderInfo(bucket, complete), complete))
		})
	}
}

// A server that has yet to create its copy does not find a stream either. With
// a second missing stream, cluster.md says to restore the backup.
func TestOneAnswerMakesNoStreamMissing(t *testing.T) {
	var m settingsMonitor
	assert.False(t, m.recordResponse(logStream, jetstream.ErrStreamNotFound))
	assert.False(t, m.recordResponse(logStream, nil))
	assert.False(t, m.recordResponse(logStream, jetstream.ErrStreamNotFound))
	assert.False(t, m.recordResponse(snapshotsStream, jetstream.ErrStreamNotFound))
	assert.True(t, m.recordResponse(logStream, jetstream.ErrStreamNotFound))
}
