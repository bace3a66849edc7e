package embedded

import (
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/freeport"
)

// link forwards connections to an address until it is cut.
type link struct {
	net.Listener
	to    string
	mu    sync.Mutex
	cut   bool
	conns []net.Conn
}

func (l *link) serve() {
	for {
		in, err := l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("tcp", l.to)
		l.mu.Lock()
		if err != nil || l.cut {
			_ = in.Close()
			if err == nil {
				_ = out.Close()
			}
			l.mu.Unlock()
			continue
		}
		l.conns = append(l.conns, in, out)
		l.mu.Unlock()
		for _, c := range [][2]net.Conn{{in, out}, {out, in}} {
			go func() {
				_, _ = io.Copy(c[0], c[1])
				_ = c[0].Close()
			}()
		}
	}
}

func (l *link) sever() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut = true
	for _, c := range l.conns {
		_ = c.Close()
	}
}

// TestElections checks that servers elect a leader in less than 4 seconds,
// which is the default of NATS. It fails if a new version of NATS does not use
// the variables that quickElections sets. It tries several times, because the
// machine may be busy.
func TestElections(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for an election")
	}
	var took []time.Duration
	for try := range 5 {
		t.Run(fmt.Sprint(try), func(t *testing.T) { took = append(took, election(t)) })
		if t.Failed() || took[try] < 4*time.Second {
			return
		}
	}
	t.Fatalf("elections took %v, want less than 4s; NATS may ignore the variables that quickElections sets", took)
}

// election cuts off the leader of three servers, and returns how long the
// others need to elect another one.
func election(t *testing.T) time.Duration {
	const servers = 3
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	var addrs [servers]string
	for i := range addrs {
		addrs[i] = freeport.Addr().String()
	}
	var links [servers][]*link // links that begin or end at a server
	var all [servers]*Server
	for i := range all {
		cfg := Config{
			Node: fmt.Sprint("n", i), Cluster: addrs[i], Secret: "s3cret", Dir: t.TempDir(),
		}
		for j := range all {
			if i != j {
				l := &link{Listener: listen(), to: addrs[j]}
				go l.serve()
				links[i], links[j] = append(links[i], l), append(links[j], l)
				cfg.Routes = append(cfg.Routes, l.Addr().String())
			}
		}
		var err error
		all[i], err = Start(cfg)
		require.NoError(t, err)
		t.Cleanup(all[i].Close)
	}
	leader := func(but int) int {
		for i, s := range all {
			if i != but && s.s.JetStreamIsLeader() {
				return i
			}
		}
		return -1
	}
	require.Eventually(t, func() bool { return leader(-1) >= 0 }, time.Minute, 10*time.Millisecond)
	time.Sleep(2 * time.Second) // until all servers know the leader
	// On a busy machine, the leader can change at any time.
	var was int
	require.Eventually(t, func() bool {
		was = leader(-1)
		return was >= 0
	}, time.Minute, 10*time.Millisecond)
	for _, l := range links[was] {
		l.sever()
	}
	began := time.Now()
	require.Eventually(t, func() bool { return leader(was) >= 0 }, time.Minute, 10*time.Millisecond)
	return time.Since(began)
}
