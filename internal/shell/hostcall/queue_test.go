package hostcall

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestQueue(t *testing.T) {
	for name, c := range map[string]struct {
		fault func()
		waits time.Duration
		want  []string
	}{
		"returns": {func() {}, 0, []string{"a", "old", "b", "new"}},
		"panics":  {func() { panic("no") }, 0, []string{"a", "old", "b", "new"}},
		"exits":   {runtime.Goexit, 0, []string{"a", "old", "b", "new"}},
		"hangs":   {func() { time.Sleep(time.Minute) }, time.Second + Grace, []string{"new"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var busy atomic.Int64
				q := newQueue(t, &busy)
				var got []string
				add := func(key, name string) {
					q.Add("juliet", key, func() { got = append(got, name) })
				}
				q.Add("juliet", "", c.fault)
				add("", "a")
				add("key", "old")
				began := time.Now()
				assert.Equal(t, c.waits > 0, q.Wait(t.Context(), "juliet"))
				assert.Equal(t, c.waits, time.Since(began))
				synctest.Wait()
				assert.Zero(t, busy.Load())
				add("", "b")
				add("key", "new")
				q.Start("juliet")
				synctest.Sleep(time.Hour)
				assert.Equal(t, c.want, got)
				assert.Zero(t, q.Len())
				assert.Zero(t, busy.Load())
			})
		})
	}
}

func TestQueueIsLimited(t *testing.T) {
	q := newQueue(t, new(atomic.Int64))
	var got []int
	for i := range maxPending + 3 {
		q.Add("juliet", "", func() { got = append(got, i) })
	}
	for i := range 3 {
		q.Add("romeo", "", func() { got = append(got, i) })
	}
	q.Wait(t.Context(), "romeo")
	q.Wait(t.Context(), "juliet")
	assert.Equal(t, 3+maxPending, len(got))
	assert.Equal(t, []int{0, 1, 2, 3, 4}, got[:5], "only Juliet's oldest calls are left out")
	assert.Zero(t, q.pending)
}

func TestBarrier(t *testing.T) {
	for lag, want := range map[time.Duration][]string{
		maxBarrierWait / 2: {"earlier", "barrier", "later"},
		maxBarrierWait * 2: {"barrier", "later", "earlier"},
	} {
		synctest.Test(t, func(t *testing.T) {
			q := newQueue(t, new(atomic.Int64))
			q.Limit = time.Minute
			got := make(chan string, 3)
			q.Add("juliet", "", func() {
				time.Sleep(lag)
				got <- "earlier"
			})
			q.AddBarrier("key", func() { got <- "barrier" })
			q.Add("romeo", "", func() { got <- "later" })
			q.Start("romeo")
			assert.Equal(t, want, []string{<-got, <-got, <-got})
		})
	}
}

func newQueue(t *testing.T, busy *atomic.Int64) *Queue {
	return &Queue{
		Name: "Host.Func", MaxHanging: 8,
		Context: t.Context(),
		Limit:   time.Second,
		Busy:    func(delta int) { busy.Add(int64(delta)) },
	}
}
