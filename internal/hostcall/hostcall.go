// Package hostcall calls functions of the host, which can panic, hang or end
// their goroutine. It counts these failures.
//
// A call with a time limit runs in its own goroutine. If the call takes longer,
// it is abandoned, and its result is ignored. Until an abandoned call returns,
// the function is not called again for the same account. If a function has too
// many abandoned calls, it is not called for any account. This limits the
// number of goroutines.
package hostcall

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

// Grace is how long a function may take to return after its context is done.
const Grace = 100 * time.Millisecond

// The errors of this package wrap one of these errors, followed by the name of
// the function.
var (
	ErrPanicked = errors.New("push: the host's code panicked")
	ErrOverrun  = errors.New("push: the host's code did not return in time")
	ErrHanging  = errors.New("push: the host's code was not called, " +
		"because earlier calls have not returned")
)

// Func is a function of the host. Its exported fields must be set before the
// first call.
type Func struct {
	Name string
	// MaxHanging limits the abandoned calls that have not returned. At this
	// limit, the function is not called.
	MaxHanging int
	// Report is called for the first panic. Later panics are only counted.
	Report func(name, panicked, stack string)

	panics, overruns, skipped atomic.Uint64
	reported                  atomic.Bool
	// hanging is the number of abandoned calls that have not returned.
	hanging          atomic.Int32
	mu               sync.Mutex // guards hangingByAccount
	hangingByAccount map[string]int
}

// IsNil reports whether the interface v holds a nil pointer or a nil function.
// Such an interface does not equal nil, but a call of its methods would panic.
func IsNil(v any) bool {
	r := reflect.ValueOf(v)
	return (r.Kind() == reflect.Pointer || r.Kind() == reflect.Func) && r.IsNil()
}

// Status counts the failures of a function.
type Status struct {
	Hook                      string
	Panics, Overruns, Skipped uint64
	Hanging                   int
}

// Status returns the failures so far, and whether there were any.
func (f *Func) Status() (st Status, hasFailed bool) {
	st = Status{
		Hook:     f.Name,
		Panics:   f.panics.Load(),
		Overruns: f.overruns.Load(),
		Skipped:  f.skipped.Load(),
		Hanging:  f.Hanging(),
	}
	return st, st != Status{Hook: f.Name}
}

// Hanging returns the number of abandoned calls that have not returned.
func (f *Func) Hanging() int { return int(f.hanging.Load()) }

// Skip counts a call that was left out.
func (f *Func) Skip() { f.skipped.Add(1) }

// Barred reports whether the function must not be called for an account now. If
// so, it counts a skipped call.
func (f *Func) Barred(account string) bool {
	if f.Hanging() == 0 {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hangingByAccount[account] == 0 && f.Hanging() < f.MaxHanging {
		return false
	}
	f.Skip()
	return true
}

// Overran records that a call was abandoned.
func (f *Func) Overran(account string) {
	f.overruns.Add(1)
	f.hanging.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hangingByAccount == nil {
		f.hangingByAccount = make(map[string]int)
	}
	f.hangingByAccount[account]++
}

// Returned records that an abandoned call has returned.
func (f *Func) Returned(account string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hangingByAccount[account]--
	if f.hangingByAccount[account] == 0 {
		delete(f.hangingByAccount, account)
	}
	f.hanging.Add(-1)
}

// Guard makes a call in the current goroutine. If the called function panics,
// Guard returns an error. If the function ends the goroutine, Guard does not
// return.
func (f *Func) Guard(call func() error) (err error) {
	returned := false
	defer func() {
		if !returned {
			err = f.Panicked(recover())
		}
	}()
	err = call()
	returned = true
	return err
}

// Panicked counts a panic with the recovered value r, and returns an error for
// it. r is nil if the function ended its goroutine.
func (f *Func) Panicked(r any) error {
	f.panics.Add(1)
	if !f.reported.Swap(true) && f.Report != nil {
		f.Report(f.Name, fmt.Sprint(r), string(debug.Stack()))
	}
	return f.Error(ErrPanicked)
}

// Error returns err with the function's name.
func (f *Func) Error(err error) error { return fmt.Errorf("%w: %s", err, f.Name) }

// Ask makes a call for an account and returns the result. It waits until ctx is
// done, but not longer than limit. If the call does not concern a single
// account, account is "".
func Ask[T any](
	ctx context.Context, f *Func, account string, limit time.Duration,
	call func(ctx context.Context) (T, error),
) (T, error) {
	var none T
	if f.Barred(account) {
		return none, f.Error(ErrHanging)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	type answer struct {
		v   T
		err error
	}
	// decided is set when the result is ready or the time is over, whichever
	// comes first.
	var decided atomic.Bool
	answers := make(chan answer, 1)
	go func() {
		defer cancel()
		var a answer
		ended := true // true if the function has ended the goroutine
		defer func() {
			if decided.Swap(true) {
				f.Returned(account)
				return
			}
			if ended {
				a.err = f.Error(ErrPanicked)
			}
			answers <- a
		}()
		a.err = f.Guard(func() (err error) {
			a.v, err = call(ctx)
			return err
		})
		ended = false
	}()
	select {
	case a := <-answers:
		return a.v, a.err
	case <-ctx.Done():
	}
	select {
	case a := <-answers:
		return a.v, a.err
	case <-time.After(Grace):
	}
	f.Overran(account)
	if decided.Swap(true) { // the result has arrived at the last moment
		f.Returned(account)
	}
	return none, f.Error(ErrOverrun)
}

// Call makes a call in a new goroutine and returns its error. It waits no
// longer than limit. If limit is zero, there is no limit.
func (f *Func) Call(account string, limit time.Duration, call func() error) error {
	if limit == 0 {
		limit = noLimit
	}
	_, err := Ask(context.Background(), f, account, limit, func(context.Context) (struct{}, error) {
		return struct{}{}, call()
	})
	return err
}

const noLimit = 10 * 365 * 24 * time.Hour

// readTimeout limits the time of a call of Read.
const readTimeout = 5 * time.Second

// Read calls a function that returns the state of something, for example for
// metrics. Several functions can share f if each has another name in source. If
// one of them hangs, the others are still called. If there is no result, ok is
// false.
func Read[T any](f *Func, source string, call func() T) (v T, ok bool) {
	v, err := Ask(context.Background(), f, source, readTimeout, func(context.Context) (T, error) {
		return call(), nil
	})
	return v, err == nil
}
