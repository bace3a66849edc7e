package jetstream

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// nodeLog writes the log records of a Node.
type nodeLog struct {
	*slog.Logger
	node    string // Config.Node
	repeats logRepeats
}

// say logs a record about this node.
func (l *nodeLog) say(level slog.Level, text string, args ...any) {
	args = append([]any{"node", l.node}, args...)
	l.Log(context.Background(), level, "push cluster: "+text, args...)
}

// noPartition is the argument of warn for an error that concerns the whole
// node.
const noPartition = -1

// warn logs an error in partition p, after which the node tries again. The
// record has LevelWarn, or LevelDebug if the text was logged too often. While
// the log does not answer, such errors occur every second in each partition.
func (l *nodeLog) warn(text string, p int, err error) { l.limited(slog.LevelWarn, text, p, err) }

// limited is like warn, but logs with the given level.
func (l *nodeLog) limited(level slog.Level, text string, p int, err error) {
	if l.repeats.tooOften(text, time.Now()) {
		level = slog.LevelDebug
	}
	if p == noPartition {
		l.say(level, text, "error", err)
	} else {
		l.say(level, text, "error", err, "partition", p)
	}
}

// logRepeats counts how often the node has logged each text in the current
// minute.
type logRepeats struct {
	mu    sync.Mutex
	since time.Time
	times map[string]int
}

// maxRepeats limits how often a text is logged in a minute. Further records
// with this text have LevelDebug.
const maxRepeats = 5

func (s *logRepeats) tooOften(text string, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.times == nil || now.Sub(s.since) >= time.Minute {
		s.times = make(map[string]int)
		s.since = now
	}
	s.times[text]++
	return s.times[text] > maxRepeats
}
