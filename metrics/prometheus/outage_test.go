package pushprometheus

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file follows the alerts minute by minute through an outage of a push
// service. Retries become rarer meanwhile, and one alert replaces another.

// The tests end some time after the repair.
const (
	outageLasts = time.Hour
	afterRepair = 40 * time.Minute
)

const anyAlert = `ALERTS{alertstate="firing"}`

// A replyFunc returns the push service's reply to a publish.
type replyFunc = func(*push.Notification) error

var tellsToWait = always(refusal("wait", "service-unavailable"))

// switchAfter replies as first does for the time d from the first publish on,
// and afterwards as then does.
func switchAfter(d time.Duration, first, then replyFunc) replyFunc {
	end := sync.OnceValue(func() time.Time { return time.Now().Add(d) })
	return func(n *push.Notification) error {
		if time.Now().Before(end()) {
			return first(n)
		}
		return then(n)
	}
}

// firstPhonesWait tells some phones to wait, and accepts all other publishes.
func firstPhonesWait(phones int) replyFunc {
	return func(n *push.Notification) error {
		if n.Account < user(phones) {
			return tellsToWait(n)
		}
		return nil
	}
}

// From the first alert until the repair, the alerts are never silent for over
// five minutes. After the repair, they end.
func TestOutageStaysReported(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	notReachedFor := func(d time.Duration) replyFunc {
		return switchAfter(d, always(push.ErrNotReached), tellsToWait)
	}
	for name, f := range map[string]fault{
		"10 phones":                  {devices: 10, family: true, publish: tellsToWait},
		"15 phones":                  {devices: 15, family: true, publish: tellsToWait},
		"30 busy phones":             {devices: 30, publish: tellsToWait},
		"half of the phones":         {devices: 20, family: true, publish: firstPhonesWait(10)},
		"half, with few messages":    {devices: 20, pause: 20 * time.Minute, publish: firstPhonesWait(10)},
		"not reached for 5 minutes":  {devices: 10, publish: notReachedFor(5 * time.Minute)},
		"not reached for 10 minutes": {devices: 30, publish: notReachedFor(10 * time.Minute)},
		"not reached for 30 minutes": {
			devices: 15, family: true, publish: notReachedFor(30 * time.Minute),
		},
	} {
		t.Run(name, func(t *testing.T) {
			f.lasts = outageLasts
			const silent = `absent_over_time(` + anyAlert + `[330s]) and on () ` +
				`last_over_time(` + anyAlert + `[1h])`
			expectInOutage(t, f, map[time.Duration]string{
				20 * time.Minute:          `absent_over_time(` + anyAlert + `[20m])`,
				outageLasts:               `count_over_time((` + silent + `)[1h:1m])`,
				outageLasts + afterRepair: `count_over_time(` + anyAlert + `[20m])`,
			})
		})
	}
}

// The warning about failures ends after the repair, although a few publishes
// still fail.
func TestFailingEndsAfterRepair(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	var tries atomic.Int64
	oneInEightFails := func(n *push.Notification) error {
		if tries.Add(1)%8 == 0 {
			return tellsToWait(n)
		}
		return nil
	}
	for name, f := range map[string]fault{
		"two phones stay stuck":  {devices: 15, family: true, publish: firstPhonesWait(2)},
		"one try in eight fails": {devices: 15, publish: oneInEightFails},
	} {
		t.Run(name, func(t *testing.T) {
			f.publish = switchAfter(outageLasts, tellsToWait, f.publish)
			const warning = `ALERTS{alertname="PushPublishesFailing",alertstate="firing"}`
			expectInOutage(t, f, map[time.Duration]string{
				outageLasts:               `absent_over_time(` + warning + `[1h])`,
				outageLasts + afterRepair: `count_over_time(` + warning + `[20m])`,
			})
		})
	}
}

// The dashboard counts the first notifications that a process loses.
func TestDashboardShowsFirstLoss(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	var query string
	for _, p := range readPanels(t) {
		for _, target := range p.Targets {
			if strings.Contains(target.Expr, "push_drops_total") {
				query = target.Expr
			}
		}
	}
	require.NotEmpty(t, query)
	f := fault{devices: 2, family: true, publish: always(refusal("cancel", "item-not-found"))}
	expectInOutage(t, f, map[time.Duration]string{
		2 * time.Minute: fmt.Sprintf(`absent((%s) >= 2)`, query),
	})
}

// expectInOutage runs a server with a fault. It checks that each query has no
// result at its time, which counts from the begin of the fault.
func expectInOutage(t *testing.T, f fault, queries map[time.Duration]string) {
	t.Helper()
	r := ringing(t)
	f.rings = map[time.Duration][]string{outageLasts + afterRepair: nil}
	begins := cmp.Or(f.pause, 12*time.Minute) // just before a round of messages
	var series map[string][]string
	synctest.Test(t, func(t *testing.T) { series = f.run(t, r.used, begins, time.Minute) })

	var tests strings.Builder
	for at, query := range queries {
		fmt.Fprintf(&tests, "  - {eval_time: %v, expr: %q}\n", begins+at, query)
	}
	r.evaluate(t, series, time.Minute, tests.String())
}
