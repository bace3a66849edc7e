package jetstream

import (
	"context"
	"hash/crc32"
	"log/slog"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file keeps the registrations of a partition whose history has a gap.
//
// NATS has the registrations twice: in the snapshot with the log after it, and
// in the bucket KV_push_registrations. A new owner trusts the snapshot and the
// log, and removes all other registrations from the bucket. That would erase
// phones in two cases:
//
//   - An operator has purged or deleted a stream.
//   - A restored backup has an old snapshot, and a log that was shortened for a
//     newer one.
//
// To notice such a gap, the snapshot's manifest names a record of the log, its
// anchor. A shortened log loses the anchor before it loses any later change of
// registrations; see partition.Owner.show and purgeReplaced. If the anchor or
// the manifest is missing, the new owner takes the registrations from the
// bucket, and then replays the rest of the log. Each takeover does so again,
// until an owner has saved a snapshot. Without a gap the bucket is not trusted,
// because it can lag behind a removal.
//
// Limit: cluster.md lists the gaps that an owner does not notice. A repair has
// these rare side effects:
//
//   - A removed phone comes back, if its owner died before it wrote the removal
//     to the bucket, and the log no longer has the removal.
//   - The replay repeats an enable that the bucket already has. That can evict
//     the oldest phone of an account at Policy.MaxRegistrations, or make a
//     device with a new token count as two. If the enable's session began in
//     the gap, the registration forgets its client until the next enable.
//   - A new phone rings for a message from before it enabled push.
//   - A phone's Health lacks its latest successes and errors.

// repairSnapshot returns a copy of a snapshot, with the registrations of the
// bucket. snapshot is nil if the partition has none.
func (l *localPartition) repairSnapshot(ctx context.Context, snapshot []byte) ([]byte, error) {
	n := l.node
	n.log.limited(slog.LevelError, gapText, l.number, partition.ErrDamaged)
	// This node must know all accounts of the bucket, or it would remove some.
	// That takes ten leases if half of the nodes have just died.
	for n.isBehind() {
		if !sleep(ctx, 50*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
	revisions := l.queue.revisionsExcept(nil)
	// The reads use n.ctx, because a large partition can outlast ctx.
	accounts, err := l.accountsAt(n.ctx, revisions)
	// The former owner may have written entries again meanwhile. Only the slow
	// way through the whole bucket finds these.
	if err == nil && len(accounts) < len(revisions) {
		err = n.eachAccount(n.ctx, func(entry bucketEntry) error {
			if n.partitionOf(entry.Account) == l {
				accounts = append(accounts, entry.Account)
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	// Sessions may have begun or ended in the gap, so this node announces its
	// own again. Each other node does so when it meets a gap itself.
	n.members.stale.Store(true)
	return partition.Repair(n.policy, n.format.version(), snapshot, accounts, n.readAccount)
}

// gapText is logged when an owner repairs a snapshot.
const gapText = "a snapshot or a part of the log is missing; " +
	"registrations are taken from their bucket"

// readAccount returns the registrations that the bucket has for an account. It
// reports whether the bucket has a complete entry.
func (n *Node) readAccount(account string) ([]push.Registration, bool, error) {
	value, _, err := n.latest(n.ctx, timing.ResponseLongest, n.names.regs, regKey(account))
	if err != nil || len(value) == 0 {
		return nil, false, err
	}
	var entry bucketEntry
	err = partition.Decode(value, &entry)
	return entry.Registrations, !entry.Short, err
}

// An anchor identifies a message with records in the log.
type anchor struct {
	Seq uint64 `json:"seq"`
	// Sum is the CRC-32 of the message. If the log was deleted, a new log can
	// have another record with the same sequence number.
	Sum uint32 `json:"sum"`
}

// lacksAnchor reports whether the log lacks the anchor of m, which the caller
// has just written. If the caller no longer owns the partition, the error can
// be partition.ErrFenced.
func (s *streams) lacksAnchor(ctx context.Context, timeout time.Duration, p int,
	m manifest) (bool, error) {
	start := min(m.Anchor.Seq, m.Epoch) // a new log can end before the anchor
	next, err := s.nextFromLeader(ctx, timeout, s.names.stream, s.names.records(p), start)
	if err != nil {
		return false, err
	}
	// If even the caller's Claim is missing, a former leader has answered, or a
	// later owner has shortened the log.
	if next == nil || next.Seq > m.Epoch {
		return false, partition.ErrFenced
	}
	return m.Anchor != anchor{next.Seq, crc32.ChecksumIEEE(next.Data)}, nil
}
