package jetstream

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/testenv"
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

// suspend stops a process, and waits until it no longer runs.
func suspend(t *testing.T, p *proc) {
	p.signal(syscall.SIGSTOP)
	_, err := syscall.Wait4(p.cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
	require.NoError(t, err)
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
	testenv.SecondTry(t, "NATS needs several elections if the votes are split")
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
			assert.Less(t, untilAccepted(t, n), 30*time.Second)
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
