package main

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

// A progress shows on a terminal that a long command is still working. It
// writes one line again and again, beginning after a second.
type progress struct {
	terminal io.Writer

	// mu guards the fields below.
	mu          sync.Mutex
	step        string
	began       time.Time
	done, total int64 // total is zero if the amount of work is unknown
	timer       *time.Timer
	width       int // of the line on the terminal
}

// newProgress returns a progress that writes to w. It writes nothing if w is
// not a terminal.
func newProgress(w io.Writer) *progress {
	if f, ok := w.(*os.File); ok {
		info, err := f.Stat()
		if err == nil && info.Mode()&os.ModeCharDevice != 0 {
			return &progress{terminal: w}
		}
	}
	return &progress{terminal: io.Discard}
}

// begin begins a step that consists of total units of work.
func (p *progress) begin(step string, total int64) {
	p.end()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.step = step
	p.began = time.Now()
	p.done = 0
	p.total = total
	p.timer = time.AfterFunc(time.Second, p.show)
}

// add records that n more units of work are done.
func (p *progress) add(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += int64(n)
}

func (p *progress) show() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer == nil {
		return
	}
	line := fmt.Sprintf("%s: %d s", p.step, time.Since(p.began)/time.Second)
	if p.total > 0 {
		line += fmt.Sprintf(", %d %%", 100*p.done/p.total)
	}
	fmt.Fprint(p.terminal, "\r", line)
	p.width = len(line)
	p.timer.Reset(time.Second)
}

// end ends the current step, if there is one, and erases its line.
func (p *progress) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
	if p.width > 0 {
		fmt.Fprintf(p.terminal, "\r%*s\r", p.width, "")
		p.width = 0
	}
}
