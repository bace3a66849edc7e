package partition

import (
	"errors"
	"slices"
	"time"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file decides when an Owner saves a snapshot.

// Shorten saves a snapshot as soon as possible, so that old messages can be
// deleted from the log. The deletion can fail, so after some time Shorten saves
// another snapshot even if there are no new messages.
func (o *Owner) Shorten(now time.Time) {
	if o.State() == nil {
		return
	}
	if o.sinceSnapshot == 0 && now.Sub(o.savedAt) < timing.ShortenAgain {
		return
	}
	o.sinceSnapshot = max(o.sinceSnapshot, o.cfg.SnapshotEvery)
	o.maybeSave(now)
	o.flush()
}

// maybeSave creates a snapshot if it is time for one.
func (o *Owner) maybeSave(now time.Time) {
	if o.snapshot != nil || o.saving || o.phase != PhaseOwning || o.sinceSnapshot == 0 {
		return
	}
	if !o.WantsSnapshot() {
		return
	}
	if o.sinceSnapshot < o.cfg.SnapshotEvery && now.Sub(o.savedAt) < o.snapshotAge() {
		return
	}
	o.savedAt = now
	o.sinceSnapshot = 0
	o.snapshotBatch = o.state.Seq
	o.snapshot = o.state.snapshot()
	o.inherited = 0
	o.changeRecorded = false
	o.erases = o.state.erasing > 0
	o.state.erasing = max(o.state.erasing-1, 0)
	o.pendingInSnapshot = len(o.pending)
	if o.pendingInSnapshot == 0 && o.flight == nil {
		o.save()
	}
}

// WantsSnapshot reports whether a snapshot is worth waiting for. During a
// handover it is not, because the next owner finds the same data in the log.
func (o *Owner) WantsSnapshot() bool {
	return o.phase == PhaseSaving || o.wanted && o.phase.Owns()
}

// A large snapshot has hundreds of times the bytes of a minute's log. So it
// waits for one Config.SnapshotAge for each bytesPerAge of its size.
const (
	bytesPerAge = 64 << 10
	// maxAges limits that time, because the next owner must read the log since
	// the snapshot. Each takeover can add one more SnapshotAge. After a crash
	// of all nodes, the Observer gets the decisions of that time again.
	maxAges = 12
)

// snapshotAge returns how long after savedAt the next snapshot is due.
func (o *Owner) snapshotAge() time.Duration {
	if o.saveFailed || o.state.erasing > 0 {
		return o.cfg.SnapshotAge
	}
	age := o.cfg.SnapshotAge * time.Duration(min(o.state.snapshotBytes/bytesPerAge, maxAges))
	// Partitions are taken over together, but should not save together. So each
	// one saves up to a fifth earlier, depending on its epoch.
	const steps = 64
	early := age / 5 / steps * time.Duration(o.epoch%steps)
	return max(age-early-o.inherited, o.cfg.SnapshotAge)
}

// save saves the new snapshot. It must be called when the log contains exactly
// the records that the snapshot includes.
func (o *Owner) save() {
	data := sealSnapshot(o.cfg.Writes(), o.snapshot, o.snapshotBatch, o.lastRecord)
	o.snapshot = nil
	o.saving = true
	o.world.Save(data, o.snapshotBatch, o.lastRecord)
}

// Save saves the state and gives up the partition. It is called while the
// settings of the log could lose messages. When somebody has corrected the
// settings, the next owner continues from the saved state. It repeats the
// publishes that have no reply yet.
//
// If another snapshot is being saved, Save takes effect after it. Between two
// owners there is no state to save, so that partition can lose its log.
func (o *Owner) Save(now time.Time) {
	if o.phase == PhaseSaving || o.phase == PhaseIdle {
		return
	}
	if o.saving {
		o.mustSave = true
		return
	}
	if !o.phase.Owns() {
		o.wanted = false // so that Want begins another takeover
		o.finish()
		return
	}
	o.interruptUnsent()
	was := *o
	o.reset()
	o.phase = PhaseSaving
	o.epoch = was.epoch
	o.lastRecord = was.lastRecord
	o.snapshotBatch = was.state.Seq
	o.snapshot = sealSnapshot(o.cfg.Writes(), was.state.snapshot(), o.snapshotBatch, o.lastRecord)
	o.world.Save(o.snapshot, o.snapshotBatch, o.lastRecord)
}

// interruptUnsent takes back the publishes whose Begin is not in the log yet.
// The message in flight can still reach the log, after the snapshot of Save. If
// it has the End of an earlier publish, the next owner would apply that End to
// the publish that was never sent.
func (o *Owner) interruptUnsent() {
	unsent := o.pendingPublishes
	if o.flight != nil {
		unsent = slices.Concat(o.flight.publishes, unsent)
	}
	for _, p := range unsent {
		o.state.interrupt(p.ref, &o.out)
	}
}

// Saved receives the answer to World.Save.
func (o *Owner) Saved(now time.Time, err error) {
	if o.phase == PhaseSaving {
		if err != nil && !errors.Is(err, ErrFenced) {
			o.retryAfter(now, err)
			return
		}
		o.loseOwnership(now)
		return
	}
	o.saving = false
	switch {
	case errors.Is(err, ErrFenced):
		if o.phase >= PhaseOwning && o.phase <= PhaseReleasing {
			o.loseOwnership(now)
		}
	case err != nil:
		o.Err = err
		o.saveFailed = true
		o.sinceSnapshot++
		if o.erases && o.state != nil {
			o.state.erasing = snapshotsToErase
		}
	case o.saveFailed:
		o.Err = nil
		o.saveFailed = false
	}
	if o.mustSave {
		o.Save(now)
	}
}
