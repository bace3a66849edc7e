package dispatch

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/dispatch/sendqueue"
	"github.com/xmpp-push/push/internal/waitfor"
)

// A node learns its share at its start, before it knows any push service.
func TestNewServiceGetsTheShare(t *testing.T) {
	mostInFlight := func(share float64) (most int) {
		synctest.Test(t, func(t *testing.T) {
			o := &source{
				start: time.Now(), publish: after(200*ms, accepted),
				waited: make(map[string]waitfor.Cause),
			}
			o.ops.Idle = make(chan struct{}, 1)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			limits := sendqueue.Limits{Slots: 64, Adapts: true, BreakAfter: 2, MaxLent: 64}
			o.Scheduler = New(ctx, o, limits, &o.ops)
			defer o.StopTimers()
			o.SetShare(share)
			for i := range 3000 {
				o.Add(request(fmt.Sprint("user", i)))
			}
			for range 100 {
				o.wait(100 * ms)
				most = max(most, o.Services()[0].InFlight)
			}
		})
		return most
	}
	assert.Less(t, 2*mostInFlight(1.0/16), mostInFlight(1))
}
