package jetstream

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// TestRollingUpgrade starts a cluster with the program of an earlier commit,
// and upgrades its nodes one by one under load. While one node runs the old
// version, the others must write data that it can read. Nothing may be lost.
// PUSH_CLUSTER_OLD=COMMIT selects another commit.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, func(c *childConfig) { c.Lease = time.Second }, nil)
	old := programOf(t, cmp.Or(os.Getenv("PUSH_CLUSTER_OLD"), "0efce778"))
	for _, p := range f.procs {
		p.cfg.Program = old
	}
	f.start()
	f.owned()
	l := f.load(60, 3, 5*time.Millisecond)
	for _, p := range f.procs[:2] {
		p.leave()
		p.startUpgraded()
		assert.Equal(t, partition.First, p.writtenVersion(),
			"a node must write the first version while old nodes exist")
	}
	f.procs[2].leave()
	f.procs[2].startUpgraded()
	awaitLaterVersion(t, f.procs)
	time.Sleep(500 * time.Millisecond)
	l.end(t)
}

// TestOutdatedNode suspends the last old node for so long that the upgraded
// nodes continue without it, in a later format. When the old node continues or
// starts again, it must report that it is outdated, and change nothing.
func TestOutdatedNode(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, func(c *childConfig) { c.Lease = time.Second }, nil)
	f.start()
	f.owned()
	for _, p := range f.procs[:2] {
		p.leave()
		p.startUpgraded()
	}
	l := f.load(60, 3, 5*time.Millisecond)
	last := f.procs[2]
	last.pause(t)
	awaitLaterVersion(t, f.procs[:2])
	time.Sleep(500 * time.Millisecond) // so that some of it is in the log
	last.resume()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		st, err := last.status()
		require.NoError(c, err)
		assert.True(c, st.Outdated, "it sees the nodes %v, and misses %v", st.Nodes, st.Missing)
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
	last.startUpgraded()
	assert.Equal(t, laterVersion, last.writtenVersion())
	time.Sleep(500 * time.Millisecond)
	l.end(t)
}

// laterVersion is the data format that an upgraded process claims to know.
var laterVersion = partition.Version + 1

// startUpgraded starts the process with today's program and laterVersion.
func (p *proc) startUpgraded() {
	p.cfg.Program = ""
	p.cfg.Version = laterVersion
	p.start()
	p.late()
	p.f.owned()
}

// writtenVersion returns the data format that the process writes. It returns 0
// if there is no answer.
func (p *proc) writtenVersion() int {
	st, err := p.status()
	if err != nil {
		return 0
	}
	return st.Version
}

// awaitLaterVersion waits until the processes write laterVersion.
func awaitLaterVersion(t *testing.T, procs []*proc) {
	t.Helper()
	for _, p := range procs {
		require.Eventually(t, func() bool {
			return p.writtenVersion() == laterVersion
		}, time.Minute, 50*time.Millisecond, "the nodes did not switch to the later version")
	}
}

// programOf builds this test from the given commit.
func programOf(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	// Inlining would double the time of the build.
	build := exec.CommandContext(t.Context(), "sh",
		"-c", `git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1" &&
		cd "$1/cluster/jetstream" &&
		go test -c -vet=off -gcflags='github.com/xmpp-push/push/...=-l -dwarf=false' -o old.test .`,
		commit, dir)
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return filepath.Join(dir, "cluster", "jetstream", "old.test")
}
