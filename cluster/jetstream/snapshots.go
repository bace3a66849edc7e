package jetstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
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
			w.timeouts.count(err)
			if err == nil {
				w.setManifest(m, rev)
			}
			l.owner.Loaded(time.Now(), data, err)
		})
	})
}

// setManifest records that this owner has written a manifest.
func (w *world) setManifest(m manifest, revision uint64) {
	w.manifest = m
	w.revision = revision
	w.uncertain = false
}

// loadTries limits the attempts to write a manifest if NATS always reports a
// newer revision.
const loadTries = 50

// loadSnapshot reserves the snapshot of a partition for the owner with the
// given epoch. It returns the snapshot, its manifest and the manifest's
// revision. The timeout applies to each single request.
func (s *streams) loadSnapshot(ctx context.Context, timeout time.Duration, p int,
	epoch uint64) ([]byte, manifest, uint64, error) {
	m, rev, err := s.reserveSnapshot(ctx, timeout, p, epoch)
	if err != nil || m.ID == "" {
		return nil, m, rev, err
	}
	data := make([]byte, 0, m.Bytes)
	for i := range m.Chunks {
		c, rev, err := s.latest(ctx, timeout, s.names.snaps, s.names.chunk(p, m.ID, i))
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
func (s *streams) reserveSnapshot(ctx context.Context, timeout time.Duration, p int,
	epoch uint64) (m manifest, rev uint64, err error) {
	for tries := 1; ; tries++ {
		m = manifest{}
		value, rev, err := s.latest(ctx, timeout, s.names.snaps, s.names.manifest(p))
		if err != nil {
			return m, 0, err
		}
		if rev > 0 {
			if err := json.Unmarshal(value, &m); err != nil {
				return m, 0, fmt.Errorf("the manifest of partition %d: %w", p, err)
			}
		}
		if m.Epoch > epoch || m.Keep > epoch && m.Epoch != epoch {
			if err := s.checkSnapshot(ctx, timeout, p, max(m.Epoch, m.Keep)); err != nil {
				return m, 0, err
			}
			return m, 0, partition.ErrFenced
		}
		m.Epoch = epoch
		rev, err = s.putManifest(ctx, timeout, p, m, rev)
		switch {
		case err == nil:
			return m, rev, nil
		case !errors.Is(err, partition.ErrFenced):
			return m, 0, err
		// The manifest has a newer revision. The next attempt reads it, if
		// there are attempts left.
		case tries >= loadTries || !sleep(ctx, 20*time.Millisecond):
			return m, 0, fmt.Errorf("NATS repeatedly rejected the manifest of partition %d; "+
				"if this continues, run: nats stream cluster step-down KV_%s", p, s.names.snaps)
		}
	}
}

// checkSnapshot checks that the log has not lost the message seq, to which the
// snapshot of a partition refers. If the log ends before this message, the
// error wraps partition.ErrDamaged.
func (s *streams) checkSnapshot(ctx context.Context, timeout time.Duration, p int,
	seq uint64) error {
	info, err := s.info(ctx, timeout, s.names.stream)
	if err != nil {
		return err
	}
	last, err := s.lastSeq(ctx, timeout, info)
	if err != nil {
		return err
	}
	if last < seq {
		return fmt.Errorf("%w: the log %s ends at message %d, but the snapshot of partition %d "+
			"refers to message %d; NATS has lost a part of its store; "+
			"restore a backup of %s, %s and %s",
			partition.ErrDamaged, s.names.stream, last, p, seq,
			s.names.stream, s.names.snaps, s.names.regs)
	}
	return nil
}

// putManifest replaces the manifest if its revision is still rev. Otherwise it
// returns partition.ErrFenced.
func (s *streams) putManifest(ctx context.Context, timeout time.Duration, p int, m manifest,
	rev uint64) (uint64, error) {
	data, err := json.Marshal(m)
	if err != nil {
		return 0, err
	}
	try, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rev, err = s.snaps.Update(try, s.names.manifest(p), data, rev)
	if wrongRevision(err) {
		return 0, partition.ErrFenced
	}
	return rev, err
}

func (w *world) Save(snapshot []byte, batch, record uint64) {
	l := w.partition
	n := l.n
	epoch := w.manifest.Epoch
	rev := w.revision
	uncertain := w.uncertain
	w.request(func(ctx context.Context, timeout time.Duration) {
		// All partitions save at about the same time. If their snapshots are
		// large, a request waits for seconds behind the others.
		if len(snapshot) > chunkBytes {
			timeout = timing.AnswerLongest
		}
		var err error
		if uncertain { // the previous write may have succeeded
			_, rev, err = n.reserveSnapshot(ctx, timeout, l.p, epoch)
		}
		// The parts of the new snapshot get new names, because the previous
		// snapshot is needed until the manifest refers to the new one.
		m := manifest{
			Epoch: epoch,
			ID:    fmt.Sprintf("%d-r%d", epoch, rev),
			Bytes: len(snapshot),
			Keep:  min(batch, record),
		}
		var firstChunk uint64
		if err == nil {
			firstChunk, err = n.putChunks(ctx, timeout, l.p, &m, snapshot)
		}
		if err == nil {
			rev, err = n.putManifest(ctx, timeout, l.p, m, rev)
		}
		if err != nil && !errors.Is(err, partition.ErrFenced) {
			n.log.warn("snapshot was not written", l.p, err)
		}
		l.enqueue(func() {
			w.timeouts.count(err)
			if err == nil {
				w.setManifest(m, rev)
			} else {
				w.uncertain = true
			}
			l.owner.Saved(time.Now(), err)
		})
		if err == nil {
			n.counts.snapshots.Add(1)
			n.counts.snapshotBytes.Add(int64(len(snapshot)))
			n.purgeReplaced(ctx, l.p, batch, record, firstChunk)
		}
	})
}

// putChunks writes the parts of a snapshot, and counts them in m.Chunks. It
// returns the revision of the first part.
func (s *streams) putChunks(ctx context.Context, timeout time.Duration, p int, m *manifest,
	snapshot []byte) (first uint64, err error) {
	for chunk := range slices.Chunk(snapshot, chunkBytes) {
		try, cancel := context.WithTimeout(ctx, timeout)
		revision, err := s.snaps.Put(try, s.names.chunk(p, m.ID, m.Chunks), chunk)
		cancel()
		if err != nil {
			return 0, err
		}
		if m.Chunks == 0 {
			first = revision
		}
		m.Chunks++
	}
	return first, nil
}

// purgeReplaced deletes the data of a partition that a new snapshot replaces.
// The arguments are the sequence numbers of the oldest batch, record and part
// of a snapshot to keep. If the deletion fails, the data does no harm except
// that it uses storage.
func (n *Node) purgeReplaced(ctx context.Context, p int, batch, record, chunk uint64) {
	ctx, cancel := context.WithTimeout(ctx, timing.AnswerLongest)
	defer cancel()
	purge := func(s jetstream.Stream, subject string, keep uint64, failed string) {
		err := s.Purge(ctx, jetstream.WithPurgeSubject(subject), jetstream.WithPurgeSequence(keep))
		if err != nil {
			n.log.warn(failed, p, err)
		}
	}
	purge(n.stream, n.names.events(p), batch, "log was not shortened")
	purge(n.stream, n.names.records(p), record, "log was not shortened")
	// This includes parts from owners that failed before they had written the
	// manifest.
	purge(n.snapsStream, n.names.chunks(p), chunk, "earlier snapshots were not deleted")
}
