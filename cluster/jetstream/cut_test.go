package jetstream

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// wire is a TCP connection between two processes that passes through the test.
// If it is cut, data is lost without an error.
type wire struct {
	from, to int
	addr     string
	target   string
	mu       sync.Mutex
	cut      bool
	conns    []net.Conn
}

func newWire(t *testing.T, from, to int, target string) *wire {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	w := &wire{from: from, to: to, addr: l.Addr().String(), target: target}
	t.Cleanup(func() {
		_ = l.Close()
		w.end()
	})
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if w.isCut() {
				_ = c.Close()
				continue
			}
			d, err := net.Dial("tcp", target)
			if err != nil {
				_ = c.Close()
				continue
			}
			w.mu.Lock()
			w.conns = append(w.conns, c, d)
			w.mu.Unlock()
			go w.pump(c, d)
			go w.pump(d, c)
		}
	}()
	return w
}

func (w *wire) isCut() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cut
}

// meet forwards the first messages between two NATS servers. It removes the
// addresses of other servers from them. Otherwise these servers would connect
// to each other directly, and not through a wire. meet returns false if the
// connection has ended.
func (w *wire) meet(dst io.Writer, src *bufio.Reader) bool {
	for {
		if start, err := src.Peek(4); err != nil ||
			!slices.Contains([]string{"INFO", "CONN", "PING", "PONG"}, string(start)) {
			return err == nil
		}
		line, err := src.ReadString('\n')
		if err != nil {
			return false
		}
		line = strings.Replace(line, "INFO {", `INFO {"gossip_mode":1,`, 1)
		if w.isCut() {
			continue
		}
		if _, err := io.WriteString(dst, line); err != nil {
			return false
		}
	}
}

func (w *wire) pump(dst, from net.Conn) {
	src := bufio.NewReaderSize(from, 64<<10)
	if !w.meet(dst, src) {
		_ = dst.Close()
		_, _ = io.Copy(io.Discard, src)
		return
	}
	buf := make([]byte, 64<<10)
	for {
		n, err := src.Read(buf)
		if err != nil {
			_ = dst.Close()
			return
		}
		if w.isCut() {
			continue
		}
		if _, err := dst.Write(buf[:n]); err != nil {
			_, _ = io.Copy(io.Discard, src)
			return
		}
	}
}

func (w *wire) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		_ = c.Close()
	}
	w.conns = nil
}

func (w *wire) set(cut bool) {
	w.mu.Lock()
	w.cut = cut
	w.mu.Unlock()
	if !cut {
		w.end() // data was lost, so both sides must connect again
	}
}

// wires contains all wires of a fleet.
type wires []*wire

func (ws *wires) link(t *testing.T) func(from, to int, addr string) string {
	return func(from, to int, addr string) string {
		w := newWire(t, from, to, addr)
		*ws = append(*ws, w)
		return w.addr
	}
}

// whole fails the test if two processes are connected directly. It works only
// if the operating system lists connections.
func (ws wires) whole(t *testing.T) {
	t.Helper()
	data, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		t.Logf("cannot check for direct connections: %v", err)
		return
	}
	targets, own := make(map[string]*wire), make(map[string]bool)
	hex := func(addr net.Addr) string {
		return fmt.Sprintf("0100007F:%04X", addr.(*net.TCPAddr).Port)
	}
	for _, w := range ws {
		addr, err := net.ResolveTCPAddr("tcp", w.target)
		require.NoError(t, err)
		targets[hex(addr)] = w
		w.mu.Lock()
		for _, c := range w.conns {
			own[hex(c.LocalAddr())] = true
		}
		w.mu.Unlock()
	}
	for line := range strings.Lines(string(data)) {
		// f[1] is the local address, f[2] the remote address, and f[3] the
		// state; 01 means established.
		f := strings.Fields(line)
		if len(f) > 3 && f[3] == "01" && targets[f[1]] != nil && !own[f[2]] {
			t.Errorf("n%d has a connection that bypasses the test's wires, so cutting them proves nothing",
				targets[f[1]].to)
		}
	}
}

// isolate cuts a process off from the others, or connects it again.
func (ws wires) isolate(i int, cut bool) {
	for _, w := range ws {
		if w.from == i || w.to == i {
			w.set(cut)
		}
	}
}

// TestCut cuts a node off from the others. It must return a specific error
// before the caller's context ends. The other nodes take over its partitions,
// and nothing is lost. When the node is connected again, its sessions are known
// again.
func TestCut(t *testing.T) {
	t.Parallel()
	for _, alone := range []bool{false, true} {
		t.Run(fmt.Sprintf("alone=%v", alone), func(t *testing.T) {
			t.Parallel()
			var ws wires
			f := newFleet(t, 3, func(c *childConfig) { c.Alone = alone }, ws.link(t))
			f.start()
			f.owned()
			// One phone has no session. Another one is connected to the node
			// that will be cut off.
			away, here := "away@example.com", "here@example.com"
			f.register([]string{away})
			id := push.SessionID{Account: here, ID: "s1"}
			f.procs[0].must(t, push.SessionOpen{Session: id, JID: here + "/phone"})
			f.procs[0].must(t, push.PushEnable{
				Session: id, Key: push.Key{Service: "push.example.net", Node: "n1"},
			})
			message := func(account, id string) push.Event {
				return push.ArchiveAdded{
					Account: account, Stanza: push.Stanza{
						ID: id, From: "romeo@example.net/x", To: account,
						Class: push.ClassImportant,
					},
				}
			}
			l := f.load(50, 2, 20*time.Millisecond)
			time.Sleep(500 * time.Millisecond)

			ws.whole(t)
			ws.isolate(0, true)
			start := time.Now()
			// The process gets events over HTTP, and passes the request's
			// context to Handle. It must answer before the context ends.
			req := make(chan handled, 1)
			go func() {
				for time.Since(start) < 9*time.Second {
					ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
					h, err := f.procs[0].handleFor(ctx, 2*time.Second, message(away, "cut1"))
					cancel()
					if err != nil && h.Unreachable {
						req <- h
						return
					}
				}
				close(req)
			}()
			h, ok := <-req
			require.True(t, ok, "the isolated node accepted the event or did not reply")
			assert.True(t, h.Unreachable)
			assert.Equal(t, alone, h.Alone)
			if alone {
				require.Eventually(t, func() bool {
					return f.toldOf(away) >= 1
				}, time.Minute, 20*time.Millisecond, "the isolated node did not notify the phone")
			}
			// The others have taken over. For them, the session at the isolated
			// node has ended.
			f.procs[1].must(t, message(here, "m1"))
			require.Eventually(t, func() bool {
				return f.toldOf(here) > 0
			}, time.Minute, 20*time.Millisecond)
			// The isolated node does not know of a phone that enables push now.
			// So it must not ignore messages to this phone.
			late := "late@example.com"
			f.must(1, push.PushEnable{
				Session: push.SessionID{Account: late},
				Key:     push.Key{Service: "push.example.net", Node: "n1"},
			})
			h, err := f.procs[0].handleFor(t.Context(), time.Second, message(late, "cut2"))
			ws.whole(t)
			require.Error(t, err,
				"the isolated node accepted an event of a phone that it does not know: %+v", h)
			assert.True(t, h.Unreachable)

			ws.isolate(0, false)
			// An event may still fail if it was in flight when the servers were
			// connected again.
			require.Eventually(t, func() bool {
				_, err := f.procs[0].handleFor(t.Context(), 5*time.Second, message(late, "late1"))
				return err == nil
			}, time.Minute, 20*time.Millisecond)
			require.Eventually(t, func() bool {
				return f.toldOf(late) >= 1
			}, time.Minute, 20*time.Millisecond)
			f.must(0, message(away, "cut1")) // the event is raised again, and is accepted now
			f.owned()
			require.Eventually(t, func() bool {
				return f.toldOf(away) >= 1
			}, time.Minute, 20*time.Millisecond)
			// The session is known again, so a message to it does not notify
			// the phone.
			require.Eventually(t, func() bool {
				st, err := f.procs[0].status()
				return err == nil && st.Lives > 0
			}, time.Minute, 100*time.Millisecond, "the node did not report its sessions again")
			require.Eventually(t, func() bool {
				return f.procs[1].sessions(here) == 1
			}, time.Minute, 100*time.Millisecond, "the owner does not know the session again")
			before := f.toldOf(here)
			f.procs[1].must(t, message(here, "m2"))
			time.Sleep(1500 * time.Millisecond)
			assert.Equal(t, before, f.toldOf(here), "a connected phone was notified")
			l.halt()
			if alone {
				// Each node that gets no answer from the log notifies the phone
				// itself. The log may have accepted the event nevertheless. On
				// a busy machine, an election can take longer than the callers
				// wait, so this can also happen to nodes that are not isolated.
				rings := 1
				for i, p := range f.procs {
					var st Status
					// A request that was in flight when the servers were
					// connected again must time out before the next one.
					require.Eventually(t, func() bool {
						var err error
						st, err = p.status()
						return err == nil && (i > 0 || st.Reported > 0)
					}, time.Minute, 50*time.Millisecond,
						"%s did not report the decisions it made alone", p.cfg.Name)
					t.Logf("%s made %d decisions alone, and reported %d", p.cfg.Name, st.Alone,
						st.Reported)
					if st.Alone > 0 {
						rings++
					}
					f.mu.Lock()
					// The load has also passed these events to other nodes,
					// which could not know of the notifications.
					f.resent += int(st.Alone)
					f.mu.Unlock()
				}
				if testenv.Full {
					rings = 2
				}
				assert.LessOrEqual(t, f.toldOf(away), rings)
			} else {
				f.mu.Lock()
				// One notification may have been sent again because its owner
				// ended.
				rings := 1 + f.resent
				f.mu.Unlock()
				assert.GreaterOrEqual(t, f.toldOf(away), 1, "cut1 did not notify the phone")
				assert.LessOrEqual(t, f.toldOf(away), rings, "cut1 notified the phone too often")
			}
			l.end(t)
		})
	}
}

// part cuts the link between two processes, or restores it.
func (ws wires) part(a, b int, cut bool) {
	for _, w := range ws {
		if w.from == a && w.to == b || w.from == b && w.to == a {
			w.set(cut)
		}
	}
}

// TestBrokenLink cuts one of three links for longer than the lease. Both ends
// learn from the third node that the other end is alive. So partitions do not
// move repeatedly, and the sessions at both ends remain known. Nothing is lost.
// A notification is only sent again if it was in flight when its partition had
// to move.
func TestBrokenLink(t *testing.T) {
	t.Parallel()
	var ws wires
	// One end hears of the other up to half a lease late, so a busy machine
	// needs a long lease.
	f := newFleet(t, 3, func(c *childConfig) { c.Lease = 8 * time.Second }, ws.link(t))
	f.start()
	f.owned()
	var phones []push.SessionID // connected to one end of the link
	for i := range 8 {
		id := push.SessionID{Account: fmt.Sprintf("here%d@example.com", i), ID: "s1"}
		f.procs[0].must(t, push.SessionOpen{Session: id, JID: id.Account + "/phone"})
		f.procs[0].must(t,
			push.PushEnable{Session: id, Key: push.Key{Service: "push.example.net", Node: "n1"}})
		phones = append(phones, id)
	}
	l := f.load(50, 2, 20*time.Millisecond)
	time.Sleep(500 * time.Millisecond)
	ws.whole(t)
	ws.part(0, 1, true)
	began := l.n.Load()
	time.Sleep(10 * time.Second)
	for i, p := range f.procs { // each process knows all three
		require.Eventually(t, func() bool {
			st, err := p.status()
			return err == nil && len(st.Nodes) == 3
		}, time.Minute, 50*time.Millisecond, "n%d does not list all three nodes", i)
	}
	f.owned() // after the NATS servers have elected a leader that both ends can reach
	taken := func() (n int) {
		for _, p := range f.procs {
			if st, err := p.status(); err == nil {
				for _, ps := range st.Partitions {
					n += ps.Takeovers
				}
			}
		}
		return n
	}
	before := taken()
	for i, id := range phones {
		f.must(1, push.ArchiveAdded{
			Account: id.Account, Stanza: push.Stanza{
				ID: fmt.Sprint("m", i), From: "romeo@example.net/x", To: id.Account,
				Class: push.ClassImportant,
			},
		})
	}
	time.Sleep(6 * time.Second)
	for _, id := range phones {
		assert.Zero(t, f.toldOf(id.Account), "a connected phone was notified")
	}
	t.Logf("%d takeovers in six seconds of the cut; %d events accepted during the whole cut",
		taken()-before, l.n.Load()-began)
	assert.LessOrEqual(t, taken()-before, f.procs[0].cfg.Partitions, "partitions moved repeatedly")
	ws.whole(t)
	ws.part(0, 1, false)
	f.owned()
	l.end(t)
}
