package jetstream

import (
	"context"
	"encoding/json"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// plain returns a connection to a NATS server without JetStream. The test
// answers the requests to JetStream.
func plain(t *testing.T) *nats.Conn {
	t.Helper()
	s, err := server.NewServer(&server.Options{DontListen: true, NoLog: true, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(20*time.Second))
	conn, err := nats.Connect("", nats.InProcessServer(s), nats.Timeout(time.Minute))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	return conn
}

// TestReadBatchMissingMessage loses a message in the middle of a batch, as when
// a connection between NATS servers is replaced. The node must ignore the rest
// of the batch and request it again. Otherwise it would miss an event that the
// log has accepted.
func TestReadBatchMissingMessage(t *testing.T) {
	t.Parallel()
	conn := plain(t)
	n := fakeNode(t.Context(), conn)
	type sent struct{ seq, before uint64 } // seq 0 is the end
	for name, c := range map[string]struct {
		sent []sent
		got  []uint64
		says string
	}{
		"whole":              {[]sent{{4, 0}, {7, 4}, {0, 7}}, []uint64{4, 7}, ""},
		"begins earlier":     {[]sent{{2, 0}, {4, 2}, {0, 4}}, []uint64{4}, ""},
		"without the first":  {[]sent{{7, 4}, {0, 7}}, nil, "message 4 of the stream FAKE is missing"},
		"without the second": {[]sent{{4, 0}, {9, 7}, {0, 9}}, []uint64{4}, "message 7 of the stream FAKE is missing"},
		"without the last":   {[]sent{{4, 0}, {0, 7}}, []uint64{4}, "message 7 of the stream FAKE is missing"},
		"only the end":       {[]sent{{0, 7}}, nil, "message 7 of the stream FAKE is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			answers, err := conn.Subscribe("$JS.API.DIRECT.GET.FAKE", func(m *nats.Msg) {
				for _, s := range c.sent {
					a := nats.NewMsg(m.Reply)
					a.Header.Set("Nats-Last-Sequence", strconv.FormatUint(s.before, 10))
					if s.seq == 0 {
						a.Header.Set("Status", "204")
					} else {
						a.Header.Set("Nats-Sequence", strconv.FormatUint(s.seq, 10))
						a.Header.Set("Nats-Time-Stamp", time.Now().UTC().Format(time.RFC3339Nano))
					}
					_ = conn.PublishMsg(a)
				}
			})
			require.NoError(t, err)
			defer answers.Unsubscribe() //nolint:errcheck
			inbox := nats.NewInbox()
			sub, err := conn.SubscribeSync(inbox + ".*")
			require.NoError(t, err)
			defer sub.Unsubscribe() //nolint:errcheck
			var got []uint64
			req := readRequest{
				stream: "FAKE", subjects: "x", start: 3, limit: 10, inbox: inbox + ".0",
				firstTimeout: 20 * time.Second, timeout: 20 * time.Second,
			}
			_, err = n.readBatch(t.Context(), sub, req, func(_ *nats.Msg, seq uint64,
				_ time.Time) error {
				got = append(got, seq)
				return nil
			})
			assert.Equal(t, c.got, got)
			if c.says == "" {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, c.says)
			}
		})
	}
}

// TestReaderOutdatedReplica reads from a replica whose copy of the log does not
// contain the new owner's Claim, or from one that does not answer. The owner
// must then ask the leader, even if nothing announces a new message.
func TestReaderOutdatedReplica(t *testing.T) {
	skipShort(t)
	t.Parallel()
	for name, answer := range map[string]func(conn *nats.Conn, m *nats.Msg){
		"no message": func(conn *nats.Conn, m *nats.Msg) {
			a := nats.NewMsg(m.Reply)
			a.Header.Set("Status", "404")
			_ = conn.PublishMsg(a)
		},
		"no answer": func(*nats.Conn, *nats.Msg) {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := plain(t)
			const claim = 5
			_, err := conn.Subscribe("$JS.API.DIRECT.GET.FAKE", func(m *nats.Msg) {
				answer(conn, m)
			})
			require.NoError(t, err)
			asked := make(chan uint64, 100)
			_, err = conn.Subscribe("$JS.API.STREAM.MSG.GET.FAKE", func(m *nats.Msg) {
				var q struct{ Seq uint64 }
				_ = json.Unmarshal(m.Data, &q)
				if q.Seq <= claim {
					_ = m.Respond([]byte(`{"message": {"subject": "push.log.0.r", "seq": 5, "time": "2026-01-01T00:00:00Z"}}`))
				} else {
					_ = m.Respond([]byte(`{"error": {"code": 404, "err_code": 10037}}`))
				}
				select {
				case asked <- q.Seq:
				default:
				}
			})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			n := fakeNode(ctx, conn)
			l := &localPartition{n: n}
			l.world = &world{partition: l}
			r := newReader(l, 1, claim)
			r.deliver = func(partition.Message) {}
			done := make(chan error, 1)
			go func() { done <- r.read(ctx, 20*time.Second) }()
			for _, want := range []uint64{1, claim + 1} {
				select {
				case got := <-asked:
					assert.Equal(t, want, got)
				case <-time.After(time.Minute):
					require.FailNow(t, "the leader got no request", "for messages after %d", want-1)
				}
			}
			cancel()
			require.ErrorIs(t, <-done, context.Canceled)
			n.work.Wait()
		})
	}
}

// TestCheckCopies checks that a missing copy of the log is reported after a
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
			m.check(&jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: 3},
				Cluster: &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{
					{Name: "s1", Offline: off, Current: !off}, {Name: "s2", Current: true},
				}}}, now, log)
		}
		return strings.Count(out.String(), "server=s1")
	}
	m.check(&jetstream.StreamInfo{}, now, log) // one server has no copy
	assert.Equal(t, copyStatus{all: 1}, *m.status.Load())
	assert.Zero(t, during(10*time.Second, true))
	assert.Empty(t, m.status.Load().outdated)
	assert.Zero(t, during(49*time.Second, true), "a server that restarts must not be reported")
	assert.Equal(t, copyStatus{3, []string{"s1"}}, *m.status.Load())
	assert.Zero(t, during(time.Second, false))
	assert.Zero(t, during(59*time.Second, true))
	assert.Equal(t, 2, during(15*time.Minute, true))
}

// TestCatchUpOutdatedLeader reads the bucket of registrations from a NATS
// server that is not up to date, because it was the leader before or has just
// become the leader. The node must keep the registrations that it knows. But it
// must not assume that it knows all registrations, so it writes events of
// unknown accounts to the log. Only if the old entries are still missing after
// a while does the node treat the bucket as a new one.
func TestCatchUpOutdatedLeader(t *testing.T) {
	t.Parallel()
	srv, err := embedded.Start(embedded.Config{Dir: t.TempDir()})
	require.NoError(t, err)
	t.Cleanup(srv.Close)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	// With such a long lease, only the test reads the bucket.
	n, err := Join(ctx, Config{
		Conn: srv.Conn(), Node: "a", Partitions: 4, Lease: time.Hour,
		Push: push.Config{Host: "example.com", Publisher: asked{}},
	})
	require.NoError(t, err)
	defer func() {
		over, cancel := context.WithCancel(context.Background())
		cancel()
		_ = n.Close(over)
	}()
	// A request has little time. So the node repeats it, and so does the test.
	catchUp := func() error {
		for {
			if err := n.registrations.catchUp(ctx); !isTimeout(err) || ctx.Err() != nil {
				return err
			}
		}
	}
	const juliet = "juliet@example.com"
	_, err = n.regs.Put(ctx, regKey(juliet),
		partition.Encode(partition.First, bucketEntry{
			Account: juliet, Registrations: []push.Registration{
				{Account: juliet, Key: push.Key{Service: "push.example.net"}},
			},
		}))
	require.NoError(t, err)
	require.NoError(t, catchUp())
	require.True(t, n.registered(juliet))
	end := n.registrations.revision
	for range 5 {
		n.registrations.revision = end + 10
		require.ErrorIs(t, catchUp(), errBehind)
		require.True(t, n.registered(juliet))
	}
	n.registrations.revision = end
	require.NoError(t, catchUp())
	assert.True(t, n.registrations.shorterSince.IsZero())

	n.registrations.revision = end + 10
	require.ErrorIs(t, catchUp(), errBehind, "the timeout must start again")
	n.partitionOf(juliet).mu.Lock()
	n.partitionOf(juliet).local.Register("romeo@example.com", true, end+9)
	n.partitionOf(juliet).mu.Unlock()
	n.registrations.shorterSince = n.registrations.shorterSince.Add(-timing.BucketReplaced)
	require.NoError(t, catchUp())
	assert.Equal(t, end, n.registrations.revision)
	assert.True(t, n.registered(juliet), "registrations must be read again")
	assert.Equal(t, 1, n.Status().Accounts,
		"a registration that is not in the bucket must be removed")

	// The last entry of the bucket cannot be read.
	rev, err := n.regs.Put(ctx, regKey("nurse@example.com"), []byte("x"))
	require.NoError(t, err)
	regs, err := n.js.Stream(ctx, "KV_"+n.names.regs)
	require.NoError(t, err)
	require.NoError(t, regs.Purge(ctx,
		jetstream.WithPurgeSubject("$KV."+n.names.regs+"."+regKey("nurse@example.com"))))
	for range 3 {
		require.ErrorIs(t, catchUp(), errMissing)
		assert.Equal(t, end, n.registrations.revision)
	}
	n.registrations.missingSince = n.registrations.missingSince.Add(-timing.BucketReplaced)
	require.NoError(t, catchUp(),
		"a manually deleted entry must not block the node")
	assert.Equal(t, rev, n.registrations.revision)
	require.NoError(t, catchUp())
}

// TestBehindAfterDisconnect cuts a node off from the others for a moment. In
// that time another NATS server may have become the leader, and the former one
// may not know that yet. So the node must not rely on the registrations that it
// reads now.
func TestBehindAfterDisconnect(t *testing.T) {
	skipShort(t)
	t.Parallel()
	n := only(t, Config{Partitions: 1, Lease: time.Second})
	sendHeartbeats := func() {
		for _, name := range []string{"b", "c"} {
			origin := partition.Origin{Node: name, Incarnation: 1}
			b := partition.Heartbeat{Origin: origin, Version: 1, Quick: true}
			n.receiveHeartbeat(&nats.Msg{Data: partition.Encode(partition.First, b)})
		}
	}
	require.Eventually(t, func() bool {
		sendHeartbeats()
		return !n.isBehind()
	}, 2*time.Minute, 50*time.Millisecond)
	cutOff := func() bool { return n.members.mayBeCutOff(time.Now()) }
	require.Eventually(t, cutOff, time.Minute, time.Millisecond)
	require.True(t, n.isBehind())

	// The node reads the bucket several times in a lease, and stays behind.
	reconnected := time.Now()
	for time.Since(reconnected) < 2*n.cfg.Lease {
		sendHeartbeats()
		time.Sleep(50 * time.Millisecond)
	}
	assert.True(t, n.isBehind() || time.Since(reconnected) >= timing.StaleLeader)
}

// fakeNode returns a Node for tests of its parts. Its log is the stream FAKE.
func fakeNode(ctx context.Context, conn *nats.Conn) *Node {
	n := &Node{log: nodeLog{Logger: slog.New(slog.DiscardHandler)}}
	n.ctx = ctx
	n.conn = conn
	n.names = names{stream: "FAKE", prefix: "push", api: "$JS.API."}
	return n
}
