package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file reads the bucket of registrations. A node reads all entries when it
// starts. Then owners announce each new entry to it (see registrations.go). In
// case an announcement is lost, the node regularly reads the new entries too.

// catchUp reads the entries of the bucket of registrations that this node has
// not read yet. It is called at the start and then several times in each lease,
// because a node that is cut off, suspended or slow can miss announcements.
func (n *Node) catchUp(ctx context.Context) error {
	now, began := time.Now(), n.uptime()
	try, cancel := context.WithTimeout(ctx, answerTimeout(n.readTimeouts))
	s, err := n.js.Stream(try, "KV_"+n.names.regs) // asks the leader, which knows the last entry
	cancel()
	if err != nil {
		if isTimeout(err) {
			n.readTimeouts++
		}
		return err
	}
	n.readTimeouts = 0
	n.mu.Lock()
	n.members.LogReached(time.Now())
	n.cutOffAt.Store(int64(n.members.CutOffAt(time.Now()).Sub(n.queues.started)))
	n.mu.Unlock()
	last := s.CachedInfo().State.LastSeq
	if err := n.checkStreams(ctx, now, s.CachedInfo()); err != nil {
		return err
	}
	err = n.entries(ctx, n.readRevision, last, func(key string, value []byte, revision uint64) error {
		err := n.readEntry(key, value, revision)
		if err == nil { // the next call continues here
			n.readRevision = max(n.readRevision, revision)
		}
		return err
	})
	if err = n.ignoreDeleted(err); err != nil {
		return err
	}
	n.readRevision = max(n.readRevision, last)
	n.mu.Lock()
	// After an interruption, these entries may be from a former leader, or
	// owners may not announce changes to this node yet. Then do not
	// change readAt, so that this node still counts as behind.
	old := n.members.MayReadOldData(time.Now())
	n.mu.Unlock()
	if !old {
		n.readAt.Store(int64(began))
	}
	return nil
}

// errBehind is returned if a NATS server has fewer entries of the bucket than
// this node has already read. The server may be a new leader that does not have
// all entries yet, or a former leader that does not know that it was replaced.
var errBehind = errors.New("the NATS server that answered has an older state of the bucket of registrations than this node")

// errMissing is returned if the last entries of the bucket cannot be read.
// Either they were deleted, or the server that was asked is not the leader.
var errMissing = errors.New("the bucket of registrations lacks entries")

// ignoreDeleted returns nil if catchUp has failed with errMissing for longer
// than timing.BucketReplaced, because then somebody has deleted the entries by
// hand. Otherwise it returns err.
func (n *Node) ignoreDeleted(err error) error {
	switch {
	case !errors.Is(err, errMissing):
		n.entriesMissingSince = time.Time{}
	case n.entriesMissingSince.IsZero():
		n.entriesMissingSince = time.Now()
	case time.Since(n.entriesMissingSince) >= timing.BucketReplaced:
		n.entriesMissingSince = time.Time{}
		return nil
	}
	return err
}

// checkStreams checks the copies, the storage and the settings of the streams.
// The parameter start is the time at which catchUp was called, and regs
// describes the bucket of registrations.
//
// checkStreams also checks whether the streams were replaced. This happens if
// NATS has lost its data and a node creates the streams again, or if somebody
// restores a backup while nodes are running. checkStreams then discards the
// data that this node has read from the old streams.
func (n *Node) checkStreams(ctx context.Context, start time.Time, regs *jetstream.StreamInfo) error {
	last := regs.State.LastSeq
	try, cancel := context.WithTimeout(ctx, answerTimeout(n.readTimeouts))
	defer cancel()
	log, err := n.js.Stream(try, n.names.stream)
	if err != nil {
		return err
	}
	now := time.Now()
	switch {
	case last >= n.readRevision:
		n.bucketShorterSince = time.Time{}
	case n.bucketShorterSince.IsZero():
		n.bucketShorterSince = now
	}
	n.checkCopies(log.CachedInfo(), now)
	n.checkStorage(try, log.CachedInfo())
	n.checkRepublish(&log.CachedInfo().Config)
	if snaps, err := n.js.Stream(try, "KV_"+n.names.snaps); err == nil {
		n.checkSettings(start, log.CachedInfo(), regs, snaps.CachedInfo())
	}
	created := log.CachedInfo().Created
	if created.Sub(n.logCreated).Abs() < time.Second {
		switch {
		case n.bucketShorterSince.IsZero():
			return nil
		// The reply may be outdated. Then the bucket may have entries that this
		// node has not read.
		case now.Sub(n.bucketShorterSince) < timing.BucketReplaced:
			return fmt.Errorf("%w: its last revision is %d, and this node has read revision %d",
				errBehind, last, n.readRevision)
		}
	}
	n.log.LogAttrs(ctx, slog.LevelError, "push cluster: the streams in NATS were replaced: NATS has lost its store, or a backup was restored while nodes ran; this node reads them from the beginning",
		slog.String("node", n.cfg.Node), slog.Time("log_made", created),
		slog.Uint64("registrations_end_at", last), slog.Uint64("were_read_to", n.readRevision))
	n.logCreated, n.bucketShorterSince, n.readRevision = created, time.Time{}, 0
	n.readAt.Store(0)
	for _, l := range n.partitions {
		l.mu.Lock()
		l.local.Forget()
		l.mu.Unlock()
		l.enqueue(func() { l.owner.LogReplaced(time.Now()) })
	}
	n.markStale() // the log does not know this node's sessions either
	return nil
}

// entries calls f for each entry of the bucket of registrations whose revision
// is higher than lastRead, but not higher than newest. The value of newest must
// come from the leader. Entries that somebody has deleted by hand are skipped.
//
// Like the log, the bucket is read without a JetStream consumer. A consumer can
// only be created by a leader, and there is none during an election.
func (n *Node) entries(ctx context.Context, lastRead, newest uint64,
	f func(key string, value []byte, revision uint64) error) error {
	prefix := "$KV." + n.names.regs + "."
	inbox := n.cfg.Conn.NewInbox()
	sub, err := n.cfg.Conn.SubscribeSync(inbox + ".*")
	if err != nil {
		return err
	}
	defer sub.Unsubscribe() //nolint:errcheck
	if err := sub.SetPendingLimits(-1, -1); err != nil {
		return err
	}
	entry := func(subject string, value []byte, revision uint64) error {
		if len(value) > 0 {
			if err := f(strings.TrimPrefix(subject, prefix), value, revision); err != nil {
				return err
			}
		}
		lastRead = revision
		return nil
	}
	// With each batch, NATS returns the number of remaining messages. To count
	// them, it looks at the subject of every account, which is slow. So request
	// few large batches.
	//
	// If all subjects were written only once, NATS can count faster
	// (fileStore.NumPending in server/filestore.go). But this only works with
	// the filter ">".
	stream, missed := "KV_"+n.names.regs, 0
	for turn := 0; lastRead < newest; turn++ {
		was := lastRead
		_, err := n.readBatch(ctx, answerTimeout(missed), timing.AnswerLongest, sub,
			fmt.Sprint(inbox, ".", turn), stream, ">", entriesBatch,
			lastRead+1, func(m *nats.Msg, seq uint64, _ time.Time) error {
				return entry(m.Header.Get("Nats-Subject"), m.Data, seq)
			})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && isTimeout(err) && lastRead > was: // the connection is slow, but works
			missed = 0
			continue
		case err != nil && isTimeout(err) && missed < readTries:
			missed++
			continue
		case err != nil:
			return err
		}
		missed = 0
		if lastRead > was {
			continue
		}
		// The replica does not have the next entry yet. Ask the leader.
		m, err := n.getFromLeader(ctx, timing.AnswerLongest, stream,
			map[string]any{"seq": lastRead + 1, "next_by_subj": ">"})
		if err != nil {
			return err
		}
		if m == nil {
			return fmt.Errorf("%w: nothing after revision %d, and the last revision is %d",
				errMissing, lastRead, newest)
		}
		if err := entry(m.Subject, m.Data, m.Seq); err != nil {
			return err
		}
	}
	return nil
}

// entriesBatch is the number of entries that are requested at once.
const entriesBatch = 1 << 16

// readTries limits the consecutive timeouts while the bucket is read.
const readTries = 6
