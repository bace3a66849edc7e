package crowd

import (
	"context"
	"flag"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// This file measures what each feature costs. These are tests, because a
// benchmark cannot use virtual time. docs/figures.md has the command.

var costSizes = flag.String("crowd.costs", "20",
	"the numbers of phones whose costs are measured, separated by commas")

const (
	trip = 200 * time.Millisecond

	romeo = "romeo@example.net/a"
	hello = "<body>Hi</body>"
	call  = `<propose xmlns="urn:xmpp:jingle-message:0" id="c1">` +
		`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`
	typing = `<composing xmlns="http://jabber.org/protocol/chatstates"/>`
)

// MeasureCosts logs the processor time and the allocations of each feature, for
// one phone. They include those of the push service, and of the test's stanzas.
// No other test may run meanwhile.
func MeasureCosts(t *testing.T, setup Setup, enable func(int) string) {
	forCostSizes(t, func(t *testing.T, n int) {
		p := new(Phones)
		p.measureFeatures(t, setup(t, p, trip), n, enable)
	})
}

// MeasureConfig is like MeasureCosts, for a server whose Publisher costs
// nothing. It also measures an outage. The function complete can change the
// server's Config.
func MeasureConfig(t *testing.T, complete func(*testing.T, *push.Config)) {
	forCostSizes(t, func(t *testing.T, n int) {
		p := new(Phones)
		service := &plainService{phones: p}
		cfg := push.Config{Host: Domain, Store: push.NewMemoryStore(), Publisher: service}
		complete(t, &cfg)
		h, _, err := pushhost.New(cfg, push.New)
		require.NoError(t, err)
		p.measureFeatures(t, h, n, Enable)
		p.logRings(t, "outage", n, func() {
			service.isDown.Store(true)
			p.Announce(n)
			time.Sleep(10 * time.Minute)
			service.isDown.Store(false)
		})
		logCost(t, "stop", n, func() { require.NoError(t, h.Close(t.Context())) })
	})
}

// forCostSizes calls f in virtual time, for each size of the flag.
func forCostSizes(t *testing.T, f func(t *testing.T, n int)) {
	testenv.Slow(t)
	for size := range strings.SplitSeq(*costSizes, ",") {
		n, err := strconv.Atoi(size)
		require.NoError(t, err)
		synctest.Test(t, func(t *testing.T) { f(t, n) })
	}
}

// measureFeatures starts n phones, and logs the cost of each kind of message.
func (p *Phones) measureFeatures(t *testing.T, h *pushhost.Host, n int, enable func(int) string) {
	writeToEach := func(content string) {
		for phone := range n {
			p.Write(phone, "chat", romeo, content)
		}
	}
	logCost(t, "login", n, func() { p.Start(t, h, n, enable) })
	logCost(t, "typing", n, func() { writeToEach(typing) })
	p.logRings(t, "message", n, func() { writeToEach(hello) })
	p.logRings(t, "room", n, func() { p.Say(n, "Hello all") })
	p.logRings(t, "call", n, func() { writeToEach(call) })
}

// logRings is like logCost, for a function that must let n phones ring. It
// includes the next two hours.
func (p *Phones) logRings(t *testing.T, feature string, n int, f func()) {
	began := time.Now()
	logCost(t, feature, n, func() {
		f()
		time.Sleep(2 * time.Hour)
	})
	for phone := range n {
		require.NotEqual(t, Never, p.Wait(phone, began), "%s: phone %d", feature, phone)
	}
}

// logCost logs the cost of f for each of n phones.
func logCost(t *testing.T, feature string, n int, f func()) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	used := testenv.ProcessorTime(t)
	f()
	synctest.Wait()
	used = testenv.ProcessorTime(t) - used
	runtime.ReadMemStats(&after)
	t.Logf("%s, %d phones, %s: %d µs, %d allocations", t.Name(), n, feature,
		used.Microseconds()/int64(n), (after.Mallocs-before.Mallocs)/uint64(n))
}

// A plainService is a Publisher that lets the phones ring.
type plainService struct {
	phones *Phones
	isDown atomic.Bool
}

func (s *plainService) Publish(_ context.Context, n *push.Notification) error {
	time.Sleep(trip)
	if s.isDown.Load() {
		return push.ErrNotReached
	}
	if phone, ok := PhoneIn([]byte(n.Node)); ok {
		s.phones.Ring(phone, time.Now())
	}
	return nil
}
