// Package summary keeps a log short while the same failure occurs again and
// again, for example for each message while a database is down.
//
// The first few failures of a kind are logged as usual. Further ones are only
// counted, and one record a minute has their number. After a minute without
// such a failure, the next ones are logged as usual again.
package summary

import (
	"log/slog"
	"sync"
	"time"
)

const (
	// maxLogged is the number of failures that are logged as usual.
	maxLogged = 3
	// interval is the time between two summaries.
	interval = time.Minute
)

// Summary describes failures of one kind that were not logged.
type Summary struct {
	Message string // the message that their records would have had
	Times   int
	Last    error
}

// Text returns the message for the record of the summary.
func (s Summary) Text() string { return s.Message + " (summary)" }

// Attrs returns the attributes for the record of the summary.
func (s Summary) Attrs() []slog.Attr {
	return []slog.Attr{slog.Int("times", s.Times), slog.Any("last_error", s.Last)}
}

// Limiter decides which failures are logged. It is safe for simultaneous use.
type Limiter struct {
	// Report logs a summary. It is called from a goroutine of its own. Set it
	// before the first call of Admit.
	Report func(Summary)

	mu     sync.Mutex         // guards the fields below, and the series
	series map[string]*series // by message
}

// series contains failures of one kind, without a quiet minute between them.
type series struct {
	omitted  Summary
	admitted int
	timer    *time.Timer // calls endInterval
}

// Admit counts a failure, and reports whether the caller should log it. The
// argument message is the message of the record. It must come from a small,
// fixed set, because the Limiter keeps a series for each message.
func (l *Limiter) Admit(message string, err error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.series[message]
	if s == nil {
		if l.series == nil {
			l.series = make(map[string]*series)
		}
		s = &series{omitted: Summary{Message: message}}
		s.timer = time.AfterFunc(interval, func() { l.endInterval(s) })
		l.series[message] = s
	}
	if s.admitted < maxLogged {
		s.admitted++
		return true
	}
	s.omitted.Times++
	s.omitted.Last = err
	return false
}

// endInterval reports the omitted failures of s. If there are none, it ends the
// series.
func (l *Limiter) endInterval(s *series) {
	l.mu.Lock()
	omitted := s.omitted
	if l.series[omitted.Message] != s { // Flush has ended the series
		l.mu.Unlock()
		return
	}
	if omitted.Times == 0 {
		delete(l.series, omitted.Message)
		l.mu.Unlock()
		return
	}
	s.omitted.Times = 0
	s.timer.Reset(interval)
	l.mu.Unlock()
	l.Report(omitted)
}

// Flush ends all series, and returns the summaries that are not reported yet.
func (l *Limiter) Flush() (list []Summary) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.series {
		s.timer.Stop()
		if s.omitted.Times > 0 {
			list = append(list, s.omitted)
		}
	}
	l.series = nil
	return list
}
