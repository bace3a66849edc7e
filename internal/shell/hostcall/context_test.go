package hostcall

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestContext compares a Context with the result of context.WithTimeout. Other
// contexts are derived from it before or after it ends.
func TestContext(t *testing.T) {
	ends := map[string]func(parent context.CancelFunc, end func()){
		"not":      func(_ context.CancelFunc, _ func()) {},
		"parent":   func(parent context.CancelFunc, _ func()) { parent() },
		"returned": func(_ context.CancelFunc, end func()) { end() },
		"time":     func(_ context.CancelFunc, _ func()) { time.Sleep(time.Minute) },
	}
	for name, end := range ends {
		for _, early := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				type key struct{}
				parent, cancelParent := context.WithCancel(context.WithValue(t.Context(),
					key{}, "value"))
				defer cancelParent()
				c := &Context{Parent: parent, Until: time.Now().Add(time.Minute)}
				var ctx context.Context = c
				want, cancel := context.WithTimeout(parent, time.Minute)
				defer cancel()
				called := false
				var below context.Context
				derive := func() {
					var leave context.CancelFunc
					below, leave = context.WithCancel(ctx)
					t.Cleanup(leave)
					context.AfterFunc(ctx, func() { called = true })
				}
				if early {
					goroutines := testenv.Goroutines()
					derive()
					assert.LessOrEqual(t, testenv.Goroutines(), goroutines,
						"a derived context started a goroutine")
				}
				assert.Equal(t, "value", ctx.Value(key{}))
				assert.NoError(t, ctx.Err())
				a, _ := want.Deadline()
				b, ok := ctx.Deadline()
				assert.True(t, ok && a.Equal(b))

				end(cancelParent, func() { c.End(); cancel() })
				synctest.Wait()
				assert.Equal(t, want.Err(), ctx.Err(), name)
				if !early {
					derive()
					synctest.Wait()
				}
				assert.Equal(t, want.Err(), below.Err(), name)
				assert.Equal(t, name != "not", called, name)
				select {
				case <-ctx.Done():
					assert.NotEqual(t, "not", name)
				default:
					assert.Equal(t, "not", name)
				}
				c.End()
			})
		}
	}
	c := &Context{Parent: t.Context(), Until: time.Now().Add(time.Minute)}
	c.End()
	<-c.Done()
	assert.Equal(t, context.Canceled, c.Err())
	c = &Context{Parent: t.Context(), Until: time.Now()}
	assert.Equal(t, context.DeadlineExceeded, c.Err())
}

// TestContextErrWithoutDone checks that a Context ends even if no goroutine
// waits for that.
func TestContextErrWithoutDone(t *testing.T) {
	ended, cancel := context.WithCancelCause(context.WithoutCancel(t.Context()))
	cancel(nil)
	late, stop := context.WithDeadline(context.WithoutCancel(t.Context()), time.Now())
	defer stop()
	until := time.Now().Add(time.Minute)
	assert.NoError(t, (&Context{Parent: t.Context(), Until: until}).Err())
	assert.Equal(t, context.Canceled, (&Context{Parent: ended, Until: until}).Err())
	assert.Equal(t, context.DeadlineExceeded, (&Context{Parent: late, Until: until}).Err())
	c := &Context{Parent: t.Context(), Until: until}
	c.End()
	assert.Equal(t, context.Canceled, c.Err())
	assert.Equal(t, "push: a call, until "+until.Format(time.RFC3339Nano), c.String())
}
