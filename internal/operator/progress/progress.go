// Package progress shows on a terminal how far a long command is.
package progress

import (
	"context"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/base/words"
)

// interval is the time until a Line appears, and between its changes.
const interval = time.Second

// A Line is a line of a terminal that describes the current step of a command:
//
//	importing: 35%, 350000 rows read, 21s
//
// Calls of its methods can overlap. A nil Line shows nothing.
type Line struct {
	terminal io.Writer
	item     string

	// mu guards the fields below, and orders the writes to the terminal.
	mu    sync.Mutex
	step  step
	timer *time.Timer // nil if no step is running
	width int         // number of columns that the Line has written to
}

// A step is a part of a command's work.
type step struct {
	name         string
	begun        time.Time
	items, bytes int64 // read so far
	// readsFiles is set if total counts bytes. Otherwise total counts items.
	readsFiles bool
	total      int64 // zero if unknown
}

// New returns a Line that counts items with the given name, such as "row".
func New(terminal io.Writer, item string) *Line {
	return &Line{terminal: terminal, item: item}
}

// Begin replaces the current step with one whose total is a number of items.
func (l *Line) Begin(name string) { l.begin(step{name: name}) }

// BeginFiles is like Begin, but the total is the number of bytes that will pass
// through Reader. The Line appears only after the first byte, because the
// program at the other end of a pipe may be asking for a password.
func (l *Line) BeginFiles(name string) { l.begin(step{name: name, readsFiles: true}) }

func (l *Line) begin(s step) {
	s.begun = time.Now()
	l.locked(func() {
		l.step = s
		if l.timer == nil {
			l.timer = time.AfterFunc(interval, func() { l.locked(l.draw) })
		}
	})
}

// Expect adds n to the total of the current step.
func (l *Line) Expect(n int64) { l.locked(func() { l.step.total += n }) }

// Add records that the current step has read n more items.
func (l *Line) Add(n int) { l.locked(func() { l.step.items += int64(n) }) }

// Reader returns a reader that reads from r, and counts the bytes.
func (l *Line) Reader(r io.Reader) io.Reader { return io.TeeReader(r, byteCounter{l}) }

type byteCounter struct{ line *Line }

func (c byteCounter) Write(p []byte) (int, error) {
	c.line.locked(func() { c.line.step.bytes += int64(len(p)) })
	return len(p), nil
}

// End ends the current step, if there is one, and erases the Line.
func (l *Line) End() {
	l.locked(func() {
		if l.timer != nil {
			l.timer.Stop()
			l.timer = nil
		}
		l.erase()
	})
}

// Write writes whole lines of other text to the terminal. The Line continues
// below them. l must not be nil.
func (l *Line) Write(text []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.erase()
	return l.terminal.Write(text)
}

// locked calls f with l.mu held, unless l is nil.
func (l *Line) locked(f func()) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// draw shows the current step. It uses no escape sequences, so that it works
// on every terminal. l.mu must be held.
func (l *Line) draw() {
	if l.timer == nil { // End was called while the timer fired
		return
	}
	l.timer.Reset(interval)
	if l.step.readsFiles && l.step.bytes == 0 {
		return
	}
	text := l.step.describe(l.item)
	l.width = min(max(l.width, len(text)), l.maxWidth())
	fmt.Fprintf(l.terminal, "\r%-*.*s", l.width, l.width, text)
}

// erase blanks the Line, and the echo of a Ctrl-C after it. l.mu must be held.
func (l *Line) erase() {
	if l.width > 0 {
		width := min(l.width, l.maxWidth()) + len("^C")
		fmt.Fprintf(l.terminal, "\r%s\r", strings.Repeat(" ", width))
		l.width = 0
	}
}

// maxWidth returns the number of columns that the Line may use. A longer text
// would wrap, and "\r" returns only to the beginning of its last row. Some
// terminals wrap as soon as their last column is filled.
func (l *Line) maxWidth() int {
	n := columns(l.terminal)
	if n == 0 {
		return math.MaxInt
	}
	return max(n-len("^C")-1, 0)
}

func (s step) describe(item string) string {
	text := s.name + ": "
	done := s.items
	if s.readsFiles {
		done = s.bytes
	}
	// After a step has read everything, its remaining work is unknown. For
	// example, a zip archive is read before its first event is replayed.
	if done < s.total {
		text += fmt.Sprintf("%d%%, ", 100*done/s.total)
	}
	switch {
	case s.items > 0:
		text += words.Plural(int(s.items), item) + " read, "
	case s.bytes > 0:
		text += fmt.Sprintf("%d MB read, ", s.bytes>>20)
	}
	return text + time.Since(s.begun).Round(time.Second).String()
}

type contextKey struct{}

// NewContext returns a context that carries l. Package sqlstore adds to l the
// rows that it reads in a pass over a whole table.
func NewContext(ctx context.Context, l *Line) context.Context {
	return context.WithValue(ctx, contextKey{}, l)
}

// FromContext returns the Line of ctx, or nil.
func FromContext(ctx context.Context) *Line {
	l, _ := ctx.Value(contextKey{}).(*Line)
	return l
}
