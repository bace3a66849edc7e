package jetstream

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file lets each node know which accounts have registrations. A node does
// not send the events of other accounts to the log.
//
// When the registrations of an account change, its owner writes them to a
// bucket and announces them to all nodes; see announce.go. A node reads all
// entries of the bucket when it starts. In case an announcement is lost, it
// regularly reads the new entries too.

// bucketEntry is an entry in the bucket of registrations. It contains the
// registrations of one account. When the account loses its last registration,
// the entry remains, without registrations.
type bucketEntry struct {
	Account       string
	Registrations []push.Registration
	// Epoch identifies the owner that has written the entry. It is the sequence
	// number of the owner's partition.Claim. An owner with a lower epoch cannot
	// replace the entry.
	Epoch    uint64
	Revision uint64 // of the entry in the bucket
	// Short is set if the registrations are too large for an entry.
	// Registrations then contains only their keys.
	Short bool

	size int // length of the encoded entry
}

// maxEntryBytes limits the size of an entry. It also limits the size of an
// announcement with several entries.
const maxEntryBytes = 512 << 10

// encode returns the encoding of r for the bucket. If it would be too large for
// NATS, encode replaces the registrations by the keys of the first 64. They are
// enough to show that the account has registrations.
func (r *bucketEntry) encode(version int) []byte {
	data := partition.Encode(version, *r)
	if len(data) > maxEntryBytes {
		r.Short = true
		r.Registrations = slices.Clone(r.Registrations[:min(len(r.Registrations), 64)])
		for i, reg := range r.Registrations {
			r.Registrations[i] = push.Registration{
				Account: reg.Account, Key: reg.Key, Enabled: reg.Enabled,
			}
		}
		data = partition.Encode(version, *r)
	}
	r.size = len(data)
	return data
}

// uptime returns the time since the start of the Node.
func (n *Node) uptime() time.Duration { return time.Since(n.started) }

// isBehind reports whether this node may have missed that an account has a
// registration.
//
// An owner announces a change and waits until each node has confirmed it, but
// not longer than Members.ConfirmTimeout. After that time, each node has
// confirmed the change, has read it from the bucket, or is behind.
//
// A node is also behind while it receives heartbeats from no more than half of
// the nodes, and for some seconds after that. It may then read the bucket from
// a former leader that does not know that it was replaced.
//
// A node that has just joined is behind for a while too. NATS servers that have
// just connected to each other do not forward all messages yet, so some owners
// may not know the node.
func (n *Node) isBehind() bool {
	now := time.Now()
	return n.whyLeft() != nil || !n.registrations.isCurrent(now.Sub(n.started)) ||
		n.members.mayBeCutOff(now)
}

// regKey returns the key of an account in the bucket of registrations.
func regKey(account string) string { return base64.RawURLEncoding.EncodeToString([]byte(account)) }

// readEntry processes an entry of the bucket. It returns an error if a later
// version of this program has written the entry, because the node must not skip
// such an entry.
func (n *Node) readEntry(key string, value []byte, revision uint64) error {
	var r bucketEntry
	if err := partition.Decode(value, &r); err != nil {
		if errors.Is(err, partition.ErrUnknown) {
			n.leaveOutdated(err.Error())
			return fmt.Errorf("%w: %w", ErrVersion, err)
		}
		err = fmt.Errorf("%s: %w", key, err)
		n.log.warn("invalid entry in the bucket of registrations", noPartition, err)
		return nil
	}
	r.Revision = revision
	n.updateLocal(r)
	return nil
}

// receiveAnnouncement processes an announcement from an owner.
func (n *Node) receiveAnnouncement(m *nats.Msg) {
	var news announcement
	if err := partition.Decode(m.Data, &news); err != nil {
		return
	}
	for _, r := range news.List {
		n.updateLocal(r)
	}
	_ = m.Respond(nil)
}

// registered reports whether an account may have registrations.
func (n *Node) registered(account string) bool { return n.queueOf(account).isRegistered(account) }

// updateLocal records the registrations of an account on this node. It ignores
// entries that are older than the last one.
func (n *Node) updateLocal(r bucketEntry) {
	isCurrent := n.queueOf(r.Account).updateRegistrations(r)
	if isCurrent && n.alone != nil {
		n.alone.refresh(r.Account)
	}
}

// updateKnown replaces the registrations of an account in n.known. The methods
// of a MemoryStore do not fail.
func (n *Node) updateKnown(r bucketEntry) {
	stored, _ := n.known.Cached(r.Account)
	for _, old := range stored {
		sameKey := func(reg push.Registration) bool { return reg.Key == old.Key }
		if !slices.ContainsFunc(r.Registrations, sameKey) {
			_, _ = n.known.Remove(n.ctx, r.Account, old.Key)
		}
	}
	for _, reg := range r.Registrations {
		_, _ = n.known.Enable(n.ctx, reg, 0)
	}
}

// bucketReader reads the bucket of registrations for a Node. Only the method
// isCurrent may be called while catchUp runs.
type bucketReader struct {
	node *Node
	// readAt is the time at which the last successful read began, as a duration
	// since the start of the Node.
	readAt atomic.Int64

	revision   uint64    // the last revision that was read
	logCreated time.Time // when the log was created
	// shorterSince is the time since which NATS reports a last revision that is
	// lower than the field revision. It is zero if the bucket is as expected.
	shorterSince time.Time
	// missingSince is the time since which the last entries of the bucket are
	// unreadable. It is zero if they can be read.
	missingSince time.Time
	timeouts     timeouts
}

// isCurrent reports whether the bucket was read recently, and not too soon
// after the start. The argument uptime is the time since the start of the Node.
func (r *bucketReader) isCurrent(uptime time.Duration) bool {
	at := time.Duration(r.readAt.Load())
	lease := r.node.cfg.Lease
	return at >= timing.ConfirmSlow(lease) && uptime-at <= timing.Behind(lease)
}

// catchUp reads the entries that this node has not read yet. It is called at
// the start and then several times in each lease, because a node that is cut
// off, suspended or slow can miss announcements.
func (r *bucketReader) catchUp(ctx context.Context) error {
	n := r.node
	began := time.Now()
	regs, err := n.monitoredInfo(ctx, responseTimeout(r.timeouts), "KV_"+n.names.regs)
	r.timeouts.count(err)
	if err != nil {
		return err
	}
	n.members.logReached()
	log, err := n.checkStreams(ctx, began, regs)
	if err != nil {
		return err
	}
	last, err := n.lastSeq(ctx, 2*timing.Response, regs)
	if err != nil {
		return err
	}
	if err := r.checkReplaced(log.Created, last); err != nil {
		return err
	}
	err = n.entries(ctx, r.revision, last, func(key string, value []byte, revision uint64) error {
		err := n.readEntry(key, value, revision)
		if err == nil { // the next call continues here
			r.revision = max(r.revision, revision)
		}
		return err
	})
	if err = r.ignoreDeleted(err); err != nil {
		return err
	}
	r.revision = max(r.revision, last)
	// After an interruption, these entries may be from a former leader, or
	// owners may not announce changes to this node yet. Then do not change
	// readAt, so that this node still counts as behind.
	if !n.members.MayReadOldData(time.Now()) {
		r.readAt.Store(int64(began.Sub(n.started)))
	}
	return nil
}

// errBehind is returned if a NATS server has fewer entries of the bucket than
// this node has already read. The server may be a new leader that does not have
// all entries yet, or a former leader that does not know that it was replaced.
var errBehind = errors.New("the NATS server that answered " +
	"has an older state of the bucket of registrations than this node")

// errMissing is returned if the last entries of the bucket cannot be read.
// Either they were deleted, or the server that was asked is not the leader.
var errMissing = errors.New("the bucket of registrations lacks entries")

// ignoreDeleted returns nil if catchUp has failed with errMissing for longer
// than timing.BucketReplaced, because then somebody has deleted the entries by
// hand. Otherwise it returns err.
func (r *bucketReader) ignoreDeleted(err error) error {
	switch {
	case !errors.Is(err, errMissing):
		r.missingSince = time.Time{}
	case r.missingSince.IsZero():
		r.missingSince = time.Now()
	case time.Since(r.missingSince) >= timing.BucketReplaced:
		r.missingSince = time.Time{}
		return nil
	}
	return err
}

// checkReplaced checks whether the streams were replaced. This happens if NATS
// has lost its data and a node creates the streams again, or if somebody
// restores a backup while nodes are running. The node then discards the data
// that it has read from the old streams.
//
// The argument logCreated is the time at which NATS has created the log, and
// last is the last revision of the bucket.
func (r *bucketReader) checkReplaced(logCreated time.Time, last uint64) error {
	switch {
	case last >= r.revision:
		r.shorterSince = time.Time{}
	case r.shorterSince.IsZero():
		r.shorterSince = time.Now()
	}
	sameLog := logCreated.Sub(r.logCreated).Abs() < time.Second
	if sameLog {
		if r.shorterSince.IsZero() {
			return nil
		}
		// The reply may be outdated. Then the bucket may have entries that this
		// node has not read.
		if time.Since(r.shorterSince) < timing.BucketReplaced {
			return fmt.Errorf("%w: its last revision is %d, and this node has read revision %d",
				errBehind, last, r.revision)
		}
	}
	const text = "the streams in NATS were replaced: NATS has lost its store, or a backup was " +
		"restored while nodes ran; this node reads them from the beginning"
	r.node.log.say(slog.LevelError, text,
		"log_made", logCreated, "registrations_end_at", last, "were_read_to", r.revision)
	r.logCreated = logCreated
	r.shorterSince = time.Time{}
	r.revision = 0
	r.readAt.Store(0)
	r.node.forgetStreams()
	return nil
}

// forgetStreams discards what this node has read from streams that were
// replaced.
func (n *Node) forgetStreams() {
	for _, l := range n.partitions {
		l.queue.forgetRegistrations()
		l.enqueue(func() { l.owner.LogReplaced(time.Now()) })
	}
	n.members.stale.Store(true) // the log does not know this node's sessions either
}

// checkStreams checks the copies, the storage and the settings of the streams,
// and returns the description of the log. The argument regs describes the
// bucket of registrations, and was requested at the time start.
func (n *Node) checkStreams(ctx context.Context, start time.Time,
	regs *jetstream.StreamInfo) (*jetstream.StreamInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, timing.Response)
	defer cancel()
	n.copies.check(regs, start, &n.log)
	log, err := n.monitoredInfo(ctx, timing.Response, n.names.stream)
	if err != nil {
		return nil, err
	}
	n.copies.check(log, start, &n.log)
	n.checkStorage(ctx, log)
	n.checkRepublish(&log.Config)
	if snaps, err := n.monitoredInfo(ctx, timing.Response, "KV_"+n.names.snaps); err == nil {
		n.copies.check(snaps, start, &n.log)
		n.checkSettings(start, log, regs, snaps)
	}
	return log, nil
}

// entries calls f for each entry of the bucket of registrations whose revision
// is higher than lastRead, but not higher than newest. The value of newest must
// come from lastSeq. Entries that somebody has deleted by hand are skipped.
//
// Like the log, the bucket is read without a JetStream consumer. A consumer can
// only be created by a leader, and there is none during an election.
func (s *streams) entries(ctx context.Context, lastRead, newest uint64,
	f func(key string, value []byte, revision uint64) error) error {
	prefix := "$KV." + s.names.regs + "."
	sub, inbox, err := s.subscribeInbox()
	if err != nil {
		return err
	}
	defer sub.Unsubscribe() //nolint:errcheck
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
	stream := "KV_" + s.names.regs
	var missed timeouts
	for turn := 0; lastRead < newest; turn++ {
		was := lastRead
		req := readRequest{
			stream: stream, subjects: ">", start: lastRead + 1, limit: entriesBatch,
			inbox:        fmt.Sprint(inbox, ".", turn),
			firstTimeout: responseTimeout(missed), timeout: timing.ResponseLongest,
		}
		_, err := s.readBatch(ctx, sub, req, func(m *nats.Msg, seq uint64, _ time.Time) error {
			return entry(m.Header.Get("Nats-Subject"), m.Data, seq)
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case isTimeout(err) && lastRead > was: // the connection is slow, but works
			missed = 0
			continue
		case isTimeout(err) && missed < readTries:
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
		m, err := s.nextFromLeader(ctx, timing.ResponseLongest, stream, ">", lastRead+1)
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
