package line

import (
	"context"
	"time"
)

// Work describes the pending events of one account. It travels in a context
// from the place where the events wait to each Line that they have to pass.
//
// The exported fields belong to the goroutine that handles the events.
type Work struct {
	// Since is when the current event began to wait, or zero. A cluster dates a
	// removal by it, so Host.SignOut sets it to a time in the future.
	Since time.Time
	// TimedOut contains the time at which each hook has last reached its time
	// limit for these events, by the hook's name. It can be nil.
	TimedOut map[string]time.Time
	// MustConfirm is set if a cluster may report success for the current event
	// only after the account's owner has decided it.
	MustConfirm bool

	callWaits Signal
}

// CallWaits returns a Signal that is set while the current event or a later one
// is a phone call. It returns nil if w is nil.
func (w *Work) CallWaits() *Signal {
	if w == nil {
		return nil
	}
	return &w.callWaits
}

type workKey struct{}

// WithWork returns a context that carries w. If w is nil, it returns ctx.
func WithWork(ctx context.Context, w *Work) context.Context {
	if w == nil {
		return ctx
	}
	return context.WithValue(ctx, workKey{}, w)
}

// WorkOf returns the Work that ctx carries, or nil.
func WorkOf(ctx context.Context) *Work {
	w, _ := ctx.Value(workKey{}).(*Work)
	return w
}
