package jetstream

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// smallDisk mounts a new file system and returns its path.
func smallDisk(t *testing.T, megabytes int) string {
	t.Helper()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0,
		fmt.Sprintf("size=%dm", megabytes)); err != nil {
		t.Skipf("cannot mount tmpfs, which requires root: %v", err)
	}
	// If the file system is in use, this removes only the mount point.
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	return dir
}

// TestFullDisk fills the disk of the only server. Events are then refused with
// a specific error. When there is space again, the notifications for all
// accepted events are sent.
func TestFullDisk(t *testing.T) {
	skipShort(t)
	t.Parallel()
	disk := smallDisk(t, 12)
	dir, ballast := filepath.Join(disk, "store"), filepath.Join(disk, "ballast")
	require.NoError(t, os.WriteFile(ballast, make([]byte, 9<<20), 0o600))
	svc := newService()
	one := func(c *Config) {
		c.Partitions, c.Lease, c.Push.Policy.MinInterval = 1, time.Second, -1
	}
	accepted := 0
	func() {
		srv, err := embedded.Start(embedded.Config{Dir: dir})
		require.NoError(t, err)
		defer srv.Close()
		n := join(t, srv, "a", svc, one)
		handle(t, n, push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone})
		refused := 0
		for i := 0; refused < 2 && i < 100_000; i++ {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			_, err := n.Handle(ctx, push.ArchiveAdded{
				Account: juliet, Stanza: push.Stanza{
					ID: fmt.Sprintf("%01000d", i), To: juliet, Class: push.ClassImportant,
				},
			})
			cancel()
			if err == nil {
				accepted++
				continue
			}
			require.ErrorIs(t, err, ErrUnreachable)
			refused++
		}
		require.Equal(t, 2, refused, "the disk was never full")
		t.Logf("%d events accepted before the disk was full", accepted)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_ = n.Close(ctx)
	}()
	require.NoError(t, os.Remove(ballast))
	srv, err := embedded.Start(embedded.Config{Dir: dir})
	require.NoError(t, err)
	defer srv.Close()
	n := join(t, srv, "a", svc, one)
	handle(t, n, message("after"))
	told := func() (sum int) {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		for _, n := range svc.notes {
			sum += n.Count
		}
		return sum
	}
	assert.Eventually(t, func() bool {
		return told() >= accepted+1
	}, time.Minute, 50*time.Millisecond, "notifications were lost")
	t.Logf(
		"%d events accepted, %d notified, %d of them sent again or refused with an unknown result",
		accepted+1, told(), told()-accepted-1)
}

// TestFullDiskOfOneServer fills the disk of one of three servers. The others
// continue, and report that its copy is late. When there is space again, the
// copy is completed. Nothing is lost.
func TestFullDiskOfOneServer(t *testing.T) {
	t.Parallel()
	dir := smallDisk(t, 24)
	f := newFleet(t, 3, func(c *childConfig) {
		if c.Name == "n0" {
			c.Dir = filepath.Join(dir, "store")
		}
	}, nil)
	f.start()
	f.owned()
	l := f.load(50, 3, 10*time.Millisecond)
	ballast := filepath.Join(dir, "ballast")
	file, err := os.Create(ballast)
	require.NoError(t, err)
	for err == nil {
		_, err = file.Write(make([]byte, 64<<10))
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.NoError(t, file.Close())
	before := l.n.Load()
	f.late("n0")
	require.Eventually(t, func() bool {
		return l.n.Load()-before > 500
	}, time.Minute, 50*time.Millisecond, "the other servers do not continue")
	require.NoError(t, os.Remove(ballast))
	f.procs[0].kill() // after a full disk, NATS requires a restart of the server
	f.procs[0].start()
	f.late()
	f.owned()
	l.end(t)
}
