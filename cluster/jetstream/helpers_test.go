package jetstream

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/freeport"
)

// This file starts NATS servers and nodes in the process of the test.

func TestMain(m *testing.M) {
	if text := os.Getenv(childEnv); text != "" {
		child(text)
		return
	}
	flag.Parse()
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		parallel := "5" // the tests mostly wait for leases and elections
		if testing.Short() {
			parallel = "30" // these tests start no processes
		}
		_ = p.Value.Set(parallel)
	}
	os.Exit(m.Run())
}

// skipShort skips a test with the flag -short. It is for tests that wait for
// several leases, or that move much data.
func skipShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes some seconds")
	}
}

func start(t *testing.T, cfg embedded.Config) *embedded.Server {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir, cfg.SyncEvery = t.TempDir(), time.Hour // no power failure is tested
	}
	s, err := embedded.Start(cfg)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

// ownNATS starts a server with the defaults of NATS, except that it waits
// longer for a client to log in. change can change its options.
func ownNATS(t *testing.T, change func(*server.Options)) *server.Server {
	t.Helper()
	o := &server.Options{
		Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: t.TempDir(),
		NoSigs: true, NoLog: true,
	}
	if change != nil {
		change(o)
	}
	o.AuthTimeout = time.Minute.Seconds()
	s, err := server.NewServer(o)
	require.NoError(t, err)
	s.Start()
	require.True(t, s.ReadyForConnections(20*time.Second))
	t.Cleanup(func() {
		s.Shutdown()
		s.WaitForShutdown()
	})
	return s
}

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

// freeAddrs returns addresses for servers that listen later.
func freeAddrs(n int) (addrs []string) {
	for range n {
		addrs = append(addrs, freeport.Addr().String())
	}
	return addrs
}

type clientURL string

func (u clientURL) ClientURL() string { return string(u) }

func dial(t *testing.T, s interface{ ClientURL() string }, opts ...nats.Option) *nats.Conn {
	t.Helper()
	opts = append(opts, nats.MaxReconnects(-1), nats.Timeout(time.Minute))
	conn, err := nats.Connect(s.ClientURL(), opts...)
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	return conn
}

// manage returns a client of JetStream that waits long enough for a busy
// machine.
func manage(t *testing.T, conn *nats.Conn) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(time.Minute))
	require.NoError(t, err)
	return js
}

func logOf(t *testing.T, conn *nats.Conn) jetstream.Stream {
	t.Helper()
	js := manage(t, conn)
	s, err := js.Stream(t.Context(), "PUSH_LOG")
	require.NoError(t, err)
	return s
}

// editStream changes the settings of a stream like the command "nats stream
// edit". It waits while the NATS servers elect a leader.
func editStream(t *testing.T, js jetstream.JetStream, name string, change func(*jetstream.StreamConfig)) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		s, err := js.Stream(t.Context(), name)
		require.NoError(c, err)
		cfg := s.CachedInfo().Config
		change(&cfg)
		_, err = js.UpdateStream(t.Context(), cfg)
		require.NoError(c, err)
	}, time.Minute, 100*time.Millisecond)
}

// service is a push service that counts its notifications.
type service struct {
	mu    sync.Mutex
	notes []push.Notification
	got   chan push.Notification
}

func (s *service) Publish(_ context.Context, n *push.Notification) error {
	s.mu.Lock()
	s.notes = append(s.notes, *n)
	s.mu.Unlock()
	select {
	case s.got <- *n:
	default:
	}
	return nil
}

func (s *service) next(t *testing.T, within time.Duration) push.Notification {
	t.Helper()
	select {
	case n := <-s.got:
		return n
	case <-time.After(within):
		require.FailNow(t, "nothing was published", "within %v", within)
		return push.Notification{}
	}
}

func (s *service) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.notes)
}

func newService() *service { return &service{got: make(chan push.Notification, 1000)} }

func join(t *testing.T, srv *embedded.Server, name string, svc push.Publisher,
	change ...func(*Config)) *Node {
	t.Helper()
	cfg := Config{
		Conn: srv.Conn(), Node: name, Partitions: 8, Lease: 2 * time.Second,
		Push: push.Config{Host: "example.com", Publisher: svc},
	}
	for _, c := range change {
		c(&cfg)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n, err := Join(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_ = n.Close(ctx)
	})
	return n
}

func joinConn(t *testing.T, conn *nats.Conn, name string, svc push.Publisher,
	change ...func(*Config)) *Node {
	t.Helper()
	return join(t, nil, name, svc, append([]func(*Config){func(c *Config) {
		c.Conn = conn
	}}, change...)...)
}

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

// only returns the only node of a cluster, which owns all partitions.
func only(t *testing.T, cfg Config) *Node {
	t.Helper()
	srv, err := embedded.Start(embedded.Config{Dir: t.TempDir()})
	require.NoError(t, err)
	t.Cleanup(srv.Close)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cfg.Conn, cfg.Node, cfg.Push.Host = srv.Conn(), "a", "example.com"
	cfg.Push.Publisher = push.PublisherFunc(func(context.Context, *push.Notification) error {
		return nil
	})
	n, err := Join(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		_ = n.Close(ctx)
	})
	require.Eventually(t, func() bool {
		st := n.Status()
		return st.Sum().Owned == cfg.Partitions
	}, time.Minute, 5*time.Millisecond)
	return n
}

// fakeNode returns a Node for tests of its parts. Its log is the stream FAKE.
func fakeNode(ctx context.Context, conn *nats.Conn) *Node {
	n := &Node{log: nodeLog{Logger: slog.New(slog.DiscardHandler)}}
	n.ctx = ctx
	n.conn = conn
	n.names = names{stream: "FAKE", prefix: "push", api: "$JS.API."}
	return n
}

// closeWithin closes a node and returns the error. It fails the test if Close
// does not return soon after the end of its context.
func closeWithin(t *testing.T, n *Node, within time.Duration) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	closed := make(chan error, 1)
	go func() { closed <- n.Close(ctx) }()
	select {
	case err := <-closed:
		return err
	case <-time.After(within + 30*time.Second):
		require.FailNow(t, "Close does not return")
		return nil
	}
}

// handle passes an event to a node, and fails the test if the node does not
// accept it.
func handle(t *testing.T, n *Node, ev push.Event) push.Decision {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	d, err := n.Handle(ctx, ev)
	require.NoError(t, err, "%s", ev.Name())
	return d
}

const juliet = "juliet@example.com"

var phone = push.Key{Service: "push.example.net", Node: "n1"}

func userAccount(i int) string { return fmt.Sprintf("user%d@example.com", i) }

func session(id string) push.SessionID { return push.SessionID{Account: juliet, ID: id} }

func message(id string) push.ArchiveAdded {
	return push.ArchiveAdded{
		Account: juliet, Stanza: push.Stanza{
			ID: id, From: "romeo@example.net/orchard", To: juliet, Class: push.ClassImportant,
			Body: "secret",
		},
	}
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
