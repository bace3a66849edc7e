// Package backlog tells an Engine that an event has waited behind others.
//
// Package pushhost queues the events of an account, and passes them to the
// Engine one after another. If a hook hangs, their timeouts would add up. The
// Engine avoids that if it knows since when an event has been waiting.
package backlog

import (
	"context"
	"time"
)

// Context is the context of an event that has waited in a queue.
type Context struct {
	context.Context
	// Since is the time at which the event was queued.
	Since time.Time
}

// Since returns ctx.Since if ctx is a *Context, and otherwise the zero time.
func Since(ctx context.Context) time.Time {
	if c, ok := ctx.(*Context); ok {
		return c.Since
	}
	return time.Time{}
}
