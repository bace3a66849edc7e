package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// The data of the cluster has a format version. Each program can read all
// versions up to its own. A node's heartbeats say which version it can read,
// and all nodes write the latest version that every node can read. So the
// version stays the same during an upgrade of the nodes, and rises after the
// last node was upgraded. It never becomes lower.
//
// The version is stored in the bucket of snapshots. A node with an older
// program finds it there, and refuses to join.

// ErrVersion is returned if the cluster uses a format version that this program
// cannot read, because all other nodes were upgraded. This node has left the
// cluster and accepts no more events. Upgrade it too.
var ErrVersion = errors.New(
	"jetstream: the cluster uses the format of a later version of this program; upgrade this node",
)

// versionKey is the key of the current format version in the bucket of
// snapshots.
const versionKey = "version"

// version returns the format version that this node writes.
func (n *Node) version() int { return max(int(n.writeVersion.Load()), partition.First) }

// clusterVersion returns the format version that is stored in the bucket of
// snapshots, and the revision of its key.
func (n *Node) clusterVersion(ctx context.Context) (version int, rev uint64, err error) {
	value, rev, err := n.latest(ctx, timing.AnswerLongest, n.names.snaps, versionKey)
	if err != nil || rev == 0 {
		return partition.First, 0, err
	}
	if version, err = strconv.Atoi(string(value)); err != nil {
		return 0, 0, fmt.Errorf("jetstream: the version of the cluster is unreadable: %w", err)
	}
	return version, rev, nil
}

// readVersion reads the format version of the cluster. This node then writes
// the same format. readVersion returns ErrVersion if this program is too old to
// join.
func (n *Node) readVersion(ctx context.Context) error {
	return n.retry(ctx, "the format version of the cluster", func(ctx context.Context) error {
		v, _, err := n.clusterVersion(ctx)
		if err != nil {
			return err
		}
		if v > partition.Version {
			return fmt.Errorf(
				"%w: the format is version %d, and this program reads up to version %d", ErrVersion, v,
				partition.Version,
			)
		}
		n.writeVersion.Store(int64(v))
		return nil
	})
}

// compareVersions chooses the format version that this node writes. When all
// nodes can read a later version than the current one, it raises the version of
// the cluster. If other nodes write a version that this node cannot read, this
// node leaves the cluster.
func (n *Node) compareVersions(now time.Time) {
	n.mu.Lock()
	reads, others := n.members.CommonVersion(now), n.members.LatestWritten()
	n.mu.Unlock()
	switch {
	case others > partition.Version:
		n.leaveOutdated(fmt.Sprintf(
			"other nodes write format version %d, and this program reads up to version %d", others,
			partition.Version,
		))
	case others > n.version():
		n.writeVersion.Store(int64(others))
	case reads > n.version() && !n.raisingVersion.Swap(true):
		n.work.Go(func() {
			defer n.raisingVersion.Store(false)
			if err := n.raiseVersion(reads); err != nil && n.ctx.Err() == nil {
				n.warn("format version was not raised", -1, err)
				sleep(n.ctx, timing.Answer)
			}
		})
	}
}

// raiseVersion sets the format version of the cluster.
func (n *Node) raiseVersion(version int) error {
	ctx, cancel := context.WithTimeout(n.ctx, 2*timing.AnswerLongest)
	defer cancel()
	v, rev, err := n.clusterVersion(ctx)
	if err != nil {
		return err
	}
	if v < version {
		if _, err := n.snaps.Update(ctx, versionKey, []byte(strconv.Itoa(version)), rev); err != nil {
			return err
		}
		v = version
		n.log.LogAttrs(
			n.ctx, slog.LevelInfo,
			"push cluster: all nodes can read a later format version; this node writes it from now on",
			slog.String("node", n.cfg.Node), slog.Int("version", v),
		)
	}
	if v <= partition.Version {
		n.writeVersion.Store(int64(v))
	}
	return nil
}

// leaveOutdated makes this node leave the cluster, because it cannot read data
// that it must not skip.
func (n *Node) leaveOutdated(why string) {
	n.outdated.Store(true)
	n.leave(fmt.Errorf("%w: %s", ErrVersion, why))
}

// leave makes this node leave the cluster although Close was not called. From
// then on, Handle returns err.
func (n *Node) leave(err error) {
	if !n.leaveReason.CompareAndSwap(nil, &err) {
		return
	}
	n.log.LogAttrs(
		n.ctx, slog.LevelError, "push cluster: this node has left the cluster",
		slog.String("node", n.cfg.Node), slog.Any("error", err),
	)
	n.work.Go(func() {
		n.startHandOver()
		for until := time.Now().Add(10 * n.cfg.Lease); !n.idle() && time.Now().Before(until); {
			if !sleep(n.ctx, 10*time.Millisecond) {
				return
			}
		}
		n.mu.Lock()
		n.handedOver = true
		n.mu.Unlock()
		n.sendHeartbeat()
	})
}
