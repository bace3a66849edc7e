package jetstream

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// joinOverNetwork starts three NATS servers, and a node outside of them. The
// node's server is offset places after the leader of the log. joinOverNetwork
// also returns the leader's process.
func joinOverNetwork(t *testing.T, offset int, opts ...nats.Option) (*Node, *proc) {
	var addrs []string
	f := newFleet(t, 3, func(c *childConfig) {
		c.Listen = freeAddrs(1)[0]
		addrs = append(addrs, c.Listen)
	}, nil)
	f.start()
	f.owned()
	leader := f.leader()
	first := (leader + offset) % len(addrs)
	url := strings.Join(slices.Concat(addrs[first:], addrs[:first]), ",")
	opts = append(opts, nats.DontRandomize(), nats.UserInfo("push", "s3cret"))
	n := join(t, dial(t, clientURL(url), opts...), "a", acceptAll, func(c *Config) {
		c.Partitions = f.procs[0].cfg.Partitions
		c.Lease = timing.Lease
	})
	handle(t, n, enable(juliet))
	return n, f.procs[leader]
}

// untilAccepted repeats a message until n accepts it, and returns how long that
// has taken.
func untilAccepted(t *testing.T, n *Node) time.Duration {
	t.Helper()
	began := time.Now()
	require.Eventually(t, func() bool {
		_, err := n.Handle(t.Context(), message("m1"))
		return err == nil
	}, time.Minute, 100*time.Millisecond)
	t.Log("accepted after", time.Since(began))
	return time.Since(began)
}

// TestHangingServer suspends the node's NATS server, which also leads the log.
func TestHangingServer(t *testing.T) {
	t.Parallel()
	for _, full := range []bool{false, true} {
		t.Run(fmt.Sprint("full=", full), func(t *testing.T) {
			var opts []nats.Option
			if full {
				opts = append(opts, nats.FlusherTimeout(5*time.Second))
			}
			n, leader := joinOverNetwork(t, 0, opts...)
			suspend(t, leader)
			if full {
				go fillSendBuffer(n.conn)
			}
			began := time.Now()
			elected := make(chan time.Duration, 1)
			go func() {
				f := leader.f
				f.must(slices.Index(f.procs, leader)+1, message("m0"))
				elected <- time.Since(began)
			}()
			took := untilAccepted(t, n)
			// If the votes are split, NATS needs several elections, and the
			// nodes of the other servers wait too.
			assert.Less(t, took, max(30*time.Second, <-elected+timing.Election))
		})
	}
}

// fillSendBuffer publishes more than a socket holds, as a busy host does.
func fillSendBuffer(conn *nats.Conn) {
	data := make([]byte, 1000)
	for range 32_000 {
		if conn.Publish("host", data) != nil {
			return
		}
	}
}

// TestElectionKeepsConnection suspends the leader of the log, which is not the
// node's server.
func TestElectionKeepsConnection(t *testing.T) {
	t.Parallel()
	n, leader := joinOverNetwork(t, 1)
	suspend(t, leader)
	untilAccepted(t, n)
	assert.Zero(t, n.conn.Stats().Reconnects)
}

// A connection without any messages is not silent while it answers pings.
func TestIdleServerIsNotSilent(t *testing.T) {
	t.Parallel()
	n := fakeNode(t.Context(), plain(t))
	assert.False(t, n.isServerSilent())
}

// backloggedServer is a NATS server whose answers to pings wait behind its
// messages. It sends one message a second, and then hangs.
type backloggedServer struct{ messages int }

func (s backloggedServer) InProcessConn() (net.Conn, error) {
	client, conn := net.Pipe()
	go func() {
		fmt.Fprint(conn, "INFO {}\r\n")
		_, _ = bufio.NewReader(conn).ReadString('\n') // CONNECT
		go func() { _, _ = io.Copy(io.Discard, conn) }()
		fmt.Fprint(conn, "PONG\r\n")
		for range s.messages {
			time.Sleep(time.Second)
			fmt.Fprint(conn, "MSG host 1 0\r\n\r\n")
		}
	}()
	return client, nil
}

func TestBusyServerIsNotSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, err := nats.Connect("", nats.InProcessServer(backloggedServer{messages: 4}))
		require.NoError(t, err)
		defer conn.Close()
		n := fakeNode(t.Context(), conn)
		assert.False(t, n.isServerSilent())
		assert.True(t, n.isServerSilent(), "after the last message")
	})
}

func TestBusyServerGetsNoProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, err := nats.Connect("", nats.InProcessServer(backloggedServer{messages: 1}))
		require.NoError(t, err)
		defer conn.Close()
		time.Sleep(timing.Response / 2) // the message arrives during the ping
		dialer := new(refusingNetwork)
		n := fakeNode(t.Context(), conn)
		assert.False(t, n.shouldReconnect(nats.Options{CustomDialer: dialer}))
		assert.Empty(t, dialer.dialled)
	})
}

// refusingNetwork is a nats.CustomDialer that fails after a second.
type refusingNetwork struct{ dialled []string }

func (r *refusingNetwork) Dial(_, address string) (net.Conn, error) {
	r.dialled = append(r.dialled, address)
	time.Sleep(time.Second)
	return nil, syscall.ECONNREFUSED
}

func TestOrderOfProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, err := nats.Connect("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3",
			nats.DontRandomize(), nats.InProcessServer(backloggedServer{}))
		require.NoError(t, err)
		defer conn.Close()
		began := time.Now()
		dialer := new(refusingNetwork)
		n := fakeNode(t.Context(), conn)
		assert.False(t, n.canConnect(nats.Options{CustomDialer: dialer}))
		assert.Equal(t, []string{"127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:1"}, dialer.dialled)
		assert.Equal(t, 3*time.Second, time.Since(began), "the attempts must not overlap")
	})
}

// faultyNetwork is a nats.CustomDialer that calls a function.
type faultyNetwork func()

func (f faultyNetwork) Dial(string, string) (net.Conn, error) {
	f()
	return nil, syscall.ECONNREFUSED
}

// After a panic, nats.go leaves a goroutine behind, which virtual time does not
// allow.
func TestProbeWithFaultyDialer(t *testing.T) {
	n := fakeNode(t.Context(), plain(t))
	n.cfg.Push.Logger = n.log.Logger
	for _, fault := range []faultyNetwork{func() { panic("the host's") }, runtime.Goexit} {
		assert.False(t, n.canConnect(nats.Options{CustomDialer: fault}))
	}
}

func TestProbeLimitsDialer(t *testing.T) {
	for _, timeout := range []time.Duration{0, time.Minute} {
		host := &nats.Options{Dialer: &net.Dialer{Timeout: timeout}}
		assert.Equal(t, timing.ServerSilent, probeOptions(host).Dialer.Timeout)
		assert.Equal(t, timeout, host.Dialer.Timeout)
	}
}

// stallingNetwork is a nats.CustomDialer with NATS servers that only answer
// pings. It has no sockets, and so works in virtual time.
type stallingNetwork struct {
	ctx context.Context
	// From the time stall on, the first connection gets no answer for oldFor,
	// and other connections get none for newFor.
	stall          time.Time
	oldFor, newFor time.Duration
	dials          atomic.Int64
}

func (s *stallingNetwork) Dial(string, string) (net.Conn, error) {
	end := s.stall.Add(s.newFor)
	if s.dials.Add(1) == 1 {
		end = s.stall.Add(s.oldFor)
	}
	client, conn := net.Pipe()
	answer := func(line string) {
		if now := time.Now(); now.After(s.stall) && now.Before(end) {
			sleep(s.ctx, end.Sub(now))
		}
		fmt.Fprint(conn, line, "\r\n")
	}
	go answer("INFO {}")
	go func() {
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			if lines.Text() == "PING" {
				go answer("PONG")
			}
		}
	}()
	return client, nil
}

func TestReconnectsOnlyIfItHelps(t *testing.T) {
	for name, c := range map[string]struct {
		oldFor, newFor time.Duration
		reconnects     bool
	}{
		"the network stalls":        {13 * time.Second, 13 * time.Second, false},
		"TCP is slow to send again": {11 * time.Second, 7 * time.Second, false},
		"all servers hang":          {time.Hour, time.Hour, false},
		"one server hangs":          {time.Hour, 0, true},
		"another server returns":    {time.Hour, 10 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := &stallingNetwork{
					ctx: t.Context(), stall: time.Now(), oldFor: c.oldFor, newFor: c.newFor,
				}
				var disconnects atomic.Int64
				conn := dial(t, clientURL("127.0.0.1"), nats.SetCustomDialer(network),
					nats.DisconnectErrHandler(func(*nats.Conn, error) { disconnects.Add(1) }))
				n := fakeNode(t.Context(), conn)
				// The test does not reconnect. For that, nats.go takes a timer
				// from a global pool, which virtual time does not allow.
				reconnects := false
				for !reconnects && time.Since(network.stall) < 20*time.Second {
					time.Sleep(timing.Response)
					reconnects = n.shouldReconnect(probeOptions(&conn.Opts))
				}
				assert.Equal(t, c.reconnects, reconnects)
				assert.Zero(t, disconnects.Load(), "calls of the host's handler")
			})
		})
	}
}

// deadNetwork is a nats.CustomDialer on which all writes time out after isDead
// is set, as they do on a full socket.
type deadNetwork struct{ isDead atomic.Bool }

func (d *deadNetwork) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return deadConn{conn, d}, nil
}

type deadConn struct {
	net.Conn
	network *deadNetwork
}

func (c deadConn) Write(p []byte) (int, error) {
	if c.network.isDead.Load() {
		return 0, os.ErrDeadlineExceeded
	}
	return c.Conn.Write(p)
}

// No other connection works, but each write to this one would block the host.
func TestReconnectsAfterFailedWrite(t *testing.T) {
	t.Parallel()
	network := new(deadNetwork)
	conn := dial(t, restrictedNATS(t, nil), nats.SetCustomDialer(network),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	join(t, conn, "a", acceptAll)
	network.isDead.Store(true)
	defer network.isDead.Store(false)
	require.Eventually(t, conn.IsReconnecting, time.Minute, 10*time.Millisecond)
}
