package jetstream

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file saves the states of partitions, and loads them for the next owner.

// A manifest describes the snapshot of a partition.
type manifest struct {
	// Epoch identifies the owner that may replace the snapshot. It is the
	// sequence number of the owner's partition.Claim.
	Epoch uint64 `json:"epoch"`
	// ID is a part of the keys under which the snapshot is stored. If empty,
	// there is no snapshot yet.
	ID string `json:"id,omitempty"`
	// Chunks is the number of parts into which the snapshot is divided.
	Chunks int `json:"chunks,omitempty"`
	// Bytes is the total size of the snapshot.
	Bytes int `json:"bytes,omitempty"`
	// Keep is the sequence number of the first message of the log that is still
	// needed. The snapshot replaces all earlier messages of the partition.
	Keep uint64 `json:"keep,omitempty"`
}

// chunkBytes limits the size of a part of a snapshot.
const chunkBytes = 512 << 10

func (w *world) Load(epoch uint64) {
	l := w.partition
	n := l.n
	w.request(func(ctx context.Context, timeout time.Duration) {
		data, m, rev, err := n.loadSnapshot(ctx, timeout, l.p, epoch)
		l.enqueue(func() {
			w.countTimeout(err)
			if err == nil {
				w.manifest, w.revision, w.uncertain = m, rev, false
			}
			l.owner.Loaded(time.Now(), data, err)
		})
	})
}

// loadTries limits the attempts to write a manifest if NATS always reports a
// newer revision.
const loadTries = 50

// loadSnapshot reserves the snapshot of a partition for the owner with the
// given epoch. It returns the snapshot, its manifest and the manifest's
// revision. The timeout applies to each single request.
func (n *Node) loadSnapshot(ctx context.Context, timeout time.Duration, p int,
	epoch uint64) ([]byte, manifest, uint64, error) {
	m, rev, err := n.reserveSnapshot(ctx, timeout, p, epoch)
	if err != nil || m.ID == "" {
		return nil, m, rev, err
	}
	data := make([]byte, 0, m.Bytes)
	for i := range m.Chunks {
		c, rev, err := n.latest(ctx, timeout, n.names.snaps, n.names.chunk(p, m.ID, i))
		if err == nil && rev == 0 {
			err = fmt.Errorf("a part of the snapshot of partition %d is missing", p)
		}
		if err != nil {
			return nil, m, 0, err
		}
		data = append(data, c...)
	}
	if len(data) != m.Bytes {
		return nil, m, 0, fmt.Errorf("the snapshot of partition %d has %d bytes instead of %d", p,
			len(data), m.Bytes)
	}
	return data, m, rev, nil
}

// reserveSnapshot writes epoch to the manifest of a partition. From then on,
// earlier owners cannot replace the snapshot. reserveSnapshot returns the
// manifest and its revision.
func (n *Node) reserveSnapshot(ctx context.Context, timeout time.Duration, p int,
	epoch uint64) (m manifest, rev uint64, err error) {
	for tries := 1; ; tries++ {
		m = manifest{}
		value, rev, err := n.latest(ctx, timeout, n.names.snaps, n.names.manifest(p))
		if err != nil {
			return m, 0, err
		}
		if rev > 0 {
			if err := json.Unmarshal(value, &m); err != nil {
				return m, 0, fmt.Errorf("the manifest of partition %d: %w", p, err)
			}
		}
		if m.Epoch > epoch || m.Keep > epoch && m.Epoch != epoch {
			if err := n.checkSnapshot(ctx, timeout, p, max(m.Epoch, m.Keep)); err != nil {
				return m, 0, err
			}
			return m, 0, partition.ErrFenced
		}
		m.Epoch = epoch
		rev, err = n.putManifest(ctx, timeout, p, m, rev)
		switch {
		case err == nil:
			return m, rev, nil
		case !errors.Is(err, partition.ErrFenced):
			return m, 0, err
		// The manifest has a newer revision. The next attempt reads it, if
		// there are attempts left.
		case tries >= loadTries || !sleep(ctx, 20*time.Millisecond):
			return m, 0, fmt.Errorf("NATS repeatedly rejected the manifest of partition %d; if this continues, run: nats stream cluster step-down KV_%s", p, n.names.snaps)
		}
	}
}

// checkSnapshot checks that the log has not lost the message seq, to which the
// snapshot of a partition refers. If the log ends before this message, the
// error wraps partition.ErrDamaged.
func (n *Node) checkSnapshot(ctx context.Context, timeout time.Duration, p int, seq uint64) error {
	try, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s, err := n.js.Stream(try, n.names.stream) // the leader knows the last message
	if err != nil {
		return err
	}
	if last := s.CachedInfo().State.LastSeq; last < seq {
		return fmt.Errorf("%w: the log %s ends at message %d, but the snapshot of partition %d refers to message %d; NATS has lost a part of its store; restore a backup of %s, %s and %s",
			partition.ErrDamaged, n.names.stream, last, p, seq, n.names.stream, n.names.snaps, n.names.regs)
	}
	return nil
}

// putManifest replaces the manifest if its revision is still rev. Otherwise it
// returns partition.ErrFenced.
func (n *Node) putManifest(ctx context.Context, timeout time.Duration, p int, m manifest,
	rev uint64) (uint64, error) {
	data, err := json.Marshal(m)
	if err != nil {
		return 0, err
	}
	try, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rev, err = n.snaps.Update(try, n.names.manifest(p), data, rev)
	if wrongRevision(err) {
		return 0, partition.ErrFenced
	}
	return rev, err
}

func (w *world) Save(snapshot []byte, batch, record uint64) {
	l := w.partition
	n := l.n
	epoch, rev, doubt := w.manifest.Epoch, w.revision, w.uncertain
	w.request(func(ctx context.Context, timeout time.Duration) {
		var err error
		if doubt { // the previous write may have succeeded
			_, rev, err = n.reserveSnapshot(ctx, timeout, l.p, epoch)
		}
		// The parts of the new snapshot get new names, because the previous
		// snapshot is needed until the manifest refers to the new one.
		m := manifest{Epoch: epoch, ID: fmt.Sprintf("%d-r%d", epoch, rev), Bytes: len(snapshot),
			Keep: min(batch, record)}
		var first uint64 // revision of the first part
		for rest := snapshot; len(rest) > 0 && err == nil; m.Chunks++ {
			size := min(len(rest), chunkBytes)
			var at uint64
			try, cancel := context.WithTimeout(ctx, timeout)
			at, err = n.snaps.Put(try, n.names.chunk(l.p, m.ID, m.Chunks), rest[:size])
			cancel()
			first = cmp.Or(first, at)
			rest = rest[size:]
		}
		if err == nil {
			rev, err = n.putManifest(ctx, timeout, l.p, m, rev)
		}
		if err != nil && !errors.Is(err, partition.ErrFenced) {
			n.warn("snapshot was not written", l.p, err)
		}
		l.enqueue(func() {
			w.countTimeout(err)
			w.uncertain = err != nil
			if err == nil {
				w.manifest, w.revision = m, rev
			}
			l.owner.Saved(time.Now(), err)
		})
		if err != nil {
			return
		}
		n.counts.snapshots.Add(1)
		n.counts.snapshotBytes.Add(int64(len(snapshot)))
		// Delete the messages that the snapshot replaces. If that fails, they
		// do no harm except that they use storage.
		ctx, cancel := context.WithTimeout(ctx, timing.AnswerLongest)
		defer cancel()
		for subject, keep := range map[string]uint64{n.names.events(l.p): batch,
			n.names.records(l.p): record} {
			if err := n.stream.Purge(ctx, jetstream.WithPurgeSubject(subject),
				jetstream.WithPurgeSequence(keep)); err != nil {
				n.warn("log was not shortened", l.p, err)
			}
		}
		// Delete the parts of all earlier snapshots. This includes parts from
		// owners that failed before they had written the manifest.
		if err := n.snapsStream.Purge(ctx, jetstream.WithPurgeSubject(n.names.chunks(l.p)),
			jetstream.WithPurgeSequence(first)); err != nil {
			n.warn("earlier snapshots were not deleted", l.p, err)
		}
	})
}
