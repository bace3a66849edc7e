package hostcall

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Context is the context that a [Call] passes to the host's code, such as a
// hook, the Store or the Publisher. It behaves like the result of
// context.WithDeadline. That function would allocate a context and a timer for
// each call. A Context is part of its Call, and allocates them only if the
// host's code uses the method Done.
type Context struct {
	Parent context.Context
	Until  time.Time // the deadline

	mu       sync.Mutex
	hasEnded bool // set by End
	// derived is the result of context.WithDeadline. It is nil until Done is
	// called.
	derived context.Context
	cancel  context.CancelFunc // cancels derived
}

// End must be called when the call has returned.
func (c *Context) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hasEnded = true
	if c.derived != nil {
		c.cancel()
	}
}

func (c *Context) Deadline() (time.Time, bool) {
	if t, ok := c.Parent.Deadline(); ok && t.Before(c.Until) {
		return t, true
	}
	return c.Until, true
}

func (c *Context) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.derived == nil {
		c.derived, c.cancel = context.WithDeadline(c.Parent, c.Until)
		if c.hasEnded {
			c.cancel()
		}
	}
	return c.derived.Done()
}

func (c *Context) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.derived != nil:
		return c.derived.Err()
	case c.hasEnded:
		return context.Canceled
	case c.Parent.Err() != nil:
		return c.Parent.Err()
	case !time.Now().Before(c.Until):
		return context.DeadlineExceeded
	}
	return nil
}

// Value returns the value of the context that Done has created, if there is
// one. So package context recognises that context, and needs no goroutine for
// contexts derived from c.
func (c *Context) Value(key any) any {
	c.mu.Lock()
	made := c.derived
	c.mu.Unlock()
	if made != nil {
		return made.Value(key)
	}
	return c.Parent.Value(key)
}

func (c *Context) String() string {
	return "push: a call, until " + c.Until.Format(time.RFC3339Nano)
}

// OrBackground returns ctx, or context.Background() if the host has passed nil.
func OrBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// uncachedKey is the key with which Uncached marks a context.
type uncachedKey struct{}

// Uncached returns a context that asks package sqlstore to read past its cache.
// Unlike a method, the request also passes the host's wrapper of a Store.
func Uncached(ctx context.Context) context.Context {
	return context.WithValue(ctx, uncachedKey{}, true)
}

// IsUncached reports whether ctx is from [Uncached].
func IsUncached(ctx context.Context) bool { return ctx != nil && ctx.Value(uncachedKey{}) != nil }

// ErrUnreadable says that an account has no working registration, but has
// stored ones that cannot be read, usually for lack of the encryption key.
var ErrUnreadable = errors.New("push: stored devices of the account cannot be read")

// ReadContext is a context through which the caller of Store.List or
// Engine.Inspect learns of [ErrUnreadable]. List cannot return that error,
// because the account's events would wait for a read that may never succeed.
type ReadContext struct {
	context.Context
	// An abandoned call may still set these fields.
	unreadable atomic.Pointer[error]
	omitted    atomic.Pointer[[]Key]
}

// A Key can be converted to and from the type Key of package push.
type Key struct{ Service, Node string }

// readKey is the key for which a ReadContext returns itself.
type readKey struct{}

func (c *ReadContext) Value(key any) any {
	if key == (readKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// String keeps a Store that prints its context from reading the fields.
func (c *ReadContext) String() string { return fmt.Sprint(c.Context) }

// Unreadable returns the error that was passed to [ReportUnreadable], or nil.
func (c *ReadContext) Unreadable() error {
	if err := c.unreadable.Load(); err != nil {
		return *err
	}
	return nil
}

// ReportUnreadable passes err to the [ReadContext] from which ctx is derived,
// if there is one. err must wrap [ErrUnreadable].
func ReportUnreadable(ctx context.Context, err error) {
	if c, ok := OrBackground(ctx).Value(readKey{}).(*ReadContext); ok {
		c.unreadable.Store(new(err))
	}
}

// Omitted returns the keys that were passed to [ReportOmitted].
func (c *ReadContext) Omitted() []Key {
	if keys := c.omitted.Load(); keys != nil {
		return *keys
	}
	return nil
}

// ReportOmitted is like [ReportUnreadable], for the keys of all registrations
// that are stored, but cannot be read. Nobody may modify keys afterwards.
func ReportOmitted(ctx context.Context, keys []Key) {
	if c, ok := OrBackground(ctx).Value(readKey{}).(*ReadContext); ok {
		c.omitted.Store(new(keys))
	}
}

// skippedKey is the key of the function that OnSkipped adds to a context.
type skippedKey struct{}

// OnSkipped returns a context for Keeper.Kept. The Keeper can call f through
// [ReportSkipped], from any goroutine.
func OnSkipped(ctx context.Context, f func(account string)) context.Context {
	return context.WithValue(ctx, skippedKey{}, f)
}

// ReportSkipped tells the caller of Keeper.Kept that an account is left out,
// because its state cannot be read.
func ReportSkipped(ctx context.Context, account string) {
	if f, ok := OrBackground(ctx).Value(skippedKey{}).(func(string)); ok {
		f(account)
	}
}
