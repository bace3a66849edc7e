package handover

import (
	"context"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

const (
	ms     = time.Millisecond
	second = time.Second
)

type pauses = []time.Duration

func TestPausesBetweenRenewals(t *testing.T) {
	for name, c := range map[string]struct {
		status Status
		want   pauses
	}{
		"it expires": {Status{Shelves: []int{0}, Expires: true},
			pauses{500 * ms, 3 * second, 3 * second, 3 * second}},
		"it lasts": {Status{Shelves: []int{0}}, pauses{500 * ms, 3 * second, 6 * second}},
		"it is shared": {Status{Shelves: []int{1}, Shared: true},
			slices.Repeat(pauses{500 * ms}, 20)},
		"a shelf has strays": {Status{Shelves: []int{0, 1}}, slices.Repeat(pauses{500 * ms}, 20)},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(r *rig) {
				r.status = c.status
				r.accounts[1] = []string{"juliet"}
				r.begin()
				synctest.Sleep(10 * second)
				assert.Equal(r, c.want, r.pauses())
			})
		})
	}
}

func TestEventEndsAnIdlePause(t *testing.T) {
	play(t, func(r *rig) {
		r.status.Expires = false
		r.begin()
		synctest.Sleep(2 * time.Hour)
		assert.Equal(r, 15*time.Minute, slices.Max(r.pauses()))
		r.h.NoteEvent()
		synctest.Sleep(3 * second)
		assert.Len(r, r.pauses(), 1)
		synctest.Sleep(9 * second)
		assert.Equal(r, pauses{3 * second, 6 * second}, r.pauses())
		for range 18 { // events must not put a renewal off
			r.h.NoteEvent()
			synctest.Sleep(500 * ms)
		}
		assert.Equal(r, pauses{3 * second, 3 * second, 3 * second}, r.pauses())
	})
}

func TestOverlapEndsAnIdlePause(t *testing.T) {
	play(t, func(r *rig) {
		r.status.Expires = false
		r.begin()
		synctest.Sleep(10 * second)
		r.grant(true, 0)
		synctest.Sleep(11500 * ms)
		r.grant(false, 0)
		r.pauses()
		synctest.Sleep(3500 * ms)
		assert.Equal(r, pauses{500 * ms, 3 * second}, r.pauses())
	})
}

func TestRenewalsGoOnAfterErrors(t *testing.T) {
	play(t, func(r *rig) {
		r.status.Expires = false
		r.begin()
		r.fail("renew", true)
		synctest.Sleep(7 * second)
		assert.Equal(r, pauses{500 * ms, 3 * second, 3 * second}, r.pauses())
		assert.Equal(r, []string{"warn", "warn", "warn"}, r.took())
		r.fail("renew", false)
		r.grant(false, 0, 1)
		synctest.Sleep(2500 * ms)
		assert.Equal(r, []string{"read 1"}, r.took())
	})
}

func TestRenewalsGoOnAfterAHangingOne(t *testing.T) {
	play(t, func(r *rig) {
		r.begin()
		r.slow("renew", 6*second)
		synctest.Sleep(second)
		r.slow("renew", 0)
		synctest.Sleep(8 * second)
		assert.Equal(r, pauses{500 * ms, 8*second + hostcall.Grace}, r.pauses())
	})
}

func TestBeginIsRepeatedOnlyAfterAnError(t *testing.T) {
	play(t, func(r *rig) {
		r.fail("renew", true)
		require.ErrorIs(r, r.h.Begin(second), errDown)
		assert.Nil(r, r.h.Seed())
		synctest.Sleep(time.Minute)
		r.fail("renew", false)
		require.NoError(r, r.h.Begin(second))
		require.NoError(r, r.h.Begin(second))
		assert.Equal(r, pauses{time.Minute}, r.pauses())
	})
}

func TestSeedDependsOnlyOnTheStatus(t *testing.T) {
	seedFor := func(text string) (seed any) {
		play(t, func(r *rig) {
			r.status.Seed = text
			r.begin()
			seed = r.h.Seed()
		})
		return seed
	}
	assert.Nil(t, seedFor(""))
	assert.Equal(t, seedFor("a"), seedFor("a"))
	assert.NotEqual(t, seedFor("a"), seedFor("b"))
}

func TestEndStopsTheRenewals(t *testing.T) {
	for _, takes := range []time.Duration{0, second} { // then one runs during the end
		play(t, func(r *rig) {
			r.begin()
			r.slow("renew", takes)
			r.grant(false, 0, 1)
			synctest.Sleep(499*ms + takes/2)
			r.h.End()(r.Context())
			r.pauses()
			r.h.Hold("juliet")
			synctest.Sleep(time.Hour)
			assert.Empty(r, r.pauses())
			assert.Equal(r, []string{"end"}, r.took())
		})
	}
}

func TestWaitForTheEnd(t *testing.T) {
	for _, c := range []struct{ takes, limit, want time.Duration }{
		{10 * ms, ms, 10 * ms},
		{time.Minute, ms, 30 * ms},
		{200 * ms, time.Minute, 200 * ms},
		{time.Minute, 200 * ms, 200 * ms},
		{time.Minute, time.Minute, second},
	} {
		play(t, func(r *rig) {
			r.slow("end", c.takes)
			ctx, cancel := context.WithTimeout(r.Context(), c.limit)
			defer cancel()
			began := time.Now()
			r.h.End()(ctx)
			assert.Equal(r, c.want, time.Since(began), "%+v", c)
		})
	}
}

func TestTimerKeepsNoHandoverAlive(t *testing.T) {
	play(t, func(r *rig) {
		h := New[int](r.config())
		require.NoError(r, h.Begin(second))
		own := weak.Make(h)
		runtime.GC()
		assert.Nil(r, own.Value())
		synctest.Sleep(time.Minute)
		assert.Empty(r, r.pauses())
	})
}
