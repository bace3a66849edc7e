package main

import (
	"time"

	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
)

// This file implements the flag -trouble, which asks package pushhttp what is a
// problem.

// A scout replays records before they are printed. Only later records show
// whether a line is a problem. For example, the user may confirm a message that
// has notified nobody.
//
// Limit: A scout works in batches, so that its memory does not grow with the
// recording. It judges the last lines of a batch without the next one.
type scout struct {
	show    *filter
	print   func(*trace.Record) error
	replay  *trace.Replay
	history *pushhttp.History

	batch []*trace.Record
	size  int       // about the number of the History's lines for batch
	now   time.Time // of the latest record
}

// batchSize limits scout.size. The History also needs room for earlier batches.
const batchSize = 40_000

// newScout returns a scout that calls print with each record, once show knows
// the problems among its lines.
func newScout(show *filter, print func(*trace.Record) error) *scout {
	s := &scout{show: show, print: print}
	s.history = pushhttp.NewHistory(pushhttp.HistoryConfig{
		Lines: 3 * batchSize, PerAccount: 3 * batchSize,
	})
	s.replay = trace.NewReplay(func(*trace.Line) { s.size++ })
	s.replay.ShowRecorded()
	s.replay.Observe(s.history.Observer())
	return s
}

// step replays a record.
func (s *scout) step(rec *trace.Record) error {
	if err := s.replay.Step(rec); err != nil {
		return err
	}
	if rec.Config == nil {
		s.now = rec.Time()
	}
	s.batch = append(s.batch, rec)
	s.size += 1 + len(trace.Stanzas(rec.Event))
	if s.size >= batchSize {
		s.flush()
	}
	return nil
}

// flush prints the batch.
func (s *scout) flush() {
	s.show.isProblem = s.history.ProblemFilter(s.replay, s.now)
	for _, rec := range s.batch {
		_ = s.print(rec) // step has met any error first
	}
	s.batch = nil
	s.size = 0
}
