package partition

import (
	"bytes"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file appends an Owner's records to the log, one message at a time.

// flight is a message with records that is on its way to the log.
type flight struct {
	data []byte
	// publishes start when the message is in the log.
	publishes   []waitingPublish
	uncertain   bool // it is unknown whether the message is in the log
	failedTries int  // how often it was sent again without success
	paused      bool // the Owner waits before it sends the message again
	// olderSince is the time at which the log began to return older records
	// than before. It is zero while the log returns current records.
	olderSince time.Time
}

// waitingPublish is a publish that starts when its Begin is in the log.
type waitingPublish struct {
	ref Ref
	n   push.Notification
}

// isUncertain reports whether a message is in flight and may already be in the
// log.
func (f *flight) isUncertain() bool { return f != nil && f.uncertain }

// toleratesOlder is called when the log has returned an older record than
// before. It reports whether the answer can be from a former leader.
func (f *flight) toleratesOlder(now time.Time) bool {
	if f.olderSince.IsZero() {
		f.olderSince = now
	}
	return now.Sub(f.olderSince) < timing.StaleLeader
}

// maxRecords limits the records in one message. Each record has less than 5 KB,
// even with the longest names and replies.
const maxRecords = 128

// flush appends the pending records, unless a message is in flight.
func (o *Owner) flush() {
	if o.flight == nil && len(o.pending) > 0 && o.phase.Owns() {
		o.write()
	}
}

// write appends the pending records, but not more than maxRecords. If there is
// a new snapshot, write only appends the records that the snapshot includes.
func (o *Owner) write() {
	n := len(o.pending)
	if o.pendingInSnapshot > 0 {
		n = o.pendingInSnapshot
	}
	n = min(n, maxRecords)
	rs := o.pending[:n:n]
	o.pending = slices.Clone(o.pending[n:])
	o.pendingInSnapshot = max(o.pendingInSnapshot-n, 0)
	// A publish must not start before its Begin is in the log.
	ready := 0
	for _, p := range o.pendingPublishes {
		if begins(o.pending, p.ref) {
			break
		}
		ready++
	}
	publishes := o.pendingPublishes[:ready:ready]
	o.pendingPublishes = slices.Clone(o.pendingPublishes[ready:])
	o.append(rs, publishes)
}

// begins reports whether rs contains a Begin for ref.
func begins(rs []Record, ref Ref) bool {
	return slices.ContainsFunc(rs, func(r Record) bool {
		b, ok := r.(Begin)
		return ok && b.Account == ref.Account && b.Key == ref.Key
	})
}

// append sends records to the log. The given publishes start when the records
// are in the log.
func (o *Owner) append(rs []Record, publishes []waitingPublish) {
	o.flight = &flight{data: AppendRecords(nil, o.cfg.Writes(), o.me, rs), publishes: publishes}
	o.world.Append(o.flight.data, o.lastRecord)
}

// Appended receives the answer to World.Append.
func (o *Owner) Appended(now time.Time, seq uint64, err error) {
	if o.flight == nil || o.flight.uncertain {
		return
	}
	// The message may be in the log in spite of the error, perhaps from an
	// earlier try. Or the log has lost its newest record, and therefore refuses
	// the message. Read the newest record to find out.
	if err != nil {
		o.Err = err
		o.flight.uncertain = true
		o.world.Tail()
		return
	}
	o.appended(now, seq)
}

// resolve finds out whether the message in flight is in the log after all. The
// parameters seq and data describe the newest record in the log.
func (o *Owner) resolve(now time.Time, seq uint64, data []byte, err error) {
	f := o.flight
	switch {
	case err != nil:
		o.retryAt = now.Add(retryDelay)
	// The log returns an older record than before. Perhaps the answer is from a
	// former leader that does not know that it was replaced.
	case seq < o.lastRecord && f.toleratesOlder(now):
		o.retryAt = now.Add(retryDelay)
	case seq > o.lastRecord && bytes.Equal(data, f.data):
		o.appended(now, seq)
	case seq != o.lastRecord:
		o.loseOwnership(now)
	// The log may refuse the message because an earlier copy is still in
	// flight. This can last until another server becomes the leader.
	case f.failedTries > 0 && !f.paused:
		f.paused = true
		o.retryAt = now.Add(min(retryDelay<<min(f.failedTries, 8), time.Second))
	// The message is not in the log, so send it again. If the earlier copy
	// still arrives, the log refuses the new one.
	default:
		f.uncertain = false
		f.paused = false
		f.failedTries++
		o.world.Append(f.data, o.lastRecord)
	}
}

// appended continues after the message in flight was added to the log.
func (o *Owner) appended(now time.Time, seq uint64) {
	publishes := o.flight.publishes
	o.flight = nil
	o.lastRecord = seq
	if !o.saveFailed {
		o.Err = nil
	}
	switch o.phase {
	case PhaseClaiming:
		o.epoch = seq
		o.phase = PhaseLoading
		o.world.Load(seq)
		return
	case PhaseReleasing:
		o.unreleased = false
		o.finish()
		if o.wanted {
			o.wantedSince = now
			o.tail()
		}
		return
	}
	for _, p := range publishes {
		o.Published++
		o.world.Publish(p.ref, p.n)
	}
	if o.snapshot != nil && o.pendingInSnapshot == 0 && !o.saving {
		o.save()
	}
	o.flush()
	o.drain(now)
}
