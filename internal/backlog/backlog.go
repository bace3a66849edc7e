// Package backlog decides which hooks an Engine calls for an event that has
// waited behind other events of its account.
//
// Such events wait in package pushhost, or in the Engine until the Store has
// answered. If a hook hangs or is very slow, its times add up, and a phone call
// would ring minutes late. A hook that answers promptly is never skipped,
// however many events wait.
package backlog

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// Backlog describes the waiting events of one account. It belongs to the
// goroutine that passes them on, which sets the exported fields for each event.
// The zero Backlog is that of an event that has not waited.
type Backlog struct {
	// Since is the time at which the current event began to wait, or zero.
	Since time.Time
	// CallWaits is set if the current event or a later one is a phone call.
	CallWaits bool

	slow []slowCall // at most one for each hook
}

// slowCall is the latest call of a hook, if that call was slow.
type slowCall struct {
	hook     *hostcall.Func
	ended    time.Time
	timedOut bool
}

// In the methods below, limit is the time limit of a hook, Config.HookTimeout.

// IsFarBehind reports whether the current event has waited for four times the
// limit.
func (b *Backlog) IsFarBehind(limit time.Duration) bool {
	return !b.Since.IsZero() && time.Since(b.Since)/4 >= limit
}

// Record records a call of a hook that has just ended. The call was slow if it
// took a fifth of the limit.
func (b *Backlog) Record(hook *hostcall.Func, took, limit time.Duration) {
	b.slow = slices.DeleteFunc(b.slow, func(c slowCall) bool { return c.hook == hook })
	if took >= limit/5 {
		b.slow = append(b.slow, slowCall{hook: hook, ended: time.Now(), timedOut: took >= limit})
	}
}

// Skips reports whether a hook must not be called for the current event. It
// must not be called if it has timed out while the event waited. A slow hook is
// also skipped if the event is far behind and a phone call waits.
func (b *Backlog) Skips(hook *hostcall.Func, limit time.Duration) bool {
	i := slices.IndexFunc(b.slow, func(c slowCall) bool { return c.hook == hook })
	if i < 0 {
		return false
	}
	if last := b.slow[i]; last.timedOut && last.ended.After(b.Since) {
		return true
	}
	return b.CallWaits && b.IsFarBehind(limit)
}

// Context is the context of an event that has waited. It carries the Backlog
// from package pushhost to the Engine.
type Context struct {
	context.Context
	Backlog
}

// Of returns the Backlog of ctx, or nil if ctx is not a *Context.
func Of(ctx context.Context) *Backlog {
	if c, ok := ctx.(*Context); ok {
		return &c.Backlog
	}
	return nil
}
