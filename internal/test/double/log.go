package double

import (
	"strings"
	"sync"
)

// Log stands in for a log file. The methods are safe for simultaneous use.
type Log struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write appends p to the text.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// String returns the text that was written so far.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Close does nothing.
func (l *Log) Close() error { return nil }
