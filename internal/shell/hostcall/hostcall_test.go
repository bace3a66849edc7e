package hostcall

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/shell/line"
)

// TestAsk calls functions of a host that return a value or an error, panic, end
// their goroutine, or take long.
func TestAsk(t *testing.T) {
	own := errors.New("the host's")
	for name, c := range map[string]struct {
		call func(ctx context.Context) (int, error)
		v    int
		err  error
		took time.Duration
		want Status
	}{
		"returns a value": {func(context.Context) (int, error) {
			return 7, nil
		}, 7, nil, 0, Status{}},
		"returns an error": {func(context.Context) (int, error) {
			return 0, own
		}, 0, own, 0, Status{}},
		"panics": {func(context.Context) (int, error) {
			panic("no")
		}, 0, ErrPanicked, 0, Status{Panics: 1}},
		"ends goroutine": {func(context.Context) (int, error) {
			runtime.Goexit()
			return 0, nil
		}, 0, ErrPanicked, 0, Status{Panics: 1}},
		"returns when its context ends": {func(ctx context.Context) (int, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		}, 0, context.DeadlineExceeded, time.Second, Status{}},
		"hangs": {func(context.Context) (int, error) {
			time.Sleep(time.Minute)
			return 7, nil
		}, 0, ErrOverrun, time.Second + Grace, Status{Overruns: 1, Hanging: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := Func{Name: "Host.Func", MaxHanging: 2}
				began := time.Now()
				v, err := Ask(t.Context(), &f, "juliet", time.Second, c.call)
				assert.Equal(t, c.v, v)
				assert.ErrorIs(t, err, c.err)
				assert.Equal(t, c.took, time.Since(began))
				c.want.Hook = "Host.Func"
				st, wrong := f.Status()
				assert.Equal(t, c.want, st)
				assert.Equal(t, c.want != Status{Hook: "Host.Func"}, wrong)
				time.Sleep(time.Minute)
				assert.Zero(t, f.Hanging(),
					"the call still counts as hanging after it has returned")
			})
		})
	}
}

// A hook that queries a database returns when its context ends.
func TestTimeoutOfHookIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := Func{Name: "Host.Func", Line: line.Line{Slots: Slots}, MaxHanging: 2}
		for _, needs := range []time.Duration{time.Second / 2, time.Minute} {
			query := func(ctx context.Context) (int, error) {
				select {
				case <-time.After(needs):
				case <-ctx.Done():
				}
				return 0, ctx.Err()
			}
			_, _ = Ask(t.Context(), &f, "juliet", time.Second, query)
		}
		st, _ := f.Status()
		assert.Equal(t, Status{Hook: "Host.Func", Overruns: 1}, st)
	})
}

// faultyError is an error whose named method calls fault.
type faultyError struct {
	method string
	fault  func(e *faultyError)
}

func (e *faultyError) call(method string) {
	if method == e.method {
		e.fault(e)
	}
}

func (e *faultyError) Error() string { e.call("Error"); return "faulty" }
func (e *faultyError) Unwrap() error { e.call("Unwrap"); return nil }
func (e *faultyError) Is(error) bool { e.call("Is"); return false }
func (e *faultyError) As(any) bool   { e.call("As"); return false }

// An error whose methods fail must not reach the caller.
func TestFaultyError(t *testing.T) {
	errs := map[string]error{
		"nil pointer":         (*fs.PathError)(nil),
		"wrapped nil pointer": fmt.Errorf("%w: %w", context.Canceled, (*faultyError)(nil)),
		"panics with itself":  &faultyError{"Error", func(e *faultyError) { panic(e) }},
	}
	for _, method := range []string{"Error", "Unwrap", "Is", "As"} {
		errs[method+" panics"] = &faultyError{method, func(*faultyError) { panic("no") }}
		errs[method+" exits"] = &faultyError{method, func(*faultyError) { runtime.Goexit() }}
	}
	for name, faulty := range errs {
		t.Run(name, func(t *testing.T) {
			f := New("Host.Func", slog.New(slog.DiscardHandler))
			err := f.Call("", 0, func() error { return faulty })
			assert.ErrorIs(t, err, ErrPanicked)
			st, _ := f.Status()
			assert.EqualValues(t, 1, st.Panics)
		})
	}
}

// TestAskWhileCallsHang checks calls that hang. The function must not be called
// again for the same account, and for no account if there are too many. After
// they have returned, it must be called again.
func TestAskWhileCallsHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := Func{Name: "Host.Func", MaxHanging: 3}
		ask := func(account string, takes time.Duration) error {
			_, err := Ask(t.Context(), &f, account, time.Second,
				func(context.Context) (int, error) { time.Sleep(takes); return 0, nil })
			return err
		}
		for i := range 3 {
			assert.NoError(t, ask("another", 0))
			account := fmt.Sprint(i)
			assert.ErrorIs(t, ask(account, time.Minute), ErrOverrun)
			assert.ErrorIs(t, ask(account, 0), ErrHanging)
		}
		assert.ErrorIs(t, ask("another", 0), ErrHanging)
		time.Sleep(time.Minute)
		assert.NoError(t, ask("0", 0))
		st, _ := f.Status()
		assert.Equal(t, Status{"Host.Func", 0, 3, 4, 0}, st)
		assert.Empty(t, f.hangingByAccount)
	})
}

// TestAskWaitsForSlot makes many more calls than there are slots. A function
// that answers is waited for, and one that keeps timing out is not.
func TestAskWaitsForSlot(t *testing.T) {
	for takes, want := range map[time.Duration]int64{900 * time.Millisecond: 100, time.Hour: 0} {
		synctest.Test(t, func(t *testing.T) {
			f := Func{Name: "Host.Func", Line: line.Line{Slots: 2}, MaxHanging: 8}
			var answers atomic.Int64
			var all sync.WaitGroup
			began := time.Now()
			for i := range 100 {
				all.Go(func() {
					_, err := Ask(t.Context(), &f, fmt.Sprint(i), time.Second,
						func(ctx context.Context) (int, error) {
							select {
							case <-time.After(takes):
							case <-ctx.Done():
							}
							return 0, ctx.Err()
						})
					if err == nil {
						answers.Add(1)
					}
				})
			}
			all.Wait()
			assert.Equal(t, want, answers.Load())
			if want > 0 {
				assert.Equal(t, 50*takes, time.Since(began))
			} else {
				assert.LessOrEqual(t, time.Since(began), 3*time.Second)
			}
		})
	}
}

// TestReport checks that the first panic is reported with its stack.
func TestReport(t *testing.T) {
	var told []string
	f := Func{Name: "Host.Func", Report: func(name, panicked, stack string) {
		assert.Contains(t, stack, "TestReport")
		told = append(told, name+": "+panicked)
	}}
	for range 3 {
		assert.ErrorIs(t, f.Guard(func() error { panic("no") }), ErrPanicked)
	}
	assert.NoError(t, f.Guard(func() error { return nil }))
	assert.Equal(t, []string{"Host.Func: no"}, told)
}

// handlerFunc is a log handler.
type handlerFunc func() error

func (handlerFunc) Enabled(context.Context, slog.Level) bool    { return true }
func (f handlerFunc) Handle(context.Context, slog.Record) error { return f() }
func (f handlerFunc) WithAttrs([]slog.Attr) slog.Handler        { return f }
func (f handlerFunc) WithGroup(string) slog.Handler             { return f }

// TestLogger uses a log handler that fails. The caller must continue.
func TestLogger(t *testing.T) {
	for name, fault := range map[string]func(){
		"panics": func() { panic("no") }, "exits": runtime.Goexit, "hangs": func() {
			time.Sleep(time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var broken atomic.Bool
				var records atomic.Int32
				broken.Store(true)
				l := Logger(slog.New(handlerFunc(func() error {
					if broken.Load() {
						fault()
					}
					records.Add(1)
					return nil
				})))
				began := time.Now()
				for range 10 {
					l.Info("text")
				}
				assert.Less(t, time.Since(began), 10*time.Second)
				broken.Store(false)
				time.Sleep(time.Hour)
				records.Store(0)
				l.Info("text")
				assert.EqualValues(t, 1, records.Load())
			})
		})
	}
}

// exitingHandler is a log handler whose methods end the goroutine.
type exitingHandler struct{ slog.Handler }

func (exitingHandler) Enabled(context.Context, slog.Level) bool {
	runtime.Goexit()
	return true
}

func (exitingHandler) WithAttrs([]slog.Attr) slog.Handler {
	runtime.Goexit()
	return nil
}

// No other method of a log handler may end the caller's goroutine either.
func TestLoggerExitsBeforeHandle(t *testing.T) {
	continued := false
	var caller sync.WaitGroup
	caller.Go(func() {
		Logger(slog.New(exitingHandler{})).With("key", "value").Info("text")
		continued = true
	})
	caller.Wait()
	assert.True(t, continued)
}
