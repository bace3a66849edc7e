// Package hostcall is the one way to call functions of the host, which can be
// busy, panic, hang or end their goroutine. It counts these failures.
//
// A [Func] limits how many of its calls run at once. Further calls wait in a
// line, and their time limit begins when they start. So a function that is
// merely busy is waited for. Only if its calls keep reaching their time limit
// does the function count as down. Calls then no longer wait for a slot.
//
// A call that exceeds its time limit hangs. Until it returns, the function is
// not called again for the same account. If a function has too many hanging
// calls, it is not called for any account. This limits the goroutines.
//
// There are three ways to wait for a call. [Ask] waits until the time limit,
// and [Func.Run] until the call returns. A [Queue] makes calls in the
// background.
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

	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/shell/line"
)

// Grace is how long a function may take to return after its context is done.
const Grace = 100 * time.Millisecond

// CleanupTime is how long a call may exceed its time limit before it is
// reported. A correct function can need more than Grace. For example,
// Conn.Close of crypto/tls waits for up to five seconds.
const CleanupTime = 10 * time.Second

// Slots is the usual limit for the calls of a function. It is low, because the
// calls may wait for each other in the host, and that time counts towards their
// time limit. With a time limit of five seconds, a function that answers one
// call at a time may need 150 milliseconds.
const Slots = 32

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
	// Line limits the calls that run at once. By default there is no limit.
	Line line.Line
	// MaxHanging limits the hanging calls. At this limit, the function is not
	// called.
	MaxHanging int
	// Report is called for the first panic. Later panics are only counted.
	Report func(name, panicked, stack string)
	// ReportHang is called once for a call that hangs. It must not block, and
	// can be nil. Run reports a call when it has hung for CleanupTime, and Ask
	// after AskPatience. A Queue reports at once, because a call that waits for
	// a lock of the Queue's user returns as soon as that user gives up. A Queue
	// stops reporting while the function is stuck for all accounts.
	ReportHang func(name, account string)
	// AskPatience is how long a call may run on after Ask has given up, which
	// can be long before the time limit. If zero, Ask reports no call.
	AskPatience time.Duration
	// SkipCounters are incremented for each call that is left out.
	SkipCounters []*atomic.Uint64

	panics, overruns, skipped atomic.Uint64
	reported                  atomic.Bool
	hanging                   atomic.Int32 // the number of hanging calls

	mu               sync.Mutex // guards the fields below
	hangingByAccount map[string]int
	timeouts         int         // calls that have reached their limit since the last answer
	down             line.Signal // set while calls do not wait for a slot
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

// Hanging returns the number of hanging calls.
func (f *Func) Hanging() int { return int(f.hanging.Load()) }

// Skip counts a call that was left out.
func (f *Func) Skip() {
	f.skipped.Add(1)
	for _, c := range f.SkipCounters {
		c.Add(1)
	}
}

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

// Overran records that a call hangs.
func (f *Func) Overran(account string) {
	f.overruns.Add(1)
	f.hanging.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hangingByAccount == nil {
		f.hangingByAccount = make(map[string]int)
	}
	f.hangingByAccount[account]++
	f.countTimeout()
}

// countTimeout records that a call has reached its time limit. The function is
// down if it has also failed the calls that took the slots of the first ones.
// f.mu must be held.
func (f *Func) countTimeout() {
	f.timeouts++
	if f.timeouts > f.Line.Slots || f.Hanging() >= f.MaxHanging {
		f.down.Set(true)
	}
}

// Returned records that a hanging call has returned.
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
//
// The methods of the call's error are the host's code too. Guard tries them,
// and treats their faults like those of the call. So the caller can inspect and
// print the result, unless a method fails only in some of its calls.
func (f *Func) Guard(call func() error) (err error) {
	returned := false
	defer func() {
		if !returned {
			err = f.Panicked(recover())
		}
	}()
	err = call()
	if err != nil {
		tryMethods(err)
	}
	returned = true
	return err
}

// tryMethods calls the method Error of err, and the methods Unwrap, Is and As
// of all errors in its tree. They usually panic if an error is a nil pointer.
func tryMethods(err error) {
	type unmatched struct{ error }
	_ = err.Error()
	_ = errors.Is(err, context.Canceled) // callers ask for it
	_ = errors.Is(err, errExited)        // matches nothing, so it reaches all errors
	_, _ = errors.AsType[unmatched](err)
}

// Panicked counts a panic with the recovered value r, and returns an error for
// it. r is nil if the function ended its goroutine.
func (f *Func) Panicked(r any) error {
	f.panics.Add(1)
	if !f.reported.Swap(true) && f.Report != nil {
		f.Report(f.Name, describe(r), string(debug.Stack()))
	}
	return f.Error(ErrPanicked)
}

// describe returns the text for the value of a panic. Package fmt recovers if
// the value's method panics, but not if that happens again with the new value
// (catchPanic in fmt/print.go).
func describe(r any) (text string) {
	defer func() {
		if recover() != nil {
			text = fmt.Sprintf("%T", r)
		}
	}()
	return fmt.Sprint(r)
}

// Error returns err with the function's name.
func (f *Func) Error(err error) error { return fmt.Errorf("%w: %s", err, f.Name) }

// A Call is the memory for one call of a Func.
type Call struct {
	task    line.Task
	f       *Func
	account string
	ctx     Context
	watcher line.Watcher

	patience time.Duration // the delay of reporter, or zero for no report
	reporter *time.Timer   // calls Func.ReportHang, or nil
}

// Overrun implements line.Watcher.
func (c *Call) Overrun() {
	f := c.f
	f.Overran(c.account)
	if c.patience > 0 && f.ReportHang != nil {
		c.reporter = time.AfterFunc(c.patience, func() { f.ReportHang(f.Name, c.account) })
	}
	c.watcher.Overrun()
}

// Cancel ends the context of the call, even if the call has not begun.
func (c *Call) Cancel() { c.ctx.End() }

// watcherFunc is a function as a line.Watcher.
type watcherFunc func()

func (f watcherFunc) Overrun() { f() }

// begin waits for a slot, and starts the time limit of a call. It does not wait
// while giveUp is set. The Watcher is notified if the call hangs.
func (f *Func) begin(ctx context.Context, c *Call, account string, limit time.Duration,
	giveUp *line.Signal, w line.Watcher) error {
	c.f = f
	c.account = account
	c.watcher = w
	c.task.Turn = max(limit, limit+Grace) // the sum can overflow
	c.task.Watcher = c
	if err := f.Line.Enter(ctx, &c.task, giveUp); err != nil {
		f.Skip()
		if err == line.ErrGaveUp {
			err = ErrHanging
		}
		return f.Error(err)
	}
	c.ctx.Parent = ctx
	c.ctx.Until = time.Now().Add(limit)
	return nil
}

// run makes the call in the current goroutine.
func (c *Call) run(do func(ctx context.Context) error) error {
	defer c.end()
	return c.f.Guard(func() error { return do(&c.ctx) })
}

// end records that the call has returned.
func (c *Call) end() {
	f := c.f
	c.ctx.End()
	if c.task.Done() {
		deadline.StopTimer(c.reporter)
		f.Returned(c.account)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if c.timedOut() {
		f.countTimeout()
		// Only hooks have slots. A timeout of the Store or of the Publisher is
		// no fault of the host's code, and other metrics count it.
		if f.Line.Slots > 0 {
			f.overruns.Add(1)
		}
	} else if f.timeouts > 0 {
		f.timeouts = 0
		f.down.Set(false)
	}
}

// timedOut reports whether the call has reached its time limit.
func (c *Call) timedOut() bool { return !time.Now().Before(c.ctx.Until) }

// Run makes a call for an account in the current goroutine, and returns its
// error. It is for calls whose result matters even if it is late, so it never
// leaves a call out. The caller must limit its hanging calls.
//
// The call's context ends after limit. If the call has not returned soon after
// that, Run notifies w in another goroutine. Run returns only after that.
// If the call ends the goroutine, Run does not return.
func (f *Func) Run(ctx context.Context, c *Call, account string, limit time.Duration,
	do func(ctx context.Context) error, w line.Watcher) error {
	c.patience = CleanupTime
	if err := f.begin(ctx, c, account, limit, nil, w); err != nil {
		return err
	}
	return c.run(do)
}

// Ask makes a call for an account in a new goroutine, and returns the result.
// It waits until ctx is done, but not longer than limit from the start of the
// call. If the call does not concern a single account, account is "".
//
// The events of an account wait behind each other, so their timeouts would add
// up. If ctx has a [line.Work], Ask therefore makes no call for an event that
// was already waiting when a call timed out.
func Ask[T any](
	ctx context.Context, f *Func, account string, limit time.Duration,
	do func(ctx context.Context) (T, error),
) (T, error) {
	var none T
	if err := ctx.Err(); err != nil {
		return none, f.Error(err)
	}
	work := line.WorkOf(ctx)
	if work != nil && work.TimedOut[f.Name].After(work.Since) {
		f.Skip()
		return none, f.Error(ErrHanging)
	}
	if f.Barred(account) {
		return none, f.Error(ErrHanging)
	}
	type answer struct {
		v   T
		err error
	}
	answers := make(chan answer, 2) // the first one counts
	overran := watcherFunc(func() { answers <- answer{err: f.Error(ErrOverrun)} })
	c := &Call{patience: f.AskPatience}
	if err := f.begin(ctx, c, account, limit, &f.down, overran); err != nil {
		return none, err
	}
	go func() {
		a := answer{err: errExited}
		defer func() { answers <- a }()
		a.err = c.run(func(ctx context.Context) (err error) {
			a.v, err = do(ctx)
			return err
		})
	}()
	var a answer
	select {
	case a = <-answers:
	case <-ctx.Done():
		defer time.AfterFunc(Grace, c.task.EndTurn).Stop()
		a = <-answers
	}
	if a.err == errExited {
		a.err = f.Error(ErrPanicked)
	}
	if work != nil && a.err != nil && !errors.Is(a.err, ErrOverrun) && c.timedOut() {
		if work.TimedOut == nil {
			work.TimedOut = make(map[string]time.Time)
		}
		work.TimedOut[f.Name] = time.Now()
	}
	return a.v, a.err
}

// errExited is the result of a call that has ended its goroutine.
var errExited = errors.New("hostcall: the goroutine has ended")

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
