package jetstream

import (
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests Node.Ready.

func TestReady(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	var none *Node
	require.ErrorIs(t, none.Ready(), push.ErrClosed)
	n := join(t, restrictedConn(t), "a", acceptAll)
	require.Eventually(t, func() bool { return n.Ready() == nil }, time.Minute, time.Millisecond)
	assert.Equal(t, n.cfg.Partitions, owned(n))
	require.NoError(t, closeWithin(t, n, time.Minute))
	assert.ErrorIs(t, n.Ready(), push.ErrClosed)
}

func TestNotReadyWithoutNATS(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	srv := restrictedNATS(t, nil)
	n := join(t, dial(t, srv), "a", acceptAll)
	require.Eventually(t, func() bool { return n.Ready() == nil }, time.Minute, time.Millisecond)
	srv.Shutdown()
	assert.Error(t, n.Ready())
}

// TestRestartsWhenReady restarts three nodes with their NATS servers under
// load. It stops each as soon as the one before is ready. That must not alarm
// the operator.
func TestRestartsWhenReady(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	for _, p := range f.procs {
		assert.Equal(t, partition.Version, p.writtenVersion(), "the format of a new cluster")
		p.awaitReady()
	}
	l := f.load(60, 3, 5*time.Millisecond)
	f.takeWarnings() // a first start can wait for the other servers
	for i, p := range f.procs {
		p.leave()
		if i == 0 {
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				assert.Contains(c, f.procs[1].whyNotReady(), p.cfg.Name)
			}, time.Minute, 50*time.Millisecond, "the missing copy is not named")
		}
		p.start()
		p.awaitReady()
		st, err := p.status()
		require.NoError(t, err)
		assert.Len(t, st.Nodes, 3)
		assert.Equal(t, 3, st.Copies)
	}
	l.end(t)
	// On a slow machine, the enables before the restarts need a second try. A
	// node sums such failures up only at its stop, with the last one's error.
	isOfEnables := func(w string) bool {
		return strings.Contains(w, `"last_error":"`+ErrUndecided.Error())
	}
	assert.Empty(t, strings.Join(slices.DeleteFunc(f.takeWarnings(), isOfEnables), "\n"))
}

// TestNotReadyAfterQuickReplacement kills a machine, starts it at once with an
// empty folder, and holds back its copy of the registrations.
func TestNotReadyAfterQuickReplacement(t *testing.T) {
	t.Parallel()
	var ws wires
	f := newFleet(t, 3, func(c *childConfig) { c.Listen = freeAddrs(1)[0] }, ws.link(t))
	f.start()
	f.owned()
	f.register([]string{juliet})
	for _, p := range f.procs {
		p.awaitReady()
	}
	leader, group := f.registrationsLeader()
	follower := (leader + 1) % 3
	replaced := f.procs[follower]
	replaced.kill()
	killed := time.Now()
	ws.holdBack(follower, &group)
	replaced.cfg.Dir = t.TempDir()
	var joining, asking sync.WaitGroup
	joining.Go(replaced.start)
	for _, p := range f.procs {
		asking.Go(func() {
			for time.Since(killed) < timing.CopyLate && assert.NotEmpty(t, p.whyNotReady()) {
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	asking.Wait()
	ws.holdBack(follower, nil)
	joining.Wait()
	for _, p := range f.procs {
		p.awaitReady()
	}
}

// takeWarnings returns the warnings and errors since its last call. It omits
// those with which NATS reports a starved machine.
func (f *fleet) takeWarnings() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	list := f.warnings
	f.warnings = nil
	return slices.DeleteFunc(list, regexp.MustCompile(`took too long|Readloop processing`).MatchString)
}

// whyNotReady returns the text of the error of Node.Ready, or "".
func (p *proc) whyNotReady() string {
	resp, err := http.Get("http://" + p.url() + "/ready")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// awaitReady waits until Node.Ready returns nil.
func (p *proc) awaitReady() {
	p.f.t.Helper()
	require.EventuallyWithT(p.f.t, func(c *assert.CollectT) {
		assert.Empty(c, p.whyNotReady())
	}, 2*time.Minute, 20*time.Millisecond)
}
