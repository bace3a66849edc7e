package line

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// tasks records the order in which the tasks of a Line start.
type tasks struct {
	Line
	byName map[string]*Task

	mu      sync.Mutex
	started string
}

func (ts *tasks) add(names string, isCall bool) {
	for _, r := range names {
		t := &Task{Turn: time.Second}
		ts.byName[string(r)] = t
		ts.Go(t, isCall, func() {
			ts.mu.Lock()
			defer ts.mu.Unlock()
			ts.started += string(r)
		})
		synctest.Wait()
	}
}

func (ts *tasks) order() string {
	synctest.Wait()
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.started
}

func newTasks(maxLate int) *tasks {
	return &tasks{Slots: 1, MaxLate: maxLate, byName: make(map[string]*Task)}
}

func TestCallsGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ts := newTasks(0)
		ts.add("abc", false)
		ts.add("XY", true)
		assert.Equal(t, "aX", ts.order(), "calls have a slot of their own")
		ts.byName["c"].Hurry()
		for _, name := range []string{"a", "X", "Y", "c"} {
			assert.False(t, ts.byName[name].Done())
			synctest.Wait()
		}
		assert.Equal(t, "aXYcb", ts.order())
		assert.Zero(t, ts.Waiting())
	})
}

func TestLateTasksLoseTheirSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ts := newTasks(1)
		ts.add("abc", false)
		time.Sleep(time.Second)
		assert.Equal(t, "ab", ts.order())
		time.Sleep(time.Hour)
		assert.Equal(t, "ab", ts.order(), "MaxLate is reached")
		assert.True(t, ts.byName["a"].Done())
		assert.Equal(t, "abc", ts.order())
	})
}

func TestEnter(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(work *Work, giveUp *Signal, cancel func())
		want error
	}{
		"a call waits": {func(w *Work, _ *Signal, _ func()) { w.CallWaits().Set(true) }, nil},
		"giving up":    {func(_ *Work, s *Signal, _ func()) { s.Set(true) }, ErrGaveUp},
		"canceled":     {func(_ *Work, _ *Signal, cancel func()) { cancel() }, context.Canceled},
	} {
		synctest.Test(t, func(t *testing.T) {
			ts := newTasks(0)
			ts.add("ab", false)
			var work Work
			var giveUp Signal
			ctx, cancel := context.WithCancel(WithWork(t.Context(), &work))
			defer cancel()
			time.AfterFunc(time.Minute, func() { c.end(&work, &giveUp, cancel) })
			began := time.Now()
			assert.Equal(t, c.want, ts.Enter(ctx, &Task{Turn: time.Second}, &giveUp), name)
			assert.Equal(t, time.Minute, time.Since(began), name)
			assert.Equal(t, 1, ts.Waiting(), name)
		})
	}
}
