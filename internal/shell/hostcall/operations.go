package hostcall

import (
	"context"
	"sync/atomic"
)

// Operations counts the running operations of an Engine. An operation is
// anything that may call the host's code or change an account. Close waits
// until no operation is running.
type Operations struct {
	n atomic.Int64
	// Idle gets a value when no operation is left. It needs a buffer of one.
	Idle chan struct{}
}

// Len returns the number of running operations.
func (o *Operations) Len() int { return int(o.n.Load()) }

// Add adds delta to the number of running operations.
func (o *Operations) Add(delta int) {
	if o.n.Add(int64(delta)) == 0 {
		select {
		case o.Idle <- struct{}{}:
		default:
		}
	}
}

// Go runs f as an operation, in a new goroutine.
func (o *Operations) Go(f func()) {
	o.Add(1)
	go func() {
		defer o.Add(-1)
		f()
	}()
}

// Wait waits until no operation is running, or until ctx ends.
func (o *Operations) Wait(ctx context.Context) {
	for o.n.Load() > 0 {
		select {
		case <-o.Idle:
		case <-ctx.Done():
			return
		}
	}
}
