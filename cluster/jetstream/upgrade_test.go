package jetstream

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// TestRollingUpgrade upgrades nodes one by one under load. While one node runs
// the old version, the others must write data that it can read. Nothing may be
// lost. An old node that starts too late, or that continues after all others
// were upgraded, must report that and change nothing.
//
// The old program is this one or, with PUSH_CLUSTER_OLD=COMMIT, the one of an
// earlier commit. The upgraded nodes then continue with its data.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	later := partition.Version + 1
	old := ""
	if commit := os.Getenv("PUSH_CLUSTER_OLD"); commit != "" {
		old = programOf(t, commit)
	}
	f := newFleet(t, 3, func(c *childConfig) { c.Lease, c.Program = time.Second, old }, nil)
	f.start()
	f.owned()
	l := f.load(60, 3, 5*time.Millisecond)
	upgrade := func(p *proc) {
		p.cfg.Version, p.cfg.Program = later, ""
		p.start()
		f.owned()
	}
	written := func(p *proc) int {
		st, err := p.status()
		if err != nil {
			return 0
		}
		return st.Version
	}
	for _, p := range f.procs[:2] {
		p.leave()
		upgrade(p)
		assert.Equal(t, partition.First, written(p),
			"a node must write the first version while old nodes exist")
	}

	last := f.procs[2]
	if old != "" { // the older version does not support the rest of this test
		last.leave()
		upgrade(last)
		for _, p := range f.procs {
			require.Eventually(t, func() bool {
				return written(p) == later
			}, time.Minute, 50*time.Millisecond, "the nodes did not switch to the later version")
		}
		time.Sleep(500 * time.Millisecond)
		l.end(t)
		return
	}

	// The last process is suspended for so long that the others continue
	// without it.
	last.signal(syscall.SIGSTOP)
	for _, p := range f.procs[:2] {
		require.Eventually(t, func() bool {
			return written(p) == later
		}, time.Minute, 50*time.Millisecond, "the nodes did not switch to the later version")
	}
	time.Sleep(500 * time.Millisecond) // so that some of it is in the log
	last.signal(syscall.SIGCONT)
	require.Eventually(t, func() bool {
		st, err := last.status()
		return err == nil && st.Outdated
	}, time.Minute, 50*time.Millisecond, "the old node does not report that it is outdated")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	h, err := last.handle(ctx, push.Ping{Account: userAccount(0)})
	cancel()
	require.Error(t, err)
	assert.True(t, h.Outdated, "%v", err)
	last.kill()
	err = last.tryStart()
	require.Error(t, err, "an outdated program has joined the cluster")
	assert.Contains(t, err.Error(), "later version of this program; upgrade this node")
	upgrade(last)
	assert.Equal(t, later, written(last))
	time.Sleep(500 * time.Millisecond)
	l.end(t)
}

// programOf builds this test from the given commit.
func programOf(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh",
		"-c", `git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1" && cd "$1/cluster/jetstream" && go test -c -o old.test .`,
		commit, dir)
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(dir, "cluster", "jetstream", "old.test")
}
