package jetstream

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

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
var ErrVersion = error(finalError("jetstream: the cluster uses the format of a later version " +
	"of this program; upgrade this node"))

// versionKey is the key of the current format version in the bucket of
// snapshots.
const versionKey = "version"

// formatVersion is the state of this node's format version.
type formatVersion struct {
	writes  atomic.Int64 // zero until it was read from the cluster
	raising atomic.Bool  // this node is raising the cluster's version
	// outdated is set if this node cannot read the data of the other nodes,
	// because they run a later version of this program.
	outdated atomic.Bool
}

// version returns the format version that this node writes.
func (f *formatVersion) version() int { return max(int(f.writes.Load()), partition.First) }

func (f *formatVersion) set(version int) { f.writes.Store(int64(version)) }

// encode returns the encoding of a message to another node.
func (f *formatVersion) encode(v any) []byte { return partition.Encode(f.version(), v) }

// clusterVersion returns the format version that is stored in the bucket of
// snapshots, and the revision of its key.
func (n *Node) clusterVersion(ctx context.Context) (version int, rev uint64, err error) {
	value, rev, err := n.latest(ctx, timing.ResponseLongest, n.names.snaps, versionKey)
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
// join. A new cluster begins with the latest version.
func (n *Node) readVersion(ctx context.Context) error {
	return n.retry(ctx, "the format version of the cluster", func(ctx context.Context) error {
		isNew, err := n.isNewCluster(ctx)
		if err != nil {
			return err
		}
		if isNew {
			if _, err := n.storeVersion(ctx, partition.Version); err != nil {
				return err
			}
		}
		v, _, err := n.clusterVersion(ctx)
		if err != nil {
			return err
		}
		if v > partition.Version {
			const format = "%w: the format is version %d, and this program reads up to version %d"
			return fmt.Errorf(format, ErrVersion, v, partition.Version)
		}
		n.format.set(v)
		return nil
	})
}

// isNewCluster reports whether no node has joined the cluster yet. Each node
// writes its incarnation to the bucket of snapshots before it joins.
//
// Only the leaders of the streams know the answer, because a server with a new
// disk has empty copies. A wrong yes would make all nodes of an older version
// leave.
func (n *Node) isNewCluster(ctx context.Context) (bool, error) {
	streams := []*jetstream.StreamInfo{n.snapsStream.CachedInfo(), n.stream.CachedInfo()}
	if slices.ContainsFunc(streams, wasUsed) {
		return false, nil
	}
	for _, s := range streams {
		info, err := n.info(ctx, timing.ResponseLongest, s.Config.Name)
		switch {
		case err != nil:
			return false, err
		case wasUsed(info):
			return false, nil
		case !isFromLeader(info):
			return false, fmt.Errorf("jetstream: the stream %s has no leader yet", s.Config.Name)
		}
	}
	return true, nil
}

func wasUsed(info *jetstream.StreamInfo) bool { return info.State.LastSeq > 0 }

// compareVersions chooses the format version that this node writes. When all
// nodes can read a later version than the current one, it raises the version of
// the cluster. If other nodes write a version that this node cannot read, this
// node leaves the cluster.
func (n *Node) compareVersions() {
	reads := n.members.CommonVersion(time.Now())
	others := n.members.LatestWritten()
	switch {
	case others > partition.Version:
		n.leaveOutdated(fmt.Sprintf(
			"other nodes write format version %d, and this program reads up to version %d", others,
			partition.Version,
		))
	case others > n.format.version():
		n.format.set(others)
	case reads > n.format.version() && !n.format.raising.Swap(true):
		n.work.Go(func() {
			defer n.format.raising.Store(false)
			if err := n.raiseVersion(reads); err != nil && n.ctx.Err() == nil {
				n.log.warn("format version was not raised", noPartition, err)
				sleep(n.ctx, timing.Response)
			}
		})
	}
}

// raiseVersion sets the format version of the cluster.
func (n *Node) raiseVersion(version int) error {
	ctx, cancel := context.WithTimeout(n.ctx, 2*timing.ResponseLongest)
	defer cancel()
	v, err := n.storeVersion(ctx, version)
	if err != nil {
		return err
	}
	if v <= partition.Version {
		n.format.set(v)
		n.log.say(slog.LevelInfo,
			"all nodes can read a later format version; this node writes it from now on",
			"version", v)
	}
	return nil
}

// storeVersion stores a format version in the bucket of snapshots, unless that
// has a later one. It returns the version of the bucket.
func (n *Node) storeVersion(ctx context.Context, version int) (int, error) {
	v, rev, err := n.clusterVersion(ctx)
	if err != nil || v >= version {
		return v, err
	}
	_, err = n.snaps.Update(ctx, versionKey, []byte(strconv.Itoa(version)), rev)
	return version, err
}

// leaveOutdated makes this node leave the cluster, because it cannot read data
// that it must not skip.
func (n *Node) leaveOutdated(why string) {
	n.format.outdated.Store(true)
	n.leave(fmt.Errorf("%w: %s", ErrVersion, why))
}
