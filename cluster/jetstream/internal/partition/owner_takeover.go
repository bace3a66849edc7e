package partition

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file takes over a partition. The Owner finds the current owner, claims
// the partition, loads the snapshot and replays the log after it.

// tail enters PhaseTailing, to find out who owns the partition.
func (o *Owner) tail() {
	o.phase = PhaseTailing
	o.retryAt = time.Time{}
	o.world.Tail()
}

// Tailed receives the answer to World.Tail. The parameter seq is the sequence
// number of the newest record, or zero if there is none.
func (o *Owner) Tailed(now time.Time, seq uint64, data []byte, err error) {
	if o.flight.isUncertain() {
		o.resolve(now, seq, data, err)
		return
	}
	if o.phase != PhaseTailing {
		return
	}
	if err != nil {
		o.retryAfter(now, err)
		return
	}
	// An unreadable record is not this owner's own, so nothing has to be
	// released. The error matters only if the partition is wanted.
	held, err := o.readNewest(seq, data)
	switch {
	case !o.wanted && !o.unreleased:
		o.finish()
	case !o.wanted:
		o.phase = PhaseReleasing
		o.lastRecord = seq
		o.append([]Record{Release{o.lastShown}}, nil)
	case err != nil:
		o.setStuck(now, err)
	case held && o.mustAwaitRelease(now):
		o.waitUntil(now.Add(retryDelay))
		o.Err = fmt.Errorf("%q has not released it yet", o.prevOwner.Node)
	default:
		o.phase = PhaseClaiming
		o.lastRecord = seq
		o.unreleased = true
		o.append([]Record{Claim{}}, nil)
	}
}

// readNewest sets the fields that describe the newest record in the log. It
// reports whether the writer of that record still holds the partition.
func (o *Owner) readNewest(seq uint64, data []byte) (held bool, err error) {
	o.unreleased = false
	o.prevOwner = Origin{}
	o.prevRelease = nil
	if seq == 0 {
		return false, nil
	}
	by, rs, err := ReadRecords(data)
	if err != nil {
		return false, err
	}
	if len(rs) == 0 {
		return false, fmt.Errorf("partition: %w: no records", errMalformed)
	}
	o.prevOwner = by
	if r, ok := rs[len(rs)-1].(Release); ok {
		o.prevRelease = &Release{cmp.Or(r.After, seq)}
		return false, nil
	}
	o.unreleased = by == o.me
	return true, nil
}

// mustAwaitRelease reports whether another node holds the partition and can be
// expected to release it.
func (o *Owner) mustAwaitRelease(now time.Time) bool {
	return o.prevOwner != o.me && o.cfg.Runs(now, o.prevOwner) &&
		now.Sub(o.wantedSince) < o.cfg.ReleaseTimeout
}

// Loaded receives the answer to World.Load. The parameter snapshot is nil if
// there is none.
func (o *Owner) Loaded(now time.Time, snapshot []byte, err error) {
	if o.phase != PhaseLoading {
		return
	}
	if err == nil {
		err = o.restore(snapshot)
	}
	switch {
	case err == nil:
		o.phase = PhaseReading
		o.toReplay = nil
		o.world.Read(min(o.snapshotBatch, o.snapshotRecord) + 1)
	case errors.Is(err, ErrFenced):
		o.loseOwnership(now)
	case errors.Is(err, ErrUnknown), errors.Is(err, errMalformed), errors.Is(err, ErrDamaged):
		o.setStuck(now, err)
	default: // also if inside.RestoreAccount refuses an account
		o.retryAfter(now, err)
	}
}

// restore creates the State from a snapshot, which is nil if there is none.
func (o *Owner) restore(snapshot []byte) (err error) {
	o.state = New(o.cfg.Policy, o.cfg.Veto)
	o.snapshotBatch = 0
	o.snapshotRecord = 0
	if snapshot != nil {
		o.snapshotBatch, o.snapshotRecord, err = o.state.restore(snapshot)
	}
	return err
}

// replayLog rebuilds the State when a node becomes the owner of a partition. It
// processes the log from the snapshot to this owner's Claim.
func (o *Owner) replayLog(now time.Time) {
	entries, err := o.readEntries()
	if err != nil {
		o.giveUp(now, err)
		return
	}
	o.applyEntries(entries, o.wasShown(now))
	o.logTime = o.toReplay[len(o.toReplay)-1].Time
	if o.logTime.Before(o.state.Now()) {
		o.logTime = o.state.Now()
	}
	o.receivedAt = now
	o.toReplay = nil
	o.savedAt = now
	o.sinceSnapshot = len(entries)
	if len(entries) > 0 {
		o.inherited = o.logTime.Sub(entries[0].at)
	}
	o.becomeOwner(now)
}

// becomeOwner enters PhaseOwning after the log was replayed, and shows the
// results.
func (o *Owner) becomeOwner(now time.Time) {
	o.phase = PhaseOwning
	o.Err = nil
	o.Takeovers++
	o.TakenIn = now.Sub(o.wantedSince)
	o.Resent += o.out.Resent
	o.nodesCheckedAt = now
	o.renewing = make(map[Origin]time.Time)
	o.out.Ready = nil
	for _, a := range o.state.accounts {
		a.shown = false
	}
	o.show(true)
	o.startPublishing()
	o.Tick(now)
}

// entry is a batch or a record in the log.
type entry struct {
	after uint64 // a batch's sequence number, or a record's When.After
	order int    // 0 for a batch, so that it comes before its records
	seq   uint64
	at    time.Time
	batch *Batch // nil for a record
	by    Origin // the writer of the record
	rec   Record
}

// readEntries returns the entries of o.toReplay that the snapshot does not
// include, in the order in which the former owners have processed them.
func (o *Owner) readEntries() ([]entry, error) {
	var list []entry
	for i, m := range o.toReplay {
		switch {
		case !m.Records && m.Seq > o.snapshotBatch:
			b, err := ReadBatch(m.Data)
			if err != nil {
				return nil, err
			}
			list = append(list, entry{after: m.Seq, seq: m.Seq, at: m.Time, batch: b})
		case m.Records && m.Seq > o.snapshotRecord:
			by, rs, err := ReadRecords(m.Data)
			if err != nil {
				return nil, err
			}
			for _, r := range rs {
				e := entry{after: m.Seq, order: i + 1, seq: m.Seq, at: m.Time, by: by, rec: r}
				if w, ok := r.(interface{ position() When }); ok {
					e.after = w.position().After
				}
				list = append(list, e)
			}
		}
	}
	slices.SortStableFunc(list, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.after, b.after), cmp.Compare(a.order, b.order))
	})
	return list, nil
}

// applyEntries passes entries to the State, and collects the results in o.out.
// The function wasShown reports whether a former owner has shown the results of
// a batch.
func (o *Owner) applyEntries(entries []entry, wasShown func(*entry) bool) {
	out := &o.out
	// These are the sessions whose Advice or Moved may not have been sent.
	var advised, moved []push.SessionID
	for i := range entries {
		e := &entries[i]
		before := *out
		if e.batch == nil {
			o.state.Record(e.seq, e.by, e.rec, out)
		} else {
			o.lastShown = max(o.lastShown, e.seq)
			o.state.Batch(e.seq, e.at, e.batch, out)
		}
		if e.batch == nil || wasShown(e) { // the writer of a record has shown its results
			o.state.markShown(out.Decided[len(before.Decided):])
			continue
		}
		for _, a := range out.Advice[len(before.Advice):] {
			advised = append(advised, a.Session)
		}
		for _, m := range out.Moved[len(before.Moved):] {
			moved = append(moved, m.Session)
		}
	}
	out.Advice = lastOf(out.Advice, advised, func(a Advice) push.SessionID { return a.Session })
	out.Moved = lastOf(out.Moved, moved, func(m Moved) push.SessionID { return m.Session })
	out.Moved = slices.DeleteFunc(out.Moved, o.state.hasReturned)
}

// markShown records that a former owner has shown the given Decisions. This
// owner skips them, so the next Decision about each account needs Read.
func (s *State) markShown(list []Decided) {
	for i := range list {
		d := &list[i]
		d.Shown = true
		if a := s.accounts[d.Decision.Account]; a != nil {
			a.shown = false
		}
	}
}

// hasReturned reports whether a session that has moved is on its former node
// again.
func (s *State) hasReturned(m Moved) bool {
	a := s.accounts[m.Session.Account]
	return a != nil && a.location(m.Session.ID).isOn(m.Node)
}

// lastOf returns the last element of list for each of the given sessions, in
// order.
func lastOf[E any](list []E, sessions []push.SessionID, sessionOf func(E) push.SessionID) []E {
	var last []E
	for _, e := range slices.Backward(list) {
		id := sessionOf(e)
		sameSession := func(e E) bool { return sessionOf(e) == id }
		if slices.Contains(sessions, id) && !slices.ContainsFunc(last, sameSession) {
			last = append(last, e)
		}
	}
	slices.Reverse(last)
	return last
}

// wasShown returns a function that reports whether the results of a batch were
// already passed to World.Show.
//
// If the former owner has released the partition, its Release contains the last
// batch whose results it has shown. Otherwise, a batch counts as shown if it is
// older than the last sign of life of the former owner. If that time is unknown
// too, a batch counts as shown only if this owner itself has shown it. The
// results of some batches may then be shown twice, which is better than never.
func (o *Owner) wasShown(now time.Time) func(*entry) bool {
	shown := o.lastShown
	if o.prevRelease != nil {
		shown = max(shown, o.prevRelease.After)
	}
	former := o.prevOwner
	var lastSign time.Time
	if o.prevRelease == nil && former != (Origin{}) && former != o.me {
		if silent := o.cfg.Silent(now, former); silent >= 0 {
			lastSign = o.toReplay[len(o.toReplay)-1].Time.Add(-silent)
		}
	}
	return func(e *entry) bool {
		if e.seq <= shown {
			return true
		}
		// If the former owner's node has sent the batch in a later incarnation,
		// that owner had already stopped.
		bySuccessor := e.batch.Node == former.Node && e.batch.Incarnation > former.Incarnation
		return e.at.Before(lastSign) && !bySuccessor
	}
}
