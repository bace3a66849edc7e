package jetstream

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests an owner that has trouble writing registrations.

func onePartition(c *Config) { c.Partitions = 1 }

// An operator sees that registrations cannot be written, and when that ends.
func TestUnwrittenRegistrationsAreShown(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	var log double.Log
	conn := newNATS(t)
	n := join(t, conn, "a", acceptAll, onePartition, func(c *Config) {
		c.Push.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	limitBucket := func(bytes int64) {
		editStream(t, manage(t, conn), "KV_push_registrations", func(c *jetstream.StreamConfig) {
			c.MaxBytes = bytes
		})
	}
	for _, account := range []string{juliet, nurse} {
		limitBucket(1)
		handleWithoutAnswer(t, n, enable(account))
		awaitPartitionErr(t, n, "^registrations were not written: .*maximum bytes")
		limitBucket(-1)
		awaitPartitionErr(t, n, "^$")
	}
	assert.Regexp(t, "WARN.*registrations were not written.*partition=0", log.String())

	// Such an entry remains if only the log was replaced.
	later := bucketEntry{Account: juliet, Epoch: 1 << 40}
	_, err := n.regs.Put(t.Context(), regKey(juliet), later.encode(partition.First))
	require.NoError(t, err)
	handleWithoutAnswer(t, n, enable(juliet))
	awaitPartitionErr(t, n, "^registrations were not written")
}

// A node that is cut off loses a partition, and its last write goes on failing.
// That is no problem of the partition when the node owns it again.
func TestEarlierWriteErrorIsNotShown(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll, onePartition)
	l := n.partitions[0]
	l.enqueue(func() {
		if l.owner.State() == nil {
			l.writeFailed(context.DeadlineExceeded)
		}
	})
	require.Eventually(t, func() bool { return owned(n) == 1 }, time.Minute, 10*time.Millisecond)
	assert.NotContains(t, n.Status().Partitions[0].Err, "registrations")
}

// An owner writes no registrations for so long that a snapshot replaces their
// events. The next owner must still write them.
func TestNextOwnerWritesRegistrations(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := restrictedConn(t)
	svc := new(double.Publisher)
	n := join(t, conn, "a", svc, onePartition, func(c *Config) { c.SnapshotEvery = 1 })
	removed := userAccount(1)
	handle(t, n, enable(removed))
	handle(t, n, enable(juliet))
	handle(t, n, disable(juliet))

	n.partitions[0].announcer.stop()
	for _, ev := range []push.Event{enable(juliet), enable(nurse), disable(removed)} {
		handleWithoutAnswer(t, n, ev)
	}
	snapshots := n.Status().Snapshots
	require.Eventually(t, func() bool {
		_, _ = n.Handle(t.Context(), messageTo(removed, "m0"))
		return n.Status().Snapshots > snapshots+2
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, n.Close(t.Context()))

	next := join(t, conn, "a", svc, onePartition)
	require.Eventually(t, func() bool {
		return next.registered(juliet) && next.registered(nurse) && !next.registered(removed)
	}, time.Minute, 10*time.Millisecond)
	exported, err := next.Export(t.Context(), push.NewMemoryStore())
	require.NoError(t, err)
	assert.Equal(t, 2, exported)
	handle(t, next, message("m1"))
	assert.Equal(t, juliet, awaitSent(t, svc, 1).Account)
}

// After a power failure, the copies of the bucket can have different entries
// under one revision. The node has read the nurse's lost registration from one
// copy, and the leader has Juliet's under that revision. The new owner of the
// nurse's partition knows nothing of Juliet, and must not empty her entry.
func TestOwnerKeepsEntryOfOtherPartition(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := join(t, restrictedConn(t), "a", acceptAll)
	require.Eventually(t, func() bool {
		return owned(n) == len(n.partitions)
	}, time.Minute, 10*time.Millisecond)
	l := n.partitionOf(nurse)
	require.NotSame(t, n.partitionOf(juliet), l)
	handle(t, n, enable(juliet))
	_, revision, err := n.latest(t.Context(), time.Minute, n.names.regs, regKey(juliet))
	require.NoError(t, err)
	registrations := []push.Registration{{Key: phone}}
	n.updateLocal(bucketEntry{Account: nurse, Registrations: registrations, Revision: revision})

	// The owner also finds a removal that was not written. So the test sees
	// when the corrections are done.
	removed := userAccount(0)
	for i := 1; n.partitionOf(removed) != l; i++ {
		removed = userAccount(i)
	}
	entry := bucketEntry{Account: removed, Registrations: registrations}
	require.NoError(t, n.putRegistered(t.Context(), &entry))
	n.updateLocal(entry)

	l.run(func() { l.owner.LogReplaced(time.Now()) }) // begins another takeover
	require.Eventually(t, func() bool {
		return !n.registered(removed)
	}, time.Minute, 10*time.Millisecond)
	exported, err := n.Export(t.Context(), push.NewMemoryStore())
	require.NoError(t, err)
	assert.Equal(t, 1, exported)
	assert.True(t, n.registered(juliet))
}

// An entry that is deleted by hand leaves a marker, which has a revision.
func TestEntryWasDeleted(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	conn := restrictedConn(t)
	svc := new(double.Publisher)
	n := join(t, conn, "a", svc)
	handle(t, n, enable(juliet))
	handle(t, n, disable(juliet))
	require.NoError(t, n.regs.Delete(t.Context(), regKey(juliet)))
	handle(t, n, enable(juliet))

	require.NoError(t, n.Close(t.Context()))
	require.NoError(t, n.regs.Purge(t.Context(), regKey(juliet)))
	n = join(t, conn, "a", svc)
	require.Eventually(t, func() bool {
		return n.registered(juliet)
	}, time.Minute, 10*time.Millisecond)
	handle(t, n, message("m1"))
	awaitSent(t, svc, 1)
}

// handleWithoutAnswer passes an event to the only node, and waits until it is
// decided. It does not wait for the registrations to be written.
func handleWithoutAnswer(t *testing.T, n *Node, ev push.Event) {
	t.Helper()
	before := n.Status().Decided
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { _, _ = n.Handle(ctx, ev) }()
	require.Eventually(t, func() bool {
		return n.Status().Decided > before
	}, time.Minute, 10*time.Millisecond)
}

func awaitPartitionErr(t *testing.T, n *Node, pattern string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		assert.Regexp(c, pattern, n.Status().Partitions[0].Err)
	}, time.Minute, 10*time.Millisecond)
}
