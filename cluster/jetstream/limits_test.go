package jetstream

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"strconv"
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
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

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

func joinConn(t *testing.T, conn *nats.Conn, name string, svc push.Publisher,
	change ...func(*Config)) *Node {
	t.Helper()
	return join(t, nil, name, svc, append([]func(*Config){func(c *Config) {
		c.Conn = conn
	}}, change...)...)
}

// TestLargeEvents uses the default limit of NATS for a message, which is a
// megabyte. A phone has many unacknowledged messages with texts. An event that
// is too large must be divided, and the phone must be notified.
func TestLargeEvents(t *testing.T) {
	testenv.Slow(t)
	skipShort(t)
	t.Parallel()
	svc := newService()
	n := joinConn(t, dial(t, ownNATS(t, nil)), "a", svc, func(c *Config) {
		c.Push.Policy.IncludeBody = true
	})
	list := func(num, size int) (list []push.Stanza) {
		for i := range num {
			list = append(list, push.Stanza{
				ID: fmt.Sprint("m", size, "-", i), From: "romeo@example.net/orchard", To: juliet,
				Class: push.ClassImportant, Body: strings.Repeat("x", size) + fmt.Sprint(i),
			})
		}
		return list
	}
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	// told waits until the phone was notified of at least want messages. There
	// can be more, because stanzas are sent again if there are more than a
	// registration remembers.
	told := func(want int) {
		t.Helper()
		assert.Eventually(t, func() bool {
			svc.mu.Lock()
			defer svc.mu.Unlock()
			sum := 0
			for _, n := range svc.notes {
				sum += n.Count
			}
			return sum >= want
		}, time.Minute, 20*time.Millisecond, "fewer than %d messages", want)
	}
	large := func(ev push.Event) { // a busy machine needs time for many consecutive appends
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := n.Handle(ctx, ev)
		require.NoError(t, err)
	}
	large(push.AckDelayed{Session: session("s1"), Stanzas: list(1100, 1000)})
	told(1100)
	large(push.HibernationStart{
		Session: session("s1"), Stanzas: append(list(1100, 1000), list(1500, 900)...),
	})
	told(2600)
	// A single stanza that is too large is sent without its text.
	handle(t, n, push.StanzaQueued{
		Session: session("s1"), Stanza: push.Stanza{
			ID: "long", From: "romeo@example.net/x", To: juliet, Class: push.ClassImportant,
			Body: strings.Repeat("x", 2<<20),
		},
	})
	told(2601)
	// An event that cannot be made smaller is refused at once.
	_, err := n.Handle(t.Context(), push.PushEnable{
		Session: session("s1"), Key: phone,
		Options: []push.Field{{Var: "secret", Values: []string{strings.Repeat("x", 2<<20)}}},
	})
	require.ErrorIs(t, err, push.ErrEvent)
	require.ErrorIs(t, err, push.ErrUnstorable)
	_, err = n.Handle(t.Context(), push.StanzaQueued{
		Session: session("s1"),
		Stanza:  push.Stanza{ID: strings.Repeat("x", 2<<20), Class: push.ClassImportant},
	})
	require.ErrorIs(t, err, push.ErrEvent)
	handle(t, n, message("after")) // an event that is too large would block this one
}

// TestJoinUnsuitableServer checks that Join returns an error at once if NATS
// lacks something. The error says what to change.
func TestJoinUnsuitableServer(t *testing.T) {
	skipShort(t)
	t.Parallel()
	err := joinErr(t, 20*time.Second,
		dial(t, ownNATS(t, func(o *server.Options) { o.MaxPayload = 256 << 10 })), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "change max_payload")
	err = joinErr(t, 20*time.Second, start(t, embedded.Config{MaxBytes: 4 << 20}).Conn(), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "the minimum is 16777216")
	err = joinErr(t, 20*time.Second, dial(t, earlier(t, ownNATS(t, nil), "2.10.29")), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "the version of NATS is 2.10.29; nodes need 2.11 or later")
}

// TestJoinBeforeServerStarts joins before NATS is running. A server that lacks
// something must be refused then too. The log must contain warnings about the
// options of the connection: it gives up after a while, and has no echo.
func TestJoinBeforeServerStarts(t *testing.T) {
	skipShort(t)
	t.Parallel()
	addr := freeport.Addr()
	conn, err := nats.Connect(addr.String(), nats.RetryOnFailedConnect(true), nats.NoEcho(),
		nats.ReconnectWait(10*time.Millisecond), nats.MaxReconnects(1e6), nats.Timeout(time.Minute))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	var said strings.Builder
	joined := make(chan error, 1)
	go func() {
		joined <- joinErr(t, 2*time.Minute, conn, "a", func(c *Config) {
			c.Push.Logger = slog.New(slog.NewTextHandler(&said, nil))
		})
	}()
	time.Sleep(200 * time.Millisecond)
	ownNATS(t, func(o *server.Options) { o.Port, o.MaxPayload = addr.Port, 256<<10 })
	err = <-joined
	require.ErrorIs(t, err, ErrConfig)
	require.ErrorContains(t, err, "change max_payload")
	assert.Contains(t, said.String(), "nats.MaxReconnects(-1)")
	assert.Contains(t, said.String(), "NoEcho")
}

// earlier makes a server claim to be of an earlier version. The server tells
// its version to each client that connects, and repeats it.
func earlier(t *testing.T, s *server.Server, version string) clientURL {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			d, err := net.Dial("tcp", s.Addr().String())
			if err != nil {
				_ = c.Close()
				continue
			}
			go func() {
				r := bufio.NewReader(d)
				for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
					_, _ = io.WriteString(c, strings.Replace(line, `"version":"`+server.VERSION,
						`"version":"`+version, 1))
				}
				_ = c.Close()
			}()
			go func() {
				_, _ = io.Copy(d, c)
				_ = d.Close()
			}()
		}
	}()
	return clientURL("nats://" + l.Addr().String())
}

type clientURL string

func (u clientURL) ClientURL() string { return string(u) }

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
// must be accepted.
func TestStorageLimit(t *testing.T) {
	skipShort(t)
	t.Parallel()
	t.Run("of the account", func(t *testing.T) {
		t.Parallel()
		overfill(t, start(t, embedded.Config{MaxBytes: 16 << 20}).Conn())
	})
	t.Run("of the server", func(t *testing.T) {
		t.Parallel()
		overfill(t, dial(t, ownNATS(t, func(o *server.Options) { o.JetStreamMaxStore = 24 << 20 })))
	})
}

// overfill passes 40 MB of events to a node.
func overfill(t *testing.T, conn *nats.Conn) {
	n := joinConn(t, conn, "a", newService(), func(c *Config) {
		c.SnapshotEvery = 1 << 30
	})
	const events, accounts = 2000, 64 // in all partitions together
	for i := range accounts {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	var wg sync.WaitGroup
	var accepted, next atomic.Int64
	for range 64 {
		wg.Go(func() {
			for i := next.Add(1); i <= events && !t.Failed(); i = next.Add(1) {
				ev := largeEvent(userAccount(int(i%accounts)), int(i), 20_000)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				_, err := n.Handle(ctx, ev)
				// On an overloaded machine, the log can answer too late.
				for errors.Is(err, ErrUnreachable) && ctx.Err() == nil {
					_, err = n.Handle(ctx, ev)
				}
				cancel()
				if err != nil {
					t.Errorf("event %d: %v", i, err)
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
	skipShort(t)
	t.Parallel()
	var routes []*url.URL
	for _, addr := range freeAddrs(3) {
		routes = append(routes, &url.URL{Scheme: "nats", Host: addr})
	}
	var s *server.Server
	for i, route := range routes {
		port, err := strconv.Atoi(route.Port())
		require.NoError(t, err)
		s = ownNATS(t, func(o *server.Options) {
			o.ServerName = fmt.Sprint("n", i)
			o.Cluster = server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: port}
			o.Routes = routes
			o.JetStreamMaxStore = 100 << 20
		})
	}
	conn := dial(t, s)
	joinConn(t, conn, "a", newService())
	assert.EqualValues(t, 68<<20, logOf(t, conn).CachedInfo().Config.MaxBytes)
}

// TestLogWithoutLimit uses a log that an earlier version has created.
func TestLogWithoutLimit(t *testing.T) {
	t.Parallel()
	conn := start(t, embedded.Config{}).Conn()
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

func TestShortDuplicateWindow(t *testing.T) {
	t.Parallel()
	s := ownNATS(t, func(o *server.Options) {
		o.JetStreamLimits.Duplicates = 500 * time.Millisecond
	})
	assert.NoError(t, joinErr(t, time.Minute, dial(t, s), "a"))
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
	skipShort(t)
	t.Parallel()
	s := ownNATS(t, nil)
	require.NoError(t, s.GlobalAccount().UpdateJetStreamLimits(
		map[string]server.JetStreamAccountLimits{"": {MaxStore: 16 << 20, MaxMemory: -1}}))
	var answers slowDialer
	n := joinConn(t, dial(t, s, nats.SetCustomDialer(&answers)), "a", newService())
	const accounts = 32 // enough for all partitions
	for i := range accounts {
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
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
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{MaxBytes: 32 << 20})
	svc := newService()
	n := join(t, srv, "a", svc, func(c *Config) { c.Lease = time.Second })
	handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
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
	svc.next(t, time.Minute)
}
