package partition

import (
	"errors"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains what an Owner needs from its node.

// Errors that a World passes to an Owner.
var (
	// ErrFenced means that another node owns the partition now. Either the log
	// contains a newer record than the writer expected, or another owner has
	// reserved the snapshot.
	ErrFenced = errors.New("partition: another node owns it")
	// ErrDoubt means that it is unknown whether a message is in the log.
	ErrDoubt = errors.New("partition: no answer")
	// ErrDamaged means that the log and the snapshot do not belong together.
	ErrDamaged = errors.New("damaged")
)

// World connects an Owner to the log, the snapshots, the push services and the
// other nodes. Its methods only start a request, and return at once. When the
// answer arrives, the World passes it to the Owner, with the method that is
// mentioned below. Answers can arrive in any order, except that the messages of
// the log have a fixed order.
type World interface {
	// Tail requests the newest record in the log. The answer is a call of
	// Owner.Tailed.
	Tail()
	// Append appends records if the newest record in the log has the sequence
	// number prev. Otherwise the error is ErrFenced. The answer is a call of
	// Owner.Appended.
	Append(records []byte, prev uint64)
	// Load reserves the snapshot for this owner, and reads it. From then on, no
	// earlier owner can replace the snapshot. The parameter epoch is the
	// sequence number of this owner's Claim. The answer is a call of
	// Owner.Loaded.
	Load(epoch uint64)
	// Read starts to call Owner.Message for each message of the log, in order
	// and without gaps. It begins with the sequence number first.
	Read(first uint64)
	// Stop ends the calls that Read has started.
	Stop()
	// Save replaces the snapshot, unless a later owner has reserved it. Then it
	// deletes old messages from the log. The parameters batch and record are
	// the sequence numbers of the oldest batch and the oldest record to keep.
	// The answer is a call of Owner.Saved.
	Save(snapshot []byte, batch, record uint64)
	// Publish sends a notification. The answer is a call of Owner.Replied.
	Publish(ref Ref, n push.Notification)
	// Forget takes back registrations that were in Out.Ready, because the node
	// has lost the partition.
	Forget(waiting []Ref)
	// Show passes the results of a step to the host and to other nodes.
	//
	// If replayed is set, a new owner has computed the results from the log,
	// and the former owner may have shown some of them already. Decided.Shown
	// is set for these Decisions. All results in Affected were shown before.
	// The fields Advice and Moved only contain messages that the former owner
	// may not have sent.
	Show(out *Out, replayed bool)
}

// Message is a message of the log.
type Message struct {
	Seq  uint64 // sequence number
	Time time.Time
	// Records is set if Data contains records of an owner. Otherwise, Data is a
	// Batch.
	Records bool
	Data    []byte
}

// Config contains the settings that the Owners of a node have in common.
type Config struct {
	Policy *push.Policy
	Veto   func(r *push.Registration, st push.Stanza) string
	// Writes returns the format version to write.
	Writes func() int
	// Alive reports whether an incarnation of a node is alive, as far as this
	// node knows.
	Alive func(now time.Time, o Origin) bool
	// Runs reports whether the process of an incarnation is still running,
	// perhaps in a later incarnation.
	Runs func(now time.Time, o Origin) bool
	// Silent returns the time since the last sign of life of an incarnation. It
	// is negative if that time is unknown.
	Silent func(now time.Time, o Origin) time.Duration
	// Renew is the time for which the sessions of a former incarnation stay
	// open if the process of the node is still running. In that time, the node
	// announces the sessions that it still has.
	Renew time.Duration
	// SnapshotEvery is the number of log messages after which a snapshot is
	// saved.
	SnapshotEvery int
	// SnapshotAge is the time after which a snapshot is saved even if there
	// were fewer messages. Large snapshots wait longer; see snapshotAge.
	SnapshotAge time.Duration
	// ReleaseTimeout is the time for which a new owner waits for a live owner
	// to release the partition.
	ReleaseTimeout time.Duration
	// Drain is the time for which an owner waits for slow replies before it
	// releases the partition. The next owner repeats the publishes without a
	// reply.
	Drain time.Duration
}
